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

from raft_engine.common.run_record import RunProgress, RunSummary
from raftctl.checks.findings import Finding, Verdict, unknown, with_overrides
from raftctl.checks.member_rules import no_lock
from raftctl.cluster.models import index_of
from raftctl.cluster.observation import Observation
from raftctl.errors import CtlError
from raftctl.output.prompt import Tier
from raftctl.runbook.framework import Plan, Runbook, shared
from raftctl.runbook.journal import has_journal
from raftctl.runbook.lock import HeldLock, is_over, read_lock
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
    plan = _finishing(runbook, observed, earlier, fresh, lock)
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


def _finishing(runbook: Runbook, observed: Observation, earlier: Takeover, fresh: Plan | None, lock: Finding) -> Plan:
    """Return the plan of the remaining steps, with the rules that the earlier steps do not break."""
    holder, progress = earlier.lock.holder, earlier.progress
    stage = holder.stage
    assert stage is not None
    broken = {lock.rule, *runbook.broken_rules(observed, progress)}
    if not observed.quorum.reached and observed.absences.keys() <= {*stage.nodes}:
        broken |= _NEED_A_QUORUM
    left = sorted((name for name in stage.titles if name not in progress.done), key=lambda name: name not in progress.begun)
    steps = [stage.titles[name] for name in left]
    if progress.undoing:
        steps = [f"undo: {title}" for name, title in reversed(stage.titles.items()) if name in progress.begun]
    return Plan(
        cluster=observed.cluster,
        what=printable(f"finishing {'the undo of ' * progress.undoing}{stage.what} on cluster {observed.cluster}"),
        findings=[*(item for item in (fresh.findings if fresh else ()) if item.rule not in broken), lock],
        steps=[printable(step[:1].lower() + step[1:]) for step in steps],
        notes=[printable(f"{holder.operator} began it on {holder.host} at {holder.since}, as run {holder.run}")],
        tier=fresh.tier if fresh is not None else Tier.SEVERE,
        node=runbook.node,
        facts=progress.facts,
    )
