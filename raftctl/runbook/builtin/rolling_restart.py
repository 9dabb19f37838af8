"""rolling-restart: restarts all nodes one at a time, while the cluster accepts writes.

Followers come first, the leader last, after a transfer of leadership. The next node follows once the previous
node is back and the cluster is healthy. The driver `http` restarts the engine inside the process, which reads
node.toml again; the other drivers restart the process, which an upgrade needs. Rollback: a stopped node is
started.

A node's engine run is recorded before the stop, so a different engine run later shows that the node was restarted, even
after a crash of raftctl.

Source: etcd operations guide (one member at a time, the leader last).
"""

from __future__ import annotations

from collections.abc import Collection, Mapping, Sequence
from functools import partial
from typing import Any

import msgspec

from raft_engine.common.run_record import RunProgress
from raftctl.advice import Advice, Command, EngineCommand
from raftctl.checks.findings import Finding, LockHolder, finding
from raftctl.checks.member_rules import config_settled, no_lock, no_other_recovering, one_leader
from raftctl.checks.rejoin_rules import quorum_stays
from raftctl.checks.trigger_rules import check_member, ended_drains
from raftctl.cluster.models import EngineRun
from raftctl.cluster.observation import NO_NODE, Observation
from raftctl.cluster.sites import site_among
from raftctl.errors import CtlError
from raftctl.output.prompt import Tier
from raftctl.runbook.drivers.interface import Driver, is_up, status_if_answering
from raftctl.runbook.drivers.selection import check_driver, driver_of, with_driver
from raftctl.runbook.framework import Plan, Run, Runbook, Step
from raftctl.runbook.state import Facts, State
from raftctl.runbook.steps.leadership import hand_over, wait_for_writes
from raftctl.runbook.steps.node_outage import all_healthy, wait_until_healthy, why_gone
from raftctl.session import Session
from raftctl.text import are, counted, node_list


class RestartParams(msgspec.Struct, frozen=True, kw_only=True):
    """The parameters of a rolling restart.

    Attributes:
        only: The nodes to restart. If empty, all members are restarted.
        drivers: The driver of each node.
        timeout_s: The time limit for one node to return and follow the leader.
    """

    only: list[int] = []
    drivers: dict[int, str]
    timeout_s: float

    def driver(self, node: int) -> str:
        return self.drivers.get(node, "http")


class RestartState(State, kw_only=True):
    """What a restart remembers.

    Attributes:
        order: The nodes to restart.
        stops_writes: Whether the plan says that writes stop; None in a journal of version 0.3.
        engine_runs: The run of each node's engine before the restart. A node is entered once its restart has
            begun.
        versions: The version of each node when the run was planned.
        new_versions: The version with which each node has returned.
        commands_run: The command of `--while-stopped` that has succeeded on each machine.
        boot_ids: The boot id of each machine before its reboot.
    """

    order: list[int] = msgspec.field(default=[])
    stops_writes: bool | None = None
    engine_runs: dict[int, EngineRun] = msgspec.field(default={}, name="life_")
    versions: dict[int, str] = msgspec.field(default={})
    new_versions: dict[int, str] = msgspec.field(default={}, name="new_version_")
    commands_run: dict[int, str] = msgspec.field(default={}, name="process_command_")
    boot_ids: dict[int, str] = msgspec.field(default={}, name="boot_id_")

    def quorum_stays(self, observed: Observation, node: int) -> Finding:
        """Return the rule for stopping a node.

        With fewer than three voters, stopping any voter loses the quorum. That is accepted, unless the plan was
        made for a cluster that would keep its quorum.
        """
        plan_keeps_quorum = self.stops_writes is False  # None means that the journal does not say
        has_no_spare_voter = len(observed.membership.voters) < 3
        outage_is_accepted = has_no_spare_voter and not plan_keeps_quorum
        return quorum_stays(observed, node, planned=outage_is_accepted)


