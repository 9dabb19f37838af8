"""The newest entries in memory: the entries that are not on disk yet, and the entries that
followers and the state machine need next.

Entries are readable as soon as their `AppendEntries` is passed to the log, before they are durable.
Entries that are not durable are never dropped. Older entries are dropped when the size limit is
exceeded, and are then read from the log.
Source: etcd `log_unstable.go`; openraft has no cache and reads from the store.
"""

from __future__ import annotations

from bisect import bisect_left, bisect_right
from collections import deque
from collections.abc import Sequence

from raft_engine.types.entry import Entry
from raft_engine.types.ids import IoId
from raft_engine.types.log_id import LogId

BYTES_MAX = 8 * 1024 * 1024
"""The size of the cache. It holds half a second of the highest load, which is enough for the state
machine and for followers that keep up. A size of 16 MiB improved no measurement, and cost every
node 7 MiB.
"""
ENTRY_OVERHEAD_BYTES = 200
"""The memory that an entry takes in addition to its record, for the objects around it (measured
with sys.getsizeof)."""
_KEEP_WHEN_FULL = 0.95
"""Entries are dropped a twentieth at a time, so that the list is not shifted for every batch."""


class EntryCache:
    """Entries `first` … `last`, without a gap. Used on the event loop only.

    Each record is measured once, when it arrives. The size of any range is then the difference of
    two sums. For example, entries 7 and 8 with 10 and 30 bytes may have the `_sums` [500, 510, 540], where
    500 bytes belong to dropped entries. `_entries[start:end]` has `_sums[end] - _sums[start]` bytes.

    `after` and `upto` refer to the log, whereas `start` and `end` are positions in these two lists.
    """

    def __init__(self, last_index: int, bytes_max: int = BYTES_MAX) -> None:
        self._bytes_max = bytes_max
        self._entries: list[Entry] = []
        self._first = last_index + 1
        self._sums = [0]
        """Running totals of the record sizes: the total before the first cached entry, and the
        total after each cached entry.
        """
        self._flushed = last_index
        """The index of the last durable entry."""
        self._unflushed: deque[tuple[IoId, int]] = deque()
        """For each append that is not durable yet, the number of its write and its last index."""
        self.generation = 0
        """A counter that rises when entries are removed at the end. If it has risen, entries that a
        thread read earlier may have been replaced.
        """

    @property
    def last_index(self) -> int:
        return self._first + len(self._entries) - 1

    def last_uncached(self, upto: int) -> int:
        """For a range that begins before the cached entries, return the end of the part that must
        be read from the log. The log may not have the cached entries yet.
        """
        return min(upto, self._first - 1)

    def append(self, io_id: IoId, entries: Sequence[Entry]) -> None:
        if not entries:
            return
        assert entries[0].index == self._first + len(self._entries), f"{entries[0]} does not follow {self.last_index}"
        self._entries.extend(entries)
        sums = self._sums
        total = sums[-1]
        for entry in entries:
            total += len(entry.record)
            sums.append(total)
        self._unflushed.append((io_id, entries[-1].index))
        memory_bytes = total - sums[0] + ENTRY_OVERHEAD_BYTES * len(self._entries)
        if memory_bytes > self._bytes_max:
            self._shrink()

    def flushed(self, io_id: IoId) -> None:
        """Record that everything passed to the log up to `io_id` is durable."""
        while self._unflushed and self._unflushed[0][0] <= io_id:
            self._flushed = self._unflushed.popleft()[1]

    def read(self, after: int, upto: int) -> list[Entry] | None:
        """Return the entries `after + 1` … `upto`, or None if some of them are no longer cached."""
        start = after + 1 - self._first
        if start < 0:
            return None
        assert upto < self._first + len(self._entries), f"entry {upto} was never appended; the last one is {self.last_index}"
        return self._entries[start : upto + 1 - self._first]

    def read_piece(self, after: int, upto: int, bytes_max: int) -> tuple[list[Entry], int] | None:
        """Return as many of the entries `after + 1` … `upto` as fit into `bytes_max` (at least
        one), and the size of their records. Return None if some of the entries are no longer
        cached.
        """
        start = after + 1 - self._first
        if start < 0:
            return None
        end = upto + 1 - self._first
        sums = self._sums
        assert start < end < len(sums), f"entry {upto} was never appended; the last one is {self.last_index}"
        before = sums[start]
        if sums[end] - before > bytes_max:
            end_that_fits = bisect_right(sums, before + bytes_max, start, end) - 1
            end = max(start + 1, end_that_fits)
        return self._entries[start:end], sums[end] - before

    def truncate(self, after: int) -> None:
        """Remove the entries after `after`."""
        self.generation += 1
        if after < self._first:
            self._clear(after)
            return
        kept = after + 1 - self._first
        del self._entries[kept:], self._sums[kept + 1 :]
        self._flushed = min(self._flushed, after)
        self._unflushed = deque((io_id, min(index, after)) for io_id, index in self._unflushed)

    def purge(self, upto: LogId) -> None:
        """Remove the entries up to `upto`, which the log has purged."""
        if upto.index > self.last_index:
            self._clear(upto.index)
        elif upto.index >= self._first:
            self._drop(upto.index)

    def reset(self, upto: LogId) -> None:
        """Remove all entries; the log continues after `upto`."""
        self.generation += 1
        self._clear(upto.index)

    def _clear(self, last_index: int) -> None:
        self._entries.clear()
        self._first = last_index + 1
        self._sums = [0]
        self._flushed = last_index
        self._unflushed.clear()

    def _shrink(self) -> None:
        """Drop the oldest entries, until the cache is a little below its limit."""
        sums = self._sums

        def memory_upto(count: int) -> int:
            """Return the running total of memory after the first `count` cached entries."""
            return sums[count] + ENTRY_OVERHEAD_BYTES * count

        # If the running total ends at 1,500 and 950 bytes may stay, entries are dropped until it reaches 550.
        final_total = memory_upto(len(self._entries))
        kept_bytes_max = int(self._bytes_max * _KEEP_WHEN_FULL)
        drop_count = bisect_left(range(len(self._entries)), final_total - kept_bytes_max, key=memory_upto)
        last_dropped = self._first - 1
        upto = min(last_dropped + drop_count, self._flushed)  # the log cannot supply the entries that are not on disk yet
        if upto > last_dropped:
            self._drop(upto)

    def _drop(self, upto: int) -> None:
        """Drop the entries up to `upto`. That entry must be cached, or be the last entry that was
        dropped.
        """
        gone = upto + 1 - self._first
        del self._entries[:gone], self._sums[:gone]
        self._first = upto + 1
