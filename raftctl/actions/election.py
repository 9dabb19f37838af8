"""An election as an action: its plan, its request, and why it has failed."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager, suppress

from msgspec.structs import replace

from raftctl.actions import requests
from raftctl.actions.action import Action, expectation, wait_s
from raftctl.actions.forced_election import HANDOVERS, force_election
from raftctl.actions.triggers import explaining_blank, plan_transfer, reachable_status
from raftctl.advice import Advice, Command, Hint, see
from raftctl.checks.leader_fitness import best_successor
from raftctl.checks.preferred_leader import Preference
from raftctl.checks.recovery_advice import no_leader, voters_up
from raftctl.checks.trigger_rules import (
    elect_rules,
    force_rules,
    foreseen_refusals,
    how_to_elect,
    silent_leader_warning,
    why_catching_up,
)
from raftctl.cluster.models import ActionReply
from raftctl.cluster.observation import Observation
from raftctl.cluster.quorum import candidates
from raftctl.deadline import TRANSIENT_S
from raftctl.errors import CtlError, ExitCode
from raftctl.output.prompt import Tier
from raftctl.session import Session


def elect(session: Session, observed: Observation, node: int, *, pre_vote: bool, hands_over: bool = False) -> Action:
    """Return the action that starts an election on a node.

    Without a pre-vote, the action is severe if there is a leader, because it deposes that leader.

    Args:
        pre_vote: Whether the node may campaign only after a successful pre-vote. This overrules `hands_over`.
        hands_over: Whether a leader is first asked to hand over. That is a *forced* election.
    """
    if hands_over and not pre_vote:
        return _forced_election(session, observed, node)
    return _campaign(session, observed, node, pre_vote=pre_vote)


def transfer_to_preferred(session: Session, observed: Observation, preferred: Preference) -> Action:
    """Return the action in which the leader hands over to a voter of a higher priority. No campaign follows a failure."""
    node = preferred.node
    transfer = plan_transfer(session, observed, node)

    def send() -> ActionReply:
        try:
            return transfer.send()
        except CtlError as error:
            # The same line of cron may run on several machines at once, and only one of them makes the transfer.
            is_overtaken = error.exit_code in {ExitCode.CONFLICT, ExitCode.NO_QUORUM} and not error.outcome_unknown
            if is_overtaken and _comes_to_lead(session, node):
                return transfer.reply(node, f"node {node} has become the leader")
            raise

    return replace(transfer, send=send, steps=[preferred.comparison, *transfer.steps])


def keep_leader(session: Session, observed: Observation) -> Action:
    """Return the transfer to the present leader. It sends no request, so it cannot meet a run that stops the leader,
    and adds nothing to the history. It fails if the leader has no quorum.
    """
    leader = observed.leader
    assert leader is not None
    action = plan_transfer(session, observed, leader.node_id)

    def send() -> ActionReply:
        if observed.quorum.is_lost:
            message = f"node {leader.node_id} leads, but has no quorum: {voters_up(observed)}"
            raise CtlError("no_quorum", message, hint=see("doctor"), unchanged=True)
        return replace(action.send(), effective={"leader": leader.node_id, "term": leader.term})

    return replace(action, send=send)


def _comes_to_lead(session: Session, node: int) -> bool:
    """Return whether the node leads, or does so within a few seconds."""
    limit = session.deadline.within(TRANSIENT_S)
    while not session.observe().leads(node):
        if not limit.again():
            return False
    return True


def _forced_election(session: Session, observed: Observation, node: int) -> Action:
    """Return the gentlest action that can make the node the leader."""
    if observed.is_quorum_certainly_lost:
        # Force cannot replace votes. A pre-vote finds out whether the silent voters run, and raises no term if they do not.
        return _campaign(session, observed, node, pre_vote=True)
    if observed.leads(node):  # the node stays the leader, so there is nothing to force
        return _campaign(session, observed, node, pre_vote=False)
    if observed.leader is None:  # no node can hand over
        return _campaign(session, observed, node, pre_vote=False, is_forced=True)
    return _handover_or_campaign(session, observed, node)


def _handover_or_campaign(session: Session, observed: Observation, node: int) -> Action:
    """Return the action in which the leader hands over. It may end in a forced campaign, so it has the same rules."""

    def send() -> ActionReply:
        with _explaining_defeat(session, observed, node, is_forced=True):
            return force_election(session, observed, node)

    campaign = _campaign(session, observed, node, pre_vote=False, is_forced=True)
    return replace(campaign, what=_what(observed, node), steps=_handover_steps(observed, node), send=send)


def _campaign(session: Session, observed: Observation, node: int, *, pre_vote: bool, is_forced: bool = False) -> Action:
    """Return the action in which the node asks for votes.

    Args:
        is_forced: Whether `force_rules` apply, which also refuse a campaign that is known to fail. This changes
            the advice after a defeat too, but not the request.
    """
    status = reachable_status(observed, node)

    def send() -> ActionReply:
        expect = expectation(status) if observed.leader is not None else None
        with _explaining_defeat(session, observed, node, is_forced=is_forced), explaining_blank(observed, status):
            return session.engine.elect(node, pre_vote=pre_vote, expect=expect, wait_s=wait_s(session))

    def describe_success(after: Observation) -> str | None:
        candidate = after.status(node)
        if candidate is not None and candidate.leads:
            return f"node {node} leads term {candidate.term}"
        return None

    leader = observed.leader_id or observed.silent_leader
    manner = "" if pre_vote else " without a pre-vote"
    rules = force_rules(observed, status) if is_forced else elect_rules(observed, node)
    if not pre_vote:
        rules += silent_leader_warning(observed)
    return Action(
        name="elect",
        what=_what(observed, node) + manner,
        node=node,
        requested=requests.Elect(pre_vote),
        tier=_tier(observed, node, pre_vote=pre_vote),
        has_work=not observed.leads(node),
        cluster=observed.cluster,
        send=send,
        seen=describe_success,
        findings=[*rules, *foreseen_refusals(observed, status, pre_vote=pre_vote)],
        steps=_campaign_steps(observed, node, pre_vote=pre_vote),
        scope=[] if pre_vote or leader in {None, node} else [f"deposing node {leader}"],
    )


def _what(observed: Observation, node: int) -> str:
    return f"start an election on node {node} of cluster {observed.cluster}"


def _tier(observed: Observation, node: int, *, pre_vote: bool) -> Tier:
    if observed.leads(node):
        return Tier.MILD
    has_leader = observed.leader is not None or observed.silent_leader is not None
    return Tier.SEVERE if has_leader and not pre_vote else Tier.MODERATE


def _handover_steps(observed: Observation, node: int) -> list[str]:
    leader = observed.leader
    assert leader is not None
    steps = [
        f"node {leader.node_id} leads term {leader.term}, and hands over to node {node}; writes pause for a moment",
        f"if the handover fails (up to {HANDOVERS} tries), node {node} campaigns without a pre-vote, unless it cannot win",
    ]
    if behind := why_catching_up(observed, node):
        return [f"{behind}, so raftctl waits until it has caught up", *steps]
    return steps


def _campaign_steps(observed: Observation, node: int, *, pre_vote: bool) -> list[str]:
    leader = observed.leader
    campaign = f"node {node} campaigns for a term above {observed.term}{'' if pre_vote else ', without a pre-vote'}"
    if leader is None:
        return [campaign]
    if leader.node_id == node:
        return [f"node {node} already leads term {leader.term}, and stays the leader"]
    leads = f"node {leader.node_id} leads term {leader.term}"
    if pre_vote:
        return [campaign, f"{leads} and stays the leader unless the others have lost contact with it"]
    return [campaign, f"{leads} and will be deposed", f"while clients write, node {node} often loses to a longer log"]


@contextmanager
def _explaining_defeat(session: Session, before: Observation, node: int, *, is_forced: bool) -> Iterator[None]:
    """Replace the error of a lost election with one that gives the cause and the next step."""
    try:
        yield
    except CtlError as error:
        if error.code not in {"pre_vote_refused", "election_lost"}:
            raise
        after = _observe_after_defeat(session, error, before)
        raise _defeat(error, before, after, node, is_forced=is_forced) from error


def _defeat(error: CtlError, before: Observation, after: Observation, node: int, *, is_forced: bool) -> CtlError:
    """Return the error of a lost election. The node knows only its votes, so the cause comes from the poll `after`."""
    if after.is_quorum_certainly_lost and error.leader is None:
        _why, hint = no_leader(after)
        no_quorum = f"node {node} was not elected, because there is no quorum: {voters_up(after)}"
        return _reworded(error, "no_quorum", no_quorum, hint)

    not_elected = f"node {node} was not elected: {error.message}"
    leader = after.leader
    if leader is None:
        return _reworded(error, error.code, not_elected, _without_leader(after, node))

    new_leader = f"; node {leader.node_id} now leads term {leader.term}" if leader.term > before.term else ""
    # `how_to_elect` may advise a forced election, which is of no use if one has just failed.
    next_step = see("doctor") if is_forced else how_to_elect(after, node)
    return _reworded(error, error.code, not_elected + new_leader, next_step)


def _observe_after_defeat(session: Session, error: CtlError, before: Observation) -> Observation:
    """Return a new poll, or `before` if the poll fails. If the campaign has deposed a leader, wait for the next one."""
    has_deposed_leader = before.leader is not None and error.code == "election_lost"
    with suppress(CtlError):
        return session.observe_with_leader() if has_deposed_leader else session.observe(last=before)
    return before


def _reworded(error: CtlError, code: str, message: str, hint: Hint) -> CtlError:
    """Return a new error with this code, message and hint, which keeps the details that the node has reported."""
    return CtlError(
        code, message, hint=hint, rule_ids=error.rule_ids, status=error.status, leader=error.leader, measured=error.measured
    )


def _without_leader(observed: Observation, loser: int) -> Advice:
    """Return what to do after a lost election, if no leader answers although there may be a quorum."""
    if doubt := observed.doubt_of_lost_leader or observed.doubt_of_lost_quorum:
        return Advice(doubt, see("doctor"))
    winners = [one.node for one in candidates(observed) if one.can_win]
    if winners and loser not in winners:
        best = best_successor(observed, winners)
        return Advice(f"node {best} has a newer log; to elect it", Command("trigger elect", node=best))
    return Advice("check the disks of the voters, and the links between them", see("doctor"))
