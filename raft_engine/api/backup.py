"""Backups of a running engine.

A backup is a verified snapshot that covers every acknowledged write, in the format of
`storage.backup_format`. Only its header and trailer are in memory. The snapshot is read from disk,
and is kept until the backup is closed. The checksum after the data follows etcd's `snapshot save`.

`BackupMaker.make` returns such a `Backup`. For the key-value store there is also `BackupMaker.stream`,
which needs no snapshot. It encodes a view of the store during the download.
"""

from __future__ import annotations

import asyncio
import threading
from collections.abc import Awaitable, Callable, Iterator
from dataclasses import dataclass
from functools import partial
from types import TracebackType
from typing import Final, NamedTuple, Self

import msgspec

from raft_engine.api.backup_stream import BackupStream
from raft_engine.build import __version__
from raft_engine.common.system.cleanup import on_error
from raft_engine.common.system.pacer import ReadPacer, awaited
from raft_engine.common.system.threads import in_thread
from raft_engine.common.texts.wording import utc_text
from raft_engine.errors import Refused, Stopped, StorageError
from raft_engine.kv.store import KeyValueStore
from raft_engine.kv.views import View
from raft_engine.storage.backup_format import BackupChecksum, BackupDescription, encode_header
from raft_engine.storage.files import Files
from raft_engine.storage.interface import HeldSnapshot, HoldsSnapshots, SnapshotStorage, StateMachine
from raft_engine.storage.snapshot_format import read_chunks
from raft_engine.storage.stored_snapshot import StoredSnapshot
from raft_engine.types.ids import PeerId
from raft_engine.types.log_id import BEFORE_LOG, LogId
from raft_engine.types.membership import StoredMembership
from raft_engine.types.outcomes import Refusal, RefusalCode, TriggerOutcome
from raft_engine.types.snapshot import SnapshotMeta

PIECE_BYTES: Final = 128 * 1024
"""The size of the smallest snapshot chunks, because the event loop is busy while it sends a piece."""
SNAPSHOT_WAIT_S: Final = 86400.0
"""Effectively unlimited: the wait ends when the caller stops waiting for the backup."""
_HOLDS_MAX: Final = 10
"""How often a backup tries to hold the newest snapshot, which a newer one may replace at any moment."""


class ClusterNames(NamedTuple):
    """The name and id of an engine's cluster. Both are empty if the engine runs on custom stores."""

    cluster: str = ""
    cluster_id: str = ""


class Backup:
    """A backup file, returned by `Raft.backup`.

    A backup can be read in any thread until it is closed or the engine stops. Reading and closing
    block.

        with await raft.backup() as backup:
            for piece in backup:
                file.write(piece)

    Attributes:
        description: What the backup holds, and which cluster and node it comes from.
        size_bytes: The size of the file.
        sha256: The file's checksum, in hexadecimal.
        is_closed: Whether `close` was called.
    """

    def __init__(
        self, description: BackupDescription, snapshot: HeldSnapshot, size_bytes: int, abandoned: threading.Event
    ) -> None:
        """Read and verify the whole snapshot. This blocks.

        Raises:
            Damaged: Stored data is corrupt.
            StorageError: The data directory cannot be used.
            Stopped: `abandoned` was set.
        """
        self.description = description
        self.is_closed = False
        self._snapshot = snapshot
        self._header = encode_header(description)
        self._trailer_at = len(self._header) + size_bytes
        checksum = BackupChecksum()
        checksum.update(self._header)
        _verify_and_hash(snapshot, size_bytes, checksum, abandoned)
        assert checksum.size_bytes == self._trailer_at, "every byte was read once"
        self._trailer = checksum.end()
        self.size_bytes = checksum.size_bytes
        self.sha256 = checksum.sha256

    def read(self, offset: int, count: int) -> bytes:
        """Return a part of the file.

        Args:
            offset: The position of the first byte.
            count: The number of bytes. Fewer are returned only at the end of the file.

        Raises:
            StorageError: The backup is closed.
        """
        # The file is the header, the snapshot and the trailer. The range may touch each of them.
        end = offset + count
        from_header = self._header[offset:end]
        return b"".join([from_header, self._from_snapshot(offset, end), self._from_trailer(offset, end)])

    def _from_snapshot(self, offset: int, end: int) -> bytes:
        """Return the part of a range of the file that lies in the snapshot."""
        snapshot_at = len(self._header)
        begin = max(offset, snapshot_at)
        count = min(end, self._trailer_at) - begin
        if count <= 0:
            return b""
        piece = self._snapshot.read(begin - snapshot_at, count)
        if len(piece) != count:
            raise StorageError("the snapshot file was truncated while the backup was reading it", path="the snapshot")
        return piece

    def _from_trailer(self, offset: int, end: int) -> bytes:
        """Return the part of a range of the file that lies in the trailer."""
        if end <= self._trailer_at:
            return b""
        begin = max(offset, self._trailer_at)
        return self._trailer[begin - self._trailer_at : end - self._trailer_at]

    def __iter__(self) -> Iterator[bytes]:
        """Yield the whole file in pieces. Blocks.

        Raises:
            StorageError: The backup was closed.
        """
        for offset in range(0, self.size_bytes, PIECE_BYTES):
            yield self.read(offset, PIECE_BYTES)

    def close(self) -> None:
        """Release the snapshot behind the backup. Calling it again does no harm."""
        self.is_closed = True
        self._snapshot.close()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None) -> None:
        self.close()


