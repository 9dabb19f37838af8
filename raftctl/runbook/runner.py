"""Starts, resumes and aborts runs: plan, rules, confirmation, lock, steps, receipt.

The journal exists before the lock is taken, so the holder of a lock always has a run. To resume a run, the
completed steps are read from the journal, and the runbook carries out or rolls back the remaining steps.

A script may repeat its command whatever happened to the last attempt. So `start` first looks for
an unfinished run with the same goal:

- If the run's journal is on this machine and its process is gone, the run is resumed at once.
- If another run has finished the work (`past_runs.py`), the journal is closed and nothing is changed.
- If only the cluster's lock knows of the run, see `takeover.py`.

Source: docs/runbooks.md.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from contextlib import contextmanager, suppress
from typing import Final

import msgspec

from raft_engine.common.run_record import RunProgress, RunSummary
from raftctl import __version__, signals
from raftctl.actions.perform import warn_of
from raftctl.actions.roles import check_role
from raftctl.actions.settling import Settling
from raftctl.advice import NO_ADVICE, Advice, Command, see
from raftctl.checks.findings import TRANSIENT_RULES, Finding, refusal
from raftctl.checks.runs import command_of
from raftctl.client.context_members import addresses_in
from raftctl.client.etcd.etcd_client import EtcdClient
from raftctl.client.unconfirmed_changes import operator_and_host
from raftctl.cluster.observation import ALL_NODES, Observation
from raftctl.deadline import STARTED_WITHIN_S
from raftctl.errors import CtlError, ExitCode
from raftctl.output.prompt import Tier
from raftctl.runbook.explain import explain_runbook
from raftctl.runbook.framework import AS_REQUESTED, Plan, Run, Runbook
from raftctl.runbook.journal import (
    FORMAT,
    RESUMABLE,
    Journal,
    RunFile,
    find_run,
    naming_unfinished,
    restated,
    unfinished_runs,
)
from raftctl.runbook.lock import ClusterClock, ClusterLock, NoLock, release_finished
from raftctl.runbook.outcome import fields_of_result, reporting
from raftctl.runbook.past_runs import PastRun, open_runs, remember, successor_of, visible_past_runs
from raftctl.runbook.plans import announce_plan, rest_of, sentences, show_plan, steps_left
from raftctl.runbook.receipt import check_receipt, receipt_of, show_receipt, write_receipt
from raftctl.runbook.registry import runbook_of
from raftctl.runbook.state import facts_of
from raftctl.runbook.steps.goal import LEADER_CHANGED
from raftctl.runbook.takeover import Planned, Takeover, current_run, plan_run, visible_lock
from raftctl.session import Session
from raftctl.text import by_count, listed, printable

_FINISHED_ELSEWHERE: Final = "finished_elsewhere"
_TAKEN_OVER: Final = "taken_over"
"""Outcomes of a run whose work another run has finished, or has continued."""

# -- start -----------------------------------------------------------------------------------------


def start(session: Session, runbook: Runbook) -> None:
    """Plan, confirm and run; with `--dry-run` only plan.

    Raises:
        CtlError: `refused` if a rule fails before any change. Otherwise the error says how the run ended.
    """
    with reporting(session, runbook):
        own = [] if session.explains else _with_goal_of(runbook, unfinished_runs(None, ""))
        if own or (runbook.happens_once and not session.explains):
            observed = session.seen or session.client.observe()
            own = [file for file in own if _is_of_cluster(session, file, observed, by_name=runbook.replaces_cluster)]
            session.members_before_run = own[0].began.get("addresses", {}) if own else {}
            past = visible_past_runs(session, observed) if observed.statuses else []
            if _is_done_already(session, runbook, observed, own, past):
                return
            own = [file for file in own if successor_of(file.run_id, past) is None]
            if own and _can_be_resumed_by(session, runbook, observed, own[0]):
                _go_on(session, own[0].run_id, undo=False, typed=runbook)
                return
        # A runbook that replaces the cluster judges unfinished runs by its own rules.
        _start(session, runbook, [] if runbook.replaces_cluster else own)


def _with_goal_of(runbook: Runbook, files: Sequence[RunFile]) -> list[RunFile]:
    found = []
    for file in files:
        with suppress(CtlError):  # the journal may name a runbook of another version
            if file.next_commands and runbook_of(file.began).goal == runbook.goal:
                found.append(file)
    return found


def _is_of_cluster(session: Session, file: RunFile, observed: Observation, *, by_name: bool) -> bool:
    """Return whether a run belongs to this cluster. `by_name` compares only the name, for a run that changes
    the cluster id.
    """
    if by_name and session.settings.context_name == file.began.get("cluster"):
        return True
    return (observed.cluster, observed.cluster_id) == (file.began.get("cluster"), file.began.get("cluster_id", ""))


def _is_done_already(
    session: Session, runbook: Runbook, observed: Observation, own: Sequence[RunFile], past: Sequence[PastRun]
) -> bool:
    """Return whether the command has nothing left to do, and if so print that result.

    The function also closes the runs of this machine that other runs have taken over.
    """
    taken = {file.run_id: successor for file in own if (successor := successor_of(file.run_id, past)) is not None}
    done = [(one, one.what_became_of(run_id)) for run_id, one in taken.items() if one.outcome == "done"]
    if runbook.happens_once and len(taken) == len(own):
        done += [
            (one, f"{runbook.title} was already done by {one}")
            for one in past[::-1]
            if (one.goal, one.outcome) == (runbook.goal, "done")
        ]
    session.check_name(observed.cluster or session.settings.context_name or "")
    for run_id, successor in () if session.flags.dry_run else taken.items():
        _close(run_id, _FINISHED_ELSEWHERE if successor.outcome == "done" else _TAKEN_OVER, successor.what_became_of(run_id))
    if not done or not runbook.still_holds(observed):
        return False
    held = None if session.flags.dry_run else visible_lock(session, observed)
    if held is not None and held.holder.run == done[0][0].run:
        release_finished(session.client, held)
    _show_unchanged(session, runbook, observed.cluster, done[0][0].run, done[0][1])
    return True


def _can_be_resumed_by(session: Session, runbook: Runbook, observed: Observation, file: RunFile) -> bool:
    """Return whether the typed command can resume a run.

    The command must have the run's parameters, and must keep the run's finished steps.
    """
    progress, means = file.progress, msgspec.to_builtins(runbook.params, str_keys=True) | {"timeout_s": None}
    if not progress.begun or msgspec.json.decode(msgspec.json.encode(means)) != file.began["params"] | {"timeout_s": None}:
        return False
    kept = runbook.inherit(session, observed, file.progress)
    return kept is not None and kept.done == progress.done


def _start(session: Session, runbook: Runbook, own: Sequence[RunFile]) -> None:
    """Begin a new run. `own` has this machine's dead runs with the same goal, which the new run replaces."""
    observed, plan, findings, earlier, took_over = planned = _planned(session, runbook, own)
    if session.explains:
        explain_runbook(session, observed, runbook.name, runbook.params, plan, findings)
        return
    other = current_run(session, observed) if earlier is None else None
    stopped = None if other is None or other.running or other.id in took_over else other
    error = refusal(findings, plan.what)
    if error is None and stopped is not None:
        session.output.warn(printable(f"{stopped.text}; starting a new run replaces the cluster's record of that run"))
    if session.flags.dry_run:
        show_plan(session, runbook, plan, findings)
    _check_role(session, runbook, observed, plan.what)
    if not session.flags.dry_run:
        announce_plan(session, plan, findings)
    if error is not None:
        error = naming_unfinished(_brief_refusal(session, error, plan), open_runs(session, observed), _to_finish(stopped))
        other_run = earlier.lock.holder.run if earlier is not None else other and other.id
        error.fields = {"other_run": other_run} if other_run else {}
        raise error
    if session.flags.dry_run:
        return
    warn_of(session, findings)
    session.confirm(plan.tier, plan.what, plan.cluster)
    _begin(session, runbook, planned, [file.run_id for file in own])


