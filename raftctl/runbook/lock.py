"""The lock that allows one runbook at a time per cluster: a key in the key-value store of the
cluster.

The key's value names the holder, the expiry, and the progress of the run. The lock is taken and renewed by
compare-and-set on the key's revision, so only one of two concurrent attempts succeeds, and a run that lost
the lock notices at the next renewal. The lock expires if its holder dies. Rules:
1. The lock expires by the cluster's time, which is the median of the nodes' clocks, and not by the clock of
   an operator's machine. Two runs may still estimate that time differently. So a
   lock counts as expired only `CLOCK_SKEW_S` after its expiry time. If a lock is still taken too early, its
   former holder notices that before the next step.
2. Without a quorum no run can renew or take the lock, so the present holder continues, and tries
   again.
3. The lock keeps operators from interfering with each other. The safety of the data does not depend on the
   lock.
4. A run that is not finished leaves its value behind, expired: see `runbook/takeover.py`.
Source: docs/runbooks.md; Gray and Cheriton 1989 (leases).
"""

from __future__ import annotations

import datetime as dt
import os
import secrets
import socket
import statistics
import time
from collections.abc import Callable, Collection
from contextlib import suppress
from typing import Final, NamedTuple, cast

import msgspec

from raft_engine.common.run_record import LOCK_KEY, TTL_S, Holder, RunSummary, Stage, decode_holder
from raft_engine.common.texts.wording import utc_text
from raftctl.advice import Advice, Command, see
from raftctl.checks.findings import LockHolder
from raftctl.checks.runs import command_of
from raftctl.client.interface import ClusterClient, find_key
from raftctl.client.unconfirmed_changes import operator
from raftctl.cluster.models import index_of
from raftctl.cluster.observation import Observation
from raftctl.errors import CtlError, ignoring
from raftctl.runbook.journal import RESUMABLE, either, find_run, has_journal, is_running, now_text
from raftctl.session import Session
from raftctl.text import human_seconds, printable

_RENEW_AFTER_S: Final = TTL_S / 4
_RETRY_AFTER_S: Final = _RENEW_AFTER_S / 10
_CLUSTER_UNWRITABLE: Final = frozenset(
    {
        "no_leader",
        "no_quorum",
        "not_leader",
        "leadership_lost",
        "transfer_in_progress",
        "unreachable",
        "overloaded",
        "raft_stopped",
        "recovering",
        "blank",
        "shutting_down",
        "timed_out",
        "writes_refused",
    }
)
"""Errors after which nothing was written, and no other run could write either."""
_TAKE_TRIES: Final = 5
_RELEASE_TRIES: Final = 3
_LONG_AGO: Final = dt.datetime.fromtimestamp(0, dt.UTC)
"""The expiry time that `expire_keeping_progress` writes, so that the lock is expired by any clock."""


class StoredLock(msgspec.Struct, frozen=True):
    """The lock as it was read. `left_s` is the time until the lock expires, and is negative for an expired lock."""

    holder: Holder
    revision: int
    left_s: float

    def __str__(self) -> str:
        holder = self.holder
        ends = f"expires at {holder.expires_at} unless renewed" if self.left_s > 0 else f"expired at {holder.expires_at}"
        return printable(
            f"run {holder.run} ({holder.command}) by {holder.operator} on {holder.host}, since {holder.since}, {ends}"
        )

    def blocking(self, cluster_id: str) -> LockHolder | None:
        """Return a description of the holder, for a finding, if the lock blocks a new run in this cluster."""
        if self.left_s <= 0 or self._is_of_another_cluster(cluster_id) or is_over(self.holder.run):
            return None
        return LockHolder(str(self), self.advice())

    def _is_of_another_cluster(self, cluster_id: str) -> bool:
        """Return whether a restore or a recovery brought the lock along with the data of another cluster."""
        stage = self.holder.stage
        if stage is None or stage.cluster_id == "" or cluster_id == "":  # an unknown id proves nothing
            return False
        return stage.cluster_id != cluster_id

    def advice(self) -> Advice:
        """Return what to do about a lock that has not expired."""
        run = printable(self.holder.run)
        stage = self.holder.stage
        if has_journal(self.holder.run):
            file = find_run(self.holder.run)
            if is_running(file.path):
                return Advice("wait for the run, which is in progress on this machine")
            return either("the run's process is gone, so resume the run", file.next_commands)
        if stage is None:  # the lock shows no progress, so only the machine with the journal can continue the run
            return Advice(
                "wait for the run",
                either("if the run's process is gone, run on the machine that started it", _continuing(run)),
            )
        later = f"if its process is gone, wait {human_seconds(max(0.0, self.left_s))} for the lock to expire, then"
        return Advice("wait for the run", later, command_of(stage.command))


