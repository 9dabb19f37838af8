"""Drives the protocol on threads. Nothing here suspends, so a coroutine runs to its end in one step."""

from __future__ import annotations

import contextlib
import math
import os
import signal
import ssl
import threading
import time
from collections.abc import AsyncGenerator, Awaitable, Callable, Coroutine, Generator, Iterator
from contextvars import ContextVar
from types import TracebackType
from typing import Any, ClassVar, Final, cast

from raft_engine.common.net.pool import BlockingPool
from raft_engine.common.system.forks import PerProcess
from raftctl.client.connections import Transport
from raftctl.client.http_types import Reply
from raftctl.client.transport import Attempt, Exchange, load_httpx
from raftctl.keys.driver import Event, FairSemaphore, Task
from raftctl.keys.pools import Pools

_STOP_S: Final = 0.1
"""How long `stop` waits for a thread. One that is connecting cannot be interrupted, but sends nothing afterwards."""


def run[T](step: Awaitable[T]) -> T:
    """Return the result of a step that awaits only a `ThreadDriver`."""
    try:
        step.__await__().send(None)
    except StopIteration as end:
        return cast("T", end.value)
    raise AssertionError("a step has awaited something other than its driver")


def iterate[T](steps: AsyncGenerator[T]) -> Generator[T]:
    """Yield the items of a generator that awaits only a `ThreadDriver`."""
    try:
        while True:
            yield run(anext(steps))
    except StopAsyncIteration:
        return
    finally:
        run(steps.aclose())


def entered[T](block: contextlib.AbstractAsyncContextManager[T]) -> contextlib.AbstractContextManager[T]:
    """Return the blocking form of a context manager that awaits only a `ThreadDriver`."""
    return _Entered(block)


class _Entered[T]:
    def __init__(self, block: contextlib.AbstractAsyncContextManager[T]) -> None:
        self._block = block

    def __enter__(self) -> T:
        return run(self._block.__aenter__())

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, traceback: TracebackType | None
    ) -> bool | None:
        return run(self._block.__aexit__(kind, error, traceback))


class Cancelled(BaseException):
    """Raised in a task that was cancelled, by each of its waits that is not shielded."""


_current: Final[ContextVar[_Task | None]] = ContextVar("task", default=None)
"""The task of this thread. All greenlets would share a `threading.local` that was made before gevent patched it."""


def _interruptible(interrupt: Callable[[], None]) -> contextlib.AbstractContextManager[None]:
    """Return a block around a wait, which `interrupt` ends if this thread's task is cancelled."""
    task = _current.get()
    return contextlib.nullcontext() if task is None else task.waiting(interrupt)


class _Task:
    def __init__(self, work: Coroutine[Any, Any, None], name: str) -> None:
        self._pid = os.getpid()
        self._lock = threading.Lock()
        self._is_cancelled = False
        self._interrupt: Callable[[], None] | None = None
        self._thread = threading.Thread(target=self._run, args=(work, threading.get_native_id()), name=name, daemon=True)
        self._thread.start()

    def _run(self, work: Coroutine[Any, Any, None], starter: int) -> None:
        # A signal that this thread received would not wake the main thread. Under gevent, it is the starter's own thread.
        if threading.get_native_id() != starter:
            signal.pthread_sigmask(signal.SIG_BLOCK, signal.valid_signals())
        _current.set(self)
        with contextlib.suppress(Cancelled):
            run(work)

    @contextlib.contextmanager
    def waiting(self, interrupt: Callable[[], None]) -> Iterator[None]:
        self._set_interrupt(interrupt)
        try:
            yield
        finally:
            self._set_interrupt(None)

    def _set_interrupt(self, interrupt: Callable[[], None] | None) -> None:
        if os.getpid() != self._pid:
            # A fork copies no thread, but it does copy gevent's greenlets. The copy must neither go on nor clean up.
            threading.Event().wait()
        with self._lock:
            if self._is_cancelled:
                raise Cancelled
            self._interrupt = interrupt

    def cancel(self) -> None:
        if os.getpid() != self._pid:  # a forked child must not shut down its parent's socket
            return
        with self._lock:
            if self._interrupt is not None and not self._is_cancelled:
                self._interrupt()
            self._is_cancelled = True

    async def stop(self) -> None:
        self.cancel()
        self._thread.join(_STOP_S)


class _Event:
    def __init__(self) -> None:
        self._is_set = False
        self._waiters: list[threading.Event] = []

    def set(self) -> None:
        self._is_set = True
        for waiter in self._waiters.copy():
            waiter.set()

    def is_set(self) -> bool:
        return self._is_set

    async def wait(self, timeout_s: float = math.inf) -> bool:
        waiter = threading.Event()
        self._waiters.append(waiter)
        try:
            with _interruptible(waiter.set):
                if not self._is_set:
                    waiter.wait(None if timeout_s > threading.TIMEOUT_MAX else timeout_s)
        finally:
            self._waiters.remove(waiter)
        return self._is_set


class ThreadDriver:
    """The `Driver` for threads. A request runs on the caller's thread, and a forked child opens its own connections.

    A request through a proxy goes through httpx, which knows tunnels, and is loaded only for that.
    """

    uses_pools: ClassVar[bool] = True

    def __init__(self, transport: Transport | None = None) -> None:
        self._transport = transport
        self._pools = Pools(lambda route: BlockingPool(route.tls))
        self._semaphores = PerProcess(dict[str, FairSemaphore])

    def now(self) -> float:
        return time.monotonic()

    async def sleep(self, seconds: float) -> None:
        if _current.get() is None:
            time.sleep(max(seconds, 0.0))  # noqa: ASYNC251 (this driver blocks)
        else:
            await _Event().wait(seconds)

    def event(self) -> Event:
        return _Event()

    def get_semaphore(self, name: str) -> FairSemaphore:
        return self._semaphores.get().setdefault(name, FairSemaphore())

    def spawn(self, work: Coroutine[Any, Any, None], name: str) -> Task:
        return _Task(work, name)

    async def shielded[T](self, work: Coroutine[Any, Any, T]) -> T:
        before = _current.set(None)
        try:
            return await work
        finally:
            _current.reset(before)

    async def run_blocking(self, work: Callable[[], None]) -> None:
        work()

    async def send(self, attempt: Attempt) -> Reply:
        if attempt.tls is not None and attempt.tls.sslsocket_class is not ssl.SSLSocket:
            attempt.tls.__class__ = ssl.SSLContext  # gevent has replaced both classes, and the old ones no longer work
        if self.uses_pools and (exchange := Exchange(attempt)).route.proxy is None:
            return exchange.reply(*await self._pools.get(exchange).send(exchange, _interruptible))
        if self._transport is None:
            load_httpx()
            self._transport = Transport()
        return self._transport.send(attempt, _interruptible)

    def disconnect(self, endpoint: str | None = None) -> None:
        self._pools.drop_idle(endpoint)
        if self._transport is not None:
            self._transport.close(endpoint)


class CommandDriver(ThreadDriver):
    """The driver of the commands, which send all requests through httpx."""

    uses_pools = False
