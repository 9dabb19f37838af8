"""Rules that several runbooks check before they take a member down: one leader, healthy voters, no
other run.

`target` is the member that the runbook works on. `observed.targets` is unrelated: it has the leader's replication to
each other member.
"""

from __future__ import annotations

from collections.abc import Collection, Sequence
from typing import NamedTuple

from raft_engine.common.limits import LAG_MAX
from raft_engine.common.texts.wording import voter_sets
from raftctl.advice import FILE, Advice, Command, Hint, see
from raftctl.checks.findings import Finding, LockHolder, finding, held_lock
from raftctl.checks.leader_fitness import find_source
from raftctl.checks.limits import CONTACT_MS_MIN
from raftctl.checks.recovery_advice import (
    IF_LOST,
    for_older_copy,
    has_lost_vote,
    has_quorum_without,
    lacks_acknowledged_entries,
    must_retire,
    no_leader,
    to_add,
    to_restore_quorum,
)
from raftctl.cluster.majority import majority
from raftctl.cluster.models import Alarm, NodeStatus, Replication, index_of
from raftctl.cluster.observation import Absence, Observation
from raftctl.cluster.sites import site_of
from raftctl.cluster.states import Flow
from raftctl.text import by_count, human_ms, listed, node_list


class _Health(NamedTuple):
    """The condition of a voter. `text` describes it, and follows the voter's name."""

    text: str
    is_well: bool


class _Claim(NamedTuple):
    """Who leads which term, according to one voter. `leader` is 0 if the voter knows no leader."""

    leader: int
    term: int


def one_leader(observed: Observation) -> Finding:
    """Check that the voters agree on the leader and the term.

    Nodes that are stopped, failed, blank or excluded from the quorum are ignored.
    """
    leader = observed.leader
    voters = _voters_taking_part(observed)
    agree = leader is not None and _claims_of(voters) == [_Claim(leader.node_id, leader.term)]
    measured = _who_leads(voters) if agree else _describe_disagreement(observed, voters)
    hint = Advice("if this persists", Command("doctor")) if observed.quorum.reached else ""
    return finding("one-leader", agree, measured, "all report the same leader and term", hint=hint)


def _voters_taking_part(observed: Observation) -> list[NodeStatus]:
    voters = observed.membership.voters
    running = [status for status in observed.statuses if status.node_id in voters and observed.runs(status.node_id)]
    return [status for status in running if not status.takes_no_part]


def _claims_of(voters: Sequence[NodeStatus]) -> list[_Claim]:
    """Return the distinct claims of the voters, sorted."""
    return sorted({_Claim(status.leader or 0, status.term) for status in voters})


def _describe_disagreement(observed: Observation, voters: Sequence[NodeStatus]) -> str:
    """Return why the voters have no common leader, or only what they report if no cause is known."""
    if observed.is_quorum_certainly_lost:
        message, _hint = no_leader(observed)  # the rules about the voters say how to bring them back
        return message
    cut_off = [status.node_id for status in voters if observed.absence(status.node_id) is Absence.UNREACHED]
    if cut_off:
        return f"{_who_leads(voters)}; the leader cannot reach {node_list(cut_off)}"
    return _who_leads(voters)


def _who_leads(voters: Sequence[NodeStatus]) -> str:
    """Return a text such as `3 voters report: node 1 leads term 7`."""
    who = "1 voter reports" if len(voters) == 1 else f"{len(voters)} voters report"
    claims = [
        f"node {leader} leads term {term}" if leader else f"no node leads term {term}" for leader, term in _claims_of(voters)
    ]
    return f"{who}: {listed(claims)}"


