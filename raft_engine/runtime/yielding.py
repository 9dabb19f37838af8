"""Spreads long steps over several rounds of the event loop.

Several long steps in a row, such as large bodies that arrived together, would delay heartbeats by
their total duration. Shorter steps share a round, so that their writes share a batch.
"""

from __future__ import annotations

import asyncio


class Turns:
    """Admits steps to a round until their total size reaches `size_max`. Waiting callers are served
    in order.
    """

    def __init__(self, size_max: int) -> None:
        self._size_max = size_max
        self._size = 0
        """The total size of the steps that this round has admitted."""
        self._lock = asyncio.Lock()

    async def take(self, size: int) -> None:
        """Return when a step of this size, which has no `await`, may run."""
        async with self._lock:
            if self._size >= self._size_max:
                await asyncio.sleep(0)  # one round, in which sockets are read and timers run
            # The first step of a round schedules the reset of `_size`, which runs before a sleep above ends.
            if not self._size:
                asyncio.get_running_loop().call_soon(self._begin_round)
            self._size += size

    def add(self, size: int) -> None:
        """Add to the size of the step that `take` has just admitted, if that size was not known before."""
        self._size += size

    def _begin_round(self) -> None:
        self._size = 0
