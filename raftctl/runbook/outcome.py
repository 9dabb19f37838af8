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
from raftctl.errors import EXIT_CODES, CtlError, ExitCode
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

    commands = [*file.next_commands] if file is not None else []
    if retry and runbook is not None and isinstance(runbook.command, Command):
        commands.append(runbook.command)
    commands += error.hint.commands
    if not commands:
        return fields | {"next": None, "next_commands": []}
    return fields | {"next": Advice(commands[0])}  # `Output` derives `next_commands` from the advice


def _last_step(file: RunFile) -> Mapping[str, object]:
    """Return the record of the last step that began or failed. The record is empty if there is no such step."""
    for record in reversed(file.records):
        if record["event"] in {"step_begun", "step_failed"}:
            return record
    return {}


def _may_succeed_later(error: CtlError, last_step: Mapping[str, object]) -> bool:
    """Return the field `retry`.

    If the run was refused, or a rule caused its rollback, all failed rules must be temporary. After any other
    rollback, the error's code is only `undone`, so the code of the failed step is checked too.
    """
    was_rolled_back = error.code == "undone"
    was_stopped_by_rules = error.exit_code is ExitCode.REFUSED or (was_rolled_back and bool(error.rule_ids))
    if was_stopped_by_rules:
        return bool(error.rule_ids) and {*error.rule_ids} <= _RETRYABLE_RULES
    exit_code_of_step = EXIT_CODES.get(str(last_step.get("code")))
    if was_rolled_back and exit_code_of_step in _LASTING:
        return False
    return error.exit_code not in _LASTING and error.code != "journal_damaged"
