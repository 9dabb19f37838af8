"""The journal of a run: what the run did, recorded before and after each step, so that the run can resume
after a crash.

Each run has one file, with one JSON record per line. Each record is on disk before the run continues. A
record contains its own SHA-256 and the SHA-256 of the previous record, so a changed, removed or added line is
detected. Only the last line may be incomplete, after a crash during its write. The run had not continued
beyond that line, so the line is cut off when the run is resumed. Rules:
1. The process that has the file open for writing holds the file's lock, so only one process executes the run.
   The lock ends with the process.
2. The file contains everything that the run needs, so the run can be resumed on another machine.

The file is `runs/RUN.jsonl` in the state directory, with mode 0600. Every record has these fields:

- `seq`, `at`: the number of the line, from 1, and the time.
- `event`: what happened; further fields depend on it.
- `prev`: the `sha256` of the previous line; 64 zeros in the first.
- `sha256`: always last: the SHA-256 of the line without this field, the comma before it and the
  newline.

The events have these further fields:

- `run_begun`: those of `RunBegun`.
- `step_begun`, `step_done`, `step_failed`: `step`; when done `facts` and `summary`; when failed `code`
  and `message`.
- `facts`, `note`: `step`, and `facts` for later steps or a `message` for people.
- `undoing`, `no_way_back`: `why` the run is undone, or why it can no longer be.
- `undo_begun`, `undo_done`, `undo_failed`: `step`; when failed `code` and `message`.
- `run_resumed`: `operator`, `version`, `undo`.
- `run_ended`: `outcome`, `exit_code`, and a `receipt` or a `message`. The outcomes `finished_elsewhere`
  and `taken_over` close a run that another run has finished or continued.

Any mismatch other than an incomplete last line makes the journal damaged, and the run cannot be
resumed. A higher version is refused.

Source: docs/internals/design.md; write-ahead logging.
"""

from __future__ import annotations

import copy
import datetime as dt
import fcntl
import hashlib
import json
import os
import re
import secrets
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import suppress
from pathlib import Path
from typing import Any, Final

import msgspec

from raft_engine.common.run_record import RunProgress
from raft_engine.common.system.durable import sync_directory
from raft_engine.common.system.paths import exists, is_directory, is_file
from raft_engine.common.texts.wording import utc_text
from raftctl.advice import NO_ADVICE, RUN, Advice, Command, see
from raftctl.config.locking import exclusive, replace_file, write_synced
from raftctl.config.paths import state_path
from raftctl.config.reading import decoded, read_bytes
from raftctl.errors import CtlError, os_errors_as

Record = dict[str, Any]

_COPY_BYTES_MAX: Final = 256 * 1024 * 1024
"""The limit for a journal from another machine, which includes what its commands printed."""
FORMAT: Final = 1
"""The version of the record format, which the first record stores. Higher versions are not read."""
_NO_DIGEST: Final = "0" * 64
"""The `prev` of the first record."""
_LINE: Final = re.compile(rb'^(?P<fields>\{.*),"sha256":"(?P<digest>[0-9a-f]{64})"\}$', re.DOTALL)
"""Splits a line before its last field. `digest` is the SHA-256 of `fields` with a closing brace."""
_RUN_ID: Final = re.compile(r"[A-Za-z0-9][A-Za-z0-9._-]{0,127}")
RESUMABLE: Final = frozenset({"unfinished", "needs_attention"})
"""Outcomes of runs that can be resumed or aborted."""


class RunBegun(msgspec.Struct, frozen=True, kw_only=True):
    """The first record of a journal, with its fields in the order in which they are written.

    Every field has a default, because the journal of an earlier release may lack it.

    Attributes:
        journal: The version of the format.
        command: The name of the runbook.
        members: The URLs that answered when the run was planned.
        addresses: The URL of each member, by its id.
        tier: The confirmation that the plan needed.
        rules: The results of the plan's rules.
        facts: The state with which the run begins.
        steps: The names of all steps.
    """

    journal: int = FORMAT
    command: str = ""
    params: dict[str, Any] = {}
    cluster: str = ""
    context: str | None = None
    endpoints: list[str] = []
    members: list[str] = []
    addresses: dict[str, str] = {}
    node: int | None = None
    tier: str = ""
    reason: str | None = None
    overrides: list[str] = []
    operator: str = ""
    version: str = ""
    rules: list[Record] = []
    cluster_id: str = ""
    run: str = ""
    facts: dict[str, Any] = {}
    steps: list[str] = []