def _continuing(run_id: str) -> list[Command]:
    return [Command("runs resume", run_id), Command("runs abort", run_id)]


class ClusterClock:
    """The time of the cluster. It is measured once, at the first use, and then advanced by the monotonic clock."""

    def __init__(self, client: ClusterClient) -> None:
        self._client = client
        self._measured: tuple[dt.datetime, float] | None = None

    def now(self) -> dt.datetime:
        """Return the median of the nodes' clocks."""
        if self._measured is None:
            offset_s = self._median_offset_s()
            self._measured = dt.datetime.now(dt.UTC) + dt.timedelta(seconds=offset_s), time.monotonic()
        cluster_time, measured_at = self._measured
        return cluster_time + dt.timedelta(seconds=time.monotonic() - measured_at)

    def _median_offset_s(self) -> float:
        """Return how far the median of the nodes' clocks is ahead of this machine's clock.

        With an even number of nodes, this machine's clock is included, so that one of two clocks cannot
        decide alone.
        """
        ids = [status.node_id for status in self._client.observe().statuses]
        offsets_s = [(least + most) / 2 for least, most in self._client.clocks(ids).values()]
        if len(offsets_s) % 2 == 0:
            offsets_s.append(0.0)
        return statistics.median(offsets_s)


def read_lock(client: ClusterClient, clock: ClusterClock | None = None, *, stale: bool = False) -> StoredLock | None:
    """Return the lock, even if it has expired, or None if the lock is free. The function only reads.

    Args:
        stale: Read the lock as one node has it, which needs no quorum.

    Raises:
        CtlError: The cluster cannot answer.
    """
    if (value := find_key(client, LOCK_KEY, "stale" if stale else "linearizable")) is None:
        return None
    holder = decode_holder(value.value)
    clock = clock or ClusterClock(client)
    return StoredLock(holder, value.revision, holder.left_s(clock.now()))


def release_finished(client: ClusterClient, stored: StoredLock) -> None:
    """Release the lock of a run that has recorded its success, and died before it could release the lock itself."""
    with suppress(CtlError):  # if the release fails, the next run takes the lock
        client.kv_delete(LOCK_KEY, revision=stored.revision, request_id=secrets.token_hex(16))


def is_over(run_id: str) -> bool:
    """Return whether the run has ended on this machine.

    A run that ended without a quorum could not release its lock, so such a lock blocks nothing.
    """
    try:
        run = find_run(run_id)
    except CtlError:
        return False
    is_journal_intact = bool(run.records) and run.broken_at is None
    return is_journal_intact and run.outcome not in RESUMABLE


class _Write(NamedTuple):
    """The result of a write of the lock. `unknown_outcome` is the error of a write that may have taken effect unconfirmed."""

    is_confirmed: bool
    unknown_outcome: CtlError | None = None


