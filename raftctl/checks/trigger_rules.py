"""The rules before a single change: transfer, election, purge, permission to revert.

The module also words what a start or restart means for a drained node.
"""

from __future__ import annotations

from collections.abc import Collection

from raft_engine.common.limits import LAG_MAX
from raft_engine.common.texts.wording import to_make_space
from raftctl.advice import Advice, Command, see
from raftctl.checks.deployment_advice import to_grow
from raftctl.checks.findings import Finding, Verdict, finding, warning
from raftctl.checks.leader_fitness import lasting_fault
from raftctl.checks.member_rules import has_intact_data, no_other_recovering, to_add_again
from raftctl.checks.recovery_advice import (
    TO_AWAIT_CATCH_UP,
    for_new_incarnation,
    no_leader,
    voters_up,
)
from raftctl.cluster.majority import majority
from raftctl.cluster.models import FullDisk, NodeStatus, Replication, index_of
from raftctl.cluster.observation import Absence, NodeReport, Observation
from raftctl.cluster.quorum import count
from raftctl.cluster.states import Flow
from raftctl.errors import CtlError
from raftctl.text import are, human_bytes, listed, node_list


def check_member(observed: Observation, node: int) -> None:
    """Check that a node is a member.

    Raises:
        CtlError: `node_not_found` if the cluster has no such member. A wrong id is an error, not a failed
            check.
    """
    members = observed.membership.members
    if members and node not in members:
        runs = " (a node with this id is running, but is not a member)" if observed.status(node) is not None else ""
        raise CtlError(
            "node_not_found",
            f"there is no member {node}{runs}; {are('member', members)}",
            hint=_for_non_member(observed, node),
        )


def _for_non_member(observed: Observation, node: int) -> Advice:
    status = observed.status(node)
    return see("nodes") if status is None or observed.is_etcd else to_add_again(observed, status)


def has_leader(observed: Observation) -> Finding:
    leader = observed.leader
    if leader is not None:
        return finding("one-leader", True, f"node {leader.node_id} leads term {leader.term}", "a leader")
    measured, hint = no_leader(observed)
    return finding("one-leader", False, measured, "a leader", hint=hint)


def no_successor(observed: Observation) -> CtlError:
    """Return the refusal to replace a leader, if no other voter is up."""
    message = "no other voter is up to take over leadership"
    if len(observed.membership.voters) > 1:
        return CtlError("refused", f"{message}: {voters_up(observed)}", hint=see("doctor"))
    if observed.is_etcd:
        hint = see("status")
    elif learners := observed.membership.learners:
        hint = Advice("to get another voter", Command("member promote", learners[0]))
    else:
        hint = to_grow(observed).under("to get another voter")
    return CtlError("refused", f"{message}: the cluster has only one voter", hint=hint)


def transfer_rules(observed: Observation, to: int) -> list[Finding]:
    """Return the rules for a transfer of leadership to node `to`.

    The leader checks again. These rules only explain a refusal in advance.
    """
    findings = [has_leader(observed), _target_voter(observed, to)]
    if observed.leader is None or observed.leads(to) or to not in observed.membership.voters:
        return findings
    reachable = _target_reachable(observed, to)
    findings.append(reachable)
    replication = observed.replication(to)
    if replication is not None and reachable.verdict is Verdict.OK:  # the lag of an unreachable node means nothing
        findings.append(_target_caught_up(observed, to, replication))
    return findings + _damage_warning(observed, to) + _fitness_warning(observed, to)


def _target_caught_up(observed: Observation, to: int, replication: Replication) -> Finding:
    required = f"at most {LAG_MAX} entries behind, and receiving entries"
    if why_behind := observed.why_behind(to, LAG_MAX):
        return finding("target-caught-up", False, why_behind, required, hint=TO_AWAIT_CATCH_UP)
    return finding("target-caught-up", True, f"node {to} is {replication.condition}", required)


