"""The six triggers as actions: their plan, their rules, and how their effect is observed."""

from __future__ import annotations

from typing import Final

from raftctl.actions import requests
from raftctl.actions.action import Action, LeftOut, expectation, wait_s
from raftctl.advice import Advice, Command, Hint, see
from raftctl.checks.recovery_advice import no_leader
from raftctl.checks.trigger_rules import (
    best_successor,
    check_member,
    elect_rules,
    has_leader,
    purge_rules,
    quorum_warning,
    revert_rules,
    transfer_rules,
)
from raftctl.cluster.models import ActionReply, NodeStatus, index_of
from raftctl.cluster.observation import Observation
from raftctl.cluster.states import Role
from raftctl.errors import CtlError
from raftctl.output.prompt import Tier
from raftctl.session import Session
from raftctl.text import human_seconds, listed, node_list

UPTO_SNAPSHOT: Final = 0
"""In place of an index: the end of each node's own snapshot."""


def elect(session: Session, observed: Observation, node: int, *, pre_vote: bool) -> Action:
    """Moderate with a pre-vote; severe without one while there is a leader, as it disturbs that
    leader.
    """
    status = reachable_status(observed, node)
    leader = observed.leader
    leads = leader is not None and leader.node_id == node
    disturbs = not pre_vote and leader is not None and not leads
    tier = Tier.SEVERE if disturbs else Tier.MODERATE
    steps = [f"node {node} campaigns for a term above {observed.term}{'' if pre_vote else ', without a pre-vote'}"]
    if leader is not None and leads:
        steps = [f"node {node} already leads term {leader.term}, and continues"]
    elif leader is not None:
        fate = "will be deposed" if disturbs else "remains leader unless it is unreachable"
        steps.append(f"node {leader.node_id} leads term {leader.term} and {fate}")

    def send() -> ActionReply:
        expect = expectation(status) if leader is not None else None
        try:
            return session.client.elect(node, pre_vote=pre_vote, expect=expect, wait_s=wait_s(session))
        except CtlError as error:
            if error.code == "pre_vote_refused" and leader is not None:
                replace = Advice(
                    f"node {leader.node_id} is the leader", "to replace it", Command("transfer-leader", to=node)
                )
                force = Advice(
                    "to force an election, as openraft's elect does", Command("elect", node=node, no_pre_vote=True)
                )
                message = f"node {node} was not elected: {error.message}"
                raise CtlError(
                    error.code,
                    message,
                    hint=Advice(replace, force),
                    rule_ids=error.rule_ids,
                    leader=error.leader,
                    measured=error.measured,
                ) from error
            raise

    def seen(after: Observation) -> str | None:
        now = after.status(node)
        return f"node {node} leads term {now.term}" if now is not None and now.leads else None

    return Action(
        name="elect",
        what=f"an election by node {node} of cluster {observed.cluster}{'' if pre_vote else ' without pre-vote'}",
        node=node,
        requested=requests.Elect(pre_vote),
        tier=Tier.MILD if leads else tier,
        cluster=observed.cluster,
        send=send,
        seen=seen,
        findings=elect_rules(observed, node),
        steps=steps,
    )


def heartbeat(session: Session, observed: Observation) -> Action:
    leader = leader_of(session, observed)
    since_s = wait_s(session)

    def seen(after: Observation) -> str | None:
        now = after.leader
        acked = [
            node_id
            for node_id, target in ((now.replication or {}).items() if now is not None else ())
            if target.last_ack_ms_ago is not None and target.last_ack_ms_ago < since_s * 1000
        ]
        enough = now is not None and len({*acked, now.node_id} & {*after.membership.voters}) >= after.quorum.needed
        return f"acknowledged by {listed(acked)}" if enough else None

    return Action(
        name="heartbeat",
        what=f"a heartbeat in cluster {observed.cluster}",
        node=leader.node_id if leader is not None else None,
        requested=requests.Heartbeat(),
        tier=Tier.MILD,
        cluster=observed.cluster,
        send=lambda: session.client.heartbeat(wait_s=wait_s(session)),
        seen=seen,
        steps=[f"node {leader.node_id} sends a heartbeat to {listed(leader.replication or ())}"]
        if leader is not None
        else [],
        findings=[has_leader(observed), *quorum_warning(observed)],
    )


