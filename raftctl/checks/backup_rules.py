"""Judges which nodes can make a backup, and whether the last backup is too old. No I/O."""

from __future__ import annotations

import datetime as dt
from collections.abc import Mapping
from typing import Final

from raft_engine.common.backup_record import BackupRecord
from raftctl.advice import FILE, Advice, Command, see
from raftctl.checks.health import Check, Condition
from raftctl.cluster.models import NodeStatus, index_of
from raftctl.cluster.observation import Observation
from raftctl.errors import CtlError
from raftctl.text import human_bytes, human_seconds, printable

_FREE_BYTES_MIN: Final = 16 * 1024 * 1024
"""Space needed in addition to the snapshot, because the log keeps growing."""
CLOCK_TOLERANCE_S: Final = 300.0
"""A date further in the future comes from a wrong clock."""


def sources(observed: Observation, *, stale: bool, failed: Mapping[int, str]) -> list[NodeStatus]:
    """Return the nodes that can make a backup, the best first. The best is a follower with no alarm and the least lag.

    Args:
        stale: The backup needs no quorum, so the node that has applied the most entries is the best.
        failed: The nodes that have already failed, each with its error.

    Raises:
        CtlError: `no_healthy_member` if no node can make a backup. The error gives the reason for each node.
    """
    reasons = {status.node_id: why_not(observed, status) for status in observed.statuses}
    able = [status for status in observed.statuses if not reasons[status.node_id] and status.node_id not in failed]
    if not able:
        raise _no_source(observed, reasons, failed)

    if stale:
        return sorted(able, key=lambda status: (-index_of(status.applied), _rank(observed, status)))
    return sorted(able, key=lambda status: (_rank(observed, status), observed.lag(status.node_id) or 0))


def _rank(observed: Observation, status: NodeStatus) -> int:
    """Return how well a node suits a backup, whatever its lag. A lower number is better."""
    if status.node_id not in observed.membership.members:  # it may not know that it was removed, and hears from no leader
        return 3
    if status.alarms:
        return 2
    return 1 if status.leads else 0


def _no_source(observed: Observation, reasons: Mapping[int, str], failed: Mapping[int, str]) -> CtlError:
    each = []
    for node, why in sorted(reasons.items()):
        problem = why or f"failed: {failed[node]}"
        each.append(f"node {node} {problem}")
    hint = see("doctor")
    if any(status.is_damaged for status in observed.statuses):
        hint = Advice(hint, "to save the intact keys", Command("backup save", FILE, skip_damaged=True))
    return CtlError("no_healthy_member", f"no node can make a backup: {'; '.join(each)}", hint=hint)


def why_not(observed: Observation, status: NodeStatus) -> str:
    """Return why a node cannot make a backup, or an empty string if it can."""
    if status.fatal is not None or status.stopped:
        return "has no running engine"
    if not status.is_started or index_of(status.applied) == 0:
        return "has no data yet"
    if status.recovering is not None:
        return "is recovering"
    if status.takes_no_part or observed.is_new_incarnation(status):
        return "is excluded from the cluster"
    if not status.streams_backups and status.free_bytes is not None and status.free_bytes < _FREE_BYTES_MIN:
        return f"has {human_bytes(status.free_bytes)} free and needs {human_bytes(_FREE_BYTES_MIN)}"
    return ""


def age_s(record: BackupRecord, now: dt.datetime) -> float:
    """Return the age of the backup in seconds, or 0 if the clock of the node that made the backup is ahead."""
    return max(0.0, (now - record.time).total_seconds())


def dated_ahead(record: BackupRecord, now: dt.datetime) -> bool:
    """Return whether the backup is dated in the future, so that its age is unknown."""
    return (record.time - now).total_seconds() > CLOCK_TOLERANCE_S


def age_check(record: BackupRecord | None, max_age_s: float | None, now: dt.datetime, cluster_id: str) -> Check:
    """Return the check of the backup's age for `raftctl health` and `raftctl backup status`.

    `cluster_id` is empty if the id is not known.
    """
    if record is None:
        return Check("backup", Condition.DEGRADED, "no backup was recorded")
    age = age_s(record, now)
    where = f"{printable(record.host)}:{printable(record.path)}"
    if cluster_id and not record.is_of(cluster_id):
        measured = (
            f"no backup since this cluster was recovered or restored; the last backup of the old cluster is at {where}"
        )
        return Check("backup", Condition.DEGRADED, measured)
    if dated_ahead(record, now):
        measured = (
            f"the last backup, at {where}, is dated in the future ({printable(record.taken_at)}), so its age is unknown"
        )
        return Check("backup", Condition.DEGRADED, measured)
    measured = f"the last backup is {human_seconds(age)} old, at {where}"
    if max_age_s is not None and age > max_age_s:
        return Check("backup", Condition.DEGRADED, f"{measured}; the limit is {human_seconds(max_age_s)}")
    return Check("backup", Condition.OK, measured)
