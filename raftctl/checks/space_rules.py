"""The rule `space`: the disks have room for the copies of the data that a rebuild or a smaller cluster needs."""

from __future__ import annotations

from collections.abc import Collection
from typing import Final, NamedTuple

from raft_engine.common.limits import BULK_RESERVE_BYTES
from raftctl.advice import Advice, Command, Hint
from raftctl.checks.findings import Finding, finding, warning
from raftctl.checks.leader_fitness import best_successor
from raftctl.checks.limits import SPACE_RESERVE_BYTES
from raftctl.cluster.models import KeyValueCounts, NodeStatus, index_of
from raftctl.cluster.observation import Observation
from raftctl.text import human_bytes

_ROW_BYTES: Final = 10
"""The bytes that a key takes in a snapshot in addition to its name and value."""


class _Needed(NamedTuple):
    """The free bytes that a rebuild needs."""

    on_leader: int
    on_target: int


def enough_space(observed: Observation, target: int, *, discards: bool = False) -> Finding:
    """Check the disks of both ends of a rebuild. With `discards`, the target's old database counts as free."""
    leader = observed.leader
    status = observed.status(target)
    if leader is None:  # the size of the data comes from the leader's status, so only the reserve can be required
        return _judge_target(status, SPACE_RESERVE_BYTES, old_bytes=0, discards=discards)
    needed = _needed(leader, status)
    if shortage := _shortage_of_leader(observed, leader, target, needed.on_leader):
        return shortage
    return _judge_target(status, needed.on_target, old_bytes=_discardable_bytes(leader, status), discards=discards)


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
        keeps_full_snapshot = status.snapshot is not None and not status.has_checkpoint
        if node not in voters or keeps_full_snapshot or not status.file_bytes or free is None:
            continue
        size = _snapshot_bytes(status)
        needed = SPACE_RESERVE_BYTES + 2 * size
        measured = f"fewer than three voters write full snapshots; with {human_bytes(free)} free, node {node}"
        if free < size and status.has_checkpoint:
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
        if target.full_disk is not None or free < _needed(source, target).on_target:
            measured = (
                f"node {node} will need a whole snapshot, which may not fit into its {human_bytes(free)} of free space"
            )
            warnings.append(warning("space", measured, f"more space on node {node}, or --upto {log_end}", overridable=True))
    return warnings


# -- sizes -----------------------------------------------------------------------------------------


def _needed(leader: NodeStatus, target: NodeStatus | None) -> _Needed:
    on_leader = BULK_RESERVE_BYTES
    # A full store does not grow, and has left its nodes less than the usual margin. The node's own minimum is enough.
    reserve = leader.reserve  # a new leader knows its own space before it knows whether it refuses writes
    is_full = reserve is not None and (reserve.refuses_writes or reserve.available_bytes < reserve.reserve_bytes)
    on_target = (BULK_RESERVE_BYTES if is_full else SPACE_RESERVE_BYTES) + _database_bytes(leader)
    if target is not None and leader.sends_file_to(target):
        return _Needed(on_leader, on_target)
    # The target keeps a full snapshot beside the database that it builds from that snapshot.
    on_target += _snapshot_bytes(leader)
    if leader.has_checkpoint:  # the leader must write the full snapshot first
        on_leader += _snapshot_bytes(leader)
    return _Needed(on_leader, on_target)


def _snapshot_bytes(node: NodeStatus) -> int:
    counts = node.kv or KeyValueCounts()
    return counts.bytes + _ROW_BYTES * counts.keys


def _database_bytes(node: NodeStatus) -> int:
    return node.file_bytes if node.reports_file_size else _snapshot_bytes(node)


def _discardable_bytes(leader: NodeStatus, target: NodeStatus | None) -> int:
    """Return what `--discard-old-data` would free. A database of unknown size is assumed to be like the leader's."""
    if target is None or not target.can_discard:
        return 0
    if target.applied and target.file_bytes:
        return target.file_bytes
    return leader.file_bytes or _snapshot_bytes(leader)


# -- verdicts --------------------------------------------------------------------------------------


def _shortage_of_leader(observed: Observation, leader: NodeStatus, target: int, needed: int) -> Finding | None:
    """Return the failed rule if the leader lacks space. A leader that is the target hands over, and sends nothing."""
    free = leader.free_bytes
    if leader.node_id == target or free is None or free >= needed:
        return None
    hint = _to_free(leader.node_id, needed - free)
    voters_up = [one for one in observed.statuses if one.node_id in observed.up_without(target)]
    with_space = [one.node_id for one in voters_up if one.free_bytes is not None and one.free_bytes >= needed]
    if with_space:
        successor = best_successor(observed, with_space)
        hint = Advice(hint, "or let a node with space lead", Command("trigger transfer-leader", to=successor))
    return _space(False, f"{human_bytes(free)} free on node {leader.node_id}, which sends the data", needed, hint)


def _judge_target(target: NodeStatus | None, needed: int, *, old_bytes: int, discards: bool) -> Finding:
    """Check that the target has `needed` bytes free. Its old database takes `old_bytes`, which count only with `discards`."""
    if target is None or target.free_bytes is None:
        return _space(False, "free space is unknown", needed)
    # An early copy either becomes the new data, or is deleted before that data arrives.
    free = target.free_bytes + (target.early_copy.stored_bytes if target.early_copy is not None else 0)
    measured = f"{human_bytes(free)} free"
    if old_bytes and discards:
        free += old_bytes
        measured = f"{human_bytes(free)} free without the old data"
    if free >= needed:
        return _space(True, measured, needed)
    discardable_bytes = 0 if discards else old_bytes  # with `discards`, they count as free already
    return _space(False, measured, needed, _hint_for_target(target.node_id, needed - free, discardable_bytes))


# -- wording ---------------------------------------------------------------------------------------


def _space(holds: bool, measured: str, needed: int, hint: Hint = "") -> Finding:
    return finding("space", holds, measured, f"at least {human_bytes(needed)}", hint=hint, overridable=True)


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
