"""The rule `space`: the disks have room for the copies of the data that a rebuild, a new member or a smaller cluster needs."""

from __future__ import annotations

import math
from collections.abc import Collection
from typing import Final

from raft_engine.common.limits import BULK_RESERVE_BYTES
from raftctl.advice import Advice, Command, Hint
from raftctl.checks.findings import Finding, finding, warning
from raftctl.checks.leader_fitness import best_successor, find_source
from raftctl.checks.limits import SPACE_RESERVE_BYTES
from raftctl.cluster.models import KeyValueCounts, NodeStatus, Reserve, index_of
from raftctl.cluster.observation import Observation
from raftctl.text import human_bytes

_ROW_BYTES: Final = 10
"""The bytes that a key takes in a snapshot in addition to its name and value."""
SPACE_UNKNOWN: Final = finding("space", True, "unknown until the node starts", "enough space for the data", overridable=True)


def enough_space(observed: Observation, target: int, *, discards: bool = False, old_bytes: int | None = None) -> Finding:
    """Check the disks of both ends of a rebuild.

    Args:
        discards: The run deletes the target's old data, which therefore counts as free.
        old_bytes: The size of that data, if the node has measured it.
    """
    source = find_source(observed, target)
    status = observed.status(target)
    if source is None:  # the size of the data comes from the source's status, so only the margin can be required
        return _judge_target(status, SPACE_RESERVE_BYTES, 0, old_bytes=0, discards=discards)
    if shortage := _check_source_space(observed, source, target):
        return shortage
    if status is None:
        old_bytes = 0
    elif old_bytes is None:
        old_bytes = _estimate_old_bytes(source, status)
    with_reserve = _estimate_received_bytes(source, status) + _get_reserve_bytes(source, status)
    needed = _estimate_need_on_target(observed, source, status)
    return _judge_target(status, needed, with_reserve, old_bytes=old_bytes, discards=discards)


def check_space_on_new_member(observed: Observation, status: NodeStatus | None) -> Finding:
    """Check that the leader's data fits on a node that joins, and warn unless the node's reserve fits too.

    A node that is a member already may hold a part of the data, so it is never refused. Neither is a node with
    0 bytes free, because a disk that reports no size looks the same.
    """
    source = observed.leader
    if source is None or status is None or status.free_bytes is None:
        return SPACE_UNKNOWN
    node = status.node_id
    free = status.free_bytes
    is_in_memory = status.kv is not None and not status.file_bytes
    received = _estimate_received_bytes(source, status)
    if observed.has_caught_up(node, math.inf):
        received = needed = 0
    elif is_in_memory:
        received = needed = _snapshot_bytes(source)
    elif source.sends_file:
        needed = received + min(received, BULK_RESERVE_BYTES)  # as in `bulk_space.require_space`
    else:  # a database that is built from a snapshot lacks the unused pages of the leader's file
        needed = min(received, 2 * _snapshot_bytes(source))
    with_reserve = received + max(SPACE_RESERVE_BYTES, _get_reserve_bytes(source, status))
    measured = f"{human_bytes(free)} free on node {node}"
    if free < needed:
        refusal = _space(False, f"{measured}, too little for the data", needed, _to_free(node, with_reserve - free))
        return refusal.as_warning() if node in observed.membership.members or not free else refusal
    if free < with_reserve:
        return _warn_of_reserve(measured, with_reserve)
    return _space(True, measured, with_reserve)


def fits_only_without_old_data(observed: Observation, target: int) -> bool:
    """Return whether a rebuild has enough space with `--discard-old-data`, but not without it."""
    keeping, discarding = enough_space(observed, target), enough_space(observed, target, discards=True)
    return keeping.verdict.refuses and not discarding.verdict.refuses


def space_for_fewer_voters(observed: Observation, voters: Collection[int]) -> list[Finding]:
    """Check the room for the full snapshots that begin when a change leaves fewer than three voters.

    If the first one does not fit, it stops the engine. Without room for a second one, puts are refused.
    """
    if observed.is_etcd or not len(voters) < 3 <= len(observed.membership.voters):
        return []
    warnings = []
    for status in observed.statuses:
        node, free = status.node_id, status.free_bytes
        keeps_full_snapshot = status.snapshot is not None and not status.snapshot_is_point
        if node not in voters or keeps_full_snapshot or not status.file_bytes or free is None:
            continue
        size = _snapshot_bytes(status)
        needed = SPACE_RESERVE_BYTES + 2 * size
        measured = f"fewer than three voters write full snapshots; with {human_bytes(free)} free, node {node}"
        if free < size and status.snapshot_is_point:
            hint = Advice(_to_free(node, needed - free), "or add another voter first")
            return [_space(False, f"{measured} would stop", needed, hint)]
        if free < needed:
            threshold = f"at least {human_bytes(needed)}"
            warnings.append(warning("space", f"{measured} may refuse puts or stop", threshold, overridable=True))
    return warnings[:1]


def space_after_purge(observed: Observation, source: NodeStatus, upto: int, behind: Collection[int]) -> list[Finding]:
    """Warn of the nodes in `behind` that the purge of `source` leaves in need of a snapshot, which may not fit."""
    warnings = []
    for target in observed.statuses:
        node, free, log_end = target.node_id, target.free_bytes, index_of(target.last_log)
        if node not in behind or free is None or not max(1, index_of(source.purged)) <= log_end < upto:
            continue
        # A stopped engine does not report the size of its data, so any full disk counts as too small.
        if target.full_disk is not None or free < _estimate_need_on_target(observed, source, target):
            measured = (
                f"node {node} will need a whole snapshot, which may not fit into its {human_bytes(free)} of free space"
            )
            warnings.append(warning("space", measured, f"more space on node {node}, or --upto {log_end}", overridable=True))
    return warnings


