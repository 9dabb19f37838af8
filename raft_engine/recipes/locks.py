"""A lock that all processes of a cluster share, for `async with`, or for `with` without asyncio.

Callers get the lock in the order in which they asked. The lock expires when its holder has not
renewed it for `ttl_s`. The holder counts that time from when it sent its request, and a node counts
from when it applied the request. So the lock expires for the holder first, and the clocks need not
agree.

The cluster keeps a *queue* of the waiters for each lock. Within one process, the waiters also form a
*line* (waiting.py), and only the first in the line watches the cluster. The waiters of a line share one
lease on their places in the queue, which that first waiter renews. So the waiters of dead processes all
disappear after one `ttl_s`, not one after the other.

**Hand-over.** A release makes the next waiter the holder, and the lease on its place becomes the lease
on the lock. The waiter learns of this *grant* from its watch, and writes nothing. The lock must again
expire for the holder first.

A lease begins when a node applies the log entry that creates or renews it, and is identified by the
index of that entry. The waiter does not know when that happened, so it counts the lease from a moment
that is certainly earlier. It knows two such moments, and uses the later one:

1. The moment at which it first sent the request that put it into the queue. That request renewed the
   lease, so the granted lease is no older. This also holds if the request was retried.
2. The moment at which a waiter of its line sent a read that did not see the lease yet. For example, if a
   read saw no lease of this lock beyond entry 40, the lease of entry 41 began after that read was sent.

These rules keep the hand-over safe:

- The waiter never counts from a later renewal of the places. That renewal may have failed, or may have
  been applied after the grant, and the granted lease would then be an older one.
- Each request of a watch begins with a linearizable read. So a follower that lags can deliver a
  grant late, but cannot show a state from before the request.
- Both moments are on the waiter's clock. A new leader knows only lower bounds of ages (leases.py),
  and neither `now_ms` nor `reset_time` affects an age.
- A grant is used only if its lease is *fresh*, which means that it has just begun. A holder that blocks
  its own renewals needs nearly the whole `ttl_s`. If the lease is older, the waiter asks for the lock
  again, which starts a new lease or puts the waiter back into the queue. That covers a paused waiter,
  and a grant that expired before it was read.
- A cancelled waiter never believes that it holds the lock, and its release passes the grant on.

A holder that was suspended may not know that its lock has expired. `token` grows with each holder,
so that the systems which the lock protects can refuse a former holder. Source: Gray and Cheriton
1989 (leases); Kleppmann 2016, "How to do distributed locking" (fencing tokens).
"""

from __future__ import annotations

import asyncio
import contextlib
import logging
import math
import os
import secrets
import socket
import sys
import threading
import time
from collections import deque
from collections.abc import Callable
from typing import Any, Final, NamedTuple, Self, cast

from raft_engine.api.call_style import AWAITED, BLOCKING, Signal, Style
from raft_engine.common.system.forks import PerProcess
from raft_engine.errors import LockBusy, LockLost, OutcomeUnknown, RaftError, Refused
from raft_engine.recipes.calling.leaving import ENDING, UNRELEASED, withdraw
from raft_engine.recipes.calling.waiting import RETRY_S, Place, Watch, Watcher, deadline_after, ttl_in_ms
from raft_engine.recipes.definition.styles import Recipe, styled
from raft_engine.recipes.shared_state import Grant, LockInfo, LockState, SharedState, Turn, process_of
from raft_engine.runtime.ticker import now_ms

RENEWALS: Final = 4
"""The number of renewals within the time after which the lock expires."""
FRESH_SHARE = 0.05
FRESH_MAX_S = 0.5
"""A lease is fresh for this share of its time to live, and at most for this time."""
LATE_GRANTS_MAX: Final = 3
"""`acquire` gives up when the lock has expired this many times before the grant arrived."""
READS_GRANTS: Final = "g"
"""The last letter of an owner's name. A member of 0.9.0 reports a `Grant` only to such an owner."""
_ABANDONED: Final[deque[str]] = deque(maxlen=4096)
"""The latest owners that failed to leave a lock or its queue. Such an owner keeps its place, because
the other waiters of its process renew the shared lease. When the lock is passed to it, the first waiter
in the line finds it here, and repeats the release.
"""
_NO_LEASE: Final = 0
"""Takes the place of the index of an expired lease, if the caller has seen none expire."""
_QUEUED: Final = 0
"""Takes the place of the fencing token, if the caller has to wait for the lock."""
_INTERRUPTS: Final = (KeyboardInterrupt, SystemExit, asyncio.CancelledError)
_PROCESS: Final = PerProcess(lambda: f"{socket.gethostname().partition('.')[0]}-{os.getpid()}-{secrets.token_hex(4)}")

