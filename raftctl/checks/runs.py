"""Tells the planned effects of a runbook from faults, so that `doctor` advises no fix for a step in progress."""

from __future__ import annotations

import itertools
import shlex
from collections.abc import Sequence
from typing import Final

import msgspec

from raft_engine.common.alarm_codes import STEP_ALARMS
from raft_engine.common.run_record import CLOCK_SKEW_S, LOCK_KEY, TTL_S, RunSummary
from raftctl.advice import Advice, Command, Hint
from raftctl.checks.diagnosis import Diagnosis, DoctorInput, Severity
from raftctl.cluster import pods
from raftctl.cluster.models import Alarm, NodeStatus
from raftctl.cluster.observation import Absence, Observation
from raftctl.command_table import COMMANDS
from raftctl.text import human_seconds, node_list, printable

_OF_ITS_NODES: Final = frozenset(
    {"answers", "engine", "life", "links", "recovering", "lag", "needs-snapshot", "applying", "armed", "timers"}
    | {"strangers", "members"}
)
"""Rules of `doctor` that the steps of a run break for a while on the nodes that the run works on."""
_OF_THE_CLUSTER: Final = frozenset({"tolerance", "config-settled", "term-churn", "odd-voters", "stale-leader"})
"""Rules of `doctor` about the whole cluster that the steps of a run break for a while."""
_FINISHED_ALONE: Final = frozenset({"rejoin-node", "rolling-restart", "drain"})
"""The commands whose interrupted runs `doctor --fix` may finish without a person."""
_RULE: Final = "unfinished-runs"
_LOCK_S_MAX: Final = TTL_S + 2 * CLOCK_SKEW_S
"""The longest time that a lock can have left.

One clock skew is added to every lock. The second skew is the difference between the lock's writer and its
reader.
"""


def command_of(recorded: str) -> Command | str:
    """Decode the command that the cluster's lock names for finishing its run.

    The lock holds a command line for a shell. The line is returned as text if it is not a raftctl command, or
    if an earlier version has appended the words "with the same --set" to the command.
    """
    text = printable(recorded)
    try:
        program, *words = shlex.split(text)
    except ValueError:
        return text
    name_length = _name_length(words)
    if program != "raftctl" or name_length is None or words[-1] == "--set":
        return text
    arguments, options = _arguments_and_options(words[name_length:])
    return Command(" ".join(words[:name_length]), *arguments, **options).taking_over()


def _name_length(words: Sequence[str]) -> int | None:
    """Return how many words name the command: two, as in `cluster apply`, or one. Return None for an unknown command."""
    for count in (2, 1):
        if " ".join(words[:count]) in COMMANDS:
            return count
    return None


def _arguments_and_options(words: Sequence[str]) -> tuple[list[object], dict[str, object]]:
    """Split the words after a command's name. An option takes the next word, and is a flag if it has no value."""
    arguments: list[object] = []
    values: dict[str, list[str]] = {}
    for before, word in itertools.pairwise(["", *words]):
        if word.startswith("--"):
            values.setdefault(word[2:], [])
        elif before.startswith("--"):
            values[before[2:]].append(word)
        else:
            is_number = word.isascii() and word.isdecimal() and len(word) < 20
            arguments.append(int(word) if is_number else word)
    return arguments, {name: _option_value(given) for name, given in values.items()}


def _option_value(given: list[str]) -> object:
    if not given:
        return True
    return given[0] if len(given) == 1 else given


def finishes_alone(command: Command) -> bool:
    """Return whether `doctor --fix` may finish a run of this command.

    Such a command changes no members, restores nothing, runs no runbook file, and asks no person.
    """
    given = {name for name, value in command.options.items() if value}
    is_plain = given <= {"blank", "only", "driver"}
    return command.path in _FINISHED_ALONE and is_plain and command.options.get("driver") not in ("manual", "kubeadm")


def run_line(run: RunSummary, observed: Observation) -> str:
    """Return one line that describes the run, and each of the run's nodes that is not up."""
    away = [f"node {node} {why}" for node in run.nodes if (why := _absence(observed, node)) is not None]
    return "; ".join([run.text, *away])


def _absence(observed: Observation, node: int) -> Absence | None:
    status = observed.status(node)
    if status is not None and status.recovering is not None and not status.stopped:
        return Absence.RECOVERING
    return observed.absences.get(node)


def is_planned(run: RunSummary | None, status: NodeStatus, alarm: Alarm) -> bool:
    """Return whether an alarm is the expected effect of a step in progress."""
    if run is None or not run.running:
        return False
    return alarm.code in STEP_ALARMS and (alarm.node or status.node_id) in run.nodes


def with_run(facts: DoctorInput, found: Sequence[Diagnosis]) -> list[Diagnosis]:
    """Return the findings, with one finding about the run in place of the findings that the run's steps cause."""
    run = facts.run
    if run is None:
        return list(found)
    caused_by_run = [one for one in found if _is_about(run, one) or _is_caused_by_step(facts, run, one)]
    others = [one for one in found if one not in caused_by_run]
    if not _is_interrupted(facts, run):
        # No fix is automatic, as the run may need the cluster as it is.
        by_hand = [msgspec.structs.replace(one, fix=one.advice.with_commands(Command.by_hand)) for one in others]
        return [_in_progress(run, run_line(run, facts.now), facts.lock_left_s), *by_hand]
    interrupted = _interrupted(facts, run, caused_by_run)
    return [*others, interrupted] if _needs_quorum_first(facts, run) else [interrupted, *others]


