"""runs list, show, resume, abort, export: runbooks that have run.

A resumed run whose next check fails exits with code 5. But if it has left a node stopped, it is rolled back,
because the cluster may need that node. An abort leaves a node as it is if the node has been removed meanwhile,
or has lost the directory that the run was working on.
"""

from __future__ import annotations

import hashlib
from collections.abc import Mapping
from contextlib import suppress
from pathlib import Path
from typing import Annotated, Final

from raft_engine.common.system.paths import is_directory
from raftctl.advice import Labelled
from raftctl.commands.options import argument, option
from raftctl.config.file import read_config
from raftctl.config.paths import path_of
from raftctl.config.reading import STANDARD_INPUT
from raftctl.config.settings import Settings
from raftctl.config.writable import check_writable
from raftctl.deadline import timeout_means
from raftctl.errors import CtlError, os_errors_as
from raftctl.output.prompt import Tier
from raftctl.output.render import Part
from raftctl.output.tables import Cell, Column, Table, Tone
from raftctl.runbook import runner
from raftctl.runbook.journal import (
    RESUMABLE,
    Record,
    RunFile,
    find_run,
    import_journal,
    read_copy,
    read_runs,
    runs_path,
    write_durably,
)
from raftctl.runbook.outcome import reporting
from raftctl.runbook.plans import sentences, steps_left
from raftctl.runbook.receipt import check_receipt
from raftctl.runbook.registry import runbook_of
from raftctl.session import Session
from raftctl.text import printable

_SETTLE_S: Final = 60.0
"""The longest time that a step itself waits for a leader."""


def run_id_completions(incomplete: str) -> list[str]:
    """Return ids of journalled runs."""
    folder = runs_path()
    names = [path.stem for path in folder.glob("*.jsonl")] if is_directory(folder) else []
    return sorted((name for name in names if name.startswith(incomplete)), reverse=True)


RunArgument = Annotated[str, argument("RUN", "Run id.", autocompletion=run_id_completions)]
RunOrFileArgument = Annotated[
    str, argument("RUN|FILE", "Run id, or a journal file from another machine.", autocompletion=run_id_completions)
]


def list_runs(session: Session) -> None:
    """List runs, newest first."""
    items = [_item(run) for run in read_runs()]
    if not items:
        session.output.note("no runs yet")
    columns = [
        Column("RUN"),
        Column("COMMAND", spare=1),
        Column("CLUSTER"),
        Column("NODE"),
        Column("BEGAN", spare=2),
        Column("OUTCOME"),
        Column("JOURNAL"),
    ]
    view = [Table(columns, [_row(item) for item in items])] if items else []
    session.output.show_items("runs", items, view, names=[item["run"] for item in items])


def _item(run: RunFile) -> dict[str, object]:
    is_intact = run.broken_at is None
    return {
        "run": run.run_id,
        "command": run.began.command or None,
        "cluster": run.began.cluster or None,
        "node": run.began.node,
        "began": run.began_at,
        "outcome": run.outcome,
        "resumable": run.outcome in RESUMABLE and bool(run.records) and is_intact,
        "intact": is_intact,
    }


def _row(item: dict[str, object]) -> list[Cell | str]:
    texts = ["-" if item[name] is None else str(item[name]) for name in ("run", "command", "cluster", "node", "began")]
    outcome = Cell(str(item["outcome"]), Tone.GOOD if item["outcome"] == "done" else Tone.WARN)
    journal = "intact" if item["intact"] else Cell("CHANGED", Tone.BAD)
    return [*texts, outcome, journal]


