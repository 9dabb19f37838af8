"""Interrupts an `async with` block when its lock is lost."""

from __future__ import annotations

import asyncio
import inspect
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from typing import Any, Final

from raftctl.keys import blocks
from raftctl.keys.lease import now
from raftctl.keys.locking import KeyLock
from raftctl.keys.registration import logger
from raftctl.keys.store import Store

_CANCEL_EVERY_S: Final = 0.01


class AsyncLock(blocks.BaseLock):
    """The lock that a block of `AsyncKeys.lock` holds, with its `token` and `is_held`. Any thread may read them."""


@asynccontextmanager
async def locked(store: Store, key: bytes, ttl_s: float, wait_s: float | None) -> AsyncIterator[AsyncLock]:
    """Hold a lock inside the block. A loss ends the block like a timeout, which leaves other cancellations intact."""
    task = asyncio.current_task()
    assert task is not None
    cancellations = 0

    async def interrupt_at_loss() -> None:
        """Other code may swallow a cancellation, as `wait_for` does on Python 3.11. So repeat it until the block ends."""
        nonlocal cancellations
        await lock.wait_lost()
        task.cancel()
        cancellations += 1
        await asyncio.sleep(_clean_up_s(lock))
        logger.warning("the lock %s was lost, but its block is still running; cancelling it until it ends", lock.name)
        while _cancel_with_group(task):
            cancellations += 1
            await asyncio.sleep(_CANCEL_EVERY_S)

    async with blocks.locked(store, key, ttl_s, wait_s, lambda lock: lock, caller=asyncio.current_task) as lock:
        earlier_cancellations = task.cancelling()
        watcher = asyncio.create_task(interrupt_at_loss(), name=f"lock-{lock.name}")
        try:
            yield AsyncLock(lock)
        except asyncio.CancelledError:
            if not cancellations or task.cancelling() > earlier_cancellations + cancellations:
                raise  # else the outer block raises `LockLost`
        finally:
            watcher.cancel()
            for _ in range(cancellations):
                task.uncancel()


def _clean_up_s(lock: KeyLock) -> float:
    """Return the time for `finally` clauses: a fifth of the ttl, as under `raftctl lock`, or less if the news is late."""
    late_s = max(now() - lock.overdue_at, 0.0)
    return max(lock.ttl_s / 5 - late_s, lock.ttl_s / 20)


def _cancel_with_group(task: asyncio.Task[Any]) -> bool:
    """Cancel a task, and the tasks of the `TaskGroup` that it waits for, because a group cancels them only once.

    asyncio has no public way to find these tasks.
    """
    step: object = task.get_coro()
    while inspect.iscoroutine(step) and step.cr_frame is not None:
        if step.cr_code is asyncio.TaskGroup.__aexit__.__code__:
            for child in getattr(step.cr_frame.f_locals["self"], "_tasks", None) or ():
                _cancel_with_group(child)
        step = step.cr_await
    return task.cancel()
