"""Drives the protocol on asyncio."""

from __future__ import annotations

import asyncio
import math
import time
from collections import defaultdict
from collections.abc import Callable, Coroutine
from typing import Any, NamedTuple

from raft_engine.common.net.awaited_pool import AwaitedPool
from raft_engine.common.system.forks import PerProcess
from raft_engine.common.system.tasks import wait_set
from raft_engine.common.system.threads import in_thread
from raftctl.client.http_types import Reply
from raftctl.client.transport import Attempt, Exchange
from raftctl.keys.driver import Event, FairSemaphore, Task
from raftctl.keys.pools import Pools


class _Event:
    def __init__(self) -> None:
        self._event = asyncio.Event()

    def set(self) -> None:
        self._event.set()

    def is_set(self) -> bool:
        return self._event.is_set()

    async def wait(self, timeout_s: float = math.inf) -> bool:
        await wait_set(self._event, None if timeout_s == math.inf else timeout_s)
        return self.is_set()


class _Task(NamedTuple):
    task: asyncio.Task[None]

    def cancel(self) -> None:
        self.task.cancel()

    async def stop(self) -> None:
        self.cancel()
        await asyncio.wait([self.task])


class AsyncioDriver:
    """The `Driver` for asyncio. Each event loop of each process has its own connections."""

    def __init__(self) -> None:
        self._pools = Pools(lambda route: AwaitedPool(route.tls, route.proxy))
        self._semaphores = PerProcess(dict[asyncio.AbstractEventLoop, dict[str, FairSemaphore]])

    def now(self) -> float:
        return time.monotonic()

    async def sleep(self, seconds: float) -> None:
        await asyncio.sleep(seconds)

    def event(self) -> Event:
        return _Event()

    def get_semaphore(self, name: str) -> FairSemaphore:
        by_loop = self._semaphores.get()
        loop = asyncio.get_running_loop()
        if loop not in by_loop:
            for other in by_loop.copy():
                if other.is_closed():
                    by_loop.pop(other, None)
            by_loop[loop] = defaultdict(FairSemaphore)
        return by_loop[loop][name]

    def spawn(self, work: Coroutine[Any, Any, None], name: str) -> Task:
        return _Task(asyncio.create_task(work, name=name))

    async def shielded[T](self, work: Coroutine[Any, Any, T]) -> T:
        task = asyncio.create_task(work)
        try:
            return await asyncio.shield(task)
        except asyncio.CancelledError:
            await asyncio.wait([task])  # the loop may end with the caller
            raise

    async def run_blocking(self, work: Callable[[], None]) -> None:
        await in_thread(work)  # the application may have occupied the loop's default executor

    async def send(self, attempt: Attempt) -> Reply:
        exchange = Exchange(attempt)
        return exchange.reply(*await self._pools.get(exchange).send(exchange))

    def disconnect(self, endpoint: str | None = None) -> None:
        self._pools.drop_idle(endpoint)
