"""Background tasks, and the waits and futures that asyncio has no single call for."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Coroutine
from contextlib import suppress
from typing import Any


class Tasks(set[asyncio.Task[Any]]):
    """Holds tasks until they are done. An event loop has only weak references to its tasks."""

    def start[T](self, work: Coroutine[Any, Any, T], name: str | None = None) -> asyncio.Task[T]:
        task = asyncio.create_task(work, name=name)
        self.add(task)
        task.add_done_callback(self.discard)
        return task

    async def cancel_after(self, end: Awaitable[None]) -> None:
        """Wait for `end`, then cancel the tasks and wait until they are done."""
        await end
        for task in self:
            task.cancel()
        await asyncio.gather(*self, return_exceptions=True)


async def wait_set(event: asyncio.Event, timeout_s: float | None) -> bool:
    """Wait until the event is set. Return False after the timeout."""
    with suppress(TimeoutError):
        async with asyncio.timeout(timeout_s):
            return await event.wait()
    return False


def settle[T](future: asyncio.Future[T], result: T) -> None:
    """Set the result of a future, unless the future already has one or was cancelled."""
    if not future.done():
        future.set_result(result)
