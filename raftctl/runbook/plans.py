"""The plan of a run that has begun, and how plans are shown."""

from __future__ import annotations

from collections.abc import Mapping, Sequence

import msgspec

from raftctl.actions.perform import print_plans, show_rules
from raftctl.checks.findings import Finding
from raftctl.cluster.observation import Observation
from raftctl.errors import CtlError
from raftctl.output.prompt import Tier
from raftctl.output.tables import Tone
from raftctl.runbook.framework import Plan, Rules, Run, Runbook, Step
from raftctl.session import Session
from raftctl.text import printable


def steps_left(run: Run, *, undo: bool) -> list[Step]:
    """Return the steps that a run has yet to do, or to undo, in that order."""
    steps = run.runbook.steps()
    progress = run.progress
    if undo:
        return [step for step in reversed(steps) if step.name in progress.begun and step.undo is not None]
    return [step for step in steps if step.name not in progress.done]


def sentences(steps: Sequence[Step], *, undo: bool) -> list[str]:
    """Return steps as a plan lists them."""
    if undo:
        return [printable(f"roll back: {step.title}") for step in steps]
    return [printable(step.title[:1].lower() + step.title[1:]) for step in steps]


def may_refuse(run: Run, observed: Observation, step: Step) -> bool:
    """Return whether the rules of a run's next step may refuse to resume the run.

    A run that keeps a node stopped is never refused. The cluster may need that node, and only the rollback
    that follows a failed rule starts the node.
    """
    if run.progress.undoing:
        return False
    has_used_driver = any(one.driver and run.has_begun(one.name) for one in run.runbook.steps())
    return not has_used_driver or all(observed.runs(node) for node in run.nodes_of(step))


def rest_of(run: Run, what: str, tier: Tier, *, undo: bool) -> Plan:
    """Return the plan of the remaining steps, with their rules as they stand now.

    Only the rules of the next step refuse the plan, so that the run can be resumed once those rules hold. The
    rules of later steps are only warnings, as they may hold when their step begins.
    """
    steps = steps_left(run, undo=undo)
    observed = run.client.observe()
    findings: dict[str, Finding] = {}
    for step in steps:
        if not undo and step is steps[0] and may_refuse(run, observed, step):
            found = run.judge(step.rules) if step.rules is not None else []
        else:
            found = _as_warnings(run, observed, step.undo_rules if undo else step.rules)
        for one in found:
            findings.setdefault(one.rule, one)
    why_final = run.runbook.why_final(run)
    if undo and why_final:
        steps = []
    return Plan(
        cluster=run.runbook.state.cluster or observed.cluster,
        what=what,
        findings=[*findings.values()],
        steps=sentences(steps, undo=undo),
        notes=_notes(why_final, undo=undo),
        tier=tier,
        node=run.runbook.node,
    )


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
    repeated = "the checks are repeated before each step"
    if why_final:
        final = f"a rollback is no longer possible, because {why_final}"
        return [final] if undo else [final, repeated]
    if undo:
        return [repeated]
    return [f"{repeated}, and a failure rolls the run back if that is still possible"]


def announce_plan(session: Session, plan: Plan) -> None:
    """Print the plan on stderr; stdout gets the receipt."""
    output = session.output
    output.note(output.tone(f"Plan: {plan.what}", Tone.STRONG))
    if session.flags.verbose or not any(item.verdict.refuses for item in plan.findings):
        for line in plan.lines:
            output.note(line)
    show_rules(session, plan.findings)


def show_plan(session: Session, runbook: Runbook, plan: Plan, more: Mapping[str, object] | None = None) -> None:
    """Print the plan as the result of a dry run. `more` has further JSON fields, such as the `run` that the
    plan continues.
    """
    name = runbook.name.replace("-", "_")
    details = {"cluster": plan.cluster, **plan.details, **(more or {})}
    shown = msgspec.structs.replace(plan, name=name, details=details)
    print_plans(session, [shown], [more["run"]] if more else ())