logger = logging.getLogger("raft_engine.recipes")


class _FreshGrant(NamedTuple):
    """A wait has ended with the lock, whose lease counts from the time `lease_from`."""

    token: int
    lease_from: float


class _AskAgain(NamedTuple):
    """A wait has ended without the lock. `expired_lease` is the index of the holder's lease, if that has expired."""

    expired_lease: int = _NO_LEASE


class Holder:
    """One use of a lock, from the first request to the release, with or without asyncio."""

    def __init__(self, shared: SharedState, name: str, ttl_ms: int) -> None:
        self.owner = f"{_PROCESS.get()}.{secrets.token_hex(8)}{READS_GRANTS}"
        """The name of this use in the cluster."""
        self.token = 0
        self.held_until = 0.0
        self.is_over = False
        """Whether this use has ended: it has begun to leave, or it never got into the queue."""
        self.was_replaced = False
        """Whether a renewal has found that the lock has another owner or another token."""
        self.client: Watcher = shared.raft_client
        self.thread = threading.current_thread()
        self._decision = threading.Lock()
        """Decides a race between `acquire`, which gives the lock to the caller, and `dismiss`, which
        a shutdown calls from another thread. The first to take this mutex wins. It is never released.
        """
        self._shared = shared
        self._style = self.client.style
        self.name = name
        self._ttl_ms = ttl_ms

    def now(self) -> float:
        """Return the time on which `held_until` is counted, which goes on while the machine is
        suspended. A class in memory has a clock of its own.
        """
        own_clock: Callable[[], float] | None = getattr(self._shared.raft_client, "lease_time", None)
        return now_ms() / 1000 if own_clock is None else own_clock()

    @property
    def is_inherited(self) -> bool:
        """Whether this is a copy in a forked child, which has no claim to the lock."""
        return process_of(self.owner) != _PROCESS.get()

    @property
    def is_held(self) -> bool:
        return not (self.is_over or self.is_inherited) and self.now() < self.held_until

    async def acquire(self, deadline: float) -> bool:
        """Return whether the lock was taken before `deadline`. If not, leave the lock's queue.

        There are three ways to leave, which differ in how long the caller waits for the cluster:

        - `release` waits for the answer. It is used at the deadline, and after `dismiss`.
        - `withdraw` waits briefly. It is used if the caller is interrupted, or gets an error other than a refusal.
        - `leave_later` does not wait. It is used if the cluster is silent or refuses requests.
        """
        UNRELEASED.add(self)
        try:
            with Place((id(self._shared), "lock", self.name, self._ttl_ms), self._style, self.owner) as place:
                has_lock = await self._ask_and_wait(place, deadline)
                if has_lock and self._decision.acquire(blocking=False):  # this fails if `dismiss` came first
                    place.line.holder = self.owner
                    return True
        except GeneratorExit:  # the caller's event loop has ended
            raise
        except BaseException as error:
            if self.is_over:  # no request was carried out, so there is nothing to leave
                UNRELEASED.discard(self)
            elif isinstance(error, Refused):
                self.leave_later()
            else:
                await withdraw(self)
            raise
        # The deadline has passed, or a shutdown has dismissed the caller.
        await self.release()
        if self._is_dismissed:
            await self._until_stopped(deadline)
        return False

    def dismiss(self) -> bool:
        """Keep the caller from getting the lock, from any thread. Return False if it is too late."""
        return self._decision.acquire(blocking=False)

    @property
    def _is_dismissed(self) -> bool:
        return self._decision.locked()

    async def _until_stopped(self, deadline: float) -> None:
        """Wait outside the queue, until the member raises `Stopped` or the process is gone."""
        watch = self._shared.raft_watch_lock(self.name, self.owner)
        while time.monotonic() < deadline:
            await watch.next(deadline)

    async def _ask_and_wait(self, place: Place, deadline: float) -> bool:
        """Ask for the lock and wait in its queue, in turns. Return False at the deadline, or after `dismiss`."""
        expired_lease = _NO_LEASE  # the holder's lease, if the latest wait has seen it expire
        is_first_request = True
        answers_with_token = 0
        while not self._is_dismissed:
            asked_at = time.monotonic()  # the clock of deadlines and of `Place.renewed_at`
            lease_from = self.now()  # the same moment on the clock of leases
            try:
                token = await self._ask(expired_lease)
            except RaftError as error:
                if not self._note_failed_request(error, deadline, is_first_request=is_first_request):
                    raise
                await self._style.sleep(RETRY_S)
                continue
            is_first_request = False

            if token == _QUEUED:
                place.renewed_at = asked_at
                outcome = await self._wait_in_queue(place, deadline, queued_at=lease_from)
                if outcome is None:  # the deadline has passed
                    return False
                if isinstance(outcome, _AskAgain):
                    expired_lease = outcome.expired_lease
                    continue
                self._hold(outcome.token, outcome.lease_from)
                expired_lease = _NO_LEASE
            else:
                self._hold(token, lease_from)
                answers_with_token += 1

            if self.is_held:
                return True
            # The lease has already run out, because the answer was slow or this process was paused.
            if answers_with_token == LATE_GRANTS_MAX:
                raise LockLost(f"the lock {self.name!r} expires before the cluster answers; give it a longer ttl_s")
        return False

    def _note_failed_request(self, error: RaftError, deadline: float, *, is_first_request: bool) -> bool:
        """Set `is_over` after a failed request for the lock. Return whether to repeat the request."""
        if is_first_request:
            may_be_queued = isinstance(error, OutcomeUnknown)
            self.is_over = not may_be_queued
            return False
        # The caller may have a place to keep, so a refused request is repeated until the deadline.
        self.is_over = False
        return isinstance(error, Refused) and time.monotonic() < deadline

    def _hold(self, token: int, lease_from: float) -> None:
        self.token = token
        self.held_until = lease_from + self._ttl_ms / 1000

    async def _ask(self, expired_lease: int) -> int:
        """Take the lock or join its queue. Return the fencing token, or `_QUEUED`."""
        if expired_lease != _NO_LEASE:
            # Replace the expired holder in a separate entry. A lease is identified by its index,
            # so the next holder's lease and the lease on this place need different entries.
            await self._style.result(self._shared.lock_queue(self.name, self.owner, self._ttl_ms, expired_lease))
        return int(await self._style.result(self._shared._lock_wait(self.name, self.owner, self._ttl_ms, _NO_LEASE)))

    async def _wait_in_queue(self, place: Place, deadline: float, queued_at: float) -> _FreshGrant | _AskAgain | None:
        """Wait until the lock is granted, or until there is a reason to ask again. Return None at the deadline.

        The first waiter in the line watches the lock and renews the places. Any other waiter sleeps
        until it is woken or its deadline has come, and then reads the lock once. So no wait ends
        without an answer, and an outage does not pass for a busy lock.

        Args:
            queued_at: When the request that joined the queue was sent, on the clock of `now`.
        """
        is_overdue = not place.is_first and not await place.signal.wait(deadline - time.monotonic())
        watch = self._shared.raft_watch_lock(self.name, self.owner, place.line.holder)
        while True:
            next_renewal_at = await self._renew_places_if_due(place, deadline)
            read_at = self.now()
            reply = await self._read_turn(watch, place, next_renewal_at, deadline)
            if not isinstance(reply, Turn):
                return await self._receive_grant(reply, place, queued_at, read_at)
            if reply.must_ask:
                return _AskAgain(reply.expired)
            if not place.is_first:  # it has no grant, and only the first in the line may watch
                return None if is_overdue else _AskAgain()
            await self._wake_or_release(place, reply.holder)
            if time.monotonic() >= deadline:
                return None

    async def _renew_places_if_due(self, place: Place, deadline: float) -> float:
        """Renew the places of the line if it is time. Return when this caller must renew them next, which may be never."""
        if not place.is_first:
            return math.inf
        period_s = self._ttl_ms / 1000 / RENEWALS
        due_at = place.renewed_at + period_s
        if due_at <= time.monotonic() < deadline:
            place.renewed_at = time.monotonic()
            await self._renew_places(self.owner)
        return place.renewed_at + period_s

    async def _read_turn(self, watch: Watch, place: Place, next_renewal_at: float, deadline: float) -> Grant | Turn:
        """Read the lock. The first waiter in the line waits for a change, until the deadline or its next renewal."""
        if place.is_first and time.monotonic() < deadline:
            until = min(deadline, next_renewal_at)
            reading = watch.next(until)
        else:
            reading = watch.now()
        try:
            reply: Grant | Turn | str = await reading
        except Refused:
            if time.monotonic() >= deadline:
                raise
            return Turn(must_ask=False)
        if isinstance(reply, str):  # the short form in which `SharedState._lock_turn` says "go on waiting"
            return Turn(must_ask=False, holder=reply)
        return reply

    async def _wake_or_release(self, place: Place, holder: str) -> None:
        """Wake the waiter of this process that has become the holder, or release the lock if that waiter is gone."""
        place.wake(holder)
        if holder in _ABANDONED:
            with contextlib.suppress(Refused):
                await self._style.result(self._shared.lock_release(self.name, holder))

    async def _receive_grant(self, grant: Grant, place: Place, queued_at: float, read_at: float) -> _FreshGrant | _AskAgain:
        """Return a grant that is fresh. After an older one, try to renew the lease of the waiters behind this caller.

        Args:
            grant: The fencing token, the index of the granted lease, and the newest index that the read has seen.
            queued_at: When the request that joined the queue was sent.
            read_at: When the read that returned the grant was sent.
        """
        token, lease_index, newest_index = grant
        lease_from = _earliest_start_of_lease(lease_index, place, queued_at)
        if self.now() - lease_from < self._fresh_s:
            return _FreshGrant(token, lease_from)
        await self._renew_for_line(place, newest_index, read_at)
        return _AskAgain()

    @property
    def _fresh_s(self) -> float:
        """How long a lease is fresh."""
        return min(self._ttl_ms / 1000 * FRESH_SHARE, FRESH_MAX_S)

    async def _renew_for_line(self, place: Place, newest_index: int, read_at: float) -> None:
        """Give the other waiters in the line a new lease, so that their grants can be fresh.

        They will count it from `read_at`, because that read saw no lease beyond `newest_index`.
        """
        if self.now() - read_at >= self._fresh_s / 2:  # the new lease would not stay fresh for long enough
            return
        last_waiter = place.last_name()
        if last_waiter == self.owner:  # nobody waits behind this caller
            return
        place.line.last_read = newest_index, read_at
        await self._renew_places(str(last_waiter))

    async def _renew_places(self, waiter: str) -> None:
        """Renew the places of this process, if `waiter` still has one."""
        with contextlib.suppress(Refused):  # the watch reports whether the place in the queue was lost
            await self._style.result(self._shared._lock_stay(self.name, waiter, self._ttl_ms))

    async def keep(self, released: Signal) -> None:
        """Renew the lock until it is released or lost. After a loss, leave the lock."""
        ttl_s = self._ttl_ms / 1000
        asked_at = self.held_until - ttl_s  # the moment from which the first lease is counted
        while True:
            renew_at = asked_at + ttl_s / RENEWALS
            if await released.wait(renew_at - self.now()):
                return
            if not self.is_held:  # it is too late to ask
                break
            asked_at = self.now()
            try:
                renewal = self._shared.lock_take(self.name, self.owner, self._ttl_ms, _NO_LEASE)
                state: LockState = await self._style.result(renewal)
            except RaftError:  # the lease outlasts a few failed renewals
                continue
            self.was_replaced = (state.owner, state.token) != (self.owner, self.token)
            if self.was_replaced:
                # Leave even a second time. If the renewal was applied after the release, it may have taken the free lock.
                self.leave_later()
                return
            if not self.is_held:  # the answer is too late: the caller may have seen the loss, so it stays a loss
                break
            self.held_until = asked_at + ttl_s
        if not self.is_over:  # the lease has run out, and the holder is not leaving yet
            self.leave_later()

    def leave_later(self) -> None:
        """Leave in the background, because the cluster may not be answering."""
        self.is_over = True
        UNRELEASED.add(self)
        leaving = self.leave()
        try:
            self._style.start(leaving, f"lock-{self.name}")
        except RuntimeError:  # Python starts no thread during the exit, at whose end leaving.py tries again
            leaving.close()

    async def release(self) -> bool:
        """Do what `leave` does, even if the caller is interrupted meanwhile."""
        try:
            return await self.leave()
        except GeneratorExit:  # the caller's event loop has ended
            raise
        except BaseException:
            await withdraw(self)
            raise

    async def leave(self) -> bool:
        """Release the lock, or stop waiting for it.

        Returns:
            False if the cluster had taken the lock away while this holder still relied on it.
        """
        self.is_over = True
        if self.is_inherited:  # under gevent, the parent's renewals and waits go on in a forked child
            return True
        try:
            was_holder = await self._style.result(self._shared.lock_release(self.name, self.owner))
        except RaftError:  # the lock or the place in the queue expires by itself
            _ABANDONED.append(self.owner)
            UNRELEASED.discard(self)
            return True
        UNRELEASED.discard(self)
        was_taken_away = not was_holder and self.now() < self.held_until
        return not was_taken_away


