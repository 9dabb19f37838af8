"""Runs a runbook from a TOML file: each step on each of its nodes, with journal, rollback and receipt.

The nodes of each step are fixed when the plan is made. The journal contains the file, so a run can
be resumed on any machine, even if the file has changed.

A `FileStep` is a step as the file has it. It becomes one `Step` of the run for each of its nodes. If it names no
nodes, it becomes a single `Step`, whose node is `NO_NODE`.
Source: docs/runbooks.md.
"""

from __future__ import annotations

import shlex
from collections.abc import Callable, Collection, Mapping, Sequence
from functools import partial
from typing import Any, Final

import msgspec

from raft_engine.common.run_record import RunProgress
from raftctl.actions import election, purge, triggers
from raftctl.actions.action import Action
from raftctl.advice import Command, Placeholder, see
from raftctl.checks.findings import Finding, LockHolder, Verdict, enforce
from raftctl.checks.member_rules import config_settled, no_lock, one_leader
from raftctl.checks.trigger_rules import ended_drains
from raftctl.cluster.observation import NO_NODE, Observation
from raftctl.config.durations import parse_duration
from raftctl.errors import CtlError
from raftctl.output.prompt import Tier
from raftctl.runbook.builtin.drain import drain, set_campaigns, undrain
from raftctl.runbook.builtin.rolling_restart import RestartParams, RestartState, RollingRestart
from raftctl.runbook.drivers.command import run_users_command
from raftctl.runbook.drivers.interface import is_up
from raftctl.runbook.drivers.selection import check_driver
from raftctl.runbook.framework import Plan, Rules, Run, Runbook, Step
from raftctl.runbook.shell_syntax import check_program
from raftctl.runbook.shell_values import check_harmless, fill_parameters
from raftctl.runbook.state import Facts
from raftctl.runbook.steps.goal import retry_on_leader_change
from raftctl.runbook.steps.node_outage import all_healthy, not_healthy, wait_until_healthy, why_gone
from raftctl.runbook.toml.format import FileStep, RunbookFile, digest_of, nodes_of, parse, position_of, upto_index
from raftctl.session import Session
from raftctl.text import counted, human_seconds, node_list

_TIMEOUT_S: Final = 120.0
_MILD: Final = frozenset({"heartbeat", "snapshot", "wait"})
"""The actions that need no confirmation. All others are moderate."""


class FileParams(msgspec.Struct, frozen=True, kw_only=True):
    """The parameters of a runbook file.

    Attributes:
        text: The whole file.
        where: The name of the file, for messages and for the command that repeats the run.
        values: The values of the file's parameters.
        drivers: The driver of each node, for restarts.
    """

    text: str
    where: str
    values: dict[str, str] = {}
    drivers: dict[int, str] = {}
    timeout_s: float = _TIMEOUT_S


class FileState(RestartState, kw_only=True):
    """What a run of a file remembers.

    Attributes:
        file: The name, the path and the digest of the file.
        nodes: The nodes of each step of the file.
        drained: The nodes that were drained before the run. The rollback of a drain leaves them drained.
        restart_steps: For each node, the number of the step to which its entry in `engine_runs` belongs.
    """

    file: dict[str, str] = msgspec.field(default={})
    nodes: list[list[int]] = msgspec.field(default=[])
    drained: list[int] = msgspec.field(default=[])
    restart_steps: dict[int, int] = msgspec.field(default={}, name="restart_step_")


