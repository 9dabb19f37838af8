"""Puts each test into one of three tiers, and selects tests by tier.

A test is in the tier `quick` unless it is marked `slow` or `full`. The closest of those markers
decides, so one test of a file that is marked `full` can be marked `slow`. Of a test that is marked
`sampled(n)`, one case in n stays in its tier, and the other cases move to the next tier.
"""

from __future__ import annotations

import re
from collections import Counter
from hashlib import sha256
from pathlib import Path

import pytest

TIERS = ("quick", "slow", "full")
_MARKED_FILE = re.compile(rb"^pytestmark = .*\bpytest\.mark\.(slow|full)\b", re.MULTILINE)


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption("--tier", action="append", choices=TIERS, help="run only this tier; may be repeated")
    parser.addoption("--tenth", metavar="TEXT", help="run a tenth of the tests, chosen by this text")


def pytest_ignore_collect(collection_path: Path, config: pytest.Config) -> bool | None:
    """Spare the quick tier the import of a file that is marked as a whole, because no marker makes a test quick again."""
    is_candidate = config.option.tier == ["quick"] and collection_path.match("test_*.py")
    return True if is_candidate and _MARKED_FILE.search(collection_path.read_bytes()) else None


def _tiers(items: list[pytest.Item]) -> dict[pytest.Item, str]:
    found, cases = {}, Counter()
    for item in items:
        marks = [*(item.callspec.marks if hasattr(item, "callspec") else ()), *item.iter_markers()]
        tier = next((mark.name for mark in marks if mark.name in TIERS), "quick")
        if sampled := item.get_closest_marker("sampled"):
            test = item.nodeid.partition("[")[0]
            if cases[test] % sampled.args[0]:
                tier = "slow" if tier == "quick" else "full"
            cases[test] += 1
        found[item] = tier
    return found


@pytest.hookimpl(tryfirst=True)
def pytest_collection_modifyitems(config: pytest.Config, items: list[pytest.Item]) -> None:
    wanted = [item for item, tier in _tiers(items).items() if tier in (config.option.tier or TIERS)]
    if config.option.tenth is not None:
        wanted = wanted[int.from_bytes(sha256(config.option.tenth.encode()).digest()) % 10 :: 10]
    config.hook.pytest_deselected(items=list(set(items).difference(wanted)))
    items[:] = wanted
