"""The simple triggers, and the start of an engine, as actions: their plan, their rules, and how their effect is observed.

Elections and purges have modules of their own.

Each action has a function `seen`, which gets a poll. It returns the sentence that reports the effect, or None while
the poll does not show the effect. So `seen(observed) is None` says that the plan has something to do.
"""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager

from msgspec.structs import replace

from raft_engine.common.run_record import RunSummary
from raftctl.actions import requests
from raftctl.actions.action import Action, LeftOut, expectation, wait_s
from raftctl.advice import Advice, Command, Hint, see
from raftctl.checks.findings import Finding, finding, held_lock
from raftctl.checks.leader_fitness import best_successor
from raftctl.checks.recovery_advice import no_leader
from raftctl.checks.trigger_rules import (
    check_member,
    ended_drains,
    has_leader,
    no_successor,
    quorum_warning,
    revert_rules,
    snapshot_rules,
    transfer_rules,
    why_unfit,
    without_data,
)
from raftctl.client.links import with_links_for_handover
from raftctl.cluster.models import ActionReply, NodeStatus, index_of
from raftctl.cluster.observation import NO_NODE, Observation
from raftctl.errors import CtlError
from raftctl.output.prompt import Tier
from raftctl.session import Session
from raftctl.text import human_seconds, listed, printable


@contextmanager
def explaining_blank(observed: Observation, status: NodeStatus) -> Iterator[None]:
    """Reword the error `blank` with the cause and the remedy. Only the whole cluster shows why a node has no data."""
    try:
        yield
    except CtlError as error:
        if error.code != "blank":
            raise
        message, hint = without_data(observed, status)
        raise CtlError(error.code, message, hint=hint, status=error.status, leader=error.leader) from error


def heartbeat(session: Session, observed: Observation) -> Action:
    leader = leader_of(session, observed)
    recent_s = wait_s(session)

    def seen(after: Observation) -> str | None:
        if after.leader is None:
            return None
        ages_ms = {node: target.last_ack_ms_ago for node, target in after.targets.items()}
        acked = [node for node, age_ms in ages_ms.items() if age_ms is not None and age_ms < recent_s * 1000]
        voters_in_contact = {*acked, after.leader.node_id} & {*after.membership.voters}
        return f"acknowledged by {listed(acked)}" if len(voters_in_contact) >= after.quorum.needed else None

    return Action(
        name="heartbeat",
        what=f"send a heartbeat in cluster {observed.cluster}",
        node=observed.leader_id,
        requested=requests.Heartbeat(),
        tier=Tier.MILD,
        cluster=observed.cluster,
        send=lambda: session.client.heartbeat(wait_s=wait_s(session)),
        seen=seen,
        steps=[f"node {leader.node_id} sends a heartbeat to {listed(leader.replication or ())}"] if leader else [],
        findings=[has_leader(observed), *quorum_warning(observed)],
    )


def snapshot(session: Session, observed: Observation, node: int, *, keep_log: bool = False) -> Action:
    """Take a snapshot. With `keep_log`, the node leaves out the automatic purge that follows a snapshot."""
    before = reachable_status(observed, node)
    applied = index_of(before.applied)

    def send() -> ActionReply:
        with explaining_blank(observed, before):
            return session.engine.snapshot(node, keep_log=keep_log, wait_s=wait_s(session))

    def seen(after: Observation) -> str | None:
        status = after.status(node)
        if status is None or index_of(status.snapshot) < applied:
            return None
        return f"snapshot up to {index_of(status.snapshot)}"

    def is_building(after: Observation) -> bool:
        status = after.status(node)
        return status is not None and status.building_snapshot

    steps = [f"node {node} takes a snapshot of all applied entries (now up to entry {applied})"]
    if not keep_log:
        steps.append(f"node {node} then purges its log by its settings, as after an automatic snapshot")
    return Action(
        name="snapshot",
        what=f"take a snapshot on node {node} of cluster {observed.cluster}",
        node=node,
        requested=requests.Snapshot(),
        tier=Tier.MILD,
        cluster=observed.cluster,
        send=send,
        seen=seen,
        works=is_building,
        has_work=seen(observed) is None,
        findings=snapshot_rules(observed, before) if session.flags.dry_run else (),  # otherwise the node decides
        steps=steps,
    )