class FileRunbook(Runbook):
    """The runbook in a file."""

    name = "runbook"
    state: FileState

    def __init__(self, params: FileParams) -> None:
        self.params: FileParams = params
        self._file: RunbookFile = parse(params.text, params.where)
        self.command = Command("runbook run", params.where, set=[Placeholder(f"{name}=VALUE") for name in params.values])
        self.role = "admin" if any(self._needs_admin(file_step) for file_step in self._file.steps) else "operate"

    def _needs_admin(self, file_step: FileStep) -> bool:
        """Return whether a step needs the role `admin`. A restart does so only if it may use the driver `http`."""
        if file_step.do != "restart":
            return file_step.do in {"purge-log", "drain", "undrain"}
        if file_step.driver:
            return file_step.driver.format_map(self._values_for_plan(cluster="")) == "http"
        return "http" in self.params.drivers.values()

    @property
    def title(self) -> str:
        return f"runbook {self._file.name}"

    def broken_rules(self, observed: Observation, progress: RunProgress) -> Collection[str]:
        """Return the rules that the interrupted run may itself have broken.

        The run may have stopped the node of its last step. So `all-healthy` need not hold if all other nodes are healthy.
        """
        if not progress.begun:
            return ()
        node = _node_in_step_name(progress.begun[-1])
        if node is None:
            return ()
        problems_of_others = not_healthy(observed, but=node)
        return () if problems_of_others else {"all-healthy"}

    # -- the plan ----------------------------------------------------------------------------------

    def plan(self, session: Session, observed: Observation, lock_holder: LockHolder | None) -> Plan:
        values = self._values_for_plan(observed.cluster)
        nodes_of_steps = [
            nodes_of(file_step, values, observed, self._where_in_file(number))
            for number, file_step in enumerate(self._file.steps, start=1)
        ]
        steps_with_nodes = list(zip(self._file.steps, nodes_of_steps, strict=True))
        restarted = []
        purging: set[int] = set()
        left_behind: set[int] = set()
        for number, (file_step, nodes) in enumerate(steps_with_nodes, start=1):
            self._check_file_step(session, observed, file_step, nodes, number)
            if file_step.do == "restart":
                restarted += nodes
            elif file_step.do == "snapshot":
                purging |= {*nodes} - self._find_nodes_that_keep_log(nodes_of_steps, number)
            elif file_step.do == "purge-log" and observed.leader is not None and observed.leader.node_id in nodes:
                left_behind |= {*self._plan_purge(session, observed, file_step, observed.leader.node_id, number).left_behind}
        notes = ended_drains(observed, restarted)
        if purging:
            notes.append(f"a snapshot starts the automatic purge of {node_list(sorted(purging))}, which no `upto` limits")
        if left_behind:
            notes.append(f"{node_list(sorted(left_behind))} will need a snapshot after the leader's purge")
        return Plan(
            what=f"run {self._file.name} on cluster {observed.cluster}",
            findings=[
                one_leader(observed),
                config_settled(observed, NO_NODE),
                all_healthy(observed, overridable=True),
                no_lock(observed, NO_NODE, lock_holder),
            ],
            steps=[_sentence(file_step, nodes, values) for file_step, nodes in steps_with_nodes],
            notes=notes,
            tier=Tier.MILD if all(file_step.do in _MILD for file_step in self._file.steps) else Tier.MODERATE,
            state=FileState(
                cluster=observed.cluster,
                file={"name": self._file.name, "path": self.params.where, "sha256": digest_of(self.params.text)},
                nodes=nodes_of_steps,
                drained=observed.drained,
                stops_writes=len(observed.membership.voters) < 3,
            ),
        )

    def _find_nodes_that_keep_log(self, nodes_of_steps: Sequence[Sequence[int]], number: int) -> set[int]:
        """Return the nodes that leave out the automatic purge after step `number`, so that a later purge ends at its `upto`."""
        later_steps = zip(self._file.steps[number:], nodes_of_steps[number:], strict=True)
        return {node for file_step, nodes in later_steps if file_step.do == "purge-log" for node in nodes}

    def _where_in_file(self, number: int, key: str = "") -> str:
        return position_of(self.params.text, self.params.where, number, key)

    def _check_file_step(
        self, session: Session, observed: Observation, file_step: FileStep, nodes: Sequence[int], number: int
    ) -> None:
        """Check a step with the actual values, so that it does not fail after earlier steps have changed nodes.

        Raises:
            CtlError: `config` if the step is invalid. The message names the file and the line.
        """
        values = self._values_for_node(observed.cluster, nodes[0] if nodes else NO_NODE)
        if file_step.upto is not None:
            upto_index(file_step, values, self._where_in_file(number, "upto"))  # raises if `upto` is not a log index
        for key, template in (("run", file_step.run), ("undo", file_step.undo)):
            if template:
                _check_command(template, values, observed.cluster, f"{self._where_in_file(number, key)}: {key}")
        learners = sorted({*nodes} & {*observed.membership.learners})
        if learners and file_step.do in {"elect", "transfer-leader"}:
            where = self._where_in_file(number, "nodes")
            raise CtlError("config", f"{where}: node {learners[0]} is a learner, and cannot lead")
        if file_step.do == "restart":
            self._check_drivers(session, observed.cluster, file_step, nodes, number)

    def _check_drivers(self, session: Session, cluster: str, file_step: FileStep, nodes: Sequence[int], number: int) -> None:
        for node in nodes:
            try:
                check_driver(session, node, self._driver(file_step, node, cluster))
            except CtlError as error:
                where = self._where_in_file(number, "driver")
                raise CtlError("config", f"{where}: {error.message}", hint=error.hint) from error

    def _driver(self, file_step: FileStep, node: int, cluster: str) -> str:
        if file_step.driver:
            return file_step.driver.format_map({**self._values_for_plan(cluster), "node": node})
        return self.params.drivers.get(node, "http")

    def _values_for_plan(self, cluster: str) -> dict[str, object]:
        """Return the values of the placeholders. `{node}` is kept as it is, because it differs for each node of a step."""
        return {"cluster": cluster, "node": "{node}", **self.params.values}

    def _values_for_node(self, cluster: str, node: int) -> dict[str, object]:
        """Return the values of the placeholders on one node. `{node}` is empty in a step without a node."""
        return {**self._values_for_plan(cluster), "node": "" if node == NO_NODE else node}

    def steps(self) -> Sequence[Step]:
        """Return a `Step` for each node of each `FileStep`, or a single one for a `FileStep` that names no nodes."""
        steps: list[Step] = []
        for number, (file_step, planned_nodes) in enumerate(zip(self._file.steps, self.state.nodes, strict=True), start=1):
            nodes = [NO_NODE] if file_step.nodes is None else planned_nodes
            steps += [self._step(number, file_step, node) for node in nodes]
        return steps or [Step(name="nothing", title="Nothing to do", do=lambda _run: "no step applies to any node")]

    def _step(self, number: int, file_step: FileStep, node: int) -> Step:
        title = file_step.name or file_step.do
        has_node = node != NO_NODE
        if has_node:
            title += f" (node {node})"
        restarts = file_step.do == "restart"
        may_cost_quorum = has_node and _may_stop_node(file_step)

        def try_tools(run: Run) -> None:
            if restarts:
                self._restart_step(file_step, node).try_tools(run)

        return Step(
            name=_step_name(number, file_step.do, node),
            title=title,
            do=partial(self._do, file_step=file_step, node=node, number=number),
            rules=self._quorum_rules(file_step, node) if may_cost_quorum else None,
            try_tools=try_tools,
            undo=self._undo_of(file_step, node),
            nodes=[node] if has_node else [],
            why_gone=partial(why_gone, node) if file_step.do in {"drain", "restart"} else None,
            driver=self._driver(file_step, node, self.state.cluster) if restarts else "",
            stops=restarts,
        )

    def _quorum_rules(self, file_step: FileStep, node: int) -> Rules:
        """Return the rules of a step that may stop its node.

        If the step would cost the quorum:

        - A restart is refused.
        - A command or a manual step only gets a warning. raftctl does not know what it does, and a file may stop
          the cluster on purpose.
        - As the first step after a resume, a command or a manual step is refused unless overridden. The cluster may
          no longer be what the author of the file had in mind.
        """

        def rules(run: Run, observed: Observation) -> list[Finding]:
            stays = self.state.quorum_stays(observed, node)
            if file_step.do == "restart" or not stays.verdict.refuses:
                return [stays]
            is_first_step_after_resume = run.is_resumed
            verdict = Verdict.FAIL if is_first_step_after_resume else Verdict.WARN
            return [msgspec.structs.replace(stays, verdict=verdict, overridable=True, hint="")]

        return rules

    def commands(self, cluster: str) -> list[str]:
        values = self._values_for_plan(cluster)
        return [
            template.format_map(values)
            for file_step in self._file.steps
            for template in (file_step.run, file_step.undo)
            if template
        ]

    # -- doing -------------------------------------------------------------------------------------

    def _do(self, run: Run, *, file_step: FileStep, node: int, number: int) -> str:
        match file_step.do:
            case "wait":
                return self._wait(run, file_step)
            case "command":
                return self._command(run, file_step.run or "", file_step, node)
            case "manual":
                return self._manual(run, file_step, node)
            case "restart":
                return self._restart(run, file_step, node, number)
            case "drain":
                return drain(run, node).summary
            case "undrain":
                return undrain(run, node)
            case _:
                return self._trigger(run, file_step, node, number)

    def _trigger(self, run: Run, file_step: FileStep, node: int, number: int) -> str:
        """Run a trigger with its rules, and wait for its effect."""

        def send() -> Action:
            action = self._plan_trigger(run, file_step, node, number)
            enforce(run.overridden(action.findings), action.what)
            if action.first is not None:
                action.first.send()
                self._await_effect(run, file_step, action.first)
            action.send()
            return action

        action = retry_on_leader_change(run, send)
        result = self._await_effect(run, file_step, action)
        if action.falls_short:
            raise CtlError("degraded", f"node {node} could take no snapshot: {result}", hint=see("doctor"))
        return result

    def _await_effect(self, run: Run, file_step: FileStep, action: Action) -> str:
        otherwise = f"the request to {action.what} was accepted, but its effect was not seen"
        return run.wait(lambda: action.seen(run.client.observe()), self._limit_s(file_step), otherwise)

    def _plan_trigger(self, run: Run, file_step: FileStep, node: int, number: int) -> Action:
        observed = run.session.observe()
        match file_step.do:
            case "heartbeat":
                return triggers.heartbeat(run.session, observed)
            case "snapshot":
                keep_log = node in self._find_nodes_that_keep_log(self.state.nodes, number)
                return triggers.snapshot(run.session, observed, node, keep_log=keep_log)
            case "elect":
                return election.elect(run.session, observed, node, pre_vote=True)
            case "transfer-leader":
                return triggers.transfer_leader(run.session, observed, node)
            case _:  # purge-log
                return self._plan_purge(run.session, observed, file_step, node, number)

    def _plan_purge(self, session: Session, observed: Observation, file_step: FileStep, node: int, number: int) -> Action:
        upto = upto_index(file_step, self._values_for_node(observed.cluster, node), f"step {number}")
        return purge.purge_log(session, observed, node, upto, strict=False)

    def _wait(self, run: Run, file_step: FileStep) -> str:
        limit_s = self._limit_s(file_step)
        if file_step.until == "healthy":
            wait_until_healthy(run, limit_s)
            return "every member is up and has caught up"
        leader = run.wait(lambda: run.client.observe().leader, limit_s, f"there is no leader after {human_seconds(limit_s)}")
        return f"node {leader.node_id} leads term {leader.term}"

    def _command(self, run: Run, template: str, file_step: FileStep, node: int) -> str:
        values = self._values_for_node(self.state.cluster, node)
        where = f"step {file_step.name or file_step.do}"
        run.session.changes.begin_on_machine()
        run_users_command(run.session, _words(template, values, where), where, self._limit_s(file_step), run.poll, run.quote)
        return "exit status 0"

    def _manual(self, run: Run, file_step: FileStep, node: int) -> str:
        values = self._values_for_node(self.state.cluster, node)
        instruction = (file_step.say or "").format_map(values)
        limit_s = self._limit_s(file_step)
        goal = _until_clause(file_step)
        limit = human_seconds(limit_s)
        run.session.changes.begin_on_machine()
        run.output.say(f"please {instruction}; waiting up to {limit} until {goal}")
        is_seen = partial(_until_holds, run, file_step, node)
        run.wait(is_seen, limit_s, f"this was not done within {limit}: {instruction}", guarded=file_step.until == "down")
        return goal

    def _restart(self, run: Run, file_step: FileStep, node: int, number: int) -> str:
        # An entry in `engine_runs` tells `RollingRestart` that the node's restart has begun. A file may restart a node
        # twice, so the entry of an earlier step is dropped. A resumed step keeps its own entry.
        last_restart_step = self.state.restart_steps.get(node)
        if last_restart_step is not None and last_restart_step != number:
            self.state.engine_runs.pop(node, None)
        self.state.restart_steps[node] = number
        step = self._restart_step(file_step, node)
        step.precheck(run)
        return str(step.do(run))

    def _restart_step(self, file_step: FileStep, node: int) -> Step:
        """Borrow the step of `rolling-restart` for one node. It records what it must remember in this run's state."""
        driver = self._driver(file_step, node, self.state.cluster)
        params = RestartParams(only=[node], drivers={node: driver}, timeout_s=self._limit_s(file_step))
        restart = RollingRestart(params)
        restart.state = self.state
        return restart.step_of(node)

    def _undo_of(self, file_step: FileStep, node: int) -> Callable[[Run], object] | None:
        if file_step.do == "command" and file_step.undo:
            return partial(self._command, template=file_step.undo, file_step=file_step, node=node)
        if file_step.do == "drain":
            # A drain keeps a node from campaigning in elections. The undo puts that switch back as the run found it.
            return partial(set_campaigns, node=node, campaigns=node not in self.state.drained)
        if file_step.do == "restart":
            return self._restart_step(file_step, node).undo
        return None

    def _limit_s(self, file_step: FileStep) -> float:
        return self.params.timeout_s if file_step.time_limit is None else parse_duration(file_step.time_limit, "time-limit")

    # -- the receipt -------------------------------------------------------------------------------

    def receipt(self, run: Run) -> Facts:
        return {"file": self.state.file, "values": self.params.values, "steps": list(run.progress.done)}

    def receipt_lines(self, data: Mapping[str, Any]) -> list[str]:
        file = data["file"]
        return [
            f"{file['name']} is done on cluster {data['cluster']}: {counted(len(data['steps']), 'step')}.",
            f"  file:      {file['path']}, sha256 {file['sha256'][:16]}…",
        ]


