"""The lock of `raftctl lock` and of the client: a lease on a key that did not exist.

The key's revision is the fencing token. It is the index of a log entry, so each holder gets a higher one. The lock of
a runbook is another thing, and is in `runbook/lock.py`.

A holder runs two tasks: one renews the key, and one follows it. Neither has to run for the lock to count as lost, because
`is_held` reads the clock. So a request that hangs cannot delay that news.
"""

from __future__ import annotations

import contextlib
import math
import os
import threading
import uuid
from collections.abc import Callable
from typing import Final, NamedTuple

import msgspec

from raftctl.client.unconfirmed_changes import operator_and_host
from raftctl.cluster.lock_holder import LockHolder, holder_in
from raftctl.errors import CtlError, usage
from raftctl.keys import lease
from raftctl.keys.lease import LOOK_EVERY_S, RETRY_AFTER_S, Lease
from raftctl.keys.retries import Call
from raftctl.keys.store import Store

LOCK_TTL_MIN_S: Final = 5.0
"""A shorter ttl would not leave time to renew the lock after an election."""
LOST_AT: Final = 0.7
"""The share of the ttl after which a lock counts as lost. The guard of `raftctl lock` sends SIGTERM at the same time."""
_MAY_EXPIRE_AT: Final = 0.9
"""The share of the ttl after which a missing key may have expired. The rest covers clocks of different speeds."""
_POLL_S: Final = 10.0
"""The length of one long poll. A node that hangs is noticed only after it."""
_RETRY_WAIT_AFTER_S: Final = 1.0
"""The pause of a waiter after an error. It is long, because thousands may wait."""
_FAR_S: Final = 60.0
"""With this much time left, one attempt at each endpoint needs no common limit."""
_FOLLOW_AFTER_S: Final = 0.1
"""A lock that is held more briefly is not followed, which saves a connection. Its release shows any loss."""
_FOLLOW_PAUSE_MAX_S: Final = 3.0


class Holder(NamedTuple):
    """Who has the key of a lock, and whether that is a program which may never give it up."""

    sentence: str
    is_foreign: bool = False


def check_lock_key(key: bytes) -> None:
    """Raise a usage error if a key cannot be a lock."""
    if not key:
        raise usage("the key is empty")
    if key.startswith(b"raftctl/"):
        raise usage("the keys below raftctl/ are raftctl's own, and cannot be locks", "choose another key")