def _begin(session: Session, runbook: Runbook, planned: Planned, dead: Sequence[str]) -> None:
    """Carry out a confirmed plan. `dead` has the runs whose lock the new run may take at once."""
    observed, plan, findings, earlier, took_over = planned
    session.deadline.lift()
    journal = Journal.begin(f"{runbook.name}-{plan.node}" if plan.node is not None else runbook.name)
    session.changes.run = journal.run_id
    try:
        finishes = earlier.lock.holder if earlier else None
        lock = _lock_type(runbook)(session.client, journal.run_id, runbook.name, finishes, dead)
        facts = facts_of(plan.state) if plan.state is not None else {}
        facts |= earlier.progress.facts if earlier is not None else {}
        facts |= {"took_over": took_over} if took_over else {}
        facts |= {"repairs": True} if _is_repair(session, runbook, observed) else {}
        run = Run(session, runbook, journal, lock, RunProgress(dict(facts)), session.flags.override)
        began = _began(session, runbook, plan, findings) | {"cluster_id": observed.cluster_id, "run": journal.run_id}
        run.write("run_begun", **began, facts=facts, steps=[step.name for step in runbook.steps(run)])
        if earlier is not None:
            _inherit(run, earlier)
        try:
            _try_tools(runbook, run)
            _take_lock(session, lock, observed, resuming=earlier is not None)
        except (CtlError, KeyboardInterrupt) as trouble:
            lock.release_leftover()
            ended = trouble if isinstance(trouble, CtlError) else CtlError("interrupted", "interrupted", unchanged=True)
            raise run.ended(ended) from trouble
        if not lock.is_held:
            run.note(
                "cannot lock the cluster, as it accepts no writes: make sure that no other operator changes its members"
            )
        _take_over(runbook, run, lock)
        if run.progress.undoing:
            _undo(session, runbook, run, lock, journal, why="the interrupted run had already begun its rollback")
        else:
            _execute(session, runbook, run, journal, lock)
    finally:
        journal.close()