def _earliest_start_of_lease(lease_index: int, place: Place, queued_at: float) -> float:
    """Return the latest moment that is known to precede the start of a granted lease."""
    newest_index_seen, read_at = place.line.last_read  # an earlier read, which `Holder._renew_for_line` has noted
    began_after_read = lease_index > newest_index_seen
    if began_after_read:
        return max(queued_at, read_at)
    return queued_at


class _Interruption:
    """Cancels the current task when its lock is lost, whatever a renewal is waiting for."""

    def __init__(self, holder: Holder, renewing: asyncio.Task[None]) -> None:
        task = asyncio.current_task()
        assert task is not None, "a coroutine runs in a task"
        self._task = task
        self._holder = holder
        self._renewing = renewing
        self._cancelling = task.cancelling()
        """The number of cancellations that the task had pending before it took the lock."""
        self._is_armed = True
        self._has_cancelled = False
        self._timer = self._set_timer()
        renewing.add_done_callback(lambda _: self._cancel_or_wait())

    def _set_timer(self) -> asyncio.TimerHandle:
        return self._task.get_loop().call_later(self._holder.held_until - self._holder.now(), self._cancel_or_wait)

    def _cancel_or_wait(self) -> None:
        """Cancel the task if the lock is lost. Otherwise wait for the end of the renewed lease."""
        self._timer.cancel()
        if not self._is_armed:
            return
        if self._holder.is_held:
            self._timer = self._set_timer()
        else:
            self._has_cancelled = self._task.cancel()
            self._is_armed = False

    def end(self) -> bool:
        """Stop watching and renewing the lock. Return whether the loss of the lock was the task's
        only cancellation.
        """
        self._is_armed = False
        self._timer.cancel()
        self._renewing.cancel()
        return self._has_cancelled and self._task.uncancel() <= self._cancelling


