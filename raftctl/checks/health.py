"""The health of a cluster: several checks, each with what was measured. The worst check decides.

The result includes the failure tolerance. The module does no I/O: its input is an observation.

These rules apply to that observation and to the verdict:

- `health` counts a node that does not answer raftctl towards the quorum if it has answered the leader
  within half an election timeout.
- While the leader is stalled, `health` and `doctor` exit with code 11. etcd does
  not measure progress, so raftctl watches a lagging member for up to 3 s.
- If a follower has the alarm `disk_stalled` and lacks an entry, raftctl counts the follower as stalled
  at once. The status page and the metrics do so only after `stall_timeout_ms`.

Source: docs/observing.md.
"""

from __future__ import annotations

import enum

import msgspec

from raft_engine.common.alarm_codes import ACCEPTED_ALARMS
from raft_engine.common.limits import LAG_MAX, QUORUM_SILENT_MS_MAX
from raftctl.checks.etcd.revision import went_back
from raftctl.checks.limits import tolerates
from raftctl.cluster.models import Replication
from raftctl.cluster.observation import Absence, NodeReport, Observation
from raftctl.cluster.releases import why_too_old
from raftctl.cluster.states import Flow
from raftctl.cluster.wording import STORE_IS_FULL
from raftctl.errors import ExitCode
from raftctl.text import by_count, counted, human_ms, listed, node_list


class Condition(enum.StrEnum):
    """The condition of a cluster, ordered from healthy to worst."""

    OK = "ok"
    DEGRADED = "degraded"
    NO_QUORUM = "no_quorum"
    UNREACHABLE = "unreachable"


EXIT_OF = {
    Condition.OK: ExitCode.DONE,
    Condition.DEGRADED: ExitCode.DEGRADED,
    Condition.NO_QUORUM: ExitCode.NO_QUORUM,
    Condition.UNREACHABLE: ExitCode.UNREACHABLE,
}
_ORDER = list(Condition)


class Check(msgspec.Struct, frozen=True):
    """One check. `condition` is the condition of the cluster by this check alone. If `is_unknown`, the
    check could not be made, and `condition` is the worst case.
    """

    name: str
    condition: Condition
    measured: str
    is_unknown: bool = False


class Health(msgspec.Struct, frozen=True):
    condition: Condition
    checks: tuple[Check, ...]


def health_of(observed: Observation, *besides: Check) -> Health:
    """Return the checks and the worst of their results. `besides` are further checks that do not come
    from a node's status.
    """
    if observed.is_hidden_by_login:
        measured = "the login timed out, and a login needs a leader"
        return Health(Condition.NO_QUORUM, (Check("reachable", Condition.NO_QUORUM, measured, is_unknown=True),))
    if not observed.statuses and observed.unusable:
        measured = observed.unusable[0].detail
        return Health(Condition.UNREACHABLE, (Check("reachable", Condition.UNREACHABLE, measured, is_unknown=True),))
    if not observed.statuses:
        silent = listed(node.management for node in observed.nodes)
        why = "access denied by" if all(node.is_denied for node in observed.nodes) else "no answer from"
        return Health(Condition.UNREACHABLE, (Check("reachable", Condition.UNREACHABLE, f"{why} {silent}"),))
    checks = [
        _leader(observed),
        _quorum(observed),
        _members(observed),
        _replication(observed),
        _recovery(observed),
        _alarms(observed),
    ]
    if observed.went_back_from:
        checks.append(_ok_or_degraded("revision", False, went_back(observed)))
    if observed.is_store_full:
        checks.append(_ok_or_degraded("space", False, STORE_IS_FULL))
    if too_old := why_too_old(observed.statuses):
        checks.append(_ok_or_degraded("release", False, too_old))
    checks += besides
    worst = max((check.condition for check in checks), key=_ORDER.index)
    return Health(worst, tuple(checks))


def takes_no_writes(observed: Observation) -> bool:
    """Return whether a poll in which some node answers has the verdict `NO_QUORUM`, for `health` and `doctor` alike."""
    return Condition.NO_QUORUM in {_leader(observed).condition, _quorum(observed).condition}


