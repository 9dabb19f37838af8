"""Interrupts an `async with` block when its lock is lost."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

from raftctl.keys import blocks
from raftctl.keys.store import Store


class AsyncLock(blocks.BaseLock):
    """The lock that a block of `AsyncKeys.lock` holds, with its `token` and `is_held`. Any thread may read them."""


@asynccontextmanager
async def locked(store: Store, key: bytes, ttl_s: float, wait_s: float | None) -> AsyncIterator[AsyncLock]:
    """Hold a lock inside the block. A loss ends the block like a timeout, which leaves other cancellations intact."""
    async with blocks.locked(store, key, ttl_s, wait_s, lambda lock: lock, caller=asyncio.current_task) as lock:
        interruption = asyncio.timeout(None)

        async def interrupt_at_loss() -> None:
            await lock.wait_lost()
            interruption.reschedule(asyncio.get_running_loop().time())

        try:
            async with interruption:
                watcher = asyncio.create_task(interrupt_at_loss(), name=f"lock-{lock.name}")
                try:
                    yield AsyncLock(lock)
                finally:
                    watcher.cancel()
        except TimeoutError:
            if not interruption.expired():  # else the outer block raises `LockLost`
                raise
