"""Rebuilds the newest state that can be read in a stopped node's data directory, for a backup or a
recovery.

The state is rebuilt from a *beginning*, to which the later entries of the log are applied. A beginning
is a full snapshot, the state machine's own files, a leader's database file that was received but not
yet installed, or the empty state. The directory is inspected first, and the intact beginning that
leads to the latest entry is used. Nothing in the directory is changed.
"""

from __future__ import annotations

import enum
import shutil
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from functools import partial
from itertools import islice
from pathlib import Path
from typing import Final, NamedTuple, cast

from raft_engine.errors import Damaged, ExpectationFailed, NewerFormat
from raft_engine.kv.inspection import describe_state_machine, opened_view
from raft_engine.kv.salvage import Gaps, salvage
from raft_engine.kv.store import KeyValueStore
from raft_engine.kv.stream import STATE_MACHINE
from raft_engine.storage.backup_format import LeftOut
from raft_engine.storage.consistency_check import older_than_point
from raft_engine.storage.directory.data_dir import STATE_MACHINE_DIRECTORY
from raft_engine.storage.directory.new_cluster import Source, StateKind
from raft_engine.storage.files import Files
from raft_engine.storage.inspect.diagnosis import Kind, Part
from raft_engine.storage.inspect.report import Report, describe, log_id_in
from raft_engine.storage.interface import SendsFile, StateMachine
from raft_engine.storage.log_reading import entries_in, readable_snapshots
from raft_engine.storage.recovery_hints import REBUILD_NODE_HINT
from raft_engine.storage.snapshot_files import SNAPSHOT_DIRECTORY, received_path
from raft_engine.types.entry import Entry
from raft_engine.types.log_id import BEFORE_LOG, LogId
from raft_engine.types.snapshot import NO_SNAPSHOT, SnapshotMeta

SKIP_DAMAGED_HINT: Final = (
    "to continue with the intact keys, add --skip-damaged to raft-engine backup or raftctl recover plan"
)
_APPLIED_AT_ONCE: Final = 1000


class _Origin(enum.IntEnum):
    """What a state begins with. If two beginnings lead to the same entry, the beginning with the
    higher value is used.
    """

    SALVAGED = 0
    """The intact rows of a damaged database."""
    FILES = 1
    """The state machine's files. They are copied only if a snapshot and the log do not reach as far."""
    SNAPSHOT = 2
    """A full snapshot or, with `NO_SNAPSHOT`, the empty state."""
    POINT = 3
    """The state machine's files, if the newest snapshot is a point and so has no data of its own."""
    RECEIVED = 4
    """A leader's database file that was not yet installed."""


class _Start(NamedTuple):
    """A possible beginning of the state. `entry` is the last entry whose effect the beginning includes."""

    origin: _Origin
    entry: LogId
    snapshot: SnapshotMeta = NO_SNAPSHOT


class Replayed(NamedTuple):
    """The state of a data directory.

    Attributes:
        machine: A state machine with that state.
        term_ends: The last entry of each term that the state machine has applied.
        committed: The last entry that any readable header proves to be committed.
        log_end: The last entry before the first damaged place in the log.
        problems: The damage in the directory, as `inspect` reports it.
        left_out: The damaged keys that the state lacks, if any.
    """

    machine: StateMachine
    term_ends: list[LogId]
    committed: LogId
    log_end: LogId
    problems: list[Report]
    left_out: LeftOut | None

    @property
    def last(self) -> LogId:
        return self.term_ends[-1]

    @property
    def may_lack_entries(self) -> bool:
        """Whether the node had entries after `last`, or its damaged log may have had such entries."""
        return self.last < self.committed or any(problem["part"] == Part.LOG.value for problem in self.problems)


def replay(
    path: Path, last: LogId, kind: StateKind, files: Files, on_left_out: Callable[[LeftOut], None] | None = None
) -> Source:
    """Return a source with the state after the last readable entry in a data directory, whether
    that was committed or not.

    The source raises what `replayed` raises, and `ExpectationFailed` if the log does not end with `last`.

    Args:
        on_left_out: Permits the source to leave damaged keys out, and is called if it does.
    """

    def chunks(scratch: Path) -> Iterator[bytes]:
        with replayed(path, kind, scratch, files, skip_damaged=on_left_out is not None) as state:
            # A state beyond `last` is wrong only if the log led to it. A state machine on disk may also
            # be ahead because the log counts as ended at a damaged entry, and that state is accepted.
            has_longer_log = state.last > last and state.last == state.log_end
            if state.last < last or has_longer_log:
                message = f"the log ends with {state.last}, not with {last}; nothing was changed"
                raise ExpectationFailed(message, path=str(path))
            if on_left_out is not None and state.left_out is not None:
                on_left_out(state.left_out)
            yield from state.machine.snapshot()

    return chunks


