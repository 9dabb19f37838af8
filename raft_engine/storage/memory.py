"""A log and a held snapshot in memory, for the test tools.

The log follows every rule of the interface except durability: data survives `close`, but not the process.
Source: openraft `stores/memstore`.
"""

from __future__ import annotations

import threading
from collections.abc import Sequence
from itertools import groupby
from operator import attrgetter

from raft_engine.errors import StorageError
from raft_engine.storage.interface import LogRun, LogState
from raft_engine.storage.log.outline import memberships_in
from raft_engine.types.entry import Entry
from raft_engine.types.hard_state import HardState
from raft_engine.types.ids import LogIndex
from raft_engine.types.log_id import BEFORE_LOG, LogId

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
