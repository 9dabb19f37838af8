"""The interfaces of log, snapshot store and state machine.

Durability: the runtime calls the writing methods of a `LogStorage` from one thread, in the order of
the core's commands, and then `sync`. When `sync` returns, everything written before must be
durable; only then does the node send a vote or acknowledgement. A method that fails raises an
exception. The engine then stops permanently and never retries, because after a failed fsync the
content of the disk is unknown.
Written entries may be read from other threads at any time, whether they are synced or not.
Source: openraft `storage/v2/`; dissertation 11.7.3.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Sequence
from typing import Protocol, runtime_checkable

import msgspec

from raft_engine.errors import RaftError
from raft_engine.types.entry import Entry
from raft_engine.types.hard_state import HardState
from raft_engine.types.ids import LogIndex, NodeId, Term
from raft_engine.types.log_id import BEFORE_LOG, LogId
from raft_engine.types.membership import StoredMembership
from raft_engine.types.snapshot import SnapshotMeta


class LogRun(msgspec.Struct, frozen=True):
    """Consecutive entries of one leader, from `first_index` to the next run or to the end of the
    log.
    """

    first_index: LogIndex
    term: Term
    node_id: NodeId


class LogState(msgspec.Struct, frozen=True):
    """The content of a log: entries `purged.index + 1` … `last.index`; `last` is `purged` if there
    are none.

    `runs` and `memberships` are in log order and cover the live entries only.
    """

    purged: LogId = BEFORE_LOG
    last: LogId = BEFORE_LOG
    runs: tuple[LogRun, ...] = ()
    memberships: tuple[StoredMembership, ...] = ()


@runtime_checkable
class WorksBeside(Protocol):
    """A log, snapshot store or state machine with threads of its own. An error in them ends the
    engine at once, instead of at the next call. Optional.
    """

    def watch_failure(self, on_failure: Callable[[RaftError], None]) -> None:
        """Call `on_failure` in any thread when an error has occurred, or now if one already has. A
        later call replaces the callback.
        """


@runtime_checkable
class KnowsSizes(Protocol):
    """A log that reports the size of its entries after a start, so that they count towards its
    limits. Optional.
    """

    def sizes(self) -> tuple[tuple[int, int], ...]:
        """Return consecutive parts of the log, each as the index of its last entry and its size in
        bytes.
        """


@runtime_checkable
class SealsLater(Protocol):
    """A log whose `sync` also writes what only a later start reads. Optional; with it, no caller
    waits for that.
    """

    def sync_unsealed(self) -> None:
        """Do what `sync` does, without that part."""

    def seal(self) -> None:
        """Do the rest, unless a later write has replaced it."""


@runtime_checkable
class MayTakeLong(Protocol):
    """A state machine that sometimes takes longer than a few milliseconds. Optional.

    `apply` and `snapshot` are called on the event loop of the engine, which meanwhile sends no
    heartbeats and no answers.
    """

    def may_take_long(self) -> bool:
        """Return whether `apply` or `snapshot` may take long now. It is then called in a thread,
        and no other method meanwhile.
        """


class NeedsThread(Exception):
    """Raised by a state machine in `apply` or `snapshot` on the event loop, before it has changed
    anything: this call would take long. It is repeated in a thread.
    """


@runtime_checkable
class ChecksWrites(Protocol):
    """A state machine that refuses data which `apply` could not process. Optional.

    Every node has to apply each entry in the log, also after a restart, so data can only be refused
    before it is written.
    """

    def check(self, data: bytes) -> object:
        """Raise an exception if `data` is not a valid command. Check the data alone, as the state
        may change before it is applied.
        """


class HeldSnapshot(Protocol):
    """A complete snapshot that remains readable in any thread until `close`, even if it is
    replaced.
    """

    def read(self, offset: int, count: int) -> bytes:
        """Return `count` bytes from `offset`, fewer only at the end. Raises: StorageError."""

    def close(self) -> None:
        """Release the snapshot. May be called repeatedly."""


@runtime_checkable
class HoldsSnapshots(Protocol):
    """A snapshot store that can keep a replaced snapshot readable. Optional; without it a backup
    fails if its snapshot is replaced.
    """

    def hold(self, meta: SnapshotMeta) -> HeldSnapshot:
        """Raises: StorageError: the snapshot no longer exists."""


class LogStorage(Protocol):
    """Stores entries and the hard state."""

    def state(self) -> LogState:
        """Return the content of the log. Called at the start, before the engine writes anything."""

    def hard_state(self) -> HardState:
        """Return the saved hard state, or the default one."""

    def read(self, after: LogIndex, upto: LogIndex, bytes_max: int) -> list[Entry]:
        """Return entries `after + 1` … `upto`, fewer if they exceed `bytes_max`, but at least one.

        Raises: StorageError: an entry is purged, absent or damaged.
        """

    def append(self, entries: Sequence[Entry]) -> None:
        """Add entries that directly follow the last one."""

    def truncate(self, after: LogIndex) -> None:
        """Drop every entry after `after`, if there are any."""

    def purge(self, upto: LogId) -> None:
        """Drop every entry up to `upto`, inclusive. A crash must not leave a gap."""

    def reset(self, upto: LogId) -> None:
        """Drop every entry and continue after `upto`."""

    def save_hard_state(self, hard_state: HardState) -> None:
        """Replace the hard state atomically."""

    def sync(self) -> None:
        """Return when everything written so far is durable."""

    def close(self) -> None:
        """Release files. No other method is called afterwards."""


class SnapshotStorage(Protocol):
    """Stores complete snapshots and one partly received one. A snapshot has the same bytes on every
    node.
    """

    def newest(self) -> SnapshotMeta | None:
        """Return the newest complete snapshot. Partial ones are removed at the start."""

    def build(self, last_log_id: LogId, membership: StoredMembership, chunks: Iterable[bytes]) -> SnapshotMeta:
        """Write a snapshot from the chunks of a state machine. It is durable on return, and older
        ones are removed. Runs in a thread.
        """

    def open(self, meta: SnapshotMeta) -> Iterator[bytes]:
        """Yield the state machine's chunks of a complete snapshot, each verified.

        Raises: Damaged: a checksum does not match.
        """

    def read_chunk(self, meta: SnapshotMeta, offset: int, bytes_max: int) -> bytes:
        """Return raw bytes of a complete snapshot for sending, also while a newer one replaces it.

        Raises: StorageError: the snapshot no longer exists.
        """

    def receive(self, meta: SnapshotMeta, offset: int, data: bytes, *, done: bool) -> tuple[int, bool]:
        """Store received bytes. Return the number of stored bytes, and whether the snapshot is
        complete and verified.

        Another snapshot id starts over. Bytes that are stored already are skipped; after a gap the
        old offset is returned. The data need not survive the process.
        """

    def adopt(self, meta: SnapshotMeta) -> None:
        """Make the completely received snapshot durable and the newest one. Older ones are
        removed.
        """

    def close(self) -> None:
        """Release files."""


class StateMachine(Protocol):
    """The application's state. Called by one thread at a time: the event loop's, or another one if
    it may take long (`MayTakeLong`).

    `restore` may always be called in another thread. The iterator of `snapshot` is consumed in
    another thread while `apply` continues.
    """

    def applied(self) -> LogId:
        """Return the last log id whose effect survives a restart. A state machine in memory returns
        `BEFORE_LOG`, and is then restored from the newest snapshot and the log.
        """

    def apply(self, entries: Sequence[Entry]) -> Sequence[object]:
        """Apply entries in order, each exactly once. Return one result each (None for blank and
        membership entries).
        """

    def snapshot(self) -> Iterator[bytes]:
        """Return the current state in chunks. Later `apply` calls must not affect them.

        Raises: SnapshotDeferred: not possible now, try again later.
        """

    def restore(self, chunks: Iterable[bytes], last_log_id: LogId) -> None:
        """Replace the whole state by that of a snapshot."""
