"""The rules of `rejoin-node`, which check the identity of the node, and that enough other voters are up.

There are two procedures. A node that has its data directory is wiped and keeps its vote (`rejoin_rules`). A blank node
has lost its vote. It is admitted with a new incarnation (`blank_rules`).

A node that runs on an older copy of its directory may have forgotten a vote too. So that directory is retired, and the
node is then admitted like a blank one.
"""

from __future__ import annotations

import math
from collections.abc import Collection
from typing import Final

from raftctl.advice import Advice, Command, Hint, see
from raftctl.checks.deployment_advice import RUNS_EARLIER_RELEASE, to_grow, to_install_release
from raftctl.checks.findings import Finding, LockHolder, Verdict, finding, warning
from raftctl.checks.member_rules import (
    check_intact_copy,
    config_settled,
    no_lock,
    no_other_recovering,
    one_leader,
    others_healthy,
    quorum_without_target,
    snapshot_or_log,
    to_add_again,
    voters_up_without,
)
from raftctl.checks.recovery_advice import (
    TO_AWAIT_CATCH_UP,
    for_missing_directory,
    for_new_incarnation,
    for_older_copy,
    for_silent_node,
    has_quorum_without,
    lacks_acknowledged_entries,
    must_retire,
)
from raftctl.checks.space_rules import SPACE_UNKNOWN, enough_space
from raftctl.cluster.majority import in_every_majority, majority
from raftctl.cluster.models import NodeStatus
from raftctl.cluster.observation import NO_NODE, Absence, Observation
from raftctl.cluster.quorum import count
from raftctl.cluster.states import Flow
from raftctl.text import listed, node_list

_SAME_NODE: Final = "reachable, expected incarnation, no acknowledged entry missing"
_BLANK_VOTER: Final = "a voter with a new, empty data directory"


def rejoin_rules(
    observed: Observation,
    target: int,
    lock_holder: LockHolder | None,
    *,
    discards: bool = False,
    old_bytes: int | None = None,
) -> list[Finding]:
    """Return the rules of a rejoin that keeps the vote. `identity` comes first, which `Rejoin.plan` relies on.

    Args:
        lock_holder: The run that holds the cluster's lock, if any.
        discards: The run deletes the node's old data.
        old_bytes: The size of that data, if the node has measured it.
    """
    return [
        _identity(observed, target),
        *_release(observed, target),
        one_leader(observed),
        _not_leader(observed, target),
        config_settled(observed, target),
        others_healthy(observed, target),
        no_other_recovering(observed, target),
        _holders_without_target(observed, target),
        *check_intact_copy(observed, [target]),
        snapshot_or_log(observed, target),
        enough_space(observed, target, discards=discards, old_bytes=old_bytes),
        no_lock(observed, target, lock_holder),
    ]


def rules_to_start(observed: Observation, target: int, lock_holder: LockHolder | None) -> list[Finding]:
    """Return the rules for starting a node in order to rebuild it: those that can be checked while the node is down."""
    needing_the_node = {"identity", "space", "no-lock"}
    rules = [one for one in rejoin_rules(observed, target, None) if one.rule not in needing_the_node]
    lock_only = no_lock(observed, NO_NODE, lock_holder)
    return [*rules, SPACE_UNKNOWN, lock_only]


def comparable(observed: Observation, target: int) -> list[Finding]:
    """Return a warning if the comparison at the end of a rebuild may prove nothing, as during an upgrade.

    The rebuild itself is as safe as ever, and a damaged node cannot wait for the upgrade to end.
    """
    status = observed.status(target)
    if status is None or observed.leader is None:
        return []
    # The data comes from the leader. If the target leads, any other voter may take over first.
    sources = observed.up_without(target) if observed.leads(target) else [observed.leader.node_id]
    differing = [one.node_id for one in observed.statuses if one.node_id in sources and one.runs_other_program_than(status)]
    if not differing:
        return []
    nodes_run = node_list(differing, "runs", "run")
    measured = f"{nodes_run} a different version than node {target}, so the rebuilt data may stay unverified"
    return [warning("comparable", measured, "finish the upgrade first")]


