"""`raftctl explain`: effect, quorum now and after a failure, the next election, data to send.

The input is an observation and a plan, and the result is an `Explanation`.

A node can win an election if it can collect votes from a majority of the voters. A voter can give its vote if
it is up, and if its log is not newer than the candidate's log (Raft paper, section 5.4.1). During a
membership change, the node needs a majority of both the old and the new voters. A node that is recovering
from a wipe can vote, but cannot be a candidate.

The estimate of the data to be sent is a lower bound, because it includes the state machine but not the log.
Source: docs/observing.md.
"""

from __future__ import annotations

from collections.abc import Sequence

import msgspec

from raftctl.actions import requests
from raftctl.actions.action import Action, Plan
from raftctl.advice import Advice, Command, Hint
from raftctl.cluster import quorum
from raftctl.cluster.majority import in_every_majority
from raftctl.cluster.models import index_of
from raftctl.cluster.observation import Observation
from raftctl.session import Session
from raftctl.text import human_bytes, node_list
from raftctl.views.explanation import Case, DataToSend, Elections, Explanation, explained


class Meaning(msgspec.Struct, frozen=True, kw_only=True):
    """What one kind of action adds to the explanation of its plan.

    Attributes:
        effect: Sentences on what the action does.
        cases: The quorum in situations that the action may lead to.
        without: The nodes that are assumed to be down when the next election is explained.
        voters: The voters after the action, if it changes them.
    """

    effect: Sequence[Hint] = ()
    cases: Sequence[Case] = ()
    without: Sequence[int] = ()
    voters: Sequence[int] | None = None
    data_to_send: Sequence[DataToSend] = ()
    undo: Hint = ""


def explain_action(observed: Observation, action: Action) -> Explanation:
    """Explain one request."""
    return explanation_of(observed, _meaning(observed, action), action, action.requested)


def _meaning(observed: Observation, action: Action) -> Meaning:
    addressee = action.node or 0  # only the actions that are sent to one node use it
    match action.requested:
        case requests.Elect(pre_vote):
            return _elect(observed, addressee, pre_vote=pre_vote)
        case requests.Heartbeat():
            return Meaning(
                effect=["no entry is written, and no term changes", "a deposed leader learns that it was replaced"]
            )
        case requests.Snapshot():
            return _snapshot(observed, addressee)
        case requests.PurgeLog():
            return _purge_log(observed, action.left_behind)
        case requests.TransferLeader(to):
            return _transfer_leader(observed, to)
        case requests.AllowNextRevert(to, allow):
            return _allow_next_revert(observed, to, allow=allow)
        case requests.AddLearner(node) | requests.AddEtcdLearner(node):
            return _add_learner(observed, node)
        case _:
            return Meaning() if action.voters is None else _change_members(observed, action)


def explain_actions(session: Session, actions: Sequence[Action]) -> None:
    """Print the explanations. The exit code is 0 even if a rule refuses an action."""
    assert session.seen is not None, "a plan needs an observation"
    show_explanations(session, [explain_action(session.seen, action) for action in actions])


def show_explanations(session: Session, explanations: Sequence[Explanation]) -> None:
    """Print one document, or several in one."""
    view = [part for explanation in explanations for part in explained(explanation)]
    view.append("Nothing was done: explain only reads.")
    session.output.show_one_or_more("explanation", [*explanations], view, names=[one.action for one in explanations])


def explanation_of(observed: Observation, meaning: Meaning, plan: Plan, requested: object) -> Explanation:
    """Assemble an explanation from a plan and from what its kind of action adds."""
    elections = [Elections("now", quorum.candidates(observed))]
    if meaning.voters is not None:
        elections.append(Elections("afterwards", quorum.candidates(observed, voters=meaning.voters)))
    elif meaning.without:
        gone = node_list(meaning.without)
        elections.append(Elections(f"without {gone}", quorum.candidates(observed, without=meaning.without)))
    return Explanation(
        action=plan.name,
        what=plan.what,
        cluster=observed.cluster,
        node=plan.node,
        requested=requested,
        tier=plan.tier,
        effect=[*plan.sentences, *map(Advice, meaning.effect)],
        quorum=[Case("now", quorum.count(observed)), *meaning.cases],
        elections=elections,
        data_to_send=list(meaning.data_to_send),
        undo=Advice(meaning.undo),
        rules=list(plan.findings),
        changed=plan.would_change,
        refused=any(item.verdict.refuses for item in plan.findings),
    )


# -- the triggers ----------------------------------------------------------------------------------


def _elect(observed: Observation, node: int, *, pre_vote: bool) -> Meaning:
    leader = observed.leader
    if pre_vote:
        effect = ["nothing changes unless a quorum would vote for the node"]
    else:
        effect = ["the term increases even if the node loses"]
    undo: Hint = ""
    if leader is not None and leader.node_id != node:
        effect.append("writes pause for about one election")
        undo = Command("trigger transfer-leader", to=leader.node_id)
    cases = [_case_if_down(observed, node, f"if node {node} fails right after it wins")]
    return Meaning(effect=effect, cases=cases, without=[node], undo=undo)


def _snapshot(observed: Observation, node: int) -> Meaning:
    status = observed.status(node)
    amount = "the whole state machine"
    if status is not None and status.data_bytes is not None:
        amount = f"at least {human_bytes(status.data_bytes)}"
    free_space = ""
    if status is not None and status.free_bytes is not None:
        free_space = f" ({human_bytes(status.free_bytes)} free)"
    return Meaning(
        effect=[f"node {node} writes {amount} to its disk{free_space}"],
        cases=[_case_if_down(observed, node, f"if the disk of node {node} fills up and the node fails")],
        without=[node],
    )


