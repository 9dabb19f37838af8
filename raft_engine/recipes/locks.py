"""A lock that all nodes share, for `async with`, or for `with` in `raft_engine.sync`.
Holders get it in the order in which they asked. It expires when its holder has not renewed it for
`ttl_s`. The waiting nodes measure this time, so the clocks of the nodes need not agree.

A holder that was suspended may not know that its lock has expired. So pass `token` to the systems
that the lock protects: it grows with each holder.
Source: Gray and Cheriton 1989 (leases); Kleppmann 2016, "How to do distributed locking" (fencing
tokens).
"""

from __future__ import annotations

import asyncio
import contextlib
import secrets
import threading
import time
from collections.abc import Callable
from typing import Any, Final, Protocol, Self

import msgspec

from raft_engine.errors import RaftError

RENEWALS: Final = 4
"""The number of renewals within the time after which the lock expires."""
POLL_S: Final = 0.05
_PROCESS: Final = secrets.token_hex(4)


class LockLost(RaftError):
    """The lock could not be renewed in time. Another node may hold it."""


class Waiter(msgspec.Struct, frozen=True):
    """A holder that waits for its turn."""

    owner: str
    ttl_ms: int


class LockState(msgspec.Struct, frozen=True, omit_defaults=True):
    """`changed`: index of the entry that took or renewed the lock. `waiting`: the next one
    first.
    """

    owner: str
    token: int
    changed: int
    ttl_ms: int
    waiting: tuple[Waiter, ...] = ()


class LockTable(Protocol):
    """The part of `Shared` that a lock uses."""

    locks: dict[str, LockState]
    turns: dict[str, Callable[[], object]]

    @property
    def has_sessions(self) -> bool: ...

    def lock_take(self, name: str, owner: str, ttl_ms: int, expired: int) -> Any: ...

    def lock_queue(self, name: str, owner: str, ttl_ms: int, expired: int) -> Any: ...

    def lock_release(self, name: str, owner: str) -> Any: ...


def process_of(owner: str) -> str:
    """Return the part of a holder's name that stands for its process."""
    return owner.partition(".")[0]


class Holder:
    """One use of a lock. Its requests return what the commands of `Shared` return: awaitable with
    asyncio, else immediate.
    """

    def __init__(self, shared: LockTable, name: str, ttl_s: float) -> None:
        self.owner = f"{_PROCESS}.{secrets.token_hex(8)}"
        self.token = 0
        self.is_held = False
        self.held_since = 0.0
        """When the holder sent the request with which it got the lock."""
        self._shared = shared
        self._name = name
        self._ttl_ms = int(ttl_s * 1000)
        self._seen = 0, 0.0
        """The latest state of another holder, and when it was first seen."""

    def take(self) -> Any:
        """Take the lock, or wait for it. Report a holder that has not renewed it in time."""
        changed, since = self._seen
        held = self._shared.locks.get(self._name)
        is_expired = held is not None and held.changed == changed and time.monotonic() - since > held.ttl_ms / 1000
        take = self._shared.lock_queue if self._shared.has_sessions else self._shared.lock_take
        return take(self._name, self.owner, self._ttl_ms, changed if is_expired else 0)

    def acquired(self, state: LockState, asked_at: float) -> bool:
        """Return whether `take` was successful, according to its result."""
        if state.owner != self.owner:
            self._see(state)
            return False
        self.token, self.is_held, self.held_since = state.token, True, asked_at
        return True

    def must_ask_again(self) -> bool:
        """Return whether the lock may be free, or this holder has lost its place in the queue."""
        held = self._shared.locks.get(self._name)
        if held is None or held.owner == self.owner:
            return True
        has_changed = held.changed != self._seen[0]
        self._see(held)
        if self._shared.has_sessions:
            if all(waiter.owner != self.owner for waiter in held.waiting):
                return True
        elif has_changed:
            return True
        return time.monotonic() - self._seen[1] > held.ttl_ms / 1000

    def _see(self, state: LockState) -> None:
        if state.changed != self._seen[0]:
            self._seen = state.changed, time.monotonic()

    def renew(self) -> Any:
        return self._shared.lock_take(self._name, self.owner, self._ttl_ms, 0)

    def is_still_holder(self, state: LockState) -> bool:
        """Return whether nothing else held the lock before it was renewed."""
        return (state.owner, state.token) == (self.owner, self.token)

    def leave(self) -> Any:
        """Release the lock, or stop waiting for it."""
        return self._shared.lock_release(self._name, self.owner)