def _release(observed: Observation, target: int) -> list[Finding]:
    """Refuse a node that no leader would admit."""
    if target not in observed.outdated_members:
        return []
    measured = f"node {target} {RUNS_EARLIER_RELEASE}"
    return [finding("all-upgraded", False, measured, "the new release", hint=to_install_release(observed))]


def _identity(observed: Observation, target: int) -> Finding:
    """Check that the node answers with the data directory that the membership names."""
    status = observed.status(target)
    if status is None:
        return _identity_of_silent(observed, target)
    if observed.knows_members and target not in observed.membership.members:
        return finding("identity", False, f"node {target} is not a member", _SAME_NODE, hint=to_add_again(observed, status))

    incarnations = observed.membership.incarnations.get(target, ())
    expected = f"expected: {_abbreviated(incarnations)}" if incarnations else "none expected"
    measured = f"{status.cluster}/{target}, incarnation {status.incarnation[:8]}, {expected}"
    if status.directory_gone:
        text = f"{measured}; its engine stopped because its data directory was moved, removed or replaced"
        return finding("identity", False, text, _SAME_NODE, hint=for_missing_directory(observed, target))
    is_unknown_to_membership = observed.is_new_incarnation(status)
    is_earlier_incarnation = is_unknown_to_membership and must_retire(observed, status)  # it has data, so it is not blank
    if lacks_acknowledged_entries(observed, status) or is_earlier_incarnation:
        text = f"{measured}; it has lost acknowledged entries, and may have lost its vote"
        return finding("identity", False, text, _SAME_NODE, hint=for_older_copy(observed, target))
    if observed.awaits_first_snapshot(status):
        text = f"node {target} is still receiving its first snapshot"
        return finding("identity", False, text, _SAME_NODE, hint=TO_AWAIT_CATCH_UP)
    if not status.is_started or status.incarnation not in incarnations:
        hint = for_new_incarnation(observed, target).under("its data directory is new") if incarnations else ""
        return finding("identity", False, measured, _SAME_NODE, hint=hint)
    if (status.cluster, status.cluster_id) != (observed.cluster, observed.cluster_id):
        return finding("identity", False, measured, _SAME_NODE)
    if status.has_alarm("disk_stalled"):  # a disk that is merely slow can still be rebuilt
        text = f"the disk of node {target} is stalled, and a rebuild fails while it hangs"
        return warning("identity", text, "repair the disk first; the node then returns by itself")
    return finding("identity", True, measured, _SAME_NODE)


def _abbreviated(incarnations: Collection[str]) -> str:
    return listed(incarnation[:8] for incarnation in incarnations)


def _identity_of_silent(observed: Observation, target: int) -> Finding:
    report = observed.report(target)
    why = report.silence if report is not None else "does not answer: no endpoint and no member has this id"
    hint = for_silent_node(observed, target)
    if report is not None and report.is_misplaced and report.error is not None:
        hint = report.error.hint
    return finding("identity", False, f"node {target} {why}", _SAME_NODE, hint=hint)


def _not_leader(observed: Observation, target: int) -> Finding:
    leader = observed.leader
    if leader is None or leader.node_id != target:
        measured = f"node {leader.node_id} leads" if leader is not None else "no node leads"
        return finding("not-leader", True, measured, f"node {target} does not lead")
    measured = f"node {target} leads, so leadership is transferred first"
    return Finding(rule="not-leader", verdict=Verdict.STEP, measured=measured, threshold=f"node {target} does not lead")


def _holders_without_target(observed: Observation, target: int) -> Finding:
    """Check that enough voters other than the target are up to hold the barrier.

    The barrier is an entry that is appended before the wipe, and so follows all that the target has acknowledged.
    With n voters and a quorum of q, it needs n - q + 1 holders, because every later quorum then includes one.
    If the target is a learner, the leader requires a whole quorum, as for any entry.
    """
    rule = "holders-without-target"
    voters = observed.membership.voters
    quorum = majority(len(voters))
    needed = in_every_majority(len(voters)) if target in voters else quorum
    up = observed.up_without(target)
    measured = voters_up_without(observed, target)
    required = f"at least {needed}"
    if not up or len(up) < needed:
        return finding(rule, False, measured, required, hint=_to_get_holders(observed, target))
    if len(up) >= quorum:
        return finding(rule, True, measured, required)
    # The holders are enough, but are no quorum, as with 2 of 4 voters. The wipe is safe, but pauses writes.
    writes_stop = f"{measured}, fewer than a quorum of {quorum}: writes stop until node {target} is back"
    if observed.can_campaign_without(target):
        return warning(rule, writes_stop, required)
    no_election = f"{writes_stop}, and no leader could be elected then, as {node_list(up, 'is', 'are')} drained"
    return finding(rule, False, no_election, required, hint=Command("drain", up[0], undo=True))


