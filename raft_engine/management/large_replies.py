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
"""

from __future__ import annotations

import asyncio
import logging
import math
import time
from collections.abc import Awaitable, Callable, Hashable, Sequence
from dataclasses import dataclass
from typing import Final, Protocol

from raft_engine.common.tasks import wait_set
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
"""A client that has not taken a piece in this time has *stalled*."""
ROOM_WITHIN_S: Final = 30.0
"""How long a reply may wait for room."""
ROUND_BYTES: Final = 1024 * 1024
"""All bodies of a budget together write about this much in one round of the event loop."""
PIECE_BYTES: Final = 256 * 1024
CROWD: Final = 16
CROWD_COPY_BYTES: Final = 8 * 1024
"""The size of a piece that must be copied, once `CROWD` bodies are blocked. Each of them keeps its last piece."""
LARGE_BODY: Final = "raft_engine.large_body"
"""The key under which an ASGI message passes a `LargeBody` to this package's own server."""
_PART_OVERHEAD_BYTES: Final = 192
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
        self._budget = budget
        self._index = self._offset = 0
        """The part with which the next piece begins, and the position in that part."""
        self._interruption: asyncio.Timeout | None = None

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
                        self._budget.blocked[self] = time.monotonic()
                        await outlet.drain()
                        self._budget.blocked.pop(self, None)
        except TimeoutError:
            raise ClientGoneError from None
        finally:
            self._interruption = None
        if not self.parts:  # it was dropped, and this task ran before the interruption
            raise ClientGoneError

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
        blocked: Since when each body has been blocked, the earliest first.
    """

    def __init__(self, bytes_max: int) -> None:
        self.bytes_max = bytes_max
        self.held_bytes = 0
        self.blocked: dict[LargeBody, float] = {}
        self.turns = Turns(ROUND_BYTES)
        self._bodies: dict[LargeBody, None] = {}
        """All bodies, the oldest first."""
        self._parts: dict[Hashable, _Part] = {}
        self._queue = asyncio.Lock()
        self._freed = asyncio.Event()
        self._warned_at = -math.inf

    def hold(self, parts: Sequence[bytes]) -> LargeBody:
        """Return a body with these parts. To make room for it, drop the bodies that have been blocked longest."""
        held_before = self.held_bytes
        body = LargeBody(self, [self._share(data) for data in parts])
        if self.held_bytes > held_before:
            while self.held_bytes > self.bytes_max and self._bodies:
                self._drop(next(iter(self.blocked or self._bodies)))
        self._bodies[body] = None
        return body

    async def hold_in_turn(self, read: Callable[[], Awaitable[Reply]]) -> tuple[Reply, LargeBody | None]:
        """Return the reply of `read`, with its body apart if that is large.

        A reply that does not fit is discarded, and is read again when there is room.

        Raises:
            ProblemError: There was no room in time.
        """
        reply = await read()
        needed_bytes = self._needed_bytes(reply.body)
        if not needed_bytes or (self._has_room(needed_bytes) and not self._queue.locked()):
            return self.hold_body_of(reply)
        del reply
        try:
            async with asyncio.timeout(ROOM_WITHIN_S), self._queue:
                while True:
                    await self._make_room(needed_bytes)
                    reply = await read()
                    needed_bytes = self._needed_bytes(reply.body)
                    if not needed_bytes or self._has_room(needed_bytes):
                        return self.hold_body_of(reply)
                    del reply
        except TimeoutError:
            detail = f"other clients' large replies have left no memory for this one within {ROOM_WITHIN_S:g} s"
            hint = "try again later, ask another node, or list with a lower limit"
            raise ProblemError(RefusalCode.OVERLOADED.value, detail, hint=hint) from None

    def hold_body_of(self, reply: Reply) -> tuple[Reply, LargeBody | None]:
        """Return a reply, with its body apart if that is large. Room is made as in `hold`."""
        if len(reply.body) <= SMALL_BYTES_MAX:
            return reply, None
        return reply._replace(body=b""), self.hold([reply.body])

    def give_back(self, body: LargeBody) -> None:
        self._bodies.pop(body, None)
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
        return self.held_bytes + needed_bytes <= self.bytes_max or not self._bodies

    async def _make_room(self, needed_bytes: int) -> None:
        while not self._has_room(needed_bytes):
            longest = next(iter(self.blocked), None)
            blocked_s = 0.0 if longest is None else time.monotonic() - self.blocked[longest]
            if longest is not None and blocked_s >= STALLED_S:
                self._drop(longest)
            else:
                self._freed.clear()
                await wait_set(self._freed, STALLED_S - blocked_s)

    def _drop(self, body: LargeBody) -> None:
        body.drop()
        if time.monotonic() >= self._warned_at + _WARN_EVERY_S:
            self._warned_at = time.monotonic()
            _log.warning("clients that are slow to read large replies are disconnected, because others need the memory")
