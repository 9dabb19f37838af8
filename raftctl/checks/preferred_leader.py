"""Decides whether a voter of a higher `leader_priority` should replace the leader.

`trigger transfer-leader --preferred` acts on the result, often from cron, and `doctor` reports it. Nobody watches such a
transfer, and the present leader works. So every doubt about a voter is a reason to leave the leadership where it is.
"""

from __future__ import annotations

from typing import Final, NamedTuple

from raft_engine.common.run_record import RunSummary
from raftctl.advice import Command
from raftctl.checks.leader_fitness import best_successor, why_unfit_to_lead
from raftctl.checks.trigger_rules import has_working_leader
from raftctl.cluster.observation import Observation
from raftctl.text import printable

TO_PREFERRED_LEADER: Final = Command("trigger transfer-leader", preferred=True, yes=True)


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
    if fit := [node for node in outranking if not why_unfit_to_lead(observed, node)]:
        chosen = outranking[best_successor(observed, fit)]
    else:
        chosen = max(outranking.values(), key=lambda status: status.leader_priority)
    comparison = (
        f"node {leader.node_id} leads with priority {leader.leader_priority}, "
        f"but node {chosen.node_id} has priority {chosen.leader_priority}"
    )
    return Preference(chosen.node_id, comparison, _why_not_now(observed, run) or why_unfit_to_lead(observed, chosen.node_id))


def _why_not_now(observed: Observation, run: RunSummary | None) -> str:
    """Return why leadership should go to no other node at present, or ""."""
    if run is not None:
        return printable(run.text)
    if len(observed.membership.configs) > 1 or not observed.membership.committed:
        return "the members are being changed"
    return "" if has_working_leader(observed) else "the cluster takes no writes"
