"""Waits until a wiped node has caught up: shows progress, and detects a stall.

A leader fences a node that comes back with less data than it has acknowledged, unless the leader has granted that
node the permission to rejoin (`grant_permission`). The permission exists only in that leader's memory, so it is
granted again after a change of leader.

Source: docs/rejoin.md.
"""

from __future__ import annotations

import math
import time
from typing import Final, Protocol

import msgspec

from raftctl.advice import Advice, Command
from raftctl.cluster.headway import Headway
from raftctl.cluster.models import LogId, NodeStatus, Replication, index_of
from raftctl.cluster.observation import Observation
from raftctl.cluster.states import Flow
from raftctl.errors import CtlError
from raftctl.runbook.framework import Run
from raftctl.runbook.steps.leadership import grant_permission
from raftctl.text import human_seconds
from raftctl.views.catch_up import show_catch_up

STALL_S: Final = 30.0
"""A node without progress for this time is stuck. The time is far longer than an election or a slow disk write."""
_READ_BASE_S: Final = 15 * 60.0
_READ_S_PER_GIB: Final = 3600.0
"""Together, these are far more time than any read of a snapshot takes."""
LAG_SMALL: Final = 500
"""The number of entries that a node may lag and still count as caught up. Under load, some entries are always in flight."""
_POLL_EVERY_S: Final = 0.1
"""A poll of three nodes costs about 10 ms of processor time, often on a machine that takes part in the transfer."""


class CatchUp(msgspec.Struct, frozen=True):
    """The result of a catch-up. `rearmed` counts how often the permission was granted again."""

    seconds: float
    matching: int
    lag: int
    snapshot_bytes: int
    rearmed: int


class Limit(Protocol):
    """The time limit of a catch-up, as the parameters of a run have it."""

    @property
    def timeout_s(self) -> float:
        """The value of `--timeout`, or the command's default."""

    @property
    def has_timeout(self) -> bool:
        """Whether the operator chose `timeout_s`."""


class Watch:
    """Tracks the progress of a catch-up, and says when to give up.

    The wait ends in three cases:

    - The node has made no progress at all for `STALL_S`. A long read counts as progress (`is_snapshot_being_read`).
    - The operator gave `--timeout`, and that time has passed since the start.
    - The node has come no closer to the leader for `timeout_s`, for example because its transfer keeps starting over.
      A long read does not count towards that time, unless it follows such a setback.

    So without `--timeout`, a transfer that is merely slow is never ended.
    """

    def __init__(self, limit: Limit) -> None:
        self._limit = limit
        self.begun = time.monotonic()
        self._last_activity_at = self.begun
        self._moved_at = self.begun
        self._came_closer_at = self.begun
        self._headway = Headway()
        self._has_moved_in_vain = False
        """Whether a position has changed since the node last came closer."""
        self.progress: tuple[int, ...] = ()
        self.snapshot_bytes = 0
        self.rearmed = 0

    def note(self, observed: Observation, node: int, *more: int) -> None:
        """Record the progress in a poll. `more` has further numbers whose change counts as progress."""
        if (replication := observed.replication(node)) is not None:
            self.snapshot_bytes = max(self.snapshot_bytes, replication.snapshot_size_bytes)
        progress = (*observed.progress(node), *more)
        has_moved = progress != self.progress
        if has_moved:
            self.progress = progress
            self._moved_at = time.monotonic()
        is_reading = is_snapshot_being_read(observed, node, self._moved_at)
        if has_moved or is_reading:
            self._last_activity_at = time.monotonic()
        has_come_closer = self._headway.note(observed, node)
        self._has_moved_in_vain = not has_come_closer and (has_moved or self._has_moved_in_vain)
        if has_come_closer or (is_reading and not self._has_moved_in_vain):
            self._came_closer_at = time.monotonic()

    def result(self, replication: Replication | None, until: LogId) -> CatchUp:
        lag = replication.lag if replication is not None else 0
        matching = index_of(replication.matching) if replication is not None else until.index
        return CatchUp(round(time.monotonic() - self.begun, 3), matching, lag, self.snapshot_bytes, self.rearmed)

    @property
    def still_s(self) -> float:
        """The time since the node last changed any position."""
        return time.monotonic() - self._moved_at

    @property
    def waited_s(self) -> float:
        return time.monotonic() - self.begun

    def why_give_up(self) -> str:
        """Return why to wait no longer, or an empty string."""
        limit_s = self._limit.timeout_s
        if time.monotonic() - self._last_activity_at >= STALL_S:
            return f"no progress for {human_seconds(self.still_s)}"
        if self._limit.has_timeout and self.waited_s >= limit_s:
            return f"not done after {human_seconds(self.waited_s)}, and --timeout allows {human_seconds(limit_s)}"
        if time.monotonic() - self._came_closer_at >= limit_s:
            return f"it receives data, but has come no closer to the leader for {human_seconds(limit_s)}"
        return ""


def is_snapshot_being_read(observed: Observation, node: int, moved_at: float) -> bool:
    """Return whether the leader may be preparing a snapshot, or the node may be verifying it. No position moves meanwhile.

    A node does not say what it reads for, and backups or digests may follow each other without end. So reads explain
    a standstill only for a time in proportion to the data.

    Args:
        moved_at: When a position of the node last changed, on the monotonic clock.
    """
    status = observed.status(node)
    if status is None or status.stopped:
        return False
    sizes_bytes = [max(one.file_bytes, one.data_bytes or 0) for one in observed.statuses]
    sizes_bytes += [one.snapshot_size_bytes for one in observed.targets.values()]
    if time.monotonic() - moved_at >= _READ_BASE_S + _READ_S_PER_GIB * max(sizes_bytes) / 2**30:
        return False
    return status.reading or (observed.leader is not None and observed.leader.reading)