@awaited()
def _verify_and_hash(snapshot: HeldSnapshot, size_bytes: int, checksum: BackupChecksum, abandoned: threading.Event) -> None:
    """Read a snapshot once, to verify its chunks and to add its bytes to `checksum`."""
    pacer = ReadPacer()

    def read_and_hash(offset: int, count: int) -> bytes:
        if abandoned.is_set():
            raise Stopped("the backup was abandoned")
        piece = snapshot.read(offset, count)
        checksum.update(piece)
        pacer.pause()
        return piece

    for _verified_chunk in read_chunks(read_and_hash, size_bytes, "the snapshot"):
        pass


class _Label(NamedTuple):
    """The part of a backup's description that is known before its data is chosen."""

    backup_id: str
    taken_at: str
    names: ClusterNames
    is_confirmed: bool


@dataclass(eq=False, repr=False)
class BackupMaker:
    """Creates the backups of one engine, and closes them when the engine stops.

    Attributes:
        hold_present: Builds a full snapshot of the present state. It is used if the newest snapshot
            is a point.
    """

    me: PeerId
    snapshots: SnapshotStorage
    state_machine: StateMachine
    names: Callable[[], ClusterNames]
    hold_present: Callable[[], tuple[SnapshotMeta, HeldSnapshot]]

    def __post_init__(self) -> None:
        self._open: list[Backup | BackupStream] = []
        self._engine_stopped = threading.Event()

    async def make(
        self,
        *,
        backup_id: str,
        confirm: Callable[[], Awaitable[object]] | None,
        cover: Callable[[], Awaitable[TriggerOutcome]],
    ) -> Backup:
        """Return a backup of the acknowledged state.

        Args:
            confirm: Returns once every write that was acknowledged before the call is applied here.
                With None, the backup may lack some of those writes.
            cover: Returns once a snapshot covers everything that is applied.
        """
        taken_at = _timestamp()
        if confirm is not None:
            await confirm()
        label = _Label(backup_id, taken_at, self.names(), is_confirmed=confirm is not None)

        outcome = await cover()
        if not outcome.observed:
            raise Refused(
                Refusal(RefusalCode.TIMED_OUT, outcome.detail, hint="try again, because the snapshot is still in progress")
            )

        abandoned = threading.Event()
        try:
            return await self._open_in_thread(partial(self._back_up_newest, label, abandoned))
        except asyncio.CancelledError:
            abandoned.set()  # ends the verification in the thread
            raise

    def _back_up_newest(self, label: _Label, abandoned: threading.Event) -> Backup:
        """Return a backup of the newest snapshot. This blocks while the snapshot is verified."""
        meta, snapshot = self._hold_newest()
        with on_error(snapshot.close):
            description = self._describe(label, meta.last_log_id, meta.membership)
            return Backup(description, snapshot, meta.size_bytes, abandoned)

    async def stream(
        self,
        store: KeyValueStore,
        *,
        backup_id: str,
        confirm: Callable[[], Awaitable[object]] | None,
        membership_after: Callable[[LogId], Awaitable[StoredMembership]],
        skip_damaged: bool = False,
    ) -> BackupStream:
        """Return a backup of the acknowledged state of `store`, which is encoded while it is read.

        Args:
            confirm: As in `make`.
            membership_after: Waits until an entry is applied, and returns the last committed
                membership.
            skip_damaged: Whether to leave out damaged keys. The description then lists those keys.
        """
        taken_at = _timestamp()
        if confirm is not None:
            await confirm()
        label = _Label(backup_id, taken_at, self.names(), is_confirmed=confirm is not None)

        if store.last_applied == BEFORE_LOG:
            raise Refused(
                Refusal(RefusalCode.BLANK, f"node {self.me.node_id} has applied nothing yet, so there is nothing to back up")
            )
        if skip_damaged:
            # A damaged node may apply nothing more. So its first view has to do, even if the membership is newer.
            view, left_out = await in_thread(store.intact_view)
            membership = await membership_after(view.last_applied)
        else:
            view, membership = await _view_with_membership(store, membership_after)
            left_out = None
        description = msgspec.structs.replace(self._describe(label, view.last_applied, membership), left_out=left_out)
        return await self._open_in_thread(partial(BackupStream, description, store, view))

    def _describe(self, label: _Label, last_log_id: LogId, membership: StoredMembership) -> BackupDescription:
        return BackupDescription(
            cluster=label.names.cluster,
            cluster_id=label.names.cluster_id,
            node_id=self.me.node_id,
            incarnation=self.me.incarnation,
            taken_at=label.taken_at,
            last_log_id=last_log_id,
            current=label.is_confirmed,
            id=label.backup_id,
            membership=membership,
            state_machine=kind_of(self.state_machine),
            program=f"raft_engine {__version__}",
        )

    async def _open_in_thread[AnyBackup: (Backup, BackupStream)](self, work: Callable[[], AnyBackup]) -> AnyBackup:
        """Return the backup that `work` makes, and remember to close it when the engine stops."""
        making = asyncio.ensure_future(in_thread(work))
        try:
            backup = await asyncio.shield(making)
        except asyncio.CancelledError:
            making.add_done_callback(_close_unwanted)  # the thread goes on, and may still make the backup
            raise
        self._open = [backup, *(other for other in self._open if not other.is_closed)]
        if self._engine_stopped.is_set():
            await in_thread(backup.close)
            raise Stopped("the engine has stopped, so the backup was abandoned")
        return backup

    def close(self) -> None:
        """Close every backup, because the directory of a stopped engine must have no readers. This blocks."""
        self._engine_stopped.set()
        for backup in self._open:
            backup.close()

    def _hold_newest(self) -> tuple[SnapshotMeta, HeldSnapshot]:
        """Hold the newest snapshot and return it. Retry if the snapshot is replaced before it is held."""
        for _ in range(_HOLDS_MAX):
            meta = self.snapshots.newest()
            if meta is None:
                break
            if meta.is_point:
                return self.hold_present()
            if not isinstance(self.snapshots, HoldsSnapshots):
                return meta, StoredSnapshot(self.snapshots, meta)
            try:
                return meta, self.snapshots.hold(meta)
            except StorageError:
                was_replaced = self.snapshots.newest() != meta
                if not was_replaced:
                    raise
        raise StorageError("the snapshot was removed just as the backup was starting", path="the snapshot")


