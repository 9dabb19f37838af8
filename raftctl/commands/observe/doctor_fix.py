"""doctor --fix: carries out the fixes that are safe without a person.

The module implements no fix itself. It runs a loop: diagnose, run the first command that a rule has marked as
automatic as if the command had been typed, and diagnose again. So each fix has the plan, the rules, the
confirmation, the lock and the journal of its command. This module adds only the reasons to stop, which concern
the cluster as a whole or the cluster's past. No fix is tried twice in one call. An unreachable node is left
alone, because its state is unknown.

Source: docs/repairs.md.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final, NamedTuple

import msgspec

from raftctl.advice import Advice, Command, Labelled
from raftctl.checks.diagnosis import Diagnosis, DoctorInput, Severity
from raftctl.checks.doctor import Report, examine, exit_code, title_of
from raftctl.checks.recovery_advice import has_lost_vote, has_quorum_without
from raftctl.cluster.observation import Observation
from raftctl.deadline import Deadline
from raftctl.errors import CtlError, ExitCode
from raftctl.output.prompt import Tier
from raftctl.output.render import Part
from raftctl.output.tables import Tone
from raftctl.runbook.past_runs import why_too_soon
from raftctl.session import Session
from raftctl.text import printable
lazy from raftctl.runbook.etcd import driver, machine

_SETTLE_S: Final = 10.0
"""How long to wait after a fix or a restart, until the leader reaches the node again and the node's alarms end."""
_REASON_MAX: Final = 300


class Fix(msgspec.Struct, kw_only=True):
    """One command, and the finding that the command fixes.

    Attributes:
        exit_code: The exit code of the command; None in a dry run.
        error: The message of the command's error.
        run: The id of the run, if the command is a runbook.
        changed: False if the command failed before it sent a change.
    """

    rule: str
    node: int | None
    evidence: str
    command: Command
    exit_code: int | None = None
    error: str | None = None
    run: str | None = None
    changed: bool = True


class Healing(NamedTuple):
    """The last diagnosis, the fixes before that diagnosis, and the reasons why any automatic fix was not carried out."""

    facts: DoctorInput
    report: Report
    fixes: list[Fix]
    stopped: list[str]

    @property
    def changed(self) -> bool:
        """Whether a fix has changed something, or would in a dry run."""
        return any(fix.changed for fix in self.fixes)

    @property
    def has_failed(self) -> bool:
        """Whether the command of a fix has ended with a nonzero exit code."""
        return any(fix.exit_code for fix in self.fixes)


class _Round(NamedTuple):
    """One diagnosis, the fixes that may run after it, and the reasons why other fixes may not run."""

    facts: DoctorInput
    report: Report
    due: list[Fix]
    why_not_fixed: list[str]


def heal(session: Session, gather: Callable[[bool], DoctorInput]) -> Healing:
    """Fix problems until no problem with an automatic fix is left. A dry run only lists the fixes.

    A restart or a successful fix may cause problems that go away by themselves, so each gets time to settle.

    Args:
        gather: Examines the cluster. The argument says whether to poll twice. Only rules without an automatic
            fix need two polls.

    Raises:
        CtlError: The operator has interrupted a fix.
    """
    fixes: list[Fix] = []  # the fixes tried so far, which `diagnose` does not offer again

    def diagnose(*, polls_twice: bool = True) -> _Round:
        session.deadline.restart()  # each diagnosis gets the whole `--timeout`
        facts = gather(polls_twice)
        report = examine(facts)
        due, why_not_fixed = _due(session, facts.now, report, fixes)
        return _Round(facts, report, due, why_not_fixed)

    if session.flags.dry_run:
        only_round = diagnose()
        return _healing(only_round, only_round.due)

    # One poll is enough to find a fix. If it finds none, diagnose again, because the final report needs two polls.
    before_fixes = diagnose(polls_twice=False)
    latest = before_fixes if before_fixes.due else diagnose()

    def wait_to_settle(current: _Round, limit: Deadline) -> _Round:
        """Pause and diagnose again, for as long as waiting may help. Return the last diagnosis."""
        while _is_worth_waiting(current, before_fixes, fixes) and limit.again():
            current = diagnose()
        return current

    if _may_be_due_to_restart(latest):
        latest = wait_to_settle(latest, Deadline(_SETTLE_S))
    while latest.due:
        fix = _carry_out(session, latest.due[0], session.cluster_name(latest.facts.now))
        fixes.append(fix)
        time_to_settle = Deadline(_SETTLE_S)  # the next diagnosis counts towards this time
        latest = diagnose()
        if fix.error is None:
            latest = wait_to_settle(latest, time_to_settle)
    return _healing(latest, fixes)