def _ok_or_degraded(name: str, ok: bool, measured: str) -> Check:
    """Return a check whose failure makes the cluster degraded."""
    return Check(name, Condition.OK if ok else Condition.DEGRADED, measured)


def _leader(observed: Observation) -> Check:
    """Check that there is a leader. A node that was not polled in time may be the leader."""
    leader = observed.leader
    if leader is None and observed.quorum.unknown:
        return _ok_or_degraded("leader", False, f"no polled node leads (latest term {observed.term})")
    if leader is None:
        doubt = observed.doubt_of_lost_leader or observed.doubt_of_lost_quorum
        measured = doubt or f"no node leads (latest term {observed.term})"
        return Check("leader", Condition.NO_QUORUM, measured, is_unknown=bool(doubt))
    voters = [status for status in observed.statuses if status.node_id in observed.membership.voters and not status.stopped]
    disagreeing = [status.node_id for status in voters if (status.leader, status.term) != (leader.node_id, leader.term)]
    measured = f"node {leader.node_id} leads term {leader.term}"
    if disagreeing:
        return _ok_or_degraded("leader", False, f"{measured}; {node_list(disagreeing, 'disagrees', 'disagree')}")
    return _ok_or_degraded("leader", True, measured)


def _quorum(observed: Observation) -> Check:
    """Check that a quorum is up. Voters that only the leader hears, or that were not polled in time, may complete it."""
    quorum = observed.quorum
    if not quorum.voters and not observed.is_uninitialised:
        return Check("quorum", Condition.DEGRADED, "no node that answers knows the voters", is_unknown=True)
    measured = f"{quorum.reachable} of {quorum.voters} voters up, {quorum.needed} needed"
    leader = observed.leader
    silent_ms = leader.last_quorum_acked_ms_ago if leader is not None else None
    if silent_ms is not None and silent_ms > QUORUM_SILENT_MS_MAX:
        measured += f"; the leader's last contact with a quorum was {human_ms(silent_ms)} ago"
        return Check("quorum", Condition.NO_QUORUM, measured)
    if observed.has_stalled_leader:
        return Check("quorum", Condition.NO_QUORUM, f"{measured}; the leader answers no write")
    depends_on_voters_heard_by_leader = not quorum.reached and quorum.takes_writes
    if depends_on_voters_heard_by_leader:
        measured += f"; the leader reaches {counted(quorum.heard, 'voter')} that this machine cannot"
        return Check("quorum", Condition.DEGRADED, measured)
    depends_on_unpolled_voters = not quorum.reached and not quorum.is_lost
    if depends_on_unpolled_voters:
        return Check("quorum", Condition.DEGRADED, f"{measured}; {observed.not_polled}")
    if doubt := observed.doubt_of_lost_quorum:
        return Check("quorum", Condition.NO_QUORUM, f"{measured}; {doubt}", is_unknown=True)
    return Check("quorum", Condition.OK if quorum.reached else Condition.NO_QUORUM, measured)


def _absences(observed: Observation) -> list[str]:
    """Describe each member that is not up, and each endpoint that fails the check of the members."""
    unidentified = [report for report in observed.nodes if report.node_id is None]
    # An endpoint without a node id may merely be outdated. It fails the check only if it is misplaced, or if the members
    # are unknown, so that it may belong to one of them.
    failing_endpoints = [report for report in unidentified if report.is_misplaced or not observed.knows_members]
    absent = [f"node {node_id} {_member_absence(observed, node_id, why)}" for node_id, why in observed.absences.items()]
    return absent + [f"{report.management} {_endpoint_absence(report)}" for report in failing_endpoints]


def _members(observed: Observation) -> Check:
    """Check that every member is up."""
    if absent := _absences(observed):
        return _ok_or_degraded("members", False, f"{listed(absent)}; {_outlook(observed)}")
    if not observed.quorum.voters and not observed.is_uninitialised:
        return _ok_or_degraded("members", False, "no node that answers knows the members")
    measured = f"all up, {_outlook(observed)}"
    if silent := [report.management for report in observed.nodes if report.node_id is None]:
        measured += f"; {listed(silent)} {by_count(len(silent), 'is', 'are')} unreachable and not in the membership"
    return _ok_or_degraded("members", True, measured)