def runs_path() -> Path:
    return state_path() / "runs"


# -- writing ---------------------------------------------------------------------------------------


def _create_unique(folder: Path, prefix: str) -> tuple[Path, int]:
    """Create a journal with a name that differs from those of all other runs that began in the same second.

    Raises:
        OSError: The file system reports an error.
    """
    while True:
        path = folder / f"{prefix}-{secrets.token_hex(2)}.jsonl"
        with suppress(FileExistsError):
            return path, os.open(path, os.O_WRONLY | os.O_CREAT | os.O_EXCL | os.O_APPEND | os.O_CLOEXEC, 0o600)


class Journal:
    """The journal of one run, open for writing."""

    def __init__(self, path: Path, handle: int, previous: str, sequence: int) -> None:
        self.run_id = path.stem
        self.path = path
        self._handle = handle
        self._previous = previous
        self._sequence = sequence

    @classmethod
    def begin(cls, what: str) -> Journal:
        """Return a new journal for a run of `what`.

        Raises:
            CtlError: `config` if the state directory cannot be written.
        """
        now = dt.datetime.now(dt.UTC)
        folder = runs_path()
        try:
            folder.mkdir(parents=True, exist_ok=True, mode=0o700)
            path, handle = _create_unique(folder, f"{now:%Y%m%dT%H%M%SZ}-{what}")
            fcntl.flock(handle, fcntl.LOCK_EX)  # `is_running` may hold the file lock for a moment
            sync_directory(folder)
        except OSError as error:
            hint = "set RAFTCTL_STATE to a writable directory"
            raise CtlError("config", f"no journal can be written in {folder}: {error}", hint=hint) from error
        return cls(path, handle, _NO_DIGEST, 0)

    @classmethod
    def reopen(cls, run_id: str) -> tuple[Journal, RunFile]:
        """Open the journal of a run to continue it; an incomplete last line is cut off.

        Raises:
            CtlError: The journal is not found; `locked` if another process of this machine is executing the
                run; `journal_damaged` if the journal is damaged.
        """
        path = _path_of(run_id)
        handle = os.open(path, os.O_RDWR | os.O_APPEND | os.O_CLOEXEC)
        try:
            _lock(handle, path)
            run = read_run(path)
            run.check_intact()
            if run.torn_bytes:
                os.ftruncate(handle, run.whole_bytes)
                os.fsync(handle)
        except BaseException:
            os.close(handle)
            raise
        return cls(path, handle, run.head, len(run.records)), run

    def write(self, event: str, **facts: object) -> None:
        """Append one record and wait until it is on disk.

        Raises:
            CtlError: `needs_attention` if the record cannot be written. The run must not continue without a
                record.
        """
        record = {"seq": self._sequence + 1, "at": now_text(), "event": event, "prev": self._previous}
        body = msgspec.json.encode(record | msgspec.to_builtins(facts, str_keys=True))
        digest = hashlib.sha256(body).hexdigest()
        line = b'%s,"sha256":"%s"}\n' % (body.removesuffix(b"}"), digest.encode())
        try:
            _write_all(self._handle, line)
            os.fsync(self._handle)
        except OSError as error:
            message = f"the journal {self.path} cannot be written: {error}; the run stopped here"
            hint = Advice("free disk space, then", Command("runs resume", self.run_id))
            raise CtlError("needs_attention", message, hint=hint) from error
        self._previous = digest
        self._sequence += 1

    def close(self) -> None:
        """Close the file, which releases its lock."""
        if self._handle >= 0:
            os.close(self._handle)
            self._handle = -1


def _write_all(handle: int, line: bytes) -> None:
    while line:
        written = os.write(handle, line)
        line = line[written:]


