"""How to free disk space on a node. The steps that lose nothing come first, and none of them is automatic.

The replicas' disks usually fill together. The steps then name no node, so that `doctor` prints them once.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

from raft_engine.common.limits import BULK_RESERVE_BYTES
from raftctl.advice import Advice, Command, Hint, Placeholder
from raftctl.checks.diagnosis import DoctorInput
from raftctl.checks.limits import SPACE_RESERVE_BYTES
from raftctl.cluster.majority import majority
from raftctl.cluster.models import NodeStatus, Space, index_of
from raftctl.cluster.observation import Observation
from raftctl.text import human_bytes, node_list

_LOG_FILE_BYTES: Final = 16 * 2**20
_WORTH_A_STEP_BYTES: Final = 2**20


def space_of(facts: DoctorInput, status: NodeStatus) -> Space:
    """Return what takes a node's space. For a node that has not measured it, use the sizes in its other replies."""
    if (measured := facts.space.get(status.node_id)) is not None:
        return measured
    listing = facts.retired.get(status.node_id)
    return Space(
        log_bytes=status.log_bytes or 0,
        state_bytes=0 if status.application else status.file_bytes,
        retired_bytes=0 if listing is None else sum(one.size_bytes for one in listing.items),
    )


def removable_bytes(facts: DoctorInput, node: int) -> int | None:
    """Return the size of a node's retired data that nothing needs, or None if there is no such data."""
    if _has_run(facts) or facts.now.absences or node not in facts.retired:
        return None
    sizes = [one.size_bytes for one in facts.retired[node].items if one.kept is None]
    return sum(sizes) if sizes else None


def to_free_space(facts: DoctorInput, status: NodeStatus, short: Sequence[NodeStatus]) -> Advice:
    """Return the steps that work now. `short` has all nodes that lack space."""
    if status.stopped or status.fatal is not None:
        return Advice(to_purge_full_disk(facts.now, status), _for_retired_data(facts, status), _for_stopped_engine(status))
    other_bytes = space_of(facts, status).other_bytes
    may_have_other_files = other_bytes is None or other_bytes >= _WORTH_A_STEP_BYTES
    return Advice(
        _to_purge(facts, status, short),
        _for_retired_data(facts, status),
        "free disk space by deleting files that belong to no node, or enlarge the disk"
        if may_have_other_files
        else "enlarge the disk",
        _to_delete_keys(facts.now, status, short),
    )


def to_purge_full_disk(observed: Observation, status: NodeStatus) -> Advice:
    """Return the purge for a node whose engine has stopped on a full disk, unless it is known to free nothing."""
    purgeable = [one.node_id for one in observed.statuses if one.full_disk and one.full_disk.purgeable_bytes != 0]
    if status.node_id not in purgeable:
        return Advice()
    purge = Command("purge-log", upto="snapshot")
    return Advice("to delete old log entries", _aimed(purge, observed, status.node_id, purgeable))


def _aimed(purge: Command, observed: Observation, node: int, in_need: Sequence[int]) -> Command:
    """Return the purge for one node, or for all if every member needs it."""
    if sorted(in_need) == observed.membership.members:
        return purge.with_options(all=True)
    return purge.with_options(node=node)


def _for_stopped_engine(status: NodeStatus) -> Hint:
    if status.over_quota:
        return "raise the disk quota of its data directory, then restart its process unless it returns by itself"
    free = "free disk space or enlarge the disk"
    if status.full_disk is None:
        return (
            f"{free}, by at least {human_bytes(SPACE_RESERVE_BYTES)}, then restart its process unless it returns by itself"
        )
    if (status.free_bytes or 0) >= status.full_disk.needed_bytes:
        return "unless the node returns by itself, check the disk's quota and inodes, and restart its process"
    return f"{free} until {human_bytes(status.full_disk.needed_bytes)} are free, then restart its process unless it returns by itself"