class SharedLock:
    """Created by `Shared.lock`. Several tasks or threads may use the same one; each waits for its
    turn.
    """

    def __init__(self, shared: LockTable, name: str, ttl_s: float) -> None:
        self.name = name
        self._shared = shared
        self._ttl_s = ttl_s
        self._holder = Holder(shared, name, ttl_s)
        self._use = asyncio.Lock()
        self._use_by_thread = threading.Lock()
        self._released = threading.Event()
        self._renewing: asyncio.Task[None] | None = None
        self._task: asyncio.Task[Any] | None = None
        """The task that holds the lock."""
        self._leaving: asyncio.Task[None] | None = None
        """Kept because the event loop has only a weak reference to a task."""

    @property
    def token(self) -> int:
        """The fencing token while the lock is held."""
        return self._holder.token

    @property
    def is_held(self) -> bool:
        return self._holder.is_held

    # -- with asyncio ------------------------------------------------------------------------------

    async def __aenter__(self) -> Self:
        await self._use.acquire()
        holder = self._holder = Holder(self._shared, self.name, self._ttl_s)
        try:
            await self._wait_for_turn(holder)
        except BaseException:
            self._leaving = asyncio.create_task(_leave(holder))
            self._use.release()
            raise
        self._task = asyncio.current_task()
        self._renewing = asyncio.create_task(self._renew(holder), name=f"lock-{self.name}")
        return self

    async def _wait_for_turn(self, holder: Holder) -> None:
        loop, turn = asyncio.get_running_loop(), asyncio.Event()

        def wake() -> None:
            with contextlib.suppress(RuntimeError):  # that loop has ended
                loop.call_soon_threadsafe(turn.set)

        self._shared.turns[holder.owner] = wake
        try:
            asked_at = time.monotonic()
            while not holder.acquired(await holder.take(), asked_at):
                while not (turn.is_set() or holder.must_ask_again()):
                    with contextlib.suppress(TimeoutError):
                        async with asyncio.timeout(POLL_S):
                            await turn.wait()
                turn.clear()
                asked_at = time.monotonic()
        finally:
            del self._shared.turns[holder.owner]

    async def _renew(self, holder: Holder) -> None:
        renewed = holder.held_since
        while time.monotonic() - renewed < self._ttl_s:
            await asyncio.sleep(self._ttl_s / RENEWALS)
            begun = time.monotonic()
            try:
                async with asyncio.timeout(max(0.0, renewed + self._ttl_s - begun)):
                    if not holder.is_still_holder(await holder.renew()):
                        break
                renewed = begun
            except (RaftError, TimeoutError):
                continue
        holder.is_held = False
        if self._task is not None:
            self._task.cancel()
        await _leave(holder)  # a renewal takes a lock that is free by now

    async def __aexit__(self, kind: type[BaseException] | None, *_: object) -> None:
        assert self._renewing is not None, "entered before"
        try:
            if self._holder.is_held:
                self._renewing.cancel()
                self._holder.is_held = False
                await _leave(self._holder)
            elif kind is asyncio.CancelledError and self._task is not None and self._task.uncancel() == 0:
                raise LockLost(f"the lock {self.name!r} was not renewed within {self._ttl_s:g} s")
        finally:
            self._use.release()

    # -- without -----------------------------------------------------------------------------------

    def __enter__(self) -> Self:
        self._use_by_thread.acquire()
        holder = self._holder = Holder(self._shared, self.name, self._ttl_s)
        turn = threading.Event()
        self._shared.turns[holder.owner] = turn.set
        try:
            asked_at = time.monotonic()
            while not holder.acquired(holder.take(), asked_at):
                while not (turn.is_set() or holder.must_ask_again()):
                    turn.wait(POLL_S)
                turn.clear()
                asked_at = time.monotonic()
        except BaseException:
            _leave_now(holder)
            self._use_by_thread.release()
            raise
        finally:
            del self._shared.turns[holder.owner]
        self._released = threading.Event()
        renewing = threading.Thread(
            target=self._renew_in_thread, args=(holder, self._released), name=f"lock-{self.name}", daemon=True
        )
        renewing.start()
        return self

    def _renew_in_thread(self, holder: Holder, released: threading.Event) -> None:
        renewed = holder.held_since
        while time.monotonic() - renewed < self._ttl_s:
            if released.wait(self._ttl_s / RENEWALS):
                return
            begun = time.monotonic()
            try:
                if not holder.is_still_holder(holder.renew()):
                    break
                renewed = begun
            except RaftError:
                continue
            if released.is_set():
                break  # the renewal may have taken the lock again
        holder.is_held = False
        _leave_now(holder)

    def __exit__(self, *_: object) -> None:
        """Release the lock. Without asyncio, a holder that has lost the lock is not interrupted:
        check `is_held`, and use the token.
        """
        self._released.set()
        try:
            if self._holder.is_held:
                self._holder.is_held = False
                _leave_now(self._holder)
        finally:
            self._use_by_thread.release()


async def _leave(holder: Holder) -> None:
    with contextlib.suppress(RaftError):  # the lock, or the place in the queue, expires then
        await holder.leave()


def _leave_now(holder: Holder) -> None:
    with contextlib.suppress(RaftError):  # as above
        holder.leave()