class RollingRestart(Runbook):
    """The runbook that restarts all nodes, or the chosen nodes."""

    name = "rolling-restart"
    verb = "restart"
    state: RestartState

    def __init__(self, params: RestartParams) -> None:
        self.params: RestartParams = params
        self.command = with_driver(Command("rolling-restart", only=[*params.only]), params.drivers.values())
        self.role = "admin" if "http" in params.drivers.values() else "operate"

    def inherit(self, session: Session, observed: Observation, progress: RunProgress) -> RunProgress | None:  # noqa: ARG002 (the progress is sufficient)
        return self._progress_to_keep(observed, progress)

    def _progress_to_keep(self, observed: Observation, progress: RunProgress) -> RunProgress | None:
        return _stopped_node_first(observed, progress, self.params.only)

    def broken_rules(self, observed: Observation, progress: RunProgress) -> Collection[str]:  # noqa: ARG002 (each step waits for it)
        return {"all-healthy"}

    def plan(self, session: Session, observed: Observation, lock_holder: LockHolder | None) -> Plan:
        order = self._order(observed)
        for node in order:
            check_driver(session, node, self.params.driver(node))
        with_http = [node for node in order if self.params.driver(node) == "http"]
        state = RestartState(cluster=observed.cluster, order=order, stops_writes=len(observed.membership.voters) < 3)
        on_failure = "a failure or Ctrl-C starts the stopped node, and leaves the others as they are"
        notes = [*_what_is_reloaded(with_http), on_failure]
        return self._plan_of(observed, state, self._rules(observed, order, lock_holder), notes)

    def _order(self, observed: Observation) -> list[int]:
        """Return the nodes to restart, which must all be members."""
        for node in self.params.only:
            check_member(observed, node)
        return restart_order(observed, self.params.only)

    def _plan_of(self, observed: Observation, state: RestartState, findings: list[Finding], notes: list[str]) -> Plan:
        def sentence(node: int) -> str:
            restart = f"{self.verb} node {node} ({self.params.driver(node)}), and wait until it has caught up"
            hands_over = observed.leads(node) and len(observed.membership.voters) > 1
            return f"transfer leadership, then {restart}" if hands_over else restart

        state.versions = {status.node_id: status.version for status in observed.of_members}
        return Plan(
            what=f"{self.verb} {node_list(state.order)} of cluster {observed.cluster}",
            findings=findings,
            steps=[sentence(node) for node in state.order],
            notes=[*self.remarks, *ended_drains(observed, state.order), *notes],
            tier=Tier.MODERATE,
            state=state,
        )

    def steps(self) -> Sequence[Step]:
        return [self.step_of(node) for node in self.state.order]

    def step_of(self, node: int) -> Step:
        """Return the step that restarts one node. Other runbooks use this step too."""
        driver = self.params.driver(node)
        return Step(
            name=f"restart-{node}",
            title=f"{self.verb.title()} node {node} ({driver})",
            driver=driver,
            stops=True,
            precheck=partial(self._wait_until_safe_to_stop, node=node),
            try_tools=partial(self._try_tools, node=node),
            rules=lambda _run, observed: [self.state.quorum_stays(observed, node)],
            do=partial(self._restart, node=node),
            undo=partial(self._ensure_running, node=node),
            nodes=[node],
            why_gone=partial(why_gone, node),
        )

    def _rules(self, observed: Observation, to_restart: Sequence[int], lock_holder: LockHolder | None) -> list[Finding]:
        members = observed.membership.members
        voters = observed.membership.voters
        findings = [
            finding("target-member", bool(to_restart), are("member", members), "all nodes are members"),
            one_leader(observed),
            config_settled(observed, NO_NODE),
            _settings_valid(observed, to_restart),
            all_healthy(observed),
            no_other_recovering(observed, NO_NODE),
            no_lock(observed, NO_NODE, lock_holder),
        ]
        restarts_voter = any(node in voters for node in to_restart)
        if restarts_voter and len(voters) < 3:
            measured = f"{counted(len(voters), 'voter')}: writes stop while a node is down"
            findings.append(finding("writes-go-on", False, measured, "at least 3 voters", overridable=True))
        return findings

    # -- one node ----------------------------------------------------------------------------------

    def _driver(self, run: Run, node: int) -> Driver:
        return driver_of(run, node, self.params.driver(node), self.params.timeout_s)

    def _try_tools(self, run: Run, *, node: int) -> None:
        """Check the driver of a node. The runbook for etcd overrides this method, because etcd has different drivers."""
        self._driver(run, node).check()

    def _wait_until_safe_to_stop(self, run: Run, *, node: int) -> None:
        """Wait until the cluster is healthy, because the previous node has only just returned."""
        if node not in self.state.engine_runs:  # otherwise its restart has already started
            wait_until_healthy(run, self.params.timeout_s)

    def _restart(self, run: Run, *, node: int) -> str:
        """Restart a node, unless its engine has already been restarted, as it may have been before a resume."""
        status = status_if_answering(run.client, node)
        old_engine_run = self._begin(run, node)
        if status is None or status.stopped:  # as after a crash of raftctl between the stop and the start
            self._stop_and_start(run, node)
        elif status.engine_run == old_engine_run:  # the usual case
            self._hand_over(run, node)
            self._stop_and_start(run, node)
        return self._check_restarted(self._await_return(run, node), node, old_engine_run)

    def _await_return(self, run: Run, node: int) -> Observation:
        """Wait until the cluster is healthy, and remember the node's version."""
        observed = wait_until_healthy(run, self.params.timeout_s)
        if (status := observed.status(node)) is not None:
            self.state.new_versions[node] = status.version
        return observed

    def _begin(self, run: Run, node: int) -> EngineRun:
        """Record that the restart of a node has begun, and return the run of its engine from before."""
        if node not in self.state.engine_runs:
            self.state.engine_runs[node] = run.client.status(node).engine_run  # this fails if the node does not answer
            run.save()
        return self.state.engine_runs[node]

    def _stop(self, run: Run, node: int) -> None:
        """Stop a node, whether or not it runs or leads."""
        self._begin(run, node)
        if is_up(run.client, node):
            self._hand_over(run, node)
        self._driver(run, node).stop()

    def _start(self, run: Run, node: int) -> None:
        self._driver(run, node).start()

    def _host_of(self, run: Run, node: int) -> str:
        """Return the host to which the driver `ssh` logs in."""
        return run.host_of(node)

    def _hosts_of_members(self, run: Run) -> list[str]:
        return [run.host_of(member) for member in run.client.observe().membership.members]

    def _stop_and_start(self, run: Run, node: int) -> None:
        driver = self._driver(run, node)
        driver.stop()
        driver.start()

    def _check_restarted(self, observed: Observation, node: int, before: EngineRun) -> str:
        """Check that the node was restarted since the engine run `before`, with its new settings. Return the step's result."""
        status = observed.status(node)
        if status is None or status.engine_run == before:
            raise CtlError("not_observed", f"node {node} is running, but was not restarted")
        if problems := _describe_alarms(observed, [node], "settings_invalid", "settings_need_process"):
            hint = Advice("correct node.toml, or restart the process with --driver command, ssh, local or manual")
            if observed.are_services:
                hint = _advice_of_alarms(observed, [node], "settings_invalid", "settings_need_process")
            raise CtlError("not_observed", f"the engine was restarted with its old settings: {problems[0]}", hint=hint)
        part = "engine" if status.engine_run.boot_count == before.boot_count else "process"
        return f"the {part} of node {node} was restarted, and has caught up"

    def _hand_over(self, run: Run, node: int) -> None:
        is_sole_voter = list(run.client.observe().membership.voters) == [node]
        if not is_sole_voter:  # a sole voter has no successor
            hand_over(run, node, self.params.timeout_s)
        wait_for_writes(run, node, self.params.timeout_s)  # a resumed run may find leadership already transferred
        wait_until_healthy(run, self.params.timeout_s)

    def _ensure_running(self, run: Run, *, node: int) -> None:
        if node in self.state.engine_runs and not is_up(run.client, node):
            self._start(run, node)

    def attention_hint(self, run: Run, *, way_back: bool) -> Advice:
        return Advice("check that every node runs", Command("status"), run.how_to_continue(way_back=way_back))

    def receipt(self, run: Run) -> Facts:
        state = self.state
        restarted = [node for node in state.order if f"restart-{node}" in run.progress.done]
        versions = [
            {"node": node, "before": state.versions.get(node), "after": state.new_versions.get(node)} for node in restarted
        ]
        return {"order": state.order, "restarted": restarted, "versions": versions}

    def receipt_lines(self, data: Mapping[str, Any]) -> list[str]:
        nodes = node_list(data["restarted"])
        parts = [f"{self.verb.title()}ed {nodes} of cluster {data['cluster']}. All members have caught up."]
        parts += _changed_versions(data.get("versions", []))
        with_http = [node for node in data["restarted"] if self.params.driver(node) == "http"]
        if with_http:
            parts.append(f"  reloaded:  node.toml of {node_list(with_http)} (the processes were not restarted)")
        return parts


