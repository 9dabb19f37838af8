"""Keeps CI from passing without a check: with REQUIRE_TOOLS=1, a skipped test fails.

A test that lacks a tool or a privilege just calls `pytest.skip`. The only skips that CI accepts are
those whose reason comes from `does_not_apply`, and those of tests with `MAY_SKIP` in their stash.
"""

from __future__ import annotations

import os

import pytest

MAY_SKIP = pytest.StashKey[bool]()
_ACCEPTED = "does not apply: "


def does_not_apply(why: str) -> str:
    """Return the reason for skipping a test that no installation could make run here."""
    return _ACCEPTED + why


def _checked(report):
    if report.skipped and os.environ.get("REQUIRE_TOOLS") == "1" and not hasattr(report, "wasxfail"):
        reason = report.longrepr[2].removeprefix("Skipped: ")
        if not reason.startswith(_ACCEPTED):
            report.outcome, report.longrepr = "failed", f"REQUIRE_TOOLS=1 allows no skipped test: {reason}"
    return report


@pytest.hookimpl(wrapper=True, tryfirst=True)
def pytest_runtest_makereport(item: pytest.Item):
    report = yield
    return report if MAY_SKIP in item.stash else _checked(report)


@pytest.hookimpl(wrapper=True, tryfirst=True)
def pytest_make_collect_report():
    return _checked((yield))
