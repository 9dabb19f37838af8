"""Rebuilds the newest state that can be read in a stopped node's data directory, for a backup or a
recovery.

The state is rebuilt from a *beginning*, to which the later entries of the log are applied. A beginning
is a full snapshot, the state machine's own files, a leader's database file that was received but not
yet installed, or the empty state. The directory is inspected first, and the intact beginning that
leads to the latest entry is used. Nothing in the directory is changed.

A `Report` is the result of the inspection, as a dictionary with a section for each part of the directory.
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

from raft_engine.common.system.paths import exists, is_directory
from raft_engine.errors import Damaged, ExpectationFailed, NewerFormat
from raft_engine.kv.disk.inspection import describe_state_machine, opened_view
from raft_engine.kv.disk.salvage import Gaps, salvage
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
    FILES_AT_POINT = 3
    """The state machine's files, if the newest snapshot is a point and so has no data of its own."""
    RECEIVED = 4
    """A leader's database file that was not yet installed."""


class _Beginning(NamedTuple):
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
        cluster_id: The cluster that the files of the key-value store name, or "".
    """

    machine: StateMachine
    term_ends: list[LogId]
    committed: LogId
    log_end: LogId
    problems: list[Report]
    left_out: LeftOut | None
    cluster_id: str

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

    A source is a function that takes a scratch directory, and yields the first state of a new cluster in chunks.
    It raises what `replayed` raises, and `ExpectationFailed` if the log does not end with `last`.

    Args:
        on_left_out: Permits the source to leave damaged keys out, and is called if it does.
    """

    def chunks(scratch: Path) -> Iterator[bytes]:
        with replayed(path, kind, scratch, files, skip_damaged=on_left_out is not None) as state:
            if not _has_expected_end(state, last):
                message = f"the log ends with {state.last}, not with {last}; nothing was changed"
                raise ExpectationFailed(message, path=str(path))
            if on_left_out is not None and state.left_out is not None:
                on_left_out(state.left_out)
            yield from state.machine.snapshot()

    return chunks


def _has_expected_end(state: Replayed, expected: LogId) -> bool:
    """Return whether the state fits a log that is expected to end with the entry `expected`."""
    if state.last == expected:
        return True
    if state.last < expected:
        return False
    # Suppose that entry 90 is expected, and the state includes entry 100. If the log ends at 100 too, the expectation
    # is wrong. But damage may have cut the log short at 90, after the state machine had stored entry 100.
    return state.log_end != state.last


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
    # 1. Inspect the directory.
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

    # 2. Choose the beginning.
    continuable = _continuable_beginnings(path, report, snapshots, purged, is_store=is_store)
    _raise_if_newer_format(report)
    beginning = _best_beginning(continuable, log_end, report, skip_damaged=skip_damaged)

    # 3. Load it in `scratch`. `reached` is the last entry that the loaded state includes.
    gaps = _copy_files(path, scratch, beginning.origin, report)
    with kind.open(scratch) as machine:
        if beginning.origin is _Origin.SNAPSHOT:
            _restore_snapshot(machine, beginning, readable)
            reached = beginning.entry
        elif beginning.origin is _Origin.RECEIVED and isinstance(machine, SendsFile):
            _restore_received_file(machine, beginning, path, scratch)
            reached = beginning.entry
        else:  # the state machine has opened the copied files
            reached = machine.applied()
            if reached < purged:  # the files hold less than their point says, and the log lacks the rest
                raise older_than_point(reached, beginning.entry, path)

        # 4. Apply the rest of the log.
        # Entries go to a salvaged database through `gaps`, because they may write a missing key or depend on one.
        apply = machine.apply if gaps is None else partial(gaps.apply, cast("KeyValueStore", machine))
        term_ends = _apply(apply, reached, _entries_after(path, reached, purged, files))
        yield Replayed(
            machine=machine,
            term_ends=term_ends,
            committed=_known_committed(report, snapshots),
            log_end=log_end,
            problems=report["problems"],
            left_out=None if gaps is None else gaps.left_out,
            cluster_id=(report["state_machine"] or {}).get("cluster_id", ""),
        )


def _continuable_beginnings(
    path: Path, report: Report, snapshots: list[SnapshotMeta], purged: LogId, *, is_store: bool
) -> list[_Beginning]:
    """Return the beginnings that reach the last purged entry. The log cannot continue an earlier one."""
    beginnings = list(_snapshot_beginnings(report, snapshots))
    from_files = _file_beginning(path, report, snapshots, is_store=is_store)
    if from_files is not None:
        beginnings.append(from_files)
    return [beginning for beginning in beginnings if beginning.entry >= purged]


def _best_beginning(beginnings: list[_Beginning], log_end: LogId, report: Report, *, skip_damaged: bool) -> _Beginning:
    """Return the beginning that leads furthest together with the log.

    Raises:
        Damaged: There is no state to read.
    """

    def reach(beginning: _Beginning) -> LogId:
        return max(beginning.entry, log_end)

    def rank(beginning: _Beginning) -> tuple[LogId, _Origin, LogId]:
        return reach(beginning), beginning.origin, beginning.entry

    intact = [beginning for beginning in beginnings if beginning.origin is not _Origin.SALVAGED]
    allowed = beginnings if skip_damaged else intact

    skipping_would_help = len(allowed) < len(beginnings)
    damage_hint = SKIP_DAMAGED_HINT if skipping_would_help else REBUILD_NODE_HINT
    if not allowed:
        _raise_if_damaged(report, damage_hint)
        message = "its log is purged, and neither a snapshot nor the state machine has the purged entries"
        raise Damaged(message, path=report["path"], hint=REBUILD_NODE_HINT)

    best = max(allowed, key=rank)
    if reach(best) == BEFORE_LOG:  # the empty state is accepted only from an undamaged directory
        _raise_if_damaged(report, damage_hint)
    return best


