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

from tests.skips import MAY_SKIP

TIERS = ("quick", "slow", "full")
ONE_IN = 50
_MARKED_FILE = re.compile(rb"^pytestmark = .*\bpytest\.mark\.(slow|full)\b", re.MULTILINE)


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption("--tier", action="append", choices=TIERS, help="run only this tier; may be repeated")
    parser.addoption(
        "--sample-full", metavar="TEXT", help=f"add one in {ONE_IN} tests of the tier full, chosen by this text"
    )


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
    tiers = _tiers(items)
    wanted = {item for item in items if tiers[item] in (config.option.tier or TIERS)}
    if config.option.sample_full is not None:
        first = int.from_bytes(sha256(config.option.sample_full.encode()).digest()) % ONE_IN
        for item in [item for item in items if tiers[item] == "full"][first::ONE_IN]:
            item.stash[MAY_SKIP] = True  # only .ci/full installs all tools of that tier
            wanted.add(item)
    config.hook.pytest_deselected(items=[item for item in items if item not in wanted])
    items[:] = [item for item in items if item in wanted]