class ClusterLock:
    """The lock of one run. Not thread-safe.

    A run calls `take` once, then `keep` as often as it likes, and at last `release` or `expire_keeping_progress`. Each
    write also publishes the run's `Stage`, which is its plan and progress. A write can end in three ways:

    - It is confirmed. The run holds the lock, and the next write expects the key's new revision.
    - The revision does not match, or the reply is lost. The key is then read. If it has the random *token* of this
      process, one of its writes has taken effect, and the lock is held after all.
    - The cluster accepts no writes. A run that is under way continues, and `keep` tries again (rule 2).

    Args:
        predecessor: If this run takes over an unfinished run, the lock's value that the plan was made from. The
            lock is then taken only if that value is unchanged, even with `force`.
        dead: The runs of this machine whose process is gone, and whose work this run does. Their locks are
            taken at once.
    """

    def __init__(
        self, client: ClusterClient, run_id: str, command: str, predecessor: Holder | None = None, dead: Collection[str] = ()
    ) -> None:
        self._client = client
        self._clock = ClusterClock(client)
        self._run_id = run_id
        self._command = command
        self._since = now_text()
        self._token = secrets.token_hex(8)
        """Tells the writes of this process from all others, also from those of an earlier process of the run."""
        self._revision: int | None = None
        """The revision of the lock's key, or None while this run does not hold the lock."""
        self._renew_at = 0.0
        """The monotonic time at which the next renewal is due."""
        self._predecessor = predecessor
        self._dead_runs = dead
        self._stage: Stage | None = None
        self._must_publish_stage = False
        """Whether the next `keep` writes the lock even if no renewal is due, because the stage has changed."""
        self.has_tried_to_take = False
        """Whether `take` has returned. It may do so without the lock if the cluster accepts no writes: see `is_held`."""

    def take(self, *, force: bool = False, resuming: bool = False) -> None:
        """Take the lock.

        While etcd has an alarm, it refuses every write. A run that fixes the alarm continues without the
        lock, and takes the lock as soon as possible.

        Args:
            force: Take the lock from another run (`--override no-lock`). That run notices the loss and stops.
            resuming: This run held the lock before. The lock of the run's dead process on this machine is
                taken over at once. Without a quorum the run continues, because no other run can take the lock
                either.

        Raises:
            CtlError: `locked` if another run holds the lock, with the holder, host, start and expiry. Errors
                of the cluster are raised too.
        """
        tolerated = _CLUSTER_UNWRITABLE if resuming else {"writes_refused"}
        with ignoring(*tolerated):
            self._take(force=force, resuming=resuming)
        self.has_tried_to_take = True

    @property
    def is_held(self) -> bool:
        return self._revision is not None

    def _take(self, *, force: bool, resuming: bool) -> None:
        """Read the lock, then compare-and-set it.

        Both are repeated, because another write may commit in between, such as the last renewal of a dead
        process.
        """
        last_write = _Write(is_confirmed=False)
        for _ in range(_TAKE_TRIES):
            stored = self._read()
            if stored is not None and self._is_of_this_process(stored.holder):
                self._revision = stored.revision  # an earlier write succeeded, but its reply was lost
                return
            self._check_may_take(stored, force=force, resuming=resuming)
            last_write = self._put(stored.revision if stored is not None else None)
            if last_write.is_confirmed:
                return
        if (error := last_write.unknown_outcome) is not None:
            message = f"{error.message}; the cluster lock may have been acquired, and expires within {TTL_S:g} s"
            raise CtlError(error.code, message, hint=error.hint, rule_ids=["no-lock"])
        raise CtlError("locked", "other runs keep taking the cluster lock", hint="try again", rule_ids=["no-lock"])

    def _check_may_take(self, stored: StoredLock | None, *, force: bool, resuming: bool) -> None:
        """Raise `locked` unless this run may take the lock as it was read. `stored` is None if the lock is free."""
        if self._predecessor is not None:
            if stored is None or stored.holder != self._predecessor:
                message = f"run {printable(self._predecessor.run)} has made progress since the plan was made"
                raise CtlError("locked", message, unchanged=True, hint=see("status"), rule_ids=["no-lock"])
            return
        if stored is None or force:
            return
        if stored.holder.run in self._dead_runs:
            return
        if resuming and self._is_of_this_run(stored.holder):
            return  # this process has the journal's file lock, so the process that wrote the key is dead
        cluster_id = self._stage.cluster_id if self._stage is not None else ""
        if stored.blocking(cluster_id) is not None:
            raise self._locked_error(stored)

    def _read(self) -> StoredLock | None:
        return read_lock(self._client, self._clock)

    def _locked_error(self, stored: StoredLock) -> CtlError:
        hint = Advice(stored.advice(), "to take the lock now, add --override no-lock")
        measured = msgspec.to_builtins(stored.holder)
        del measured["stage"]
        return CtlError(
            "locked", f"the cluster is locked by {stored}", hint=hint, rule_ids=["no-lock"], measured={"no-lock": measured}
        )

    def _put(self, revision: int | None, until: dt.datetime | None = None) -> _Write:
        """Write the key if it still has `revision`, or create it if that is None.

        `until` is the expiry time, which is `TTL_S` from now by default.
        """
        until = until or self._clock.now() + dt.timedelta(seconds=TTL_S)
        holder = Holder(
            run=self._run_id,
            command=self._command,
            operator=operator(),
            host=socket.gethostname(),
            pid=os.getpid(),
            since=self._since,
            expires_at=utc_text(until),
            token=self._token,
            stage=self._stage,
        )
        begun = time.monotonic()
        value = msgspec.json.encode(holder)
        try:
            reply = self._client.kv_put(
                LOCK_KEY, value, revision=revision, create=revision is None, request_id=secrets.token_hex(16)
            )
        except CtlError as error:
            if error.outcome_unknown:
                return _Write(is_confirmed=False, unknown_outcome=error)
            if error.code == "precondition_failed":
                return _Write(is_confirmed=False)
            raise
        self._revision = reply.revision
        self._renew_at = begun + _RENEW_AFTER_S
        self._must_publish_stage = False
        return _Write(is_confirmed=True)

    def set_stage(self, stage: Stage, *, can_wait: bool = False) -> None:
        """Set the progress that the lock shows.

        `take` or the next `keep` writes the progress. A run that has stopped the cluster's writes passes
        `can_wait`. All progress that is not written yet then waits for the next regular renewal.
        """
        if can_wait:
            self._must_publish_stage = False
        elif stage != self._stage:
            self._must_publish_stage = True
        self._stage = stage

    def keep(self) -> None:
        """Renew the lock if a renewal is due, or if the run has made progress. Called before each step and
        during waits.

        Raises:
            CtlError: `lock_lost` if another run has taken the lock. The message names the new holder.
        """
        if self._must_publish_stage or not self.is_held or self._is_renewal_due():
            self.renew()

    def _is_renewal_due(self) -> bool:
        return time.monotonic() >= self._renew_at

    def renew(self) -> None:
        """Renew the lock now.

        Raises:
            CtlError: `lock_lost` if the run has lost the lock.
        """
        self._must_publish_stage = False  # if this attempt fails, the stage waits for the next renewal
        try:
            # A run that began while the cluster accepted no writes has nothing to renew, and must take the lock first.
            is_confirmed = self._put(self._revision).is_confirmed if self.is_held else self._take_late()
            if not is_confirmed:
                self._resolve_unconfirmed()
        except CtlError as error:
            if error.code not in _CLUSTER_UNWRITABLE and not error.outcome_unknown:
                raise
            self._renew_soon()  # nothing shows that the lock is lost, so the run continues (rule 2)

    def _take_late(self) -> bool:
        """Try to take the lock for a run that began while the cluster accepted no writes. Return whether it is held."""
        with ignoring("locked"):
            self._take(force=False, resuming=True)
        return self.is_held

    def _resolve_unconfirmed(self) -> None:
        """Read the key after an attempt that was refused or got no reply, and continue if this process wrote the key.

        Raises:
            CtlError: `lock_lost`, or an error of the cluster.
        """
        stored = self._read()
        if stored is None or not self._is_of_this_process(stored.holder):
            raise self._lost_to(stored)
        self._revision = stored.revision
        self._renew_soon()  # the key was written at an unknown time
        is_progress_outdated = stored.holder.stage != self._stage
        if is_progress_outdated:
            self._put(stored.revision)

    def _lost_to(self, stored: StoredLock | None) -> CtlError:
        hint = either("when that run has ended", _continuing(self._run_id))
        message = f"this run lost the cluster lock, which is held by {stored or 'an unknown run'}"
        return CtlError("lock_lost", message, hint=hint, rule_ids=["no-lock"])

    def _renew_soon(self) -> None:
        self._renew_at = time.monotonic() + _RETRY_AFTER_S

    def release(self) -> None:
        """Release the lock if it is still ours. If the release fails, the lock expires."""
        if not self.is_held:
            # A run that was resumed without a quorum never got the lock. Its earlier process may still be the holder.
            self.release_for_dead_process()
        else:
            self._release(self._is_of_this_process)

    def expire_keeping_progress(self) -> None:
        """Free the lock by making it expire, so that its key keeps the progress of the unfinished run (rule 4)."""
        with suppress(CtlError):  # if the write fails, the lock expires
            stored = self._read()
            if stored is not None and self._is_of_this_run(stored.holder):
                self._put(stored.revision, _LONG_AGO)
        self._revision = None

    def release_for_dead_process(self) -> None:
        """Release the lock that a dead process of this run left on this machine."""
        self._release(self._is_of_this_run)

    def _is_of_this_process(self, holder: Holder) -> bool:
        return holder.token == self._token

    def _is_of_this_run(self, holder: Holder) -> bool:
        """Return whether a process of this run on this machine wrote the lock, be it this process or a dead one."""
        return holder.run == self._run_id and holder.host == socket.gethostname()

    def _release(self, is_ours: Callable[[Holder], bool]) -> None:
        """Delete the key if the lock is ours. After a lost reply the key is read again, as the next command
        may need the lock.
        """
        for _ in range(_RELEASE_TRIES):
            try:
                stored = self._read()
                if stored is not None and is_ours(stored.holder):
                    self._client.kv_delete(LOCK_KEY, revision=stored.revision, request_id=secrets.token_hex(16))
                break
            except CtlError as error:
                if not error.outcome_unknown:
                    break
        self._revision = None