def _healing(last_round: _Round, fixes: list[Fix]) -> Healing:
    distinct_reasons = list(dict.fromkeys(last_round.why_not_fixed))
    return Healing(last_round.facts, last_round.report, fixes, distinct_reasons)


# -- whether to wait ---------------------------------------------------------------------------------


def _is_worth_waiting(latest: _Round, before_fixes: _Round, fixes: list[Fix]) -> bool:
    """Return whether no fix is due, and a problem of the latest diagnosis may end by itself."""
    if latest.due:
        return False
    return _may_be_due_to_restart(latest) or _may_be_after_effect(latest.report, before_fixes.report, fixes)


def _may_be_due_to_restart(latest: _Round) -> bool:
    """Return whether a diagnosis has found problems while a node may have been restarting."""
    return _is_changing(latest.facts) and exit_code(latest.facts, latest.report) is not ExitCode.DONE


def _may_be_after_effect(report: Report, first_report: Report, fixes: list[Fix]) -> bool:
    """Return whether a problem is new since the first diagnosis, or concerns a node that was just fixed."""
    problems = _problems(report)
    fixed_nodes = {fix.node for fix in fixes}
    new_problems = problems - _problems(first_report)
    concerns_fixed_node = any(node in fixed_nodes for _rule, node in problems)
    return bool(new_problems) or concerns_fixed_node


def _problems(report: Report) -> set[tuple[str, int | None]]:
    """Return the rule and the node of each finding that is more than information."""
    return {(one.rule, one.node) for one in report.found if one.severity is not Severity.INFO}


def _is_changing(facts: DoctorInput) -> bool:
    """Return whether the cluster may have changed during a diagnosis.

    The signs are a running runbook, two polls that differ in who answered or who leads, and a broken link.
    """
    if facts.run is not None and facts.run.running:
        return True
    leaders_before = {(one.node_id, one.leader) for one in facts.before.statuses}
    leaders_now = {(one.node_id, one.leader) for one in facts.now.statuses}
    return leaders_before != leaders_now or bool(facts.broken_links)


# -- what to fix -------------------------------------------------------------------------------------


def _due(session: Session, observed: Observation, report: Report, done: list[Fix]) -> tuple[list[Fix], list[str]]:
    """Return the fixes that may run now, the worst finding first, and the reasons why other fixes may not run.

    All fixing stops if the cluster has no quorum, or if a finding was given up because its fix failed or did not help.
    A rebuild that is left to a person is only skipped, and the next fix may run.

    Only a dry run gets more than one fix, because a real run diagnoses the cluster again after each fix.
    """
    candidates, reasons_to_stop = _untried_commands(report, done)
    if candidates and (observed.leader is None or not observed.quorum.reached):
        reasons_to_stop.append("the cluster has no quorum, and restoring it is never automatic")
    if reasons_to_stop:
        return [], reasons_to_stop

    due = []
    reasons_to_skip = []
    for command, one in candidates.items():
        if why := _why_no_rebuild(session, observed, command):
            reasons_to_skip.append(why)
            continue
        due.append(Fix(rule=one.rule, node=one.node, evidence=one.evidence, command=command))
        if not session.flags.dry_run:
            break
    return due, reasons_to_skip


def _untried_commands(report: Report, done: list[Fix]) -> tuple[dict[Command, Diagnosis], list[str]]:
    """Return the automatic commands that were not tried, each with its finding, and why any finding was given up."""
    candidates: dict[Command, Diagnosis] = {}
    reasons_to_stop: list[str] = []
    tried = {fix.command for fix in done}
    for one in report.found:
        automatic = [command for command in one.advice.commands if command.is_automatic]
        if why := _why_given_up(one, automatic, done):
            reasons_to_stop.append(why)
            continue
        for command in automatic:
            if command not in tried:
                candidates.setdefault(command, one)
    return candidates, reasons_to_stop


def _why_given_up(diagnosis: Diagnosis, automatic: list[Command], done: list[Fix]) -> str:
    """Return why no more of a finding's `automatic` commands are tried, or "" if they may be."""
    tried = [fix for fix in done if fix.command in automatic]
    for fix in tried:
        if fix.error is not None:
            return f"the fix for {_named(diagnosis)} failed: {fix.error}"
    if automatic and len(tried) == len(automatic):
        return f"the fix for {_named(diagnosis)} ran, but the problem is still there"
    return ""


