"""Lets callers wait for a lock, an item or a session without polling.

The callers of one process that wait for the same thing form a line. Only the first caller watches
the cluster, and the others sleep until the first caller wakes them.

`Watch` is that caller's long poll of one query, and `Watcher` is the client that sends it. The public iterator
`watch` is in watching.py. `soon_after` limits how long a caller that leaves waits for its release.
"""

from __future__ import annotations

import asyncio
import math
import threading
import time
from collections import OrderedDict
from collections.abc import Coroutine, Hashable
from concurrent.futures import Future
from typing import Any, Final, Protocol, Self

from raft_engine.api.call_style import AWAITED, BLOCKING, Style
from raft_engine.common.system.forks import PerProcess
from raft_engine.errors import Refused
from raft_engine.recipes.calling.codec import Request
from raft_engine.types.reply import Reply

RETRY_S: Final = 0.1
"""The pause of a waiting caller after the cluster has not answered."""
SECONDS_MAX: Final = 10 * 365 * 86400
GRACE_S: Final = 2.0
"""How long a caller that leaves still waits for the cluster. That is enough to pass one silent member."""


class OverdueError(Exception):
    """The cluster has not answered within `GRACE_S` after a deadline."""


async def soon_after[T](deadline: float, style: Style, request: Coroutine[Any, Any, T]) -> T:
    """Return the result of a request, but wait at most until `GRACE_S` after `deadline`.

    The request's own time limit may end much later.

    Raises:
        OverdueError: The time is over. With asyncio, the request is cancelled. A blocking request
            continues in its thread.
    """
    limit_s = deadline + GRACE_S - time.monotonic()
    if style is not AWAITED:
        return await _from_thread(request, limit_s)
    try:
        async with asyncio.timeout(limit_s):
            return await request
    except TimeoutError:
        raise OverdueError from None


async def _from_thread[T](request: Coroutine[Any, Any, T], limit_s: float) -> T:
    """Run a blocking request in another thread, so that the caller can give up after `limit_s`.

    There is no event loop here: in the blocking style, each `await` simply blocks (`api/call_style.py`).
    """
    done = BLOCKING.signal()
    outcome: Future[T] = Future()

    async def run() -> None:
        try:
            outcome.set_result(await request)
        except BaseException as error:  # noqa: BLE001 (raised in the caller)
            outcome.set_exception(error)
        done.set()

    running = run()
    try:
        BLOCKING.start(running, "raft-wait")
    except RuntimeError:  # the process is ending, or may have no more threads
        await running
    if not await done.wait(limit_s):
        raise OverdueError
    return outcome.result()


def deadline_after(wait_s: float | None) -> float:
    """Return the end of a wait on `time.monotonic`.

    Raises:
        ValueError: `wait_s` is negative or NaN.
    """
    if wait_s is None:
        return math.inf
    if not wait_s >= 0:
        raise ValueError(f"wait_s is {wait_s:g}; it must be 0 or more, or None to wait without a limit")
    return time.monotonic() + wait_s


def ttl_in_ms(ttl_s: float) -> int:
    """Return a time to live in milliseconds.

    Raises:
        ValueError: `ttl_s` is not positive, or is more than ten years.
    """
    if not 0 < ttl_s <= SECONDS_MAX:
        raise ValueError(f"ttl_s is {ttl_s:g}; it must be positive, and at most ten years")
    return math.ceil(ttl_s * 1000)


_NO_READ: Final[tuple[float, float]] = (math.inf, -math.inf)
"""The `Line.last_read` before any read. Its index is infinite, so that no lease counts as newer."""


class Line(OrderedDict[Hashable, "Place"]):
    """The callers of one process that wait for the same thing: their places by name, in order.

    Only the waiters for a lock use the attributes (see "Hand-over" in locks.py).

    Attributes:
        holder: The name of the latest caller that has left the line with the lock.
        last_read: The pair `(index, sent_at)` of a read of the lock: the newest log index that the read has seen, and
            the time at which it was sent. A lease with a higher index began after that time.
    """

    holder = ""
    last_read = _NO_READ


class _Lines:
    def __init__(self) -> None:
        self.guard = threading.Lock()
        self.by_topic: dict[Hashable, Line] = {}


_LINES: Final = PerProcess(_Lines)


class Place:
    """A caller's place in the line for `topic`, from its creation until `leave`."""

    def __init__(self, topic: Hashable, style: Style, name: Hashable | None = None) -> None:
        """Join the end of the line.

        Args:
            name: The name by which other callers in the line can wake this caller.
        """
        self.signal = style.signal()
        """Set when this caller has become the first, or is woken by name."""
        self.renewed_at = 0.0
        """For a lock: when the places of this line in the lock's queue were last renewed. The first caller passes
        this time on to the next caller.
        """
        self._topic = topic
        self._name = id(self) if name is None else name
        self._lines = _LINES.get()
        with self._lines.guard:
            self.line = self._lines.by_topic.setdefault(topic, Line())
            self.is_first = not self.line
            self.line[self._name] = self

    async def until_first(self, deadline: float) -> bool:
        """Return whether this caller has become the first before `deadline`."""
        while not self.is_first:
            if not await self.signal.wait(deadline - time.monotonic()):
                break
        return self.is_first

    def wake(self, name: Hashable) -> None:
        """Wake the caller of this name, if it is in the line."""
        place = self.line.get(name)
        if place is not None:
            place.signal.set()

    def last_name(self) -> Hashable:
        """Return the name of the caller at the end of the line."""
        with self._lines.guard:
            return next(reversed(self.line))

    def leave(self) -> None:
        """Leave the line. If that makes another caller the first, wake it."""
        if self._lines is not _LINES.get():  # a copy in a forked child
            return
        with self._lines.guard:
            del self.line[self._name]
            first = next(iter(self.line.values()), None)
            if first is None:
                del self._lines.by_topic[self._topic]
                return
            if first.is_first:
                return
            first.renewed_at = max(first.renewed_at, self.renewed_at)
            first.is_first = True
        first.signal.set()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.leave()


class Watcher(Protocol):
    """The part of a `Client` that waits."""

    @property
    def style(self) -> Style: ...

    def watch(self, request: Request, unless: bytes | None, wait_s: float) -> Any:
        """Run a query. Return its reply once the encoded result differs from `unless`, or after at
        most `wait_s`. The method may also return earlier.
        """


class Watch:
    """The successive results of one query."""

    def __init__(self, client: Watcher, request: Request, last: bytes | None = None) -> None:
        """Create the watch. `last` is an encoded result that the caller already has, so `next` waits for another."""
        self._client = client
        self._request = request
        self._last = last

    async def now(self) -> Any:
        """Return the current result.

        Raises:
            Refused: There is no quorum.
            Fatal: The engine has stopped.
        """
        self.forget()
        return await self._result(0)

    async def next(self, deadline: float) -> Any:
        """Return the result once it differs from the last result, or at `deadline`.

        The method may also return earlier. It keeps waiting while the cluster has no quorum.

        Raises:
            Refused: There was no quorum at `deadline`.
            Fatal: The engine has stopped.
        """
        while True:
            try:
                return await self._result(max(0.0, deadline - time.monotonic()))
            except Refused:
                if time.monotonic() >= deadline:
                    raise
                await self._client.style.sleep(RETRY_S)

    def forget(self) -> None:
        """Forget the last result, so that the next result counts as different."""
        self._last = None

    async def _result(self, wait_s: float) -> Any:
        reply: Reply = await self._client.style.result(self._client.watch(self._request, self._last, wait_s))
        self._last = reply.value
        return self._request.finish(reply)
