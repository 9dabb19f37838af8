"""Tells what a runbook does to a cluster from a fault, so that nobody mends a step that was planned."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

from raft_engine.common.alarm_codes import STEP_ALARMS
from raft_engine.common.run_record import CLOCK_SKEW_S, LOCK_KEY, TTL_S, RunSummary
from raftctl.checks.diagnosis import Diagnosis, DoctorInput, Severity
from raftctl.cluster.models import Alarm, NodeStatus
from raftctl.cluster.observation import Absence, Observation
from raftctl.text import human_seconds, node_list

_OF_ITS_NODES: Final = frozenset(
    {"answers", "engine", "life", "links", "recovering", "lag", "needs-snapshot", "applying", "armed", "timers"}
    | {"strangers", "members"}
)
_OF_THE_CLUSTER: Final = frozenset({"tolerance", "config-settled", "term-churn", "odd-voters", "stale-leader"})
"""Rules of `doctor` that the steps of a run break for a while."""
_RULE: Final = "unfinished-runs"
_LOCK_S_MAX: Final = TTL_S + 2 * CLOCK_SKEW_S
"""One skew is added to every lock; the other is that between its writer and its reader."""


def run_line(run: RunSummary, observed: Observation) -> str:
    """Return the run in one line, with the nodes that it has taken away."""
    away = [f"node {node} {why}" for node in run.nodes if (why := _absence(observed, node)) is not None]
    return "; ".join([run.text, *away])


def _absence(observed: Observation, node: int) -> Absence | None:
    status = observed.status(node)
    if status is not None and status.recovering is not None and not status.stopped:
        return Absence.RECOVERING
    return observed.absences.get(node)


def is_planned(run: RunSummary | None, status: NodeStatus, alarm: Alarm) -> bool:
    """Whether an alarm is part of a step that is being done."""
    return run is not None and run.running and alarm.code in STEP_ALARMS and (alarm.node or status.node_id) in run.nodes


def with_run(facts: DoctorInput, found: Sequence[Diagnosis]) -> list[Diagnosis]:
    """Return the findings with one about the run, in place of those that its steps cause."""
    run = facts.run
    if run is None:
        return list(found)
    own = [one for one in found if _is_step(facts, run, one) or (one.rule == _RULE and run.id in one.evidence)]
    commands = facts.unfinished_runs.get(run.id)
    others = [one for one in found if one not in own]
    line = run_line(run, facts.now)
    if run.running and commands is None:
        finding = _at_work(run, line, facts.lock_left_s)
    else:
        severity = Severity.BAD if any(one.severity is Severity.BAD for one in own) else Severity.WARN
        evidence = f"{line}; its process has ended" if run.running else line
        fix = ", or: ".join(commands or [run.command])
        if not commands and facts.now.quorum.is_lost and not facts.now.absences.keys() <= {*run.nodes}:
            fix = f"once there is a quorum: {fix}"  # without one, only a run that alone took it away is taken over
            return [*others, Diagnosis(rule=_RULE, severity=severity, evidence=evidence, fix=fix)]
        if silent := [one.node for one in own if one.rule == "answers" and one.node is not None and one.node in run.nodes]:
            fix += f"; if the run's driver cannot, start {node_list(silent)} first"
            if not facts.now.is_etcd:
                fix += "; if its machine is gone for good, start the node on a new one, empty"
        elif not commands and severity is Severity.WARN and not facts.now.is_etcd:
            fix += f"; if that is refused by now, or not wanted, give the run up: raftctl kv delete {LOCK_KEY.decode()}"
        finding = Diagnosis(rule=_RULE, severity=severity, evidence=evidence, fix=fix)
    return [finding, *others]


def _at_work(run: RunSummary, line: str, left_s: float | None) -> Diagnosis:
    """Return the finding about a run whose lock lasts another `left_s`."""
    if left_s is not None and left_s > _LOCK_S_MAX:
        evidence = f"{line}; its lock was dated by a wrong clock, and lasts another {human_seconds(left_s)}"
        fix = f"wait for the run; only if its process is gone: {run.command} --override no-lock"
        return Diagnosis(rule=_RULE, severity=Severity.WARN, evidence=evidence, fix=fix)
    when = "when its lock expires" if left_s is None else f"within about {TTL_S / 60:g} minutes"
    evidence = f"{line}; nothing to do, unless it was killed: that shows {when}"
    return Diagnosis(rule=_RULE, severity=Severity.INFO, evidence=evidence)


def _is_step(facts: DoctorInput, run: RunSummary, one: Diagnosis) -> bool:
    if one.rule in {"links", "life"} and (not run.running or run.id in facts.unfinished_runs):
        return False  # no step leaves that behind, and the run may be unable to go on until it is mended
    if one.rule in _OF_THE_CLUSTER:
        return facts.now.absences.keys() <= {*run.nodes}
    if any(node.node_id == one.node and node.error and node.error.code == "not_started" for node in facts.now.nodes):
        return one.rule == "answers"  # a member of etcd that the run has added has no name yet, so it has another number
    status = facts.now.status(one.node or 0)
    if one.node not in run.nodes or (status is not None and status.fatal is not None):
        return False
    return one.rule in _OF_ITS_NODES or (one.rule == "alarms" and one.evidence.partition(":")[0] in STEP_ALARMS)
