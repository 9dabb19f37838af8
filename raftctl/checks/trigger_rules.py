"""The rules before a single change: transfer, election, purge, permission to revert."""

from __future__ import annotations

from collections.abc import Collection, Iterable

from raft_engine.common.limits import LAG_MAX
from raft_engine.common.succession import rank
from raftctl.advice import Advice, Command, see
from raftctl.checks.findings import Finding, Verdict, finding, warning
from raftctl.checks.member_rules import no_other_recovering
from raftctl.checks.recovery_advice import no_leader
from raftctl.cluster.majority import majority
from raftctl.cluster.models import NodeStatus, index_of
from raftctl.cluster.observation import Absence, Observation
from raftctl.cluster.states import Flow
from raftctl.errors import CtlError
from raftctl.text import are, listed, node_list


def check_member(observed: Observation, node: int) -> None:
    """Check that a node is a member.

    Raises:
        CtlError: `node_not_found` if the cluster has no such member. A wrong id is an error, not a failed
            check.
    """
    members = observed.membership.members
    if members and node not in members:
        runs = " (a node with this id is running, but is not a member)" if observed.status(node) is not None else ""
        raise CtlError("node_not_found", f"there is no member {node}{runs}; {are('member', members)}", hint=see("nodes"))


def has_leader(observed: Observation) -> Finding:
    leader = observed.leader
    if leader is not None:
        return finding("one-leader", True, f"node {leader.node_id} leads term {leader.term}", "a leader")
    measured, hint = no_leader(observed)
    return finding("one-leader", False, measured, "a leader", hint=hint)


def best_successor(observed: Observation, voters: Iterable[int]) -> int:
    """Return the voter that should lead next: preferably one that is caught up, intact and not drained, with
    the least lag.
    """

    def order(node: int) -> tuple[object, ...]:
        status = observed.status(node)
        is_ready = observed.replication(node) is None or not observed.why_behind(node, LAG_MAX)
        return rank(node, is_ready, status.fitness if status is not None else 0, observed.lag(node) or 0)

    return min(voters, key=order)


def transfer_rules(observed: Observation, to: int) -> list[Finding]:
    """Return the rules for a transfer of leadership to node `to`.

    The leader checks again. These rules only explain a refusal in advance.
    """
    leader = observed.leader
    findings = [has_leader(observed)]
    voters = observed.membership.voters
    hint = Advice("a learner cannot lead", Command("member promote", to)) if to in observed.membership.learners else ""
    findings.append(finding("target-voter", to in voters, are("voter", voters), f"node {to} is a voter", hint=hint))
    if leader is None or leader.node_id == to or to not in voters:
        return findings
    reached = _target_reachable(observed, to)
    findings.append(reached)
    replication = observed.replication(to)
    if replication is not None and reached.verdict is Verdict.OK:
        behind = observed.why_behind(to, LAG_MAX)
        measured = behind or f"node {to} is {replication.condition}"
        required = f"at most {LAG_MAX} entries behind, and receiving entries"
        findings.append(finding("target-caught-up", not behind, measured, required))
    if (status := observed.status(to)) is not None and status.is_damaged:
        measured = f"node {to} has {status.data_fault} data, so it will hand over to an intact voter; no node can be rebuilt while it leads"
        findings.append(warning("target-whole", measured, "intact data"))
    return findings


def _target_reachable(observed: Observation, to: int) -> Finding:
    """Check that the target is reachable. The lag of an unreachable node means nothing.

    The rule can be overridden only if raftctl cannot reach the node and the leader does not report it as
    unreachable.
    """
    replication = observed.replication(to)
    cut_off = replication is not None and replication.state == Flow.UNREACHABLE
    why_not = _why_not_up(observed, to)
    up = observed.up_without(to)
    required = f"node {to} answers, its engine is running, and the leader reaches it"
    hint = Advice(see("doctor"), f"voters that are up: {listed(up)}")
    may_be_up = observed.status(to) is None and not cut_off
    measured = why_not or f"node {to} answers"
    return finding("target-reachable", why_not is None, measured, required, hint=hint, overridable=may_be_up)


def _why_not_up(observed: Observation, node_id: int) -> str | None:
    """Return why a node does not participate, None if no reason is known."""
    status = observed.status(node_id)
    if status is None:
        report = observed.report(node_id)
        return f"node {node_id} {report.silence if report is not None else 'does not answer'}"
    if status.fatal is not None:
        return f"the engine of node {node_id} failed: {status.fatal}"
    if status.stopped:
        return f"the engine of node {node_id} is stopped"
    if observed.is_new_incarnation(status):
        return f"node {node_id} lost its data directory"
    absence = observed.absence(node_id)
    if absence is Absence.UNREACHED:
        address = observed.membership.nodes.get(node_id)
        return f"the leader cannot reach node {node_id}" + (f" at {address.raft}" if address is not None else "")
    return f"node {node_id} {absence}" if absence is not None else None


def elect_rules(observed: Observation, node: int) -> list[Finding]:
    """Return the rules that say whether this node may campaign."""
    voters = observed.membership.voters
    status = observed.status(node)
    findings = [finding("target-voter", node in voters, are("voter", voters), f"node {node} is a voter")]
    if status is not None:
        until = f"recovering up to {status.recovering.until}" if status.recovering is not None else "not recovering"
        findings.append(finding("target-whole", status.recovering is None, f"node {node}: {until}", "not recovering"))
    return findings + quorum_warning(observed)


