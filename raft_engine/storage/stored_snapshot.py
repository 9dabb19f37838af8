"""Reads the encoded bytes of a full snapshot from any snapshot store, for a transfer or a backup."""

from __future__ import annotations

import threading

from raft_engine.errors import StorageError
from raft_engine.storage.interface import HeldSnapshot, HoldsSnapshots, SnapshotStorage
from raft_engine.types.snapshot import SnapshotMeta


class StoredSnapshot:
    """A `HeldSnapshot` that is held from its first read, so creating it does not block.

    If the store has no `hold` method, the snapshot is readable only for as long as the store keeps it.
    """

    def __init__(self, snapshots: SnapshotStorage, meta: SnapshotMeta) -> None:
        self._snapshots = snapshots
        self._meta = meta
        self._held: HeldSnapshot | None = None
        self._is_closed = False
        self._lock = threading.Lock()  # a read that held the snapshot after `close` would keep it for ever

    def read(self, offset: int, count: int) -> bytes:
        if not isinstance(self._snapshots, HoldsSnapshots):
            return self._snapshots.read_chunk(self._meta, offset, count)
        with self._lock:
            if self._is_closed:
                raise StorageError("the snapshot has been released", path=self._meta.snapshot_id)
            if self._held is None:
                self._held = self._snapshots.hold(self._meta)
            return self._held.read(offset, count)

    def close(self) -> None:
        with self._lock:
            self._is_closed = True
            if self._held is not None:
                self._held.close()
