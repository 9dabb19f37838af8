"""Tests whether a `LogStorage`, `SnapshotStorage` or `StateMachine` of your own keeps its contract.

A case is a function that checks one rule of the contract with `assert`. Its argument is a function
that opens the store.
A store in a file is opened again in some cases and must then hold the same data. For a store in
memory, return the same object each time.
To run all cases at once:

    run_suite(make_log=lambda: partial(MyLog, new_directory()))

To run one test for each case, with pytest:

    @pytest.mark.parametrize("case", LOG_CASES, ids=lambda case: case.__name__)
    def test_my_log(case, tmp_path):
        case(lambda: MyLog(tmp_path))

Source: openraft `testing/log/suite.rs` (HEAD, 45 cases); the cases about reopening, threads,
failures and bounds are our own.
"""

from __future__ import annotations

import linecache
import re
import reprlib
import traceback
from collections.abc import Callable
from pathlib import Path

from raft_engine.testing.storage_cases.given import (
    MachineMaker,
    OpenLog,
    OpenSnapshots,
    Stores,
    blanks,
    entry,
    log_id,
    membership,
    membership_entry,
    read,
    refuses,
    reopened,
    run,
    stored,
    write,
)
from raft_engine.testing.storage_cases.logs import LOG_CASES
from raft_engine.testing.storage_cases.node_start import START_CASES
from raft_engine.testing.storage_cases.snapshots import SNAPSHOT_CASES
from raft_engine.testing.storage_cases.state_machines import STATE_MACHINE_CASES

__all__ = [
    "LOG_CASES",
    "SNAPSHOT_CASES",
    "START_CASES",
    "STATE_MACHINE_CASES",
    "MachineMaker",
    "OpenLog",
    "OpenSnapshots",
    "Stores",
    "blanks",
    "entry",
    "log_id",
    "membership",
    "membership_entry",
    "read",
    "refuses",
    "reopened",
    "run",
    "run_suite",
    "stored",
    "write",
]


def run_suite(
    make_log: Callable[[], OpenLog] | None = None,
    make_snapshots: Callable[[], OpenSnapshots] | None = None,
    machine: MachineMaker | None = None,
) -> int:
    """Check that stores or a state machine keep their contracts. Each case gets a fresh store or
    machine.

    Args:
        make_log: A function that creates a place for a `LogStorage`, and returns a function that
            opens the log there. Some cases open the log again and expect the same data.
        make_snapshots: Like `make_log`, for a `SnapshotStorage`.
        machine: The state machine. With all three arguments, the start of a node is checked too.

    Returns:
        The number of cases that were run.

    Raises:
        AssertionError: A contract is broken. The message names the case and the failed condition.
            An exception of the store itself is passed on, with a note that names the case.
    """
    count = _run_cases(LOG_CASES, make_log) + _run_cases(SNAPSHOT_CASES, make_snapshots)
    if machine is not None:
        count += _run_cases(STATE_MACHINE_CASES, lambda: machine)
        if make_log is not None and make_snapshots is not None:
            count += _run_cases(START_CASES, lambda: Stores(make_log(), make_snapshots(), machine))
    return count


def _run_cases[Given](cases: list[Callable[[Given], None]], make: Callable[[], Given] | None) -> int:
    """Run each case on a new result of `make`, and return the number of cases that ran."""
    if make is None:
        return 0
    for case in cases:
        _run_case(case, make())
    return len(cases)


def _run_case[Given](case: Callable[[Given], None], given: Given) -> None:
    name = case.__name__.removeprefix("check_").replace("_", " ")
    try:
        case(given)
    except AssertionError as error:
        raise AssertionError(f"{name}: {_what_failed(error)}") from error
    except Exception as error:
        error.add_note(f"in the case: {name}")
        raise


def _what_failed(error: AssertionError) -> str:
    """Return the failed condition with the values of its variables."""
    if str(error):
        return str(error)
    steps = list(traceback.walk_tb(error.__traceback__))
    frame, line_number = steps[-1]
    line = linecache.getline(frame.f_code.co_filename, line_number).strip()
    names = [name for name in dict.fromkeys(re.findall(r"\w+", line)) if name in frame.f_locals]
    values = ", ".join(f"{name} = {reprlib.repr(frame.f_locals[name])}" for name in names)
    place = f"{Path(frame.f_code.co_filename).name}:{line_number}"
    return f"{line} ({place}; {values})" if values else f"{line} ({place})"