def _copy_files(path: Path, scratch: Path, origin: _Origin, report: Report) -> Gaps | None:
    """Copy the state machine's files that a beginning needs. Return the gaps of a salvaged database."""
    directory = path / STATE_MACHINE_DIRECTORY
    if origin is _Origin.SALVAGED:
        name = report["state_machine"]["file"]
        scratch.mkdir(exist_ok=True)
        with opened_view(directory / name, verify=False) as view:
            return salvage(view, scratch / name)
    if origin in {_Origin.FILES, _Origin.FILES_AT_POINT}:
        _copy_tree(directory, scratch)
    return None


def _restore_snapshot(
    machine: StateMachine, beginning: _Beginning, readable: list[tuple[SnapshotMeta, Iterator[bytes]]]
) -> None:
    """Bring `machine` to a full snapshot, or leave it empty if the beginning is the empty state."""
    if beginning.snapshot is not NO_SNAPSHOT:
        chunks = next(chunks for meta, chunks in readable if meta == beginning.snapshot)
        machine.restore(chunks, beginning.entry)


def _restore_received_file(machine: SendsFile, beginning: _Beginning, path: Path, scratch: Path) -> None:
    """Install a copy of the leader's database file in `machine`."""
    received = received_path(path / SNAPSHOT_DIRECTORY, beginning.snapshot)
    copy = Path(shutil.copyfile(received, scratch / received.name))
    machine.restore_file(copy, beginning.entry)


def _known_committed(report: Report, snapshots: list[SnapshotMeta]) -> LogId:
    """Return the last entry that the state machine or a snapshot includes."""
    store = report["state_machine"] or {}
    return max([log_id_in(store.get("applied")), *(meta.last_log_id for meta in snapshots)])


def _intact_snapshot_ids(report: Report) -> set[str]:
    return {snapshot["snapshot_id"] for snapshot in report["snapshots"] or () if snapshot["is_whole"]}


def _snapshot_beginnings(report: Report, snapshots: list[SnapshotMeta]) -> Iterator[_Beginning]:
    """Yield the empty state, and each intact full snapshot."""
    yield _Beginning(_Origin.SNAPSHOT, BEFORE_LOG, NO_SNAPSHOT)
    intact_ids = _intact_snapshot_ids(report)
    for meta in snapshots:
        if meta.snapshot_id in intact_ids and not meta.is_point:
            yield _Beginning(_Origin.SNAPSHOT, meta.last_log_id, meta)


def _file_beginning(path: Path, report: Report, snapshots: list[SnapshotMeta], *, is_store: bool) -> _Beginning | None:
    """Return the beginning that consists of a received file or the state machine's files, if there is one."""
    newest = max(snapshots, key=lambda meta: meta.last_log_id, default=NO_SNAPSHOT)
    if newest.is_point:
        if exists(received_path(path / SNAPSHOT_DIRECTORY, newest)):
            return _Beginning(_Origin.RECEIVED, newest.last_log_id, newest)
        # An application's files cannot be inspected, so only the point says how far they reach.
        if not is_store and newest.snapshot_id in _intact_snapshot_ids(report):
            return _Beginning(_Origin.FILES_AT_POINT, newest.last_log_id)
    return _database_beginning(report, is_at_point=newest.is_point)


def _database_beginning(report: Report, *, is_at_point: bool) -> _Beginning | None:
    """Return the beginning that consists of the key-value store's database, if any of it can be read.

    Args:
        is_at_point: Whether the newest snapshot is a point.
    """
    database = report["state_machine"]
    if database is None or not database["is_salvageable"]:
        return None
    applied = log_id_in(database["applied"])
    if "keys" not in database:  # only an intact database is reported with its number of keys
        return _Beginning(_Origin.SALVAGED, applied)
    return _Beginning(_Origin.FILES_AT_POINT if is_at_point else _Origin.FILES, applied)


def _raise_if_newer_format(report: Report) -> None:
    for problem in report["problems"]:
        if problem["kind"] == Kind.NEWER_FORMAT.value:
            raise NewerFormat(problem["message"], path=problem["path"], offset=problem["offset"])


def _raise_if_damaged(report: Report, hint: str) -> None:
    """Raise the last problem of the report as `Damaged`, if there is one. A lost vote does not count."""
    problems = [problem for problem in report["problems"] if problem["kind"] != Kind.LOST_VOTE.value]
    if problems:
        problem = problems[-1]
        raise Damaged(problem["message"], path=problem["path"], offset=problem["offset"], hint=hint)


def _copy_tree(source: Path, target: Path) -> None:
    """Copy a directory if it exists. Unlike `shutil.copytree`, stop at the first `OSError` and raise it as it is."""
    target.mkdir(exist_ok=True)
    if not is_directory(source):
        return
    for path in source.iterdir():
        if is_directory(path):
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


def _entries_after(path: Path, reached: LogId, purged: LogId, files: Files) -> Iterator[Entry]:
    """Yield the entries that continue a state whose last entry is `reached`.

    As in Raft's consistency check, the log must have `reached` too, or else nothing is yielded. `reached` is either
    the last purged entry, or it is still in the log, where it is read first and only compared.

    The entries end before the first one that cannot be read, which the inspection has already reported.
    """
    if purged.index == reached.index and purged != reached:
        return  # the log was purged at another entry with this index, so it belongs to another history
    with suppress(Damaged, OSError):
        entries = entries_in(path, reached.index, files=files)
        if purged.index < reached.index:
            in_log = next(entries, None)
            if in_log is None or in_log.log_id != reached:
                return
        for index, entry in enumerate(entries, reached.index + 1):
            if entry.index != index:
                return  # a segment is missing
            yield entry
