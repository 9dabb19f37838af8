"""The rules before both procedures of `rejoin-node`: the identity of the node, and a
quorum of the others.
"""

from __future__ import annotations

import math
from collections.abc import Collection

import msgspec

from raftctl.advice import Advice, Command, Hint, see
from raftctl.checks.findings import Finding, LockHolder, Verdict, finding, warning
from raftctl.checks.member_rules import (
    config_settled,
    no_lock,
    no_other_recovering,
    one_leader,
    others_healthy,
    quorum_without_target,
    snapshot_or_log,
    voters_up_without,
)
from raftctl.checks.recovery_advice import (
    TO_GROW,
    for_missing_directory,
    for_new_incarnation,
    for_older_copy,
    for_silent_node,
    has_quorum_without,
    is_older_copy,
    must_retire,
    to_add_again,
)
from raftctl.checks.space_rules import enough_space
from raftctl.cluster.majority import in_every_majority, majority
from raftctl.cluster.models import NodeStatus
from raftctl.cluster.observation import Absence, Observation
from raftctl.cluster.states import Flow
from raftctl.text import listed, node_list

_SPACE_LATER = finding("space", True, "unknown until the node starts", "enough space for the data", overridable=True)


def rejoin_rules(
    observed: Observation, target: int, lock_holder: LockHolder | None, *, discards: bool = False
) -> list[Finding]:
    """Return the rules of a rejoin that keeps the vote, in the order of the table.

    Args:
        lock_holder: The run that holds the cluster's lock, if any.
        discards: The run deletes the node's old data.
    """
    return [
        _identity(observed, target),
        one_leader(observed),
        _not_leader(observed, target),
        config_settled(observed, target),
        others_healthy(observed, target),
        no_other_recovering(observed, target),
        _holders_without_target(observed, target),
        snapshot_or_log(observed, target),
        enough_space(observed, target, discards=discards),
        no_lock(observed, target, lock_holder),
    ]


def rules_to_start(observed: Observation, target: int, lock_holder: LockHolder | None) -> list[Finding]:
    """Return the rules for starting a node in order to rebuild it: those that can be checked while the node is down."""
    rules = [one for one in rejoin_rules(observed, target, None) if one.rule not in {"identity", "space", "no-lock"}]
    return [*rules, _SPACE_LATER, no_lock(observed, 0, lock_holder)]


def comparable(observed: Observation, target: int) -> list[Finding]:
    """Return a warning if the comparison at the end of a rebuild may prove nothing, as during an upgrade.

    The rebuild itself is as safe as ever, and a damaged node cannot wait for the upgrade to end.
    """
    status = observed.status(target)
    if status is None or observed.leader is None:
        return []
    sources = observed.up_without(target) if observed.leads(target) else [observed.leader.node_id]
    others = [one.node_id for one in observed.statuses if one.node_id in sources and one.runs_other_program_than(status)]
    if not others:
        return []
    measured = (
        f"{node_list(others, 'runs', 'run')} a different version than node {target}, so the rebuilt data may stay unverified"
    )
    return [warning("comparable", measured, "finish the upgrade first")]


def _identity(observed: Observation, target: int) -> Finding:
    status = observed.status(target)
    report = observed.report(target)
    threshold = "reachable, expected incarnation, no acknowledged entry missing"
    if status is None:
        why = report.silence if report is not None else "does not answer: no endpoint and no member has this id"
        hint: Hint = for_silent_node(observed, target)
        if report is not None and report.is_misplaced and report.error is not None:
            hint = report.error.hint
        return finding("identity", False, f"node {target} {why}", threshold, hint=hint)
    if observed.knows_members and target not in observed.membership.members:
        return finding("identity", False, f"node {target} is not a member", threshold, hint=to_add_again(status))
    incarnations = observed.membership.incarnations.get(target, ())
    named = f"expected: {listed(incarnation[:8] for incarnation in incarnations)}" if incarnations else "none expected"
    measured = f"{status.cluster}/{target}, incarnation {status.incarnation[:8]}, {named}"
    if status.directory_gone:
        text = f"{measured}; its engine stopped because its data directory was moved, removed or replaced"
        return finding("identity", False, text, threshold, hint=for_missing_directory(observed, target))
    if is_older_copy(observed, status) or (observed.is_new_incarnation(status) and must_retire(observed, status)):
        text = f"{measured}; it has lost acknowledged entries, and may have lost its vote"
        return finding("identity", False, text, threshold, hint=for_older_copy(observed, target))
    fresh = not status.is_started or observed.is_new_incarnation(status)
    hint = Advice()
    if fresh and incarnations:
        hint = for_new_incarnation(observed, target).under("its data directory is new")
    same_cluster = (status.cluster, status.cluster_id) == (observed.cluster, observed.cluster_id)
    holds = same_cluster and status.is_started and status.incarnation in incarnations
    if holds and status.has_alarm("disk_stalled"):  # a disk that is merely slow can still be rebuilt
        text = f"the disk of node {target} is stalled, and a rebuild fails while it hangs"
        return warning("identity", text, "repair the disk first; the node then returns by itself")
    return finding("identity", holds, measured, threshold, hint=hint)