def _to_purge(facts: DoctorInput, status: NodeStatus, short: Sequence[NodeStatus]) -> Advice:
    observed = facts.now
    purge = _purge(facts, status)
    if purge is None:
        return Advice()
    in_need = [one.node_id for one in short if observed.runs(one.node_id) and _purge(facts, one) == purge]
    advice = Advice("to delete old log entries", _aimed(purge, observed, status.node_id, in_need))
    # After the purge, such a node would need a snapshot, for which it has no space.
    if stopped := [one.node_id for one in short if one.fatal is not None]:
        return advice.under(f"once {node_list(stopped, 'has', 'have')} caught up")
    return advice


def _purge(facts: DoctorInput, status: NodeStatus) -> Command | None:
    """Return the purge that frees space on a running node, if there is one. Only whole files are deleted."""
    purge = Command("purge-log", upto="snapshot")
    space = space_of(facts, status)
    has_full_file = (status.log_bytes or 0) >= 2 * _LOG_FILE_BYTES
    if has_full_file and _snapshot_fits(status, space):
        return purge.with_options(snapshot=True)
    if status.node_id not in facts.space:  # the node's spare files are unknown
        return purge if index_of(status.snapshot) > index_of(status.purged) else None
    has_spare_files = space.log_bytes - (status.log_bytes or 0) >= 2 * _LOG_FILE_BYTES  # one is always made again
    has_covered_file = has_full_file and index_of(status.snapshot) > index_of(status.purged)
    return purge if status.snapshot is not None and (has_spare_files or has_covered_file) else None


def takes_checkpoints(status: NodeStatus) -> bool:
    """Return whether the node's next snapshot is only a checkpoint of its database."""
    return status.snapshot_is_point or (status.file_bytes > 0 and len(status.membership.voters) > 2)


def _snapshot_fits(status: NodeStatus, space: Space) -> bool:
    if takes_checkpoints(status):  # the database first has to store the changes that it holds in memory
        return (status.free_bytes or 0) >= _LOG_FILE_BYTES
    size_bytes = space.snapshot_bytes if status.application else status.data_bytes or 0
    return (status.free_bytes or 0) >= size_bytes + BULK_RESERVE_BYTES


def _for_retired_data(facts: DoctorInput, status: NodeStatus) -> Advice:
    if space_of(facts, status).retired_bytes < _WORTH_A_STEP_BYTES or _has_run(facts):
        return Advice()
    if removable_bytes(facts, status.node_id) and facts.now.leader is not None:
        return Advice("to delete retired data", Command("retired remove", node=status.node_id))
    return Advice("move all directories retired-* from the node's data directory to another disk")


def _has_run(facts: DoctorInput) -> bool:
    """Return whether a run is unfinished. Its undo may need retired data."""
    return bool(facts.unfinished_runs) or any(status.run for status in facts.now.statuses)


def _has_quorum_with_space(observed: Observation, short: Sequence[NodeStatus]) -> bool:
    """Return whether the voters that have space are a quorum, or would be one if all of them were up."""
    voters = observed.membership.voters
    lacking = {status.node_id for status in short}
    if observed.is_store_full:  # the leader may know of shortages that raftctl cannot see
        lacking.update(filter(observed.answers_only_leader, voters))
    return len(set(voters) - lacking) >= majority(len(voters))


def _to_delete_keys(observed: Observation, status: NodeStatus, short: Sequence[NodeStatus]) -> Advice:
    """Return how to delete keys, but only if the whole cluster lacks space, and the node would apply the deletion."""
    if status.application or (status.data_bytes or 0) < _WORTH_A_STEP_BYTES:
        return Advice()
    if observed.leader is None or not observed.quorum.takes_writes:
        return Advice()
    if _has_quorum_with_space(observed, short) or not observed.is_up(status.node_id):
        return Advice()
    if (reserve := status.reserve) is not None and status.snapshot_is_point:
        would_be_available = reserve.available_bytes + max(status.file_bytes, status.data_bytes or 0)
        if would_be_available < reserve.reserve_bytes:  # deleting every key would not end the refusals
            return Advice()
    delete = Command("kv delete", prefix=Placeholder("PREFIX"))
    return Advice(
        "or find the largest prefixes",
        Command("kv usage"),
        "stop the application that writes too much, and delete a prefix that can go",
        delete,
    )
