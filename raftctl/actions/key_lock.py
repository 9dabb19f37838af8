"""The lock of `raftctl lock`: an expiring key that its holder creates, renews and deletes.

The key's revision is the fencing token. It is the index of a log entry, so each holder gets a higher one. The lock of
a runbook is another thing, and is in `runbook/lock.py`.

A reply may be lost at each step. The creation and the release are repeated with the same request id, so they take effect
once. A renewal is simply repeated, and counts only from the sending of an attempt that was confirmed.
"""

from __future__ import annotations

import os
import uuid
from typing import Final

import msgspec

from raftctl import signals
from raftctl.actions.lock_guard import KILL_AT, now
from raftctl.advice import Advice, Command
from raftctl.client.interface import find_key
from raftctl.client.unconfirmed_changes import operator_and_host
from raftctl.cluster.lock_holder import LockHolder, holder_in
from raftctl.deadline import Deadline
from raftctl.errors import CtlError, or_error
from raftctl.session import Session
from raftctl.text import printable, typed_bytes

RENEWALS_PER_TTL: Final = 5
RETRY_AFTER_S: Final = 0.2
_FIRST_ANSWER_WITHIN_S: Final = 10.0
"""Without `--timeout`, the cluster gets this long to answer, so that a wrong endpoint does not pile up cron jobs."""
_WAIT_S: Final = 10.0
"""The length of one long poll. A node that hangs is noticed only after it."""
_RETRY_WAIT_AFTER_S: Final = 1.0
"""The pause of a waiter after an error. It is long, because thousands may wait."""
_LAST_ANSWER_S: Final = 2.0
"""The time for an answer that is due when `--timeout` expires."""
_RELEASE_WITHIN_S: Final = 5.0


