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
    For example, if entries 1 to 40 and 41 to 90 are two steps of 1 MiB each, `total_at` returns 1 MiB for
    the indexes up to 40, and 2 MiB for all later ones.

    Args:
        stretches: Consecutive parts of the log, each as its last index and its size in bytes.
    """

    __slots__ = ("_purged_total", "_step_last_indexes", "_step_totals", "total")

    def __init__(self, stretches: Iterable[tuple[int, int]] = ()) -> None:
        self.total = 0
        self._purged_total = 0
        """The value of `total` at the purge point."""
        self._step_last_indexes: list[int] = []
        """The last index of each step."""
        self._step_totals: list[int] = []
        """The value of `total` at the end of each step."""
        for last, size in stretches:
            self.total += size
            self._step_last_indexes.append(last)
            self._step_totals.append(self.total)

    def add(self, last: int, size: int) -> None:
        """Add `size` bytes of entries that end at `last`, to the last step if they fit into it."""
        self.total += size
        totals = self._step_totals
        total_before_last_step = totals[-2] if len(totals) > 1 else self._purged_total
        if totals and self.total - total_before_last_step <= STEP_BYTES:
            self._step_last_indexes[-1] = last
            totals[-1] = self.total
        else:
            self._step_last_indexes.append(last)
            totals.append(self.total)

    def truncate(self, after: int) -> None:
        """Remove the entries after `after`, and the whole step that contains the cut."""
        kept_steps = bisect_right(self._step_last_indexes, after)
        del self._step_last_indexes[kept_steps:], self._step_totals[kept_steps:]
        self.total = self._step_totals[-1] if self._step_totals else self._purged_total

    def purge(self, upto: int) -> None:
        """Remove the entries up to `upto`, inclusive."""
        purged_steps = bisect_right(self._step_last_indexes, upto)
        if purged_steps:
            self._purged_total = self._step_totals[purged_steps - 1]
            del self._step_last_indexes[:purged_steps], self._step_totals[:purged_steps]

    def total_at(self, index: int) -> int:
        """Return the value of `total` after the entry at `index`, or after a later entry of the
        same step.
        """
        step = bisect_left(self._step_last_indexes, index)
        return self._step_totals[step] if step < len(self._step_totals) else self.total

    def end_of_surplus(self, upto: int, bytes_max: int) -> int:
        """Return the last entry to purge so that at most `bytes_max` of the entries up to `upto`
        remain. Return 0 if nothing needs to be purged.
        """
        total_to_purge = self.total_at(upto) - bytes_max
        if total_to_purge <= self._purged_total:
            return 0
        step = bisect_left(self._step_totals, total_to_purge)  # the first step whose end reaches that total
        return min(self._step_last_indexes[step], upto)

    def end_of_certain_surplus(self, upto: int, bytes_max: int) -> int:
        """Like `end_of_surplus`, but round the other way, so that at least `bytes_max` remain."""
        whole_steps = bisect_right(self._step_last_indexes, upto)
        if not whole_steps:
            return 0
        surplus_steps = bisect_right(self._step_totals, self._step_totals[whole_steps - 1] - bytes_max, 0, whole_steps)
        return self._step_last_indexes[surplus_steps - 1] if surplus_steps else 0