class NoLock(ClusterLock):
    """The lock of a run that needs none. This lock is always held, and is written nowhere."""

    def _read(self) -> None:
        return None

    def _put(self, *_arguments: object) -> _Write:
        self._revision = 0  # any revision but None makes `is_held` true
        return _Write(is_confirmed=True)


def current_run(session: Session, observed: Observation) -> RunSummary | None:
    """Return the run that is in progress or has stopped. Return None if there is no such run, or if no node can tell."""
    run = _run_in_lock(session, observed) if observed.is_etcd else _run_in_status(observed)
    return None if run is None or is_over(run.id) else run


def _run_in_lock(session: Session, observed: Observation) -> RunSummary | None:
    stored = visible_lock(session, observed)
    return stored.holder.summary(observed.cluster_id, dt.datetime.now(dt.UTC)) if stored is not None else None


def _run_in_status(observed: Observation) -> RunSummary | None:
    """Return the run according to the node that has applied most, among those whose status has the field `run`."""
    informed = [node.status for node in observed.nodes if node.status is not None and "run" in (node.raw or {})]
    if not informed:
        return None
    return max(informed, key=lambda status: index_of(status.applied)).run


def visible_lock(session: Session, observed: Observation) -> StoredLock | None:
    """Return the lock; None if it is free, or cannot be read. The lock is read once for each poll."""
    if observed.is_etcd and not observed.quorum.reached:
        return None
    try:
        poll_of_cached_lock, lock = session.seen_lock  # what an earlier call has stored below
        if poll_of_cached_lock is not observed:
            lock = read_lock(session.client, stale=not observed.quorum.reached)
            session.seen_lock = observed, lock
        return cast("StoredLock | None", lock)
    except CtlError:
        return None  # rules report a cluster that cannot answer
