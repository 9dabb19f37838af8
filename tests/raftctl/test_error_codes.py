"""The table of error codes is complete, and agrees with what the nodes promise."""

import importlib
import re
from pathlib import Path

import pytest

import raftctl
from raft_engine.management.protocol.problems import PROBLEMS
from raftctl.error_codes import TABLE, ExitCode, Trait, codes_with, meaning_of

_RAISED = re.compile(r"""\b(?:CtlError|os_errors_as|super\(\)\.__init__)\(\s*(?:"([a-z_]+)"|([A-Z_]+)),""")


def _codes_of_raftctl() -> set[str]:
    """Return the codes that the source raises, as literals or as constants."""
    package = Path(raftctl.__file__).parent
    codes = set()
    for path in package.rglob("*.py"):
        module = ".".join(path.relative_to(package.parent).with_suffix("").parts)
        for literal, constant in _RAISED.findall(path.read_text(encoding="utf-8")):
            codes.add(literal or getattr(importlib.import_module(module), constant))
    return codes


def test_the_table_has_every_code_of_a_node() -> None:
    assert set(PROBLEMS) - set(TABLE) == set()


@pytest.mark.slow
def test_the_table_has_every_code_of_raftctl() -> None:
    codes = _codes_of_raftctl()
    assert codes >= {"usage", "reply_lost", "needs_operator"}
    assert codes - set(TABLE) == set()


def test_the_effect_agrees_with_the_status_that_a_node_sends() -> None:
    for code, row in PROBLEMS.items():
        if row.status in {408, 412, 421, 422, 500, 503, 504, 507}:  # the table in docs/clients.md
            assert TABLE[code].may_have_taken_effect == (row.status in {500, 504}), code


def test_no_row_contradicts_itself() -> None:
    assert not codes_with(Trait.LASTING) & codes_with(Trait.TRANSIENT | Trait.RESTARTING)
    assert not codes_with(Trait.CANNOT_SERVE) & codes_with(Trait.UNKNOWN | Trait.BEGUN)
    assert codes_with(Trait.ELECTION) <= codes_with(Trait.TRANSIENT)


@pytest.mark.parametrize(
    ("status", "exit_code", "may_have_taken_effect", "is_lasting"),
    [
        (403, ExitCode.AUTH, False, True),
        (503, ExitCode.UNREACHABLE, False, False),
        (504, ExitCode.NOT_OBSERVED, True, False),
        (599, ExitCode.BUG, True, False),
    ],
)
def test_a_code_of_a_newer_node_is_judged_by_its_status(
    status: int, exit_code: ExitCode, may_have_taken_effect: bool, is_lasting: bool
) -> None:
    meaning = meaning_of("of_a_newer_node", status)
    assert meaning.exit_code is exit_code
    assert (meaning.may_have_taken_effect, meaning.is_lasting) == (may_have_taken_effect, is_lasting)
