"""Starts, resumes and aborts runs: plan, rules, confirmation, lock, steps, receipt.

The journal exists before the lock is taken, so the holder of a lock always has a run. To resume a
run, the completed steps are read from the journal, and the runbook runs or undoes the others.
Source: docs/runbooks.md.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from typing import NamedTuple

import msgspec

from raft_engine.common.run_record import RunProgress, RunSummary
from raftctl import __version__, signals
from raftctl.actions.perform import show_rules, warn_of
from raftctl.checks.advice import TO_FINISH
from raftctl.checks.findings import TRANSIENT_RULES, Finding, refusal
from raftctl.client.etcd.etcd_client import EtcdClient
from raftctl.client.unconfirmed_changes import operator_and_host
from raftctl.cluster.observation import ALL_NODES, Observation
from raftctl.deadline import STARTED_WITHIN_S, TRANSIENT_S, poll
from raftctl.errors import CtlError, ExitCode
from raftctl.output.tables import Table, Tone
from raftctl.runbook.explain import explain_runbook
from raftctl.runbook.framework import Plan, Run, Runbook
from raftctl.runbook.journal import FORMAT, RESUMABLE, Journal, RunFile, naming_unfinished
from raftctl.runbook.lock import ClusterLock, NoLock
from raftctl.runbook.receipt import check_receipt, receipt_of, show_receipt, write_receipt
from raftctl.runbook.registry import runbook_of
from raftctl.runbook.state import facts_of
from raftctl.runbook.takeover import Takeover, current_run, plan_run
from raftctl.session import Session
from raftctl.text import listed, printable
from raftctl.views.findings import rules_table

# -- start -----------------------------------------------------------------------------------------


def start(session: Session, runbook: Runbook) -> None:
    """Plan, confirm and run; with `--dry-run` only plan.

    Raises: CtlError: `refused` before any change, or how the run ended.
    """
    observed, plan, findings, earlier = _planned(session, runbook)
    if session.explains:
        explain_runbook(session, observed, runbook.name, runbook.params, plan, findings)
        return
    stopped = _stopped_run(session, observed) if earlier is None else None
    error = refusal(findings, plan.what)
    if error is None and stopped is not None:
        session.output.warn(printable(f"{stopped.text}; this run takes its place in the cluster's record"))
    if session.flags.dry_run:
        _show_plan(session, runbook, plan, findings)
    else:
        _announce_plan(session, plan, findings)
    if error is not None:
        raise naming_unfinished(_brief_refusal(session, error, plan), plan.cluster, observed.lasting_id, _to_finish(stopped))
    if session.flags.dry_run:
        return
    warn_of(session, findings)
    session.confirm(plan.tier, plan.what, plan.cluster)
    session.deadline.lift()
    journal = Journal.begin(f"{runbook.name}-{plan.node}" if plan.node is not None else runbook.name)
    session.changes.run = journal.run_id
    try:
        lock = _lock_type(runbook)(session.client, journal.run_id, runbook.name, earlier.lock.holder if earlier else None)
        facts = plan.facts | (facts_of(plan.state) if plan.state is not None else {})
        run = Run(session, runbook, journal, lock, RunProgress(dict(facts)), session.flags.override)
        began = _began(session, runbook, plan, findings) | {"cluster_id": observed.cluster_id, "run": journal.run_id}
        run.write("run_begun", **began, facts=facts, steps=[step.name for step in runbook.steps(run)])
        if earlier is not None:
            _inherit(run, earlier)
        try:
            _try_tools(runbook, run)
            lock.take(force="no-lock" in session.flags.override, resuming=earlier is not None)
        except (CtlError, KeyboardInterrupt) as trouble:
            lock.release_leftover()
            ended = trouble if isinstance(trouble, CtlError) else CtlError("interrupted", "interrupted; nothing was changed")
            raise run.ended(ended) from trouble
        if not lock.is_held:
            run.note(
                "no write is accepted, so the cluster is not locked: make sure that no other operator changes its members"
            )
        if run.progress.undoing:
            _undo(session, runbook, run, lock, journal, why=f"to start anew: {runbook.command}")
        else:
            _execute(session, runbook, run, journal, lock)
    finally:
        journal.close()


def _stopped_run(session: Session, observed: Observation) -> RunSummary | None:
    run = current_run(session, observed)
    return None if run is None or run.running else run


def _to_finish(stopped: RunSummary | None) -> str:
    return "" if stopped is None else printable(f"{stopped.text}; to {TO_FINISH} {stopped.command}")


def _inherit(run: Run, earlier: Takeover) -> None:
    """Write the steps of an earlier run into the journal of the run that finishes it."""
    by = f"by run {printable(earlier.lock.holder.run)}"
    for step in earlier.progress.begun:
        run.write("step_begun", step=step, summary=by)
        if step in earlier.progress.done:
            run.write("step_done", step=step, facts={}, summary=by)
    if earlier.progress.undoing:
        run.write("undoing", why=f"begun {by}")
    run.show_progress()


class _Planned(NamedTuple):
    """An observation, and what `plan_run` returns for it."""

    observed: Observation
    plan: Plan
    findings: Sequence[Finding]
    earlier: Takeover | None


def _planned(session: Session, runbook: Runbook) -> _Planned:
    """Plan; again while only transient rules fail, or for longer rules that the runbook awaits.

    Before a refusal all nodes are polled with the full timeout, so that a slow node is not mistaken
    for one that is gone.
    """
    again, starting = poll(TRANSIENT_S, every_s=0.2), session.deadline.within(STARTED_WITHIN_S)
    is_noted = False
    with_full_timeout = False
    seen = session.seen  # the command has just polled
    last: _Planned | None = None
    while True:
        try:
            observed = seen or _observe(session, runbook, last.observed if last else None, fully=with_full_timeout)
        except CtlError as error:
            may_start = error.code == "unreachable" and bool(runbook.awaits) and not session.flags.dry_run
            if not may_start or starting.is_over or not session.deadline.again(every_s=0.5):
                raise
            continue
        seen = None
        planned = _round(session, runbook, observed, last)
        if planned is last:
            return planned
        last = planned
        failed = {item.rule for item in last.findings if item.verdict.refuses}
        if (
            failed
            and not with_full_timeout
            and any(node.status is None for node in observed.nodes)
            and not session.deadline.is_over
        ):
            with_full_timeout = True
            continue
        if not failed or session.flags.dry_run or session.deadline.is_over:
            return last
        if failed <= TRANSIENT_RULES and again():
            continue
        if not failed <= runbook.awaits or starting.is_over or not session.deadline.again(every_s=0.5):
            return last
        if not is_noted:
            missing = "; ".join(item.measured for item in last.findings if item.verdict.refuses)
            session.output.note(f"waiting up to {starting.seconds:g} s: {missing}")
            is_noted = True


def _observe(session: Session, runbook: Runbook, last: Observation | None, *, fully: bool) -> Observation:
    """Raises: CtlError: no node answers, and the runbook needs one."""
    slow = ALL_NODES if fully else ()
    if runbook.replaces_cluster:
        return session.unless_cut_short(session.client.observe(full_timeout_for=slow), last)
    return session.observe(full_timeout_for=slow, last=last)


def _round(session: Session, runbook: Runbook, observed: Observation, last: _Planned | None) -> _Planned:
    """Plan once. Return `last` if the deadline cut short the poll, or the requests of a plan that fails."""
    if last is not None and observed is last.observed:
        return last
    session.check_name(observed.cluster or session.settings.context_name or "")
    try:
        planned = _Planned(observed, *plan_run(session, runbook, observed))
    except CtlError as error:
        if last is not None and session.deadline.is_over:
            return last
        stopped = _stopped_run(session, observed)
        other = "" if stopped is None or stopped.command == runbook.command else _to_finish(stopped)
        raise naming_unfinished(error, observed.cluster, observed.lasting_id, other) from error
    is_refused = any(item.verdict.refuses for item in planned.findings)
    return last if last is not None and is_refused and session.deadline.is_over else planned


def _brief_refusal(session: Session, error: CtlError, plan: Plan) -> CtlError:
    """Return the refusal without the numbers, which the plan has just shown."""
    if not session.output.for_people or session.flags.quiet:
        return error
    rules = listed(error.rule_ids)
    message = f"{plan.what} is refused, nothing was changed: {rules} {'does' if len(error.rule_ids) == 1 else 'do'} not hold"
    return CtlError(error.code, message, hint=error.hint, rule_ids=error.rule_ids, measured=error.measured)


def _lock_type(runbook: Runbook) -> type[ClusterLock]:
    return NoLock if runbook.replaces_cluster else ClusterLock


def _began(session: Session, runbook: Runbook, plan: Plan, findings: Sequence[Finding]) -> dict[str, object]:
    """Return the first record of the journal."""
    return {
        "journal": FORMAT,
        "command": runbook.name,
        "params": runbook.params,
        "cluster": plan.cluster,
        "context": session.settings.context_name,
        "endpoints": list(session.settings.endpoints),
        "members": _member_urls(session.seen),
        "node": plan.node,
        "reason": session.flags.reason,
        "overrides": list(session.flags.override),
        "operator": operator_and_host(),
        "version": __version__,
        "rules": msgspec.to_builtins(list(findings), enc_hook=str),
    }


def _member_urls(observed: Observation | None) -> list[str]:
    return [node.management for node in observed.nodes if node.status is not None] if observed is not None else []


def _execute(session: Session, runbook: Runbook, run: Run, journal: Journal, lock: ClusterLock) -> None:
    """Run the remaining steps, then write the receipt."""
    with _releasing(session, journal, lock):
        signals.interrupt_on_sigterm()
        run.forward(runbook)
        signals.ignore_all()
        run.write("run_ended", outcome="done", exit_code=0, receipt=runbook.receipt(run))
    _finish(session, runbook, journal)


def _finish(session: Session, runbook: Runbook, journal: Journal) -> None:
    data = receipt_of(journal)
    try:
        path = write_receipt(journal, data)
    except OSError as error:
        again = f"once there is space, run raftctl runs resume {journal.run_id}"
        session.output.warn(
            f"the run is done, but its receipt cannot be written next to {journal.path}: {error.strerror}; {again}"
        )
        path = None
    show_receipt(session, runbook, data, path)


@contextmanager
def _releasing(session: Session, journal: Journal, lock: ClusterLock) -> Iterator[None]:
    """Release the lock when the run ends, and print the path of the journal if it failed."""
    try:
        yield
    except CtlError as error:
        session.output.note(f"journal: {journal.path}")
        if error.code == "needs_attention":
            lock.leave()
        else:
            lock.release()
        raise
    lock.release()


# -- resume ----------------------------------------------------------------------------------------


def resume(session: Session, run_id: str) -> None:
    """Continue a run where its journal ends: with the next step, or with the undo that had started.

    Raises: CtlError: the run has ended, another process is running it, or its journal was changed;
    or how it ended, including `undone` if only its undo was finished.
    """
    _go_on(session, run_id, undo=False)


def abort(session: Session, run_id: str) -> None:
    """Undo a run, if that is still possible. Raises: as `resume`; CtlError: `needs_attention`, it
    is not.
    """
    _go_on(session, run_id, undo=True)


def _go_on(session: Session, run_id: str, *, undo: bool) -> None:
    session.deadline.lift()
    session.changes.check_with = f"raftctl runs show {run_id}"
    journal, file = Journal.reopen(run_id)
    session.changes.run = run_id
    session.changes.reason = session.flags.reason or str(file.began.get("reason") or "")
    try:
        runbook = runbook_of(file.began)
        _check_receipt(file)
        if file.outcome not in RESUMABLE:
            _lock_type(runbook)(session.client, journal.run_id, runbook.name).release_leftover()
            _is_over(session, runbook, journal, file, undo=undo)
            return
        _check_cluster(session, file, by_name=runbook.replaces_cluster)
        progress = RunProgress()
        for record in file.records:
            progress.take(record)
        overrides = [*file.began.get("overrides", []), *session.flags.override]
        lock = _lock_type(runbook)(session.client, journal.run_id, runbook.name)
        run = Run(session, runbook, journal, lock, progress, overrides)
        _check_steps(runbook, run, file)
        if not undo and not progress.undoing:
            _check_next_step(runbook, run)
            _try_tools(runbook, run)
        run.show_progress()
        lock.take(force="no-lock" in session.flags.override, resuming=True)
        run.write("run_resumed", operator=operator_and_host(), version=__version__, undo=undo or progress.undoing)
        if undo or progress.undoing:
            _undo(session, runbook, run, lock, journal, why=None if undo else _why_undone(file))
        else:
            _execute(session, runbook, run, journal, lock)
    finally:
        journal.close()


def _check_next_step(runbook: Runbook, run: Run) -> None:
    """Refuse to resume a run whose next step would be refused, so that it can be resumed later.

    A run that keeps a node stopped is not left so: it is resumed, and the refusal undoes it.

    Raises:
        CtlError: `refused`.
    """
    step = next((step for step in runbook.steps(run) if step.name not in run.progress.done), None)
    if step is None or step.rules is None:
        return
    observed = run.client.observe()
    nodes = [*step.nodes, *([] if runbook.node is None else [runbook.node])]
    if run.progress.begun and not all(map(observed.runs, nodes)):
        return
    if (error := refusal(run.judge(step.rules), f"resuming run {run.run_id}")) is not None:
        error.hint = f"once the rules hold, {run.how_to_continue(runbook, way_back=True)}"
        raise error


def _try_tools(runbook: Runbook, run: Run) -> None:
    """Try the tools of all remaining steps before the first change.

    Raises:
        CtlError: `refused`.
    """
    for step in runbook.steps(run):
        try:
            if step.name not in run.progress.done and not run.progress.undoing:
                step.try_tools(run)
        except CtlError as error:
            if error.exit_code is not ExitCode.ATTENTION:
                raise
            message = f"the step '{step.title}' would fail, so nothing was changed: {error.message}"
            raise CtlError("refused", message, hint=error.hint, rule_ids=["tools-work"]) from error


def _is_over(session: Session, runbook: Runbook, journal: Journal, file: RunFile, *, undo: bool) -> None:
    """Report that the run has ended. Write its receipt if a crash prevented that."""
    if file.outcome == "done" and not undo:
        session.output.note(f"run {file.run_id} was done before; nothing is done now, and this is its result:")
        _finish(session, runbook, journal)
        return
    if undo and file.outcome != "done":
        _show_undone(session, journal, f"run {file.run_id} ended as {file.outcome}: there is nothing to undo")
        return
    hint = f"see: raftctl runs show {file.run_id}"
    raise CtlError("refused", f"run {file.run_id} has ended: {file.outcome}", hint=hint, rule_ids=["run-open"])


def _check_receipt(file: RunFile) -> None:
    """A receipt is written last, so its journal must be complete. Raises: CtlError:
    `journal_damaged`.
    """
    receipt = check_receipt(file)
    if receipt is not None and not receipt["matches"]:
        message = (
            f"{receipt['path']} does not match {file.path}: lines are missing at its end, or one of the files was changed"
        )
        raise CtlError("journal_damaged", message, hint=f"check with: raftctl runs show {file.run_id}")


def _check_cluster(session: Session, file: RunFile, *, by_name: bool) -> None:
    """Raises: CtlError: this is not the cluster of the run, or not the one named by `--confirm`.

    Args:
        by_name: the run changes the id, so the name of the context must do.
    """
    if by_name and session.settings.context_name == file.began.get("cluster"):
        session.check_name(str(file.began["cluster"]))
        return
    if isinstance(session.client, EtcdClient):  # the run may have stopped the only endpoint
        session.client.identity.resume(file.began.get("cluster_id", ""), file.began.get("members", []))
    observed = session.observe()
    session.check_name(observed.cluster)
    wanted = str(file.began.get("cluster"))
    is_same_id = observed.cluster_id == file.began.get("cluster_id", "")
    if observed.cluster != wanted or not is_same_id:
        raise CtlError(
            "refused",
            f"run {file.run_id} belongs to cluster {wanted!r}, but this is "
            f"{'another cluster of that name' if observed.cluster == wanted else repr(observed.cluster)}; nothing was done",
            hint=f"choose the right one: -c NAME, or -e {' -e '.join(file.began.get('endpoints', []))}",
            rule_ids=["same-cluster"],
        )


def _check_steps(runbook: Runbook, run: Run, file: RunFile) -> None:
    """Raises: CtlError: another version of raftctl wrote the journal, with other steps."""
    begun, known = file.began.get("steps"), [step.name for step in runbook.steps(run)]
    if begun != known:
        message = (
            f"run {file.run_id} has the steps {begun}, but {runbook.name} of this version has {known}; nothing was done"
        )
        hint = f"use the raftctl version that started it: {file.began.get('version')}"
        raise CtlError("journal_damaged", message, hint=hint)


def _why_undone(file: RunFile) -> str:
    """Return the reason of the undo that the journal ends with."""
    return next(str(record["why"]) for record in reversed(file.records) if record["event"] == "undoing")


def _undo(session: Session, runbook: Runbook, run: Run, lock: ClusterLock, journal: Journal, *, why: str | None) -> None:
    """Undo a run on request (`why` None), or finish an undo that had started: then the run has
    failed.
    """
    what, cause = (
        ("the run was aborted", "as requested") if why is None else ("the run had failed, and its undo is finished", why)
    )
    with _releasing(session, journal, lock):
        signals.ignore_all()
        ended = run.back(runbook, what, CtlError("aborted", cause))
        if ended.code != "undone" or why is not None:
            raise ended
    _show_undone(session, journal, ended.message)


def _show_undone(session: Session, journal: Journal, message: str) -> None:
    data = {"run": journal.run_id, "outcome": "undone", "message": message}
    session.output.show("run-undone", data, [message], names=[journal.run_id])


# -- the plan --------------------------------------------------------------------------------------


def _announce_plan(session: Session, plan: Plan, findings: Sequence[Finding]) -> None:
    """Print the plan on stderr; stdout gets the receipt."""
    output = session.output
    output.note(output.tone(f"Plan: {plan.what}", Tone.STRONG))
    if session.flags.verbose or not any(item.verdict.refuses for item in findings):
        for line in _plan_lines(plan):
            output.note(line)
    show_rules(session, findings)


def _plan_lines(plan: Plan) -> list[str]:
    steps = [f"  {number}. {step}" for number, step in enumerate(plan.steps, start=1)]
    return [*steps, *(f"  Note: {note}" for note in plan.notes)]


def _show_plan(session: Session, runbook: Runbook, plan: Plan, findings: Sequence[Finding]) -> None:
    data = {
        "action": runbook.name.replace("-", "_"),
        "cluster": plan.cluster,
        "node": plan.node,
        "tier": plan.tier.value,
        "steps": [*plan.steps, *plan.notes],  # as released: one list for both
        "rules": list(findings),
    }
    title = session.output.line(f"Plan: {plan.what}", Tone.STRONG)
    view: list[Table | str] = [title, *_plan_lines(plan), "", rules_table(findings), "", "Nothing was done: --dry-run."]
    session.output.show("plan", data, view, names=[] if plan.node is None else [plan.node])
