"""Writes that wait to be appended, and the limit on the writes in progress.

The bytes that a leader has appended and not applied are limited. Further writes wait here, so their
callers are slowed down to the speed of disks, followers and the state machine. A write whose time
is up while it waits here was not accepted, and its caller is informed.
The limit also shortens the sync that a vote or an acknowledgement may have to wait for.
PostgreSQL and RocksDB also slow down their writers.
"""

from __future__ import annotations

from bisect import bisect_left
from operator import attrgetter
from typing import Final

from raft_engine.core.events import ClientWrite
from raft_engine.runtime.batching import Batching
from raft_engine.types.ids import Ticket

UNAPPLIED_BYTES_MAX = 4 * 1024 * 1024
"""The most bytes that are appended but not applied. The value is half of what `entry_cache` holds,
so the next entries to apply are still in memory. A larger write is appended alone.
"""
_ticket: Final = attrgetter("ticket")


class WaitingWrites:
    """Waiting writes, in the order of their tickets. Used on the event loop."""

    def __init__(self, batching: Batching) -> None:
        self._batching = batching
        self.writes: list[ClientWrite] = []
        self.size_bytes = 0

    def may_be_taken(self, unapplied_bytes: int, open_writes: int) -> bool:
        """Return whether writes should be appended now.

        Args:
            unapplied_bytes: The size of the entries that this leader has appended and not applied.
            open_writes: The number of unanswered writes, including the writes that wait here.
        """
        waiting = len(self.writes)
        return unapplied_bytes < UNAPPLIED_BYTES_MAX and self._batching.may_begin(waiting, open_writes - waiting)

    def take(self, unapplied_bytes: int) -> list[ClientWrite]:
        """Remove and return the writes that fit, at least one if there are any."""
        self._batching.begun()
        free_bytes = UNAPPLIED_BYTES_MAX - unapplied_bytes
        writes = self.writes
        if self.size_bytes <= free_bytes:
            self.writes = []
            self.size_bytes = 0
            return writes
        count = 0
        for write in writes:
            free_bytes -= len(write.data)
            if count > 0 and free_bytes < 0:
                break
            count += 1
            self.size_bytes -= len(write.data)
        self.writes = writes[count:]
        return writes[:count]

    def take_all(self) -> list[ClientWrite]:
        """Remove and return all writes, whether they fit or not."""
        self._batching.begun()
        writes = self.writes
        self.writes = []
        self.size_bytes = 0
        return writes

    def withdraw(self, ticket: Ticket) -> bool:
        """Remove a write. Return whether it was still here, and so will never be appended."""
        at = bisect_left(self.writes, ticket, key=_ticket)
        if at == len(self.writes) or self.writes[at].ticket != ticket:
            return False
        self.size_bytes -= len(self.writes.pop(at).data)
        return True
