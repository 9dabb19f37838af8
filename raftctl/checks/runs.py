"""Tells the planned effects of a runbook from faults, so that `doctor` advises no fix for a step in progress.

There are two records of a run:

- The cluster's lock (`facts.run`) is visible from every machine. If the run's process is killed, the run still
  counts as `running` until the lock expires.
- The journal is only on the machine that began the run. `facts.unfinished_runs` has the interrupted runs of this
  machine by id, each with the advice for finishing it.

Without the journal, an interrupted run is *taken over*: the command that the lock names is run again.
"""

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

_NODE_RULES_THAT_STEPS_BREAK: Final = frozenset(
    {"answers", "engine", "life", "links", "recovering", "lag", "needs-snapshot", "applying", "armed", "timers"}
    | {"strangers", "members"}
)
"""Rules of `doctor` that the steps of a run break for a while on the nodes that the run works on.

`life` checks a node's incarnation, `armed` its permission to return with less data, and `strangers` finds non-members.
"""
_CLUSTER_RULES_THAT_STEPS_BREAK: Final = frozenset(
    {"tolerance", "config-settled", "term-churn", "odd-voters", "stale-leader"}
)
"""Rules of `doctor` about the whole cluster that the steps of a run break for a while."""
_UNATTENDED_COMMANDS: Final = frozenset({"rejoin-node", "rolling-restart", "drain"})
"""The commands whose interrupted runs `doctor --fix` may finish without a person."""
_UNATTENDED_OPTIONS: Final = frozenset({"blank", "only", "driver"})
"""The options that such a run may have."""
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
    if program != "raftctl" or name_length is None:
        return text
    if words[-1] == "--set":  # the line ends with "with the same --set"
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
    """Split the words after a command's name. An option takes the next word, and is a flag if it has no value.

    For example, `3 --blank --driver local` gives `[3]` and `{"blank": True, "driver": "local"}`.
    """
    arguments: list[object] = []
    values_by_option: dict[str, list[str]] = {}
    for previous, word in itertools.pairwise(["", *words]):
        if word.startswith("--"):
            values_by_option.setdefault(word.removeprefix("--"), [])
        elif previous.startswith("--"):
            values_by_option[previous.removeprefix("--")].append(word)
        else:
            is_number = word.isascii() and word.isdecimal() and len(word) < 20  # 19 digits always fit into 64 bits
            arguments.append(int(word) if is_number else word)
    return arguments, {name: _option_value(values) for name, values in values_by_option.items()}


def _option_value(given: list[str]) -> object:
    """Return True for a flag, the value of an option that was given once, or the list of a repeated option's values."""
    if not given:
        return True
    return given[0] if len(given) == 1 else given


def finishes_alone(command: Command) -> bool:
    """Return whether `doctor --fix` may finish a run of this command without a person.

    Such a command changes no members, restores nothing, runs no runbook file, and asks no person.
    """
    given = {name for name, value in command.options.items() if value}
    has_only_plain_options = given <= _UNATTENDED_OPTIONS
    needs_person = command.options.get("driver") in ("manual", "kubeadm")
    return command.path in _UNATTENDED_COMMANDS and has_only_plain_options and not needs_person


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
    affected_node = alarm.node or status.node_id
    return alarm.code in STEP_ALARMS and affected_node in run.nodes


def with_run(facts: DoctorInput, found: Sequence[Diagnosis]) -> list[Diagnosis]:
    """Return the findings, with one finding about the run in place of the findings that the run's steps cause."""
    run = facts.run
    if run is None:
        return list(found)
    caused_by_run = [one for one in found if _is_about(run, one) or _is_caused_by_step(facts, run, one)]
    others = [one for one in found if one not in caused_by_run]
    if not _is_interrupted(facts, run):
        # The run may need the cluster as it is. So mark each fix as manual, which keeps `doctor --fix` from running it.
        by_hand = [msgspec.structs.replace(one, fix=one.advice.with_commands(Command.by_hand)) for one in others]
        return [_in_progress(run, run_line(run, facts.now), facts.lock_left_s), *by_hand]
    interrupted = _interrupted(facts, run, caused_by_run)
    if _needs_quorum_first(facts, run):
        return [*others, interrupted]  # the quorum must be repaired first, so the other findings come first
    return [interrupted, *others]


def _is_about(run: RunSummary, one: Diagnosis) -> bool:
    return one.rule == _RULE and one.about == run.id