def _outlook(observed: Observation) -> str:
    """Return how many more voters may fail, or else what is known about writes."""
    quorum = observed.quorum
    if observed.doubt_of_lost_quorum:
        return "too few voters answer to know whether writes are possible"
    if quorum.reached and observed.leader is None:
        may_have_leader = observed.doubt_of_lost_leader or quorum.unknown
        return "no leader answers" if may_have_leader else "writes need a leader"
    if quorum.reached:
        return tolerates(quorum.tolerance)
    if quorum.takes_writes:
        return "writes work"
    if quorum.is_lost:
        return "too few voters for writes"
    return "too few voters were polled to know whether writes are possible"


def _member_absence(observed: Observation, node_id: int, why: Absence) -> str:
    """Return why a member is not up, as the text that follows its name."""
    if observed.answers_only_leader(node_id) and not observed.is_misplaced(node_id):
        return "is reachable from the leader, but not from here"
    report = observed.report(node_id)
    return report.silence if report is not None and report.is_misplaced else why


def _endpoint_absence(node: NodeReport) -> str:
    """Return why an endpoint with an unknown node id gave no status, as the text that follows its URL."""
    if node.is_misplaced:
        return node.silence
    return node.absence


def _replication(observed: Observation) -> Check:
    """Check the replication to each node. The lag of an unreachable node is unknown, as the node may have
    lost everything.
    """
    leader = observed.leader
    if leader is None:
        may_have_leader = observed.doubt_of_lost_leader or observed.doubt_of_lost_quorum
        return _ok_or_degraded(
            "replication", False, f"unknown: {'the leader does not answer' if may_have_leader else 'no leader'}"
        )
    faults = [f"node {leader.node_id} {observed.stall(leader.node_id)}"] if observed.has_stalled_leader else []
    lags_of_healthy: list[int] = []
    for node_id, target in observed.targets.items():
        if (fault := _replication_fault(observed, node_id, target)) is not None:
            faults.append(f"node {node_id} {fault}")
        else:
            lags_of_healthy.append(target.lag)
    largest_lag = max(lags_of_healthy, default=0)
    behind = f"at most {largest_lag} {by_count(largest_lag, 'entry', 'entries')} behind"
    if not faults:
        return _ok_or_degraded("replication", True, behind)
    if not lags_of_healthy:
        return _ok_or_degraded("replication", False, listed(faults))
    return _ok_or_degraded("replication", False, f"{listed(faults)}; the others {behind}")


def _replication_fault(observed: Observation, node_id: int, target: Replication) -> str | None:
    """Return what is wrong with the replication to a node, as the text that follows its name, or None."""
    is_silent = observed.status(node_id) is None and not observed.answers_only_leader(node_id)
    if target.state == Flow.UNREACHABLE or is_silent:
        return "unreachable"
    if observed.absence(node_id) is Absence.STALLED and target.state != Flow.SNAPSHOT:
        return observed.stall(node_id)
    if target.state != Flow.REPLICATE:
        return target.condition
    return target.behind if target.lag > LAG_MAX else None


def _recovery(observed: Observation) -> Check:
    problems = [f"node {status.node_id} is recovering" for status in observed.of_members if status.recovering is not None]
    problems += [
        f"node {status.node_id} is {status.bootstrap_state}" for status in observed.of_members if not status.is_started
    ]
    problems += [
        f"node {node} may rejoin with less data" for node, target in observed.targets.items() if target.revert_armed
    ]
    return _ok_or_degraded("recovery", not problems, listed(problems) if problems else "no node is recovering or blank")


def _alarms(observed: Observation) -> Check:
    problems = [
        f"node {status.node_id}: {alarm.code}"
        for status in observed.of_members
        for alarm in status.alarms
        if alarm.code not in ACCEPTED_ALARMS
    ]
    problems += [f"node {status.node_id}: {status.fatal}" for status in observed.of_members if status.fatal is not None]
    problems += [f"{_name(node)}: superseded" for node in observed.nodes if node.is_superseded]
    return _ok_or_degraded("alarms", not problems, listed(problems) if problems else "none")


def _name(node: NodeReport) -> str:
    return node.management if node.node_id is None else f"node {node.node_id}"
