"""Limits the memory of large replies to polls and lists, from their encoding until their clients have read them.

**Problem.** One write can wake thousands of polls, and each reply can have megabytes.

**Why the simple answer fails.** If replies wait for memory, clients that do not read hold up all others. If instead
the oldest reply is dropped, then in a crowd no client has the time to read its reply.

**Design.** A crowd asks for the same data. So a body consists of *parts*, and a budget keeps equal parts only once.
The body is written in small *pieces* as fast as its client reads, so no connection has a copy of it. A body is
*blocked* while it waits for its client. There are two ways into a budget:

- `hold` never waits, and disconnects other clients if it must. It suits polls, whose budget has room for all changes
  that a node keeps. What exceeds it is usually held by clients that have fallen behind those changes.
- `hold_in_turn` waits for room, and disconnects only clients that have stalled. It suits lists, which can all differ.
  Only time tells a stalled client from a slow one, so three rules keep that time away from other clients. A part of
  the budget is kept for short replies and for clients that hold nothing, which *pass* the queue. That queue is a
  `FairQueue`. Once many readers have stalled, those that come from the queue get less time.

For these rules, requests with the same credential and address are one client. Its connections that have read a large
body to the end count as a second client, so they keep working beside others that never read.
"""

from __future__ import annotations

import asyncio
import itertools
import logging
import math
import time
from collections.abc import Awaitable, Callable, Hashable, Sequence
from dataclasses import dataclass
from typing import Final, Protocol

from raft_engine.common.system.tasks import wait_set
from raft_engine.management.fair_queue import FairQueue, Ticket
from raft_engine.management.protocol.problems import ProblemError
from raft_engine.management.protocol.request_response import ClientGoneError, Reply, Send
from raft_engine.runtime.yielding import Turns
from raft_engine.types.outcomes import RefusalCode

SMALL_BYTES_MAX: Final = 32 * 1024
"""A body up to this size needs no budget. It is written at once, and usually fits into its socket."""
POLLS_BYTES_MAX: Final = 32 * 1024 * 1024
"""The budget of polls. The window of changes has 20 MiB in base64."""
READS_BYTES_MAX: Final = 64 * 1024 * 1024
"""The budget of lists, and of reads with `wait` that did not have to wait."""
STALLED_S: Final = 2.0
"""A client that has not taken `PIECE_BYTES` in this time has *stalled*."""
STALLED_AMONG_MANY_S: Final = 0.25
"""Replaces `STALLED_S` for bodies that were queued, once half a budget was taken from stalled clients, until none waits."""
SHORT_BYTES_MAX: Final = 1024 * 1024
"""A reply up to this size, such as any single value, passes the waiting replies if the budget has room for it."""
QUEUE_SHARE: Final = 0.75
"""The share of a budget that the replies of `hold_in_turn` may fill without passing."""
PASSING_SHARE: Final = 0.1875
"""The share for longer replies that pass, which is enough for two full pages. The rest remains for short replies."""
ROOM_WITHIN_S: Final = 30.0
"""How long a reply may wait for room, unless its request has a timeout."""
ROUND_BYTES: Final = 1024 * 1024
"""All bodies of a budget together write about this much in one round of the event loop."""
PIECE_BYTES: Final = 256 * 1024
CROWD: Final = 16
CROWD_COPY_BYTES: Final = 8 * 1024
"""The size of a piece that must be copied, once `CROWD` bodies are blocked. Each of them keeps its last piece."""
LARGE_BODY: Final = "raft_engine.large_body"
"""The key under which an ASGI message passes a `LargeBody` to this package's own server."""
_PART_OVERHEAD_BYTES: Final = 192
_MANY_CLIENTS: Final = 4
"""While fewer clients have stalled, `STALLED_AMONG_MANY_S` applies only to them."""
_READERS_MAX: Final = 4096
_SAMPLE_BYTES: Final = 128
_WARN_EVERY_S: Final = 60.0

_log = logging.getLogger(__name__)


class Outlet(Protocol):
    """The connection to which a body is written."""

    copies: bool
    """Whether the connection keeps a copy of an unsent piece, instead of a reference."""

    def write(self, piece: bytes | memoryview) -> bool:
        """Take a piece, and return whether the next one may follow without `drain`."""

    async def drain(self) -> None:
        """Return when the last piece is sent."""