def _lock(handle: int, path: Path) -> None:
    """Take the exclusive lock of a journal.

    Another process may hold a shared lock for a moment, because it calls `is_running`. That is worth waiting for.

    Raises:
        CtlError: `locked` if another process holds the exclusive lock, because it is executing the run.
    """
    while not is_running(path):
        with suppress(BlockingIOError):
            fcntl.flock(handle, fcntl.LOCK_EX | fcntl.LOCK_NB)
            return
        time.sleep(0.01)
    hint = Advice("wait for it", see("runs show", path.stem))
    raise CtlError("locked", f"another process on this machine is working on run {path.stem}", hint=hint)


# -- reading ---------------------------------------------------------------------------------------


class RunFile(msgspec.Struct, frozen=True):
    """The contents of a journal.

    Attributes:
        broken_at: The first line that does not match the lines before it, or None.
        head: The digest of the last valid record.
        whole_bytes: The length of all complete lines.
        torn_bytes: The length of an incomplete last line.
        began: The first record. It has only defaults if the journal has no such record.
    """

    run_id: str
    path: Path
    records: tuple[Record, ...]
    broken_at: int | None
    head: str
    whole_bytes: int
    torn_bytes: int
    began: RunBegun

    @property
    def began_at(self) -> str | None:
        return self.records[0].get("at") if self.records else None

    @property
    def outcome(self) -> str:
        """How the run ended, such as `done`, `undone`, `needs_attention` or `refused`.

        The outcome is `unfinished` if the run was interrupted or is still running.
        """
        last = self.records[-1] if self.records else {}
        return str(last.get("outcome", "unfinished"))

    @property
    def progress(self) -> RunProgress:
        """What the run has done, as a new value."""
        progress = RunProgress()
        for record in self.records:
            progress.take(copy.deepcopy(record))
        return progress

    @property
    def next_commands(self) -> list[Command]:
        """The commands that continue the run. The list is empty if the run has ended or its journal is damaged."""
        if self.outcome not in RESUMABLE or self.broken_at is not None or not self.records:
            return []
        resume = Command("runs resume", self.run_id)
        abort = Command("runs abort", self.run_id)
        has_one_direction = any(record["event"] in {"no_way_back", "undoing"} for record in self.records)
        return [resume] if has_one_direction else [resume, abort]

    def check_intact(self) -> None:
        """Check that the journal is intact.

        Raises:
            CtlError: `journal_damaged` if a line is invalid. The message names the line.
        """
        if self.broken_at is not None:
            message = (
                f"the run cannot be continued, because line {self.broken_at} of {self.path} or an earlier line was changed"
            )
            raise CtlError("journal_damaged", message, hint=self._how_to_repair())
        if self.began.journal > FORMAT:
            message = (
                f"{self.path} has format {self.began.journal}, but this version of raftctl reads only formats up to {FORMAT}"
            )
            hint = "use the version of raftctl that started the run, or a later one"
            raise CtlError("journal_damaged", message, hint=hint)
        if not self.records:
            message = f"{self.path} is empty: the run ended before its first step, so it changed nothing"
            raise CtlError("not_found_here", message)

    def _how_to_repair(self) -> Advice:
        is_copy_from_elsewhere = self.path.parent != runs_path()
        if is_copy_from_elsewhere:
            return Advice("export it again on the other machine", Command("runs export", RUN))
        repair = "copy the journal again, or repair the cluster by hand"
        return Advice("to see the intact part", Command("runs show", self.run_id), repair)


def read_runs() -> Iterator[RunFile]:
    """Return all runs, newest first."""
    folder = runs_path()
    runs = [read_run(path) for path in folder.glob("*.jsonl")] if is_directory(folder) else []
    yield from sorted(runs, key=lambda run: (_start_time_for_sorting(run), run.run_id), reverse=True)


def _start_time_for_sorting(run: RunFile) -> str:
    """Return the start time as digits, with milliseconds. For a journal without a record, the time comes from the run id."""
    time_in_id = run.run_id[: len("20261126T115027Z")]
    digits = re.sub(r"\D", "", str(run.began_at or time_in_id))
    return digits.ljust(len("20261126115027834"), "0")


