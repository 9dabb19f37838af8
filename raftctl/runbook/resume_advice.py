"""What `doctor` advises for a run of this machine whose process is gone."""

from __future__ import annotations

from raftctl.advice import Advice, Command, see
from raftctl.checks.advice import NOT_YET
from raftctl.checks.runs import finishes_alone
from raftctl.cluster.observation import Observation
from raftctl.errors import CtlError
from raftctl.runbook.framework import Run
from raftctl.runbook.journal import RunFile, either
from raftctl.runbook.plans import may_refuse, steps_left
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
    overrides = file.began.overrides
    try:
        runbook = runbook_of(file.began)
        run = Run(session, runbook, file.progress, overrides)
        steps = steps_left(run, undo=run.progress.undoing)
        rules = steps[0].rules if steps and may_refuse(run, observed, steps[0]) else None
        failed = [one for one in run.overridden(rules(run, observed) if rules else ()) if one.verdict.refuses]
    except CtlError:
        return either("", file.next_commands)
    if failed:
        return Advice(resume, f"{NOT_YET}: {failed[0].measured}", *(Advice("to roll it back", one) for one in abort))
    asks = any(step.driver in {"manual", "kubeadm"} for step in steps)
    is_automatic = isinstance(runbook.command, Command) and finishes_alone(runbook.command) and not asks and not overrides
    return either("", [resume.automatic() if is_automatic else resume, *abort])