def _take_lock(session: Session, lock: ClusterLock, observed: Observation, *, resuming: bool) -> None:
    """Take the lock, even if an election has begun since the plan was made."""
    settling = Settling(session, observed)
    while True:
        try:
            return lock.take(force="no-lock" in session.flags.override, resuming=resuming)
        except CtlError as error:
            if error.code not in LEADER_CHANGED or not settling.again(observed):
                raise


def _check_role(session: Session, runbook: Runbook, observed: Observation, what: str) -> None:
    nodes = [status.node_id for status in observed.of_members]
    if runbook.node is not None:
        nodes = [node for node in nodes if node == runbook.node or observed.leads(node)]
    check_role(session, runbook.role, nodes, what)


def _is_repair(session: Session, runbook: Runbook, observed: Observation) -> bool:
    """Return whether the run rebuilds a node because that node is faulty."""
    if not runbook.rebuilds or runbook.node is None:
        return False
    status = observed.status(runbook.node)
    return session.flags.is_fix or status is None or status.is_damaged or not observed.is_up(runbook.node)


def _to_finish(stopped: RunSummary | None) -> Advice:
    return Advice(printable(stopped.text), Advice("to finish it", command_of(stopped.command))) if stopped else NO_ADVICE


def _inherit(run: Run, earlier: Takeover) -> None:
    """Write the steps of an earlier run into the journal of the run that finishes the earlier run."""
    by = f"by run {printable(earlier.lock.holder.run)}"
    for step in earlier.progress.begun:
        run.write("step_begun", step=step, summary=by)
        if step in earlier.progress.done:
            run.write("step_done", step=step, facts={}, summary=by)
    if earlier.progress.undoing:
        run.write("undoing", why=f"started {by}")
    run.is_resumed = True
    run.show_progress()