def _not_leader(observed: Observation, target: int) -> Finding:
    leader = observed.leader
    if leader is None or leader.node_id != target:
        measured = f"node {leader.node_id} leads" if leader is not None else "no node leads"
        return finding("not-leader", True, measured, f"node {target} does not lead")
    measured = f"node {target} leads, so leadership is transferred first"
    return Finding(rule="not-leader", verdict=Verdict.STEP, measured=measured, threshold=f"node {target} does not lead")


def _holders_without_target(observed: Observation, target: int) -> Finding:
    """Check that n - q + 1 voters other than the target are up to hold the barrier.

    n is the number of voters, and q is the size of a quorum. Every later quorum then includes a holder.
    If the target is a learner, the leader requires a whole quorum, as for any entry.
    """
    voters = observed.membership.voters
    count = len(voters)
    quorum = majority(count)
    is_voter = target in voters
    needed = in_every_majority(count) if is_voter else quorum
    up = observed.up_without(target)
    measured = voters_up_without(observed, target)
    holds = bool(up) and len(up) >= needed
    hint = see("doctor")
    if voters == (target,):
        grow = TO_GROW.under("if its data is intact") if observed.is_up(target) else ""
        hint = Advice("a cluster of one node has no others to rebuild it from", grow, hint)
    result = finding("holders-without-target", holds, measured, f"at least {needed}", hint="" if holds else hint)
    if holds and len(up) < quorum:
        stop = f"{measured}, fewer than a quorum of {quorum}: writes stop until node {target} is back"
        if any(status.runtime_config.enable_elect for status in observed.statuses if status.node_id in up):
            return msgspec.structs.replace(result, verdict=Verdict.WARN, measured=stop)
        stop += f", and no leader could be elected then, as {node_list(up, 'is', 'are')} drained"
        undrain = Advice(Command("drain", up[0], undo=True))
        return msgspec.structs.replace(result, verdict=Verdict.FAIL, measured=stop, hint=undrain)
    return result


def wipe_rules(observed: Observation, target: int) -> list[Finding]:
    """Return the rules for wiping a stopped node: enough other voters must have their data."""
    return [_holders_without_target(observed, target), no_other_recovering(observed, target)]


def quorum_stays(observed: Observation, target: int, *, planned: bool = False) -> Finding:
    """Check that writes continue if the target is stopped now.

    Args:
        planned: The confirmed plan says that writes stop while the target is away.
    """
    threshold = f"a quorum without node {target}"
    if not observed.membership.configs:
        return finding("quorum-stays", True, "no node answers, so no writes can be stopped", threshold)
    up = {*observed.up_without(target)}
    is_spare = all(len(up & {*voters}) >= majority(len(voters)) for voters in observed.membership.configs)
    count = len(observed.membership.voters)
    # A plan stops writes only with such voter counts; with any other count, the voters have changed.
    is_planned = planned and (count < 3 or count % 2 == 0)
    holds = is_spare or is_planned or not _may_count(observed, target)
    hint = "" if holds else Advice("bring the other voters back first", see("doctor"))
    return finding("quorum-stays", holds, voters_up_without(observed, target), threshold, hint=hint)


def _may_count(observed: Observation, node: int) -> bool:
    """Return whether a quorum may depend on this node. If raftctl cannot reach the node, the other nodes' reports decide."""
    if node not in observed.membership.voters:
        return False
    if observed.status(node) is not None:
        absence = observed.absence(node)
        return absence is None or (absence in {Absence.RECOVERING, Absence.STALLED} and observed.leader is not None)
    replication = observed.replication(node)
    is_followed = any(status.leader == node for status in observed.statuses)
    return is_followed or (replication is not None and replication.state == Flow.REPLICATE)