@contextmanager
def replayed(path: Path, kind: StateKind, scratch: Path, files: Files, *, skip_damaged: bool = False) -> Iterator[Replayed]:
    """Yield the newest readable state of a data directory, in a state machine with its files in `scratch`.

    Args:
        skip_damaged: Whether the intact keys of a damaged database may serve, if they lead further
            than any intact beginning.

    Raises:
        Damaged: No intact beginning is left.
        NewerFormat: A later version wrote a part of the directory.
        OSError: `scratch` cannot be written.
    """
    is_store = kind.name == STATE_MACHINE  # only the files of the bundled key-value store can be inspected
    if is_store:
        report = describe(path, state_machine=describe_state_machine(path / STATE_MACHINE_DIRECTORY))
    else:
        report = describe(path)
    readable = list(readable_snapshots(path, files))
    snapshots = [meta for meta, _chunks in readable]
    log = report["log"] or {}
    purged = log_id_in(log.get("purged"))
    log_end = log_id_in(log.get("last"))
    # The log cannot continue a beginning that ends before the last purged entry.
    starts = [start for start in _starts(path, report, snapshots, is_store=is_store) if start.entry >= purged]
    start = _best_start(starts, log_end, report, skip_damaged=skip_damaged)
    gaps = _copy_files(path, scratch, start.origin, report)
    with kind.open(scratch) as machine:
        if start.origin is _Origin.SNAPSHOT:
            if start.snapshot is not NO_SNAPSHOT:  # the empty state needs no restore
                _meta, chunks = readable[snapshots.index(start.snapshot)]
                machine.restore(chunks, start.entry)
            reached = start.entry
        else:
            reached = _load_files(machine, start, path, scratch, purged)
        apply = machine.apply if gaps is None else partial(gaps.apply, cast("KeyValueStore", machine))
        term_ends = _apply(apply, reached, _entries_after(path, reached, purged, files))
        yield Replayed(
            machine=machine,
            term_ends=term_ends,
            committed=_known_committed(report, snapshots),
            log_end=log_end,
            problems=report["problems"],
            left_out=None if gaps is None else gaps.left_out,
        )


def _best_start(starts: list[_Start], log_end: LogId, report: Report, *, skip_damaged: bool) -> _Start:
    """Return the beginning that leads furthest together with the log, or raise the directory's problem."""

    def reach(start: _Start) -> LogId:
        return max(start.entry, log_end)

    allowed = [start for start in starts if skip_damaged or start.origin is not _Origin.SALVAGED]
    best = max(allowed, key=lambda start: (reach(start), start.origin, start.entry), default=None)
    could_salvage = allowed != starts
    hint = SKIP_DAMAGED_HINT if could_salvage else ""
    _check_readable(report, None if best is None else reach(best), hint)
    assert best is not None
    return best


def _copy_files(path: Path, scratch: Path, origin: _Origin, report: Report) -> Gaps | None:
    """Copy the state machine's files that a beginning needs. Return the gaps of a salvaged database."""
    directory = path / STATE_MACHINE_DIRECTORY
    if origin is _Origin.SALVAGED:
        name = report["state_machine"]["file"]
        scratch.mkdir(exist_ok=True)
        with opened_view(directory / name, verify=False) as view:
            return salvage(view, scratch / name)
    if origin in {_Origin.FILES, _Origin.POINT}:
        _copy_tree(directory, scratch)
    return None


def _load_files(machine: StateMachine, start: _Start, path: Path, scratch: Path, purged: LogId) -> LogId:
    """Bring `machine` to a beginning that consists of files, and return the last entry of its state.

    A leader's database file is installed here. The machine has already opened the files from `_copy_files`,
    so they are only checked: the log must be able to continue them.
    """
    if start.origin is _Origin.RECEIVED and isinstance(machine, SendsFile):
        received = received_path(path / SNAPSHOT_DIRECTORY, start.snapshot)
        machine.restore_file(Path(shutil.copyfile(received, scratch / received.name)), start.entry)
        return start.entry
    applied = machine.applied()
    if applied < purged:
        raise older_than_point(applied, start.entry, path)
    return applied


