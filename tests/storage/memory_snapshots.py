"""A store of snapshots in memory, which follows every rule of the interface except durability."""

from __future__ import annotations

import secrets
import threading
from collections.abc import Iterable, Iterator
from typing import NamedTuple

import msgspec

from raft_engine.errors import StorageError
from raft_engine.storage.memory import HeldBytes
from raft_engine.storage.snapshot_format import check_snapshot, encode_snapshot, new_snapshot_id, read_chunks
from raft_engine.types.log_id import LogId
from raft_engine.types.membership import StoredMembership
from raft_engine.types.snapshot import SnapshotMeta

_MEMORY = "memory"


class _Complete(NamedTuple):
    meta: SnapshotMeta
    data: bytes


class _Partial(NamedTuple):
    meta: SnapshotMeta
    data: bytearray


class MemorySnapshots:
    """A `SnapshotStorage` in byte strings, in the format of `SnapshotFiles`."""

    def __init__(self) -> None:
        self._lock = threading.Lock()
        self._newest: _Complete | None = None
        self._replaced: _Complete | None = None  # the snapshot before the newest, which a transfer may still be reading
        self._receiving: _Partial | None = None

    def newest(self) -> SnapshotMeta | None:
        with self._lock:
            return self._newest.meta if self._newest else None

    def build(self, last_log_id: LogId, membership: StoredMembership, chunks: Iterable[bytes]) -> SnapshotMeta:
        meta = SnapshotMeta(last_log_id, membership, new_snapshot_id(last_log_id, secrets.randbits(32)))
        data = b"".join(encode_snapshot(meta, chunks))
        meta = msgspec.structs.replace(meta, size_bytes=len(data))
        self._publish(meta, data)
        return meta

    def open(self, meta: SnapshotMeta) -> Iterator[bytes]:
        data = self._find(meta)
        return read_chunks(HeldBytes(data).read, len(data), _MEMORY)

    def read_chunk(self, meta: SnapshotMeta, offset: int, bytes_max: int) -> bytes:
        return self._find(meta)[offset : offset + bytes_max]

    def hold(self, meta: SnapshotMeta) -> HeldBytes:
        return HeldBytes(self._find(meta))

    def receive(self, meta: SnapshotMeta, offset: int, data: bytes, *, done: bool) -> tuple[int, bool]:
        with self._lock:
            if self._newest is not None and self._newest.meta == meta:
                return meta.size_bytes, True
            if self._receiving is None or self._receiving.meta != meta:
                self._receiving = _Partial(meta, bytearray())
            received = self._receiving.data
            leaves_no_gap = offset <= len(received)
            fits_snapshot = offset + len(data) <= meta.size_bytes
            if leaves_no_gap and fits_snapshot:
                received.extend(data[len(received) - offset :])  # without the bytes that are stored already
            if len(received) < meta.size_bytes or not done:
                return len(received), False
            if not _is_undamaged(bytes(received), meta):
                self._receiving = None
                return 0, False  # the snapshot is damaged, so the sender must begin again
            return len(received), True

    def adopt(self, meta: SnapshotMeta) -> None:
        with self._lock:
            if self._newest is not None and self._newest.meta == meta:
                return
            if (
                self._receiving is None
                or self._receiving.meta != meta
                or not _is_undamaged(bytes(self._receiving.data), meta)
            ):
                raise StorageError(f"snapshot {meta.snapshot_id} was not received completely", path=_MEMORY)
            data = bytes(self._receiving.data)
            self._receiving = None
        self._publish(meta, data)

    def close(self) -> None:
        """Drop a partly received snapshot."""
        self._receiving = None

    def _publish(self, meta: SnapshotMeta, data: bytes) -> None:
        with self._lock:
            if self._newest is None or self._newest.meta.last_log_id <= meta.last_log_id:
                self._replaced = self._newest
                self._newest = _Complete(meta, data)

    def _find(self, meta: SnapshotMeta) -> bytes:
        with self._lock:
            for kept in (self._newest, self._replaced):
                if kept is not None and kept.meta.snapshot_id == meta.snapshot_id:
                    return kept.data
        raise StorageError(f"snapshot {meta.snapshot_id} is gone", path=_MEMORY)


def _is_undamaged(data: bytes, meta: SnapshotMeta) -> bool:
    try:
        check_snapshot(HeldBytes(data).read, meta, _MEMORY)
    except StorageError:
        return False
    return True
