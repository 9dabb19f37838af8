"""Runs that the cluster knows of: how they are shown, and how one is finished whose journal is gone.

The lock holds the progress of its run, and stays when it expires. The same command starts anew if
its rules hold, as what was done earlier need not be so now. If they fail only because of the steps
of the earlier run, it goes on from that run's progress, with a journal of its own. Parameters and
commands always come from the command line and the context, never from the cluster.
Source: docs/runbooks.md.
"""

from __future__ import annotations

import datetime as dt
from collections.abc import Sequence
from typing import Final

import msgspec

from raft_engine.common.run_record import RunProgress, RunSummary, Stage
from raftctl.checks.advice import TO_FINISH
from raftctl.checks.findings import Finding, Verdict, finding, unknown, with_overrides
from raftctl.checks.member_rules import no_lock
from raftctl.cluster.models import index_of
from raftctl.cluster.observation import Observation
from raftctl.errors import CtlError
from raftctl.output.prompt import Tier
from raftctl.runbook.framework import Plan, Run, Runbook, Step
from raftctl.runbook.journal import has_journal
from raftctl.runbook.lock import HeldLock, NoLock, is_over, read_lock
from raftctl.runbook.state import shared
from raftctl.session import Session
from raftctl.text import printable

_OF_A_CHANGED_MEMBER: Final = frozenset({"node_not_found", "refused"})
"""Errors of planning for a member that a run has removed, or has added and not started."""
_NEED_A_QUORUM: Final = frozenset({"one-leader", "config-settled", "others-healthy", "snapshot-or-log"})


def current_run(session: Session, observed: Observation) -> RunSummary | None:
    """Return the run that is at work or has stopped; None if there is none, or nobody can say."""
    if observed.is_etcd:
        held = visible_lock(session, observed)
        run = held.holder.summary(observed.cluster_id, dt.datetime.now(dt.UTC)) if held is not None else None
    else:
        informed = [node.status for node in observed.nodes if node.status is not None and "run" in (node.raw or {})]
        latest = max(informed, key=lambda status: index_of(status.applied), default=None)
        run = latest.run if latest is not None else None
    return None if run is None or is_over(run.id) else run


def visible_lock(session: Session, observed: Observation) -> HeldLock | None:
    """Return the lock; None if it is free, or cannot be read."""
    if observed.is_etcd and not observed.quorum.reached:
        return None
    try:
        return read_lock(session.client, stale=not observed.quorum.reached)
    except CtlError:
        return None  # rules report a cluster that cannot answer


class Takeover(msgspec.Struct, frozen=True):
    """The lock of an earlier run, and the progress with which the new one begins."""

    lock: HeldLock
    progress: RunProgress


def plan_run(session: Session, runbook: Runbook, observed: Observation) -> tuple[Plan, Sequence[Finding], Takeover | None]:
    """Return the plan, its rules after `--override`, and the run that it finishes, if any."""
    held = visible_lock(session, observed)
    holder = held.blocking(observed.cluster_id) if held is not None and observed.quorum.reached else None
    earlier = _earlier(session, runbook, observed, held)
    fresh = None
    try:
        fresh = runbook.plan(session, observed, holder)
    except CtlError as error:
        if earlier is None or error.code not in _OF_A_CHANGED_MEMBER:
            raise
    if fresh is not None:
        findings = with_overrides(fresh.findings, session.flags.override)
        is_forced = any((item.rule, item.verdict) == ("no-lock", Verdict.OVERRIDDEN) for item in findings)
        if earlier is None or not (is_forced or any(item.verdict.refuses for item in findings)):
            return fresh, findings, None
    assert earlier is not None
    lock = no_lock(observed, 0, holder)
    if not observed.quorum.reached:
        why = f"without a quorum it cannot be seen whether run {printable(earlier.lock.holder.run)} is still at work"
        lock = unknown(lock.rule, why, lock.threshold, hint="if its process is gone: --override no-lock", overridable=True)
    plan = _finishing(session, runbook, observed, earlier, fresh, lock)
    rules = {item.rule for item in plan.findings}
    return plan, with_overrides(plan.findings, [rule for rule in session.flags.override if rule in rules]), earlier