def _known_committed(report: Report, snapshots: list[SnapshotMeta]) -> LogId:
    """Return the last entry that the state machine or a snapshot includes."""
    store = report["state_machine"] or {}
    return max([log_id_in(store.get("applied")), *(meta.last_log_id for meta in snapshots)])


def _starts(path: Path, report: Report, snapshots: list[SnapshotMeta], *, is_store: bool) -> Iterator[_Start]:
    """Yield the empty state, each intact full snapshot, and at most one beginning that consists of files."""
    yield _Start(_Origin.SNAPSHOT, BEFORE_LOG)  # the empty state
    whole = {snapshot["snapshot_id"] for snapshot in report["snapshots"] or () if snapshot["is_whole"]}
    for meta in snapshots:
        if meta.snapshot_id in whole and not meta.is_point:
            yield _Start(_Origin.SNAPSHOT, meta.last_log_id, meta)
    newest = max(snapshots, key=lambda meta: meta.last_log_id, default=NO_SNAPSHOT)
    store = report["state_machine"]
    if newest.is_point and received_path(path / SNAPSHOT_DIRECTORY, newest).exists():
        yield _Start(_Origin.RECEIVED, newest.last_log_id, newest)
    elif newest.is_point and not is_store and newest.snapshot_id in whole:
        yield _Start(_Origin.POINT, newest.last_log_id)
    elif store is not None and store["is_salvageable"]:
        applied = log_id_in(store["applied"])
        if "keys" not in store:  # only an intact database is reported with its number of keys
            yield _Start(_Origin.SALVAGED, applied)
        elif newest.is_point:
            yield _Start(_Origin.POINT, applied)
        else:
            yield _Start(_Origin.FILES, applied)


def _check_readable(report: Report, reach: LogId | None, hint: str) -> None:
    """Raise the directory's problem if it leaves no state to read.

    Args:
        reach: The last entry of the best beginning and the log. None if there is no beginning.
        hint: Advice on how to save the intact keys, if that is possible.
    """
    problems = report["problems"]
    for problem in problems:
        if problem["kind"] == Kind.NEWER_FORMAT.value:
            raise NewerFormat(problem["message"], path=problem["path"], offset=problem["offset"])
    losses = [problem for problem in problems if problem["kind"] != Kind.LOST_VOTE.value]
    if losses and reach in {None, BEFORE_LOG}:
        raise Damaged(
            losses[-1]["message"], path=losses[-1]["path"], offset=losses[-1]["offset"], hint=hint or REBUILD_NODE_HINT
        )
    if reach is None:
        message = "its log is purged, and neither a snapshot nor the state machine has the purged entries"
        raise Damaged(message, path=report["path"], hint=REBUILD_NODE_HINT)


def _copy_tree(source: Path, target: Path) -> None:
    """Copy a directory if it exists. Unlike `shutil.copytree`, stop at the first `OSError` and raise it as it is."""
    target.mkdir(exist_ok=True)
    if not source.is_dir():
        return
    for path in source.iterdir():
        if path.is_dir():
            _copy_tree(path, target / path.name)
        else:
            shutil.copyfile(path, target / path.name)


def _apply(apply: Callable[[list[Entry]], object], reached: LogId, entries: Iterator[Entry]) -> list[LogId]:
    """Apply the entries, and return the last entry of each term."""
    term_ends = {reached.term: reached}
    while batch := list(islice(entries, _APPLIED_AT_ONCE)):
        apply(batch)
        term_ends |= {entry.log_id.term: entry.log_id for entry in batch}
    return list(term_ends.values())


def _entries_after(path: Path, end: LogId, purged: LogId, files: Files) -> Iterator[Entry]:
    """Yield the entries that continue a state whose last entry is `end`.

    There are none if the log has another entry at that index. The entries end before the first one
    that cannot be read, which the inspection has already reported.
    """
    if purged.index == end.index and purged != end:
        return  # a start would reset the log to the snapshot
    with suppress(Damaged, OSError):
        entries = entries_in(path, end.index, files=files)
        if purged.index < end.index:
            at_end = next(entries, None)
            if at_end is None or at_end.log_id != end:
                return
        for index, entry in enumerate(entries, end.index + 1):
            if entry.index != index:
                return  # a segment is missing
            yield entry