def transfer_leader(session: Session, observed: Observation, to: int | None) -> Action:
    """Transfer leadership. If `to` is None, choose the best of the other voters that are up."""
    leader_of(session, observed)
    if to is None or (observed.is_up(to) and not observed.leads(to)):
        observed = with_links_for_handover(session.client, observed, session.deadline)
    if to is None:
        others = observed.up_without(observed.leader_id or NO_NODE)
        if not others:
            raise no_successor(observed)
        to = best_successor(observed, others)
    return plan_transfer(session, observed, to)


def plan_transfer(session: Session, observed: Observation, to: int) -> Action:
    """Return the transfer of leadership to this node. No link is probed."""
    leader = leader_of(session, observed)
    check_member(observed, to)

    def seen(after: Observation) -> str | None:
        now = after.leader
        return f"node {to} leads term {now.term}" if now is not None and now.node_id == to else None

    steps = [f"node {leader.node_id} leads term {leader.term}; writes pause for about one election"] if leader else []
    if to in observed.drained:
        steps.append(f"node {to} is drained, but takes over anyway")
    action = Action(
        name="transfer_leader",
        what=f"transfer leadership of cluster {observed.cluster} to node {to}",
        node=observed.leader_id,
        requested=requests.TransferLeader(to),
        tier=Tier.MODERATE,
        cluster=observed.cluster,
        send=lambda: session.client.transfer_leader(to, expect=expectation(leader), wait_s=wait_s(session)),
        seen=seen,
        findings=transfer_rules(observed, to),
        again=lambda now: transfer_leader(session, now, to),
        scope=[f"deposing node {observed.leader_id}"],
        steps=steps,
    )
    if leader is not None and leader.node_id == to:
        return _already_leads(action, leader)
    return action


def _already_leads(action: Action, leader: NodeStatus) -> Action:
    """Return the transfer to the present leader, which sends no request."""
    text = f"node {leader.node_id} already leads term {leader.term}"
    reply = replace(action.reply(leader.node_id, text), observed=True, leader=leader.node_id, term=leader.term)
    return replace(
        action,
        tier=Tier.MILD,
        has_work=False,
        scope=(),
        send=lambda: reply,
        seen=lambda _after: text,
        steps=[f"{text}: nothing to do"],
    )


def allow_next_revert(session: Session, observed: Observation, to: int, *, allow: bool, ttl_s: float) -> Action:
    """Grant or revoke the permission to rejoin with less data.

    Granting is severe, because the node may have forgotten votes. Revoking is mild.
    """
    leader = leader_of(session, observed)
    check_member(observed, to)

    def send() -> ActionReply:
        if allow:  # the permission ends when the node acknowledges a new entry, such as the command's record
            session.changes.forbids_further_writes = True
            session.changes.begin(records_first=seen(observed) is None)
        return session.engine.allow_next_revert(to, allow=allow, ttl_s=ttl_s if allow else 0.0, expect=expectation(leader))

    def seen(after: Observation) -> str | None:
        target = after.replication(to)
        if target is None or target.revert_armed is not allow:
            return None
        return f"node {to} may rejoin once with less data" if allow else f"node {to} may not rejoin with less data"

    steps: list[Hint]
    if allow:
        what = f"allow node {to} of cluster {observed.cluster} to rejoin with less data"
        how_long = f"for {human_seconds(ttl_s)}" if ttl_s else "until the permission is used"
        steps = [
            f"the leader accepts node {to} once with less data than it has acknowledged, {how_long}",
            f"the permission also ends when node {to} acknowledges a new entry, or when the leader changes",
            Advice("for a wiped voter this alone is not safe", "to rebuild the node safely", Command("rejoin-node", to)),
        ]
    else:
        what = f"revoke the permission of node {to} of cluster {observed.cluster} to rejoin with less data"
        steps = [f"the leader fences node {to} if it returns with less data than it acknowledged"]
    return Action(
        name="allow_next_revert",
        what=what,
        node=observed.leader_id,
        requested=requests.AllowNextRevert(to, allow, round(ttl_s * 1000)),
        tier=Tier.SEVERE if allow else Tier.MILD,
        has_work=seen(observed) is None,
        cluster=observed.cluster,
        send=send,
        seen=seen,
        findings=revert_rules(observed, to, allow=allow),
        again=lambda now: allow_next_revert(session, now, to, allow=allow, ttl_s=ttl_s),
        steps=steps,
    )


