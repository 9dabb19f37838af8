"""A semaphore at which a crowd of waiting requests does not hold up the other requests.

Places go alternately to the newest request, and to the oldest request of the next client in a round. The first rule
lets a request pass a crowd from which nothing tells it apart. The second rule shares the places between clients, and
ensures that no request waits for ever.
"""

from __future__ import annotations

import asyncio
from bisect import insort
from collections.abc import AsyncIterator, Hashable
from contextlib import asynccontextmanager
from typing import NamedTuple


class Ticket(NamedTuple):
    """Identifies a request at every queue that it passes. A later request has a higher `number`."""

    number: int
    client: Hashable
    connection: Hashable = None


class FairQueue:
    """Admits a number of requests at a time. Used on the event loop."""

    def __init__(self, places: int) -> None:
        self._free = places
        self._waiting: dict[Hashable, list[tuple[int, asyncio.Event]]] = {}
        """Each client's requests, sorted by number. The first client is the next in the round."""
        self._is_newest_next = True

    def locked(self) -> bool:
        return not self._free

    @asynccontextmanager
    async def place(self, ticket: Ticket) -> AsyncIterator[None]:
        """Wait for a place, and keep it until the block ends."""
        admitted = asyncio.Event()
        waiter = (ticket.number, admitted)
        if self._free:
            self._free -= 1
            admitted.set()
        else:
            insort(self._waiting.setdefault(ticket.client, []), waiter, key=lambda one: one[0])
        try:
            await admitted.wait()
            yield
        finally:
            if admitted.is_set():
                self._pass_on()
            else:
                self._remove(ticket.client, self._waiting[ticket.client].index(waiter))

    def _pass_on(self) -> None:
        if not self._waiting:
            self._free += 1
            return
        if self._is_newest_next:
            client = max(self._waiting, key=lambda one: self._waiting[one][-1][0])
            self._remove(client, -1).set()
        else:
            client = next(iter(self._waiting))
            self._waiting[client] = self._waiting.pop(client)  # it goes to the end of the round
            self._remove(client, 0).set()
        self._is_newest_next = not self._is_newest_next

    def _remove(self, client: Hashable, index: int) -> asyncio.Event:
        _, admitted = self._waiting[client].pop(index)
        if not self._waiting[client]:
            del self._waiting[client]
        return admitted