def snapshot(session: Session, observed: Observation, node: int) -> Action:
    applied = index_of(reachable_status(observed, node).applied)

    def seen(after: Observation) -> str | None:
        status = after.status(node)
        end = index_of(status.snapshot) if status is not None else 0
        return f"snapshot up to {end}" if status is not None and end >= applied else None

    def builds(after: Observation) -> bool:
        status = after.status(node)
        return status is not None and status.building_snapshot

    return Action(
        name="snapshot",
        what=f"a snapshot of node {node} of cluster {observed.cluster}",
        node=node,
        requested=requests.Snapshot(),
        tier=Tier.MILD,
        cluster=observed.cluster,
        send=lambda: session.client.snapshot(node, wait_s=wait_s(session)),
        seen=seen,
        works=builds,
        steps=[f"node {node} builds a snapshot of all applied entries, at present up to {applied}"],
    )


def purge_log(
    session: Session, observed: Observation, node: int, upto: int, *, strict: bool, everywhere: bool = False
) -> Action:
    """`upto` may be `UPTO_SNAPSHOT`. `everywhere`: the command is for all nodes, and so are its hints."""
    status = reachable_status(observed, node)
    purged, end = index_of(status.purged), index_of(status.snapshot)
    upto = max(end, 1) if upto == UPTO_SNAPSHOT else upto
    goal = max(purged, min(upto, end))
    asked = f" (requested {upto}; the snapshot ends at {end})" if goal < upto else ""
    steps = [f"node {node}: purged up to {purged}, snapshot up to {end}; purge up to {goal}{asked}"]
    behind = [node_id for node_id, target in (status.replication or {}).items() if index_of(target.matching) < goal]
    if upto <= purged:
        steps = [f"node {node}: already purged up to {purged}; nothing to do"]
    elif behind:
        steps.append(f"{node_list(behind, 'still needs', 'still need')} these entries and will receive a snapshot instead")

    def seen(after: Observation) -> str | None:
        now = after.status(node)
        reached_index = index_of(now.purged) if now is not None else 0
        return f"purged up to {reached_index}{asked}" if now is not None and reached_index >= goal else None

    return Action(
        name="purge_log",
        what=f"purging the log of node {node} of cluster {observed.cluster} up to {min(goal, upto) or upto}",
        node=node,
        requested=requests.PurgeLog(upto, strict),
        tier=Tier.MILD if upto <= purged else Tier.MODERATE,
        cluster=observed.cluster,
        send=lambda: session.client.purge_log(node, upto, strict=strict, expect=expectation(status), wait_s=wait_s(session)),
        seen=seen,
        findings=purge_rules(status, upto, strict=strict, everywhere=everywhere),
        steps=steps,
    )


def transfer_leader(session: Session, observed: Observation, to: int | None) -> Action:
    """Transfer leadership. `to` None: to the best of the other voters that are up."""
    leader = leader_of(session, observed)
    if to is None:
        others = observed.up_without(leader.node_id if leader is not None else 0)
        if not others:
            raise CtlError("refused", "no other voter is up that could lead", hint=see("status"))
        to = best_successor(observed, others)
    check_member(observed, to)
    if leader is not None and leader.node_id == to:
        return _leads_already(observed, leader)

    def seen(after: Observation) -> str | None:
        return (
            f"node {to} leads term {after.leader.term}" if after.leader is not None and after.leader.node_id == to else None
        )

    return Action(
        name="transfer_leader",
        what=f"a transfer of leadership of cluster {observed.cluster} to node {to}",
        node=leader.node_id if leader is not None else None,
        requested=requests.TransferLeader(to),
        tier=Tier.MODERATE,
        cluster=observed.cluster,
        send=lambda: session.client.transfer_leader(to, expect=expectation(leader), wait_s=wait_s(session)),
        seen=seen,
        findings=transfer_rules(observed, to),
        steps=[f"node {leader.node_id} leads term {leader.term}; writes pause for about one election"]
        if leader is not None
        else [],
    )


