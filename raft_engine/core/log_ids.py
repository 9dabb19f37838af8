"""The log ids of the live log, stored as runs of entries of one leader.

A log run is stored as its first index, its term and its leader, and ends where the next run begins.
The *purge point* `purged` is the id of the last entry that was purged.

Invariant: runs begin at `purged.index + 1` and have no gap; terms never decrease; `last` is
`purged` when the log is empty.
Source: openraft `engine/log_id_list.rs`.
"""

from __future__ import annotations

from bisect import bisect_right
from collections.abc import Sequence
from itertools import groupby
from operator import attrgetter

from raft_engine.core.log_sizes import LogSizes, bytes_of
from raft_engine.types.entry import Entry
from raft_engine.types.ids import LogIndex, NodeId, Term
from raft_engine.types.log_id import LogId


class LogIdList:
    """The ids of the entries after `purged` up to `last`.

    Args:
        runs: For each run, its first index, its term and its leader. They are kept in three
            parallel lists.
        stretches: Consecutive parts of the log, each as its last index and its size in bytes. They
            serve only to measure the log, and need not coincide with the runs.
    """

    __slots__ = ("_first_indexes", "_nodes", "_terms", "last", "purged", "sizes")

    def __init__(
        self,
        purged: LogId,
        last: LogId,
        runs: Sequence[tuple[LogIndex, Term, NodeId]],
        stretches: Sequence[tuple[int, int]] = (),
    ) -> None:
        self.purged = purged
        self.last = last
        self.sizes = LogSizes(stretches)
        self._first_indexes: list[int] = [first for first, _, _ in runs]
        self._terms: list[Term] = [term for _, term, _ in runs]
        self._nodes: list[NodeId] = [node_id for _, _, node_id in runs]

    def get(self, index: int) -> LogId | None:
        """Return the id at `index`, which may be the purge point itself. Return None if the index
        is purged or beyond the end.
        """
        if index == self.last.index:
            return self.last
        if index == self.purged.index:
            return self.purged
        if index < self.purged.index or index > self.last.index:
            return None
        is_in_last_run = index >= self._first_indexes[-1]
        run = -1 if is_in_last_run else bisect_right(self._first_indexes, index) - 1
        return LogId(self._terms[run], self._nodes[run], LogIndex(index))

    def at(self, index: int) -> LogId:
        """Return the id at `index`, which must exist. For speed, the last run is handled without calling `get`."""
        if index == self.last.index:
            return self.last
        if self._first_indexes and self._first_indexes[-1] <= index <= self.last.index:
            return LogId(self._terms[-1], self._nodes[-1], LogIndex(index))
        log_id = self.get(index)
        assert log_id is not None, f"index {index} is outside the log ({self.purged}, {self.last}]"
        return log_id

    def between(self, first: int, upto: int) -> list[LogId]:
        """Return the ids from `first` to `upto`, both included, which must exist."""
        if self._first_indexes and self._first_indexes[-1] <= first and upto <= self.last.index:
            term = self._terms[-1]
            node_id = self._nodes[-1]
            return [LogId(term, node_id, LogIndex(index)) for index in range(first, upto + 1)]
        return [self.at(index) for index in range(first, upto + 1)]

    def has(self, log_id: LogId) -> bool:
        """Return whether exactly this entry is in the log, or at its purge point."""
        if log_id.index == self.last.index:
            return log_id.term == self.last.term
        mine = self.get(log_id.index)
        return mine is not None and mine.term == log_id.term

    def extend(self, term: Term, node_id: NodeId, upto: int, size_bytes: int = 0) -> None:
        """Add entries of one leader up to `upto`, inclusive; the size of their records is
        `size_bytes`.
        """
        assert upto > self.last.index
        assert term >= self.last.term
        if not self._terms or self._terms[-1] != term:
            self._first_indexes.append(self.last.index + 1)
            self._terms.append(term)
            self._nodes.append(node_id)
        self.last = LogId(term, node_id, LogIndex(upto))
        self.sizes.add(upto, size_bytes)

    def append(self, entries: Sequence[Entry]) -> None:
        """Add entries that follow the last entry. Their terms must not decrease."""
        one_run = entries[0].term == entries[-1].term
        runs = [entries] if one_run else [list(run) for _, run in groupby(entries, attrgetter("term"))]
        for run in runs:
            last = run[-1]
            assert run[0].index == self.last.index + 1
            assert last.index == self.last.index + len(run)
            self.extend(last.term, last.node_id, last.index, bytes_of(run))

    def truncate(self, after: int) -> None:
        """Remove every id after `after`."""
        self.last = self.at(after)
        self.sizes.truncate(after)
        while self._first_indexes and self._first_indexes[-1] > after:
            self._first_indexes.pop()
            self._terms.pop()
            self._nodes.pop()

    def purge(self, upto: LogId) -> None:
        """Remove every id up to `upto`, inclusive."""
        self.sizes.purge(upto.index)
        if upto.index >= self.last.index:
            self.reset(upto)
            return
        first_kept_run = bisect_right(self._first_indexes, upto.index + 1) - 1
        del self._first_indexes[:first_kept_run]
        del self._terms[:first_kept_run]
        del self._nodes[:first_kept_run]
        self._first_indexes[0] = upto.index + 1
        self.purged = upto

    def reset(self, upto: LogId) -> None:
        """Remove every id; the log continues after `upto`."""
        self.sizes.purge(self.last.index)
        self._first_indexes.clear()
        self._terms.clear()
        self._nodes.clear()
        self.purged = upto
        self.last = upto

    def last_at_or_below(self, index: int, term: Term) -> LogId:
        """Return the last id with an index up to `index` and a term up to `term`, or the purge
        point.

        If a peer has the entry (`index`, `term`), this is the last entry up to `index` at which the two logs
        can match.
        Source: Raft paper 5.3 (fast back-up); etcd `raftLog.findConflictByTerm`.
        """
        if index <= self.purged.index:
            return self.purged
        end = min(index, self.last.index)
        run = bisect_right(self._first_indexes, end) - 1
        # While the run that contains `end` has too high a term, move `end` to the end of the run before it.
        while run >= 0 and self._terms[run] > term:
            end = self._first_indexes[run] - 1
            run -= 1
        return self.at(end) if run >= 0 else self.purged

    def runs(self) -> list[tuple[int, Term, NodeId]]:
        """Return (first index, term, node id) of every run."""
        return list(zip(self._first_indexes, self._terms, self._nodes, strict=True))

    def __repr__(self) -> str:
        return f"LogIdList(purged {self.purged}, last {self.last}, {len(self._first_indexes)} runs)"