def unfinished_runs(cluster: str | None, cluster_id: str) -> list[RunFile]:
    """Return this machine's unfinished runs on this cluster that no process is executing, the latest first.

    Runs of a cluster that this cluster has replaced are left out, because they cannot continue.

    Args:
        cluster: The name of the cluster, or None for any cluster.
        cluster_id: The id of the cluster, or an empty string for any cluster of that name.
    """

    def is_of_cluster(began: RunBegun) -> bool:
        if cluster is not None and began.cluster != cluster:
            return False
        are_both_ids_known = bool(cluster_id and began.cluster_id)
        return not are_both_ids_known or began.cluster_id == cluster_id

    resumable = [run for run in read_runs() if is_of_cluster(run.began) and run.outcome in RESUMABLE]
    return [run for run in resumable if not is_running(run.path)]


def name_unfinished_run(error: CtlError, runs: Sequence[RunFile], fallback: Advice = NO_ADVICE) -> CtlError:
    """Put an unfinished run first in the hint of an error, because the run's steps may have caused the error.

    Args:
        fallback: The advice for an unfinished run of another machine. It is used if no run of `runs` can be continued.
    """
    run = next((run for run in runs if run.next_commands), None)
    hint = fallback if run is None else either(f"run {run.run_id} is unfinished", run.next_commands)
    if not hint:
        return error
    is_already_advised = not set(hint.commands).isdisjoint(error.hint.commands)
    if is_already_advised:
        return error
    return restated(error, error.code, error.message, Advice(hint, error.hint.under("otherwise")))


def restated(error: CtlError, code: str, message: str, hint: Advice | None = None, *, unchanged: bool = False) -> CtlError:
    """Return a new error with the failed rules and the measurements of `error`. The hint of `error` is the default hint."""
    return CtlError(
        code, message, unchanged=unchanged, hint=hint or error.hint, rule_ids=error.rule_ids, measured=error.measured
    )


def either(words: str, commands: Sequence[Command]) -> Advice:
    """Return the advice to resume a run, introduced by `words`. A second command is offered as the rollback."""
    rollbacks = [Advice("or, to roll it back", command) for command in commands[1:]]
    return Advice(words, *commands[:1], *rollbacks)


def is_running(path: Path) -> bool:
    """Return whether a process of this machine is executing the run of this journal."""
    with path.open("rb") as file:
        try:
            fcntl.flock(file, fcntl.LOCK_SH | fcntl.LOCK_NB)
        except OSError:
            return True
    return False


def find_run(run_id: str) -> RunFile:
    """Return one run.

    Raises:
        CtlError: This machine has no such run.
    """
    return read_run(_path_of(run_id))


def read_run(path: Path) -> RunFile:
    """Return the records of a journal, up to the first invalid record."""
    return _run_of(path, path.read_bytes())


def _run_of(path: Path, data: bytes) -> RunFile:
    whole, newline, torn = data.rpartition(b"\n")
    records, broken_at = _records_until_damage(whole.split(b"\n") if newline else [])
    began = _as_run_begun(records[0]) if records else RunBegun()
    if began is None:
        began = RunBegun()
        broken_at = 1
    return RunFile(
        run_id=path.stem,
        path=path,
        records=tuple(records),
        broken_at=broken_at,
        head=str(records[-1]["sha256"]) if records else _NO_DIGEST,
        whole_bytes=len(whole) + len(newline),
        torn_bytes=len(torn),
        began=began,
    )


def _records_until_damage(lines: Sequence[bytes]) -> tuple[list[Record], int | None]:
    """Return the records before the first invalid line, and the number of that line, or None if all are valid."""
    records: list[Record] = []
    previous = _NO_DIGEST
    for number, line in enumerate(lines, start=1):
        record = _record_if_intact(line, previous, number)
        if record is None:
            return records, number
        records.append(record)
        previous = str(record["sha256"])
    return records, None


def _as_run_begun(first: Record) -> RunBegun | None:
    """Convert the first record of a journal. Return None if it is damaged.

    A later format may give its fields other types. That is no damage, and only the version is kept.
    """
    try:
        return msgspec.convert(first, RunBegun)
    except msgspec.ValidationError:
        version = first.get("journal")
        if isinstance(version, int) and version > FORMAT:
            return RunBegun(journal=version)
        return None