def _to_get_holders(observed: Observation, target: int) -> Advice:
    if observed.membership.voters != (target,):
        return see("doctor")
    grow = to_grow(observed).under("if its data is intact") if observed.is_up(target) else ""
    return Advice("a cluster of one node has no others to rebuild it from", grow, see("doctor"))


def wipe_rules(observed: Observation, target: int) -> list[Finding]:
    """Return the rules for wiping a stopped node, or deleting its old data: enough other voters must have their data."""
    return [
        _holders_without_target(observed, target),
        no_other_recovering(observed, target),
        *check_intact_copy(observed, [target]),
    ]


def quorum_stays(observed: Observation, target: int, *, planned: bool = False) -> Finding:
    """Check that writes continue if the target is stopped now.

    Args:
        planned: The confirmed plan says that writes stop while the target is away.
    """
    threshold = f"a quorum without node {target}"
    if not observed.membership.configs:
        return finding("quorum-stays", True, "no node answers, so no writes can be stopped", threshold)
    is_needed = _may_count_for_quorum(observed, target) and not _is_spare(observed, target)
    # The voters may have changed since the plan. A pause that was confirmed for two voters is not allowed with three.
    has_consent = planned and _may_plan_stop_writes(len(observed.membership.voters))
    holds = has_consent or not is_needed
    hint = "" if holds else Advice("bring the other voters back first", see("doctor"))
    return finding("quorum-stays", holds, voters_up_without(observed, target), threshold, hint=hint)


def _may_plan_stop_writes(voter_count: int) -> bool:
    """Return whether a plan for this many voters may contain a pause in writes."""
    if voter_count < 3:  # the other voters are never a quorum
        return True
    # With an even number, `_holders_without_target` accepts one voter less than a quorum, such as 2 of 4.
    return voter_count % 2 == 0


def _is_spare(observed: Observation, node: int) -> bool:
    """Return whether a majority is up without this node. In a joint configuration, both voter sets need one."""
    return count(observed, without=[node]).failure_tolerance >= 0


def _may_count_for_quorum(observed: Observation, node: int) -> bool:
    """Return whether a quorum may depend on this node. If raftctl cannot reach the node, the other nodes' reports decide."""
    if node not in observed.membership.voters:
        return False
    if observed.status(node) is None:
        receives_entries = observed.flow(node) == Flow.REPLICATE
        is_followed = any(status.leader == node for status in observed.statuses)
        return receives_entries or is_followed
    absence = observed.absence(node)
    if absence in {Absence.RECOVERING, Absence.STALLED}:
        return observed.leader is not None  # such a node may still acknowledge a leader's entries
    return absence is None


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
    old_bytes: int | None = None,
) -> list[Finding]:
    """Return the rules of a rejoin with an empty data directory.

    Args:
        starts: The runbook starts the node, so the node need not answer yet.
        retires: The runbook sets an older copy of the directory aside, so the directory need not be empty
            yet.
        is_asked: The operator has said that the directory is lost, so signs of data elsewhere are only a warning.
        discards: The run deletes the node's old data.
        old_bytes: The size of that data, if the node has measured it.
    """
    # A target that is not up, such as a fenced one, knows no leader. That must not count as a disagreement.
    asked_about_leader = observed if observed.is_up(target) else observed.without(target)
    is_yet_to_start = starts and observed.status(target) is None
    return [
        _blank_target(observed, target, starts=starts, retires=retires, loss_is_confirmed=is_asked),
        *_release(observed, target),
        one_leader(asked_about_leader),
        config_settled(observed, target),
        others_healthy(observed, target),
        no_other_recovering(observed, target, may_be_blank=True),
        quorum_without_target(observed, target),
        *check_intact_copy(observed, [target]),
        snapshot_or_log(observed, target),
        SPACE_UNKNOWN if is_yet_to_start else enough_space(observed, target, discards=discards, old_bytes=old_bytes),
        no_lock(observed, target, lock_holder, retires=retires),
    ]