def _take_over(runbook: Runbook, run: Run, lock: ClusterLock) -> None:
    """Close the runs that this run has taken over, so that no machine resumes them."""
    for run_id in runbook.state.took_over:
        _close(run_id, _TAKEN_OVER, f"run {run_id} was taken over by run {run.run_id}")
    if runbook.state.took_over and lock.is_held and not runbook.has_stopped_writes(run):
        _remember(runbook, run, "unfinished")


def _close(run_id: str, outcome: str, message: str) -> None:
    """End the journal of a run, if it is on this machine, unfinished, and not in use."""
    with suppress(CtlError):
        journal, file = Journal.reopen(run_id)
        try:
            if file.outcome in RESUMABLE:
                journal.write("run_ended", outcome=outcome, exit_code=0, message=message)
        finally:
            journal.close()


def _remember(runbook: Runbook, run: Run, outcome: str) -> None:
    state = runbook.state
    has_rebuilt = state.repairs and outcome in {"done", "digest_mismatch"}
    if (state.took_over or has_rebuilt) and not runbook.replaces_cluster:
        entry = PastRun(
            run=run.run_id,
            cluster_id=run.cluster_id,
            goal=runbook.goal,
            operator=operator_and_host(),
            outcome=outcome,
            at=ClusterClock(run.client).now(),
            took_over=state.took_over,
            repaired=runbook.node if has_rebuilt else None,
        )
        remember(run.session, entry)


def _planned(session: Session, runbook: Runbook, own: Sequence[RunFile]) -> Planned:
    """Make the plan. Plan again while the only failing rules are transient, or are rules that the runbook awaits.

    Before a refusal all nodes are polled with the full timeout, so that a slow node is not mistaken for a
    dead node.
    """
    settling, starting = None, session.deadline.within(STARTED_WITHIN_S)
    is_noted = with_full_timeout = False
    seen = session.seen  # the command has just polled
    last: Planned | None = None
    while True:
        try:
            observed = seen or _observe(session, runbook, last.observed if last else None, fully=with_full_timeout)
        except CtlError as error:
            may_start = error.code == "unreachable" and bool(runbook.awaits) and not session.flags.dry_run
            if not may_start or starting.is_over or not session.deadline.again(every_s=0.5):
                raise
            continue
        seen = None
        planned = _round(session, runbook, observed, last, own)
        if planned is last:
            return planned
        last = planned
        failed = {item.rule for item in last.findings if item.verdict.refuses}
        is_unsure = not with_full_timeout and any(node.status is None for node in observed.nodes)
        if not failed or session.deadline.is_over or (session.flags.dry_run and not is_unsure):
            return last
        if is_unsure:
            with_full_timeout = True
            continue
        settling = settling or Settling(session, observed)
        if failed <= TRANSIENT_RULES and settling.again(observed):
            continue
        if not failed <= runbook.awaits or starting.is_over or not session.deadline.again(every_s=0.5):
            return last
        if not is_noted:
            missing = "; ".join(item.measured for item in last.findings if item.verdict.refuses)
            session.output.note(f"waiting up to {starting.seconds:g} s: {missing}")
            is_noted = True


def _observe(session: Session, runbook: Runbook, last: Observation | None, *, fully: bool) -> Observation:
    """Poll all nodes.

    Raises:
        CtlError: No node answers, and the runbook needs a node that answers.
    """
    slow = ALL_NODES if fully else ()
    if runbook.replaces_cluster:
        return session.unless_cut_short(session.client.observe(full_timeout_for=slow), last)
    return session.observe(full_timeout_for=slow, last=last)