def config_settled(observed: Observation, target: int | None) -> Finding:
    """Check that there is one committed voter set, and that every running voter knows it.

    `target` need not know the voter set. A node that is fenced, or that the leader cannot reach, need not know it
    either, because the next change may be what brings that node back. A learner must only know that it has no vote.

    With None, as for a change of members, no member need know it: one that lags may be the reason for the change.
    """
    membership = observed.membership
    is_committed = len(membership.configs) == 1 and membership.committed
    measured = f"{voter_sets(membership.configs)}; {'committed' if membership.committed else 'not committed'}"
    if target is None:
        return finding("config-settled", is_committed, measured, "one voter set, committed")
    unreached = {node for node, why in observed.absences.items() if why in {Absence.UNREACHED, Absence.EXCLUDED}}
    voting_in_own_view = {status.node_id for status in observed.statuses if status.node_id in status.membership.voters}
    mere_learners = {*membership.learners} - voting_in_own_view
    members = {*membership.members} - {target} - unreached - mere_learners
    must_know = [status for status in observed.statuses if status.node_id in members and observed.runs(status.node_id)]
    reported_versions = {status.membership.order for status in must_know}  # the log ids of their memberships
    is_known_by_all = len(reported_versions) == 1
    if not must_know:
        known = "known by no running member"
    elif is_known_by_all:
        known = "known by all"
    else:
        known = "not yet known by all"
    return finding(
        "config-settled", is_committed and is_known_by_all, f"{measured}, {known}", "one voter set, committed, known by all"
    )


def others_healthy(observed: Observation, target: int) -> Finding:
    """Check that every other voter keeps up with the leader. If some do not, only they are named."""
    timeout_ms = observed.view.election_timeout_max_ms if observed.view is not None else None
    silence_max_ms = max(timeout_ms or 0.0, CONTACT_MS_MIN)
    health = {node_id: _health(observed, node_id, silence_max_ms) for node_id in other_voters(observed, target)}
    unwell = [node_id for node_id in health if not health[node_id].is_well]
    named = unwell or list(health)
    measured = ", ".join(f"node {node_id} {health[node_id].text}" for node_id in named) or "no other voter"
    threshold = (
        f"every other voter reachable, at most {LAG_MAX} entries behind, last contact within {human_ms(silence_max_ms)}"
    )
    hint = "if a quorum of the other voters is enough for you, add --override others-healthy" if unwell else ""
    return finding("others-healthy", bool(health) and not unwell, measured, threshold, hint=hint, overridable=True)


def _health(observed: Observation, node_id: int, silence_max_ms: float) -> _Health:
    """Return a voter's condition."""
    if (status := observed.status(node_id)) is not None and status.is_damaged:
        return _Health(f"has {status.data_fault} data", is_well=False)
    if observed.absence(node_id) is Absence.STALLED:
        return _Health(observed.stall(node_id), is_well=False)
    if observed.leader is not None and observed.leads(node_id):
        quorum_ms = observed.leader.last_quorum_acked_ms_ago
        has_quorum = quorum_ms is None or quorum_ms <= silence_max_ms
        return _Health(f"leads (quorum contact {human_ms(quorum_ms)} ago)", is_well=has_quorum)
    if status is None or node_id in observed.down:
        return _Health(str(observed.absence(node_id)), is_well=False)
    replication = observed.replication(node_id)
    if replication is None:
        return _Health("has an unknown state, because no leader reports on it", is_well=False)
    silent_ms = replication.last_ack_ms_ago
    is_in_contact = silent_ms is not None and silent_ms <= silence_max_ms
    is_well = replication.lag <= LAG_MAX and is_in_contact and replication.state == Flow.REPLICATE
    heard = "no contact yet" if silent_ms is None else f"last contact {human_ms(silent_ms)} ago"
    return _Health(f"is {replication.condition}, {heard}", is_well)


def no_other_recovering(observed: Observation, target: int, *, may_be_blank: bool = False) -> Finding:
    """Check that no member other than `target` is recovering or blank.

    Args:
        may_be_blank: Other members may await their admission, with an empty data directory or an older copy.
            Such members count as down.
    """
    excused = {target}
    if may_be_blank:
        excused |= {status.node_id for status in observed.statuses if _awaits_admission(observed, status)}
    problems = _recoveries_reported_by_members(observed, excused) + _reverts_reported_by_leader(observed, target, excused)
    threshold = "no other member is blank, is recovering, has lost entries or may rejoin with less data"
    hint = see("doctor") if problems else ""
    return finding("no-other-recovering", not problems, ", ".join(problems) or "none", threshold, hint=hint)


