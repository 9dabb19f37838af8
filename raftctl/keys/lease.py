"""An expiring key that one process writes, renews and deletes, as the base of locks and registrations.

A reply may be lost at each step. The write and the deletion are repeated with the same idempotency key, so they take effect
once. A renewal is simply repeated, and counts only from the sending of an attempt that was confirmed. A revision means
nothing in another cluster, so a request that names the revision also names the cluster.
"""

from __future__ import annotations

import math
import os
import time
from collections import deque
from collections.abc import Coroutine
from contextlib import nullcontext
from dataclasses import dataclass, field
from typing import Any, Final

from raftctl.client.transport import no_answer
from raftctl.errors import CtlError
from raftctl.keys.driver import Event, Task
from raftctl.keys.retries import Call
from raftctl.keys.slots import acquire_slot
from raftctl.keys.store import Store
from raftctl.keys.values import as_text
from raftctl.text import printable

RETRY_AFTER_S: Final = 0.2
RELEASE_WITHIN_S: Final = 5.0
LOOK_EVERY_S: Final = 0.5
"""The longest sleep before a deadline. A sleep does not count the time in which the machine is suspended."""
_RENEWALS_PER_TTL: Final = 5
_PATIENCE_MIN_S: Final = 0.5
_ATTEMPTS_AT_ONCE: Final = 8
_CLOCK: Final = getattr(time, "CLOCK_BOOTTIME", time.CLOCK_MONOTONIC)


def now() -> float:
    """Return the time on the clock of leases, which counts a suspend. The guard of `raftctl lock` reads the same clock."""
    return time.clock_gettime(_CLOCK)


@dataclass
class _Renewal:
    """What the overlapping attempts of one renewal share.

    Attributes:
        news: Is set by any verdict, and by the failure of the latest attempt.
        verdicts: When each confirmed attempt was sent, or None for an attempt that has found the key gone.
    """

    revision: int
    news: Event
    verdicts: list[float | None] = field(default_factory=list)