def _target_voter(observed: Observation, node: int) -> Finding:
    voters = observed.membership.voters
    if node in observed.membership.learners:
        wait = TO_AWAIT_CATCH_UP if _is_catching_up(observed, node) else Advice()
        hint = Advice(wait, "a learner cannot lead", Command("member promote", node))
    elif node in voters:
        hint = Advice()
    else:
        hint = _for_non_member(observed, node) if voters else see("doctor")
    measured = are("voter", voters) if voters else "no node that answers knows the voters"
    return finding("target-voter", node in voters, measured, f"node {node} is a voter", hint=hint)


def _damage_warning(observed: Observation, to: int) -> list[Finding]:
    status = observed.status(to)
    if status is None or not status.is_damaged:
        return []
    measured = f"node {to} has {status.data_fault} data, so it will hand over to an intact voter; no node can be rebuilt while it leads"
    return [warning("target-whole", measured, "intact data")]


def _fitness_warning(observed: Observation, to: int) -> list[Finding]:
    fault = lasting_fault(observed, to)
    return [warning("target-fit", fault, "a voter that is fit to lead")] if fault and not observed.leads(to) else []


def _target_reachable(observed: Observation, to: int) -> Finding:
    """Check that the target of a transfer or an election is up."""
    why_not_up = _why_not_up(observed, to)
    measured = why_not_up or f"node {to} answers"
    required = f"node {to} answers, its engine is running, and the leader reaches it"
    wait = TO_AWAIT_CATCH_UP if _is_catching_up(observed, to) else ""
    hint = Advice(wait, see("doctor"), f"voters that are up: {listed(observed.up_without(to))}")
    overridable = _may_be_up_unseen(observed, to)
    return finding("target-reachable", why_not_up is None, measured, required, hint=hint, overridable=overridable)


def _may_be_up_unseen(observed: Observation, node: int) -> bool:
    """Return whether raftctl cannot reach a node, but the leader does not report the node as unreachable."""
    if observed.status(node) is not None:
        return False
    return observed.flow(node) != Flow.UNREACHABLE


def _why_not_up(observed: Observation, node_id: int) -> str | None:
    """Return why a node does not participate, None if no reason is known."""
    status = observed.status(node_id)
    if status is None:
        report = observed.report(node_id)
        return f"node {node_id} {report.silence if report is not None else 'does not answer'}"
    if status.fatal is not None:
        return f"the engine of node {node_id} failed: {status.failure}"
    if status.stopped:
        return f"the engine of node {node_id} is stopped"
    if observed.is_new_incarnation(status):
        return f"node {node_id} lost its data directory"
    absence = observed.absence(node_id)
    if absence is Absence.UNREACHED:
        address = observed.membership.nodes.get(node_id)
        at_address = f" at {address.raft}" if address is not None else ""
        return f"the leader cannot reach node {node_id}{at_address}"
    replication = observed.replication(node_id)
    if absence is Absence.STALLED and replication is not None and replication.state == Flow.SNAPSHOT:
        return f"node {node_id} is {replication.condition}"
    return f"node {node_id} {absence}" if absence is not None else None


def elect_rules(observed: Observation, node: int, *, waits: bool = False) -> list[Finding]:
    """Return the rules that say whether this node may campaign.

    Args:
        waits: Whether the command waits until the node has caught up. The node may then still be recovering.
    """
    status = observed.status(node)
    findings = [_target_voter(observed, node)]
    if status is not None and not waits:
        findings.append(_not_recovering(status))
    return findings + quorum_warning(observed) + _fitness_warning(observed, node)


def _not_recovering(status: NodeStatus) -> Finding:
    if status.recovering is None:
        return finding("target-whole", True, f"node {status.node_id}: not recovering", "not recovering")
    measured = f"node {status.node_id}: recovering up to {status.recovering.until}"
    return finding("target-whole", False, measured, "not recovering", hint=see("doctor"))