def _round(
    session: Session, runbook: Runbook, observed: Observation, last: Planned | None, own: Sequence[RunFile]
) -> Planned:
    """Plan once. Return `last` instead if the deadline cut short the poll, or cut short the requests of a failing plan."""
    if last is not None and observed is last.observed:
        return last
    session.check_name(observed.cluster or session.settings.context_name or "")
    try:
        planned = plan_run(session, runbook, observed, own)
    except CtlError as error:
        if last is not None and session.deadline.is_over:
            return last
        run = current_run(session, observed)
        other = None if run is None or run.running or run.command == str(runbook.command) else run
        raise naming_unfinished(error, open_runs(session, observed), _to_finish(other)) from error
    is_refused = any(item.verdict.refuses for item in planned.findings)
    return last if last is not None and is_refused and session.deadline.is_over else planned


def _brief_refusal(session: Session, error: CtlError, plan: Plan) -> CtlError:
    """Return the refusal without the numbers, which the plan has just shown."""
    if not session.output.for_people or session.flags.quiet:
        return error
    failed = f"{by_count(len(error.rule_ids), 'the check', 'the checks')} {listed(error.rule_ids)} failed"
    return restated(error, error.code, f"refused to {plan.what}: {failed}", unchanged=True)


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
        "members": [node.management for node in (session.seen.nodes if session.seen else ()) if node.status is not None],
        "addresses": addresses_in(session.seen) if session.seen and not isinstance(session.client, EtcdClient) else {},
        "node": plan.node,
        "tier": plan.tier,
        "reason": session.flags.reason,
        "overrides": list(session.flags.override),
        "operator": operator_and_host(),
        "version": __version__,
        "rules": msgspec.to_builtins(list(findings), enc_hook=str),
    }


def _try_tools(runbook: Runbook, run: Run) -> None:
    """Try the tools of all remaining steps before the first change.

    Raises:
        CtlError: `refused` if a tool does not work.
    """
    for step in () if run.progress.undoing else steps_left(runbook, run, undo=False):
        try:
            step.try_tools(run)
        except CtlError as error:
            if error.exit_code is not ExitCode.ATTENTION:
                raise
            message = f"the step '{step.title}' would fail: {error.message}"
            raise CtlError("refused", message, unchanged=True, hint=error.hint, rule_ids=["tools-work"]) from error


def _execute(session: Session, runbook: Runbook, run: Run, journal: Journal, lock: ClusterLock) -> None:
    """Run the remaining steps, then write the receipt."""
    with _releasing(runbook, run, journal, lock):
        signals.interrupt_on_sigterm()
        run.forward(runbook)
        signals.ignore_all()
        _remember(runbook, run, "done")
        run.write("run_ended", outcome="done", exit_code=0, receipt=runbook.receipt(run))
    _finish(session, runbook, journal)


def _finish(session: Session, runbook: Runbook, journal: Journal) -> None:
    data = receipt_of(journal)
    try:
        path = write_receipt(journal, data)
    except OSError as error:
        problem = f"the run is done, but its receipt cannot be written next to {journal.path}: {error.strerror}"
        session.output.warn(problem, "once there is space", Command("runs resume", journal.run_id))
        path = None
    show_receipt(session, runbook, data | fields_of_result(journal.run_id) | {"outcome": "done", "changed": True}, path)


def _show_unchanged(session: Session, runbook: Runbook, cluster: str, run_id: str, why: str) -> None:
    """Print the result of a command whose work another run has done."""
    data = {"command": runbook.name, "cluster": cluster, "node": runbook.node, "outcome": "done", "changed": False}
    view = [printable(f"{why[:1].upper()}{why[1:]}. Nothing is left to do.")]
    session.output.show("receipt", data | fields_of_result(run_id) | {"message": why}, view, names=[run_id])


@contextmanager
def _releasing(runbook: Runbook, run: Run, journal: Journal, lock: ClusterLock) -> Iterator[None]:
    """Release the lock when the run ends, and print the path of the journal if the run failed."""
    try:
        yield
    except CtlError as error:
        run.output.note(f"journal: {journal.path}")
        if error.code == "needs_attention":
            lock.leave()
        else:
            _remember(runbook, run, error.code)
            lock.release()
        raise
    lock.release()


