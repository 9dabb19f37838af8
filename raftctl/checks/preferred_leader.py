"""Decides whether a voter of a higher `leader_priority` should replace the leader.

`trigger elect --yes` acts on the result, often from cron, and `doctor` reports it. Nobody watches such a transfer, and
the present leader works. So every doubt about a voter is a reason to leave the leadership where it is.
"""

from __future__ import annotations

from typing import NamedTuple

from raft_engine.common.limits import LAG_MAX
from raft_engine.common.run_record import RunSummary
from raftctl.checks.limits import SYNC_MS_SLOW
from raftctl.checks.trigger_rules import best_successor, has_working_leader
from raftctl.cluster.models import NodeStatus, index_of
from raftctl.cluster.observation import Observation
from raftctl.text import human_ms, printable


class Preference(NamedTuple):
    """A voter whose priority is higher than the leader's.

    Attributes:
        comparison: A sentence that names both nodes and their priorities.
        obstacle: A sentence that says why the voter should not take over now, or "" if it should.
    """

    node: int
    comparison: str
    obstacle: str


def preference(observed: Observation, run: RunSummary | None) -> Preference | None:
    """Return the best fit voter that outranks the leader. If none is fit, return the one with the highest priority.

    The result is None if there is no leader, or if no voter that answers outranks it.

    Args:
        run: The run that is in progress or was interrupted.
    """
    leader = observed.leader
    if leader is None:
        return None
    voters = [status for status in observed.statuses if status.node_id in observed.membership.voters]
    outranking = {status.node_id: status for status in voters if status.leader_priority > leader.leader_priority}
    if not outranking:
        return None
    if fit := [node for node, status in outranking.items() if not _why_unfit(observed, status)]:
        chosen = outranking[best_successor(observed, fit)]
    else:
        chosen = max(outranking.values(), key=lambda status: status.leader_priority)
    comparison = (
        f"node {leader.node_id} leads with priority {leader.leader_priority}, "
        f"but node {chosen.node_id} has priority {chosen.leader_priority}"
    )
    return Preference(chosen.node_id, comparison, _why_not_now(observed, run) or _why_unfit(observed, chosen))


def _why_not_now(observed: Observation, run: RunSummary | None) -> str:
    """Return why leadership should go to no other node at present, or ""."""
    if run is not None:
        return printable(run.text)
    if len(observed.membership.configs) > 1 or not observed.membership.committed:
        return "the members are being changed"
    return "" if has_working_leader(observed) else "the cluster takes no writes"


def _why_unfit(observed: Observation, status: NodeStatus) -> str:
    """Return why a voter might lead worse than the present leader, or ""."""
    node = status.node_id
    if absence := observed.absence(node):
        return f"node {node} {absence}"
    if fault := _own_fault(status):
        return f"node {node} {fault}"
    if behind := observed.why_behind(node, LAG_MAX):
        return behind
    return "" if observed.is_prompt(node) else f"node {node} is slow to answer the leader"


def _own_fault(status: NodeStatus) -> str:
    """Return what a node's own status says against its leading, as the text that follows its name, or ""."""
    switches = status.runtime_config
    if not switches.enable_elect:
        return "is drained"
    if not switches.enable_tick or not switches.enable_heartbeat:
        return "would send no heartbeats"
    if status.is_damaged:
        return f"has {status.data_fault} data"
    if status.out_of_service:
        return "is out of service"
    if status.stalled_recently:
        return "has lately had a stalled disk"
    if status.sync_ms is not None and status.sync_ms >= SYNC_MS_SLOW:
        return f"takes {human_ms(status.sync_ms)} to sync its log"
    unapplied = index_of(status.committed) - index_of(status.applied)
    return f"has yet to apply {unapplied} entries" if unapplied > LAG_MAX else ""