def watch_catch_up(run: Run, target: int, incarnation: str, until: LogId, limit: Limit) -> CatchUp:
    """Return when the node has recovered, and holds `until` and the entries after it.

    A new leader fences the node, because the permission belonged to the previous leader. The permission is
    then granted again, which is safe under any leader. Before the wipe, enough other voters stored a new entry,
    the barrier, and with it every entry that this node had acknowledged.

    Raises:
        CtlError: `needs_attention` if the node failed, is stuck, or did not finish in time.
    """
    watch = Watch(limit)
    pause = run.poll(math.inf, every_s=_POLL_EVERY_S)
    with run.output.progress() as bar:
        while True:
            observed = run.client.observe(full_timeout_for=[target])
            if _is_done(observed, target, until):
                break
            _check_node(observed, target, incarnation)
            if _needs_new_permission(observed, target):
                watch.rearmed += 1
                fenced = f"the new leader (term {observed.term}) has fenced node {target}"
                run.note(f"{fenced}; renewing the node's permission to rejoin")
                grant_permission(run, target)
            _note_unused_copy(run, observed, target)
            watch.note(observed, target)
            show_catch_up(bar, observed, target, until.index)
            _check_time(watch, observed, target, limit.timeout_s)
            pause()
        bar.finish()
        return watch.result(observed.replication(target), until)


def wait_for_learner(run: Run, node: int, limit: Limit) -> str:
    """Wait until a learner has caught up. Return an empty string, or why the learner did not catch up in time."""
    watch = Watch(limit)
    pause = run.poll(math.inf, every_s=_POLL_EVERY_S)
    with run.output.progress() as bar:
        while True:
            observed = run.client.observe(full_timeout_for=[node])
            if observed.has_caught_up(node, LAG_SMALL) and not observed.lacks_membership(node):
                break
            watch.note(observed, node)
            show_catch_up(bar, observed, node)
            if why := watch.why_give_up():
                return f"node {node} has not caught up: {why} ({progress_text(observed, node)})"
            pause()
        bar.finish()
    return ""


def explain_outdated_copy(leader: NodeStatus, source: int, index: int) -> str:
    """Return the change of the cluster that has outdated an early copy of `source` at an entry, or an empty string."""
    if leader.node_id != source:
        return f"node {leader.node_id} has become the leader"
    if index_of(leader.purged) > index:
        return "the leader has purged log entries that follow the copy"
    if index_of(leader.membership.log_id) > index:
        return "the members have changed"
    return ""


def _note_unused_copy(run: Run, observed: Observation, target: int) -> None:
    """Say once why the leader sends its data to a node that had a complete early copy."""
    replication = observed.replication(target)
    if run.copied_upto is None or observed.leader is None or replication is None:
        return
    has_installed_copy = index_of(replication.matching) >= run.copied_upto
    if not has_installed_copy and 0 < replication.snapshot_sent_bytes < replication.snapshot_size_bytes:
        why = explain_outdated_copy(observed.leader, run.copied_from, run.copied_upto)
        why = why or f"the leader has released its file, or node {target} has discarded the copy, which its log would say"
        run.note(f"the early copy is not used, so the leader sends its data again: {why}")
        run.copied_upto = None


def _is_done(observed: Observation, target: int, until: LogId) -> bool:
    status = observed.status(target)
    replication = observed.replication(target)
    if status is None or status.recovering is not None or status.stopped:
        return False
    # The node may have become the leader, which reports no replication to itself.
    is_confirmed = replication is None or index_of(replication.matching) >= until.index
    return observed.has_caught_up(target, LAG_SMALL) and is_confirmed and index_of(status.applied) >= until.index


def _check_node(observed: Observation, target: int, incarnation: str) -> None:
    """Check that the node has not failed, and still runs on the data directory with this incarnation."""
    status = observed.status(target)
    if status is not None and status.fatal is not None:
        hint = Advice(status.remedy, "to find the fix", Command("doctor"))
        raise CtlError("needs_attention", f"node {target} failed: {status.failure}", hint=hint)
    if status is not None and status.incarnation != incarnation:
        message = f"node {target} came back with another data directory, so its vote is lost"
        raise CtlError("needs_attention", message, hint=Advice("to find the fix", Command("doctor")))


def _needs_new_permission(observed: Observation, target: int) -> bool:
    """Return whether the leader has fenced the node during its recovery. A later loss of data must not be excused."""
    is_fenced = observed.flow(target) == Flow.FENCED and not observed.is_revert_permitted(target)
    status = observed.status(target)
    return is_fenced and status is not None and status.recovering is not None


def progress_text(observed: Observation, target: int) -> str:
    """Return the progress according to the leader, and why the node itself reports no progress."""
    status = observed.status(target)
    replication = observed.replication(target)
    text = replication.condition if replication is not None else "no leader reports on it"
    if status is None:
        source = "according to the leader: " if replication is not None else ""
        return f"it does not answer; {source}{text}"
    if status.stopped:
        return f"its engine is stopped; {text}"
    if rejected := [alarm.detail for alarm in status.alarms if alarm.code == "snapshot_rejected"]:
        return f"it has the alarm snapshot_rejected: {rejected[0]}"
    return f"{text}; it is recovering up to {status.recovering.until}" if status.recovering is not None else text


def _check_time(watch: Watch, observed: Observation, target: int, timeout_s: float) -> None:
    if not (why := watch.why_give_up()):
        return
    measured = {
        "stalled_s": round(watch.still_s, 1),
        "stall_limit_s": STALL_S,
        "waited_s": round(watch.waited_s, 1),
        "limit_s": timeout_s,
    }
    raise CtlError(
        "needs_attention", f"node {target} has not caught up: {why} ({progress_text(observed, target)})", measured=measured
    )