def force_rules(observed: Observation, status: NodeStatus) -> list[Finding]:
    """Return the rules of a forced election.

    A campaign that is known to fail must not depose a working leader. A node that is only catching up is not
    refused, because the command waits for it.
    """
    node = status.node_id
    is_catching_up = _is_catching_up(observed, node)
    findings = [*elect_rules(observed, node, waits=is_catching_up), *_damage_warning(observed, node)]
    if is_catching_up or node not in observed.membership.voters:
        return findings
    # With a working leader, the candidate must be up. Without any leader, it must have every committed entry.
    if has_working_leader(observed):
        findings.append(_target_reachable(observed, node))
    elif observed.leader is None and lacks_committed_entries(observed, node):
        hint = Advice("to elect the voter with the newest log", Command("trigger elect", force=True))
        findings.append(finding("can-win", False, f"node {node} lacks committed entries", "a complete log", hint=hint))
    return findings


def silent_leader_warning(observed: Observation) -> list[Finding]:
    """Warn that a campaign without a pre-vote may depose a leader that only raftctl cannot reach."""
    if observed.silent_leader is None:
        return []
    measured = f"node {observed.silent_leader} does not answer, but still has a follower; if it runs, it will be deposed"
    return [warning("one-leader", measured, "a leader that answers, or no leader")]


def has_working_leader(observed: Observation) -> bool:
    """Return whether a leader answers writes, so that a lost campaign would do harm."""
    return observed.leader is not None and observed.quorum.takes_writes and not observed.has_stalled_leader


def lacks_committed_entries(observed: Observation, node: int) -> bool:
    """Return whether the node's log ends before a committed entry. No majority votes for such a node (paper 5.4.1)."""
    status = observed.status(node)
    return status is not None and any(index_of(other.committed) > index_of(status.last_log) for other in observed.statuses)


def why_catching_up(observed: Observation, node: int) -> str:
    """Return a sentence if a node cannot take over from the leader yet, but needs only time. Otherwise return ""."""
    replication = observed.replication(node)
    if replication is None or _needs_more_than_time(observed, node, replication):
        return ""
    if replication.state == Flow.SNAPSHOT:
        return f"node {node} is {replication.condition}"
    if behind := observed.why_behind(node, LAG_MAX):
        return behind
    absence = observed.absence(node)  # the node has caught up, but may still be recovering or not admitted
    return f"node {node} {absence}" if absence else ""


def _is_catching_up(observed: Observation, node: int) -> bool:
    return bool(why_catching_up(observed, node))


def advise_on_lagging(observed: Observation, nodes: Collection[int]) -> Advice:
    """Return what to do about nodes that have not caught up."""
    return TO_AWAIT_CATCH_UP if all(_is_catching_up(observed, node) for node in nodes) else see("doctor")


def _needs_more_than_time(observed: Observation, node: int, replication: Replication) -> bool:
    """Return whether waiting cannot help.

    That is so if the leader is stalled, or if the node does not run, rejects its snapshot, is fenced or is cut off.
    """
    if observed.has_stalled_leader or not observed.runs(node):
        return True
    if observed.rejects_snapshot(node) and not replication.snapshot_sent_bytes:  # the alarm outlasts its cause
        return True
    return observed.absence(node) is Absence.EXCLUDED or replication.state == Flow.UNREACHABLE


def how_to_elect(observed: Observation, node: int) -> Advice:
    """Return how to make `node` the leader while another node leads, or what prevents that."""
    elect = Command("trigger elect", node=node)
    if node not in observed.membership.voters:
        return _target_voter(observed, node).hint
    if behind := why_catching_up(observed, node):
        return Advice(behind, "to elect it once it has caught up", elect)
    if why_not := _why_not_up(observed, node):
        return Advice(why_not, see("doctor"))
    if (status := observed.status(node)) is not None and status.is_damaged:
        return Advice(f"node {node} has {status.data_fault} data", see("doctor"))
    return Advice(
        f"node {observed.leader_id} is the leader",
        f"to hand over to node {node}",
        Command("trigger transfer-leader", to=node),
        "to campaign as well if that fails",
        elect,
    )