# -- resume ----------------------------------------------------------------------------------------


def resume(session: Session, run_id: str) -> None:
    """Continue a run where its journal ends: with the next step, or with the undo that had started.

    Raises:
        CtlError: The run has ended, another process is executing it, its journal was changed, or a rule of
            its next step fails. Otherwise the error says how the run ended, and is `undone` if only the undo
            was finished.
    """
    with reporting(session):
        _go_on(session, run_id, undo=False)


def abort(session: Session, run_id: str) -> None:
    """Undo a run, if that is still possible.

    Raises:
        CtlError: As for `resume`; `needs_attention` if an undo is not possible.
    """
    with reporting(session):
        _go_on(session, run_id, undo=True)


def rehearse(session: Session, file: RunFile, *, undo: bool, typed: Runbook | None = None) -> None:
    """Show the remaining steps of a run and their rules, and change nothing.

    Raises:
        CtlError: The run would be refused now.
    """
    runbook, progress = typed or runbook_of(file.began), file.progress
    run = Run(session, runbook, None, NoLock(session.client, "", runbook.name), progress, _overrides(session, file))
    run.run_id, undo = file.run_id, undo or progress.undoing
    what, cluster = _what(runbook, file, undo=undo), str(file.began.get("cluster"))
    left = sentences(steps_left(runbook, run, undo=undo), undo=undo) if file.next_commands else []
    plan, observed = Plan(cluster=cluster, what=what, findings=[], steps=left, tier=_tier(file), node=runbook.node), None
    notes = [f"{file.run_id}: {file.outcome}", f"steps done: {', '.join(progress.done) or 'none'}"]
    try:
        if file.next_commands:
            observed = _check_cluster(session, file, by_name=runbook.replaces_cluster)
            if ending := _ending_elsewhere(session, runbook, run, observed):
                plan, observed = msgspec.structs.replace(plan, steps=[f"close the run, because {ending[1]}"]), None
            else:
                plan = rest_of(runbook, run, what, plan.tier, undo=undo)
    except CtlError as error:
        if error.exit_code is not ExitCode.UNREACHABLE:
            raise
        session.output.warn(f"cannot run the checks of the remaining steps: {error.message}")
    notes += [printable(f"the runbook runs: {command}") for command in runbook.commands(cluster)]
    steps = {
        f"steps_{end}": [one["step"] for one in file.records if one["event"] == f"step_{end}"] for end in ("begun", "done")
    }
    more = {"run": file.run_id, "outcome": file.outcome, **steps}
    plan = msgspec.structs.replace(plan, notes=[*notes, *plan.notes])
    show_plan(session, runbook, plan, plan.findings, more | {"next": file.next_commands})
    if observed is not None:
        _check_role(session, runbook, observed, what)
        _check_rest(runbook, run, plan)


