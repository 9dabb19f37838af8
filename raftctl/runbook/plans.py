"""The plan of a run that has begun, and how plans are shown."""

from __future__ import annotations

from collections.abc import Mapping, Sequence

import msgspec

from raft_engine.common.run_record import RunProgress
from raftctl.actions.perform import print_plans, show_rules
from raftctl.checks.findings import Finding
from raftctl.cluster.observation import Observation
from raftctl.errors import CtlError
from raftctl.output.prompt import Tier
from raftctl.output.tables import Tone
from raftctl.runbook.framework import Plan, Rules, Run, Runbook, Step
from raftctl.session import Session
from raftctl.text import printable


def steps_left(runbook: Runbook, progress: RunProgress, *, undo: bool) -> list[Step]:
    """Return the steps that a run has yet to do, or to undo, in that order."""
    steps = runbook.steps()
    if undo:
        return [step for step in reversed(steps) if step.name in progress.begun and step.undo is not None]
    return [step for step in steps if step.name not in progress.done]


def sentences(steps: Sequence[Step], *, undo: bool) -> list[str]:
    """Return steps as a plan lists them."""
    if undo:
        return [printable(f"roll back: {step.title}") for step in steps]
    return [printable(step.title[:1].lower() + step.title[1:]) for step in steps]


def rules_can_block_resume(run: Run, observed: Observation, step: Step) -> bool:
    """Return whether a failing rule of the run's next step should block `runs resume`.

    It should not if the run has left a node stopped, because a refusal would leave that node down although the
    cluster may need it. Such a run resumes, the rule fails at its step, and the rollback starts the node. Nor should
    it block a run that is being rolled back.
    """
    if run.progress.undoing:
        return False
    return not _may_keep_a_node_stopped(run, observed, step)


def _may_keep_a_node_stopped(run: Run, observed: Observation, step: Step) -> bool:
    """Return whether the run has begun a step that uses a driver, and a node of `step` is not running."""
    has_used_driver = any(one.driver and run.has_begun(one.name) for one in run.runbook.steps())
    return has_used_driver and not all(observed.runs(node) for node in run.nodes_of(step))


def rest_of(run: Run, what: str, tier: Tier, *, undo: bool) -> Plan:
    """Return the plan of the remaining steps, with their rules as they stand now.

    Only the rules of the next step refuse the plan, so that the run can be resumed once those rules hold. The
    rules of later steps are only warnings, as they may hold when their step begins.
    """
    steps = steps_left(run.runbook, run.progress, undo=undo)
    observed = run.client.observe()
    findings = _findings_to_undo(run, observed, steps) if undo else _findings_to_resume(run, observed, steps)
    why_final = run.runbook.why_final(run)
    if undo and why_final:
        steps = []  # the run can no longer be rolled back
    return Plan(
        cluster=run.runbook.state.cluster or observed.cluster,
        what=what,
        findings=_first_of_each_rule(findings),
        steps=sentences(steps, undo=undo),
        notes=[*run.runbook.remarks, *_notes(why_final, undo=undo)],
        tier=tier,
        node=run.runbook.node,
    )


def _findings_to_resume(run: Run, observed: Observation, steps: Sequence[Step]) -> list[Finding]:
    """Return the findings of the remaining steps, in their order. Only those of the next step can refuse."""
    if not steps:
        return []
    next_step, *later_steps = steps
    if rules_can_block_resume(run, observed, next_step):
        of_next = run.judge(next_step.rules) if next_step.rules is not None else []
    else:
        of_next = _as_warnings(run, observed, next_step.rules)
    return of_next + [one for step in later_steps for one in _as_warnings(run, observed, step.rules)]


def _findings_to_undo(run: Run, observed: Observation, steps: Sequence[Step]) -> list[Finding]:
    """Return the findings of the steps of a rollback, in their order. None of them refuses."""
    return [one for step in steps for one in _as_warnings(run, observed, step.undo_rules)]


def _first_of_each_rule(findings: Sequence[Finding]) -> list[Finding]:
    """Return only the earliest finding of each rule, as several steps may check the same rule."""
    by_rule: dict[str, Finding] = {}
    for one in findings:
        by_rule.setdefault(one.rule, one)
    return list(by_rule.values())


def _as_warnings(run: Run, observed: Observation, rules: Rules | None) -> list[Finding]:
    """Return the findings of rules that cannot refuse the plan."""
    if rules is None:
        return []
    try:
        found = run.overridden(rules(run, observed))
    except CtlError:
        return []  # the rules are checked again when their step begins
    return [one.as_warning() for one in found]


def _notes(why_final: str, *, undo: bool) -> list[str]:
    repeated = "the rules are checked before each step"
    if why_final:
        final = f"a rollback is no longer possible, because {why_final}"
        return [final] if undo else [final, repeated]
    if undo:
        return [repeated]
    return [f"{repeated}, and a failure rolls the run back if that is still possible"]


def announce_plan(session: Session, plan: Plan) -> None:
    """Print the plan on stderr; stdout gets the receipt."""
    is_refused = any(item.verdict.refuses for item in plan.findings)
    tier = Tier.MILD if is_refused else plan.tier  # no question follows a refusal
    session.announce(tier, session.output.tone(f"Plan: {plan.what}", Tone.STRONG))
    if session.flags.verbose or not is_refused:
        for line in plan.lines:
            session.announce(tier, line)
    show_rules(session, plan.findings)


def show_plan(session: Session, runbook: Runbook, plan: Plan, more: Mapping[str, object] | None = None) -> None:
    """Print the plan as the result of a dry run.

    `more` has further JSON fields for a plan that continues a run. It must include that run's id as `run`.
    """
    name = runbook.name.replace("-", "_")
    details = {"cluster": plan.cluster, **plan.details, **(more or {})}
    shown = msgspec.structs.replace(plan, name=name, details=details)
    print_plans(session, [shown], [more["run"]] if more else ())