def _changed_versions(versions: Sequence[Mapping[str, Any]]) -> list[str]:
    """Return a line of the receipt for each change of the version."""
    nodes_by_change: dict[str, list[int]] = {}
    for one in versions:
        if one["before"] and one["after"] and one["before"] != one["after"]:
            nodes_by_change.setdefault(f"from {one['before']} to {one['after']}", []).append(one["node"])
    return [f"  version:   {change} on {node_list(nodes)}" for change, nodes in nodes_by_change.items()]


def restart_order(observed: Observation, only: Sequence[int]) -> list[int]:
    """Return learners, then followers (by increasing lag), then the leader."""
    membership = observed.membership
    members = [node for node in membership.members if not only or node in only]

    def sort_key(node: int) -> tuple[bool, bool, int, int]:
        return (observed.leads(node), node in membership.voters, observed.lag(node) or 0, node)

    return sorted(members, key=sort_key)


def _stopped_node_first(observed: Observation, progress: RunProgress, only: Sequence[int]) -> RunProgress | None:
    """Return the progress for a run that first starts the node which an earlier run left stopped.

    The run then restarts all other nodes, because their settings may have changed since the earlier run. The
    result is None if no node was left stopped.
    """
    order = restart_order(observed, only)
    if not progress.begun:
        return None
    last_step = progress.begun[-1]
    node_by_step = {f"restart-{node}": node for node in order}
    stopped = node_by_step.get(last_step)
    if stopped is None or observed.runs(stopped):
        return None
    # The facts are the fields of the saved state. Without their engine runs, the other nodes count as not restarted.
    facts = {name: value for name, value in progress.facts.items() if not _is_of_other_node(name, stopped)}
    facts["order"] = [stopped, *(node for node in order if node != stopped)]
    return RunProgress(facts, begun=[last_step])


