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

import inspect
from abc import ABC, abstractmethod
from annotationlib import Format
from collections.abc import Callable, Iterable, Iterator, Sequence
from pathlib import Path
from typing import ClassVar, Protocol, runtime_checkable

import msgspec

from raft_engine.errors import RaftError
from raft_engine.types.entry import Entry
from raft_engine.types.hard_state import HardState
from raft_engine.types.ids import LogIndex, NodeId, Term
from raft_engine.types.log_id import BEFORE_LOG, LogId
from raft_engine.types.membership import StoredMembership
from raft_engine.types.snapshot import SnapshotMeta


class LogRun(msgspec.Struct, frozen=True):
    """A sequence of entries from one leader, which lasts until the next run or the end of the log.

    Attributes:
        first_index: The index of the run's first entry that is not purged.
        term: The term of the run's entries.
        node_id: The leader that proposed the entries.
    """

    first_index: LogIndex
    term: Term
    node_id: NodeId


class LogState(msgspec.Struct, frozen=True):
    """A summary of the entries in a log.

    Attributes:
        purged: The last purged entry. The log begins after it.
        last: The last entry, or `purged` if the log is empty.
        runs: The runs of the entries after `purged`, in log order.
        memberships: The membership entries after `purged`, in log order.
    """

    purged: LogId = BEFORE_LOG
    last: LogId = BEFORE_LOG
    runs: tuple[LogRun, ...] = ()
    memberships: tuple[StoredMembership, ...] = ()


@runtime_checkable
class WorksBeside(Protocol):
    """An optional interface for a store or state machine with background threads.

    With this interface, an error in those threads stops the engine at once, instead of at the next
    call.
    """

    def watch_failure(self, on_failure: Callable[[RaftError], None]) -> None:
        """Register `on_failure`, replacing any earlier callback.

        Call `on_failure`, from any thread, when an error occurs. Call it at once if an error has
        already occurred.
        """


@runtime_checkable
class KnowsSizes(Protocol):
    """An optional interface for a log, so that entries from before a start count towards size
    limits.
    """

    def sizes(self) -> tuple[tuple[int, int], ...]:
        """Return consecutive parts of the log, each as the index of its last entry and its size in
        bytes.
        """


@runtime_checkable
class SealsLater(Protocol):
    """An optional interface for a log whose `sync` also writes a seal.

    A seal tells the next start which data was durable. With this interface, the runtime acknowledges
    first and seals afterwards, so no client waits for the seal.
    """

    def sync_unsealed(self) -> None:
        """Make everything durable like `sync`, but leave out the seal."""

    def seal(self) -> None:
        """Write the seal that `sync_unsealed` left out, unless a later write has made it obsolete."""


@runtime_checkable
class MayTakeLong(Protocol):
    """An optional interface for a state machine that sometimes needs more than a few milliseconds.

    Without this interface, `apply` and `snapshot` run on the engine's event loop, which meanwhile
    sends no heartbeats and no answers.
    """

    def may_take_long(self) -> bool:
        """Return whether `apply` or `snapshot` may take long now. If so, that method is called in a
        thread, and no other method is called meanwhile.
        """


class NeedsThread(Exception):
    """A state machine raises this in `apply` or `snapshot` to have the call repeated in a thread.

    The state machine may raise this exception only on the event loop, and before it has changed
    anything.
    """


@runtime_checkable
class ChecksWrites(Protocol):
    """An optional interface for a state machine that refuses data which `apply` could not process.

    Every node has to apply each entry in the log, also after a restart, so data can only be refused
    before it is written.
    """

    def check(self, data: bytes) -> object:
        """Raise an exception if `data` is not a valid command. Check only the data, because the
        state may change before the command is applied.
        """


def takes_data(check: object) -> bool:
    """Return whether a state machine's `check` is the method of `ChecksWrites`.

    The application may use the same name for something else. So the method counts only if it is not
    async, can be called with one argument, and does not annotate that argument as a number or string.
    """
    if not callable(check) or inspect.iscoroutinefunction(check):
        return False
    try:
        signature = inspect.signature(check, annotation_format=Format.FORWARDREF)
        name = next(iter(signature.bind(b"").arguments))
    except ValueError:  # it has no signature to inspect (like the class `int`), so assume that it is the check
        return True
    except TypeError:
        return False
    return signature.parameters[name].annotation not in (int, str, bool, float, "int", "str", "bool", "float")