def voters_have_quorum(observed: Observation, voters: Collection[int]) -> Finding:
    """Check that a majority of these voters is up, so that writes continue after a change to these voters."""
    up = [node for node in sorted(voters) if observed.is_up(node)]
    measured = f"of the voters {listed(sorted(voters))}, {node_list(up, 'is', 'are') if up else 'none is'} up"
    return finding("quorum-stays", len(up) >= majority(len(voters)), measured, "a majority of the new voters is up")


def blank_rules(
    observed: Observation,
    target: int,
    lock_holder: LockHolder | None,
    *,
    starts: bool,
    retires: bool = True,
    is_asked: bool = False,
    discards: bool = False,
) -> list[Finding]:
    """Return the rules of a rejoin with an empty data directory.

    Args:
        starts: The runbook starts the node, so the node need not answer yet.
        retires: The runbook sets an older copy of the directory aside, so the directory need not be empty
            yet.
        is_asked: The operator has said that the directory is lost, so signs of data elsewhere are only a warning.
    """
    return [
        _blank_target(observed, target, starts=starts, retires=retires, is_asked=is_asked),
        one_leader(observed if observed.is_up(target) else observed.without(target)),  # a fenced node knows no leader
        config_settled(observed, target),
        others_healthy(observed, target),
        no_other_recovering(observed, target, may_be_blank=True),
        quorum_without_target(observed, target),
        snapshot_or_log(observed, target),
        _SPACE_LATER if starts and observed.status(target) is None else enough_space(observed, target, discards=discards),
        no_lock(observed, target, lock_holder, retires=retires),
    ]


def _blank_target(observed: Observation, target: int, *, starts: bool, retires: bool, is_asked: bool) -> Finding:
    """Check that the node's data directory is new and empty, or is an older copy that the run sets aside."""
    status = observed.status(target)
    is_voter = target in observed.membership.voters
    incarnations = observed.membership.incarnations.get(target, ())
    threshold = "a voter with a new, empty data directory"
    if status is None:
        report = observed.report(target)
        if report is not None and report.is_misplaced and report.error is not None:
            return finding("blank-target", False, f"node {target} {report.silence}", threshold, hint=report.error.hint)
        measured = f"node {target} does not answer" + ("; it is started first" if starts else "")
        hint = "" if starts else for_silent_node(observed, target)
        return finding("blank-target", starts and is_voter, measured, threshold, hint=hint)
    expected = listed(incarnation[:8] for incarnation in incarnations)
    measured = f"incarnation {status.incarnation[:8]}, {status.bootstrap_state}; expected: {expected}"
    same_cluster = observed.view is not None and status.cluster == observed.view.cluster
    is_blank = bool(incarnations) and status.incarnation not in incarnations
    if must_retire(observed, status):
        if is_blank and observed.has_caught_up(target, math.inf):
            text = f"{measured}; the leader replicates to another process as node {target}"
            return finding("blank-target", False, text, threshold, hint="stop the process that has the old data directory")
        if not has_quorum_without(observed, target):
            text = f"{measured}; the directory is an older copy"
            return finding("blank-target", False, text, threshold, hint=for_older_copy(observed, target))
        is_blank = retires
        measured += "; the directory is an older copy" + (", and is moved aside first" if retires else "")
    hint = _advice_for_known_incarnation(observed, status) if not is_blank and is_voter else Advice()
    if is_blank and not is_voter:
        hint = Advice("a learner has no vote to lose", Command("trigger allow-next-revert", to=target))
    holds = is_voter and same_cluster and is_blank
    if holds and (alarm := status.data_elsewhere) is not None:
        hint = for_new_incarnation(observed, target)
        found = finding("blank-target", False, alarm.detail, "no sign of the node's data elsewhere", hint=hint)
        return found.as_warning() if is_asked else found
    return finding("blank-target", holds, measured, threshold, hint=hint)


def _advice_for_known_incarnation(observed: Observation, status: NodeStatus) -> Advice:
    """Return what to do about a node that still has its incarnation, and so needs no
    re-admission.
    """
    if status.directory_gone:
        return for_missing_directory(observed, status.node_id)
    if must_retire(observed, status):
        return for_older_copy(observed, status.node_id)
    return Advice("the node has its data, so leave out --blank", Command("rejoin-node", status.node_id))
