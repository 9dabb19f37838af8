"""The size of the log in bytes up to each index, in steps of about 1 MiB. The log is bounded in
bytes because bytes fill a disk.

etcd and openraft count entries, PostgreSQL bounds its write-ahead log by bytes (`max_wal_size`).
"""

from __future__ import annotations

from bisect import bisect_left, bisect_right
from collections.abc import Iterable, Sequence
from typing import Final

from raft_engine.types.entry import Entry

STEP_BYTES: Final = 1024 * 1024


def bytes_of(entries: Sequence[Entry]) -> int:
    """Return the total size of the records of `entries`."""
    size = 0
    for entry in entries:
        size += len(entry.record)
    return size


class LogSizes:
    """The running size of the log, which does not decrease when entries are purged.

    The entries after `index` have `total - total_at(index)` bytes. Consecutive entries are grouped
    into *steps* of about `STEP_BYTES`, and the running size is known only at the end of each step.

    Args:
        stretches: Consecutive parts of the log, each as its last index and its size in bytes.
    """

    __slots__ = ("_last", "_purged", "_upto", "total")

    def __init__(self, stretches: Iterable[tuple[int, int]] = ()) -> None:
        self.total = 0
        self._purged = 0
        """The value of `total` at the purge point."""
        self._last: list[int] = []
        """The last index of each step."""
        self._upto: list[int] = []
        """The value of `total` at the end of each step."""
        for last, size in stretches:
            self.total += size
            self._last.append(last)
            self._upto.append(self.total)

    def add(self, last: int, size: int) -> None:
        """Add `size` bytes of entries that end at `last`, to the last step if they fit into it."""
        self.total += size
        totals = self._upto
        before_last_step = totals[-2] if len(totals) > 1 else self._purged
        if totals and self.total - before_last_step <= STEP_BYTES:
            self._last[-1] = last
            totals[-1] = self.total
        else:
            self._last.append(last)
            totals.append(self.total)

    def truncate(self, after: int) -> None:
        """Remove the entries after `after`, and the whole step that contains the cut."""
        kept = bisect_right(self._last, after)
        del self._last[kept:], self._upto[kept:]
        self.total = self._upto[-1] if self._upto else self._purged

    def purge(self, upto: int) -> None:
        """Remove the entries up to `upto`, inclusive."""
        gone = bisect_right(self._last, upto)
        if gone:
            self._purged = self._upto[gone - 1]
            del self._last[:gone], self._upto[:gone]

    def total_at(self, index: int) -> int:
        """Return the value of `total` after the entry at `index`, or after a later entry of the
        same step.
        """
        at = bisect_left(self._last, index)
        return self._upto[at] if at < len(self._upto) else self.total

    def end_of_surplus(self, upto: int, bytes_max: int) -> int:
        """Return the last entry to purge so that at most `bytes_max` of the entries up to `upto`
        remain. Return 0 if nothing needs to be purged.
        """
        total_to_purge = self.total_at(upto) - bytes_max
        if total_to_purge <= self._purged:
            return 0
        step = bisect_left(self._upto, total_to_purge)  # the first step whose end reaches that total
        return min(self._last[step], upto)
