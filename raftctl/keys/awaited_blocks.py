"""Interrupts an `async with` block when its lock is lost."""

from __future__ import annotations

import asyncio
import gc
import inspect
from collections.abc import AsyncGenerator, AsyncIterator, Awaitable, Iterable, Iterator
from contextlib import asynccontextmanager
from typing import Any, Final
from weakref import WeakKeyDictionary

from raftctl.keys import blocks
from raftctl.keys.lease import now
from raftctl.keys.locking import KeyLock
from raftctl.keys.registration import logger
from raftctl.keys.store import Store

_CANCEL_EVERY_S: Final = 0.01
_STEPS: Final = (Awaitable, Iterator, AsyncGenerator)
_lost_locks: Final[WeakKeyDictionary[asyncio.Task[Any], set[KeyLock]]] = WeakKeyDictionary()
"""The lost locks whose blocks a task has yet to leave. One cancellation ends them all, so that none ends the clean-up."""


class AsyncLock(blocks.BaseLock):
    """The lock that a block of `AsyncKeys.lock` holds, with its `token` and `is_held`. Any thread may read them."""


@asynccontextmanager
async def locked(store: Store, key: bytes, ttl_s: float, wait_s: float | None) -> AsyncIterator[AsyncLock]:
    """Hold a lock inside the block. A loss ends the block like a timeout, which leaves other cancellations intact."""
    task = asyncio.current_task()
    assert task is not None
    cancellations = 0
    running = {task}  # the tasks that work for the block; one of a `gather` may outlive it
    lost = _lost_locks.setdefault(task, set())

    async def interrupt_at_loss() -> None:
        """Cancel the block until its work ends. Other code may swallow one cancellation."""
        nonlocal cancellations
        await lock.wait_lost()
        if not lost:
            task.cancel()
            cancellations += 1
        lost.add(lock)
        _update_running(running)  # before the cancellation takes effect
        await asyncio.sleep(_compute_grace_s(lock))
        if _update_running(running):
            logger.warning("the lock %s was lost, but its block is still running; cancelling it until it ends", lock.name)
        while _update_running(running):
            for one in running:
                one.cancel()
            cancellations += 1
            await asyncio.sleep(_CANCEL_EVERY_S)

    async with blocks.locked(store, key, ttl_s, wait_s, lambda lock: lock, caller=asyncio.current_task) as lock:
        earlier_cancellations = task.cancelling()
        watcher = asyncio.create_task(interrupt_at_loss(), name=f"lock-{lock.name}")
        try:
            yield AsyncLock(lock)
        except asyncio.CancelledError:
            if lost != {lock} or task.cancelling() > earlier_cancellations + cancellations:
                raise  # else `blocks.locked` raises `LockLost`
        finally:
            running.discard(task)
            lost.discard(lock)
            if not _update_running(running):
                watcher.cancel()
            for _ in range(cancellations):
                task.uncancel()


def _compute_grace_s(lock: KeyLock) -> float:
    """Return the time for `finally` clauses: a fifth of the ttl, as under `raftctl lock`, or less if the news is late."""
    late_s = max(now() - lock.overdue_at, 0.0)
    return max(lock.ttl_s / 5 - late_s, lock.ttl_s / 20)


def _update_running(tasks: set[asyncio.Task[Any]]) -> bool:
    """Add the tasks that these tasks wait for, and remove those that have ended. Return whether any task is left."""
    tasks.update(*map(_find_tasks, tasks))
    tasks.difference_update([task for task in tasks if task.done()])
    return bool(tasks)


def _find_tasks(task: asyncio.Task[Any]) -> set[asyncio.Task[Any]]:
    """Return the tasks that a cancellation of a task would reach, including that task itself.

    `TaskGroup`, `gather` and `wait_for` pass on only the first cancellation, and asyncio has no public way to find their tasks.
    """
    seen: dict[int, object] = {}  # an awaitable may be unhashable, or refer to itself
    steps: list[object] = [task]
    while steps:
        step = steps.pop()
        if id(step) not in seen:
            seen[id(step)] = step
            steps.extend(_find_awaited(step))
    return {step for step in seen.values() if isinstance(step, asyncio.Task)}


def _find_awaited(step: Any) -> Iterable[object]:
    """Return what one step waits for directly. Nothing is found behind `shield`."""
    if isinstance(step, asyncio.Task):
        return [step.get_coro(), getattr(step, "_fut_waiter", None)]
    if asyncio.isfuture(step):
        return getattr(step, "_children", ())  # of `gather`
    if inspect.isasyncgen(step):
        return [step.ag_await]
    if inspect.isgenerator(step) and step.gi_yieldfrom is not None:
        return [step.gi_yieldfrom]
    if not inspect.iscoroutine(step):
        return _find_wrapped(step)
    if step.cr_frame is None:
        return ()
    if step.cr_code is asyncio.TaskGroup.__aexit__.__code__:
        return getattr(step.cr_frame.f_locals["self"], "_tasks", None) or ()
    if step.cr_code is asyncio.tasks.wait_for.__code__:
        return [step.cr_frame.f_locals.get("fut")]
    return [step.cr_await]


def _find_wrapped(wrapper: object) -> list[object]:
    """Return the steps that a wrapper refers to, such as the result of `__await__` or `anext`.

    A future is left out, because the wrapper may merely know it. The task itself names the future that it waits for.
    """
    referents = gc.get_referents(wrapper)
    if hasattr(wrapper, "__dict__"):
        referents.extend(vars(wrapper).values())
    return [one for one in referents if isinstance(one, _STEPS) and not asyncio.isfuture(one)]