def _earlier(session: Session, runbook: Runbook, observed: Observation, held: HeldLock | None) -> Takeover | None:
    """Return the run of the same command that holds the lock, unless `runs resume` can continue it."""
    stage = held.holder.stage if held is not None else None
    if held is None or stage is None or (stage.cluster_id, stage.goal) != (observed.cluster_id, runbook.goal):
        return None
    if has_journal(held.holder.run):
        return None
    progress = runbook.inherit(session, observed, shared(stage.progress))  # a command in it would be forged
    return None if progress is None else Takeover(held, progress)


def _finishing(
    session: Session, runbook: Runbook, observed: Observation, earlier: Takeover, fresh: Plan | None, lock: Finding
) -> Plan:
    """Return the plan of the remaining steps, with the rules that the earlier steps do not break."""
    holder, progress = earlier.lock.holder, earlier.progress
    stage = holder.stage
    assert stage is not None
    broken = {lock.rule, *runbook.broken_rules(observed, progress)}
    if not observed.quorum.reached and observed.absences.keys() <= {*stage.nodes}:
        broken |= _NEED_A_QUORUM
    steps = runbook.steps(Run(session, runbook, None, NoLock(session.client, "", runbook.name), progress))
    left = [step for step in steps if step.name not in progress.done]
    if progress.undoing:
        left = [step for step in reversed(steps) if step.name in progress.begun and step.undo is not None]
    titles = ["undo: " * progress.undoing + step.title for step in left]
    kept = [item for item in (fresh.findings if fresh else ()) if item.rule not in broken]
    return Plan(
        cluster=observed.cluster,
        what=printable(f"finishing {'the undo of ' * progress.undoing}{stage.what} on cluster {observed.cluster}"),
        findings=[*kept, *_same_driver(runbook, observed, stage, left), lock],
        steps=[printable(title[:1].lower() + title[1:]) for title in titles],
        notes=[printable(f"{holder.operator} began it on {holder.host} at {holder.since}, as run {holder.run}")],
        tier=fresh.tier if fresh is not None else Tier.SEVERE,
        node=runbook.node,
        facts=progress.facts,
    )


def _same_driver(runbook: Runbook, observed: Observation, stage: Stage, left: Sequence[Step]) -> list[Finding]:
    """Return a finding if a remaining step has another driver than in the earlier run: a refusal if
    that one cannot go on from the state of the node, else a warning.
    """
    changed: dict[int, Step] = {}
    for step in left:
        if step.driver and stage.drivers.get(step.name, step.driver) != step.driver:
            changed.setdefault(runbook.node or step.nodes[0], step)
    found = []
    for node, step in changed.items():
        was, status = printable(stage.drivers[step.name]), observed.status(node)
        why = ""
        if step.driver == "http" and status is None:
            why = ", which cannot start a process that is down"
        elif was == "http" and status is not None and status.stopped and (stage.progress.undoing or not step.stops):
            why = ", which cannot go on while the engine is stopped inside its process"
        measured = f"the run began with the driver {was} for node {node}, and this one has {step.driver}{why}"
        hint = f"{TO_FINISH} {_command_with(runbook, stage, node, was)}"
        found.append(finding("same-driver", not why, measured, "the driver that began the run", hint=hint))
    refused = [item for item in found if item.verdict.refuses]
    return refused[:1] or [msgspec.structs.replace(item, verdict=Verdict.WARN) for item in found[:1]]


def _command_with(runbook: Runbook, stage: Stage, node: int, driver: str) -> str:
    """Return what to type to finish a run with its driver, whichever one the context has."""
    command = printable(stage.command)
    if command.endswith(f" --driver {driver}"):
        return command
    if runbook.node is not None:
        return f"{command} --driver {driver}"
    return f"{command}, in a context that gives node {node} the driver {driver}"