def start_engine(session: Session, observed: Observation, node: int, run: RunSummary | None) -> Action:
    """Start a stopped engine. `run` is the runbook run that the cluster knows of, which may have stopped the engine."""
    status = reachable_status(observed, node)
    if status.stopped:
        steps = [f"node {node} starts its engine with the data that it has", *ended_drains(observed, [node])]
    else:
        steps = [f"the engine of node {node} is already running"]

    def seen(after: Observation) -> str | None:
        now = after.status(node)
        return "the engine is running" if now is not None and not now.stopped else None

    return Action(
        name="start_raft",
        what=f"start the engine of node {node} of cluster {observed.cluster}",
        node=node,
        requested=requests.Request(),
        tier=Tier.MODERATE if status.stopped else Tier.MILD,
        has_work=status.stopped,
        cluster=observed.cluster,
        send=lambda: session.engine.start_raft(node),
        seen=seen,
        findings=[_not_stopped_by(run, status)],
        steps=steps,
    )


def _not_stopped_by(run: RunSummary | None, status: NodeStatus) -> Finding:
    wanted = "the engine was not stopped by a run"
    if run is not None and status.node_id in run.nodes and status.stopped:
        found = finding("no-lock", False, printable(run.text), wanted, hint=see("doctor"), overridable=True)
        return held_lock(found) if run.running else found
    return finding("no-lock", True, "no run is using the node", wanted, hint=see("doctor"), overridable=True)


def leader_of(session: Session, observed: Observation) -> NodeStatus | None:
    """Return the leader. Only `explain` continues without one, to show the failed rule.

    Raises:
        CtlError: There is no leader.
    """
    if observed.leader is None and not session.explains:
        message, hint = no_leader(observed)
        raise CtlError("no_leader", message, hint=hint)
    return observed.leader


def left_out(observed: Observation, later: Command) -> list[LeftOut]:
    """Return the members that `--all` includes but that are unfit. `later` is the command to repeat for each such
    member, without `--node`.
    """
    unfit = []
    for node in observed.membership.members:
        report = observed.report(node)
        again = later.with_options(node=node)
        if report is None:
            instead = "raftctl reaches a node only through its management endpoint"
            unfit.append(LeftOut(node, f"node {node} has no management address of its own", again, instead))
        elif why := why_unfit(observed, report):
            unfit.append(LeftOut(node, f"node {node} {why}", again))
    return unfit


def reachable_status(observed: Observation, node: int) -> NodeStatus:
    """Return the status of a node.

    Raises:
        CtlError: The node does not answer, or does not exist.
    """
    report = observed.report(node)
    if report is None:
        known = [item.node_id for item in observed.nodes if item.node_id is not None]
        raise CtlError("node_not_found", f"there is no node {node}; known nodes: {listed(known)}", hint=see("nodes"))
    if report.status is None:
        if report.is_misplaced and report.error is not None:
            raise CtlError(report.error.code, f"{report.management} {report.silence}", hint=report.error.hint)
        raise CtlError("unreachable", f"node {node} {report.silence}", hint=see("doctor"))
    return report.status