def _go_on(session: Session, run_id: str, *, undo: bool, typed: Runbook | None = None) -> None:
    """Resume or abort a run.

    `typed` is the runbook if the run's own command was typed again. That command then needs its usual
    confirmation.
    """
    session.deadline.lift()
    session.changes.check_with = Command("runs show", run_id)
    session.changes.run = run_id
    if typed is not None and session.flags.dry_run:
        rehearse(session, find_run(run_id), undo=False, typed=typed)
        return
    journal, file = Journal.reopen(run_id)
    session.changes.reason = session.flags.reason or str(file.began.get("reason") or "")
    try:
        runbook = typed or runbook_of(file.began)
        _check_receipt(file)
        if file.outcome not in RESUMABLE:
            _lock_type(runbook)(session.client, journal.run_id, runbook.name).release_leftover()
            _is_over(session, runbook, journal, file, undo=undo)
            return
        observed = _check_cluster(session, file, by_name=runbook.replaces_cluster)
        session.members_before_run = file.began.get("addresses", {})
        progress = file.progress
        lock = _lock_type(runbook)(session.client, journal.run_id, runbook.name, None, progress.facts.get("took_over", ()))
        run = Run(session, runbook, journal, lock, progress, _overrides(session, file))
        _check_steps(runbook, run, file)
        if ending := _ending_elsewhere(session, runbook, run, observed):
            journal.write("run_ended", outcome=ending[0], exit_code=0, message=ending[1])
            lock.release_leftover()
            _is_over(session, runbook, journal, find_run(run_id), undo=undo)
            return
        goes_back = undo or progress.undoing
        plan = rest_of(runbook, run, _what(runbook, file, undo=goes_back), _tier(file), undo=goes_back)
        _check_role(session, runbook, observed, plan.what)
        announce_plan(session, plan, plan.findings)
        _check_rest(runbook, run, plan)
        if typed is not None:
            session.confirm(plan.tier, plan.what, plan.cluster)
        if not goes_back:
            _try_tools(runbook, run)
        run.show_progress()
        lock.take(force="no-lock" in session.flags.override, resuming=True)
        run.write("run_resumed", operator=operator_and_host(), version=__version__, undo=goes_back)
        _take_over(runbook, run, lock)
        if goes_back:
            _undo(session, runbook, run, lock, journal, why=None if undo else _why_undone(file))
        else:
            _execute(session, runbook, run, journal, lock)
    finally:
        journal.close()


def _overrides(session: Session, file: RunFile) -> list[str]:
    return [*file.began.get("overrides", []), *session.flags.override]


def _tier(file: RunFile) -> Tier:
    return next((tier for tier in Tier if tier.value == file.began.get("tier")), Tier.SEVERE)


def _what(runbook: Runbook, file: RunFile, *, undo: bool) -> str:
    verb = "roll back" if undo else "resume"
    return printable(f"{verb} {runbook.title} on cluster {file.began.get('cluster')} (run {file.run_id})")


def _ending_elsewhere(session: Session, runbook: Runbook, run: Run, observed: Observation) -> tuple[str, str] | None:
    """Return the outcome of a run whose work another run has taken over, and a sentence that describes the outcome."""
    successor = successor_of(run.run_id, visible_past_runs(session, observed) if observed.statuses else [])
    if successor is not None:
        return _FINISHED_ELSEWHERE if successor.outcome == "done" else _TAKEN_OVER, successor.what_became_of(run.run_id)
    why = runbook.why_needless(run, observed)
    return (_FINISHED_ELSEWHERE, f"{why} since run {run.run_id} began") if why else None


def _check_rest(runbook: Runbook, run: Run, plan: Plan) -> None:
    """Refuse to resume a run whose next step would be refused. The run can still be resumed later.

    Raises:
        CtlError: `refused` if a rule of the next step does not hold.
    """
    if (error := refusal(plan.findings, plan.what)) is not None:
        error.add_hint(run.how_to_continue(runbook, way_back=True, when="once the checks pass"))
        raise _brief_refusal(run.session, error, plan)


def _is_over(session: Session, runbook: Runbook, journal: Journal, file: RunFile, *, undo: bool) -> None:
    """Report that the run has ended. Write the receipt if a crash kept the run from writing it."""
    message = str(file.records[-1].get("message"))
    if file.outcome == "done" and not undo:
        session.output.note(f"run {file.run_id} has already finished, with this result:")
        _finish(session, runbook, journal)
    elif file.outcome == _FINISHED_ELSEWHERE and not undo:
        _show_unchanged(session, runbook, str(file.began.get("cluster")), file.run_id, message)
    elif file.outcome in {_FINISHED_ELSEWHERE, _TAKEN_OVER}:
        raise CtlError("refused", message, unchanged=True, hint=see("doctor"), rule_ids=["run-open"])
    elif undo and file.outcome != "done":
        _show_undone(
            session, journal, f"there is nothing to roll back: run {file.run_id} has already ended ({file.outcome})"
        )
    else:
        hint = see("runs show", file.run_id)
        raise CtlError("refused", f"run {file.run_id} has already ended ({file.outcome})", hint=hint, rule_ids=["run-open"])