class KeyLock:
    """One lock, as one process takes it.

    Attributes:
        revision: The revision of the key, for as long as it may be ours.
        renewed_at: When the last confirmed renewal was sent, on the guard's clock.
        was_broken: Whether the key was found deleted or changed since that renewal, before it could have expired.
    """

    def __init__(self, session: Session, key: str, ttl_s: float) -> None:
        self._session = session
        self._key = key
        self._raw_key = typed_bytes(key)
        self._ttl_s = ttl_s
        self.revision: int | None = None
        self.renewed_at = 0.0
        self.was_broken = False
        with signals.deferred():
            self._value = msgspec.json.encode(LockHolder(operator_and_host(), os.getpid(), uuid.uuid4().hex))
        self._undecided_creation = ""
        """The request id of a creation that may have taken effect."""
        self._created_in = ""
        """The id of the cluster to which the last creation was first sent."""

    @property
    def renew_every_s(self) -> float:
        return self._ttl_s / RENEWALS_PER_TTL

    # -- taking ------------------------------------------------------------------------------------

    def acquire(self) -> None:
        """Wait until the lock is ours, and has just been renewed.

        Raises:
            CtlError: `locked` if the key still exists at `--timeout`, or the error of a cluster that does not answer.
        """
        session = self._session
        session.engine.use_all_members()
        timeout = Deadline(session.timeout_s)
        retries = timeout if session.has_timeout else Deadline(_FIRST_ANSWER_WITHIN_S)
        is_waiting = False
        is_told_of_space = False
        while True:
            try:
                if self._take(retries):
                    return
                if not is_waiting and timeout.again(every_s=0.0):
                    is_waiting = True
                    retries = timeout
                    session.output.note(f"{self.describe_holder()}; waiting")
                if not self._wait_for_deletion(timeout):
                    break
            except CtlError as error:
                if error.meaning.is_lasting or not retries.again(_RETRY_WAIT_AFTER_S if is_waiting else RETRY_AFTER_S):
                    raise
                if error.code == "no_space" and not is_told_of_space:
                    is_told_of_space = True
                    session.output.note(f"{error.message}; retrying")
        raise self.busy()

    def _take(self, limit: Deadline) -> bool:
        """Create the key, and renew it. The renewal proves that the key has not expired while its reply was under way."""
        if self.revision is None:
            self._session.deadline.begin(max(limit.left_s, _LAST_ANSWER_S))
            self._create()
        if self.revision is None or not self.renew():
            return False
        if self._created_in == self._session.engine.cluster_id:
            return True
        # The key may have come back with a backup, and the old cluster may have given higher tokens since.
        self._delete(str(uuid.uuid4()))
        self.revision = None
        return self._take(limit)

    def _create(self) -> None:
        was_undecided = bool(self._undecided_creation)
        if not was_undecided:
            self._created_in = self._session.engine.cluster_id
        request_id = self._undecided_creation or str(uuid.uuid4())
        self._undecided_creation = request_id
        try:
            reply = self._session.engine.kv_put(
                self._raw_key, self._value, revision=None, create=True, request_id=request_id, ttl_s=self._ttl_s
            )
        except CtlError as error:
            if error.code != "precondition_failed":
                if not was_undecided and not error.outcome_unknown:
                    self._undecided_creation = ""
                raise
        else:
            self.revision = reply.revision
        self._undecided_creation = ""
        self._session.changes.seen()

    def _wait_for_deletion(self, timeout: Deadline) -> bool:
        """Return whether the key was deleted before the timeout."""
        while timeout.again(every_s=0.0):
            self._session.deadline.begin(timeout.left_s + _LAST_ANSWER_S)
            if self._session.engine.kv_wait_for_deletion(self._raw_key, wait_s=min(_WAIT_S, timeout.left_s)):
                return True
        return False

    def describe_holder(self) -> str:
        """Say who holds the lock, as far as one read can tell. The value of another program's key is never shown."""
        key = printable(self._key)
        self._session.deadline.begin(_LAST_ANSWER_S)
        found = or_error(find_key, self._session.client, self._raw_key, "linearizable")
        if found is None or isinstance(found, CtlError):
            return f"the lock {key} is held"
        holder = holder_in(found.value)
        if holder is None:
            return f"the key {key} exists, but another program wrote it, so it may never expire"
        return f"the lock {key} is held by {holder}"

    def busy(self) -> CtlError:
        """Return the error for a lock that is held."""
        hint = Advice("to wait for the lock, use a longer --timeout or none")
        return CtlError("locked", f"{self.describe_holder()}; the command was not started", hint=hint)

    # -- holding -----------------------------------------------------------------------------------

    def renew(self) -> bool:
        """Try once to renew the lock. Return False if the key has expired, or a client has changed or deleted it.

        Raises:
            CtlError: The renewal was not confirmed.
        """
        assert self.revision is not None
        self._begin_attempt()
        sent_at = now()
        try:
            self._session.engine.kv_renew(self._raw_key, revision=self.revision, ttl_s=self._ttl_s)
        except CtlError as error:
            if error.code != "precondition_failed":
                raise
            self.revision = None
            self.was_broken = not self._may_have_expired()
            return False
        self.renewed_at = sent_at
        self.was_broken = False
        return True

    def _may_have_expired(self) -> bool:
        return now() >= self.renewed_at + KILL_AT * self._ttl_s

    def _begin_attempt(self) -> None:
        """Limit the next request, so that a node that hangs leaves time to try another."""
        self._session.deadline.begin(self.renew_every_s, "--ttl")

    # -- releasing ---------------------------------------------------------------------------------

    def release(self) -> None:
        """Delete the key if it is still ours. A failure is only a warning, because the key expires anyway.

        A missing key sets `was_broken`, unless the key may have expired, or an earlier attempt may have deleted it.
        """
        is_repeated = False
        request_id = str(uuid.uuid4())
        retries = Deadline(_RELEASE_WITHIN_S)
        while isinstance(error := or_error(self._delete, request_id), CtlError):
            if error.code == "precondition_failed":
                self.was_broken = not is_repeated and not self._may_have_expired()
                if not self.was_broken:
                    self._session.output.warn(f"the lock {printable(self._key)} was already gone when it was released")
                break
            if error.meaning.is_lasting or not retries.again(RETRY_AFTER_S):
                self._session.output.warn(
                    f"the lock {printable(self._key)} was not released, and expires by itself: {error.message}",
                    "check with",
                    Command("kv get", self._key),
                )
                return
            is_repeated = True
        self._session.changes.seen()

    def _delete(self, request_id: str) -> None:
        self._session.deadline.begin(min(self.renew_every_s, _RELEASE_WITHIN_S), "the time for the release")
        if self._undecided_creation:
            found = find_key(self._session.client, self._raw_key, "linearizable")
            self._undecided_creation = ""
            if found is not None and found.value == self._value:
                self.revision = found.revision
        if self.revision is not None:
            self._session.client.kv_delete(self._raw_key, revision=self.revision, request_id=request_id)