def _may_stop_node(file_step: FileStep) -> bool:
    if file_step.do == "manual":
        return file_step.until == "down"
    return file_step.do in {"restart", "command"}


def _step_name(number: int, action: str, node: int) -> str:
    return f"{number}-{action}" if node == NO_NODE else f"{number}-{action}-{node}"


def _node_in_step_name(name: str) -> int | None:
    """Return the node of a step such as `2-restart-3`, or None for a step such as `1-wait`."""
    last_word = name.rpartition("-")[2]
    return int(last_word) if last_word.isdecimal() else None


def _check_command(template: str, values: Mapping[str, object], cluster: str, where: str) -> None:
    """Check that a command can be filled in safely, and that its program exists."""
    if "{cluster}" in template:
        check_harmless(cluster, "the cluster's name", where)
    program = _words(template, values, where)[0]
    check_program(program, where)


def _sentence(file_step: FileStep, nodes: Sequence[int], values: Mapping[str, object]) -> str:
    """Return the line of the plan that describes a step of the file."""
    label = f"{file_step.name}: " if file_step.name else ""
    on_nodes = _on_nodes(file_step, nodes)
    match file_step.do:
        case "command":
            command = (file_step.run or "").format_map(values)
            caveat = "" if file_step.undo else " (cannot be rolled back)"
            return f"{label}run {command}{on_nodes}{caveat}"
        case "manual":
            instruction = (file_step.say or "").format_map(values)
            return f"{label}ask a person: {instruction}{on_nodes}, and wait until {_until_clause(file_step)}"
        case "wait":
            return f"{label}wait until {_until_clause(file_step)}"
        case "purge-log":
            upto = str(file_step.upto).format_map(values)
            return f"{label}purge-log up to {upto}{on_nodes}, after a snapshot if that needs one"
        case _:
            return f"{label}{file_step.do}{on_nodes}"


def _on_nodes(file_step: FileStep, nodes: Sequence[int]) -> str:
    if nodes:
        return f" on {node_list(nodes)}"
    if file_step.nodes is not None:  # such as `learners` in a cluster without any
        return " on no node"
    return ""


def _until_holds(run: Run, file_step: FileStep, node: int) -> bool:
    """Return whether the `until` of a manual step holds."""
    match file_step.until:
        case "up":
            return is_up(run.client, node)
        case "down":
            return not is_up(run.client, node)
        case "leader":
            return run.client.observe().leader is not None
        case _:
            problems = not_healthy(run.client.observe())
            return not problems


def _words(template: str, values: Mapping[str, object], where: str) -> list[str]:
    return fill_parameters(shlex.split(template), values, where)


def _until_clause(file_step: FileStep) -> str:
    """Return the `until` of a step as a clause."""
    of_cluster = {"leader": "there is a leader", "healthy": "the cluster is healthy"}
    return of_cluster.get(file_step.until or "", f"the node is {file_step.until}")