def foreseen_refusals(observed: Observation, status: NodeStatus, *, pre_vote: bool) -> list[Finding]:
    """Return why a node is certain to refuse a trigger. `pre_vote` is true for an election with a
    pre-vote.
    """
    if refusals := _engine_refusals(observed, status):
        return refusals
    return _pre_vote_refusals(observed, status.node_id) if pre_vote else []


def _engine_refusals(observed: Observation, status: NodeStatus) -> list[Finding]:
    """Return why a node refuses every trigger: its engine does not run, or it belongs to no cluster yet."""
    if not _engine_runs(status):
        measured = f"the engine of node {status.node_id} is not running"
        return [finding("target-runs", False, measured, "a running engine", hint=see("doctor"))]
    if not status.is_started:
        return [_no_data_finding(observed, status)]
    return []


def _pre_vote_refusals(observed: Observation, node: int) -> list[Finding]:
    """Return a refusal if a quorum follows another leader, and so would deny the node its pre-vote."""
    leader = observed.leader
    if leader is None or leader.node_id == node:
        return []
    followers = {one.node_id for one in observed.statuses if one.leader == leader.node_id}
    following_voters = followers.intersection(observed.membership.voters)
    if len(following_voters) < observed.quorum.needed:
        return []
    measured = f"a quorum follows node {leader.node_id}, and would refuse the pre-vote"
    return [finding("can-win", False, measured, "no working leader", hint=how_to_elect(observed, node))]


def snapshot_rules(observed: Observation, status: NodeStatus) -> list[Finding]:
    """Return why a node is certain to refuse a snapshot."""
    if refusals := _engine_refusals(observed, status):
        return refusals
    return [] if index_of(status.applied) else [_no_data_finding(observed, status)]


def quorum_warning(observed: Observation) -> list[Finding]:
    """Warn if too few voters are up. The rule refuses nothing, because a voter that does not answer raftctl may vote.

    There may still be a leader, because a leader whose timers are off does not step down.
    """
    quorum = observed.quorum
    if not quorum.is_lost:
        return []
    measured = f"only {voters_up(observed)}"
    if observed.leader is not None:
        measured = f"node {observed.leader.node_id} leads, but {measured}"
    return [warning("quorum", measured, "a quorum")]


def why_unfit(observed: Observation, report: NodeReport) -> str:
    """Return why a node can neither take a snapshot nor purge its log, as the text that follows its name, or ""."""
    status = report.status
    if status is None:
        if report.is_misplaced:
            return report.silence
        silence = "was not polled" if report.is_unknown else "does not answer"
        return f"{silence} ({report.why_no_status})"
    if status.fatal is not None:
        return f"has a stopped engine ({status.failure})"
    if status.stopped:
        return "has a stopped engine"
    if status.has_alarm("disk_stalled"):
        return "has a stalled disk"
    if status.restoring is not None:
        return "is installing a snapshot"
    return "" if index_of(status.applied) else _why_no_data(observed, status)


def _why_no_data(observed: Observation, status: NodeStatus) -> str:
    """Return why a running node has applied no entry, as the text that follows its name."""
    replication = observed.replication(status.node_id)
    if replication is not None and replication.state == Flow.SNAPSHOT:
        return f"is {replication.condition}"
    if status.last_log is None:
        return "is empty"
    return "has applied no entry yet" if status.leader is not None else "has applied no entry, because it has no leader"


def without_data(observed: Observation, status: NodeStatus) -> tuple[str, Advice]:
    """Return why a running node has applied no entry, and what to do."""
    node = status.node_id
    hint = see("doctor")
    if observed.is_new_incarnation(status):
        hint = for_new_incarnation(observed, node)
    elif _is_catching_up(observed, node):
        hint = TO_AWAIT_CATCH_UP
    elif observed.leader is None:
        _why, to_get_leader = no_leader(observed)
        hint = Advice(to_get_leader)
    return f"node {node} {_why_no_data(observed, status)}", hint