def check_of(state_machine: object) -> Callable[[bytes], object] | None:
    """Return the `check` method of a state machine that implements `ChecksWrites`."""
    return state_machine.check if isinstance(state_machine, ChecksWrites) and takes_data(state_machine.check) else None


class HeldSnapshot(Protocol):
    """A complete snapshot that remains readable in any thread until `close`, even if it is
    replaced.
    """

    def read(self, offset: int, count: int) -> bytes:
        """Return a part of the encoded snapshot.

        Args:
            offset: The position of the first byte.
            count: The number of bytes. Fewer are returned only at the end.

        Raises:
            StorageError: The snapshot cannot be read.
        """

    def close(self) -> None:
        """Release the snapshot. May be called repeatedly."""


@runtime_checkable
class HoldsSnapshots(Protocol):
    """An optional interface for a snapshot store that can keep a replaced snapshot readable.

    Transfers and backups then read through `hold`. Without this interface, they depend on `read_chunk`.
    """

    def hold(self, meta: SnapshotMeta) -> HeldSnapshot:
        """Return the snapshot that `meta` describes, and keep it until it is closed.

        Raises:
            StorageError: The snapshot no longer exists.
        """


class SuppliesDigest(ABC):
    """An optional base class for a state machine that tells the nodes how to compare their states.

    A node whose digest differs from that of the majority leaves service, and `raftctl doctor --fix`
    rebuilds it. Without this base class, the nodes compare the bytes of `snapshot`, and a
    difference only raises an alarm.
    """

    @abstractmethod
    def digest(self) -> bytes:
        """Return bytes that are equal exactly if the states are equal, also after a restore.

        The bytes may be a canonical encoding of the state, or a hash of it. This method is called
        in the same threads as `snapshot`. No entry is applied meanwhile, so a large state should
        maintain its hash in `apply`.
        """


class DurableStateMachine(ABC):
    """An optional base class for a state machine on disk, whose own files serve as its snapshot.

    A snapshot is then a checkpoint, called a point: a call of `make_durable`, and a small file.
    `snapshot` is called only for a node that needs the state, for a backup, and in a cluster with
    one or two voters, which cannot rebuild a damaged node from the others and so keeps full snapshots.
    `snapshot` and `apply` may each be called in any thread, but never at the same time.

    The log is purged up to a point, so a node refuses to start if its `applied` is older than that
    point. Such a node must be rejoined. The state machine has to detect damage to its files itself.
    """

    @abstractmethod
    def make_durable(self) -> int:
        """Make the effect of all entries applied so far survive a power failure, so that `applied`
        returns at least the last of these entries at every later start.

        This method is called in a thread, while `apply` continues.

        Returns:
            The approximate size of the state in bytes. The log is kept in proportion to this size.

        Raises:
            OSError: The disk failed. The engine stops.
            Exception: As in `StateMachine.snapshot`: the point is postponed.
        """


class HeldState(HeldSnapshot, Protocol):
    """The file of a state machine as of one entry, while the state machine continues."""

    def size(self) -> int:
        """Return the size of the file, when it is ready to be read.

        Raises:
            StorageError: The data cannot be read or used.
        """


class SendsFile(DurableStateMachine):
    """A durable state machine in one file, which a leader sends in place of a full snapshot."""

    file_format: ClassVar[str]
    """The name of the file's format. A file is sent only between state machines with the same
    format name.
    """

    @abstractmethod
    def hold_file(self) -> HeldState:
        """Return the file with the present state. This method is called under the same conditions
        as `snapshot`.
        """

    @abstractmethod
    def check_file(self, path: Path, last_log_id: LogId, progress: Callable[[float], None]) -> None:
        """Verify all data in a received file, without changing it, and often call `progress` with
        the share that is done.

        Raises:
            StorageError: The data cannot be read or used.
        """

    @abstractmethod
    def restore_file(self, path: Path, last_log_id: LogId) -> None:
        """Replace the whole state with a checked and durable file, by renaming that file durably."""