class AsgiOutlet:
    """The outlet of an endpoint that is mounted in another server."""

    copies = True

    def __init__(self, send: Send) -> None:
        self._send = send
        self._piece = b""

    def write(self, piece: bytes | memoryview) -> bool:
        self._piece = bytes(piece)
        return False

    async def drain(self) -> None:
        await self._send({"type": "http.response.body", "body": self._piece, "more_body": True})


@dataclass(slots=True)
class _Part:
    key: Hashable
    data: bytes
    users: int = 0


class LargeBody:
    """A body in a budget. Its owner must call `release`."""

    def __init__(self, budget: ReplyBudget, parts: list[_Part]) -> None:
        self.size_bytes = sum(len(part.data) for part in parts)
        self.parts = parts
        self.ticket: Ticket | None = None
        self.was_queued = False
        self._budget = budget
        self._index = self._offset = 0
        """The part with which the next piece begins, and the position in that part."""
        self._waited_s = 0.0
        self._written_bytes = 0
        """How long the body was blocked, and how much was written, since its client last completed `PIECE_BYTES`."""
        self._interruption: asyncio.Timeout | None = None

    @property
    def client(self) -> Hashable:
        return None if self.ticket is None else self.ticket.client

    async def send(self, outlet: Outlet) -> None:
        """Write the body as fast as its client reads.

        Raises:
            ClientGoneError: The client has left, or the body was dropped, so its connection must be closed.
        """
        try:
            async with asyncio.timeout(None) as self._interruption:
                while self._index < len(self.parts):
                    await self._budget.turns.take(1)
                    if not self._write_turn(outlet):
                        await self._wait_for_client(outlet)
        except TimeoutError:
            raise ClientGoneError from None
        finally:
            self._interruption = None
        if not self.parts:  # it was dropped, and this task ran before the interruption
            raise ClientGoneError
        if self.ticket is not None and self.size_bytes > PIECE_BYTES:  # a smaller body may lie unread in the sockets
            self._budget.note_reader(self.ticket.connection)

    async def _wait_for_client(self, outlet: Outlet) -> None:
        """Wait until the last piece is sent. The waits for small pieces add up, so that a trickle counts as a stall."""
        since = self._budget.blocked[self] = time.monotonic() - self._waited_s
        await outlet.drain()
        self._budget.blocked.pop(self, None)
        self._waited_s = time.monotonic() - since
        if self._written_bytes >= PIECE_BYTES:
            self._waited_s = 0.0
            self._written_bytes = 0

    def _write_turn(self, outlet: Outlet) -> bool:
        """Write the pieces of one turn, and return whether the outlet takes more."""
        copy_bytes = PIECE_BYTES if len(self._budget.blocked) < CROWD else CROWD_COPY_BYTES
        view_bytes = copy_bytes if outlet.copies else PIECE_BYTES
        written_bytes = 0
        takes_more = True
        while takes_more and written_bytes < ROUND_BYTES and self._index < len(self.parts):
            piece = self._next_piece(view_bytes, copy_bytes)
            written_bytes += len(piece)
            takes_more = outlet.write(piece)
        self._budget.turns.add(written_bytes)
        self._written_bytes += written_bytes
        return takes_more

    def _next_piece(self, view_bytes: int, copy_bytes: int) -> bytes | memoryview:
        """Return up to `view_bytes` of one part, or up to `copy_bytes` that are joined from several."""
        views = [self._next_view(view_bytes)]
        left_bytes = copy_bytes - len(views[0])
        while left_bytes > 0 and self._index < len(self.parts):
            views.append(self._next_view(left_bytes))
            left_bytes -= len(views[-1])
        return views[0] if len(views) == 1 else b"".join(views)

    def _next_view(self, bytes_max: int) -> memoryview:
        data = self.parts[self._index].data
        view = memoryview(data)[self._offset : self._offset + bytes_max]
        self._offset += len(view)
        if self._offset == len(data):
            self._index += 1
            self._offset = 0
        return view

    def drop(self) -> None:
        """Free the body, and make `send` fail."""
        self.release()
        if self._interruption is not None:
            self._interruption.reschedule(0)

    def release(self) -> None:
        """Free the body. A second call does nothing."""
        self._budget.give_back(self)
        self.parts = []


