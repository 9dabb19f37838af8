"""Drives the protocol on asyncio."""

from __future__ import annotations

import asyncio
import math
import time
from collections import defaultdict
from collections.abc import AsyncGenerator, Callable, Coroutine
from typing import Any, NamedTuple, TypeVar

from raft_engine.common.system.forks import PerProcess
from raft_engine.common.system.tasks import wait_set
from raft_engine.common.system.threads import in_thread
from raftctl.client.connections import IdleConnections
from raftctl.client.http_types import Reply
from raftctl.client.transport import Attempt, Exchange
from raftctl.keys.awaited_connection import AwaitedConnection
from raftctl.keys.driver import Event, FairSemaphore, Task

T = TypeVar("T")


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


class _LoopState(NamedTuple):
    idle: IdleConnections[AwaitedConnection]
    keeper: object
    semaphores: dict[str, FairSemaphore]


async def _kept_connections() -> AsyncGenerator[IdleConnections[AwaitedConnection], None]:
    """Yield the connections of a loop. The loop ends a generator when it shuts down, or when the generator is dropped."""
    idle: IdleConnections[AwaitedConnection] = IdleConnections()
    try:
        yield idle
    finally:
        idle.close()


class AsyncioDriver:
    """The `Driver` for asyncio. Each event loop of each process has its own connections."""

    def __init__(self) -> None:
        self._loops: PerProcess[dict[asyncio.AbstractEventLoop, _LoopState]] = PerProcess(dict)

    def now(self) -> float:
        return time.monotonic()

    async def sleep(self, seconds: float) -> None:
        await asyncio.sleep(seconds)

    def event(self) -> Event:
        return _Event()

    async def get_semaphore(self, name: str) -> FairSemaphore:
        return (await self._get_loop_state()).semaphores[name]

    def spawn(self, work: Coroutine[Any, Any, None], name: str) -> Task:
        return _Task(asyncio.create_task(work, name=name))

    async def shielded(self, work: Coroutine[Any, Any, T]) -> T:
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
        idle = (await self._get_loop_state()).idle
        connection = idle.take(exchange.route) or AwaitedConnection(exchange.route)
        try:
            reply = await connection.send(exchange)
        except BaseException:
            connection.close()
            raise
        idle.keep(exchange.route, connection)
        return reply

    async def _get_loop_state(self) -> _LoopState:
        loops = self._loops.get()
        loop = asyncio.get_running_loop()
        if loop not in loops:
            for other in loops.copy():
                if other.is_closed():
                    loops.pop(other, None)
            keeper = _kept_connections()
            loops[loop] = _LoopState(await anext(keeper), keeper, defaultdict(FairSemaphore))
        return loops[loop]

    def disconnect(self, endpoint: str | None = None) -> None:
        if state := self._loops.get().get(asyncio.get_running_loop()):
            state.idle.close(endpoint)