class LogStorage(Protocol):
    """The interface of the store for log entries and the hard state.

    One thread calls the writing methods, in order, and then `sync`; writes need not be durable
    before that. Any thread may call `read`, also for entries that are not synced. An exception
    stops the engine for good, because after a failed fsync the content of the disk is unknown.
    """

    def state(self) -> LogState:
        """Return the content of the log. Called at the start, before the engine writes anything."""

    def hard_state(self) -> HardState:
        """Return the saved hard state, or the default hard state if none was saved."""

    def read(self, after: LogIndex, upto: LogIndex, bytes_max: int) -> list[Entry]:
        """Return consecutive entries.

        Args:
            after: The index before the first entry.
            upto: The index of the last entry.
            bytes_max: A limit on the size of their records. The first entry is returned in any
                case.

        Raises:
            StorageError: An entry is purged, absent or corrupt.
        """

    def append(self, entries: Sequence[Entry]) -> None:
        """Add `entries`, which directly follow the last entry."""

    def truncate(self, after: LogIndex) -> None:
        """Drop every entry after `after`, if there are any."""

    def purge(self, upto: LogId) -> None:
        """Drop every entry up to `upto`, inclusive. A crash must not leave a gap."""

    def reset(self, upto: LogId) -> None:
        """Drop every entry and continue after `upto`."""

    def save_hard_state(self, hard_state: HardState) -> None:
        """Replace the saved state with `hard_state`, atomically."""

    def sync(self) -> None:
        """Return when everything written so far is durable."""

    def close(self) -> None:
        """Release files. No other method is called afterwards."""


class SnapshotStorage(Protocol):
    """The interface of the store for complete snapshots, and for one partly received snapshot.

    A snapshot has the same bytes on every node; `raft_engine.storage.snapshot_format` encodes them.
    """

    def newest(self) -> SnapshotMeta | None:
        """Return the newest complete snapshot, or None. Partial snapshots are removed at the start."""

    def build(self, last_log_id: LogId, membership: StoredMembership, chunks: Iterable[bytes]) -> SnapshotMeta:
        """Write a snapshot durably and remove the older snapshots. This method is called in a thread.

        Args:
            last_log_id: The last entry that the snapshot covers.
            membership: The membership at that entry.
            chunks: The state machine's data.

        Returns:
            The description of the new snapshot.
        """

    def open(self, meta: SnapshotMeta) -> Iterator[bytes]:
        """Yield the state machine's chunks of the snapshot that `meta` describes, each verified.

        Raises:
            Damaged: A checksum does not match.
        """

    def read_chunk(self, meta: SnapshotMeta, offset: int, bytes_max: int) -> bytes:
        """Return encoded bytes of a snapshot for sending.

        Unless the store is a `HoldsSnapshots`, this must go on working while a newer snapshot replaces that one.

        Args:
            meta: The snapshot.
            offset: The position of the first byte.
            bytes_max: The greatest number of bytes to return.

        Raises:
            StorageError: The snapshot no longer exists.
        """

    def receive(self, meta: SnapshotMeta, offset: int, data: bytes, *, done: bool) -> tuple[int, bool]:
        """Store a part of a snapshot from the leader. The part need not survive the process.

        Args:
            meta: The snapshot. If its id differs from the id in the previous call, the transfer
                starts over.
            offset: The position of `data`. Bytes that are stored already are skipped, and data
                after a gap is ignored.
            data: The encoded bytes.
            done: Whether this is the last part.

        Returns:
            The number of bytes stored so far, and whether the snapshot is complete and verified.
        """

    def adopt(self, meta: SnapshotMeta) -> None:
        """Make the received snapshot `meta` durable and the newest, and remove the older snapshots."""

    def close(self) -> None:
        """Release files."""


class StateMachine(Protocol):
    """The interface of the application's replicated state.

    Only one thread at a time calls the state machine: the thread of the event loop, or another
    thread (see `MayTakeLong`). `restore` may always be called in another thread.
    """

    def applied(self) -> LogId:
        """Return the last entry whose effect survives a restart.

        A state machine in memory returns `BEFORE_LOG`, and is then rebuilt from the newest snapshot
        and the log.
        """

    def apply(self, entries: Sequence[Entry]) -> Sequence[object]:
        """Apply committed `entries` in order, with the same effect on every node.

        An exception stops the node, so return errors as results.

        Returns:
            One result for each entry; None for blank and membership entries.
        """

    def snapshot(self) -> Iterator[bytes]:
        """Return the current state in chunks.

        Another thread consumes the iterator while `apply` continues, so later entries must not
        affect the chunks.

        Raises:
            SnapshotDeferred: No snapshot is possible now; the engine tries again later.
            Exception: Any other exception, except a storage error, also postpones the snapshot, and
                raises the alarm `snapshot_failed`.
        """

    def restore(self, chunks: Iterable[bytes], last_log_id: LogId) -> None:
        """Replace the whole state with that of a snapshot.

        Args:
            chunks: The bytes that `snapshot` produced, possibly split differently.
            last_log_id: The last entry that the snapshot covers.
        """