def _no_data_finding(observed: Observation, status: NodeStatus) -> Finding:
    measured, hint = without_data(observed, status)
    return finding("target-runs", False, measured, "a node with data", hint=hint)


def purge_rules(
    observed: Observation, status: NodeStatus, upto: int, *, strict: bool, take_snapshot: Advice
) -> list[Finding]:
    """Return the rules that check whether a snapshot covers the entries to delete.

    Args:
        strict: The snapshot must reach `upto`. Otherwise any snapshot will do, and the purge stops at its end.
        take_snapshot: How to get a snapshot from a running engine.
    """
    node = status.node_id
    snapshot_end = index_of(status.snapshot)
    purged = index_of(status.purged)
    if status.full_disk is not None and (upto <= snapshot_end or not strict):
        return [_frees_space(status, status.full_disk)]
    if upto <= purged:
        return [finding("snapshot-covers", True, f"already purged up to {purged}", "nothing to do")]
    if _engine_runs(status) and not snapshot_end and not index_of(status.applied):
        measured, hint = without_data(observed, status)
        return [finding("snapshot-covers", False, measured, "a snapshot", hint=hint)]

    measured = f"the snapshot of node {node} ends at {snapshot_end}" if snapshot_end else f"node {node} has no snapshot"
    if not _engine_runs(status):
        take_snapshot = Advice("the node's engine is not running", see("doctor"))
    if strict:
        hint = _to_purge_strictly(status, upto, take_snapshot)
        return [finding("snapshot-covers", upto <= snapshot_end, measured, f"a snapshot up to {upto} (--strict)", hint=hint)]
    return [finding("snapshot-covers", snapshot_end > 0, measured, "a snapshot", hint=take_snapshot)]


def _frees_space(status: NodeStatus, disk: FullDisk) -> Finding:
    """Check that a purge can help a node whose engine a full disk has stopped."""
    node = status.node_id
    free = status.free_bytes or 0
    required = f"log to delete, or {human_bytes(disk.needed_bytes)} free"
    if disk.purgeable_bytes is None:
        return finding("frees-space", True, f"node {node} is still measuring its log, and will decide itself", required)
    if disk.purgeable_bytes:
        return finding("frees-space", True, f"node {node} can free up to {human_bytes(disk.purgeable_bytes)}", required)
    if status.over_quota:
        return finding("frees-space", True, f"node {node} can free nothing, and needs a higher disk quota", required)
    why = "its snapshot covers no whole log file" if status.snapshot else "it has no snapshot"
    measured = (
        f"node {node} has {human_bytes(free)} of the {human_bytes(disk.needed_bytes)} of free space that it needs, and {why}"
    )
    if free >= disk.needed_bytes:
        return finding("frees-space", True, f"node {node} has {human_bytes(free)} free", required)
    return finding(
        "frees-space", False, measured, required, hint=f"on node {node}, {to_make_space(free, disk.needed_bytes)}"
    )


def _engine_runs(status: NodeStatus) -> bool:
    return not status.stopped and status.fatal is None


def _to_purge_strictly(status: NodeStatus, upto: int, take_snapshot: Advice) -> Advice:
    """Return what to do if --strict is given and the snapshot ends before `upto`."""
    if status.full_disk is not None:
        return Advice("leave out --strict, because a stopped engine takes no snapshot")
    applied = index_of(status.applied)
    if upto > applied:
        return Advice(
            f"node {status.node_id} has applied only {applied} entries, so no snapshot can cover more; leave out --strict"
        )
    snapshot_end = index_of(status.snapshot)
    can_purge_in_part = snapshot_end > index_of(status.purged) and _engine_runs(status)
    if can_purge_in_part:
        return Advice(take_snapshot, f"without --strict, the log is purged up to entry {snapshot_end}")
    return take_snapshot


