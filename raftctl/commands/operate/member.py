"""member add, set-address, promote, demote, remove."""

from __future__ import annotations

import functools
from collections.abc import Callable
from typing import Annotated

from raftctl.actions import membership
from raftctl.actions.action import Action, plan_for
from raftctl.actions.etcd import members as etcd_members
from raftctl.actions.membership import observe_settled
from raftctl.actions.perform import perform, perform_in_turn
from raftctl.actions.settling import settled_plan
from raftctl.advice import NODE, Advice, Command, see
from raftctl.cluster.models import Address
from raftctl.cluster.observation import ALL_NODES, Observation
from raftctl.commands.member_addresses import advising_installation, ask_member, ask_members
from raftctl.commands.options import NodeArgument, NodesArgument, argument, option
from raftctl.config.settings import Engine
from raftctl.errors import CtlError, usage
from raftctl.session import Session


def add(
    session: Session,
    member: Annotated[list[str], argument("HOST...", "Host or management URL of a node, or ID=RAFT,URL.")],
    voter: Annotated[bool, option("--voter", "Promote the nodes once all have caught up.")] = False,
) -> None:
    """Add nodes as learners, and wait until they have caught up.

    The nodes must be running, with empty data directories. On etcd, pass NAME=PEER-URL, and start the
    member afterwards with the options that are printed.
    """
    if session.settings.engine is Engine.ETCD:
        if len(member) > 1:
            hint = Advice("add one member and start it, then", Command("member promote", NODE))
            raise usage("etcd can add only one learner at a time", hint)
        perform(
            session, [plan_for(session.observe_with_leader(), lambda now: etcd_members.add(session.etcd, now, member[0]))]
        )
        return
    with advising_installation(session):
        members = ask_members(session, member)
    at_plan = observe_settled(session, full_timeout_for=ALL_NODES if voter else ())
    if len(members) == 1 and not voter:
        node, address = members.popitem()
        perform(session, [plan_for(at_plan, lambda now: membership.add(session, now, node, address))])
    else:
        _add_in_turn(session, at_plan, members, as_voters=voter)


def _add_in_turn(session: Session, at_plan: Observation, members: dict[int, Address], *, as_voters: bool) -> None:
    """Add the nodes one at a time. With `as_voters`, promote them together at the end.

    The operator confirms the whole change once. Each step is planned only when its turn comes, from a new poll.
    """

    def observe() -> Observation:
        now = observe_settled(session, full_timeout_for=ALL_NODES if as_voters else ())
        if now.membership.voters != at_plan.membership.voters:
            raise CtlError("precondition_failed", "the voters have changed since the plan", hint="repeat the command")
        return now

    def plan_addition(node: int) -> Action:
        return membership.add(session, observe(), node, members[node])

    def plan_promotion() -> Action:
        # A node that has just installed a snapshot still lacks the entries that were written meanwhile.
        return settled_plan(session, observe, functools.partial(membership.promote, session, nodes=list(members)))

    steps: list[Callable[[], Action]] = [functools.partial(plan_addition, node) for node in members]
    if as_voters:
        steps.append(plan_promotion)
    whole_change = plan_for(at_plan, lambda now: membership.add_all(session, now, members, as_voters=as_voters))
    perform_in_turn(session, whole_change, steps)


def set_address(
    session: Session,
    member: Annotated[str, argument("URL", "The node's new URL, or ID=RAFT,URL if it has not moved yet.")],
) -> None:
    """Change the addresses of a member that has moved.

    You can restart the node on its new addresses either before or after this command. If the cluster has no
    leader, use raft-engine set-address. On etcd, pass NAME=PEER-URL, and restart the member with that URL.
    """
    if session.settings.engine is Engine.ETCD:
        perform(session, [plan_for(observe_settled(session), lambda now: etcd_members.set_address(session, now, member))])
        return
    node, address = ask_member(session, member)
    observed = observe_settled(session, full_timeout_for=())
    perform(session, [plan_for(observed, lambda now: membership.set_address(session, now, node, address))])


def promote(session: Session, node: NodesArgument) -> None:
    """Turn learners that have caught up into voters."""
    observe = functools.partial(observe_settled, session)
    plan = functools.partial(membership.promote, session, nodes=sorted({*node}))
    perform(session, [settled_plan(session, observe, plan)])


def demote(session: Session, node: NodeArgument) -> None:
    """Turn a voter into a learner."""
    perform(session, [plan_for(observe_settled(session), lambda now: membership.demote(session, now, node))])


def remove(session: Session, node: NodesArgument) -> None:
    """Remove voters or learners. Their processes keep running.

    Nodes are removed one at a time. Unreachable nodes go first, and the leader goes last.
    """
    at_plan = observe_settled(session)
    nodes = sorted({*node}, key=lambda one: (at_plan.is_up(one), at_plan.leads(one), one))
    whole_change = plan_for(at_plan, lambda now: membership.remove(session, now, *nodes))
    if len(nodes) == 1:
        perform(session, [whole_change])
        return

    def plan_removal(target: int, already_removed: list[int]) -> Action:
        now = observe_settled(session)
        expected_voters = {*at_plan.membership.voters} - {*already_removed}
        if {*now.membership.voters} != expected_voters:
            raise CtlError("precondition_failed", "the voters have changed since the plan", hint=see("member list"))
        return membership.remove(session, now, target)

    steps = [functools.partial(plan_removal, target, nodes[:at]) for at, target in enumerate(nodes)]
    perform_in_turn(session, whole_change, steps)
