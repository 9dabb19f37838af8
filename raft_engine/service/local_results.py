"""The results of this node's state machine for writes that the node has forwarded to the leader."""

from __future__ import annotations

import asyncio
from collections.abc import Sequence
from threading import get_ident

from raft_engine.types.entry import Entry
from raft_engine.types.log_id import LogId

UNKNOWN = object()
"""A placeholder for the result of an entry that this node never applied, because a snapshot
replaced the entry.
"""


class LocalResults:
    """Keeps the results of all entries since the oldest forwarded write that is still in progress.

    A follower may apply a forwarded write before the leader's reply says which index it has. So every
    result is kept until then. This object also tells `QueryWatch` when entries are applied.

    `note` and `skip` may be called in any thread.
    """

    def __init__(self) -> None:
        self._loop = asyncio.get_running_loop()
        self._thread = get_ident()
        self._open: dict[int, int] = {}
        """The writes in progress by their numbers, oldest first. Each value is the index that was applied
        when the write began, so the write's own entry comes after it.
        """
        self._number = 0
        self._by_index: dict[int, object] = {}
        """The results by index, in the order of the log."""
        self._skipped_to = 0
        """The last index that a snapshot has replaced."""
        self._changed = asyncio.Event()
        self._is_watched = False
        self.are_wanted = False
        """Whether a write or a watch is waiting, so that the state machine has to call `note`."""

    def watch(self) -> asyncio.Event:
        """Return an event that is set when further entries are applied. `wake` and `unwatch` set it too."""
        self._is_watched = self.are_wanted = True
        return self._changed

    def unwatch(self) -> None:
        """Stop reporting entries. The event is set, so that another watcher calls `watch` again."""
        self._is_watched = False
        self.are_wanted = bool(self._open)
        self.wake()

    def begin(self, applied: int) -> int:
        """Register a write that begins while the index `applied` is applied. Return its number, for `end`."""
        self._number += 1
        self._open[self._number] = applied
        self.are_wanted = True
        return self._number

    def end(self, number: int) -> None:
        """Remove a write, whatever its outcome, and drop the results that no remaining write can need."""
        del self._open[number]
        self.are_wanted = bool(self._open) or self._is_watched
        if not self._open:
            self._by_index.clear()
            return
        applied_before_oldest_write = next(iter(self._open.values()))
        while self._by_index:
            lowest_index = next(iter(self._by_index))
            if lowest_index > applied_before_oldest_write:
                break
            del self._by_index[lowest_index]

    async def of(self, index: int) -> object:
        """Return the result of an entry when this node has applied it. Return `UNKNOWN` if the
        result is lost.
        """
        while index not in self._by_index:
            if index <= self._skipped_to:
                return UNKNOWN
            await self._changed.wait()
        return self._by_index[index]

    def note(self, entries: Sequence[Entry], results: Sequence[object]) -> None:
        """Record the results of entries that were just applied."""
        by_index = dict(zip([int(entry.index) for entry in entries], results, strict=True))
        call_soon = self._loop.call_soon if get_ident() == self._thread else self._loop.call_soon_threadsafe
        call_soon(self._add, by_index, 0)

    def skip(self, last_log_id: LogId) -> None:
        """Record that a snapshot has replaced the entries up to `last_log_id`, whose results are unknown."""
        self._loop.call_soon_threadsafe(self._add, {}, int(last_log_id.index))

    def _add(self, by_index: dict[int, object], skipped_to: int) -> None:
        """Finish `note` or `skip` on the event loop. `skipped_to` is 0 if no entry was skipped."""
        if self._open:
            self._by_index.update(by_index)
        self._skipped_to = max(self._skipped_to, skipped_to)
        self.wake()

    def wake(self) -> None:
        """Wake all present waiters. Later waiters get a new event, which is not set."""
        changed = self._changed
        self._changed = asyncio.Event()
        changed.set()
