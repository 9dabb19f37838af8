"""rolling-restart on etcd: restarts the members' processes one at a time. The leader hands over, and is restarted last.

Before a member is stopped, all other members must answer and follow, so that a quorum remains. The run stops
at the first member that does not return. Source: etcd's upgrade guides (one member at a time).
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import ClassVar, Final

import msgspec

from raft_engine.common.run_record import RunProgress
from raftctl.advice import Advice, Command, see
from raftctl.checks.etcd.rebuild import alarm_names
from raftctl.checks.etcd.space import CAUGHT_UP_LAG
from raftctl.checks.findings import Finding, LockHolder, finding
from raftctl.checks.member_rules import no_lock
from raftctl.checks.trigger_rules import check_member, has_leader
from raftctl.client.etcd.messages import Place
from raftctl.client.etcd.naming import initial_cluster_of
from raftctl.cluster.models import index_of
from raftctl.cluster.observation import ALL_NODES, Observation
from raftctl.errors import CtlError
from raftctl.output.prompt import Tier
from raftctl.runbook.builtin.rolling_restart import NO_NODE, RestartState, RollingRestart, restart_order, stopped_node_first
from raftctl.runbook.etcd.driver import MemberDriver
from raftctl.runbook.etcd.local_driver import MemberProcess
from raftctl.runbook.etcd.machine import Machine, drivers_work, locate, try_drivers
from raftctl.runbook.etcd.machine_report import Needs
from raftctl.runbook.etcd.static_pod import StaticPod
from raftctl.runbook.framework import Plan, Run
from raftctl.runbook.state import State, facts_of, state_of
from raftctl.runbook.steps.leadership import hand_over
from raftctl.session import Session
from raftctl.text import human_seconds, node_list

_POLL_EVERY_S: Final = 0.2


class EtcdRestartState(RestartState, kw_only=True):
    """What a restart of etcd remembers, including the fields of `DrivenState`.

    Attributes:
        stopping: The members whose stop has begun.
        stopped: The members whose stop was observed.
    """

    members: dict[int, Place] = msgspec.field(default={})
    stopping: dict[int, bool] = msgspec.field(default={}, name="stopping_")
    stopped: dict[int, bool] = msgspec.field(default={}, name="stopped_")
    initial_cluster: str = ""
    committed: int = 0
    processes: dict[int, MemberProcess] = msgspec.field(default={}, name="process_")
    pods: dict[int, StaticPod] = msgspec.field(default={}, name="process_pod_")
    strangers: dict[int, bool] = msgspec.field(default={}, name="stranger_")


class EtcdRestart(RollingRestart):
    """The steps of `RollingRestart`, with the rules and drivers of etcd."""

    name = "etcd-rolling-restart"
    state_type: ClassVar[type[State]] = EtcdRestartState
    state: EtcdRestartState

    def inherit(self, session: Session, observed: Observation, progress: RunProgress) -> RunProgress | None:
        left = stopped_node_first(observed, progress, self.params.only)
        if left is None:
            return None
        state = state_of(left.facts, EtcdRestartState)
        for node in state.order:
            place, report = state.members.get(node), observed.report(node)
            if place is None or report is None or report.name != place.name:
                return None  # the members or their numbers have changed
            locate(session, state, node, self.params.drivers[node], place)
        return msgspec.structs.replace(left, facts=facts_of(state))

    def plan(self, session: Session, observed: Observation, lock_holder: LockHolder | None) -> Plan:
        for node in self.params.only:
            check_member(observed, node)
        order = restart_order(observed, self.params.only)
        findings = _rules(observed, order, lock_holder)
        state = EtcdRestartState(cluster=observed.cluster, order=order, stops_writes=len(observed.membership.voters) < 3)
        if observed.leader is not None and observed.quorum.reached:
            state.members = {node: session.etcd.place_of(node) for node in order}
            state.initial_cluster = initial_cluster_of(session.etcd.listed_members().values())
            state.committed = index_of(observed.leader.committed)
            machines = [locate(session, state, node, self.params.drivers[node], state.members[node]) for node in order]
            findings.append(drivers_work(session, machines, Needs()))
        leader = observed.leader.node_id if observed.leader is not None else None
        steps = [
            f"{'transfer leadership, then ' if node == leader else ''}restart node {node} ({self.params.drivers[node]}), "
            "and wait until it has caught up"
            for node in order
        ]
        return Plan(
            cluster=observed.cluster,
            what=f"restart {node_list(order)} of cluster {observed.cluster}",
            findings=findings,
            steps=steps,
            notes=["after a failure or Ctrl-C, raftctl starts the stopped member and restarts no other"],
            tier=Tier.MODERATE,
            state=state,
        )

    def _try_tools(self, run: Run, *, node: int) -> None:
        """Check the driver of a member, unless the run has a member stopped.

        Another machine that has failed meanwhile must not keep a resumed run from starting the stopped
        member.
        """
        if all(f"restart-{other}" in run.progress.done for other in self.state.stopping):
            try_drivers(run, [self._member(run, node).machine], Needs())

    def _wait_until_safe_to_stop(self, run: Run, *, node: int) -> None:
        if node not in self.state.stopping:
            self._wait_until_all_follow(run)

    def _restart(self, run: Run, *, node: int) -> str:
        driver, state = self._member(run, node), self.state
        if node not in state.stopped:
            if run.client.observe(full_timeout_for=ALL_NODES).up_without(node):
                hand_over(run, node)
            state.stopping[node] = True
            run.save()
            driver.stop()
            state.stopped[node] = True
            run.save()
        driver.start()
        self._wait_until_all_follow(run)
        return f"node {node} is running again and has caught up"

    def _ensure_running(self, run: Run, *, node: int) -> None:
        driver, state = self._member(run, node), self.state
        is_back = f"restart-{node}" in run.progress.done or (node in state.stopped and driver.machine.listens())
        if node in state.strangers:
            run.output.warn(f"node {node} stays stopped; to rebuild it", Command("rejoin-node", node))
        elif node in state.stopping and not is_back:
            driver.start_as_before(state.initial_cluster)

    def _wait_until_all_follow(self, run: Run) -> None:
        """Wait until there is a leader, and every member answers and has caught up.

        Raises:
            CtlError: `not_observed` if that does not happen in time. The message says what is missing.
        """
        again = run.poll(self.params.timeout_s, every_s=_POLL_EVERY_S)
        while lacking := _lacking(run.client.observe()):
            if not again():
                message = f"the cluster is not healthy after {human_seconds(self.params.timeout_s)}: {'; '.join(lacking)}"
                raise CtlError("not_observed", message, hint=Advice("no other member was restarted", see("doctor")))

    def _member(self, run: Run, node: int) -> MemberDriver:
        machine = Machine.of(self.state, node, self.params.drivers[node], self.state.members[node])
        return MemberDriver(run, self.state, machine, self.params.timeout_s, Needs())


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
            "; ".join(lacking) or "every member answers and has caught up",
            f"every member answers, and is at most {CAUGHT_UP_LAG} entries behind",
            hint=see("doctor"),
        ),
        finding("no-alarm", not alarms, alarm_names(alarms), "no alarm other than nospace", hint=see("doctor")),
        no_lock(observed, NO_NODE, lock_holder),
    ]
    if len(voters) < 3 and {*order} & {*voters}:
        measured = f"{len(voters)} voter{'s' if len(voters) != 1 else ''}: writes stop while a member is away"
        findings.append(finding("writes-go-on", False, measured, "at least 3 voters", overridable=True))
    return findings


def _lacking(observed: Observation) -> list[str]:
    """Return the problems that must end before a member may be stopped."""
    if observed.leader is None:
        return ["there is no leader"]
    members = [*observed.membership.voters, *observed.membership.learners]
    silent = [node for node in members if observed.status(node) is None]
    behind = [f"node {node} is {lag} entries behind" for node in members if (lag := observed.lag(node) or 0) > CAUGHT_UP_LAG]
    return [f"node {node} does not answer" for node in silent] + behind
