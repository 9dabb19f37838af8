"""A lock that all processes of a cluster share, for `async with`, or for `with` without asyncio.

Holders get it in the order in which they asked. It expires when its holder has not renewed it for
`ttl_s`. The holder counts that time from when it sent its request, and a node from when it applied
it, so the holder's time ends first, and the clocks need not agree.

A holder that was suspended may not know that its lock has expired. So pass `token` to the systems
that the lock protects: it grows with each holder.
Source: Gray and Cheriton 1989 (leases); Kleppmann 2016, "How to do distributed locking" (fencing
tokens).
"""

from __future__ import annotations

import asyncio
import contextlib
import secrets
import time
from typing import Any, Final, Protocol, Self

import msgspec

from raft_engine.api.call_style import AWAITED, BLOCKING, Signal, Style
from raft_engine.common.forks import PerProcess
from raft_engine.errors import OutcomeUnknown, RaftError, Refused
from raft_engine.recipes.replicated import Client, MemberClient
from raft_engine.recipes.waiting import RETRY_S, Place, Watch, deadline_after, ttl_in_ms

RENEWALS: Final = 4
"""The number of renewals within the time after which the lock expires."""
LATE_GRANTS_MAX: Final = 3
"""How often a lock may have expired by the time its holder learns that it has it."""
_PROCESS: Final = PerProcess(lambda: secrets.token_hex(4))


class LockLost(RaftError):
    """The lock could not be renewed in time. Another process may hold it."""


class LockBusy(RaftError):
    """The lock did not become free within `wait_s`."""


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

    def __deepcopy__(self, _memo: object) -> Self:
        """Return this immutable state. It is the result of each renewal, with all waiters."""
        return self


class Turn(msgspec.Struct, frozen=True):
    """What a waiter needs to know. Renewals, and the turns of other processes, do not change it.

    Attributes:
        must_ask: The lock is free, expired or the waiter's, or the waiter has lost its place.
        expired: `changed` of a lock that has expired, else 0.
        holder: The holder, if it is in the waiter's process.
    """

    must_ask: bool
    expired: int = 0
    holder: str = ""


class LockTable(Protocol):
    """The part of `Shared` that a lock uses."""

    @property
    def raft_client(self) -> Client: ...

    @property
    def has_sessions(self) -> bool: ...

    def raft_watch_lock(self, name: str, owner: str) -> Watch: ...

    def lock_take(self, name: str, owner: str, ttl_ms: int, expired: int) -> Any: ...

    def lock_queue(self, name: str, owner: str, ttl_ms: int, expired: int) -> Any: ...

    def lock_release(self, name: str, owner: str) -> Any: ...


def process_of(owner: str) -> str:
    """Return the part of a holder's name that stands for its process."""
    return owner.partition(".")[0]


class Holder:
    """One use of a lock, in either style of calls."""

    def __init__(self, shared: LockTable, name: str, ttl_ms: int) -> None:
        self.owner = f"{_PROCESS.get()}.{secrets.token_hex(8)}"
        self.token = 0
        self.held_until = 0.0
        self.is_over = False
        """Whether the lock was refused, released or found to be lost."""
        self._shared = shared
        self._style = shared.raft_client.style
        self._name = name
        self._ttl_ms = ttl_ms

    @property
    def is_inherited(self) -> bool:
        """Whether this is a copy in a forked child, which has no claim to the lock."""
        return process_of(self.owner) != _PROCESS.get()

    @property
    def is_held(self) -> bool:
        return not (self.is_over or self.is_inherited) and time.monotonic() < self.held_until

    async def acquire(self, deadline: float) -> bool:
        """Return whether the lock was taken before `deadline`. If not, leave its queue."""
        try:
            with Place((id(self._shared), "lock", self._name), self._style, self.owner) as place:
                if await self._acquire(place, deadline):
                    return True
        except GeneratorExit:  # its event loop has ended
            raise
        except BaseException as error:
            if self.is_over:
                raise
            if self._style is BLOCKING and not isinstance(error, Refused):
                await self.leave()  # the program may be about to end
            else:
                self._style.start(self.leave(), f"lock-{self._name}")
            raise
        await self.leave()
        return False

    async def _acquire(self, place: Place, deadline: float) -> bool:
        expired: int | None = 0
        has_asked, late_grants = False, 0
        while expired is not None:
            asked_at = time.monotonic()
            try:
                state: LockState = await self._ask(expired)
            except RaftError as error:
                self.is_over = not (has_asked or isinstance(error, OutcomeUnknown))  # there is no queue to leave
                if not (has_asked and isinstance(error, Refused)) or time.monotonic() >= deadline:
                    raise
                await self._style.sleep(RETRY_S)
                continue
            has_asked = True
            if state.owner != self.owner:
                expired = await self._until_turn(place, deadline)
                continue
            self.token, self.held_until = state.token, asked_at + self._ttl_ms / 1000
            if self.is_held:
                return True
            late_grants += 1
            if late_grants == LATE_GRANTS_MAX:
                raise LockLost(f"the lock {self._name!r} expires before the cluster answers; give it a longer ttl_s")
        return False

    async def _ask(self, expired: int) -> Any:
        """Take the lock, or wait in its queue if all members know queues."""
        client = self._shared.raft_client
        has_queue = (
            self._shared.has_sessions
            or not isinstance(client, MemberClient)
            or await self._style.result(client.all_know_sessions())
        )
        take = self._shared.lock_queue if has_queue else self._shared.lock_take
        return await self._style.result(take(self._name, self.owner, self._ttl_ms, expired))

    async def _until_turn(self, place: Place, deadline: float) -> int | None:
        """Wait for a reason to ask again, and return `Turn.expired`. None: the time is up."""
        if not place.is_first:
            is_woken = await place.signal.wait(deadline - time.monotonic())
            if not place.is_first:
                return 0 if is_woken else None
        watch = self._shared.raft_watch_lock(self._name, self.owner)
        while not (turn := await watch.next(deadline)).must_ask:
            place.wake(turn.holder)
            if time.monotonic() >= deadline:
                return None
        return int(turn.expired)

    async def keep(self, released: Signal) -> None:
        """Renew the lock until it is released or lost."""
        ttl_s = self._ttl_ms / 1000
        asked_at = self.held_until - ttl_s
        while not await released.wait(asked_at + ttl_s / RENEWALS - time.monotonic()):
            if not self.is_held:
                break
            asked_at = time.monotonic()
            try:
                state: LockState = await self._style.result(self._shared.lock_take(self._name, self.owner, self._ttl_ms, 0))
            except RaftError:
                continue
            if (state.owner, state.token) != (self.owner, self.token) or not self.is_held:
                break
            self.held_until = asked_at + ttl_s
        else:
            return
        self.is_over = True
        self._style.start(self.leave(), f"lock-{self._name}")  # a renewal takes a lock that is free by now

    async def leave(self) -> None:
        """Release the lock, or stop waiting for it."""
        self.is_over = True
        with contextlib.suppress(RaftError):  # the lock, or the place in the queue, expires then
            await self._style.result(self._shared.lock_release(self._name, self.owner))


