"""Defines when a voter is fit to lead, for every command and every piece of advice that chooses a leader.

- A transfer that is optional, as for a priority, goes only to a fit voter (`why_unfit_to_lead`).
- A handover that is needed goes to the best voter, even if none is fit (`best_successor`).
- A transfer or an election warns of its target's `lasting_fault`, and is not refused for it.

Links between followers count only in a poll that has passed through `client/links.py`.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import NamedTuple

from raft_engine.common.limits import LAG_MAX
from raft_engine.common.succession import rank
from raftctl.checks.limits import SPACE_RESERVE_BYTES, SYNC_MS_SLOW
from raftctl.cluster.majority import majority
from raftctl.cluster.models import NodeStatus, index_of
from raftctl.cluster.observation import Observation
from raftctl.text import human_bytes, human_ms, node_list


class _Handicap(NamedTuple):
    """What speaks against a voter as the leader, the gravest first. The better voter sorts first."""

    fitness: int
    has_full_disk: bool
    members_cut_off: int
    is_unfit: bool


def _handicap(observed: Observation, node: int) -> _Handicap:
    status = observed.status(node)
    return _Handicap(
        fitness=0 if status is None else status.fitness,
        has_full_disk=status is not None and status.free_bytes is not None and status.free_bytes < SPACE_RESERVE_BYTES,
        members_cut_off=len(_cut_off_from(observed, node)),
        is_unfit=bool(why_unfit_to_lead(observed, node)),
    )


def best_successor(observed: Observation, voters: Iterable[int]) -> int:
    """Return the voter that should lead next: one that is caught up, with the least handicap, and then in the engine's
    order of priority and lag.
    """

    def order(node: int) -> tuple[object, ...]:
        is_lag_unknown = observed.replication(node) is None  # as for every node while there is no leader
        is_ready = is_lag_unknown or not observed.why_behind(node, LAG_MAX)
        against = _handicap(observed, node)
        of_engine = rank(node, is_ready, against.fitness, observed.lag(node) or 0, _priority_in_effect(observed, node))
        return not is_ready, against, of_engine

    return min(voters, key=order)


def find_source(observed: Observation, target: int) -> NodeStatus | None:
    """Return the node that will send its data to `target`: the leader, or its successor if the target itself leads."""
    heirs = observed.up_without(target)
    if observed.leads(target) and heirs:
        return observed.status(best_successor(observed, heirs))
    return observed.leader


def why_unfit_to_lead(observed: Observation, node: int) -> str:
    """Return a sentence that says why a voter might lead badly, or "" if it is fit."""
    status = observed.status(node)
    if status is None or not observed.is_up(node):
        return f"node {node} {observed.absence(node)}"
    if node in observed.drained:
        return f"node {node} is drained"
    if status.is_damaged:
        return f"node {node} has {status.data_fault} data"
    return lasting_fault(observed, node) or _delay(observed, status)


def lasting_fault(observed: Observation, node: int) -> str:
    """Return a sentence about a fault of a voter's disk, links or settings, or ""."""
    status = observed.status(node)
    if status is None:
        return ""
    if status.free_bytes is not None and status.free_bytes < space_needed_bytes(status):
        return f"node {node} has only {human_bytes(status.free_bytes)} of free disk space"
    if cut_off := _cut_off_from(observed, node):
        return f"node {node} has no working link with {node_list(cut_off)}"
    if not status.runtime_config.enable_tick or not status.runtime_config.enable_heartbeat:
        return f"node {node} would send no heartbeats"
    if status.out_of_service:
        return f"node {node} is out of service"
    if status.stalled_recently:
        return f"node {node} has lately had a stalled disk"
    if status.sync_ms is not None and status.sync_ms >= SYNC_MS_SLOW:
        return f"node {node} takes {human_ms(status.sync_ms)} to sync its log"
    return ""


def space_needed_bytes(status: NodeStatus) -> int:
    """Return the free space that a node needs for its log and its next snapshot. A checkpoint copies no data."""
    return SPACE_RESERVE_BYTES + (0 if status.snapshot_is_point else status.data_bytes or 0)


def _cut_off_from(observed: Observation, node: int) -> list[int]:
    """Return the members whose broken link with a node counts against that node.

    A member without any working link is at fault itself, and no choice of a leader helps it. It counts against
    the others only if they are no majority without it.
    """
    unlinked = find_unlinked(observed.broken_links, node)
    up = {member for member in observed.membership.members if observed.is_up(member)}
    isolated = {member for member in up if find_unlinked(observed.broken_links, member) >= up - {member}}
    voters = observed.membership.voters
    has_majority = len(up.intersection(voters) - unlinked) >= majority(len(voters))
    return sorted(unlinked - isolated if has_majority else unlinked)


def find_unlinked(broken_links: Iterable[tuple[int, int]] | None, node: int) -> set[int]:
    """Return the members that a node does not reach, or that do not reach it. A leader needs both directions."""
    return {other for link in broken_links or () if node in link for other in link} - {node}


def _delay(observed: Observation, status: NodeStatus) -> str:
    """Return a sentence if a voter does not keep up at present, or ""."""
    node = status.node_id
    unapplied = index_of(status.committed) - index_of(status.applied)
    if unapplied > LAG_MAX:
        return f"node {node} has yet to apply {unapplied} entries"
    if observed.leader is None or observed.leads(node):
        return ""
    if behind := observed.why_behind(node, LAG_MAX):
        return behind
    is_prompt = observed.is_etcd or observed.is_prompt(node)  # etcd does not report when a member has last answered
    return "" if is_prompt else f"node {node} is slow to answer the leader"


def _priority_in_effect(observed: Observation, node: int) -> int:
    """Return the priority of a voter, or 0 if the voter is not prompt or has lately stalled."""
    status = observed.status(node)
    if status is None or status.stalled_recently or not observed.is_prompt(node):
        return 0
    return status.leader_priority