def show(session: Session, run: RunArgument) -> None:
    """Show the steps of a run, and whether its journal is intact."""
    journal = find_run(run)
    receipt = check_receipt(journal)
    if receipt is not None and not receipt["matches"]:
        session.output.warn(f"{receipt['path']} does not match this journal: one of them was changed")
    if journal.broken_at is not None:
        session.output.warn(f"line {journal.broken_at} of {journal.path} or an earlier line was changed")
    if journal.torn_bytes:
        session.output.warn(f"the last line of {journal.path} is incomplete: raftctl exited while writing it")
    data = {
        "run": journal.run_id,
        "outcome": journal.outcome,
        "intact": journal.broken_at is None,
        "torn": journal.torn_bytes > 0,
        "head_sha256": journal.head,
        "receipt": receipt,
        "next": journal.next_commands,
        "records": list(journal.records),
    }
    if journal.next_commands:
        with suppress(CtlError):  # a journal can be read without a valid configuration
            session.output.settings_for_advice = _settings_of_run(session, journal)
    view = _journal_view(journal, receipt)
    session.output.show("run", data, view, items=list(journal.records), names=[journal.run_id])


def _journal_view(journal: RunFile, receipt: Mapping[str, object] | None) -> list[Part]:
    """Return a headline, the records, whether they are intact, and the commands that can follow."""
    began = journal.began
    of_node = "" if began.node is None else f" of node {began.node}"
    headline = f"{journal.run_id}: {began.command}{of_node}, cluster {began.cluster}: {journal.outcome}"
    rows = [
        [str(record["at"]), str(record["event"]), str(record.get("step", "")), _what(record)] for record in journal.records
    ]
    table = Table([Column(title) for title in ("AT", "EVENT", "STEP", "WHAT")], rows)
    if journal.broken_at is None:
        integrity = f"The journal is intact. Its last digest is {journal.head}."
    else:
        integrity = "The journal was CHANGED."
    if receipt is not None and receipt["matches"]:
        integrity += f" The receipt {receipt['path']} matches it."
    next_steps = [Labelled("next: ", command) for command in journal.next_commands]
    return [printable(headline), "", table, "", integrity, *next_steps]


def _what(record: Record) -> str:
    """Return what a record says, for people."""
    text = record.get("summary") or record.get("message") or record.get("why")
    return str(text or ", ".join(record.get("facts", {})))


@timeout_means(_SETTLE_S, "How long each step waits for a leader or a node")
def resume(session: Session, run: RunOrFileArgument) -> None:
    """Continue a run that was interrupted, or that needs attention."""
    _resume_or_abort(session, run, undo=False)


@timeout_means(_SETTLE_S, "How long each step waits for a leader or a node")
def abort(session: Session, run: RunOrFileArgument) -> None:
    """Roll back an unfinished run, as far as that is possible."""
    _resume_or_abort(session, run, undo=True)


def export(
    session: Session,
    run: RunArgument,
    to: Annotated[Path | None, option("--to FILE", "File to write; default: standard output.")] = None,
) -> None:
    """Export the journal of a run, to resume it on another machine or to keep it as evidence."""
    journal = find_run(run)
    journal.check_intact()
    data = journal.path.read_bytes()[: journal.whole_bytes]
    path = None if to is None or str(to) == STANDARD_INPUT else path_of(str(to), "--to", code="usage")
    if session.flags.dry_run:
        if path is not None:
            with os_errors_as("config", f"{path} cannot be written"):
                check_writable(path)
        _show_export_plan(session, journal, len(data), path)
    elif path is not None:
        with os_errors_as("config", f"{path} cannot be written"):
            write_durably(path, data)
        _show_export(session, journal, data, path)
    elif session.output.for_people:
        session.output.raw(data)
    else:
        _show_export(session, journal, data, to=None)


def _show_export(session: Session, journal: RunFile, data: bytes, to: Path | None) -> None:
    digest = hashlib.sha256(data).hexdigest()
    fields = {
        "run": journal.run_id,
        "file": str(to) if to is not None else None,
        "bytes": len(data),
        "sha256": digest,
        "changed": to is not None,
        "head_sha256": journal.head,
        "records": list(journal.records),
    }
    lines = [f"{journal.run_id}: {len(journal.records)} records in {to}, sha256 {digest}"]
    session.output.show("run-export", fields, lines, names=[journal.run_id])