class SharedLock[Owner = Any](Recipe[Owner]):
    """A lock for the whole cluster, created by `Shared.lock`.

    Several tasks or threads may use the same object, and each waits for its turn. The lock is not
    reentrant.

    With asyncio, a holder that loses the lock is interrupted with `LockLost`. Without asyncio
    nothing interrupts the holder, which must check `is_held`. In both styles, leaving the block of
    a lost lock raises `LockLost`, unless the block has already raised another exception.
    """

    _holder: Holder | None = None

    def __init__(self, shared: SharedState, name: str, ttl_s: float, wait_s: float | None = None) -> None:
        deadline_after(wait_s)  # only to refuse an invalid `wait_s` at once
        self.name = name
        self._shared = shared
        self._ttl_ms = ttl_in_ms(ttl_s)
        self._wait_s = wait_s
        self._line_key = object()
        """The key of the line in which the tasks or threads that share this object take turns. With
        `self` as the key, the line would keep a forgotten lock from being garbage-collected.
        """
        self._place_in_line: Place
        """The holder's place at the front of that line, which it leaves at the release."""
        self._released: Signal
        """Is set at the release, and ends the renewals."""
        self._interruption: _Interruption | None = None
        self._is_entered = False

    def __del__(self) -> None:
        """Report a forgotten lock. It stays held, because the work that it protects may go on."""
        if not sys.is_finalizing() and self.is_held:
            logger.warning("the lock %r was dropped without release(); it is held until revoke() or exit", self.name)

    @property
    def token(self) -> int:
        """The fencing token while the lock is held. It grows with each holder."""
        return 0 if self._holder is None else self._holder.token

    @property
    def is_held(self) -> bool:
        """Whether the lock was taken or renewed less than `ttl_s` ago, and not released."""
        return self._holder is not None and self._holder.is_held

    @styled
    def acquire(self) -> bool:
        """Take the lock without a `with` block. The lock is renewed until `release` or the end of
        the program, and nothing interrupts the holder.

        Returns:
            False if the lock did not become free within `wait_s`.

        Raises:
            ForwardToLeader: The cluster does not answer, so the lock may not be busy.
        """
        style = self._shared.raft_client.style
        return cast("bool", style.run(self._acquire(style)))

    @styled
    def release(self) -> None:
        """Release the lock that `acquire` has taken.

        Raises:
            LockLost: The lock had expired or was revoked, so another process may have held it.
            RuntimeError: This object has not taken the lock.
        """
        return cast("None", self._shared.raft_client.style.run(self._release(None)))

    @styled
    def inspect(self) -> LockInfo:
        """Return the holder and the waiters of the lock, from all processes."""
        return self._shared._lock_info(self.name)

    @styled
    def revoke(self) -> bool:
        """Take the lock from its holder, and pass it to the next waiter.

        The holder learns of this at its next renewal, within a quarter of its `ttl_s`. Until then two
        processes may both believe that they hold the lock, and only the fencing token tells them apart.

        Returns:
            Whether the lock had a holder.
        """
        return self._shared._lock_revoke(self.name)

    async def _acquire(self, style: Style, *, interrupts: bool = False) -> bool:
        """Wait for the other users of this object, then for the lock itself, and start to renew it.

        Args:
            interrupts: Whether a loss of the lock cancels the caller's task.
        """
        if self._shared.raft_is_inside:
            raise RuntimeError(f"a command or query cannot wait for the lock {self.name!r}")
        if self._shared.raft_client.style is not style:
            right = "`with`, because its calls block" if style is AWAITED else "`async with`, because its calls are awaited"
            raise TypeError(f"use the lock {self.name!r} with {right}")
        deadline = deadline_after(self._wait_s)
        holder = Holder(self._shared, self.name, self._ttl_ms)
        with contextlib.ExitStack() as on_failure:
            place = on_failure.enter_context(Place(self._line_key, style))
            if not await place.until_first(deadline):
                if not self.is_held:  # the user in front still waits too, and the reason may be an outage
                    await self._shared.raft_watch_lock(self.name, holder.owner).now()
                return False
            if not await holder.acquire(deadline):
                return False
            on_failure.pop_all()  # keep the place until `_release`
        self._released = style.signal()
        self._place_in_line = place
        self._holder = holder
        self._is_entered = True
        renewing: Any = style.start(holder.keep(self._released), f"lock-{self.name}")
        self._interruption = _Interruption(holder, renewing) if interrupts else None
        return True

    async def _release(self, leaving_with: type[BaseException] | None) -> None:
        """Release the lock, and raise `LockLost` if it was lost and the caller has to be told.

        Args:
            leaving_with: The type of the exception with which the `with` block ends, if any.
        """
        holder = self._holder
        if holder is None or not self._is_entered:
            raise RuntimeError(f"the lock {self.name!r} is not taken by this object")
        self._is_entered = False
        if holder.is_inherited:  # the lock belongs to the parent process
            return
        if holder.is_over and (ENDING.is_set() or sys.is_finalizing()):  # leaving.py releases the lock at exit
            return
        with self._place_in_line:  # at the end of this block, the next user of this object gets its turn
            was_held = holder.is_held
            was_interrupted = self._interruption is not None and self._interruption.end()
            holder.is_over = True
            self._released.set()
            if was_held and leaving_with in _INTERRUPTS:
                await withdraw(holder)
                return
            if was_held:
                cluster_agrees = await holder.release()
                if cluster_agrees:
                    return
                loss = "was taken away"
            else:
                holder.leave_later()  # the loss is known, so the caller need not wait for the cluster
                loss = "was taken away" if holder.was_replaced else f"was not renewed within {self._ttl_ms / 1000:g} s"

        # `LockLost` replaces no exception but the cancellation that the loss itself has caused.
        if leaving_with is None or (was_interrupted and leaving_with is asyncio.CancelledError):
            raise LockLost(f"the lock {self.name!r} {loss}")

    async def _enter(self, style: Style) -> Self:
        if not await self._acquire(style, interrupts=style is AWAITED):
            raise LockBusy(f"the lock {self.name!r} did not become free within {self._wait_s:g} s")
        return self

    async def __aenter__(self) -> Self:
        return await self._enter(AWAITED)

    async def __aexit__(self, kind: type[BaseException] | None, *_: object) -> None:
        await self._release(kind)

    def __enter__(self) -> Self:
        return BLOCKING.run(self._enter(BLOCKING))

    def __exit__(self, kind: type[BaseException] | None, *_: object) -> None:
        BLOCKING.run(self._release(kind))
