"""What `doctor` advises for a run of this machine whose process is gone."""

from __future__ import annotations

from collections.abc import Sequence

from raftctl.advice import Advice, Command, see
from raftctl.checks.advice import NOT_YET
from raftctl.checks.findings import Finding
from raftctl.checks.runs import finishes_alone
from raftctl.cluster.observation import Observation
from raftctl.errors import CtlError
from raftctl.runbook.framework import Run, Step
from raftctl.runbook.journal import RunFile, either
from raftctl.runbook.plans import rules_can_block_resume, steps_left
from raftctl.runbook.registry import runbook_of
from raftctl.session import Session


def has_mixed_data(file: RunFile) -> bool:
    """Return `Runbook.has_mixed_data` for a run; false if this version does not know its runbook."""
    try:
        return runbook_of(file.began).has_mixed_data(file.progress)
    except CtlError:
        return False


def how_to_end(session: Session, observed: Observation, file: RunFile) -> Advice:
    """Return the commands that end a run, and say if a rule of its next step would refuse a resume."""
    if not file.next_commands:
        return see("runs show", file.run_id)
    resume, *abort = file.next_commands
    words = "to finish the rollback" if file.progress.undoing else ""
    try:
        run = Run(session, runbook_of(file.began), file.progress, file.began.overrides, run_id=file.run_id)
        steps = steps_left(run.runbook, run.progress, undo=run.progress.undoing)
        failed = _refusals(run, observed, steps[0]) if steps else []
    except CtlError:
        return either(words, file.next_commands)
    if failed:
        return Advice(words, resume, f"{NOT_YET}: {failed[0].measured}", *(Advice("to roll it back", one) for one in abort))
    if _needs_no_operator(run, steps):
        resume = resume.automatic()
    return either(words, [resume, *abort])


def _refusals(run: Run, observed: Observation, next_step: Step) -> list[Finding]:
    """Return the rules that would refuse to resume the run."""
    if not rules_can_block_resume(run, observed, next_step) or next_step.rules is None:
        return []
    return [one for one in run.overridden(next_step.rules(run, observed)) if one.verdict.refuses]


def _needs_no_operator(run: Run, steps: Sequence[Step]) -> bool:
    """Return whether `doctor --fix` may resume a run with these remaining steps."""
    asks_a_person = any(step.driver in {"manual", "kubeadm"} for step in steps)
    if asks_a_person or run.overrides:
        return False
    command = run.runbook.command
    return isinstance(command, Command) and finishes_alone(command)