def _purge_log(observed: Observation, behind: Sequence[int]) -> Meaning:
    to_send = [full_transfer(observed, one, "it still needs deleted entries, so it gets a snapshot") for one in behind]
    effect = ["no applied data is lost; nodes that still need these entries will receive a snapshot"]
    cases = []
    if behind:
        effect.append(f"{node_list(behind)} cannot acknowledge writes until the snapshot is installed")
        cases.append(Case(f"if {node_list(behind)} cannot get a snapshot", quorum.count(observed, without=behind)))
    undo = "not possible: purged entries cannot be restored"
    return Meaning(effect=effect, cases=cases, without=behind, data_to_send=to_send, undo=undo)


def _transfer_leader(observed: Observation, to: int) -> Meaning:
    leader = observed.leader_id
    lag = observed.lag(to) or 0
    remains = f"if node {to} does not take over in time, node {leader} remains leader"
    return Meaning(
        effect=[] if leader is None else [remains],
        cases=[_case_if_down(observed, to, f"if node {to} fails right after it takes over")],
        without=[to],
        data_to_send=[DataToSend(to, lag, None, "it is behind")] if lag > 0 else [],
        undo="" if leader in {None, to} else Command("trigger transfer-leader", to=leader),
    )


def _allow_next_revert(observed: Observation, to: int, *, allow: bool) -> Meaning:
    if not allow:
        return Meaning(effect=["nothing else changes"], undo=Command("trigger allow-next-revert", to=to))
    committed, other_holders = quorum.holders(observed, without=[to])
    needed = in_every_majority(len(observed.membership.voters))
    held = f"the last committed entry, {committed}, is also stored on {node_list(other_holders)}"
    if len(other_holders) >= needed:
        verdict = "that is enough, because every quorum includes at least one of these nodes"
    else:
        copies = f"only {len(other_holders)} of the {needed} copies needed exist"
        verdict = f"that is not enough: {copies}, so a second failure could lose the entry"
    return Meaning(
        effect=[held, verdict],
        cases=cases_without(observed, to, f"if node {to} returns empty, until it has caught up"),
        without=[to],
        data_to_send=[full_transfer(observed, to, "if it returns empty")],
        undo=Command("trigger allow-next-revert", to=to, no_allow=True),
    )


# -- members ---------------------------------------------------------------------------------------


def _add_learner(observed: Observation, node: int | str) -> Meaning:
    return Meaning(
        effect=["a learner is not part of any quorum, so its failure does not affect writes"],
        data_to_send=[full_transfer(observed, node, "it starts empty")],
        undo=Command("member remove", node),
    )


def _change_members(observed: Observation, action: Action) -> Meaning:
    voters = sorted(action.voters or ())
    before = set(observed.membership.voters)
    if before == set(voters):
        return Meaning(effect=["the quorum does not change"])
    cases = _cases_of_change(observed, voters)
    undo = _undo_of_change(action, before, set(voters))
    return Meaning(cases=cases, voters=voters, undo=undo)


def _cases_of_change(observed: Observation, voters: list[int]) -> list[Case]:
    """Return the quorum during and after a change to these voters, each also with one further failure."""
    failing = quorum.next_to_fail(observed, voters=voters)
    new_voters = "{" + ",".join(map(str, voters)) + "}"
    joint_rule = f"old and new voters {new_voters} must both agree"
    during = Case(f"during the change: {joint_rule}", quorum.joint_count(observed, voters))
    afterwards = Case("afterwards", quorum.count(observed, voters=voters))
    if failing is None:
        return [during, afterwards]
    return [
        during,
        Case(f"if node {failing} fails during the change", quorum.joint_count(observed, voters, without=[failing])),
        afterwards,
        Case(f"if node {failing} fails afterwards", quorum.count(observed, voters=voters, without=[failing])),
    ]


def _undo_of_change(action: Action, before: set[int], after: set[int]) -> Hint:
    """Return how to undo a change between two different sets of voters."""
    former_voters = before - after
    if not former_voters:
        return Command("member demote", min(after - before))
    is_removal = isinstance(action.requested, requests.RemoveMember)
    add_first = "add it again as a learner, then" if is_removal else ""
    return Advice(add_first, Command("member promote", min(former_voters)))


# -- shared ----------------------------------------------------------------------------------------


def _case_if_down(observed: Observation, node: int, when: str) -> Case:
    return Case(when, quorum.count(observed, without=[node]))


def cases_without(observed: Observation, node: int, when: str) -> list[Case]:
    """Return two cases: the node is down, and the node is down together with the worst further failure."""
    cases = [_case_if_down(observed, node, when)]
    second = quorum.next_to_fail(observed, without=[node])
    if second is not None:
        cases.append(Case(f"if node {second} also fails", quorum.count(observed, without=[node, second])))
    return cases


def full_transfer(observed: Observation, node: int | str, why: str) -> DataToSend:
    """Return the size of a full transfer: the state machine, and the entries after its snapshot."""
    leader = observed.leader
    if leader is None:
        return DataToSend(node, None, None, why)
    if leader.etcd is not None:  # etcd's leader sends its whole database
        return DataToSend(node, None, leader.etcd.size_bytes, why)
    return DataToSend(node, index_of(leader.last_log) - index_of(leader.snapshot), leader.data_bytes, why)
