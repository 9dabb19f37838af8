"""Finishes a run whose journal is gone.

The problem: a CI runner dies in the middle of a rejoin, and its journal dies with it. The node is
left stopped, and the job is retried on another machine.

The simple answer is to start again. But the rules of a new run refuse a cluster with a stopped node.
To resume blindly is wrong, too: the first steps may no longer be in effect, and any client that can
write the lock could choose what raftctl runs.

The design: the lock holds the progress of its run, and stays when it expires. The same command starts from
the first step if the command's rules hold. If the rules fail only because of the earlier run's steps, the
command continues from that run's progress, with a journal of its own. Parameters and commands always come
from the command line and the context, never from the cluster.

The lock's `Stage` has the run's steps, its progress and its *goal*, a digest of what its command asks for. A new run
*replaces* an unfinished run whose goal is among `Runbook.goals`, whether or not it keeps that run's progress. It can
keep the progress only if the goals are equal. For example, either procedure of a rejoin replaces the other, but
cannot continue its steps.

There are three limits:

- A run that has left the cluster without a quorum needs `--override no-lock`, because raftctl cannot see whether
  it is still alive.
- The lock may lack steps. None is recorded while the cluster accepts no writes, and a restore of etcd records none.
- The new run may need the driver of the earlier run. The driver `http` cannot start a process, and the other
  drivers cannot continue with an engine that `http` stopped.

Source: docs/runbooks.md.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final, NamedTuple

import msgspec

from raft_engine.common.run_record import RunProgress, Stage
from raftctl.advice import Advice, Command
from raftctl.checks.findings import (
    Finding,
    LockHolder,
    Verdict,
    apply_relevant_overrides,
    finding,
    held_lock,
    unknown,
    with_overrides,
)
from raftctl.checks.member_rules import no_lock
from raftctl.checks.runs import command_of
from raftctl.cluster.models import NodeStatus
from raftctl.cluster.observation import NO_NODE, Observation
from raftctl.errors import ignoring
from raftctl.output.prompt import Tier
from raftctl.runbook.framework import Plan, Runbook, Step
from raftctl.runbook.journal import RunFile, has_journal
from raftctl.runbook.lock import StoredLock, visible_lock
from raftctl.runbook.plans import sentences, steps_left
from raftctl.runbook.state import State, shared, state_of
from raftctl.session import Session
from raftctl.text import printable

_CHANGED_MEMBER_ERRORS: Final = frozenset({"node_not_found", "refused"})
"""The errors that planning raises for a member that a run has removed, or has added but not started."""
_TAKEN_OVER_MAX: Final = 10
"""A run records at most this many ids of the runs that it replaces."""
_NEED_A_QUORUM: Final = frozenset({"one-leader", "config-settled", "others-healthy", "snapshot-or-log"})
"""Rules that cannot hold without a quorum. They are dropped if only the earlier run's nodes are missing."""


class EarlierRun(msgspec.Struct, frozen=True):
    """The lock of an earlier run, and the progress with which the new run begins."""

    lock: StoredLock
    progress: RunProgress

    @property
    def stage(self) -> Stage:
        stage = self.lock.holder.stage
        assert stage is not None, "only a run that has recorded its stage is taken over"
        return stage


class Planned(NamedTuple):
    """A plan for one poll.

    Attributes:
        plan: The plan, with `--override` applied to its rules.
        earlier: The run whose steps the plan continues, if any.
        took_over: The unfinished runs with the same goal, even if the plan starts anew.
    """

    observed: Observation
    plan: Plan
    earlier: EarlierRun | None
    took_over: list[str]


def plan_run(session: Session, runbook: Runbook, observed: Observation, dead: Sequence[RunFile] = ()) -> Planned:
    """Plan a new run, which starts from the first step or continues an unfinished run with the same goal.

    `dead` has the journals of this machine's unfinished runs with that goal whose process is gone. A lock that
    one of them holds does not block the new run.
    """
    held = visible_lock(session, observed)
    if held is None:
        plan = _fresh_plan(session, runbook, observed, blocker=None)
        return Planned(observed, plan, earlier=None, took_over=_replaced_ids(dead, replaced=None))

    # The lock's holder has a `dead_journal` only if it has died on this machine.
    dead_journal = next((journal for journal in dead if journal.run_id == held.holder.run), None)
    blocker = _blocker(observed, held, dead_journal)

    # The new run may replace the run in the lock. If it does, it may also be able to keep that run's progress.
    replaced = _replaced_run(runbook, observed, held, dead_journal)
    replaced_ids = _replaced_ids(dead, replaced)
    continuable = _with_inherited_progress(session, runbook, observed, replaced)
    if continuable is None:
        plan = _fresh_plan(session, runbook, observed, blocker)
        return Planned(observed, plan, earlier=None, took_over=replaced_ids)

    # The run in the lock could be continued, but a start from the first step is preferred if its rules hold.
    fresh = _fresh_plan_if_possible(session, runbook, observed, blocker)
    if fresh is not None and _may_start_anew(session, runbook, fresh):
        return Planned(observed, fresh, earlier=None, took_over=replaced_ids)

    # A start from the first step is ruled out, so the new run continues the run in the lock.
    holder_may_be_alive = dead_journal is None and not observed.quorum.reached
    lock_finding = _lock_finding(observed, held, blocker, holder_may_be_alive=holder_may_be_alive)
    plan = _finishing_plan(session, runbook, observed, continuable, fresh, lock_finding)
    return Planned(observed, plan, earlier=continuable, took_over=replaced_ids)


