"""The `with` blocks of the public client, which hold a lock or keep a key registered.

When a lock is overdue, the rest of its ttl belongs to the program, which must stop its work. So that lock's key is left to
expire. Any other block may lie on the way of `LockLost`, even in another thread, so its release goes on in the background.
"""

from __future__ import annotations

import math
import os
import warnings
from collections.abc import AsyncIterator, Callable
from contextlib import AbstractAsyncContextManager, asynccontextmanager
from functools import partial
from types import TracebackType
from typing import Final

from raft_engine.common.system.forks import PerProcess
from raft_engine.common.ttl_keys import TTL_MAX_S
from raft_engine.errors import LockBusy, LockLost
from raftctl.errors import CtlError, usage
from raftctl.keys.driver import Driver, Event
from raftctl.keys.errors import public_errors
from raftctl.keys.lease import Lease, now
from raftctl.keys.locking import LOCK_TTL_MIN_S, LOST_AT, KeyLock, check_lock_key
from raftctl.keys.registration import Registration, logger
from raftctl.keys.store import Store
from raftctl.keys.threads import run
from raftctl.keys.values import check_seconds

_holders: Final[set[tuple[Store, bytes, int, object]]] = set()
"""The client, the key, the process, and the thread or task of each lock that a block holds."""
_locks: Final = PerProcess(set[KeyLock])
"""The locks that blocks hold, and those that became overdue less than one ttl ago."""


class AsyncBlock[T]:
    """A block that warns if it is never entered, because its caller may believe that it has the key."""

    def __init__(self, call: str, block: AbstractAsyncContextManager[T]) -> None:
        self._call = call
        self._block = block
        self._was_entered = False

    async def __aenter__(self) -> T:
        if self._was_entered:
            raise RuntimeError(f"a block can be entered only once; call {self._call}() for each `with` statement")
        self._was_entered = True
        return await self._block.__aenter__()

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, traceback: TracebackType | None
    ) -> bool | None:
        return await self._block.__aexit__(kind, error, traceback)

    def __del__(self) -> None:
        if not self._was_entered:
            text = f"{self._call}() had no effect; use it in a `with` statement, or in `async with` for AsyncKeys"
            warnings.warn(text, RuntimeWarning, stacklevel=2)


class BaseLock:
    """What the holder of a lock can ask, with or without asyncio."""

    def __init__(self, lock: KeyLock) -> None:
        self._lock = lock

    @property
    def token(self) -> int:
        """The fencing token, which is higher for each new holder. It is the revision of the key, as `Check` takes it."""
        return self._lock.token

    @property
    def is_held(self) -> bool:
        """Whether the lock is still held. Once it is false, it stays false.

        If no renewal is confirmed, it turns false while 30 % of the ttl is left, before the lock can pass on. It also
        turns false as soon as the key is found deleted or changed.
        """
        return self._lock.is_held


class Lock(BaseLock):
    """The lock that a block of `Keys.lock` holds, with its `token` and `is_held`. Any thread may use it."""

    def wait_lost(self, timeout_s: float | None = None) -> bool:
        """Return True as soon as the lock is lost or released, or False after `timeout_s`. Use it in place of a sleep."""
        limit_s = math.inf if timeout_s is None else timeout_s
        check_seconds("timeout_s", limit_s)
        return run(self._lock.wait_lost(limit_s))


@asynccontextmanager
async def registered(store: Store, key: bytes, value: bytes, ttl_s: float) -> AsyncIterator[None]:
    """Keep a key registered inside the block."""
    check_seconds("ttl_s", ttl_s)
    registration = Registration(store, key, value, ttl_s)
    try:
        with public_errors():
            await registration.begin()
        yield
    finally:
        await _release(registration, store.driver)


@asynccontextmanager
async def locked[T](
    store: Store,
    key: bytes,
    ttl_s: float,
    wait_s: float | None,
    view: Callable[[KeyLock], T],
    *,
    caller: Callable[[], object],
) -> AsyncIterator[T]:
    """Hold a lock inside the block, which gets a `view` of it. `caller` returns the present thread or task."""
    with public_errors():
        _check_lock(key, ttl_s, wait_s)
    lock = KeyLock(store, key, ttl_s, answer_s=store.timeout_s)
    holder = (store, key, os.getpid(), caller())
    if wait_s is None and holder in _holders:  # no error, because another thread may end the first block
        logger.warning(
            "this thread or task waits for the lock %s, which it already holds; locks are not reentrant", lock.name
        )
    is_overdue = False
    try:
        with public_errors(is_read=True):  # the outcome is never unknown: the caller has no lock
            if not await lock.acquire(math.inf if wait_s is None else wait_s, store.timeout_s):
                raise LockBusy((await lock.find_holder()).sentence)
        lock.keep()
        try:
            _holders.add(holder)
            _locks.get().add(lock)
            yield view(lock)
        finally:
            _holders.discard(holder)
            is_overdue = not (lock.is_held or lock.was_broken or lock.is_inherited)
    finally:
        if is_overdue:
            lock.stop()
        else:
            _locks.get().discard(lock)
            await _release(lock, store.driver)
    if lock.was_broken:
        raise LockLost(f"the lock {lock.name} was lost: its key was deleted or changed")
    if is_overdue:
        why = "" if lock.failure is None else f" ({lock.failure.message})"
        raise LockLost(f"the lock {lock.name} was lost: no renewal was confirmed within {LOST_AT * ttl_s:g} s{why}")


def _check_lock(key: bytes, ttl_s: float, wait_s: float | None) -> None:
    check_lock_key(key)
    check_seconds("ttl_s", ttl_s)
    check_seconds("wait_s", 0 if wait_s is None else wait_s)
    if not LOCK_TTL_MIN_S <= ttl_s <= TTL_MAX_S:
        raise usage(f"ttl_s is {ttl_s:g}, but a lock needs from {LOCK_TTL_MIN_S:g} to {TTL_MAX_S:g}")
    if wait_s is not None and not wait_s >= 0:
        raise usage(f"wait_s is {wait_s:g}, but it must be at least 0, or None for no limit")


async def _release(lease: Lease, driver: Driver) -> None:
    """Release a key, also after one Ctrl-C meanwhile, but wait for that only until another lock may be overdue."""
    if lease.is_inherited:
        return
    lease.stop()
    ended = driver.event()
    finish = partial(_try_release, lease, ended)
    if (overdue_at := _find_earliest_overdue_time(lease)) < math.inf:
        work = finish()
        try:
            driver.spawn(work, f"release-{lease.name}")
            finish = partial(_wait_for_release, driver, ended, overdue_at)
        except RuntimeError:  # no thread can be started
            work.close()
    try:
        await finish()
    except KeyboardInterrupt, SystemExit:
        await finish()
        raise


def _find_earliest_overdue_time(lease: Lease) -> float:
    """Return the earliest time at which a lock is overdue. Losses from before the lease began do not count."""
    locks = _locks.get()
    present = now()
    locks.difference_update([lock for lock in locks.copy() if lock.overdue_at + lock.ttl_s < present])
    return min((lock.overdue_at for lock in locks.copy() if lock.overdue_at > lease.begun_at), default=math.inf)


async def _wait_for_release(driver: Driver, ended: Event, until: float) -> None:
    await driver.shielded(ended.wait(until - now()))


async def _try_release(lease: Lease, ended: Event) -> None:
    """Release the key. A failure is only logged, because the key expires anyway."""
    try:
        await lease.release()
    except CtlError as error:
        logger.warning("the key %s was not deleted, and expires by itself: %s", lease.name, error.message)
    finally:
        ended.set()
