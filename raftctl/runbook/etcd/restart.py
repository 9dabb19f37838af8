"""rolling-restart on etcd: restarts the members' processes one at a time. The leader hands over, and is restarted last.

Before a member is stopped, all other members must answer and follow, so that a quorum remains. The run stops
at the first member that does not return. Source: etcd's upgrade guides (one member at a time).
"""

from __future__ import annotations

import math
from collections.abc import Mapping, Sequence
from typing import Final
from urllib.parse import urlsplit

import msgspec

from raft_engine.common.run_record import RunProgress
from raftctl.actions.etcd.certificates import can_return
from raftctl.advice import Command, see
from raftctl.checks.etcd.rebuild import alarm_names
from raftctl.checks.findings import Finding, LockHolder, finding
from raftctl.checks.member_rules import no_lock
from raftctl.checks.trigger_rules import has_leader
from raftctl.client.etcd.messages import Location
from raftctl.client.etcd.naming import initial_cluster_of
from raftctl.cluster.models import index_of
from raftctl.cluster.observation import ALL_NODES, NO_NODE, Observation
from raftctl.runbook.builtin.rolling_patch import RollingPatch
from raftctl.runbook.builtin.rolling_restart import RollingRestart
from raftctl.runbook.etcd.driver import MemberDriver
from raftctl.runbook.etcd.machine import EtcdRestartState, Machine, check_machines, drivers_work, locate, try_drivers
from raftctl.runbook.etcd.machine_report import Needs
from raftctl.runbook.framework import Plan, Run, Step
from raftctl.runbook.state import facts_of, state_of
from raftctl.runbook.steps.leadership import hand_over
from raftctl.runbook.steps.node_outage import all_healthy, wait_until_healthy
from raftctl.session import Session
from raftctl.text import counted

_ONLY_RESTART: Final = Needs()
"""A restart neither wipes a member nor needs space on its disk."""
_ROLLBACK_WAIT_S: Final = 120.0
"""The longest wait for a member in a rollback, which cannot be interrupted."""