def _recoveries_reported_by_members(observed: Observation, excused: Collection[int]) -> list[str]:
    """Return a phrase for each member that says that it is recovering or has not started."""
    problems = []
    for status in observed.statuses:
        if status.node_id in excused or status.node_id not in observed.membership.members:
            continue  # a blank node outside the cluster does not matter
        if status.recovering is not None:
            problems.append(f"node {status.node_id} is recovering")
        is_joining = status.node_id not in observed.membership.voters and not observed.is_new_incarnation(status)
        if not status.is_started and not is_joining:  # a new learner has not started until it has its first snapshot
            problems.append(f"node {status.node_id} is {status.bootstrap_state}")
    return problems


def _reverts_reported_by_leader(observed: Observation, target: int, excused: Collection[int]) -> list[str]:
    """Return a phrase for each member that has lost entries, or has permission to rejoin with less data.

    Only the target may have that permission. Being `excused` covers only the lost entries.
    """
    problems = []
    for node_id, replication in observed.targets.items():
        if node_id != target and replication.revert_armed:
            problems.append(f"node {node_id} is allowed to rejoin with less data")
        if node_id not in excused and replication.state == Flow.FENCED:
            problems.append(f"node {node_id} has lost entries")
    return problems


def _awaits_admission(observed: Observation, status: NodeStatus) -> bool:
    """Return whether a node runs on a directory that the membership does not name, or is fenced for having lost entries."""
    is_fenced = observed.absence(status.node_id) is Absence.EXCLUDED
    return observed.is_new_incarnation(status) or (is_fenced and lacks_acknowledged_entries(observed, status))


def check_intact_copy(observed: Observation, leaving: Collection[int], differing: Collection[int] = ()) -> list[Finding]:
    """Refuse to wipe or remove the nodes in `leaving` if damage has left no other voter with intact data.

    Every command that gives up a copy of the data checks this rule. It cannot be overridden.

    Args:
        differing: The members of etcd whose hash differs from that of a majority. No alarm of etcd proves damage.
    """
    staying = [node for node in observed.membership.voters if node not in leaving]
    reporting_damage = [status.node_id for status in observed.statuses if status.is_damaged]
    damaged = [node for node in staying if node in differing or node in reporting_damage]
    intact = [node for node in _sources(observed) if node not in differing]
    if not damaged or any(node in staying for node in intact):
        return []
    absent = [node for node in staying if node not in damaged]
    measured = f"{node_list(damaged, 'has', 'have')} no intact data"
    if absent:
        measured += f", and {node_list(absent, 'is', 'are')} not up"
    hint = _advise_rebuild_from(observed, intact[0], damaged) if intact else _advise_without_intact_copy(observed)
    return [finding("intact-copy", False, measured, "a voter with intact data remains", hint=hint)]


def _sources(observed: Observation) -> list[int]:
    """Return the members from which damaged nodes can be rebuilt, the voters first."""
    # A node that lacks purged entries needs a snapshot, which no damaged node can give it.
    purged = index_of(observed.leader.purged) if observed.leader is not None else 0
    complete = {status.node_id for status in observed.statuses if index_of(status.last_log) >= purged}
    members = (*observed.membership.voters, *observed.membership.learners)
    return [node for node in members if node in complete and has_intact_data(observed, node)]


def has_intact_data(observed: Observation, node: int) -> bool:
    """Return whether a node runs with the data of the cluster, and knows of no damage."""
    status = observed.status(node)
    if status is None or not observed.runs(node) or status.applied is None:
        return False
    has_lost_entries = status.recovering is not None or observed.absence(node) is Absence.EXCLUDED
    return not status.is_damaged and not has_lost_entries


def _advise_rebuild_from(observed: Observation, intact: int, damaged: Collection[int]) -> Advice:
    keep = f"keep node {intact}, and first rebuild {node_list(damaged)} from it"
    if intact in observed.membership.learners:  # no rebuild passes its rules until that node votes
        return Advice(keep, Command("member promote", intact), "then follow", Command("doctor"))
    leader_first = sorted(damaged, key=lambda node: not observed.leads(node))  # its rebuild makes the intact node lead
    return Advice(keep, *(Command("rejoin-node", node) for node in leader_first))