class Lease:
    """One use of an expiring key, from its first write to its release.

    Attributes:
        name: The key, for messages.
        begun_at: When this use began, on the clock of `now`.
        revision: The revision of the key, for as long as it may be ours.
        renewed_at: When the last confirmed renewal was sent, on the clock of `now`.
        failure: The error of the last renewal, if that has failed.
    """

    def __init__(self, store: Store, key: bytes, value: bytes, ttl_s: float, *, is_exclusive: bool) -> None:
        self._store = store
        self._driver = store.driver
        self._key = key
        self._value = value
        self._is_exclusive = is_exclusive
        self.name = printable(as_text(key))
        self.ttl_s = ttl_s
        self.begun_at = now()
        self.revision: int | None = None
        self.renewed_at = -math.inf
        self.failure: CtlError | None = None
        self._renew_every_s = ttl_s / _RENEWALS_PER_TTL
        self._patience_s = min(store.attempt_s, max(self._renew_every_s, _PATIENCE_MIN_S))
        """How long a node may be silent before another is asked."""
        self._cluster = store.cluster
        self._writing: Call | None = None
        """A write that has no verdict yet."""
        self._deleting = Call(RELEASE_WITHIN_S, self._patience_s, names_timeout=False)
        self._tasks: list[Task] = []
        self._is_stopped = False
        self._pid = os.getpid()

    @property
    def is_inherited(self) -> bool:
        """Whether this is a copy in a forked child, which has no claim to the key."""
        return os.getpid() != self._pid

    async def _write(self, timeout_s: float, *, needs_slot: bool = False) -> Call:
        """Write the key, or repeat the write that has no verdict. `revision` stays None if another holder has the key."""
        call = self._writing = self._writing or Call(timeout_s, names_timeout=False)
        call.timeout_s = timeout_s
        try:
            async with acquire_slot(self._driver, call) if needs_slot else nullcontext():
                self.revision = await self._store.put(
                    self._key, self._value, call, create=self._is_exclusive, ttl_s=self.ttl_s
                )
        except CtlError as error:
            if error.code != "precondition_failed":
                raise
        self._cluster = call.answered_by
        self._writing = None
        return call

    async def _renew(self, revision: int, within_s: float) -> float | None:
        """Renew the key, and return when the confirmed attempt was sent. Return None if the key is gone or changed.

        A silent node may hang, or may only be slow. So its attempt goes on while the next node is asked, and the first
        verdict counts.

        Raises:
            CtlError: The time is over, or a node has given an error that waiting does not cure.
        """
        driver = self._driver
        renewal = _Renewal(revision, driver.event())
        attempts: deque[Task] = deque()
        limit_s = _ATTEMPTS_AT_ONCE * self._patience_s
        ends_at = driver.now() + within_s
        try:
            while not renewal.verdicts:
                begun = driver.now()
                call = self._store.call(limit_s, attempt_s=limit_s, cluster=self._cluster, once=True)
                attempt = self._attempt(renewal, call, renewal.news)
                try:
                    attempts.append(driver.spawn(attempt, f"renewal-{self.name}"))
                except RuntimeError:  # no thread can be started, as at a limit on tasks, so attempts cannot overlap
                    call.timeout_s = self._patience_s
                    await attempt
                wait_s = max(min(self._patience_s, ends_at - begun), RETRY_AFTER_S)
                if await renewal.news.wait(wait_s):
                    if attempts:
                        attempts.pop().cancel()
                else:
                    self.failure = CtlError("timed_out", f"{call.endpoint}: {no_answer(wait_s)}")
                    self._store.avoid(call.endpoint)
                    if len(attempts) > _ATTEMPTS_AT_ONCE:
                        attempts.popleft().cancel()
                renewal.news = driver.event()
                if not renewal.verdicts and (failure := self.failure) is not None:
                    if failure.meaning.is_lasting or driver.now() >= ends_at:
                        raise failure
                    await driver.sleep(begun + RETRY_AFTER_S - driver.now())
        finally:
            for task in attempts:
                task.cancel()
        self.failure = None
        return renewal.verdicts[0]

    async def _attempt(self, renewal: _Renewal, call: Call, failed: Event) -> None:
        sent_at = now()
        try:
            await self._store.renew(self._key, call, revision=renewal.revision, ttl_s=self.ttl_s)
        except CtlError as error:
            if error.code != "precondition_failed":
                self.failure = error
                failed.set()
                return
            renewal.verdicts.append(None)
        else:
            renewal.verdicts.append(sent_at)
        renewal.news.set()

    async def _sleep_until(self, due_at: float) -> None:
        while not self._is_stopped and (left_s := due_at - now()) > 0:
            await self._driver.sleep(min(left_s, LOOK_EVERY_S))

    def _spawn(self, work: Coroutine[Any, Any, None], what: str) -> None:
        self._tasks.append(self._driver.spawn(work, f"{what}-{self.name}"))

    def stop(self) -> None:
        """End the work in the background, without waiting for it."""
        self._is_stopped = True
        for task in self._tasks:
            task.cancel()

    async def release(self) -> bool:
        """Delete the key if it is still ours, even if the caller is cancelled. Return False if it was found gone.

        Call it after any end of any step. It may be repeated.

        Raises:
            CtlError: The key may remain until it expires.
        """
        if self.is_inherited:
            return True
        self.stop()
        outcome = await self._driver.shielded(self._delete())
        if isinstance(outcome, CtlError):
            raise outcome
        return outcome

    async def _delete(self) -> bool | CtlError:
        """Return an error instead of raising it, because a caller that was cancelled would never retrieve it."""
        for task in self._tasks:
            await task.stop()
        outcome: bool | CtlError = True
        try:
            if self._writing is not None and (self._writing.may_be_written or self._writing.has_succeeded):
                # A read could overtake the write. After a repetition, a late original is a duplicate without effect.
                await self._write(RELEASE_WITHIN_S)
            if self.revision is not None:
                self._deleting.cluster = self._cluster
                async with acquire_slot(self._driver, self._deleting, "releases"):
                    await self._store.delete(self._key, self._deleting, revision=self.revision)
        except CtlError as error:
            outcome = False if error.code == "precondition_failed" else error
        self._writing = self.revision = None
        return outcome