def _blocker(observed: Observation, held: StoredLock, dead_journal: RunFile | None) -> LockHolder | None:
    """Return the lock's holder if it is known to block a new run."""
    if dead_journal is not None:  # the holder has died on this machine
        return None
    if not observed.quorum.reached:  # no run can renew its lock, so the expiry time says nothing
        return None
    return held.blocking(observed.cluster_id)


def _replaced_run(
    runbook: Runbook, observed: Observation, held: StoredLock, dead_journal: RunFile | None
) -> EarlierRun | None:
    """Return the run in the lock if the new run replaces it.

    `dead_journal` is its journal, if the run has died on this machine. The progress then comes from that journal. It
    comes from the lock only if this machine has no journal of the run.
    """
    stage = held.holder.stage
    if stage is None or stage.cluster_id != observed.cluster_id or stage.goal not in runbook.goals:
        return None
    if dead_journal is not None:
        return EarlierRun(held, dead_journal.progress)
    if has_journal(held.holder.run):  # a journal outranks the lock, and this one is not that of a dead, unfinished run
        return None
    # Any client can write the lock. `shared` drops the facts that never leave their machine, such as the command of a
    # process, because in the lock they could only be forged.
    return EarlierRun(held, shared(stage.progress))


def _replaced_ids(dead: Sequence[RunFile], replaced: EarlierRun | None) -> list[str]:
    """Return the ids of the runs that the new run replaces, and of the runs that those had replaced."""
    runs = [(file.run_id, file.progress) for file in dead]
    if replaced is not None:
        runs.append((replaced.lock.holder.run, replaced.progress))
    ids = []
    for run_id, progress in runs:
        ids += [*state_of(progress.facts, State).took_over, run_id]
    return list(dict.fromkeys(ids))[-_TAKEN_OVER_MAX:]


def _with_inherited_progress(
    session: Session, runbook: Runbook, observed: Observation, replaced: EarlierRun | None
) -> EarlierRun | None:
    """Return the replaced run with the progress that the new run could keep, or None if the new run must start anew."""
    if replaced is None or replaced.stage.goal != runbook.goal:
        return None
    progress = runbook.inherit(session, observed, replaced.progress)
    return None if progress is None else EarlierRun(replaced.lock, progress)


def _fresh_plan(session: Session, runbook: Runbook, observed: Observation, blocker: LockHolder | None) -> Plan:
    """Return the plan that starts from the first step."""
    plan = runbook.plan(session, observed, blocker)
    findings = with_overrides(plan.findings, session.flags.override)
    return msgspec.structs.replace(plan, findings=findings, node=plan.node or runbook.node)


def _fresh_plan_if_possible(
    session: Session, runbook: Runbook, observed: Observation, blocker: LockHolder | None
) -> Plan | None:
    """Return the plan that starts from the first step, or None if the earlier run's change of a member rules one out."""
    with ignoring(*_CHANGED_MEMBER_ERRORS):
        return _fresh_plan(session, runbook, observed, blocker)
    return None


def _may_start_anew(session: Session, runbook: Runbook, fresh: Plan) -> bool:
    """Return whether to start from the first step although an earlier run could be continued."""
    if runbook.rebuilds and session.flags.is_fix:
        return False  # that would be one more attempt, and `doctor --fix` limits them
    # An overridden rule no longer refuses. But `no-lock` has found signs of an unfinished run, and these remain.
    if any(item.rule == "no-lock" and item.verdict is Verdict.OVERRIDDEN for item in fresh.findings):
        return False
    return not any(item.verdict.refuses for item in fresh.findings)


def _lock_finding(
    observed: Observation, held: StoredLock, blocker: LockHolder | None, *, holder_may_be_alive: bool
) -> Finding:
    """Return the finding of `no-lock` for a plan that continues the run in the lock."""
    lock_finding = no_lock(observed, NO_NODE, blocker)
    if not holder_may_be_alive:
        return lock_finding
    why = f"without a quorum, raftctl cannot tell whether run {printable(held.holder.run)} is still in progress"
    hint = "if the run's process is gone, add --override no-lock"
    found = unknown(lock_finding.rule, why, lock_finding.threshold, hint=hint, overridable=True)
    return held_lock(found) if held.left_s > 0 else found


