"""The fields of a run's result or error that a script branches on, so that the script never has to parse a sentence.

    run      the id of the run; null if none began
    step     the step at which it ended; null if it is done or began none
    retry    whether the same command may succeed later without a change to it or to its settings
    next     the command to type next; `next_commands` has it as a list of arguments

Source: docs/runbooks.md.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from contextlib import contextmanager, suppress
from typing import Final

from raftctl.advice import Advice, Command
from raftctl.checks.findings import TRANSIENT_RULES
from raftctl.error_codes import TABLE
from raftctl.errors import CtlError, ExitCode
from raftctl.runbook.framework import Runbook
from raftctl.runbook.journal import RunFile, find_run
from raftctl.session import Session

_RETRYABLE_RULES: Final = TRANSIENT_RULES | {
    "no-lock",
    "quorum-stays",
    "holders-without-target",
    "quorum-without-target",
    "no-other-recovering",
    "snapshot-or-log",
    "all-running",
    "tools-work",
}
"""Rules that hold again once another run has ended, or a node or its machine is back."""
_LASTING: Final = frozenset(
    {ExitCode.BUG, ExitCode.USAGE, ExitCode.CONFIG, ExitCode.AUTH, ExitCode.NOT_FOUND, ExitCode.MISMATCH, ExitCode.DECLINED}
)
"""Exit codes of failures that would happen again if the same command were repeated."""
_NO_BUGS: Final = frozenset({"aborted", "no_time", "request_timeout", "start_failed"})
"""Failures of a step that share their exit code with bugs, but need not happen again."""


def fields_of_result(run_id: str) -> dict[str, object]:
    """Return the fields of a run that has left nothing to do."""
    return {"run": run_id, "step": None, "retry": False, "next": None, "next_commands": []}


@contextmanager
def reporting(session: Session, runbook: Runbook | None = None) -> Iterator[None]:
    """Add the fields of the session's run to any error that ends the block. Fields that the error already has are kept."""
    try:
        try:
            yield
        except KeyboardInterrupt as interrupt:
            raise session.changes.interrupted() from interrupt
    except CtlError as error:
        file = None
        with suppress(CtlError, OSError):
            file = find_run(session.changes.run)
        error.fields = _fields_of(error, file, runbook) | error.fields
        raise


def _fields_of(error: CtlError, file: RunFile | None, runbook: Runbook | None) -> dict[str, object]:
    last_step = _last_step(file) if file is not None else {}
    retry = _may_succeed_later(error, last_step)
    fields: dict[str, object] = {
        "run": file.run_id if file is not None else None,
        "step": last_step.get("step"),
        "retry": retry,
    }
    command = _next_command(error, file, runbook, retry=retry)
    if command is None:
        return fields | {"next": None, "next_commands": []}
    return fields | {"next": Advice(command)}  # `Output` derives `next_commands` from the advice


def _next_command(error: CtlError, file: RunFile | None, runbook: Runbook | None, *, retry: bool) -> Command | None:
    """Return the command that continues the run, or else the one that repeats it, or else the first one of the hint."""
    if file is not None and (continuing := file.next_commands):
        return continuing[0]
    if retry and runbook is not None and isinstance(runbook.command, Command):
        return runbook.command
    return next(iter(error.hint.commands), None)


def _last_step(file: RunFile) -> Mapping[str, object]:
    """Return the record of the last step that began or failed. The record is empty if there is no such step."""
    for record in reversed(file.records):
        if record["event"] in {"step_begun", "step_failed"}:
            return record
    return {}


def _may_succeed_later(error: CtlError, last_step: Mapping[str, object]) -> bool:
    """Return the field `retry`."""
    was_rolled_back = error.code == "undone"
    was_refused = error.exit_code is ExitCode.REFUSED
    if error.rule_ids and (was_refused or was_rolled_back):
        return all(rule in _RETRYABLE_RULES for rule in error.rule_ids)
    if was_refused or error.exit_code in _LASTING or error.code == "journal_damaged":
        return False
    if was_rolled_back:  # `undone` names no cause, so the error of the failed step decides
        code = str(last_step.get("code"))
        return code not in TABLE or code in _NO_BUGS or TABLE[code].exit_code not in _LASTING
    return True