class _Interruption:
    """Cancels the current task when its lock is lost, whatever a renewal is waiting for."""

    def __init__(self, holder: Holder, renewing: asyncio.Task[None]) -> None:
        task = asyncio.current_task()
        assert task is not None, "a coroutine runs in a task"
        self._task, self._holder, self._renewing = task, holder, renewing
        self._cancelling = task.cancelling()
        self._is_armed, self._has_cancelled = True, False
        self._timer = self._set_timer()
        renewing.add_done_callback(lambda _: self._check())

    def _set_timer(self) -> asyncio.TimerHandle:
        return self._task.get_loop().call_later(self._holder.held_until - time.monotonic(), self._check)

    def _check(self) -> None:
        self._timer.cancel()
        if self._is_armed and self._holder.is_held:
            self._timer = self._set_timer()
        elif self._is_armed:
            self._is_armed, self._has_cancelled = False, self._task.cancel()

    def end(self) -> bool:
        """Stop watching and renewing. Return whether this was the task's only cancellation."""
        self._is_armed = False
        self._timer.cancel()
        self._renewing.cancel()
        return self._has_cancelled and self._task.uncancel() <= self._cancelling


class SharedLock:
    """A lock of the whole cluster, created by `Shared.lock`.

    Several tasks or threads may use the same object; each waits for its turn. It is not reentrant.
    With asyncio, a holder that loses the lock is interrupted with `LockLost`. Without, nothing
    interrupts it, and it checks `is_held`.
    """

    def __init__(self, shared: LockTable, name: str, ttl_s: float, wait_s: float | None = None) -> None:
        deadline_after(wait_s)
        self.name = name
        self._shared = shared
        self._ttl_ms = ttl_in_ms(ttl_s)
        self._wait_s = wait_s
        self._holder: Holder | None = None
        self._use: Place
        self._released: Signal
        self._interruption: _Interruption

    @property
    def token(self) -> int:
        """The fencing token while the lock is held. It grows with each holder."""
        return 0 if self._holder is None else self._holder.token

    @property
    def is_held(self) -> bool:
        """Whether the lock was taken or renewed less than `ttl_s` ago, and not released."""
        return self._holder is not None and self._holder.is_held

    async def _acquire(self, style: Style) -> Holder:
        if self._shared.raft_client.style is not style:
            right = "`with`, as its calls block" if style is AWAITED else "`async with`, as it belongs to asyncio"
            raise TypeError(f"use the lock {self.name!r} with {right}")
        deadline = deadline_after(self._wait_s)
        holder = Holder(self._shared, self.name, self._ttl_ms)
        with contextlib.ExitStack() as on_failure:
            use = on_failure.enter_context(Place(self, style))
            if not (await use.until_first(deadline) and await holder.acquire(deadline)):
                raise LockBusy(f"the lock {self.name!r} did not become free within {self._wait_s:g} s")
            on_failure.pop_all()
        self._holder, self._use, self._released = holder, use, style.signal()
        return holder

    async def __aenter__(self) -> Self:
        holder = await self._acquire(AWAITED)
        self._interruption = _Interruption(holder, AWAITED.start(holder.keep(self._released), f"lock-{self.name}"))
        return self

    async def __aexit__(self, kind: type[BaseException] | None, *_: object) -> None:
        assert self._holder is not None, "entered before"
        holder, was_held = self._holder, self._holder.is_held
        if holder.is_inherited:
            return
        with self._use:
            was_interrupted = self._interruption.end()
            holder.is_over = True
            leaving = AWAITED.start(holder.leave(), f"lock-{self.name}")
            if was_held:
                await asyncio.shield(leaving)
            elif was_interrupted and kind is asyncio.CancelledError:
                raise LockLost(f"the lock {self.name!r} was not renewed within {self._ttl_ms / 1000:g} s")

    def __enter__(self) -> Self:
        holder = BLOCKING.run(self._acquire(BLOCKING))
        BLOCKING.start(holder.keep(self._released), f"lock-{self.name}")
        return self

    def __exit__(self, *_: object) -> None:
        assert self._holder is not None, "entered before"
        with self._use:
            if self._holder.is_held:
                self._released.set()
                BLOCKING.run(self._holder.leave())