class EtcdRestart(RollingRestart):
    """The steps of `RollingRestart`, with the rules and drivers of etcd."""

    name = "etcd-rolling-restart"
    state: EtcdRestartState

    def inherit(self, session: Session, observed: Observation, progress: RunProgress) -> RunProgress | None:
        """Take over from a run that left a member stopped. Return None if there is nothing to take over."""
        inherited = self._progress_to_keep(observed, progress)
        if inherited is None:
            return None
        state = state_of(inherited.facts, EtcdRestartState)
        for node in state.order:
            location = state.members.get(node)
            report = observed.report(node)
            if location is None or report is None or report.name != location.name:
                return None  # the members or their numbers have changed
            locate(session, state, node, self.params.drivers[node], location)  # records its pod or process in `state`
        return msgspec.structs.replace(inherited, facts=facts_of(state))

    def plan(self, session: Session, observed: Observation, lock_holder: LockHolder | None) -> Plan:
        order = self._order(observed)
        findings = _rules(observed, order, lock_holder)
        state = EtcdRestartState(cluster=observed.cluster, order=order, stops_writes=len(observed.membership.voters) < 3)
        if observed.leader is not None and observed.quorum.reached:
            state.members = {node: session.etcd.location_of(node) for node in order}
            state.initial_cluster = initial_cluster_of(session.etcd.listed_members().values())
            state.committed = index_of(observed.leader.committed)
            machines = [locate(session, state, node, self.params.drivers[node], state.members[node]) for node in order]
            findings += drivers_work(machines, check_machines(session, machines), _ONLY_RESTART)
        findings.append(_certificates_rule(session, state.members))
        notes = ["after a failure or Ctrl-C, raftctl starts the stopped member and restarts no other"]
        return self._plan_of(observed, state, findings, notes)

    def step_of(self, node: int) -> Step:
        def rules(run: Run, observed: Observation) -> list[Finding]:
            certificates = _certificates_rule(run.session, {node: self.state.members[node]})
            return [self.state.quorum_stays(observed, node), certificates]

        return msgspec.structs.replace(super().step_of(node), rules=rules)

    def _try_tools(self, run: Run, *, node: int) -> None:
        """Check the driver of a member, unless the run has a member stopped.

        A resumed run checks the drivers again. It skips that while a member is stopped, so that the failure of
        another machine cannot prevent the member's start.
        """
        has_unfinished_restart = any(not _is_restarted(run, member) for member in self.state.stopping)
        if not has_unfinished_restart:
            try_drivers(run, [self._member(run, node).machine], _ONLY_RESTART)

    def _wait_until_safe_to_stop(self, run: Run, *, node: int) -> None:
        """Wait for a healthy cluster, unless this member's stop has begun: it may be down until the run starts it."""
        if node not in self.state.stopping:
            wait_until_healthy(run, self.params.timeout_s)

    def _restart(self, run: Run, *, node: int) -> str:
        if node not in self.state.stopped:
            self._stop(run, node)
        self._start(run, node)
        self._await_return(run, node)
        return f"node {node} is running again and has caught up"

    def _stop(self, run: Run, node: int) -> None:
        """Stop a member, whether or not it runs or leads.

        The journal records `stopping` before the stop, so that a rollback knows that the member may be down. It
        records `stopped` afterwards, so that a resumed run does not stop the member again.
        """
        driver = self._member(run, node)
        state = self.state
        possible_successors = run.client.observe(full_timeout_for=ALL_NODES).up_without(node)
        if possible_successors:
            hand_over(run, node)
        state.stopping[node] = True
        state.stopped.pop(node, None)
        run.save()
        driver.stop(is_first=True)  # a first stop also watches that no other member goes down
        state.stopped[node] = True
        run.save()

    def _start(self, run: Run, node: int) -> None:
        self._member(run, node).start()

    def _host_of(self, run: Run, node: int) -> str:
        return self._member(run, node).machine.host

    def _hosts_of_members(self, run: Run) -> list[str]:
        members = run.session.etcd.listed_members().values()
        return [urlsplit(member.peer_urls[0]).hostname or "" for member in members]

    def _ensure_running(self, run: Run, *, node: int) -> None:
        """Start a member that this run may have left stopped, unless it answered with the wrong identity."""
        driver = self._member(run, node, at_most_s=_ROLLBACK_WAIT_S)
        state = self.state
        # A member that listens is back only if its stop was observed. Otherwise it may be the old process, about to end.
        is_back = _is_restarted(run, node) or (node in state.stopped and driver.machine.listens())
        has_wrong_identity = node in state.strangers
        if has_wrong_identity:
            run.output.warn(f"node {node} stays stopped; to rebuild it", Command("rejoin-node", node))
        elif node in state.stopping and not is_back:
            driver.start_as_before(state.initial_cluster)

    def _member(self, run: Run, node: int, at_most_s: float = math.inf) -> MemberDriver:
        machine = Machine.of(self.state, node, self.params.drivers[node], self.state.members[node])
        return MemberDriver(run, self.state, machine, min(self.params.timeout_s, at_most_s), _ONLY_RESTART)


class EtcdPatch(RollingPatch, EtcdRestart):
    """The steps of `RollingPatch`, with the rules and drivers of etcd."""


def _is_restarted(run: Run, node: int) -> bool:
    return f"restart-{node}" in run.progress.done


def _certificates_rule(session: Session, to_restart: Mapping[int, Location]) -> Finding:
    client_urls = {node: location.client_url for node, location in to_restart.items()}
    return can_return(session, client_urls, session.etcd.listed_members())


def _rules(observed: Observation, order: Sequence[int], lock_holder: LockHolder | None) -> list[Finding]:
    # The alarm `nospace` is no obstacle, because raising the quota needs a restart.
    alarms = [alarm for status in observed.statuses for alarm in status.alarms if alarm.code != "nospace"]
    voters = observed.membership.voters
    findings = [
        has_leader(observed),
        all_healthy(observed),
        finding("no-alarm", not alarms, alarm_names(alarms), "no alarm other than nospace", hint=see("doctor")),
        no_lock(observed, NO_NODE, lock_holder),
    ]
    if len(voters) < 3 and {*order} & {*voters}:
        measured = f"{counted(len(voters), 'voter')}: writes stop while a member is away"
        findings.append(finding("writes-go-on", False, measured, "at least 3 voters", overridable=True))
    return findings