def revert_rules(observed: Observation, to: int, *, allow: bool) -> list[Finding]:
    """Return the rules of `allow-next-revert`, which permits node `to` to return with less data than it has acknowledged.

    To revoke the permission, a leader and another member are enough. To `allow` it, the effect on the quorum counts too.
    """
    findings = [has_leader(observed)]
    members = observed.membership.members
    findings.append(finding("target-member", to in members, are("member", members), f"node {to} is a member"))
    if observed.leader is not None:
        findings.append(_target_not_leader(observed, to))
    if not allow:
        return findings
    if observed.is_up(to) and not observed.leads(to):
        measured = f"node {to} is running, so the permission ends when it acknowledges the next write; stop the node first"
        findings.append(warning("target-stopped", measured, f"node {to} is stopped"))
    others_recovering = no_other_recovering(observed, to)
    if others_recovering.verdict.refuses:
        findings.append(others_recovering.as_warning())
    return [*findings, *_quorum_without(observed, to), _few_reverts(observed, to)]


def _target_not_leader(observed: Observation, to: int) -> Finding:
    measured = f"node {observed.leader_id} leads"
    required = f"node {to} does not lead"
    if not observed.leads(to):
        return finding("target-not-leader", True, measured, required)
    return finding("target-not-leader", False, measured, required, hint=_advise_other_leader(observed, to))


def _advise_other_leader(observed: Observation, leader: int) -> Advice:
    successors = observed.up_without(leader)
    if not successors:
        return no_successor(observed).hint
    if not any(has_intact_data(observed, node) for node in successors):  # a damaged leader hands leadership back
        return Advice(f"do not empty node {leader}, because no other voter that is up has intact data", see("doctor"))
    return Advice("first", Command("trigger transfer-leader"))


def _quorum_without(observed: Observation, to: int) -> list[Finding]:
    """Warn if emptying a voter would end the quorum, because only a quorum of the other voters can admit it again."""
    if observed.leader is None or to not in observed.membership.voters:
        return []
    # A voter that answers the leader is up, even if raftctl cannot reach it.
    heard_by_leader = [node for node in observed.membership.voters if observed.answers_only_leader(node)]
    other_voters = count(observed, without=[to], joining=heard_by_leader)  # `joining` voters count as up
    if other_voters.up >= other_voters.needed:
        return []
    measured = f"do not empty node {to}: that would end the quorum, and an empty node cannot rejoin without one"
    return [warning("quorum-without-target", measured, f"{other_voters.needed} other voters up, not {other_voters.up}")]


def _few_reverts(observed: Observation, to: int) -> Finding:
    """Check that a further permission leaves a quorum of voters that have none.

    A first permission always passes, and so does one for a learner.
    """
    voters = observed.membership.voters
    others_permitted = [node for node in voters if node != to and observed.is_revert_permitted(node)]
    without_permission = len(voters) - len(others_permitted) - 1  # `to` is about to get it

    is_first_permission = not others_permitted
    is_voter = to in voters
    leaves_quorum = without_permission >= majority(len(voters))
    holds = is_first_permission or leaves_quorum or not is_voter

    measured = f"other voters that may rejoin with less data: {listed(others_permitted)}"
    revoke = [Command("trigger allow-next-revert", to=node, no_allow=True) for node in others_permitted]
    hint = Advice("wait until they are back, or revoke their permission", *revoke)
    return finding("few-reverts", holds, measured, "a quorum of voters without this permission", hint=hint, overridable=True)


def ended_drains(observed: Observation, started: Collection[int]) -> list[str]:
    """Return the line of a plan that starts or restarts these nodes, if any of them is drained."""
    nodes = [node for node in observed.drained if node in started]
    return [f"starting ends the drain of {node_list(nodes)}, unless node.toml has enable_elect = false"] if nodes else []