def _advise_without_intact_copy(observed: Observation) -> Advice:
    all_damaged = 'do not wipe any node, and follow "Every copy is damaged" (docs/disaster.md#every-copy-is-damaged)'
    saves = [to_save_last_copy(observed, status.node_id) for status in observed.statuses]
    down = [node for node in observed.down if node in observed.membership.voters]
    if not down:
        return Advice(*saves, all_damaged)
    return Advice(*saves, f"start {node_list(down)}, which may have intact data", f"otherwise, {all_damaged}")


def to_save_last_copy(observed: Observation, node: int | None) -> Advice:
    """Return how to save a node's intact data, if damage has left no member from which to rebuild the others.

    Such a node is no member, or lacks purged entries. For any other node, there is no advice.
    """
    status = None if node is None else observed.status(node)
    is_of_cluster = status is not None and status.cluster_id == observed.cluster_id and not observed.is_etcd
    if node is None or status is None or not is_of_cluster or not has_intact_data(observed, node):
        return Advice()
    if _sources(observed) or not any(one.is_damaged for one in observed.of_members):
        return Advice()
    keep = f"node {node} has intact data, though perhaps not the latest writes, so keep it and save that data"
    if node not in observed.membership.nodes:  # a removed node serves no backup
        return Advice(keep, site_of(status).while_stopped(f"node {node}", site_of(status).offline_backup))
    return Advice(keep, Command("backup save", FILE, node=node, stale=True))


def to_add_again(observed: Observation, status: NodeStatus) -> Advice:
    """Return how a running node that is no member, for example because it was removed, becomes one."""
    first = "to add it, start it with an empty data directory, then" if status.is_started else "to add it"
    return to_save_last_copy(observed, status.node_id) or Advice(first, to_add(observed, [status]))


def advise_on_alarm(observed: Observation, status: NodeStatus, alarm: Alarm) -> Advice:
    """Return the fix for an alarm. The node's own hint does not know the data of those who do not vote."""
    if alarm.code in {"state_damaged", "state_unreadable"}:
        non_voters = [one.node_id for one in observed.statuses if one.node_id not in observed.membership.voters]
        refusals = check_intact_copy(observed, leaving=())
        if refusals and any(has_intact_data(observed, node) for node in non_voters):
            return refusals[0].hint
    return to_save_last_copy(observed, alarm.node or status.node_id) or alarm.advice


def snapshot_or_log(observed: Observation, target: int) -> Finding:
    """Check that the data of the source is intact and complete, so that the target can be rebuilt from it."""
    source = find_source(observed, target)
    required = "a leader with all data"
    if source is None:
        return finding("snapshot-or-log", False, "no node leads", required)
    if source.is_damaged and source.node_id != target:  # other rules refuse a target without a successor
        measured = f"node {source.node_id} would send the data, and its data is {source.data_fault}"
        intact = [node for node in observed.up_without(target) if has_intact_data(observed, node)]
        hint = Advice("let another node lead", Command("trigger transfer-leader")) if intact else ""
        return finding("snapshot-or-log", False, measured, required, hint=hint)
    return _has_no_gap(source)


def _has_no_gap(source: NodeStatus) -> Finding:
    """Check that the source's snapshot covers every entry that its log has purged."""
    purged = index_of(source.purged)
    snapshot_end = index_of(source.snapshot)
    log_end = index_of(source.last_log)
    log = f"log from {purged + 1} to {log_end}" if log_end > purged else f"no log after {log_end}"
    measured = f"snapshot up to {snapshot_end}, {log}" if snapshot_end else f"no snapshot, {log}"
    holds = purged == 0 or snapshot_end >= purged
    return finding("snapshot-or-log", holds, measured, "a log from entry 1, or a snapshot up to the start of the log")


class _SignOfRun(NamedTuple):
    """An observation which suggests that another run is in progress, and what to do about it."""

    text: str
    hint: Hint


