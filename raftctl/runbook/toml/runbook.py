"""Runs a runbook from a TOML file: each step on each of its nodes, with journal, rollback and receipt.

The nodes of each step are fixed when the plan is made. The journal contains the file, so a run can
be resumed on any machine, even if the file has changed.

In the code, an *entry* is a step as the file has it. It becomes one `Step` of the run for each of its nodes.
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
from raftctl.advice import Command, Placeholder
from raftctl.checks.findings import Finding, LockHolder, Verdict, enforce
from raftctl.checks.member_rules import config_settled, no_lock, one_leader
from raftctl.checks.trigger_rules import ended_drains
from raftctl.cluster.observation import Observation
from raftctl.config.durations import parse_duration
from raftctl.errors import CtlError
from raftctl.output.prompt import Tier
from raftctl.runbook.builtin.drain import drain, set_campaigns, undrain
from raftctl.runbook.builtin.rolling_restart import NO_NODE, RestartParams, RestartState, RollingRestart
from raftctl.runbook.drivers.command import run_words
from raftctl.runbook.drivers.interface import is_up
from raftctl.runbook.drivers.selection import check_driver
from raftctl.runbook.framework import Plan, Rules, Run, Runbook, Step
from raftctl.runbook.shell_syntax import check_program
from raftctl.runbook.shell_values import check_harmless, fill_parameters
from raftctl.runbook.state import Facts
from raftctl.runbook.steps.goal import retry_on_leader_change
from raftctl.runbook.steps.node_outage import all_healthy, not_healthy, wait_until_healthy, why_gone
from raftctl.runbook.toml.format import RunbookFile, StepEntry, digest_of, entry_of, nodes_of, parse, place_of
from raftctl.session import Session
from raftctl.text import counted, human_seconds, node_list

_TIMEOUT_S: Final = 120.0
_MILD: Final = frozenset({"heartbeat", "snapshot", "wait"})
"""The actions that need no confirmation. All others are moderate."""


class FileParams(msgspec.Struct, frozen=True, kw_only=True):
    """The parameters of a runbook file.

    Attributes:
        text: The whole file.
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
    """

    file: dict[str, str] = msgspec.field(default={})
    nodes: list[list[int]] = msgspec.field(default=[])
    drained: list[int] = msgspec.field(default=[])


class FileRunbook(Runbook):
    """The runbook in a file."""

    name = "runbook"
    state: FileState

    def __init__(self, params: FileParams) -> None:
        self.params: FileParams = params
        self._file: RunbookFile = parse(params.text, params.where)
        self.command = Command("runbook run", params.where, set=[Placeholder(f"{name}=VALUE") for name in params.values])
        self.role = "admin" if any(self._needs_admin(entry) for entry in self._file.steps) else "operate"

    def _needs_admin(self, entry: StepEntry) -> bool:
        """Return whether an entry needs the role `admin`. A restart does so only if it may use the driver `http`."""
        if entry.do != "restart":
            return entry.do in {"purge-log", "drain", "undrain"}
        if entry.driver:
            return entry.driver.format_map(self._values(cluster="")) == "http"
        return "http" in self.params.drivers.values()

    @property
    def title(self) -> str:
        return f"runbook {self._file.name}"

    def broken_rules(self, observed: Observation, progress: RunProgress) -> Collection[str]:
        """Return the rule `all-healthy` if only the node of the last started step is away."""
        if not progress.begun:
            return ()
        node = progress.begun[-1].rpartition("-")[2]  # the name of a step ends with its node, if it has one
        if not node.isdecimal():
            return ()
        problems_of_others = not_healthy(observed, but=int(node))
        return () if problems_of_others else {"all-healthy"}

    # -- the plan ----------------------------------------------------------------------------------

    def plan(self, session: Session, observed: Observation, lock_holder: LockHolder | None) -> Plan:
        values = self._values(observed.cluster)
        nodes_of_entries = [
            nodes_of(entry, values, observed, self._place_of(number))
            for number, entry in enumerate(self._file.steps, start=1)
        ]
        entries = list(zip(self._file.steps, nodes_of_entries, strict=True))
        restarted = []
        for number, (entry, nodes) in enumerate(entries, start=1):
            self._check_entry(session, observed, entry, nodes, number)
            if entry.do == "restart":
                restarted += nodes
        return Plan(
            what=f"run {self._file.name} on cluster {observed.cluster}",
            findings=[
                one_leader(observed),
                config_settled(observed, None),
                all_healthy(observed, overridable=True),
                no_lock(observed, NO_NODE, lock_holder),
            ],
            steps=[_sentence(entry, nodes, values) for entry, nodes in entries],
            notes=ended_drains(observed, restarted),
            tier=Tier.MILD if all(entry.do in _MILD for entry in self._file.steps) else Tier.MODERATE,
            state=FileState(
                cluster=observed.cluster,
                file={"name": self._file.name, "path": self.params.where, "sha256": digest_of(self.params.text)},
                nodes=nodes_of_entries,
                drained=observed.drained,
                stops_writes=len(observed.membership.voters) < 3,
            ),
        )

    def _place_of(self, number: int, key: str = "") -> str:
        return place_of(self.params.text, self.params.where, number, key)

    def _check_entry(
        self, session: Session, observed: Observation, entry: StepEntry, nodes: Sequence[int], number: int
    ) -> None:
        """Check an entry with the actual values, so that it does not fail after earlier steps have changed nodes.

        Raises:
            CtlError: `config` if the entry is invalid. The message names the file and the line.
        """
        values = {**self._values(observed.cluster), "node": nodes[0] if nodes else ""}
        if entry.upto is not None:
            entry_of(entry, values, self._place_of(number, "upto"))  # raises if `upto` is not a log index
        for key, template in (("run", entry.run), ("undo", entry.undo)):
            if template:
                _check_command(template, values, observed.cluster, f"{self._place_of(number, key)}: {key}")
        learners = sorted({*nodes} & {*observed.membership.learners})
        if learners and entry.do in {"elect", "transfer-leader"}:
            raise CtlError("config", f"{self._place_of(number, 'nodes')}: node {learners[0]} is a learner, and cannot lead")
        if entry.do == "restart":
            self._check_drivers(session, observed.cluster, entry, nodes, number)

    def _check_drivers(self, session: Session, cluster: str, entry: StepEntry, nodes: Sequence[int], number: int) -> None:
        for node in nodes:
            try:
                check_driver(session, node, self._driver(entry, node, cluster))
            except CtlError as error:
                raise CtlError("config", f"{self._place_of(number, 'driver')}: {error.message}", hint=error.hint) from error

    def _driver(self, entry: StepEntry, node: int, cluster: str) -> str:
        if entry.driver:
            return entry.driver.format_map({**self._values(cluster), "node": node})
        return self.params.drivers.get(node, "http")

    def _values(self, cluster: str) -> dict[str, object]:
        """Return the values of the placeholders. `{node}` is kept as it is, because it differs for each node of a step."""
        return {"cluster": cluster, "node": "{node}", **self.params.values}

    def steps(self) -> Sequence[Step]:
        """Return one step for each node of each entry in the file, or one step for an entry without nodes."""
        steps: list[Step] = []
        for number, (entry, planned_nodes) in enumerate(zip(self._file.steps, self.state.nodes, strict=True), start=1):
            nodes = [NO_NODE] if entry.nodes is None else planned_nodes
            steps += [self._step(number, entry, node) for node in nodes]
        return steps or [Step(name="nothing", title="Nothing to do", do=lambda _run: "no step applies to any node")]

    def _step(self, number: int, entry: StepEntry, node: int) -> Step:
        name = f"{number}-{entry.do}"
        title = entry.name or entry.do
        if node:
            name += f"-{node}"
            title += f" (node {node})"
        restarts = entry.do == "restart"

        def try_tools(run: Run) -> None:
            if restarts:
                self._restart_step(entry, node).try_tools(run)

        return Step(
            name=name,
            title=title,
            do=partial(self._do, entry=entry, node=node, number=number),
            rules=self._rules_of(entry, node),
            try_tools=try_tools,
            undo=self._undo_of(entry, node),
            nodes=[node] if node else [],
            why_gone=partial(why_gone, node) if entry.do in {"drain", "restart"} else None,
            driver=self._driver(entry, node, self.state.cluster) if restarts else "",
            stops=restarts,
        )

    def _rules_of(self, entry: StepEntry, node: int) -> Rules | None:
        """Return the rules of a step that may stop its node.

        A restart is always refused if it would cost the quorum. But raftctl does not know what a command
        does, and a file may stop the cluster on purpose. So a command or a manual step only gets a warning,
        unless it is the first step of a resumed run. The cluster may then differ from what the author of the
        file had in mind, so the step is refused, which `--override` can change.
        """
        may_stop = entry.do in {"restart", "command"} or (entry.do == "manual" and entry.until == "down")
        if node == NO_NODE or not may_stop:
            return None

        def rules(run: Run, observed: Observation) -> list[Finding]:
            stays = self.state.quorum_stays(observed, node)
            if entry.do == "restart" or not stays.verdict.refuses:
                return [stays]
            verdict = Verdict.FAIL if run.is_resumed else Verdict.WARN
            return [msgspec.structs.replace(stays, verdict=verdict, overridable=True, hint="")]

        return rules

    def commands(self, cluster: str) -> list[str]:
        values = self._values(cluster)
        return [
            template.format_map(values) for entry in self._file.steps for template in (entry.run, entry.undo) if template
        ]

    # -- doing -------------------------------------------------------------------------------------

    def _do(self, run: Run, *, entry: StepEntry, node: int, number: int) -> str:
        match entry.do:
            case "wait":
                return self._wait(run, entry)
            case "command":
                return self._command(run, entry.run or "", entry, node)
            case "manual":
                return self._manual(run, entry, node)
            case "restart":
                return self._restart(run, entry, node)
            case "drain":
                return drain(run, node).summary
            case "undrain":
                return undrain(run, node)
            case _:
                return self._trigger(run, entry, node, number)

    def _trigger(self, run: Run, entry: StepEntry, node: int, number: int) -> str:
        """Run a trigger with its rules, and wait for its effect."""

        def send() -> Action:
            action = self._action(run, entry, node, number)
            enforce(action.findings, action.what)
            action.send()
            return action

        action = retry_on_leader_change(run, send)
        otherwise = f"the request to {action.what} was accepted, but its effect was not seen"
        return run.wait(lambda: action.seen(run.client.observe()), self._limit_s(entry), otherwise)

    def _action(self, run: Run, entry: StepEntry, node: int, number: int) -> Action:
        observed = run.session.observe()
        match entry.do:
            case "heartbeat":
                return triggers.heartbeat(run.session, observed)
            case "snapshot":
                return triggers.snapshot(run.session, observed, node)
            case "elect":
                return election.elect(run.session, observed, node, pre_vote=True)
            case "transfer-leader":
                return triggers.transfer_leader(run.session, observed, node)
            case _:
                upto = entry_of(entry, self._values(observed.cluster), f"step {number}")
                return purge.purge_log(run.session, observed, node, upto, strict=False)

    def _wait(self, run: Run, entry: StepEntry) -> str:
        limit_s = self._limit_s(entry)
        if entry.until == "healthy":
            wait_until_healthy(run, limit_s)
            return "every member is up and has caught up"
        leader = run.wait(lambda: run.client.observe().leader, limit_s, f"there is no leader after {human_seconds(limit_s)}")
        return f"node {leader.node_id} leads term {leader.term}"

    def _command(self, run: Run, template: str, entry: StepEntry, node: int) -> str:
        values = {**self._values(self.state.cluster), "node": node or ""}
        where = f"step {entry.name or entry.do}"
        run_words(_words(template, values, where), where, self._limit_s(entry), run.poll, run.quote)
        return "exit status 0"

    def _manual(self, run: Run, entry: StepEntry, node: int) -> str:
        values = {**self._values(self.state.cluster), "node": node or ""}
        instruction = (entry.say or "").format_map(values)
        limit_s = self._limit_s(entry)
        goal = _goal(entry)
        limit = human_seconds(limit_s)
        run.output.say(f"please {instruction}; waiting up to {limit} until {goal}")
        is_seen = partial(_is_goal_seen, run, entry, node)
        run.wait(is_seen, limit_s, f"this was not done within {limit}: {instruction}", guarded=entry.until == "down")
        return goal

    def _restart(self, run: Run, entry: StepEntry, node: int) -> str:
        step = self._restart_step(entry, node)
        step.precheck(run)
        return str(step.do(run))

    def _restart_step(self, entry: StepEntry, node: int) -> Step:
        driver = self._driver(entry, node, self.state.cluster)
        params = RestartParams(only=[node], drivers={node: driver}, timeout_s=self._limit_s(entry))
        restart = RollingRestart(params)
        restart.state = self.state
        return restart.step_of(node)

    def _undo_of(self, entry: StepEntry, node: int) -> Callable[[Run], object] | None:
        if entry.do == "command" and entry.undo:
            return partial(self._command, template=entry.undo, entry=entry, node=node)
        if entry.do == "drain":
            return partial(set_campaigns, node=node, campaigns=node not in self.state.drained)
        if entry.do == "restart":
            return self._restart_step(entry, node).undo
        return None

    def _limit_s(self, entry: StepEntry) -> float:
        return self.params.timeout_s if entry.time_limit is None else parse_duration(entry.time_limit, "time-limit")

    # -- the receipt -------------------------------------------------------------------------------

    def receipt(self, run: Run) -> Facts:
        return {"file": self.state.file, "values": self.params.values, "steps": list(run.progress.done)}

    def receipt_lines(self, data: Mapping[str, Any]) -> list[str]:
        file = data["file"]
        return [
            f"{file['name']} is done on cluster {data['cluster']}: {counted(len(data['steps']), 'step')}.",
            f"  file:      {file['path']}, sha256 {file['sha256'][:16]}…",
        ]


def _check_command(template: str, values: Mapping[str, object], cluster: str, where: str) -> None:
    """Check that a command can be filled in safely, and that its program exists."""
    if "{cluster}" in template:
        check_harmless(cluster, "the cluster's name", where)
    program = _words(template, values, where)[0]
    check_program(program, where)


def _sentence(entry: StepEntry, nodes: Sequence[int], values: Mapping[str, object]) -> str:
    """Return the line of the plan that describes an entry."""
    label = f"{entry.name}: " if entry.name else ""
    on_nodes = _on_nodes(entry, nodes)
    match entry.do:
        case "command":
            command = (entry.run or "").format_map(values)
            caveat = "" if entry.undo else " (cannot be rolled back)"
            return f"{label}run {command}{on_nodes}{caveat}"
        case "manual":
            instruction = (entry.say or "").format_map(values)
            return f"{label}ask a person: {instruction}{on_nodes}, and wait until {_goal(entry)}"
        case "wait":
            return f"{label}wait until {_goal(entry)}"
        case _:
            upto = f" up to {str(entry.upto).format_map(values)}" if entry.upto is not None else ""
            return f"{label}{entry.do}{upto}{on_nodes}"


def _on_nodes(entry: StepEntry, nodes: Sequence[int]) -> str:
    if nodes:
        return f" on {node_list(nodes)}"
    if entry.nodes is not None:  # such as `learners` in a cluster without any
        return " on no node"
    return ""


def _is_goal_seen(run: Run, entry: StepEntry, node: int) -> bool:
    """Return whether the `until` of a manual step holds."""
    match entry.until:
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


def _goal(entry: StepEntry) -> str:
    """Return the `until` of a step as a clause."""
    of_cluster = {"leader": "there is a leader", "healthy": "the cluster is healthy"}
    return of_cluster.get(entry.until or "", f"the node is {entry.until}")