def _is_about(run: RunSummary, one: Diagnosis) -> bool:
    return one.rule == _RULE and one.about == run.id


def _is_interrupted(facts: DoctorInput, run: RunSummary) -> bool:
    """Return whether the run's process is gone. This machine's journal shows that before the run's lock expires."""
    return not run.running or run.id in facts.unfinished_runs


def _needs_quorum_first(facts: DoctorInput, run: RunSummary) -> bool:
    """Return whether the run cannot be finished yet.

    Without its journal and without a quorum, a run can be taken over only if the run alone caused the loss of the quorum.
    """
    has_journal = bool(facts.unfinished_runs.get(run.id))
    return not has_journal and facts.now.quorum.is_lost and not _only_its_nodes_are_absent(facts.now, run)


def _interrupted(facts: DoctorInput, run: RunSummary, caused_by_run: Sequence[Diagnosis]) -> Diagnosis:
    """Return the finding about an interrupted run, which replaces the findings `caused_by_run`."""
    is_harmful = any(one.severity is Severity.BAD for one in caused_by_run)
    unanswered = [one.node for one in caused_by_run if one.rule == "answers"]
    silent = [node for node in unanswered if node is not None and node in run.nodes]

    from_journal = facts.unfinished_runs.get(run.id)
    fix = from_journal or Advice(_to_take_over(run))
    if _needs_quorum_first(facts, run):
        fix = fix.under("once there is a quorum")
    elif silent:
        fix = Advice(fix, _to_start_first(facts.now, silent))
    elif not (from_journal or is_harmful or facts.now.is_etcd):
        fix = Advice(fix, "if that is refused or no longer wanted, abandon the run", Command("kv delete", LOCK_KEY.decode()))

    evidence = run_line(run, facts.now)
    if run.running:
        evidence += "; the process that ran it has exited"
    return Diagnosis(Severity.BAD if is_harmful else Severity.WARN, evidence, fix, rule=_RULE)


def _only_its_nodes_are_absent(observed: Observation, run: RunSummary) -> bool:
    return all(node in run.nodes for node in observed.absences)


def _to_start_first(observed: Observation, silent: Sequence[int]) -> Advice:
    start = f"start {node_list(silent)} first, unless the run's driver can do that"
    if observed.is_etcd:
        return Advice(start)
    if observed.is_in_pods:
        return Advice(start, f"if its volume is lost, give it an empty one ({pods.REBUILD})")
    return Advice(start, "if its machine is gone for good, start the node empty on a new machine")


def _to_take_over(run: RunSummary) -> Command | str:
    command = command_of(run.command)
    return command.automatic() if isinstance(command, Command) and finishes_alone(command) else command


def _in_progress(run: RunSummary, line: str, left_s: float | None) -> Diagnosis:
    """Return the finding about a run whose lock lasts another `left_s`."""
    if left_s is not None and left_s > _LOCK_S_MAX:
        evidence = f"{line}; its lock was written with a wrong clock, and expires only in {human_seconds(left_s)}"
        command = command_of(run.command)
        if isinstance(command, Command):
            forced: Hint = command.with_options(override="no-lock")
        else:
            forced = f"{command} --override no-lock"
        fix = Advice("wait for the run", "only if its process is gone", forced)
        return Diagnosis(Severity.WARN, evidence, fix, rule=_RULE)
    when = "when its lock expires" if left_s is None else f"within about {TTL_S / 60:g} minutes"
    evidence = f"{line}; there is nothing to do (if the run was killed, doctor reports that {when})"
    return Diagnosis(Severity.INFO, evidence, rule=_RULE)


def _is_caused_by_step(facts: DoctorInput, run: RunSummary, one: Diagnosis) -> bool:
    """Return whether a step of the run explains a finding.

    A finding about the whole cluster is explained if no node outside the run is absent. A finding about a node is
    explained if the run works on that node, its engine has not failed, and steps are known to cause such findings.
    """
    if _is_interrupted(facts, run) and one.rule in {"links", "life"}:
        return False  # no step leaves such a problem behind, and the run may be stuck until the problem is fixed
    if one.rule in _OF_THE_CLUSTER:
        return _only_its_nodes_are_absent(facts.now, run)
    not_started = [node.node_id for node in facts.now.nodes if node.error and node.error.code == "not_started"]
    if one.node in not_started:
        # An etcd member that the run has just added has no name yet, so its number is not among `run.nodes`.
        # Its silence is expected until it is started.
        return one.rule == "answers"
    status = facts.now.status(one.node or 0)
    has_failed = status is not None and status.fatal is not None
    if one.node not in run.nodes or has_failed:
        return False
    return one.rule in _OF_ITS_NODES or (one.rule == "alarms" and one.about in STEP_ALARMS)