def _why_no_rebuild(session: Session, observed: Observation, command: Command) -> str:
    """Return why a command that rebuilds a node is left to a person.

    The text is empty if the command may run, or if the command rebuilds no node.
    """
    if command.path != "rejoin-node" or command.takes_over_run:
        return ""
    node = command.arguments[0]
    if not isinstance(node, int):
        return ""
    if _needs_operator(session, observed, node):
        return f"the driver of node {node} cannot work without an operator"
    if not has_quorum_without(observed, node):
        return f"node {node} is not rebuilt, because the other voters are too few to accept writes meanwhile"
    return why_too_soon(session, observed, node)


def _needs_operator(session: Session, observed: Observation, node: int) -> bool:
    """Return whether a person would have to act during the rebuild of a node."""
    if not observed.is_etcd:
        return session.settings.node(node).driver == "manual" and not has_lost_vote(observed, node)

    try:
        driver_name = driver.member_driver(session, node, None, wipes=True)
        located = machine.locate(session, machine.EtcdState(), node, driver_name, session.etcd.location_of(node))
    except CtlError:
        return False  # the plan of the rebuild reports the same error
    return located.needs_person


# -- running and showing a fix -----------------------------------------------------------------------


def _carry_out(session: Session, fix: Fix, cluster: str) -> Fix:
    """Run the command of a fix, and return the fix with its outcome. The audit logs get the finding as the reason."""
    problem = f"{_named(fix)}: {fix.evidence}"
    session.output.note(session.output.tone(printable(f"Fixing {problem}"), Tone.STRONG))
    session.output.note(Labelled("  with: ", fix.command))
    reason = _audit_reason(session.flags.reason, problem)
    nested, error = session.run_nested(fix.command, session.flags.but(reason=reason, is_fix=True))
    session.output.acted |= nested.output.acted
    run = nested.changes.run or None
    if error is None:
        ended = msgspec.structs.replace(fix, run=run, exit_code=int(nested.exit_code))
    elif error.exit_code is ExitCode.INTERRUPTED:
        raise error
    else:
        ended = msgspec.structs.replace(
            fix, run=run, exit_code=int(error.exit_code), error=error.message, changed=nested.output.acted
        )
        if error.code == "confirmation_needed" and not session.output.second_try:
            # A later fix may be severe even if this one is not.
            session.add_second_try("to confirm the fixes", Tier.SEVERE, cluster)
        if session.output.for_people:
            nested.show_error(error)
    session.output.note("")
    return ended


def _audit_reason(typed_reason: str | None, problem: str) -> str:
    """Return the reason for a fix in the audit logs: the text of `--reason`, if there is one, and the finding."""
    reason = f"doctor --fix: {problem}"
    if typed_reason:
        reason = f"{typed_reason}; {reason}"
    return printable(reason[:_REASON_MAX])


def _named(one: Diagnosis | Fix) -> str:
    return title_of(one.rule) + ("" if one.node is None else f" of node {one.node}")


def _label_of(fix: Fix) -> str:
    if fix.exit_code is None:
        return "would run: "
    if fix.exit_code == ExitCode.DONE:
        return "ran: "
    return f"ran, with exit code {fix.exit_code}: "


def healing_view(session: Session, healing: Healing) -> list[Part]:
    """Return what was fixed, or would be, and what is left for a person."""
    lines: list[Part] = [Labelled(_label_of(fix), Advice(fix.command)) for fix in healing.fixes]
    lines += [printable(f"Stopped: {why}.") for why in healing.stopped]
    planned = {fix.command for fix in healing.fixes if fix.exit_code is None}
    problems = [one for one in healing.report.found if one.severity is not Severity.INFO]
    unfixed = [one for one in problems if planned.isdisjoint(one.advice.commands)]
    if unfixed:
        names = dict.fromkeys(_named(one) for one in unfixed)
        lines.append(printable(f"Left for you: {', '.join(names)}."))
    elif not healing.fixes and exit_code(healing.facts, healing.report) is ExitCode.DONE:
        lines.append("Nothing needs a fix.")
    if session.flags.dry_run:
        lines.append("Nothing was done: --dry-run.")
    return lines