def _show_export_plan(session: Session, journal: RunFile, size: int, to: Path | None) -> None:
    fields = {
        "run": journal.run_id,
        "file": str(to) if to is not None else None,
        "bytes": size,
        "records": len(journal.records),
    }
    where = "standard output" if to is None else str(to)
    view = [f"would write {len(journal.records)} records, {size} bytes, to {where}", "Nothing was done: --dry-run."]
    session.output.show("plan", fields | {"changed": to is not None}, view, names=[journal.run_id])


def _resume_or_abort(session: Session, run: str, *, undo: bool) -> None:
    with reporting(session):
        journal = _find_or_import_journal(session, run, undo=undo)
    if _settings_of_run(session, journal) is not session.settings:
        session.switch_context(str(journal.began.context))
    if session.flags.dry_run:
        _rehearse(session, journal, undo=undo)
    elif undo:
        runner.abort(session, journal.run_id)
    else:
        runner.resume(session, journal.run_id)


def _find_or_import_journal(session: Session, run: str, *, undo: bool) -> RunFile:
    """Return the journal that `RUN|FILE` names. A file is imported after confirmation, but only read in a dry run."""
    is_file = "/" in run or run.endswith(".jsonl")
    if not is_file:
        return find_run(run)
    path = path_of(run, "RUN", code="usage")
    if session.flags.dry_run:
        return read_copy(path)
    run_id = import_journal(path, lambda copy: _confirm_foreign(session, copy, undo=undo))
    return find_run(run_id)


def _rehearse(session: Session, journal: RunFile, *, undo: bool) -> None:
    with reporting(session):
        journal.check_intact()
        session.changes.run = journal.run_id
        runner.rehearse(session, journal, undo=undo)


def _confirm_foreign(session: Session, copy: RunFile, *, undo: bool) -> None:
    """Show the operator, the remaining steps and the commands of an imported run, and ask for confirmation.

    A valid journal proves nothing about its author, so nothing is sent to check its rules before it is confirmed.

    Raises:
        CtlError: `declined` if the operator says no; `confirmation_needed` if the operator cannot be asked.
    """
    session.output.settings_for_advice = _settings_of_run(session, copy)
    began = copy.began
    what = f"{began.command} on cluster {began.cluster}"
    tier = Tier.MODERATE
    session.announce(tier, printable(f"{copy.run_id} was started on another machine: {what}, by {began.operator}"))
    goes_back = undo or copy.progress.undoing
    for number, step in enumerate(_steps_left_in(copy, undo=goes_back), 1):
        session.announce(tier, Labelled(f"  {number}. ", step))
    for command in _commands_in(copy):
        session.announce(tier, f"  the runbook runs: {printable(command)}")
    verb = "roll back" if goes_back else "continue"
    session.confirm(tier, printable(f"{verb} {copy.run_id}, {what}"), began.cluster)


def _steps_left_in(run: RunFile, *, undo: bool) -> list[str]:
    if run.outcome not in RESUMABLE:
        return []
    progress = run.progress
    try:
        runbook = runbook_of(run.began)
        runbook.load_state(progress.facts)
        return sentences(steps_left(runbook, progress, undo=undo), undo=undo)
    except CtlError:  # such a run is refused before its first step
        return []


def _commands_in(run: RunFile) -> list[str]:
    try:
        return runbook_of(run.began).commands(run.began.cluster)
    except CtlError:  # such a run is refused before its first step
        return []


def _settings_of_run(session: Session, file: RunFile) -> Settings:
    """Return the settings for the cluster of the run.

    They have the context with which the run began, unless the user names another context or endpoint.
    """
    context = file.began.context
    flags = session.flags
    if flags.context or flags.endpoint:
        return session.settings
    if context not in read_config().contexts or context == session.settings.context_name:
        return session.settings
    return Settings(flags.but(context=str(context)))
