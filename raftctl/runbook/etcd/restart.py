"""rolling-restart on etcd: restarts the processes of the members one after the other, the leader
last and after handing over.

Before each member all others must answer and follow, so that a quorum remains while it is away. The
run stops with the first member that does not return. Source: etcd's upgrade guides (one member at a
time).
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

from raft_engine.common.run_record import RunProgress
from raftctl.checks.etcd.rebuild import alarm_names
from raftctl.checks.etcd.space import CAUGHT_UP_LAG
from raftctl.checks.findings import Finding, LockHolder, finding
from raftctl.checks.member_rules import no_lock
from raftctl.checks.trigger_rules import check_member, has_leader
from raftctl.client.etcd.naming import initial_cluster_of
from raftctl.cluster.models import index_of
from raftctl.cluster.observation import ALL_NODES, Observation
from raftctl.errors import CtlError
from raftctl.output.prompt import Tier
from raftctl.runbook.builtin.rolling_restart import NO_NODE, RollingRestart, restart_order, stopped_node_first
from raftctl.runbook.etcd.driver import MemberDriver, driver_facts, drivers_work, machine_of
from raftctl.runbook.etcd.machine_report import Needs
from raftctl.runbook.framework import Facts, Plan, Run
from raftctl.runbook.steps.leadership import hand_over
from raftctl.session import Session
from raftctl.text import human_seconds, node_list

_POLL_EVERY_S: Final = 0.2


class EtcdRestart(RollingRestart):
    """The steps of `RollingRestart`, with the rules and drivers of etcd."""

    name = "etcd-rolling-restart"

    def inherit(self, session: Session, observed: Observation, progress: RunProgress) -> RunProgress | None:
        left = stopped_node_first(observed, progress, self.params.only)
        if left is None:
            return None
        for node in left.facts["order"]:
            member, report = left.facts["members"].get(str(node)), observed.report(node)
            if member is None or report is None or report.name != member["name"]:
                return None  # the members or their numbers have changed
            left.facts |= driver_facts(session, node, self.params.drivers[node], member)
        return left

    def plan(self, session: Session, observed: Observation, lock_holder: LockHolder | None) -> Plan:
        for node in self.params.only:
            check_member(observed, node)
        order = restart_order(observed, self.params.only)
        findings = _rules(observed, order, lock_holder)
        facts: Facts = {"cluster": observed.cluster, "order": order}
        if observed.leader is not None and observed.quorum.reached:
            client = session.etcd
            facts["members"] = {str(node): client.place_of(node) for node in order}
            facts["initial_cluster"] = initial_cluster_of(client.listed_members().values())
            for node in order:
                facts |= driver_facts(session, node, self.params.drivers[node], facts["members"][str(node)])
            machines = [machine_of(facts, node, self.params.drivers[node], facts["members"][str(node)]) for node in order]
            findings.append(drivers_work(session, machines, Needs()))
            facts["committed"] = index_of(observed.leader.committed)
        leader = observed.leader.node_id if observed.leader is not None else None
        steps = [
            f"{'hand over leadership, then ' if node == leader else ''}restart node {node} ({self.params.drivers[node]}), "
            "and wait until it follows again"
            for node in order
        ]
        return Plan(
            cluster=observed.cluster,
            what=f"restarting {node_list(order)} of cluster {observed.cluster}",
            findings=findings,
            steps=steps,
            notes=["a failure or Ctrl-C starts the stopped member, and leaves the others as they are"],
            tier=Tier.MODERATE,
            facts=facts,
        )

    def _try_tools(self, run: Run, *, node: int) -> None:
        self._member(run, node)

    def _wait_until_safe_to_stop(self, run: Run, *, node: int) -> None:
        if f"stopping_{node}" not in run.facts:
            self._wait_until_all_follow(run)

    def _restart(self, run: Run, *, node: int) -> Facts:
        if f"stopped_{node}" not in run.facts:
            if run.client.observe(full_timeout_for=ALL_NODES).up_without(node):
                hand_over(run, node)
            run.record(**{f"stopping_{node}": True})
            name = run.facts["members"][str(node)]["name"]
            self._member(run, node).stop(f"stop the process of node {node} ({name})")
            run.record(**{f"stopped_{node}": True})
        self._member(run, node).start(run.facts["initial_cluster"], committed=run.facts.get("committed", 0))
        self._wait_until_all_follow(run)
        return {"summary": f"node {node} is back and follows", f"restarted_{node}": True}

    def _ensure_running(self, run: Run, *, node: int) -> None:
        driver, facts = self._member(run, node), run.facts
        is_back = f"restarted_{node}" in facts or (f"stopped_{node}" in facts and driver.machine.listens())
        if f"stranger_{node}" in facts:
            run.note(f"node {node} stays stopped; rebuild it: raftctl rejoin-node {node}")
        elif f"stopping_{node}" in facts and not is_back:
            driver.restart_as_before(facts["initial_cluster"], committed=facts.get("committed", 0))

    def _wait_until_all_follow(self, run: Run) -> None:
        """Raises: CtlError: not_observed, with what is missing."""
        again = run.poll(self.params.timeout_s, every_s=_POLL_EVERY_S)
        while lacking := _lacking(run.client.observe()):
            if not again():
                message = f"the cluster is not healthy after {human_seconds(self.params.timeout_s)}: {'; '.join(lacking)}"
                raise CtlError("not_observed", message, hint="no other member was restarted; see: raftctl doctor")

    def _member(self, run: Run, node: int) -> MemberDriver:
        machine = machine_of(run.facts, node, self.params.drivers[node], run.facts["members"][str(node)])
        return MemberDriver(run, machine, self.params.timeout_s, Needs())


def _rules(observed: Observation, order: Sequence[int], lock_holder: LockHolder | None) -> list[Finding]:
    lacking = _lacking(observed)
    # a larger quota needs a restart
    alarms = [alarm for status in observed.statuses for alarm in status.alarms if alarm.code != "nospace"]
    voters = observed.membership.voters
    findings = [
        has_leader(observed),
        finding(
            "all-healthy",
            not lacking,
            "; ".join(lacking) or "every member answers and follows",
            f"every member answers, at most {CAUGHT_UP_LAG} entries behind",
            hint="raftctl doctor",
        ),
        finding("no-alarm", not alarms, alarm_names(alarms), "no alarm other than nospace", hint="raftctl doctor"),
        no_lock(observed, NO_NODE, lock_holder),
    ]
    if len(voters) < 3 and {*order} & {*voters}:
        measured = f"{len(voters)} voter{'s' if len(voters) != 1 else ''}: writes stop while a member is away"
        findings.append(finding("writes-go-on", False, measured, "at least 3 voters", overridable=True))
    return findings


def _lacking(observed: Observation) -> list[str]:
    """Return what is missing until a member may be away."""
    if observed.leader is None:
        return ["no member leads"]
    members = [*observed.membership.voters, *observed.membership.learners]
    silent = [node for node in members if observed.status(node) is None]
    behind = [f"node {node} is {lag} entries behind" for node in members if (lag := observed.lag(node) or 0) > CAUGHT_UP_LAG]
    return [f"node {node} does not answer" for node in silent] + behind