def _finishing_plan(
    session: Session, runbook: Runbook, observed: Observation, earlier: EarlierRun, fresh: Plan | None, lock_finding: Finding
) -> Plan:
    """Return the plan of the steps that the earlier run has left.

    The plan keeps the rules of `fresh`, the plan from the first step, except those that the earlier steps break.
    `fresh` is None if no such plan can be made. `lock_finding` replaces its rule `no-lock`.
    """
    holder = earlier.lock.holder
    progress = earlier.progress
    stage = earlier.stage
    kept = _findings_that_still_apply(fresh, dropped={lock_finding.rule, *_rules_broken_by(earlier, runbook, observed)})
    runbook.load_state(progress.facts)
    remaining = steps_left(runbook, progress, undo=progress.undoing)
    findings = [*kept, *_changed_driver_findings(runbook, observed, stage, remaining), lock_finding]
    origin = f"{holder.operator} started it on {holder.host} at {holder.since}, as run {holder.run}"
    what = f"the rollback of {stage.what}" if progress.undoing else stage.what
    return Plan(
        cluster=observed.cluster,
        what=printable(f"finish {what} on cluster {observed.cluster}"),
        findings=apply_relevant_overrides(findings, session.flags.override),
        steps=sentences(remaining, undo=progress.undoing),
        notes=[*runbook.remarks, printable(origin)],
        tier=fresh.tier if fresh is not None else Tier.SEVERE,
        node=runbook.node,
    )


def _findings_that_still_apply(fresh: Plan | None, dropped: set[str]) -> list[Finding]:
    if fresh is None:
        return []
    return [item for item in fresh.findings if item.rule not in dropped]


def _rules_broken_by(earlier: EarlierRun, runbook: Runbook, observed: Observation) -> set[str]:
    """Return the rules that cannot hold because of the earlier run's own steps."""
    broken = set(runbook.broken_rules(observed, earlier.progress))
    if not observed.quorum.reached and observed.lacks_only(earlier.stage.nodes):
        broken |= _NEED_A_QUORUM
    return broken


def _changed_driver_findings(
    runbook: Runbook, observed: Observation, stage: Stage, remaining: Sequence[Step]
) -> list[Finding]:
    """Return a finding if a remaining step has a different driver than in the earlier run.

    The finding is a refusal if the new driver cannot continue from the node's state. Otherwise it is a
    warning.
    """
    changed = _first_steps_with_another_driver(runbook, stage, remaining)
    findings = [_driver_finding(runbook, observed, stage, node, step) for node, step in changed.items()]
    if not findings:
        return []
    for item in findings:
        if item.verdict.refuses:
            return [item]
    return [msgspec.structs.replace(findings[0], verdict=Verdict.WARN)]


def _first_steps_with_another_driver(runbook: Runbook, stage: Stage, remaining: Sequence[Step]) -> dict[int, Step]:
    """Return, for each node, the first remaining step whose driver differs from the one in the earlier run."""
    by_node: dict[int, Step] = {}
    for step in remaining:
        if step.driver and step.name in stage.drivers and stage.drivers[step.name] != step.driver:
            by_node.setdefault(runbook.node or step.nodes[0], step)
    return by_node


def _driver_finding(runbook: Runbook, observed: Observation, stage: Stage, node: int, step: Step) -> Finding:
    """Return the finding for a step with another driver. It fails if that driver cannot continue with the node."""
    earlier_driver = printable(stage.drivers[step.name])
    obstacle = _why_driver_cannot_continue(step, earlier_driver, observed.status(node), undoing=stage.progress.undoing)
    measured = f"the run used the driver {earlier_driver} for node {node}, but this command uses {step.driver}"
    if obstacle:
        measured += f", which {obstacle}"
    hint = _with_driver(runbook, stage, node, earlier_driver)
    return finding("same-driver", not obstacle, measured, "the same driver as before", hint=hint)


def _why_driver_cannot_continue(step: Step, earlier_driver: str, status: NodeStatus | None, *, undoing: bool) -> str:
    """Return what the step's driver cannot do for a node with this status, or an empty string."""
    if status is None:
        return "cannot start a process that is down" if step.driver == "http" else ""
    stops_process_first = step.stops and not undoing
    if earlier_driver == "http" and status.stopped and not stops_process_first:
        return "cannot continue while the engine is stopped inside its process"
    return ""


def _with_driver(runbook: Runbook, stage: Stage, node: int, driver: str) -> Advice:
    """Return the command that finishes a run with the run's own driver, whichever driver the context has."""
    command = command_of(stage.command)
    if isinstance(command, Command):
        # `--driver` applies to every node, so it fits only a run on one node, or a run that was given that option.
        option_is_enough = runbook.node is not None or command.options.get("driver") == driver
        if option_is_enough:
            return Advice("finish it", command.with_options(driver=driver))
    return Advice(f"set the driver of node {node} to {driver} in the context, then finish the run", command)
