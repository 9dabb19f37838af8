"""Requests of runbooks to the leader: transfer, new learner, barrier, permission to rejoin. If the leader
changes, the requests are sent to the new leader.

Source: docs/rejoin.md.
"""

from __future__ import annotations

from typing import Final, NamedTuple

from raftctl.checks.leader_fitness import best_successor
from raftctl.client.links import with_links_for_handover
from raftctl.cluster.majority import in_every_majority
from raftctl.cluster.models import Address, BarrierReply, Expect, NodeStatus, index_of
from raftctl.cluster.observation import Observation
from raftctl.cluster.states import Flow, Role
from raftctl.errors import CtlError
from raftctl.runbook.framework import Run, Step
from raftctl.runbook.steps.goal import expect_same_members, is_settled, leader_of, reach, retry_on_leader_change

ARM_TTL_S: Final = 600.0
"""The lifetime of the permission to rejoin, so that the permission expires if raftctl is killed."""
BARRIER_WAIT_S: Final = 10.0
_ADD_WAIT_S: Final = 0.2
"""The leader would wait until a new learner has caught up, but a run follows that itself. 0 means the leader's default."""
_POLL_EVERY_S: Final = 0.05
"""Writes in progress end within milliseconds."""


def leader_without(observed: Observation, target: int) -> NodeStatus:
    """Return the leader, which must be another node than `target`.

    Raises:
        CtlError: No node leads, or the target is the leader.
    """
    leader = leader_of(observed)
    if leader.node_id == target:
        raise CtlError(
            "is_leader", f"node {target} is the leader, and this step needs another node to lead", rule_ids=["not-leader"]
        )
    return leader


class HandOver(NamedTuple):
    """The result of `hand_over`. `to` is the new leader, or None if the target did not lead."""

    to: int | None
    summary: str


def hand_over(run: Run, target: int, timeout_s: float = BARRIER_WAIT_S) -> HandOver:
    """Move leadership away from `target`, and wait until another node leads.

    A drained voter gets leadership only if no other voter can.

    If this call requests a transfer, it also waits until the target has answered all writes that it accepted.
    If another node leads without that request, the target is not asked anything, because it may be down. A caller
    that needs those answers in either case calls `wait_for_writes`.

    Args:
        timeout_s: The time limit for the target to apply its log.
    """
    has_requested_transfer = False
    broken_links: frozenset[tuple[int, int]] | None = None

    def transfer(observed: Observation) -> None:
        nonlocal has_requested_transfer, broken_links
        leader = leader_of(observed)
        voters = observed.membership.voters
        heirs = [node for node, one in observed.targets.items() if node in voters and one.state == Flow.REPLICATE]
        if not heirs and observed.up_without(target):
            return  # a new leader has not heard from the other voters yet
        if not heirs:
            raise CtlError("target_unreachable", "no other voter can take over leadership")
        if len(heirs) > 1:  # a retry does not probe the links again
            observed = with_links_for_handover(run.client, observed.with_broken_links(broken_links), run.session.deadline)
            broken_links = observed.broken_links
        has_requested_transfer = True
        expect = Expect(term=leader.term, leader=leader.node_id)
        run.client.transfer_leader(best_successor(observed, heirs), expect=expect, wait_s=BARRIER_WAIT_S)

    def another_leads(observed: Observation) -> bool:
        return observed.leader is not None and observed.leader.node_id != target

    # These errors are retried, because one slow disk sync of the successor can cause them.
    retried_codes = {"transfer_timed_out", "election_lost"}
    observed = reach(run, another_leads, transfer, f"node {target} is still the leader", passing=retried_codes)
    successor = leader_of(observed)
    if not has_requested_transfer:
        return HandOver(None, f"node {target} is not the leader")
    wait_for_writes(run, target, timeout_s)
    return HandOver(successor.node_id, f"node {successor.node_id} leads term {successor.term}")


def wait_for_writes(run: Run, node: int, timeout_s: float) -> None:
    """Wait until the node has applied its log, and so answered all writes that it accepted as leader.

    Entries that the new leader overwrites do not count.

    Raises:
        CtlError: `not_observed` if the node has not applied its log in time.
    """
    again = run.poll(timeout_s, every_s=_POLL_EVERY_S)
    status = run.client.status(node)
    accepted = index_of(status.last_log)
    # The log shrinks if the new leader overwrites entries.
    while (applied := index_of(status.applied)) < min(accepted, index_of(status.last_log)):
        if not again():
            raise CtlError("not_observed", f"node {node} has applied only {applied} of {accepted} entries")
        status = run.client.status(node)


def add_learner(run: Run, node: int, address: Address) -> None:
    """Add the node as a learner unless it is a member, and wait until it is one."""

    def add(observed: Observation) -> None:
        if observed.role(node) == Role.NONE:
            run.session.engine.add_learner(node, address, expect=expect_same_members(observed), wait_s=_ADD_WAIT_S)

    def is_member(observed: Observation) -> bool:
        return is_settled(observed) and observed.role(node) != Role.NONE

    reach(run, is_member, add, f"node {node} is not a member")


def barrier_without(run: Run, observed: Observation, leader: NodeStatus, target: int) -> BarrierReply:
    """Make this leader, in this term, append an entry that enough voters other than the target
    hold.

    Raises:
        CtlError: `quorum_impossible` if too few voters hold the entry. Errors of the leader are raised too.
    """
    expect = Expect(term=leader.term, leader=leader.node_id)
    barrier = run.session.engine.barrier([target], digest=False, expect=expect, wait_s=BARRIER_WAIT_S)
    voters = observed.membership.voters
    holders = {node_id for node_id in barrier.acked_by if node_id in voters and node_id != target}
    needed = in_every_majority(len(voters))
    if len(holders) < needed or barrier.log_id.term != leader.term:
        message = (
            f"only {len(holders)} of the other voters have every write up to {barrier.log_id}, "
            f"but {needed} must confirm that in term {leader.term}"
        )
        raise CtlError("quorum_impossible", message, rule_ids=["holders-without-target"])
    return barrier


def grant_permission_through(run: Run, leader: NodeStatus, target: int) -> None:
    """Make this leader, in this term, grant the target the permission to rejoin with less data."""
    expect = Expect(term=leader.term, leader=leader.node_id)
    run.session.engine.allow_next_revert(target, allow=True, ttl_s=ARM_TTL_S, expect=expect)


def grant_permission(run: Run, target: int) -> None:
    """Grant that permission through the present leader."""
    retry_on_leader_change(run, lambda: grant_permission_through(run, leader_without(run.client.observe(), target), target))


def clean_up(target: int) -> Step:
    """Return the last step of a rejoin, which revokes the permission if the node has not used it."""
    unused = f"revoked the unused permission for node {target} to come back empty"
    return Step(name="disarm", title="Clean up", do=lambda run: unused if disarm(run, target) else "")


def disarm(run: Run, target: int) -> bool:
    """Revoke the permission to rejoin, and return whether the target had a permission.

    The permission exists only in the memory of one leader, and ends with that node's leadership.
    """

    def attempt() -> bool:
        observed = run.client.observe()
        if not observed.is_revert_permitted(target):
            return False
        run.session.engine.allow_next_revert(target, allow=False, ttl_s=0.0, expect=None)
        return True

    return retry_on_leader_change(run, attempt)