def _record_if_intact(line: bytes, previous: str, number: int) -> Record | None:
    """Return the record of a line, None if its digest, number or previous digest is wrong."""
    match = _LINE.match(line)
    if match is None:
        return None
    if hashlib.sha256(match["fields"] + b"}").hexdigest().encode() != match["digest"]:
        return None
    try:
        record = json.loads(line)
    except ValueError:
        return None
    is_next = isinstance(record, dict) and record.get("prev") == previous and record.get("seq") == number
    return record if is_next else None


def has_journal(run_id: str) -> bool:
    """Whether this machine has the journal of a run."""
    return _RUN_ID.fullmatch(run_id) is not None and is_file(runs_path() / f"{run_id}.jsonl")


def _path_of(run_id: str) -> Path:
    if not has_journal(run_id):
        hint = Advice(
            see("runs list"), "if the journal is lost, this prints the command that finishes the run", Command("doctor")
        )
        raise CtlError("not_found_here", f"there is no run {run_id!r} in {runs_path()}", hint=hint)
    return runs_path() / f"{run_id}.jsonl"


def _bytes_of_copy(source: Path) -> bytes:
    """Return the bytes of a copied journal as they were written. The copy may have other line ends or another encoding.

    Raises:
        CtlError: `not_found_here` if the file cannot be read.
    """
    with os_errors_as("not_found_here", f"{source} cannot be read"):
        data = read_bytes(source.absolute(), _COPY_BYTES_MAX)
    try:
        return decoded(data, str(source)).encode()
    except CtlError:  # the file is cut off inside a character
        return data


def read_copy(source: Path) -> RunFile:
    """Return a journal file from another machine, under the id that it contains.

    Raises:
        CtlError: `not_found_here` if the file cannot be read; `journal_damaged` if the journal is damaged.
    """
    return _copied_run(source, _bytes_of_copy(source))


def _copied_run(source: Path, data: bytes) -> RunFile:
    run = _run_of(source, data)
    run.check_intact()
    run_id = run.began.run
    if _RUN_ID.fullmatch(run_id) is None:
        hint = Advice("export the journal on the other machine", Command("runs export", RUN))
        raise CtlError("journal_damaged", f"{source} contains no run id", hint=hint)
    return msgspec.structs.replace(run, run_id=run_id)


def import_journal(source: Path, confirm: Callable[[RunFile], None] = lambda _run: None) -> str:
    """Import a journal file from another machine; return its run id.

    Args:
        confirm: Called before the import of a run that this machine does not know.

    Raises:
        CtlError: As for `read_copy`; `config` if this machine has a different journal of that run.
    """
    data = _bytes_of_copy(source)
    run = _copied_run(source, data)
    run_id = run.run_id
    path = runs_path() / f"{run_id}.jsonl"
    path.parent.mkdir(parents=True, exist_ok=True, mode=0o700)
    local_journal = path.read_bytes() if exists(path) else b""
    has_every_record = local_journal.startswith(data[: run.whole_bytes])
    if has_every_record:
        return run_id
    continues_local_journal = data.startswith(local_journal)
    if not continues_local_journal:
        message = f"run {run_id} exists on this machine, and {source} is not a continuation of its journal"
        raise CtlError("config", message, hint=Advice("compare it with", Command("runs show", run_id)))
    if not local_journal:
        confirm(run)
    with exclusive(path):
        # Another process may have written or opened the journal since it was read above.
        if exists(path) and (path.read_bytes() != local_journal or is_running(path)):
            raise CtlError("locked", f"another process on this machine is working on run {run_id}", hint="wait for it")
        replace_file(path, data)
    sync_directory(path.parent)
    return run_id


def write_durably(path: Path, data: bytes) -> None:
    """Write a new file, which only its owner can read, and wait until it is on disk."""
    with os.fdopen(os.open(path, os.O_WRONLY | os.O_CREAT | os.O_EXCL | os.O_CLOEXEC, 0o600), "wb") as file:
        write_synced(file, data)
    sync_directory(path.parent)


def now_text() -> str:
    return utc_text(dt.datetime.now(dt.UTC))
