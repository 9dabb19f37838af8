"""The two styles of calls, awaited and blocking, so that code for both is written once.

Such code is a coroutine that waits only through its `Style`. In the blocking style every wait
blocks the thread, so the coroutine never suspends and runs without an event loop, also in gevent.
"""

from __future__ import annotations

import asyncio
import contextlib
import math
import threading
import time
from collections.abc import Coroutine
from typing import Any, Final, Protocol

from raft_engine.common.system.tasks import Tasks


class Signal(Protocol):
    """A flag that any thread may set, and one caller waits for."""

    def set(self) -> None: ...

    async def wait(self, timeout_s: float) -> bool:
        """Wait until the flag is set, and clear it. Return False after the timeout, which may be infinite."""


class Style(Protocol):
    """How a caller waits."""

    def now(self) -> float: ...

    async def sleep(self, seconds: float) -> None: ...

    def signal(self) -> Signal: ...

    async def result(self, call: Any) -> Any:
        """Return the result of a call that was made in this style.

        With asyncio, `call` is an awaitable. A blocking call has already finished, so `call` is its result.
        """

    def run(self, work: Coroutine[Any, Any, Any]) -> Any:
        """Run `work` as a call in this style: return an awaitable, or block and return the result."""

    def start(self, work: Coroutine[Any, Any, Any], name: str) -> object:
        """Run `work` in the background."""


class _LoopSignal:
    """A `Signal` for asyncio. Both `set` and the timeout wake the waiter, and `_is_set` tells them apart."""

    def __init__(self) -> None:
        self._loop = asyncio.get_running_loop()
        self._thread = threading.get_ident()
        self._is_set = False
        self._waiter: asyncio.Future[None] | None = None

    def set(self) -> None:
        self._is_set = True
        with contextlib.suppress(RuntimeError):  # the waiting caller's loop has ended
            if threading.get_ident() == self._thread:
                self._wake_if_set()
            else:
                self._loop.call_soon_threadsafe(self._wake_if_set)

    def _wake_if_set(self) -> None:
        # A call from another thread arrives later. If a wait has cleared the flag meanwhile, the next must not be woken.
        if self._is_set:
            self._wake()

    def _wake(self) -> None:
        if self._waiter is not None and not self._waiter.done():
            self._waiter.set_result(None)

    async def wait(self, timeout_s: float) -> bool:
        if not self._is_set:
            self._waiter = self._loop.create_future()
            timer = None if timeout_s == math.inf else self._loop.call_later(timeout_s, self._wake)
            try:
                await self._waiter
            finally:
                if timer is not None:
                    timer.cancel()
        if not self._is_set:
            return False
        self._is_set = False
        return True


class _ThreadSignal:
    """The flag is set while the lock is free. A `threading.Event` would run more Python code."""

    def __init__(self) -> None:
        self._lock = threading.Lock()
        self._lock.acquire()

    def set(self) -> None:
        with contextlib.suppress(RuntimeError):  # the flag is already set
            self._lock.release()

    async def wait(self, timeout_s: float) -> bool:
        return self._lock.acquire(timeout=-1 if timeout_s > threading.TIMEOUT_MAX else max(0.0, timeout_s))


class _Awaited:
    def __init__(self) -> None:
        self._tasks = Tasks()

    def now(self) -> float:
        return asyncio.get_running_loop().time()

    async def sleep(self, seconds: float) -> None:
        await asyncio.sleep(seconds)

    def signal(self) -> Signal:
        return _LoopSignal()

    async def result(self, call: Any) -> Any:
        return await call

    def run[T](self, work: Coroutine[Any, Any, T]) -> Coroutine[Any, Any, T]:
        return work

    def start[T](self, work: Coroutine[Any, Any, T], name: str) -> asyncio.Task[T]:
        return self._tasks.start(work, name)


class _Blocking:
    def now(self) -> float:
        return time.monotonic()

    async def sleep(self, seconds: float) -> None:
        time.sleep(seconds)  # noqa: ASYNC251 (there is no event loop)

    def signal(self) -> Signal:
        return _ThreadSignal()

    async def result(self, call: Any) -> Any:
        return call

    def run[T](self, work: Coroutine[Any, Any, T]) -> T:
        # The coroutine never suspends, so its first step runs it to the end.
        try:
            work.send(None)
        except StopIteration as end:
            result: T = end.value
            return result
        raise AssertionError("a blocking call has awaited an event loop")

    def start(self, work: Coroutine[Any, Any, Any], name: str) -> None:
        threading.Thread(target=self.run, args=(work,), name=name, daemon=True).start()


AWAITED: Final = _Awaited()
BLOCKING: Final = _Blocking()
