"""Stores in memory, for tests, examples and the simulator.

These stores follow every rule of the interface except durability: data survives `close`, but not
the process.
Source: openraft `stores/memstore`.
"""

from __future__ import annotations

import secrets
import threading
from collections.abc import Iterable, Iterator, Sequence
from itertools import groupby
from operator import attrgetter
from typing import NamedTuple

import msgspec

from raft_engine.errors import StorageError
from raft_engine.storage.interface import LogRun, LogState
from raft_engine.storage.log.outline import memberships_in
from raft_engine.storage.snapshot_format import check_snapshot, encode_snapshot, new_snapshot_id, read_chunks
from raft_engine.types.entry import Entry
from raft_engine.types.hard_state import HardState
from raft_engine.types.ids import LogIndex
from raft_engine.types.log_id import BEFORE_LOG, LogId
from raft_engine.types.membership import StoredMembership
from raft_engine.types.snapshot import SnapshotMeta

_MEMORY = "memory"


class MemoryLog:
    """A `LogStorage` in a list."""

    def __init__(self) -> None:
        self._lock = threading.Lock()
        self._purged = BEFORE_LOG
        self._entries: list[Entry] = []
        self._hard_state = HardState()

    def state(self) -> LogState:
        with self._lock:
            entries = list(self._entries)
            purged = self._purged
        entries_by_leader = groupby(entries, key=attrgetter("term", "node_id"))
        runs = tuple(LogRun(next(run).index, term, node_id) for (term, node_id), run in entries_by_leader)
        last = entries[-1].log_id if entries else purged
        return LogState(purged, last, runs, tuple(memberships_in(entries)))

    def hard_state(self) -> HardState:
        return self._hard_state

    def read(self, after: LogIndex, upto: LogIndex, bytes_max: int) -> list[Entry]:
        with self._lock:
            start = after - self._purged.index
            stop = upto - self._purged.index
            if not 0 <= start < stop <= len(self._entries):
                log_first = self._purged.index + 1
                log_last = self._purged.index + len(self._entries)
                raise StorageError(
                    f"entries {after + 1} to {upto} are not in the log ({log_first} to {log_last})", path=_MEMORY
                )
            entries = self._entries[start:stop]
        total_bytes = 0
        for count, entry in enumerate(entries):
            total_bytes += len(entry.record)
            if total_bytes > bytes_max and count > 0:  # the first entry is returned whatever its size
                return entries[:count]
        return entries

    def append(self, entries: Sequence[Entry]) -> None:
        if not entries:
            return
        with self._lock:
            assert entries[0].index == self._purged.index + len(self._entries) + 1, "entries leave a gap"
            assert entries[-1].index == entries[0].index + len(entries) - 1, "entries are not consecutive"
            self._entries.extend(entries)

    def truncate(self, after: LogIndex) -> None:
        with self._lock:
            del self._entries[max(0, after - self._purged.index) :]

    def purge(self, upto: LogId) -> None:
        with self._lock:
            if upto.index > self._purged.index:
                del self._entries[: upto.index - self._purged.index]
                self._purged = upto

    def reset(self, upto: LogId) -> None:
        with self._lock:
            self._entries.clear()
            self._purged = upto

    def save_hard_state(self, hard_state: HardState) -> None:
        self._hard_state = hard_state

    def sync(self) -> None:
        """Do nothing, as there is nothing to sync."""

    def close(self) -> None:
        """Do nothing, as there is nothing to release."""


class HeldBytes:
    """A `HeldSnapshot` in memory."""

    def __init__(self, data: bytes) -> None:
        self._data = data

    def read(self, offset: int, count: int) -> bytes:
        return self._data[offset : offset + count]

    def close(self) -> None:
        self._data = b""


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