def _check_receipt(file: RunFile) -> None:
    """Check that the receipt, if any, matches the journal. A receipt is written last, so its journal must be complete.

    Raises:
        CtlError: `journal_damaged` if the two files do not match.
    """
    receipt = check_receipt(file)
    if receipt is not None and not receipt["matches"]:
        message = f"{receipt['path']} does not match {file.path}: the journal is cut short, or one of the two was changed"
        raise CtlError("journal_damaged", message, hint=Advice("to see the journal", Command("runs show", file.run_id)))


def _check_cluster(session: Session, file: RunFile, *, by_name: bool) -> Observation:
    """Poll the cluster of a run.

    Args:
        by_name: The run changes the id of the cluster, so only the name is compared, and no node has to answer.

    Raises:
        CtlError: The cluster is not the cluster of the run, or is not the cluster that `--confirm` names.
    """
    if by_name and session.settings.context_name == file.began.get("cluster"):
        session.check_name(str(file.began["cluster"]))
        return Observation(nodes=())
    if isinstance(session.client, EtcdClient):  # the run may have stopped the only endpoint
        session.client.identity.resume(file.began.get("cluster_id", ""), file.began.get("members", []))
    observed = session.observe()
    session.check_name(observed.cluster)
    wanted = str(file.began.get("cluster"))
    if not _is_of_cluster(session, file, observed, by_name=False):
        raise CtlError(
            "refused",
            f"run {file.run_id} belongs to cluster {wanted!r}, but this is "
            f"{'another cluster of that name' if observed.cluster == wanted else repr(observed.cluster)}",
            unchanged=True,
            hint=f"choose the run's cluster with -c NAME, or -e {' -e '.join(file.began.get('endpoints', []))}",
            rule_ids=["same-cluster"],
        )
    return observed


def _check_steps(runbook: Runbook, run: Run, file: RunFile) -> None:
    """Check that this version has the steps of the journal.

    Raises:
        CtlError: Another version of raftctl wrote the journal, with other steps.
    """
    begun, known = file.began.get("steps"), [step.name for step in runbook.steps(run)]
    if begun != known:
        message = f"run {file.run_id} has the steps {begun}, but this version of raftctl has {known}"
        hint = f"use the version of raftctl that started it: {file.began.get('version')}"
        raise CtlError("journal_damaged", message, unchanged=True, hint=hint)


def _why_undone(file: RunFile) -> str:
    """Return the reason of the undo that the journal ends with."""
    return next(str(record["why"]) for record in reversed(file.records) if record["event"] == "undoing")


def _undo(session: Session, runbook: Runbook, run: Run, lock: ClusterLock, journal: Journal, *, why: str | None) -> None:
    """Undo a run on request if `why` is None. Otherwise finish the undo of a failed run, and raise the failure."""
    what, cause = (
        ("the run was aborted", AS_REQUESTED) if why is None else ("finished the rollback of a run that had failed", why)
    )
    with _releasing(runbook, run, journal, lock):
        signals.ignore_all()
        ended = run.back(runbook, what, CtlError("aborted", cause))
        if ended.code == "undone" and why is not None:
            ended.add_hint("to start again", runbook.command)
        if ended.code != "undone" or why is not None:
            raise ended
        _remember(runbook, run, "undone")
    _show_undone(session, journal, ended.message)


def _show_undone(session: Session, journal: Journal, message: str) -> None:
    data = fields_of_result(journal.run_id) | {"outcome": "undone", "message": message}
    session.output.show("run-undone", data, [message], names=[journal.run_id])