def _blank_target(observed: Observation, target: int, *, starts: bool, retires: bool, loss_is_confirmed: bool) -> Finding:
    """Check that the node's data directory is new and empty, or is an older copy that the run sets aside."""
    status = observed.status(target)
    if status is None:
        return _silent_blank_target(observed, target, starts=starts)
    if must_retire(observed, status):
        return _older_copy_target(observed, status, retires=retires, loss_is_confirmed=loss_is_confirmed)
    measured = _directory_text(observed, status)
    if observed.is_new_incarnation(status):
        return _admissible(observed, status, measured, loss_is_confirmed=loss_is_confirmed)
    if target not in observed.membership.voters:
        return _refused_target(measured)
    if status.directory_gone:
        return _refused_target(measured, for_missing_directory(observed, target))
    return _refused_target(measured, Advice("the node has its data, so leave out --blank", Command("rejoin-node", target)))


def _directory_text(observed: Observation, status: NodeStatus) -> str:
    expected = _abbreviated(observed.membership.incarnations.get(status.node_id, ()))
    return f"incarnation {status.incarnation[:8]}, {status.bootstrap_state}; expected: {expected}"


def _older_copy_target(observed: Observation, status: NodeStatus, *, retires: bool, loss_is_confirmed: bool) -> Finding:
    """Check a node whose directory must be set aside before the node can be admitted."""
    target = status.node_id
    directory = _directory_text(observed, status)
    if _has_second_process(observed, status):
        measured = f"{directory}; the leader replicates to another process as node {target}"
        return _refused_target(measured, "stop the process that has the old data directory")
    measured = f"{directory}; the directory is an older copy"
    if not has_quorum_without(observed, target):
        return _refused_target(measured, for_older_copy(observed, target))
    if not retires:
        is_voter = target in observed.membership.voters
        return _refused_target(measured, for_older_copy(observed, target) if is_voter else "")
    return _admissible(observed, status, f"{measured}, and is moved aside first", loss_is_confirmed=loss_is_confirmed)


def _has_second_process(observed: Observation, status: NodeStatus) -> bool:
    """Return whether the leader replicates to a node's id, although the process that answers raftctl is not the member."""
    receives_entries = observed.has_caught_up(status.node_id, lag_max=math.inf)  # however far it lags
    return receives_entries and observed.is_new_incarnation(status)


def _admissible(observed: Observation, status: NodeStatus, measured: str, *, loss_is_confirmed: bool) -> Finding:
    """Check that a node whose directory will be empty is a voter of this cluster, and has no data elsewhere."""
    target = status.node_id
    if target not in observed.membership.voters:
        return _refused_target(
            measured, Advice("a learner has no vote to lose", Command("trigger allow-next-revert", to=target))
        )
    if status.cluster != observed.cluster:
        return _refused_target(measured)
    if (alarm := status.data_elsewhere) is not None:
        hint = for_new_incarnation(observed, target)
        refusal = finding("blank-target", False, alarm.detail, "no sign of the node's data elsewhere", hint=hint)
        return refusal.as_warning() if loss_is_confirmed else refusal
    return finding("blank-target", True, measured, _BLANK_VOTER)


def _refused_target(measured: str, hint: Hint = "") -> Finding:
    return finding("blank-target", False, measured, _BLANK_VOTER, hint=hint)


def _silent_blank_target(observed: Observation, target: int, *, starts: bool) -> Finding:
    report = observed.report(target)
    if report is not None and report.is_misplaced and report.error is not None:
        return _refused_target(f"node {target} {report.silence}", report.error.hint)
    measured = f"node {target} does not answer"
    if not starts:
        return _refused_target(measured, for_silent_node(observed, target))
    return finding("blank-target", target in observed.membership.voters, f"{measured}; it is started first", _BLANK_VOTER)