def no_lock(observed: Observation, target: int, lock_holder: LockHolder | None, *, retires: bool = False) -> Finding:
    """Check that no other run is in progress.

    Besides the lock, two traces of a rejoin count as signs of a run: the target has an unused permission to rejoin
    with less data, or it is recovering.

    Args:
        retires: The caller's runbook retires the target's data, which means that it sets outdated data aside.
    """
    possible_signs = [
        None if lock_holder is None else _SignOfRun(lock_holder.text, lock_holder.hint),
        _unused_permission(observed, target),
        _ongoing_recovery(observed, target, run_retires_data=retires),
    ]
    signs = [sign for sign in possible_signs if sign is not None]
    measured = ", ".join(sign.text for sign in signs) or "no run is in progress"
    first_hint = next((sign.hint for sign in signs if sign.hint), "")
    threshold = "no other run is in progress on this cluster"
    found = finding("no-lock", not signs, measured, threshold, hint=first_hint, overridable=True)
    return found if lock_holder is None else held_lock(found)


def _unused_permission(observed: Observation, target: int) -> _SignOfRun | None:
    """Return the target's permission to rejoin with less data as a sign of another run, or None if it has none."""
    replication = observed.replication(target)
    if replication is None or not replication.revert_armed:
        return None
    text = f"node {target} already has permission to rejoin with less data{permission_expiry(replication)}"
    revoke = Command("trigger allow-next-revert", to=target, no_allow=True)
    return _SignOfRun(text, Advice("unless another rejoin is in progress", revoke))


def _ongoing_recovery(observed: Observation, target: int, *, run_retires_data: bool) -> _SignOfRun | None:
    """Return the target's recovery as a sign of another run, or None if it is no such sign."""
    status = observed.status(target)
    if status is None or status.cannot_start or status.recovering is None:
        return None
    text = f"node {target} is recovering up to {status.recovering.until}"
    if not must_retire(observed, status):
        start_over = "to start over, add --override no-lock"
        hint = Advice("to wait for the node to recover by itself", Command("health", wait=True), start_over)
        return _SignOfRun(text, hint)
    # The target has outdated data, and its recovery never ends until that data is retired.
    if run_retires_data:
        return None
    return _SignOfRun(text, for_older_copy(observed, target))


def permission_expiry(target: Replication) -> str:
    """Return ` (expires in 9 m 30 s)`, or nothing if the permission to rejoin with less data has no time limit."""
    return "" if target.revert_armed_ms_left is None else f" (expires in {human_ms(target.revert_armed_ms_left)})"


def quorum_without_target(observed: Observation, target: int) -> Finding:
    """Check that the other voters form a quorum. The target's old incarnation never answers again, so it cannot help."""
    quorum = majority(len(observed.membership.voters))
    measured = voters_up_without(observed, target)
    hint = _to_get_quorum_without(observed, target)
    return finding("quorum-without-target", has_quorum_without(observed, target), measured, f"at least {quorum}", hint=hint)


def _to_get_quorum_without(observed: Observation, target: int) -> Hint:
    is_in_every_quorum = len(observed.membership.voters) <= 2
    if not is_in_every_quorum:
        return to_restore_quorum(observed, without=target)
    if observed.is_up(target):
        return f"every quorum needs node {target}, so grow the cluster to three voters first"
    restore = f"the other voters are too few for a quorum, so restore the data directory of node {target} as it was when the node stopped"
    return Advice(restore, IF_LOST if has_lost_vote(observed, target) else "")


def tolerance_left(observed: Observation, target: int) -> int:
    """Return how many more voters may fail while the target is away. A negative number means that writes stop."""
    return len(observed.up_without(target)) - majority(len(observed.membership.voters))


def other_voters(observed: Observation, target: int) -> list[int]:
    return [node_id for node_id in observed.membership.voters if node_id != target]


def voters_up_without(observed: Observation, target: int) -> str:
    """Return a text such as `1 of 3 voters is up without node 2 (node 3 does not answer)`."""
    count = len(observed.membership.voters)
    down = [node_id for node_id in other_voters(observed, target) if not observed.is_up(node_id)]
    absent = [f"node {node_id} {observed.absences[node_id]}" for node_id in down]
    up = len(observed.up_without(target))
    text = f"{up} of {count} voters {by_count(up, 'is', 'are')} up without node {target}"
    return text + (f" ({listed(absent)})" if absent else "")