async def _view_with_membership(
    store: KeyValueStore, membership_after: Callable[[LogId], Awaitable[StoredMembership]]
) -> tuple[View, StoredMembership]:
    """Return a view of the store, and the membership at the view's last entry.

    Only the last committed membership is available. If it is newer than the view, a later view is needed.
    """
    while True:
        view = await in_thread(store.present_view)
        membership = await membership_after(view.last_applied)
        if membership.log_id.index <= view.last_applied.index:
            return view, membership
        view.close()
        await membership_after(membership.log_id)  # waits until the newer membership is applied


def kind_of(state_machine: StateMachine) -> str:
    """Return the name of this kind of state: the machine's `backup_kind`, or else the name of the
    application's class.
    """
    machine: object = state_machine
    while type(machine).__module__.startswith("raft_engine.") and hasattr(machine, "inner"):
        machine = machine.inner  # look inside the engine's own wrappers
    kind = type(machine)
    return str(getattr(machine, "backup_kind", f"{kind.__module__}.{kind.__qualname__}"))


def _timestamp() -> str:
    return utc_text(Files().utc_now())


def _close_unwanted[AnyBackup: (Backup, BackupStream)](making: asyncio.Future[AnyBackup]) -> None:
    if not making.cancelled() and making.exception() is None:
        making.result().close()