def _leads_already(observed: Observation, leader: NodeStatus) -> Action:
    """A transfer to the present leader: nothing is sent."""
    node, text = leader.node_id, f"node {leader.node_id} already leads term {leader.term}"
    reply = ActionReply(
        action="transfer_leader",
        node=node,
        requested={"to": node},
        observed=True,
        detail=text,
        leader=node,
        term=leader.term,
    )
    return Action(
        name="transfer_leader",
        what=f"a transfer of leadership of cluster {observed.cluster} to node {node}",
        node=node,
        requested=requests.TransferLeader(node),
        tier=Tier.MILD,
        cluster=observed.cluster,
        send=lambda: reply,
        seen=lambda _after: text,
        findings=transfer_rules(observed, node),
        steps=[f"{text}: nothing to do"],
    )


def allow_next_revert(session: Session, observed: Observation, to: int, *, allow: bool, ttl_s: float) -> Action:
    """Granting the permission is severe, as the node may have forgotten votes. Revoking it is
    mild.
    """
    leader = leader_of(session, observed)
    check_member(observed, to)
    how_long = f"for {human_seconds(ttl_s)}" if ttl_s else "until used"

    def seen(after: Observation) -> str | None:
        target = after.replication(to)
        if target is None or target.revert_armed is not allow:
            return None
        return f"node {to} may rejoin with less data, once" if allow else f"node {to} may not rejoin with less data"

    steps: list[Hint] = [
        f"the leader ignores what node {to} acknowledged so far, and admits it with less data, once, {how_long}"
    ]
    if allow:
        steps.append(
            Advice(
                "this alone is not safe for a wiped voter", "to add the barrier and the proof", Command("rejoin-node", to)
            )
        )
    return Action(
        name="allow_next_revert",
        what=f"{'allowing' if allow else 'no longer allowing'} node {to} of cluster {observed.cluster} to rejoin with less data",
        node=leader.node_id if leader is not None else None,
        requested=requests.AllowNextRevert(to, allow, round(ttl_s * 1000)),
        tier=Tier.SEVERE if allow else Tier.MILD,
        cluster=observed.cluster,
        send=lambda: session.client.allow_next_revert(
            to, allow=allow, ttl_s=ttl_s if allow else 0.0, expect=expectation(leader)
        ),
        seen=seen,
        findings=revert_rules(observed, to, allow=allow),
        steps=steps if allow else [f"the leader fences node {to} if it returns with less data than it acknowledged"],
    )


def leader_of(session: Session, observed: Observation) -> NodeStatus | None:
    """Return the leader. Only a dry run continues without one, to show the failed rule.

    Raises: CtlError: there is no leader.
    """
    if observed.leader is None and not session.flags.dry_run:
        message, hint = no_leader(observed)
        raise CtlError("no_leader", message, hint=hint)
    return observed.leader


def left_out(observed: Observation, later: Command) -> list[LeftOut]:
    """Return the members that `--all` includes and that cannot be reached. `later`: the command
    for one of them, without `--node`.
    """
    out = []
    for report in observed.nodes:
        if report.node_id is None or observed.role(report.node_id) == Role.NONE:
            continue
        if report.status is not None and not report.status.stopped:
            continue
        detail = report.error.detail if report.error is not None else "no answer"
        silent = f"was not polled ({detail})" if report.is_unknown else f"does not answer ({detail})"
        silent = report.silence if report.is_misplaced else silent
        why = silent if report.status is None else "has a stopped engine"
        out.append(LeftOut(report.node_id, f"node {report.node_id} {why}", later.with_options(node=report.node_id)))
    return out


def reachable_status(observed: Observation, node: int) -> NodeStatus:
    """Return the status of a node. Raises: CtlError: it does not answer, or does not exist."""
    report = observed.report(node)
    if report is None:
        known = [item.node_id for item in observed.nodes if item.node_id is not None]
        raise CtlError("node_not_found", f"there is no node {node}; known nodes: {listed(known)}", hint=see("nodes"))
    if report.status is None:
        if report.is_misplaced and report.error is not None:
            raise CtlError(report.error.code, f"{report.management} {report.silence}", hint=report.error.hint)
        raise CtlError("unreachable", f"node {node} {report.silence}", hint=see("status"))
    return report.status