def _is_interrupted(facts: DoctorInput, run: RunSummary) -> bool:
    """Return whether the run's process is gone. This machine's journal shows that before the run's lock expires."""
    return not run.running or run.id in facts.unfinished_runs


def _needs_quorum_first(facts: DoctorInput, run: RunSummary) -> bool:
    """Return whether the quorum must be repaired before the run can be finished."""
    has_journal = bool(facts.unfinished_runs.get(run.id))
    if has_journal or not facts.now.quorum.is_lost:
        return False
    # The run has to be taken over. Without a quorum, that is possible only if the run itself explains the loss.
    run_explains_loss = facts.now.lacks_only(run.nodes)
    return not run_explains_loss


def _interrupted(facts: DoctorInput, run: RunSummary, caused_by_run: Sequence[Diagnosis]) -> Diagnosis:
    """Return the finding about an interrupted run, which replaces the findings `caused_by_run`."""
    is_harmful = any(one.severity is Severity.BAD for one in caused_by_run)
    unanswered = [one.node for one in caused_by_run if one.rule == "answers"]
    silent = [node for node in unanswered if node is not None and node in run.nodes]
    fix = _to_finish(facts, run, silent, is_harmful=is_harmful)
    evidence = run_line(run, facts.now)
    if run.running:  # the cluster still reports the run as in progress, but this machine's journal knows better
        evidence += "; the process that ran it has exited"
    return Diagnosis(Severity.BAD if is_harmful else Severity.WARN, evidence, fix, rule=_RULE)


def _to_finish(facts: DoctorInput, run: RunSummary, silent: Sequence[int], *, is_harmful: bool) -> Advice:
    """Return how to finish an interrupted run: from its journal if this machine has it, and otherwise by taking it over.

    Args:
        silent: The nodes of the run that do not answer.
        is_harmful: The run has left a serious fault behind, so abandoning it is not suggested.
    """
    if from_journal := facts.unfinished_runs.get(run.id):
        return Advice(from_journal, _to_start_first(facts.now, silent)) if silent else from_journal
    take_over = Advice(_to_take_over(run))
    if _needs_quorum_first(facts, run):
        return take_over.under("once there is a quorum")
    if silent:
        return Advice(take_over, _to_start_first(facts.now, silent))
    if is_harmful or facts.now.is_etcd:
        return take_over
    abandon = Command("kv delete", LOCK_KEY.decode())
    return Advice(take_over, "if that is refused or no longer wanted, abandon the run", abandon)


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
        fix = Advice("wait for the run", "only if its process is gone", _to_override_lock(run))
        return Diagnosis(Severity.WARN, evidence, fix, rule=_RULE)
    when = "when its lock expires" if left_s is None else f"within about {TTL_S / 60:g} minutes"
    evidence = f"{line}; there is nothing to do (if the run was killed, doctor reports that {when})"
    return Diagnosis(Severity.INFO, evidence, rule=_RULE)


def _to_override_lock(run: RunSummary) -> Hint:
    command = command_of(run.command)
    if isinstance(command, Command):
        return command.with_options(override="no-lock")
    return f"{command} --override no-lock"


def _is_caused_by_step(facts: DoctorInput, run: RunSummary, diagnosis: Diagnosis) -> bool:
    """Return whether a step of the run explains a finding."""
    if _is_interrupted(facts, run) and diagnosis.rule in {"links", "life"}:
        return False  # no step leaves such a problem behind, and the run may be stuck until the problem is fixed
    if diagnosis.rule in _CLUSTER_RULES_THAT_STEPS_BREAK:
        return facts.now.lacks_only(run.nodes)
    return _explains_node_finding(facts.now, run, diagnosis)


def _explains_node_finding(observed: Observation, run: RunSummary, diagnosis: Diagnosis) -> bool:
    """Return whether the run works on the node of a finding, and steps are known to cause such findings."""
    not_started = [node.node_id for node in observed.nodes if node.error and node.error.code == "not_started"]
    if diagnosis.node in not_started:
        # An etcd member that the run has just added has no name yet, so its number is not among `run.nodes`.
        # Its silence is expected until it is started.
        return diagnosis.rule == "answers"
    if diagnosis.node is None or diagnosis.node not in run.nodes:
        return False
    status = observed.status(diagnosis.node)
    if status is not None and status.fatal is not None:
        return False  # a step stops an engine, but does not make it fail
    if diagnosis.rule == "alarms":
        return diagnosis.about in STEP_ALARMS
    return diagnosis.rule in _NODE_RULES_THAT_STEPS_BREAK