# -- sizes -----------------------------------------------------------------------------------------


def _estimate_received_bytes(source: NodeStatus, target: NodeStatus | None) -> int:
    """Return the space that the source's data takes on the target."""
    if target is not None and source.sends_file:
        return source.file_bytes
    # The target keeps a full snapshot beside the database that it builds from that snapshot.
    return source.file_bytes + _snapshot_bytes(source)


def _estimate_need_on_target(observed: Observation, source: NodeStatus, target: NodeStatus | None) -> int:
    # A full store does not grow, and has left its nodes less than the usual margin. The node's own minimum is enough.
    reserve = source.reserve  # a new leader knows its own space before it knows whether it refuses writes
    is_full = observed.is_store_full or (reserve is not None and reserve.available_bytes < reserve.reserve_bytes)
    return (BULK_RESERVE_BYTES if is_full else SPACE_RESERVE_BYTES) + _estimate_received_bytes(source, target)


def _estimate_need_on_source(source: NodeStatus, target: NodeStatus | None) -> int:
    writes_full_snapshot = source.snapshot_is_point and (target is None or not source.sends_file)
    return BULK_RESERVE_BYTES + (_snapshot_bytes(source) if writes_full_snapshot else 0)


def _get_reserve_bytes(source: NodeStatus, target: NodeStatus | None) -> int:
    """Return the target's reserve. If it reports none, assume that it has the settings of the source."""
    own = target.reserve if target is not None else None
    return (own or source.reserve or Reserve()).reserve_bytes


def _snapshot_bytes(node: NodeStatus) -> int:
    counts = node.kv or KeyValueCounts()
    return counts.bytes + _ROW_BYTES * counts.keys


def _estimate_old_bytes(source: NodeStatus, target: NodeStatus) -> int:
    """Return the size of the target's log and database. A database of unknown size is assumed to be like the source's."""
    log_bytes = target.log_bytes or 0
    if target.applied and target.file_bytes:
        return log_bytes + target.file_bytes
    return log_bytes + (source.file_bytes or _snapshot_bytes(source))


# -- verdicts --------------------------------------------------------------------------------------


def _check_source_space(observed: Observation, source: NodeStatus, target: int) -> Finding | None:
    """Return the failed rule if the source lacks space. Other rules refuse a target that has no other source than itself."""
    needed = _estimate_need_on_source(source, observed.status(target))
    free = source.free_bytes
    if source.node_id == target or free is None or free >= needed:
        return None
    hint = _to_free(source.node_id, needed - free)
    voters_up = [one for one in observed.statuses if one.node_id in observed.up_without(target) and not one.is_damaged]
    with_space = [one.node_id for one in voters_up if one.free_bytes is not None and one.free_bytes >= needed]
    if with_space:
        successor = best_successor(observed, with_space)
        hint = Advice(hint, "or let a node with space lead", Command("trigger transfer-leader", to=successor))
    return _space(False, f"{human_bytes(free)} free on node {source.node_id}, which sends the data", needed, hint)


def _judge_target(target: NodeStatus | None, needed: int, with_reserve: int, *, old_bytes: int, discards: bool) -> Finding:
    """Check that the target has `needed` bytes free, and warn unless it has `with_reserve`.

    Its old data takes `old_bytes`, which count only with `discards`.
    """
    if target is None or target.free_bytes is None:
        return _space(False, "free space is unknown", needed)
    if target.over_quota:
        measured = f"node {target.node_id} has reached its disk quota, whose size is unknown"
        return warning("space", measured, f"at least {human_bytes(needed)}", overridable=True)
    # An early copy either becomes the new data, or is deleted before that data arrives.
    free = target.free_bytes + (target.early_copy.stored_bytes if target.early_copy is not None else 0)
    measured = f"{human_bytes(free)} free"
    if old_bytes and discards:
        free += old_bytes
        measured = f"{human_bytes(free)} free without the old data"
    if free < needed:
        discardable_bytes = 0 if discards else old_bytes  # with `discards`, they count as free already
        return _space(False, measured, needed, _hint_for_target(target.node_id, needed - free, discardable_bytes))
    if free < with_reserve:
        return _warn_of_reserve(measured, with_reserve)
    return _space(True, measured, needed)


# -- wording ---------------------------------------------------------------------------------------


def _space(holds: bool, measured: str, needed: int, hint: Hint = "") -> Finding:
    return finding("space", holds, measured, f"at least {human_bytes(needed)}", hint=hint, overridable=True)


def _warn_of_reserve(measured: str, with_reserve: int) -> Finding:
    measured += ", too little for the data and the reserve; puts are refused unless a quorum of the voters has space"
    return warning("space", measured, f"at least {human_bytes(with_reserve)}", overridable=True)


def _hint_for_target(node: int, missing: int, discardable_bytes: int) -> Advice:
    """Advise to free space. Also offer to discard the old data if that frees at least a tenth of what is missing."""
    hint = _to_free(node, missing)
    if 10 * discardable_bytes >= missing:
        return Advice(hint, _to_discard(node, missing - discardable_bytes))
    return hint


def _to_free(node: int, missing: int) -> Advice:
    return Advice(f"free {human_bytes(missing)} on node {node}, or enlarge its disk")


def _to_discard(node: int, still_missing: int) -> Advice:
    discard = Command("rejoin-node", node, discard_old_data=True)
    if still_missing > 0:
        return Advice(f"or free only {human_bytes(still_missing)}, and give up any old data of the node", discard)
    return Advice("or give up any old data of the node", discard)
