"""Membership changes as actions: their plan, their rules, and how their effect is observed.

Every plan shows quorum and failure tolerance before and after. `_change` builds what all plans share, from the
request (`send`), a test of a later poll for the effect (`is_done`), and the sentence that reports it (`done`).
Source: dissertation 4.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Container, Mapping, Sequence
from functools import partial

from msgspec.structs import replace

from raft_engine.common.limits import LAG_MAX
from raftctl.actions import requests
from raftctl.actions.action import Action, same_members_as, wait_s
from raftctl.actions.triggers import leader_of
from raftctl.advice import HOST, Advice, Command, Hint, see
from raftctl.checks.deployment_advice import after_removal
from raftctl.checks.etcd.hashes import find_outvoted
from raftctl.checks.findings import Finding, enforce, finding, unknown, warning
from raftctl.checks.leader_fitness import best_successor, why_unfit_to_lead
from raftctl.checks.limits import tolerates
from raftctl.checks.member_rules import check_intact_copy, config_settled, has_intact_data, voters_up_without
from raftctl.checks.recovery_advice import has_quorum_without
from raftctl.checks.space_rules import check_space_on_new_member, space_for_fewer_voters
from raftctl.checks.trigger_rules import advise_on_lagging, check_member, has_leader
from raftctl.client.links import with_links_for_handover
from raftctl.client.progress import await_last_entry
from raftctl.cluster.headway import Headway
from raftctl.cluster.majority import majority
from raftctl.cluster.models import ActionReply, Address, Expect, Membership, NodeStatus
from raftctl.cluster.observation import ALL_NODES, Observation
from raftctl.cluster.quorum import Count, count
from raftctl.cluster.states import Role
from raftctl.deadline import TIMEOUT_S, TRANSIENT_S, poll
from raftctl.errors import CtlError
from raftctl.output.prompt import Tier
from raftctl.session import Session
from raftctl.text import are, by_count, counted, node_list


def observe_settled(session: Session, *, full_timeout_for: Container[int] = ALL_NODES) -> Observation:
    """Poll the nodes for a plan. Retry briefly while the last membership change is not committed.

    Raises:
        CtlError: No node answers.
    """
    wait_for_s = min(TRANSIENT_S, session.deadline.left_s / 2) if session.deadline.seconds else 0
    again = poll(wait_for_s)
    while True:
        observed = session.observe_with_leader(full_timeout_for=full_timeout_for)
        is_unsettled = observed.leader is not None and config_settled(observed, None).verdict.refuses
        if not is_unsettled or not again():
            return observed


def add(session: Session, observed: Observation, node: int, address: Address) -> Action:
    """Add a learner. A learner causes replication traffic, but changes no quorum."""
    membership = observed.membership
    headway = Headway()
    effect = f"node {node} ({address.raft}) receives all data and does not vote"
    action = _change(
        session,
        observed,
        name="add_learner",
        what=f"add node {node} to cluster {observed.cluster} as a learner",
        requested=requests.AddLearner(node, address.raft, address.management),
        voters=membership.voters,
        rules=[_not_a_member(observed, node, address), check_space_to_join(session, observed, node, address)],
        send=lambda expect: session.engine.add_learner(node, address, expect=expect, wait_s=wait_s(session)),
        is_done=lambda after: _has_joined(after, node),
        done=f"node {node} is a member and has caught up",
        further_steps=[Advice(effect, "to make it a voter afterwards", Command("member promote", node))],
    )
    return replace(
        action,
        catches_up=node,
        has_work=node not in membership.members,
        # A snapshot or a long log may outlast the default of --timeout.
        works=lambda after: (
            headway.note(after, node) or (after.receives_snapshot(node) and not after.rejects_snapshot(node))
        ),
    )


def _has_joined(observed: Observation, node: int) -> bool:
    is_member = node in observed.membership.members
    return is_member and not observed.why_behind(node, LAG_MAX) and not observed.lacks_membership(node)


def check_space_to_join(session: Session, observed: Observation, node: int, address: Address) -> Finding:
    """Return the rule `space` for a node that joins. The poll lacks such a node, so it is asked at its address."""
    if node in observed.membership.members:
        return check_space_on_new_member(observed, observed.status(node))
    return check_space_on_new_member(observed, ask_joining(session, {node: address}, is_poll=True).get(node))


def ask_joining(session: Session, addresses: Mapping[int, Address], *, is_poll: bool = False) -> dict[int, NodeStatus]:
    """Return the status of each node that answers at its address. The nodes need not be members or endpoints."""
    urls = {node: address.management for node, address in addresses.items()}
    answers = session.engine.statuses_at([*urls.values()], is_poll=is_poll)
    statuses = {url: answer for url, answer in answers.items() if isinstance(answer, NodeStatus)}
    return {status.node_id: status for url, status in statuses.items() if urls.get(status.node_id) == url}


def _not_a_member(observed: Observation, node: int, address: Address) -> Finding:
    """Check that the id is free. A member at the same address passes too, so that the command can be repeated."""
    membership = observed.membership
    required = f"node {node} is not a member yet"
    if node not in membership.members:
        return finding("not-a-member", True, f"node {node} is not a member", required)
    measured = f"node {node} is already a {observed.role(node)}"
    if membership.nodes.get(node) == address:
        return finding("not-a-member", True, measured, required)
    return finding("not-a-member", False, f"{measured} at {_addresses_text(membership, node)}", required)


def add_all(session: Session, observed: Observation, members: Mapping[int, Address], *, as_voters: bool) -> Action:
    """Return the plan of several additions, and of the promotion of all new nodes in one change.

    The result is the action of the first addition, reworded so that the operator confirms the whole plan at once.
    Its request still adds only the first node, so the caller plans and sends each change in turn.
    """
    actions = [add(session, observed, node, address) for node, address in members.items()]
    old_voters = observed.membership.voters
    new_voters = {*old_voters, *members} if as_voters else {*old_voters}

    findings = list(dict.fromkeys(rule for action in actions for rule in action.findings))  # without duplicates
    if as_voters:
        findings += [_quorum_rule("quorum-before", observed, old_voters), *_warnings_if_even(new_voters)]

    role = Role.VOTER if as_voters else Role.LEARNER
    roles = by_count(len(members), f"a {role}", f"{role}s")
    are_all_voters_already = all(node in old_voters for node in members)
    promotes_any = as_voters and not are_all_voters_already
    return replace(
        actions[0],
        tier=Tier.MILD if are_all_voters_already else actions[0].tier,
        has_work=promotes_any or any(action.has_work for action in actions),
        what=f"add {node_list(members)} to cluster {observed.cluster} as {roles}",
        findings=findings,
        steps=_steps_of_additions(observed, members, new_voters, as_voters=as_voters),
        details={"members": [action.requested for action in actions], "voters": sorted(new_voters)},
    )


def _steps_of_additions(
    observed: Observation, members: Mapping[int, Address], new_voters: set[int], *, as_voters: bool
) -> list[str]:
    """Return the lines of the plan: the quorum before and after, and what happens to each node."""
    old_voters = observed.membership.voters
    before = count(observed, voters=old_voters)
    after = count(observed, voters=new_voters, joining=new_voters - {*old_voters})
    outcome = "becomes a voter once it has caught up" if as_voters else "does not vote"
    newcomers = {node: address for node, address in members.items() if node not in old_voters}
    return [
        f"before: {_quorum_text(before)}",
        f"after:  {_quorum_text(after)}",
        *(f"node {node} ({address.raft}) receives all data, and {outcome}" for node, address in newcomers.items()),
        *(f"node {node} is already a voter" for node in members if node in old_voters),
    ]


def set_address(session: Session, observed: Observation, node: int, address: Address) -> Action:
    """Change the addresses at which the other nodes reach a member."""
    _require_leader_and_members(session, observed, [node])
    rules = _rules_of_move(observed, node, address)
    return _change(
        session,
        observed,
        name="set_address",
        what=f"change the addresses of node {node} of cluster {observed.cluster}",
        requested=requests.SetAddress(node, address.raft, address.management),
        voters=observed.membership.voters,
        rules=rules,
        send=lambda expect: session.engine.set_address(node, address, expect=expect, wait_s=wait_s(session)),
        is_done=lambda after: after.membership.nodes.get(node) == address,
        done=f"node {node} has the addresses {address.raft} and {address.management}",
        further_steps=[
            f"node {node} has {_addresses_text(observed.membership, node)} now",
            "the node must listen on the new addresses",
        ],
    )


def finish_upgrade(session: Session, observed: Observation) -> Action:
    """Raise the level in the membership, which switches on the formats that the earlier release cannot read."""
    _require_leader_and_members(session, observed, [])
    action = _change(
        session,
        observed,
        name="finish_upgrade",
        what=f"finish the upgrade of cluster {observed.cluster}",
        requested=requests.Request(),
        voters=observed.membership.voters,
        rules=[] if observed.is_upgrade_finished else [_check_all_upgraded(observed)],
        send=lambda expect: session.engine.finish_upgrade(expect=expect, wait_s=wait_s(session)),
        is_done=lambda after: after.is_upgrade_finished,
        done="the upgrade is finished",
        further_steps=[
            "the earlier release can then neither open the nodes' data nor join the cluster; this cannot be undone"
        ],
    )
    if observed.is_upgrade_finished:
        return replace(action, tier=Tier.MILD, steps=["the upgrade is finished already"], has_work=False)
    return replace(action, tier=Tier.SEVERE)


def _check_all_upgraded(observed: Observation) -> Finding:
    """Refuse the last step while a member does not offer it. The leader asks the members that raftctl cannot reach."""
    required = "every member runs the new release"
    if earlier := [status.node_id for status in observed.of_members if status.upgrade_finished is None]:
        measured = f"{node_list(earlier, 'has', 'have')} an earlier release, or no data yet"
        return finding("all-upgraded", False, measured, required, hint=see("status", output="wide"))
    if down := [node for node in observed.membership.members if not observed.is_up(node)]:
        hint = Advice("start each member, or remove it", see("doctor"))
        return finding("all-upgraded", False, f"{node_list(down, 'is', 'are')} down", required, hint=hint)
    return finding("all-upgraded", True, "no member reports an earlier release", required)


def _require_leader_and_members(session: Session, observed: Observation, nodes: Sequence[int]) -> None:
    """Raise an error if there is no leader (except in `explain`), or if one of the nodes is not a member."""
    leader_of(session, observed)
    for node in nodes:
        check_member(observed, node)


def _rules_of_move(observed: Observation, node: int, address: Address) -> list[Finding]:
    """Return the rule `quorum-without-target` for a voting follower that does not listen at its new address yet.

    The leader loses contact with such a follower at once, so the other voters must form a quorum.
    """
    is_follower = observed.role(node) == Role.VOTER and not observed.leads(node)
    if not is_follower or not observed.listens_elsewhere(node, address.raft):
        return []
    return [check_quorum_during_move(observed, node, f"node {node} does not listen at {address.raft} yet")]


def check_quorum_during_move(observed: Observation, node: int, why_cut_off: str) -> Finding:
    """Return the rule that the other voters form a quorum while they cannot reach a voter at its new address."""
    measured = f"{why_cut_off}, and {voters_up_without(observed, node)}"
    holds = has_quorum_without(observed, node)
    hint = Advice("check the address", "if writes may stop until the node has moved, add --override quorum-without-target")
    return finding("quorum-without-target", holds, measured, "a quorum without that node", hint=hint, overridable=True)


def promote(session: Session, observed: Observation, nodes: Sequence[int]) -> Action:
    """Turn learners into voters, in one change."""
    _require_leader_and_members(session, observed, nodes)
    membership = observed.membership
    present_learners = are("learner", membership.learners)
    required = node_list(nodes, "is a learner", "are learners")
    are_members = {*nodes} <= {*membership.members}  # a voter passes too, so that the command can be repeated
    rules = [
        finding("target-learner", are_members, present_learners, required, hint=Command("member add", HOST)),
        _check_caught_up(observed, nodes),
    ]
    return _change_voters(session, observed, nodes, {*membership.voters, *nodes}, rules, Role.VOTER)


def _check_caught_up(observed: Observation, nodes: Sequence[int]) -> Finding:
    """Refuse to promote a learner that lags by many entries, and warn of one that may lag by much data."""
    joining = [node for node in nodes if node not in observed.membership.voters]
    required = f"at most {LAG_MAX} entries behind, and receiving entries"
    if lags := {node: lag for node in joining if (lag := observed.why_behind(node, LAG_MAX))}:
        return finding("target-caught-up", False, "; ".join(lags.values()), required, hint=advise_on_lagging(observed, lags))
    if lacking := [node for node in joining if observed.lacks_membership(node)]:
        measured = f"{node_list(lacking, 'is', 'are')} still receiving older entries, for which writes may have to wait"
        return warning("target-caught-up", measured, "every entry up to the last change of members")
    return finding("target-caught-up", True, f"{node_list(nodes, 'has', 'have')} caught up", required)


def demote(session: Session, observed: Observation, node: int) -> Action:
    """Turn a voter into a learner: it still receives all data, but no longer votes."""
    _require_leader_and_members(session, observed, [node])
    voters = observed.membership.voters
    rules = check_intact_copy(observed, [node]) if node in voters else []
    return _change_voters(session, observed, [node], {*voters} - {node}, rules, Role.LEARNER)


def remove(session: Session, observed: Observation, node: int, *later: int) -> Action:
    """Plan the removal of a member.

    With `later`, the plan covers the removal of those members too, in that order. The action still removes
    only `node`, and the caller plans each later removal in turn. If the leader is removed, it must come last.
    """
    nodes = [node, *later]
    _require_leader_and_members(session, observed, nodes)
    voters = {*observed.membership.voters} - {*nodes}
    afterwards = after_removal(observed, nodes)
    action = _change(
        session,
        observed,
        name="remove_member",
        what=f"remove {node_list(sorted(nodes))} from cluster {observed.cluster}",
        requested=requests.RemoveMember(node),
        voters=voters,
        rules=_check_removal(session, observed, nodes),
        send=lambda expect: session.client.remove_member(node, expect=expect, wait_s=wait_s(session)),
        is_done=lambda after: node not in after.membership.members,
        done=f"node {node} is no longer a member",
        further_steps=[*_handover_steps(observed, nodes[-1]), *afterwards],
    )
    return replace(action, details={"members": sorted(nodes), "voters": sorted(voters)}) if later else action


def _check_removal(session: Session, observed: Observation, nodes: Sequence[int]) -> list[Finding]:
    """Return the rule `intact-copy`, unless all the nodes are learners that have no intact data to offer."""
    voters = observed.membership.voters
    leaving_voters = [node for node in nodes if node in voters]
    if not leaving_voters and not any(has_intact_data(observed, node) for node in nodes):
        return []
    # The hashes can count against all remaining members of etcd only if a majority leaves.
    if observed.is_etcd and majority(len(voters)) <= len(leaving_voters) < len(voters):
        hashes, _why_missing = session.etcd.hashes(observed, session.deadline.server_wait_s(TIMEOUT_S))
        return check_intact_copy(observed, nodes, find_outvoted(observed, hashes))
    return check_intact_copy(observed, nodes)


def _change_voters(
    session: Session, observed: Observation, nodes: Sequence[int], voters: Collection[int], rules: list[Finding], role: Role
) -> Action:
    """Return the action that changes the voters to `voters`, and thereby gives `nodes` the `role`."""
    is_demotion = role is Role.LEARNER
    retain = is_demotion  # with `retain`, a node that leaves the voters stays as a learner
    verb = "demote" if is_demotion else "promote"
    roles = by_count(len(nodes), f"a {role}", f"{role}s")

    def is_done(polled: Observation) -> bool:
        return all(polled.role(node) == role for node in nodes) and set(polled.membership.voters) == set(voters)

    return _change(
        session,
        observed,
        name="change_voters",
        what=f"{verb} {node_list(nodes)} of cluster {observed.cluster} to {roles}",
        requested=requests.ChangeVoters(sorted(voters), retain),
        voters=voters,
        rules=rules,
        send=lambda expect: session.client.set_voters(sorted(voters), retain=retain, expect=expect, wait_s=wait_s(session)),
        is_done=is_done,
        done=f"{node_list(nodes, 'is', 'are')} {roles}; {are('voter', sorted(voters))}",
        further_steps=_handover_steps(observed, nodes[0]) if is_demotion else [],
    )


def _change(
    session: Session,
    observed: Observation,
    *,
    name: str,
    what: str,
    requested: requests.Request,
    voters: Collection[int],
    rules: Sequence[Finding] = (),
    send: Callable[[Expect | None], ActionReply],
    is_done: Callable[[Observation], bool],
    done: str,
    further_steps: Sequence[Hint],
) -> Action:
    """Return a membership change as an action, with the rules and the plan that all such changes share.

    Args:
        voters: The voters after the change.
        rules: The rules of this particular change.
        send: Sends the request, given the membership that the leader must still have.
        is_done: Returns whether a poll shows the effect.
        done: The sentence that reports the effect.
        further_steps: The lines of the plan that follow the quorum before and after.
    """
    leader = leader_of(session, observed)
    before = count(observed, voters=observed.membership.voters)
    after = count(observed, voters=voters)
    findings = [has_leader(observed), config_settled(observed, None), *rules]
    changes_voters = set(voters) != set(observed.membership.voters)
    if changes_voters:
        findings.append(_quorum_rule("quorum-before", observed, observed.membership.voters))
        findings.append(_quorum_rule("quorum-after", observed, voters))
        findings += _warnings_if_even(voters) + space_for_fewer_voters(observed, voters)
    lowers_tolerance = changes_voters and after.failure_tolerance < before.failure_tolerance

    def check_and_send() -> ActionReply:
        gives_up_working_voter = any(observed.is_up(node) for node in observed.membership.voters if node not in voters)
        if gives_up_working_voter:
            quorum_after = _test_quorum_with_write(session, observed, voters)
            enforce([quorum_after], what)
        if leader is None:
            return send(None)
        expect = same_members_as(leader)
        if leader.node_id not in voters and (successor := _transfer_past_unfit_voters(session, observed, leader, voters)):
            expect = replace(expect, term=successor.term, leader=successor.node_id)
        return send(expect)

    def seen(polled: Observation) -> str | None:
        is_settled = polled.membership.committed and len(polled.membership.configs) == 1
        return done if is_settled and is_done(polled) else None

    is_joint = len(observed.membership.configs) > 1  # an earlier change of the voters is unfinished
    return Action(
        name=name,
        what=what,
        node=observed.leader_id,
        requested=requested,
        tier=Tier.SEVERE if lowers_tolerance else Tier.MODERATE,
        has_work=is_joint or not is_done(observed),
        cluster=observed.cluster,
        send=check_and_send,
        seen=seen,
        findings=findings,
        steps=[f"before: {_quorum_text(before)}", f"after:  {_quorum_text(after)}", *further_steps],
        voters=tuple(sorted(voters)),
        scope=_scope(observed, voters) if changes_voters else (),
    )


def _scope(observed: Observation, voters: Collection[int]) -> list[str]:
    """Return what a change to these voters costs: a failure tolerance that is used up already, and a handover."""
    scope = [f"relying on node {node}, which is not up" for node in sorted(voters) if not observed.is_up(node)]
    if observed.leader_id not in voters:
        scope.append(f"deposing node {observed.leader_id}")
    return scope


def _transfer_past_unfit_voters(
    session: Session, planned: Observation, leader: NodeStatus, voters: Collection[int]
) -> NodeStatus | None:
    """Transfer leadership ahead of a change that leaves only `voters`, if one of them is unfit to lead.

    The leader would otherwise choose by itself, without knowing their free space or their links. It still does so if
    this transfer fails. etcd's client always transfers first.

    Returns:
        The node that leads after the attempt, or None if there was no attempt, or no node leads.
    """
    heirs = [node for node in voters if planned.is_up(node)]
    if planned.is_etcd or len(heirs) < 2:
        return None
    observed = with_links_for_handover(session.client, planned, session.deadline)
    best = best_successor(observed, heirs)
    faults = [why for node in heirs if node != best and (why := why_unfit_to_lead(observed, node))]
    if not faults:
        return None
    session.output.note(f"{faults[0]}, so leadership is first transferred to node {best}")
    try:
        session.client.transfer_leader(best, expect=same_members_as(leader), wait_s=wait_s(session))
        session.observe_with_leader()
        session.client.append_entry(wait_s=wait_s(session))  # a leader changes no members before its first commit
    except CtlError as error:
        if error.code == "precondition_failed":
            raise
        session.output.warn(f"the transfer to node {best} is not confirmed: {error.message}")
    return session.observe_with_leader().leader


def _test_quorum_with_write(session: Session, planned: Observation, voters: Collection[int]) -> Finding:
    """Append an entry, and return the rule `quorum-after`, counting only the voters that store that entry.

    In an idle cluster, a voter whose disk hangs looks healthy. Only a new entry shows that.

    Raises:
        CtlError: `precondition_failed` if the members of etcd have changed since the plan.
    """
    working_voters = [
        node for node in planned.membership.voters if planned.is_up(node) and (node in voters or planned.leads(node))
    ]

    def observe() -> Observation:
        """Poll, and leave out the followers that will not vote, so that the test does not wait for them."""
        polled = session.client.observe(full_timeout_for=working_voters)
        for node in polled.targets.keys() - {*voters}:
            polled = polled.without(node)
        return polled

    limit_s = partial(session.deadline.server_wait_s, TIMEOUT_S, is_needed=True)
    try:
        session.client.append_entry(wait_s=limit_s())
    except CtlError as error:
        if not error.outcome_unknown:
            raise
        return unknown("quorum-after", error.message, "a quorum stores a new entry", hint=see("doctor"))
    first_poll = observe()
    now = await_last_entry(first_poll, observe, limit_s())
    # etcd cannot make a change conditional, so its client compares the members with its last poll before it sends one.
    # The polls above have replaced the plan's poll there, so a change since the plan must be caught here.
    if planned.is_etcd and now.statuses and now.membership.differs_from(planned.membership):
        raise CtlError("precondition_failed", "the members have changed since the plan", hint="run the command again")
    return _quorum_rule("quorum-after", now, voters)


def _quorum_text(numbers: Count) -> str:
    """Return the number of voters, the quorum and the failure tolerance, as a line of the plan shows them."""
    tolerance = numbers.failure_tolerance
    spare = tolerates(tolerance) if tolerance >= 0 else "no quorum is up"
    return f"{counted(numbers.voters, 'voter')} ({numbers.needed} needed), {spare}"


def _quorum_rule(rule: str, observed: Observation, voters: Collection[int]) -> Finding:
    """Check that a quorum of `voters` is up. Without a quorum in both the old and the new voter set, a
    change can neither finish nor be rolled back.
    """
    if not voters:
        return finding(rule, False, "no voter remains", "at least one voter")
    numbers = count(observed, voters=voters)
    measured = f"{numbers.up} of {numbers.voters} voters {by_count(numbers.up, 'is', 'are')} up"
    return finding(rule, numbers.up >= numbers.needed, measured, f"{numbers.needed} of {numbers.voters} up")


def _warnings_if_even(voters: Collection[int]) -> list[Finding]:
    """Return a warning if the number of voters is even."""
    if len(voters) % 2 or not voters:
        return []
    measured = f"{len(voters)} voters tolerate no more failures than {counted(len(voters) - 1, 'voter')}"
    return [warning("odd-voters", measured, "an odd number of voters")]


def _handover_steps(observed: Observation, node: int) -> list[str]:
    if not observed.leads(node):
        return []
    return [f"node {node} is the leader, and hands over leadership to another voter"]


def _addresses_text(membership: Membership, node: int) -> str:
    address = membership.nodes.get(node)
    return f"{address.raft}, {address.management}" if address is not None else "no address"