class ReplyBudget:
    """The memory of large bodies. A body that exceeds the budget by itself is held alone. Used on the event loop.

    Attributes:
        blocked: Since when each body has been blocked.
    """

    def __init__(self, bytes_max: int) -> None:
        self.bytes_max = bytes_max
        self.held_bytes = 0
        self.blocked: dict[LargeBody, float] = {}
        self.turns = Turns(ROUND_BYTES)
        self._bodies: dict[LargeBody, None] = {}
        """All bodies, the oldest first."""
        self._parts: dict[Hashable, _Part] = {}
        self._passed: set[LargeBody] = set()
        """The bodies in `PASSING_SHARE`."""
        self._readers: dict[Hashable, None] = {}
        """The connections that have read a body to its end, the latest last."""
        self._numbers = itertools.count()
        self._queue = FairQueue(1)
        self._queued = 0
        self._stalled_bytes = 0
        """The memory that was taken from stalled clients since the queue was last empty."""
        self._stalled_clients: set[Hashable] = set()
        self._freed = asyncio.Event()
        self._warned_at = -math.inf

    def hold(self, parts: Sequence[bytes]) -> LargeBody:
        """Return a body with these parts. To make room for it, drop the bodies that have been blocked longest."""
        held_before = self.held_bytes
        body = LargeBody(self, [self._share(data) for data in parts])
        if self.held_bytes > max(held_before, self.bytes_max):
            for other in dict.fromkeys([*self._longest_blocked_first(), *self._bodies]):
                self._drop(other)
                if self.held_bytes <= self.bytes_max:
                    break
        self._bodies[body] = None
        return body

    def ticket(self, credential: str, peer: Sequence[str | int] | None) -> Ticket:
        """Return the ticket of a request that has just arrived. `peer` is its host and port, if they are known."""
        host, port = peer or ("", 0)
        connection = (host, port)
        return Ticket(next(self._numbers), (credential, host, connection in self._readers), connection)

    def note_reader(self, connection: Hashable) -> None:
        self._readers.pop(connection, None)
        self._readers[connection] = None
        if len(self._readers) > _READERS_MAX:
            del self._readers[next(iter(self._readers))]

    async def hold_in_turn(
        self, read: Callable[[], Awaitable[Reply]], ticket: Ticket, within_s: float | None = None
    ) -> tuple[Reply, LargeBody | None]:
        """Return the reply of `read`, with its body apart if that is large.

        A reply that does not fit is discarded, and is read again when there is room.

        Raises:
            ProblemError: There was no room within `within_s`, which is `ROOM_WITHIN_S` by default.
        """
        reply = await read()
        needed_bytes = self._needed_bytes(reply.body)
        if not needed_bytes or (self._has_room(needed_bytes) and not self._queued):
            return self._hold_for(ticket, reply)
        if self.held_bytes + needed_bytes <= self.bytes_max:
            if len(reply.body) <= SHORT_BYTES_MAX:
                return self._hold_for(ticket, reply)
            if self._may_pass(ticket, needed_bytes):
                return self._hold_for(ticket, reply, passes=True)
        del reply
        if within_s is None:
            within_s = ROOM_WITHIN_S
        self._queued += 1
        try:
            async with asyncio.timeout(within_s), self._queue.place(ticket):
                while True:
                    await self._make_room(needed_bytes)
                    reply = await read()
                    needed_bytes = self._needed_bytes(reply.body)
                    if not needed_bytes or self._has_room(needed_bytes):
                        return self._hold_for(ticket, reply, was_queued=True)
                    del reply
        except TimeoutError:
            detail = f"other clients' large replies have left no memory for this one within {within_s:g} s"
            hint = "try again later, ask another node, or list with a lower limit"
            raise ProblemError(RefusalCode.OVERLOADED.value, detail, hint=hint) from None
        finally:
            self._queued -= 1
            if not self._queued:
                self._stalled_bytes = 0
                self._stalled_clients.clear()

    def _may_pass(self, ticket: Ticket, needed_bytes: int) -> bool:
        if sum(body.size_bytes for body in self._passed) + needed_bytes > self.bytes_max * PASSING_SHARE:
            return False
        return all(body.client != ticket.client for body in self._bodies)

    def _hold_for(
        self, ticket: Ticket, reply: Reply, *, passes: bool = False, was_queued: bool = False
    ) -> tuple[Reply, LargeBody | None]:
        reply, body = self.hold_body_of(reply)
        if body is not None:
            body.ticket = ticket
            body.was_queued = was_queued
            if passes:
                self._passed.add(body)
        return reply, body

    def hold_body_of(self, reply: Reply) -> tuple[Reply, LargeBody | None]:
        """Return a reply, with its body apart if that is large. Room is made as in `hold`."""
        if len(reply.body) <= SMALL_BYTES_MAX:
            return reply, None
        return reply._replace(body=b""), self.hold([reply.body])

    def give_back(self, body: LargeBody) -> None:
        self._bodies.pop(body, None)
        self._passed.discard(body)
        self.blocked.pop(body, None)
        for part in body.parts:
            part.users -= 1
            if not part.users:
                del self._parts[part.key]
                self.held_bytes -= len(part.data) + _PART_OVERHEAD_BYTES
        self._freed.set()

    def _key_of(self, data: bytes) -> Hashable:
        """Return the key of a part. Hashing megabytes is slow, so a sample is the key unless other data has it."""
        key = hash((len(data), data[:_SAMPLE_BYTES], data[-_SAMPLE_BYTES:]))
        part = self._parts.get(key)
        return key if part is None or part.data == data else data

    def _share(self, data: bytes) -> _Part:
        key = self._key_of(data)
        part = self._parts.get(key)
        if part is None:
            part = self._parts[key] = _Part(key, data)
            self.held_bytes += len(data) + _PART_OVERHEAD_BYTES
        part.users += 1
        return part

    def _needed_bytes(self, body: bytes) -> int:
        is_free = len(body) <= SMALL_BYTES_MAX or self._key_of(body) in self._parts
        return 0 if is_free else len(body) + _PART_OVERHEAD_BYTES

    def _has_room(self, needed_bytes: int) -> bool:
        return self.held_bytes + needed_bytes <= self.bytes_max * QUEUE_SHARE or not self._bodies

    async def _make_room(self, needed_bytes: int) -> None:
        while True:
            next_stall_in_s = self._drop_stalled(needed_bytes)
            if self._has_room(needed_bytes):
                return
            self._freed.clear()
            await wait_set(self._freed, next_stall_in_s)

    def _drop_stalled(self, needed_bytes: int) -> float:
        """Drop stalled bodies while there is no room. Return the seconds after which to look again."""
        again_in_s = STALLED_AMONG_MANY_S
        for body in self._longest_blocked_first():
            if self._has_room(needed_bytes):
                break
            left_s = self.blocked[body] + self._allowed_s(body) - time.monotonic()
            if left_s > 0:
                again_in_s = min(again_in_s, left_s)
                continue
            held_before = self.held_bytes
            self._drop(body)
            self._stalled_bytes += held_before - self.held_bytes
            if len(self._stalled_clients) < _MANY_CLIENTS:
                self._stalled_clients.add(body.client)
        return again_in_s

    def _allowed_s(self, body: LargeBody) -> float:
        is_suspect = body.client in self._stalled_clients or len(self._stalled_clients) >= _MANY_CLIENTS
        is_among_many = body.was_queued and is_suspect and self._stalled_bytes >= self.bytes_max / 2
        return STALLED_AMONG_MANY_S if is_among_many else STALLED_S

    def _longest_blocked_first(self) -> list[LargeBody]:
        return sorted(self.blocked, key=self.blocked.__getitem__)

    def _drop(self, body: LargeBody) -> None:
        body.drop()
        if time.monotonic() >= self._warned_at + _WARN_EVERY_S:
            self._warned_at = time.monotonic()
            _log.warning("clients that are slow to read large replies are disconnected, because others need the memory")