def how_to_elect(leader: int, node: int) -> Advice:
    """Return how to make `node` the leader while another node leads."""
    return Advice(
        f"node {leader} is the leader",
        "to replace it",
        Command("trigger transfer-leader", to=node),
        "to campaign as well if that fails",
        Command("trigger elect", node=node, force=True),
    )


def foreseen_refusals(observed: Observation, status: NodeStatus, *, pre_vote: bool) -> list[Finding]:
    """Return why a node is certain to refuse a trigger. `pre_vote` is true for an election with a
    pre-vote.
    """
    node, leader = status.node_id, observed.leader
    if status.stopped or status.fatal is not None:
        measured = f"the engine of node {node} is not running"
        return [finding("target-runs", False, measured, "a running engine", hint=see("doctor"))]
    followers = [one for one in observed.statuses if leader is not None and one.leader == leader.node_id]
    has_quorum = len({one.node_id for one in followers} & {*observed.membership.voters}) >= observed.quorum.needed
    if not pre_vote or leader is None or leader.node_id == node or not has_quorum:
        return []
    measured = f"a quorum follows node {leader.node_id}, and would refuse the pre-vote"
    return [finding("can-win", False, measured, "no working leader", hint=how_to_elect(leader.node_id, node))]


def quorum_warning(observed: Observation) -> list[Finding]:
    """Warn about a leader without a quorum. A leader whose timers are off does not step down."""
    quorum = observed.quorum
    if observed.leader is None or quorum.reachable >= quorum.needed:
        return []
    measured = f"node {observed.leader.node_id} leads, but only {quorum.reachable} of {quorum.voters} voters are up"
    return [warning("quorum", measured, f"a quorum of {quorum.needed}")]


def purge_rules(status: NodeStatus, upto: int, *, strict: bool, everywhere: bool = False) -> list[Finding]:
    """Return the rules that check whether a snapshot covers the entries to delete."""
    end = index_of(status.snapshot)
    purged = index_of(status.purged)
    if upto <= purged:
        return [finding("snapshot-covers", True, f"already purged up to {purged}", "nothing to do")]
    runs = not status.stopped and status.fatal is None
    take = Command("trigger snapshot", all=everywhere, node=None if everywhere else status.node_id)
    hint = (
        Advice("add --snapshot, or first run", take) if runs else Advice("the node's engine is not running", see("doctor"))
    )
    measured = f"the snapshot of node {status.node_id} ends at {end}" if end else f"node {status.node_id} has no snapshot"
    if strict:
        applied = index_of(status.applied)
        if upto > applied:
            hint = Advice(
                f"node {status.node_id} has applied only {applied} entries, so no snapshot can cover more; leave out --strict"
            )
        elif end > purged and runs:
            hint = Advice(hint, f"without --strict, the log is purged up to entry {end}")
        needs = f"a snapshot up to {upto} (--strict)"
        return [finding("snapshot-covers", upto <= end, measured, needs, hint=hint)]
    return [finding("snapshot-covers", end > 0, measured, "a snapshot", hint=hint)]


def revert_rules(observed: Observation, to: int, *, allow: bool) -> list[Finding]:
    """Return the rules that there is a leader to grant the permission, and a member to receive the permission."""
    findings = [has_leader(observed)]
    members = observed.membership.members
    findings.append(finding("target-member", to in members, are("member", members), f"node {to} is a member"))
    if observed.leader is not None:
        leads = observed.leader.node_id == to
        measured = f"node {observed.leader.node_id} leads"
        findings.append(finding("target-not-leader", not leads, measured, f"node {to} does not lead"))
    if allow and observed.is_up(to) and not observed.leads(to):
        measured = f"node {to} is running, so the permission ends when it acknowledges the next write; stop the node first"
        findings.append(warning("target-stopped", measured, f"node {to} is stopped"))
    alone = no_other_recovering(observed, to)
    if allow and alone.verdict.refuses:
        findings.append(alone.as_warning())
    return [*findings, _few_reverts(observed, to)] if allow else findings


def _few_reverts(observed: Observation, to: int) -> Finding:
    """Check that a further permission leaves a quorum of voters that have none. A first permission always passes."""
    voters = observed.membership.voters
    others = [node for node in voters if node != to and (one := observed.replication(node)) and one.revert_armed]
    holds = not others or to not in voters or len(voters) - len(others) - 1 >= majority(len(voters))
    measured = f"other voters that may rejoin with less data: {listed(others) if others else 'none'}"
    revoke = [Command("trigger allow-next-revert", to=node, no_allow=True) for node in others]
    hint = Advice("wait until they are back, or revoke their permission", *revoke)
    return finding("few-reverts", holds, measured, "a quorum of voters without this permission", hint=hint, overridable=True)


def ended_drains(observed: Observation, started: Collection[int]) -> list[str]:
    """Return the line of a plan that starts or restarts these nodes, if any of them is drained."""
    nodes = [node for node in observed.drained if node in started]
    return [f"starting ends the drain of {node_list(nodes)}, unless node.toml has enable_elect = false"] if nodes else []