class KeyLock(Lease):
    """One use of a lock: `acquire`, `keep`, and in any case `release`.

    Args:
        answer_s: The time that a request gets even when the wait for the lock is over.

    Attributes:
        token: The fencing token, once the lock is acquired.
        was_broken: Whether the holder has found its key deleted or changed, before the key could have expired.
    """

    def __init__(self, store: Store, key: bytes, ttl_s: float, *, answer_s: float) -> None:
        value = msgspec.json.encode(LockHolder(operator_and_host(), os.getpid(), uuid.uuid4().hex))
        super().__init__(store, key, value, ttl_s, is_exclusive=True)
        self._answer_s = answer_s
        self._has_poll_failed = False
        self.token = 0
        self.was_broken = False
        self._ended = self._driver.event()
        """Is set when the key is found gone, or the lock is given up."""
        self._is_overdue = False
        """Whether a renewal was not confirmed in time. That is final, even if one is confirmed afterwards."""
        self._mutex = threading.RLock()
        """Keeps the tasks from reporting anything after `stop`."""

    # -- taking ------------------------------------------------------------------------------------

    async def acquire(self, wait_s: float, first_answer_s: float, note: Callable[[str], None] | None = None) -> bool:
        """Wait until the lock is ours, and has just been renewed. Return False if it is still held after `wait_s`.

        Args:
            first_answer_s: When to give up an unlimited wait, unless the cluster has said that the lock is held.
            note: Gets each reason for the wait once.

        Raises:
            CtlError: An error that waiting does not cure, or the last error when the time is over.
        """
        clock = self._driver.now
        ends_at = clock() + wait_s
        gives_up_at = clock() + first_answer_s if wait_s == math.inf else ends_at
        is_waiting = False
        may_be_free = True
        noted: set[str] = set()
        while True:
            try:
                if may_be_free and await self._take(gives_up_at):
                    return True
                may_be_free = False
                if clock() >= ends_at:
                    return False
                if not is_waiting:
                    is_waiting = True
                    gives_up_at = ends_at
                    if note is not None:
                        note(f"{(await self.find_holder()).sentence}; waiting")
                may_be_free = await self._wait_for_deletion(ends_at)
            except CtlError as error:
                is_unconfirmed = error is self.failure
                may_be_restored = is_unconfirmed and error.code == "other_cluster"
                if (error.meaning.is_lasting and not may_be_restored) or clock() >= gives_up_at:
                    raise
                if note is not None and (is_unconfirmed or error.code == "no_space") and error.code not in noted:
                    noted.add(error.code)
                    what = f"the lock {self.name} was taken, but could not be renewed: " if is_unconfirmed else ""
                    note(f"{what}{error.message}; retrying")
                await self._driver.sleep(min(_RETRY_WAIT_AFTER_S if is_waiting else RETRY_AFTER_S, gives_up_at - clock()))

    def _time_until(self, due_at: float) -> float:
        return max(due_at - self._driver.now(), self._answer_s)

    async def _take(self, gives_up_at: float) -> bool:
        """Create the key, and renew it. The renewal proves that the key has not expired while its reply was under way."""
        while True:
            if self.revision is not None:
                await self._let_go(gives_up_at)
            cluster_before = self._cluster
            creation = await self._write(self._time_until(gives_up_at), needs_slot=True)
            if self.revision is None:
                return False
            # A duplicate may have come back with a backup, and the old cluster may have given higher tokens since.
            if not creation.is_duplicate or self._cluster == cluster_before:
                return await self._confirm(self.revision, gives_up_at)

    async def _confirm(self, revision: int, gives_up_at: float) -> bool:
        """Renew a new key. Return False if it is gone.

        A renewal may take effect without being confirmed, so endless attempts would keep the lock from everyone. And
        a holder needs the time for two renewals, because the second must be confirmed while the first counts.
        """
        while True:
            sent_at = await self._renew(revision, min(LOST_AT * self.ttl_s / 2, self._time_until(gives_up_at)))
            if sent_at is None:
                self.revision = None
                return False
            if lease.now() < sent_at + LOST_AT * self.ttl_s:  # else this process was paused meanwhile
                self.renewed_at = sent_at
                self.token = revision
                return True

    async def _let_go(self, gives_up_at: float) -> None:
        """Delete a key that gave us no lock, in whichever cluster has it, and give the other waiters a head start."""
        reading = Call(self._time_until(gives_up_at), names_timeout=False)
        found = await self._store.get(self._key, reading)
        if found is not None and found.value == self._value:
            deleting = Call(self._time_until(gives_up_at), cluster=reading.answered_by, names_timeout=False)
            try:
                await self._store.delete(self._key, deleting, revision=found.revision)
            except CtlError as error:
                if error.code != "precondition_failed":
                    raise
        self.revision = None
        await self._driver.sleep(RETRY_AFTER_S)

    async def _wait_for_deletion(self, ends_at: float) -> bool:
        """Make one long poll, and return whether the key is absent.

        A failed poll is followed by a plain read, which a node answers even if it has no room for more polls.
        """
        begun = self._driver.now()
        left_s = max(ends_at - begun, 0.0)
        call = Call(0.0 if left_s > _FAR_S else self._answer_s, names_timeout=False)
        wait_s = 0.0 if self._has_poll_failed else min(_POLL_S, left_s)
        self._has_poll_failed = False
        try:
            if await self._store.wait_for_change(self._key, call, revision=None, wait_s=wait_s):
                return True
        except CtlError:
            self._has_poll_failed = wait_s > 0
            raise
        pause_s = _RETRY_WAIT_AFTER_S if call.errors else RETRY_AFTER_S
        await self._driver.sleep(min(begun + pause_s, ends_at) - self._driver.now())  # a poll may end early
        return False

    async def find_holder(self) -> Holder:
        """Say who holds the lock, as far as one read can tell. The value of another program's key is never shown."""
        found = None
        with contextlib.suppress(CtlError):
            found = await self._store.get(self._key, self._store.call(self._answer_s, once=True))
        if found is None:
            return Holder(f"the lock {self.name} is held")
        holder = holder_in(found.value)
        if holder is None:
            return Holder(
                f"the key {self.name} exists, but another program wrote it, perhaps without a ttl", is_foreign=True
            )
        return Holder(f"the lock {self.name} is held by {holder}")

    # -- holding -----------------------------------------------------------------------------------

    @property
    def is_held(self) -> bool:
        if not self.token or self.is_inherited:
            return False
        if self._left_s <= 0:
            self._is_overdue = True
        return not (self._is_overdue or self._ended.is_set())

    @property
    def overdue_at(self) -> float:
        """When the lock counts as lost unless it is renewed, on the clock of `lease.now`."""
        return self.renewed_at + LOST_AT * self.ttl_s

    @property
    def _left_s(self) -> float:
        return self.overdue_at - lease.now()

    def _may_have_expired(self) -> bool:
        return lease.now() >= self.renewed_at + _MAY_EXPIRE_AT * self.ttl_s

    async def wait_lost(self, timeout_s: float = math.inf) -> bool:
        """Return True as soon as the lock is no longer held, or False after the timeout."""
        ends_at = lease.now() + timeout_s
        while self.is_held and (left_s := ends_at - lease.now()) > 0:
            await self._ended.wait(min(left_s, self._left_s, LOOK_EVERY_S))
        return not self.is_held

    def keep(
        self, on_renewed: Callable[[float], None] = lambda _sent_at: None, on_gone: Callable[[], None] = lambda: None
    ) -> None:
        """Renew and follow the key in the background. The callbacks run there, and never after `stop` has returned."""
        self._spawn(self._keep_renewing(on_renewed, on_gone), "renew")
        self._spawn(self._follow(on_gone), "follow")

    async def _keep_renewing(self, on_renewed: Callable[[float], None], on_gone: Callable[[], None]) -> None:
        """No error ends the attempts, because another node may answer differently, or a credential may be replaced."""
        await self._sleep_until(self.renewed_at + self._renew_every_s)
        while self.is_held:
            try:
                sent_at = await self._renew(self.token, self._left_s)
            except CtlError:
                await self._driver.sleep(RETRY_AFTER_S)
                continue
            if sent_at is None:
                self._note_gone(on_gone)
                return
            with self._mutex:
                if self.is_held:
                    self.renewed_at = sent_at
                    on_renewed(sent_at)
            await self._sleep_until(self.renewed_at + self._renew_every_s)

    async def _follow(self, on_gone: Callable[[], None]) -> None:
        """Poll the key, to learn of a loss before the next renewal. A poll that fails says nothing about the key."""
        await self._driver.sleep(_FOLLOW_AFTER_S)
        store = self._store.apart()
        pause_s = RETRY_AFTER_S
        try:
            while self.is_held:
                begun = lease.now()
                with contextlib.suppress(CtlError):
                    call = store.call(0.0, cluster=self._cluster, once=True)
                    if await store.wait_for_change(self._key, call, revision=self.token, wait_s=_POLL_S):
                        self._note_gone(on_gone)
                        return
                if lease.now() - begun > _FOLLOW_PAUSE_MAX_S:
                    pause_s = RETRY_AFTER_S
                else:
                    await self._driver.sleep(pause_s)
                    pause_s = min(2 * pause_s, _FOLLOW_PAUSE_MAX_S)
        finally:
            store.driver.disconnect()

    def _note_gone(self, on_gone: Callable[[], None]) -> None:
        with self._mutex:
            if not self._ended.is_set():  # after `stop`, the deletion may be our own
                self.revision = None
                self.was_broken = not self._may_have_expired()
                self._ended.set()
                on_gone()

    # -- releasing ---------------------------------------------------------------------------------

    def stop(self) -> None:
        with self._mutex:
            self._ended.set()
        super().stop()

    async def release(self) -> bool:
        """A missing key sets `was_broken`, unless the key may have expired, or an earlier attempt may have deleted it."""
        if await super().release():
            return True
        self.was_broken = not self._deleting.may_be_written and not self._may_have_expired()
        return False