def _is_of_other_node(fact: str, node: int) -> bool:
    """Return whether a fact belongs to a node other than `node`.

    The name of such a fact ends with the node's id. For example, a journal stores `engine_runs[2]` as `life_2`.
    """
    suffix = fact.rpartition("_")[2]
    return suffix.isdecimal() and int(suffix) != node


def _advice_of_alarms(observed: Observation, nodes: Sequence[int], *codes: str) -> Advice:
    """Return the hint of the first such alarm. All services have the same paths, and so the same hint."""
    alarms = (alarm for status in observed.statuses if status.node_id in nodes for alarm in status.alarms)
    return next((alarm.advice for alarm in alarms if alarm.code in codes), Advice())


def _settings_valid(observed: Observation, nodes: Sequence[int]) -> Finding:
    problems = _describe_alarms(observed, nodes, "settings_invalid")
    invalid = [node for node in nodes if _describe_alarms(observed, [node], "settings_invalid")]
    check = EngineCommand("check-config", config="node.toml")
    checks = [site_among(observed.statuses, node).fit(check) for node in invalid]
    measured = "; ".join(problems) or "no node reports an invalid node.toml"
    hint = Advice("correct the file", "to check it", *checks)
    if observed.are_services:
        hint = _advice_of_alarms(observed, invalid, "settings_invalid")
    return finding("settings-valid", not problems, measured, "every node can start with its node.toml", hint=hint)


def _what_is_reloaded(with_http: Sequence[int]) -> list[str]:
    """Return which changes a restart with the driver `http` applies, and which changes it does not apply."""
    if not with_http:
        return []
    return [
        f"the driver http restarts only the engine of {node_list(with_http)}, which reads node.toml again",
        "to upgrade, restart the process with --driver command, ssh, local or manual",
    ]


def _describe_alarms(observed: Observation, nodes: Sequence[int], *codes: str) -> list[str]:
    """Return a sentence for each alarm with one of these codes on these nodes."""
    sentences = []
    for node in nodes:
        if (status := observed.status(node)) is not None:
            sentences += [f"node {node}: {alarm.detail}" for alarm in status.alarms if alarm.code in codes]
    return sentences
