"""Starts, resumes and aborts runs: plan, rules, confirmation, lock, steps, receipt.

The journal exists before the lock is taken, so the holder of a lock always has a run. To resume a run, the
completed steps are read from the journal, and the runbook carries out or rolls back the remaining steps.

A script may repeat its command whatever happened to the last attempt. So `start` first looks for unfinished runs
with the same *goal*, which is a digest of the runbook's name and of what its parameters ask for:

- A *dead run* has its journal on this machine, and its process is gone. It is resumed in that journal if the command
  allows that. Otherwise a new run *takes it over*: the new run does the work, and closes the old journal.
- A run on any machine may have taken a dead run over already. The cluster remembers this *successor*
  (`past_runs.py`). If the successor has finished and its result still holds, nothing is left to do.
- If only the cluster's lock knows of the run, planning finds it there (`takeover.py`). If the new run continues the
  steps of the run in the lock, that run is `Planned.earlier`.

`cluster_run` is the run that `status` shows as in progress or stopped, whatever its goal. It serves only to word
warnings and refusals.

Source: docs/runbooks.md.
"""

from __future__ import annotations

import copy
import enum
from collections.abc import Collection, Iterator, Sequence
from contextlib import closing, contextmanager, suppress
from typing import Final, NamedTuple

import msgspec

from raft_engine.common.run_record import RunProgress, RunSummary
from raftctl import __version__, signals
from raftctl.actions.action import plan_for
from raftctl.actions.confirmation import confirm_plans
from raftctl.actions.roles import check_role
from raftctl.actions.settling import Settling, Starting
from raftctl.advice import NO_ADVICE, Advice, Command, see
from raftctl.checks.findings import TRANSIENT_RULES, Finding, finding, refusal
from raftctl.checks.recovery_advice import advise_on_lost_machine
from raftctl.checks.runs import command_of
from raftctl.client.context_members import addresses_in
from raftctl.client.unconfirmed_changes import operator_and_host
from raftctl.cluster.observation import ALL_NODES, Observation
from raftctl.config.settings import Engine
from raftctl.errors import CtlError, ExitCode
from raftctl.output.prompt import Tier, is_interactive
from raftctl.runbook.explain import explain_runbook
from raftctl.runbook.framework import AS_REQUESTED, Plan, Run, Runbook
from raftctl.runbook.journal import (
    RESUMABLE,
    Journal,
    RunBegun,
    RunFile,
    find_run,
    name_unfinished_run,
    restated,
    unfinished_runs,
)
from raftctl.runbook.lock import ClusterLock, NoLock, current_run, release_finished, visible_lock
from raftctl.runbook.outcome import fields_of_result, reporting
from raftctl.runbook.past_runs import PastRun, not_taken_over, open_runs, successor_of, visible_past_runs, why_too_soon
from raftctl.runbook.plans import announce_plan, rest_of, sentences, show_plan, steps_left
from raftctl.runbook.receipt import check_receipt, receipt_of, show_receipt, write_receipt
from raftctl.runbook.registry import runbook_of
from raftctl.runbook.state import Facts, facts_of
from raftctl.runbook.steps.goal import LEADER_CHANGED
from raftctl.runbook.takeover import EarlierRun, Planned, plan_run
from raftctl.session import Session
from raftctl.text import by_count, listed, printable

_FINISHED_ELSEWHERE: Final = "finished_elsewhere"
_TAKEN_OVER: Final = "taken_over"
"""Outcomes of a run whose work another run has finished, or has continued."""
_NOT_POLLED: Final = Observation(nodes=())


class _Ending(NamedTuple):
    """The end of a run that another run has made needless: `_FINISHED_ELSEWHERE` or `_TAKEN_OVER`, and the reason."""

    outcome: str
    message: str
    exit_code: int = ExitCode.DONE


# -- start -----------------------------------------------------------------------------------------


class Course(enum.Enum):
    """What a command does about the earlier runs with its goal."""

    START = enum.auto()
    RESUME = enum.auto()
    TAKE_OVER = enum.auto()
    NOTHING = enum.auto()


class Decision(NamedTuple):
    """The result of `decide`.

    Attributes:
        run_id: The earlier run that causes the course. It is empty for `START`.
        why: For `NOTHING`, a sentence that says why nothing is left to do.
    """

    course: Course
    run_id: str = ""
    why: str = ""


def decide(
    runbook: Runbook, dead: Sequence[str], past: Sequence[PastRun], *, holds: bool, resumable: Collection[str]
) -> Decision:
    """Decide what a command does about earlier runs with its goal. The function is pure.

    A run that only the cluster's lock knows of is not decided here, because the lock may expire while the plan is
    made. Planning finds such a run, and the new run takes it over.

    Args:
        dead: This machine's unfinished runs with the command's goal whose process is gone, the latest first.
        past: What the cluster remembers of runs, the oldest first.
        holds: Whether the cluster is still in the state that a finished run with this goal would have left.
        resumable: The dead runs that the command can continue in their own journals.
    """
    without_successor = []
    for run_id in dead:
        successor = successor_of(run_id, past)
        if successor is None:
            without_successor.append(run_id)
        elif holds and successor.outcome == "done":
            return Decision(Course.NOTHING, successor.run, successor.what_became_of(run_id))

    if without_successor:
        latest = without_successor[0]
        if latest in resumable:
            return Decision(Course.RESUME, latest)
        if runbook.replaces_cluster:  # such a runbook judges unfinished runs by its own rules
            return Decision(Course.START)
        return Decision(Course.TAKE_OVER, latest)

    done = [one for one in past if one.goal == runbook.goal and one.outcome == "done"]
    if holds and runbook.happens_once and done:
        return Decision(Course.NOTHING, done[-1].run, f"{runbook.title} was already done by {done[-1]}")
    return Decision(Course.START)


class DeadRuns(NamedTuple):
    """The result of `dead_runs`.

    Attributes:
        files: The journals of the dead runs with one of the runbook's goals, the latest first.
        observed: The poll of the cluster that these runs belong to.
        past: What that cluster remembers of runs.
    """

    files: Sequence[RunFile] = ()
    observed: Observation = _NOT_POLLED
    past: Sequence[PastRun] = ()


def start(session: Session, runbook: Runbook, found: DeadRuns | None = None) -> None:
    """Plan, confirm and run; with `--dry-run` only plan. `found` is the result of `dead_runs`, if the caller has it.

    Raises:
        CtlError: `refused` or `locked` if a rule fails before any change. Otherwise the error says how the run ended.
    """
    with reporting(session, runbook):
        dead = found or dead_runs(session, runbook)
        is_dry_run = session.flags.dry_run
        if not is_dry_run:
            _close_taken_over(dead)
        session.members_before_run = dead.files[0].began.addresses if dead.files else {}
        session.node_of_run = runbook.node

        course, run_id, why = _decide_on_dead_runs(session, runbook, dead)
        match course:
            case Course.NOTHING:
                if not is_dry_run:
                    _release_lock_of(session, dead.observed, run_id)
                session.exit_code = next(one.exit_code for one in dead.past if one.run == run_id)
                _show_unchanged(session, runbook, dead.observed.cluster, run_id, why)
            case Course.RESUME if is_dry_run:
                _attach_to_run(session, run_id)
                rehearse(session, find_run(run_id), undo=False, typed=runbook)
            case Course.RESUME:
                _continue_run(session, run_id, is_abort=False, typed=runbook)
            case Course.TAKE_OVER:
                _start_new_run(session, runbook, replaced=not_taken_over(dead.files, dead.past))
            case Course.START:
                _start_new_run(session, runbook, replaced=[])


def _start_new_run(session: Session, runbook: Runbook, replaced: Sequence[RunFile]) -> None:
    planned = approve(session, runbook, replaced)
    if planned is not None:
        _carry_out(session, runbook, planned, [file.run_id for file in replaced])


def _decide_on_dead_runs(session: Session, runbook: Runbook, dead: DeadRuns) -> Decision:
    """Find out what `decide` needs to know, and return its decision."""
    candidates = not_taken_over(dead.files, dead.past)[:1]  # only the latest run is ever resumed
    resumable = [file.run_id for file in candidates if _can_be_resumed_by(session, runbook, dead.observed, file)]
    past_result_holds = bool(dead.past) and runbook.still_holds(dead.observed)
    dead_ids = [file.run_id for file in dead.files]
    return decide(runbook, dead_ids, dead.past, holds=past_result_holds, resumable=resumable)


def dead_runs(session: Session, runbook: Runbook) -> DeadRuns:
    """Return the dead runs. Nothing is asked of the cluster if no earlier run can matter to the command."""
    with_same_goal = []
    for file in unfinished_runs(cluster=None, cluster_id=""):
        with suppress(CtlError):  # the journal may name a runbook of another version
            if file.next_commands and runbook_of(file.began).goal in runbook.goals:
                with_same_goal.append(file)
    earlier_run_may_matter = bool(with_same_goal) or runbook.happens_once
    if session.explains or not earlier_run_may_matter:
        return DeadRuns()
    observed = session.seen or session.client.observe()
    session.check_name(session.cluster_name(observed))
    of_cluster = [
        file for file in with_same_goal if _belongs_by_name(session, runbook, file) or _belongs_by_id(file, observed)
    ]
    past = visible_past_runs(session, observed) if observed.statuses else []
    return DeadRuns(of_cluster, observed, past)


def _belongs_by_name(session: Session, runbook: Runbook, file: RunFile) -> bool:
    """Return whether the context's name is enough to show that a run belongs to this cluster.

    That is so only for a runbook that needs no node to answer. Such a run may change the id of the cluster.
    """
    return not runbook.needs_nodes and session.settings.context_name == file.began.cluster


def _belongs_by_id(file: RunFile, observed: Observation) -> bool:
    """Return whether the polled cluster has the name and the id that a run has recorded."""
    return (observed.cluster, observed.cluster_id) == (file.began.cluster, file.began.cluster_id)


def _close_taken_over(dead: DeadRuns) -> None:
    """End the journals of the dead runs that another run has taken over."""
    for file in dead.files:
        if (successor := successor_of(file.run_id, dead.past)) is not None:
            _end_journal(file.run_id, _ending_by(successor, file.run_id))


def _ending_by(successor: PastRun, run_id: str) -> _Ending:
    outcome = _FINISHED_ELSEWHERE if successor.outcome == "done" else _TAKEN_OVER
    return _Ending(outcome, successor.what_became_of(run_id), successor.exit_code)


def _release_lock_of(session: Session, observed: Observation, finished_run: str) -> None:
    """Release the cluster's lock if a run that has finished still holds it."""
    held = visible_lock(session, observed)
    if held is not None and held.holder.run == finished_run:
        release_finished(session.client, held)


def _can_be_resumed_by(session: Session, runbook: Runbook, observed: Observation, file: RunFile) -> bool:
    """Return whether the typed command can resume a run.

    The command must have the run's parameters, and must keep the run's finished steps.
    """
    progress = file.progress
    recorded = runbook_of(file.began)  # a runbook adds the parameters that older journals lack
    if not progress.begun or _params_without_timeout(runbook) != _params_without_timeout(recorded):
        return False
    kept = runbook.inherit(session, observed, file.progress)
    return kept is not None and kept.done == progress.done


def _params_without_timeout(runbook: Runbook) -> dict[str, object]:
    params: dict[str, object] = msgspec.json.decode(msgspec.json.encode(runbook.params))
    return params | {"timeout_s": None, "has_timeout": None}


def approve(session: Session, runbook: Runbook, replaced: Sequence[RunFile]) -> Planned | None:
    """Plan a new run, and return the plan once it is confirmed. Return None if the plan is only to be shown.

    `replaced` has the dead runs with the same goal, which the new run replaces.
    """
    planned = _settled_plan(session, runbook, replaced)
    if session.explains:
        explain_runbook(session, planned.observed, runbook, planned.plan)
        return None

    cluster_run = None
    if planned.earlier is None:  # the plan starts from the first step
        _check_not_too_soon(session, runbook, planned.observed)
        cluster_run = current_run(session, planned.observed)

    run = _run_without_journal(session, runbook, planned)
    if session.flags.dry_run:
        _present_plan(run, planned, cluster_run)
        return None
    _check_role(session, runbook, planned.observed, planned.plan.what)
    _present_plan(run, planned, cluster_run)
    session.warn_of(planned.plan.findings)

    def plan_again(now: Observation) -> Plan:
        latest = plan_run(session, copy.copy(runbook), now, replaced)
        latest_run = _run_without_journal(session, runbook, latest)
        return _with_scope(latest_run, _with_broken_tools(run, latest.plan))

    plan = msgspec.structs.replace(_with_scope(run, planned.plan), again=plan_again)
    confirm_plans(session, [plan], plan.what, planned.observed)
    return planned


def _with_scope(run: Run, plan: Plan) -> Plan:
    """Return the plan with the steps that its run has left as its scope."""
    steps = steps_left(run.runbook, run.progress, undo=run.progress.undoing)
    return msgspec.structs.replace(plan, scope=[printable(f"the step {step.name}") for step in steps])


def _check_not_too_soon(session: Session, runbook: Runbook, observed: Observation) -> None:
    """Refuse to rebuild a node if `why_too_soon` gives a reason."""
    if runbook.rebuilds and (why := why_too_soon(session, observed, runbook.node)):
        raise CtlError("refused", why, unchanged=True, hint=Advice("then", runbook.command))


def _present_plan(run: Run, planned: Planned, cluster_run: RunSummary | None) -> None:
    """Try the tools, and print the plan. Then raise the refusal if a rule fails."""
    session = run.session
    plan = _with_broken_tools(run, planned.plan)
    error = refusal(plan.findings, plan.what)
    if error is None:
        _warn_of_stopped_run(session, planned, cluster_run)
    if session.flags.dry_run:  # the plan is the result, so it is printed even for a caller who lacks the role
        show_plan(session, run.runbook, plan)
        _check_role(session, run.runbook, planned.observed, plan.what)
    else:
        announce_plan(session, plan)
    if error is not None:
        raise _with_other_runs(session, _brief_refusal(session, error, plan), planned, cluster_run)


def _warn_of_stopped_run(session: Session, planned: Planned, cluster_run: RunSummary | None) -> None:
    stopped = _stopped_run_left_behind(cluster_run, planned)
    if stopped is not None:
        session.output.warn(printable(f"{stopped.text}; starting a new run replaces the cluster's record of that run"))


def _with_other_runs(session: Session, error: CtlError, planned: Planned, cluster_run: RunSummary | None) -> CtlError:
    """Return the refusal of a plan, extended by the unfinished runs that may be its cause."""
    unfinished = open_runs(session, planned.observed)
    how_to_finish = _advice_to_finish(_stopped_run_left_behind(cluster_run, planned))
    extended = name_unfinished_run(error, unfinished, how_to_finish)
    other_id = _run_to_name_in_refusal(cluster_run, planned)
    extended.fields = {"other_run": other_id} if other_id else {}
    return extended


def _stopped_run_left_behind(cluster_run: RunSummary | None, planned: Planned) -> RunSummary | None:
    """Return the cluster's run if that run has stopped, and the plan does not take it over."""
    if cluster_run is None or cluster_run.running or cluster_run.id in planned.took_over:
        return None
    return cluster_run


def _run_to_name_in_refusal(cluster_run: RunSummary | None, planned: Planned) -> str | None:
    """Return the id of the run whose steps the plan continues, or else of the cluster's run."""
    if planned.earlier is not None:
        return planned.earlier.lock.holder.run
    return cluster_run.id if cluster_run is not None else None


def _run_without_journal(session: Session, runbook: Runbook, planned: Planned) -> Run:
    """Return the run that a plan would begin, without a journal and a lock.

    It gets a copy of the runbook, because a runbook may keep a driver, which is bound to its run.
    """
    inherited = planned.earlier.progress if planned.earlier else RunProgress()
    progress = msgspec.structs.replace(inherited, facts=_initial_facts(planned))
    return Run(session, copy.copy(runbook), progress, session.flags.override)


def _initial_facts(planned: Planned) -> Facts:
    """Return the facts with which a run begins."""
    of_plan = facts_of(planned.plan.state) if planned.plan.state is not None else {}
    inherited = planned.earlier.progress.facts if planned.earlier is not None else {}
    return of_plan | inherited


def _carry_out(session: Session, runbook: Runbook, planned: Planned, replaced_ids: Sequence[str]) -> None:
    """Carry out a confirmed plan as a new run.

    The new run inherits the steps of `planned.earlier`, if there is such a run, and closes all runs in
    `planned.took_over`. If one of the dead runs in `replaced_ids` holds the lock, the new run may take it at once.
    """
    observed, plan, earlier, took_over = planned
    session.deadline.lift()
    journal = Journal.begin(f"{runbook.name}-{plan.node}" if plan.node is not None else runbook.name)
    session.changes.run = journal.run_id
    with closing(journal):
        facts = _initial_facts(planned)  # the runbook's `State`, as a dict
        if took_over:
            facts["took_over"] = took_over
        if _is_repair(session, runbook, observed):
            facts["repairs"] = True

        earlier_holder = earlier.lock.holder if earlier else None
        lock_type = _lock_type(runbook, facts, observed)
        lock = lock_type(session.client, journal.run_id, runbook.name, predecessor=earlier_holder, dead=replaced_ids)
        run = Run(session, runbook, RunProgress(facts), session.flags.override, journal, lock)
        run.write("run_begun", **msgspec.structs.asdict(_first_record(run, planned)))
        if earlier is not None:
            _inherit(run, earlier)
        _take_lock_or_end(run, lock, observed, resuming=earlier is not None)

        _record_takeover(run)
        if run.progress.undoing:
            _finish_rollback(run, journal, lock, why="the interrupted run had already begun its rollback")
        else:
            _execute(run, journal, lock)


def _take_lock_or_end(run: Run, lock: ClusterLock, observed: Observation, *, resuming: bool) -> None:
    """Take the lock for a new run. A failure or Ctrl-C ends the run."""
    try:
        _take_lock(run.session, lock, observed, resuming=resuming)
    except (CtlError, KeyboardInterrupt) as trouble:
        # The lock may have been written without a reply. This call releases it by the run's id.
        lock.release_for_dead_process()
        ended = trouble if isinstance(trouble, CtlError) else CtlError("interrupted", "interrupted", unchanged=True)
        raise run.ended(ended) from trouble
    if not lock.is_held:
        run.note("cannot lock the cluster, as it accepts no writes: make sure that no other operator changes its members")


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


def _advice_to_finish(stopped: RunSummary | None) -> Advice:
    if stopped is None:
        return NO_ADVICE
    return Advice(printable(stopped.text), Advice("to finish it", command_of(stopped.command)))


def _inherit(run: Run, earlier: EarlierRun) -> None:
    """Write the steps of an earlier run into the journal of the run that finishes the earlier run."""
    by = f"by run {printable(earlier.lock.holder.run)}"
    for step in earlier.progress.begun:
        run.write("step_begun", step=step, summary=by)
        if step in earlier.progress.done:
            run.write("step_done", step=step, facts={}, summary=by)
    if earlier.progress.undoing:
        run.write("undoing", why=f"started {by}")
    run.is_resumed = True
    run.inherited_steps = frozenset(earlier.progress.begun)
    run.show_progress()


def _record_takeover(run: Run) -> None:
    """Close the runs that this run has taken over, here and in the cluster, so that no machine resumes them."""
    for run_id in run.state.took_over:
        _end_journal(run_id, _Ending(_TAKEN_OVER, f"run {run_id} was taken over by run {run.run_id}"))
    run.remember()


def _end_journal(run_id: str, ending: _Ending) -> None:
    """End the journal of a run, if it is on this machine, unfinished, and not in use."""
    with suppress(CtlError):
        journal, file = Journal.reopen(run_id)
        with closing(journal):
            if file.outcome in RESUMABLE:
                journal.write("run_ended", outcome=ending.outcome, exit_code=ending.exit_code, message=ending.message)


def _settled_plan(session: Session, runbook: Runbook, replaced: Sequence[RunFile]) -> Planned:
    """Make the plan, and plan again while its failing rules may still come to hold. `replaced` is as for `approve`.

    At first the polls are *quick*: they do not give a silent node the full timeout.
    """
    waits = _PlanningWaits(session, runbook)
    is_quick = True
    observed = session.seen or _poll_for_plan(session, runbook, waits, is_quick=is_quick, previous=None)
    planned = _first_plan(session, runbook, observed, replaced)
    while _failed_rules(planned.plan) and not session.deadline.is_over:
        if _has_taken_full_timeout(session, observed):
            is_quick = False
        if is_quick and any(node.status is None for node in observed.nodes):
            is_quick = False  # the silent node may only be slow, so poll again at once, and wait for it
        elif not waits.wait_for_rules(planned):
            break

        observed = _poll_for_plan(session, runbook, waits, is_quick=is_quick, previous=observed)
        if observed is planned.observed:  # the deadline has left no time for a new poll
            break
        next_plan = _next_plan(session, runbook, observed, replaced)
        if next_plan is None:
            break
        planned = next_plan
    return planned


def _has_taken_full_timeout(session: Session, observed: Observation) -> bool:
    """Return whether no node of raft_engine has answered. Even a quick poll then takes the full timeout."""
    return not observed.statuses and session.settings.engine is not Engine.ETCD


def _failed_rules(plan: Plan) -> list[Finding]:
    return [item for item in plan.findings if item.verdict.refuses]


class _PlanningWaits:
    """The pauses between two attempts to plan. A method returns False if waiting cannot help, or has taken too long.

    `Settling` limits the wait for transient rules, which fail during an election. `Starting` limits the wait for nodes
    that start, and for the rules in `Runbook.awaits`, which fail until then. A dry run does not wait.
    """

    def __init__(self, session: Session, runbook: Runbook) -> None:
        self._session = session
        self._runbook = runbook
        self._settling: Settling | None = None  # its time begins with the first wait
        self._starting = Starting(session)

    def wait_for_rules(self, refused: Planned) -> bool:
        if self._session.flags.dry_run:
            return False
        self._settling = self._settling or Settling(self._session, refused.observed)
        failed = _failed_rules(refused.plan)
        rules = {item.rule for item in failed}
        if rules <= TRANSIENT_RULES and self._settling.again(refused.observed):
            return True
        if rules <= self._runbook.awaits:
            missing = "; ".join(item.measured for item in failed)
            return self._starting.again(f": {missing}")
        return False

    def wait_for_any_node(self) -> bool:
        if not self._runbook.awaits or self._session.flags.dry_run:
            return False
        return self._starting.again()


def _poll_for_plan(
    session: Session, runbook: Runbook, waits: _PlanningWaits, *, is_quick: bool, previous: Observation | None
) -> Observation:
    """Poll all nodes. If the deadline cuts the new poll short, return the `previous` poll itself.

    Raises:
        CtlError: No node answers, and the runbook needs a node that answers.
    """
    full_timeout_for = () if is_quick else ALL_NODES
    while True:
        try:
            if runbook.needs_nodes:
                return session.observe(full_timeout_for=full_timeout_for, last=previous)
            return session.unless_cut_short(session.client.observe(full_timeout_for=full_timeout_for), previous)
        except CtlError as error:
            if error.code != "unreachable" or not waits.wait_for_any_node():
                raise


def _first_plan(session: Session, runbook: Runbook, observed: Observation, replaced: Sequence[RunFile]) -> Planned:
    session.check_name(session.cluster_name(observed))
    try:
        return plan_run(session, runbook, observed, replaced)
    except CtlError as error:
        raise _planning_error(session, runbook, observed, error) from error


def _next_plan(session: Session, runbook: Runbook, observed: Observation, replaced: Sequence[RunFile]) -> Planned | None:
    """Plan again for a new poll. Return None if the time has run out, so that the previous plan stands.

    After the deadline, an error or a failed rule may only mean that a request had no time left.
    """
    session.check_name(session.cluster_name(observed))
    try:
        planned = plan_run(session, runbook, observed, replaced)
    except CtlError as error:
        if session.deadline.is_over:
            return None
        raise _planning_error(session, runbook, observed, error) from error
    if _failed_rules(planned.plan) and session.deadline.is_over:
        return None
    return planned


def _planning_error(session: Session, runbook: Runbook, observed: Observation, error: CtlError) -> CtlError:
    """Return an error that planning raised, extended by the unfinished runs that may be its cause."""
    run = current_run(session, observed)
    is_in_the_way = run is not None and not run.running and run.command != str(runbook.command)
    advice = _advice_to_finish(run) if is_in_the_way else NO_ADVICE
    return name_unfinished_run(error, open_runs(session, observed), advice)


def _brief_refusal(session: Session, error: CtlError, plan: Plan) -> CtlError:
    """Return the refusal without the numbers, which the plan has just shown."""
    if not session.output.for_people or session.flags.quiet:
        return error
    failed = f"{by_count(len(error.rule_ids), 'the rule', 'the rules')} {listed(error.rule_ids)} failed"
    return restated(error, error.code, f"refused to {plan.what}: {failed}", unchanged=True)


def _lock_type(runbook: Runbook, facts: Facts, observed: Observation) -> type[ClusterLock]:
    return ClusterLock if runbook.takes_lock(facts, observed) else NoLock


def _first_record(run: Run, planned: Planned) -> RunBegun:
    """Return the record with which the journal of a new run begins."""
    session = run.session
    plan = planned.plan
    members = []
    addresses = {}
    if session.seen:
        members = [node.management for node in session.seen.nodes if node.status is not None]
        if session.settings.engine is not Engine.ETCD:
            addresses = addresses_in(session.seen)
    return RunBegun(
        command=run.runbook.name,
        params=msgspec.to_builtins(run.runbook.params),
        cluster=plan.cluster,
        context=session.settings.context_name,
        endpoints=list(session.settings.endpoints),
        members=members,
        addresses=addresses,
        node=plan.node,
        tier=plan.tier.value,
        reason=session.flags.reason,
        overrides=list(session.flags.override),
        operator=operator_and_host(),
        version=__version__,
        rules=msgspec.to_builtins(list(plan.findings), enc_hook=str),
        cluster_id=planned.observed.cluster_id,
        run=run.run_id,
        facts=run.progress.facts,
        steps=[step.name for step in run.runbook.steps()],
    )


def _with_broken_tools(run: Run, plan: Plan) -> Plan:
    """Return the plan with the rule `tools-work` if that fails. The tools of a plan that is refused anyway are not tried."""
    if _failed_rules(plan):
        return plan
    return msgspec.structs.replace(plan, findings=[*plan.findings, *_broken_tools(run)])


def _broken_tools(run: Run) -> list[Finding]:
    """Try the tools of all remaining steps, and return the rule `tools-work` if it fails."""
    if run.progress.undoing:
        return []
    errors = []
    for step in steps_left(run.runbook, run.progress, undo=False):
        try:
            with run.session.deadline.paused():
                step.try_tools(run)
        except CtlError as error:
            if error.exit_code is not ExitCode.ATTENTION:
                raise
            errors.append(error)
    if not errors:
        return []
    measured = "; ".join(dict.fromkeys(error.message for error in errors))
    replace = advise_on_lost_machine(run.session.seen or _NOT_POLLED, run.runbook.node)
    hint = Advice(*(error.hint for error in errors), replace)
    return [finding("tools-work", False, measured, "every driver can do its work", hint=hint)]


def _execute(run: Run, journal: Journal, lock: ClusterLock) -> None:
    """Run the remaining steps, then write the receipt."""
    with _releasing(run, journal, lock):
        signals.interrupt_on_sigterm()
        run.forward()
        signals.ignore_all()
        run.remember("done")
        if run.runbook.lacks_proof():
            run.session.exit_code = ExitCode.DEGRADED
        receipt = run.runbook.receipt(run)
        if "changed" in receipt:  # the cluster may have changed since the plan, and left work that it did not see
            receipt["changed"] |= run.session.changes.has_changed
        run.write("run_ended", outcome="done", exit_code=int(run.session.exit_code), receipt=receipt)
    _deliver_receipt(run.session, run.runbook, journal)


def _deliver_receipt(session: Session, runbook: Runbook, journal: Journal, *, is_new: bool = True) -> None:
    """Write and show the receipt of a finished run. `is_new` is false if an earlier command finished the run."""
    data = receipt_of(journal)
    try:
        path = write_receipt(journal, data)
    except OSError as error:
        problem = f"the run is done, but its receipt cannot be written next to {journal.path}: {error.strerror}"
        session.output.warn(problem, "once there is space", Command("runs resume", journal.run_id))
        path = None
    changed = is_new and data.get("changed", True)
    result = data | fields_of_result(journal.run_id) | {"outcome": "done", "changed": changed}
    show_receipt(session, runbook, result, path)


def _show_unchanged(session: Session, runbook: Runbook, cluster: str, run_id: str, why: str) -> None:
    """Print the result of a command whose work another run has done."""
    data = {"command": runbook.name, "cluster": cluster, "node": runbook.node, "outcome": "done", "changed": False}
    view = [printable(f"{why[:1].upper()}{why[1:]}. Nothing is left to do.")]
    if session.exit_code == ExitCode.DEGRADED:
        session.output.warn("no run is known to have proved that the data is equal", see("verify digest"))
    session.output.show("receipt", data | fields_of_result(run_id) | {"message": why}, view, names=[run_id])


@contextmanager
def _releasing(run: Run, journal: Journal, lock: ClusterLock) -> Iterator[None]:
    """Release the lock when the run ends, and print the path of the journal if the run failed.

    A run that needs attention does not delete the lock's key, but marks the lock as expired. The key then keeps
    the run's progress, so that another machine can continue the run.
    """
    try:
        yield
    except CtlError as error:
        run.output.note(f"journal: {journal.path}")
        if error.code == "needs_attention":
            lock.expire_keeping_progress()
        else:
            run.remember(error.code)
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
        _continue_run(session, run_id, is_abort=False)


def abort(session: Session, run_id: str) -> None:
    """Undo a run, if that is still possible.

    Raises:
        CtlError: As for `resume`; `needs_attention` if an undo is not possible.
    """
    with reporting(session):
        _continue_run(session, run_id, is_abort=True)


def rehearse(session: Session, file: RunFile, *, undo: bool, typed: Runbook | None = None) -> None:
    """Show the remaining steps of a run and their rules, and change nothing.

    `typed` is the runbook if the run's own command was typed again. Otherwise the runbook comes from the journal.

    Raises:
        CtlError: The run would be refused now.
    """
    _require_matching_receipt(file)
    if file.outcome not in RESUMABLE:
        _check_ended_as_asked(file, undo=undo)
    runbook = typed or runbook_of(file.began)
    run = Run(session, runbook, file.progress, _overrides(session, file), run_id=file.run_id)
    goes_back = undo or run.progress.undoing
    what = _what(runbook, file, undo=goes_back)
    empty_plan = Plan(cluster=file.began.cluster, what=what, findings=[], steps=[], tier=_tier(file), node=runbook.node)
    if not file.next_commands:  # the run cannot be continued
        _show_rehearsal(run, file, empty_plan)
        return
    _check_steps(run, file)

    # The journal alone tells the remaining steps, so they are shown even if the cluster does not answer.
    remaining = steps_left(run.runbook, run.progress, undo=goes_back)
    unchecked_plan = msgspec.structs.replace(empty_plan, steps=sentences(remaining, undo=goes_back))
    with _showing_if_unreachable(run, file, unchecked_plan):
        observed = _poll_cluster_of_run(session, runbook, file)
        ending = _ending_elsewhere(run, observed)
    if ending is not None:
        closing_plan = msgspec.structs.replace(empty_plan, steps=[f"close the run, because {ending.message}"])
        _show_rehearsal(run, file, closing_plan)
        return

    plan = _checked_plan(run, file, unchecked_plan, undo=goes_back)
    _show_rehearsal(run, file, plan)
    _check_role(session, runbook, observed, what)
    _check_rest(run, plan)


def _checked_plan(run: Run, file: RunFile, unchecked: Plan, *, undo: bool) -> Plan:
    """Return the plan of a rehearsal with the findings of its rules. Unless it is a rollback, try its tools too."""
    with _showing_if_unreachable(run, file, unchecked):
        with_rules = rest_of(run, unchecked.what, unchecked.tier, undo=undo)
    if undo:
        return with_rules
    with _showing_if_unreachable(run, file, with_rules):
        return _with_broken_tools(run, with_rules)


@contextmanager
def _showing_if_unreachable(run: Run, file: RunFile, plan_so_far: Plan) -> Iterator[None]:
    """If the cluster stops answering, print the incomplete plan before the error is raised."""
    try:
        yield
    except CtlError as error:
        if error.exit_code is ExitCode.UNREACHABLE:
            run.session.output.warn("cannot check the rules of the remaining steps")
            _show_rehearsal(run, file, plan_so_far)
        raise


def _show_rehearsal(run: Run, file: RunFile, plan: Plan) -> None:
    """Print the plan of the remaining steps, together with what the journal says about the run."""
    notes = [
        f"{file.run_id}: {file.outcome}",
        f"steps done: {', '.join(run.progress.done) or 'none'}",
        *(printable(f"the runbook runs: {command}") for command in run.runbook.commands(file.began.cluster)),
        *plan.notes,
    ]
    fields = {
        "run": file.run_id,
        "outcome": file.outcome,
        "steps_begun": [record["step"] for record in file.records if record["event"] == "step_begun"],
        "steps_done": [record["step"] for record in file.records if record["event"] == "step_done"],
        "next": file.next_commands,
    }
    plan = msgspec.structs.replace(plan, notes=notes, has_work=bool(file.next_commands))
    show_plan(run.session, run.runbook, plan, fields)


def _attach_to_run(session: Session, run_id: str) -> None:
    """Make the session work on an existing run: lift the command's deadline, and name the run in its changes."""
    session.deadline.lift()
    session.changes.check_with = Command("runs show", run_id)
    session.changes.run = run_id


def _continue_run(session: Session, run_id: str, *, is_abort: bool, typed: Runbook | None = None) -> None:
    """Resume or abort a run in its own journal.

    `typed` is the runbook if the run's own command was typed again. That command then needs its usual
    confirmation.
    """
    _attach_to_run(session, run_id)
    journal, file = Journal.reopen(run_id)
    session.changes.reason = session.flags.reason or file.began.reason or ""
    with closing(journal):
        runbook = typed or runbook_of(file.began)
        _require_matching_receipt(file)
        lock_type = _lock_type(runbook, file.progress.facts, _NOT_POLLED)  # the journal alone decides
        if file.outcome not in RESUMABLE:  # the run has ended, but may have died before it released its lock
            lock_type(session.client, journal.run_id, runbook.name).release_for_dead_process()
            _report_ended(session, runbook, journal, file, undo=is_abort)
            return

        observed = _poll_cluster_of_run(session, runbook, file)
        session.members_before_run = file.began.addresses
        session.node_of_run = runbook.node
        progress = file.progress
        lock = lock_type(session.client, journal.run_id, runbook.name, dead=progress.facts.get("took_over", ()))
        run = Run(session, runbook, progress, _overrides(session, file), journal, lock)
        _check_steps(run, file)
        if (ending := _ending_elsewhere(run, observed)) is not None:
            journal.write("run_ended", outcome=ending.outcome, exit_code=ending.exit_code, message=ending.message)
            lock.release_for_dead_process()
            _report_ended(session, runbook, journal, find_run(run_id), undo=is_abort)
            return

        goes_back = is_abort or progress.undoing
        _approve_rest(run, file, observed, goes_back=goes_back, needs_confirmation=typed is not None)

        # The lock is taken with the run's progress in it. Only its holder may record that the run continues.
        run.show_progress()
        lock.take(force="no-lock" in session.flags.override, resuming=True)
        run.write("run_resumed", operator=operator_and_host(), version=__version__, undo=goes_back)
        _record_takeover(run)
        if is_abort:
            _abort_as_requested(run, journal, lock)
        elif goes_back:
            _finish_rollback(run, journal, lock, why=_why_undone(file))
        else:
            _execute(run, journal, lock)


def _approve_rest(run: Run, file: RunFile, observed: Observation, *, goes_back: bool, needs_confirmation: bool) -> None:
    """Announce the remaining steps of a run, and check that they may begin.

    Raises:
        CtlError: The caller lacks the role or does not confirm, a rule fails, or a tool does not work.
    """
    session = run.session
    tier = _tier(file) if needs_confirmation else Tier.MILD
    what = _what(run.runbook, file, undo=goes_back)
    _check_role(session, run.runbook, observed, what)

    def plan_rest(_now: Observation) -> Plan:
        rest = rest_of(run, what, tier, undo=goes_back)
        return rest if goes_back else _with_broken_tools(run, rest)

    plan = plan_for(observed, plan_rest)
    announce_plan(session, plan)
    _check_rest(run, plan)
    if needs_confirmation:
        if is_interactive(session.settings):
            session.warn_of(plan.findings)
        confirm_plans(session, [plan], what, observed)


def _overrides(session: Session, file: RunFile) -> list[str]:
    return [*file.began.overrides, *session.flags.override]


def _tier(file: RunFile) -> Tier:
    return next((tier for tier in Tier if tier.value == file.began.tier), Tier.SEVERE)


def _what(runbook: Runbook, file: RunFile, *, undo: bool) -> str:
    verb = "roll back" if undo else "resume"
    return printable(f"{verb} {runbook.title} on cluster {file.began.cluster} (run {file.run_id})")


def _ending_elsewhere(run: Run, observed: Observation) -> _Ending | None:
    """Return how a run ends whose work another run has done or taken over, or None if the work is still its own."""
    past = visible_past_runs(run.session, observed) if observed.statuses else []
    successor = successor_of(run.run_id, past)
    if successor is not None:
        return _ending_by(successor, run.run_id)
    why = run.runbook.why_needless(run, observed)
    # No record tells whether that work was compared.
    return _Ending(_FINISHED_ELSEWHERE, f"{why} since run {run.run_id} began", ExitCode.DEGRADED) if why else None


def _check_rest(run: Run, plan: Plan) -> None:
    """Refuse to resume a run whose next step would be refused. The run can still be resumed later.

    Raises:
        CtlError: `refused` if a rule of the next step does not hold.
    """
    if (error := refusal(plan.findings, plan.what)) is not None:
        error.add_hint(run.how_to_continue(way_back=True, when="once the rules pass"))
        raise _brief_refusal(run.session, error, plan)


def _report_ended(session: Session, runbook: Runbook, journal: Journal, file: RunFile, *, undo: bool) -> None:
    """Report that the run has ended. Write the receipt if a crash kept the run from writing it."""
    _check_ended_as_asked(file, undo=undo)
    if undo:
        message = f"there is nothing to roll back: run {file.run_id} has already ended ({file.outcome})"
        _show_undone(session, journal, message, changed=False)
        return
    session.exit_code = file.records[-1]["exit_code"]
    if file.outcome == "done":
        session.output.note(f"run {file.run_id} has already finished, with this result:")
        _deliver_receipt(session, runbook, journal, is_new=False)
    else:
        _show_unchanged(session, runbook, file.began.cluster, file.run_id, str(file.records[-1].get("message")))


def _check_ended_as_asked(file: RunFile, *, undo: bool) -> None:
    """Refuse to resume a run that has ended without finishing, and to roll back a run that has finished."""
    if undo:
        if file.outcome in {_FINISHED_ELSEWHERE, _TAKEN_OVER}:
            raise _ended_by_another_run(file)
        if file.outcome == "done":
            raise _already_ended(file)
    else:
        if file.outcome == _TAKEN_OVER:
            raise _ended_by_another_run(file)
        if file.outcome not in {"done", _FINISHED_ELSEWHERE}:
            raise _already_ended(file)


def _ended_by_another_run(file: RunFile) -> CtlError:
    message = str(file.records[-1].get("message"))
    return CtlError("refused", message, unchanged=True, hint=see("doctor"), rule_ids=["run-open"])


def _already_ended(file: RunFile) -> CtlError:
    hint = see("runs show", file.run_id)
    return CtlError("refused", f"run {file.run_id} has already ended ({file.outcome})", hint=hint, rule_ids=["run-open"])


def _require_matching_receipt(file: RunFile) -> None:
    """Check that the receipt, if any, matches the journal. A receipt is written last, so its journal must be complete.

    Raises:
        CtlError: `journal_damaged` if the two files do not match.
    """
    receipt = check_receipt(file)
    if receipt is not None and not receipt["matches"]:
        message = f"{receipt['path']} does not match {file.path}: the journal is cut short, or one of the two was changed"
        raise CtlError("journal_damaged", message, hint=Advice("to see the journal", Command("runs show", file.run_id)))


def _poll_cluster_of_run(session: Session, runbook: Runbook, file: RunFile) -> Observation:
    """Poll the cluster of a run. Return `_NOT_POLLED` if the name of the cluster is enough.

    Raises:
        CtlError: The cluster is not the cluster of the run, or is not the cluster that `--confirm` names.
    """
    if _belongs_by_name(session, runbook, file):
        session.check_name(file.began.cluster)
        return _NOT_POLLED
    if session.settings.engine is Engine.ETCD:  # the run may have stopped the only endpoint
        session.etcd.identity.resume(file.began.cluster_id, file.began.members)
    observed = session.observe()
    session.check_name(observed.cluster)
    wanted = file.began.cluster
    if not _belongs_by_id(file, observed):
        found = "another cluster of that name" if observed.cluster == wanted else repr(observed.cluster)
        raise CtlError(
            "refused",
            f"run {file.run_id} belongs to cluster {wanted!r}, but this is {found}",
            unchanged=True,
            hint=f"choose the run's cluster with -c NAME, or -e {' -e '.join(file.began.endpoints)}",
            rule_ids=["same-cluster"],
        )
    return observed


def _check_steps(run: Run, file: RunFile) -> None:
    """Check that this version has the steps of the journal.

    Raises:
        CtlError: Another version of raftctl wrote the journal, with other steps.
    """
    in_journal = file.began.steps
    in_this_version = [step.name for step in run.runbook.steps()]
    if in_journal != in_this_version:
        message = f"run {file.run_id} has the steps {in_journal}, but this version of raftctl has {in_this_version}"
        hint = f"use the version of raftctl that started it: {file.began.version}"
        raise CtlError("journal_damaged", message, unchanged=True, hint=hint)


def _why_undone(file: RunFile) -> str:
    """Return the reason of the undo that the journal ends with."""
    return next(str(record["why"]) for record in reversed(file.records) if record["event"] == "undoing")


def _finish_rollback(run: Run, journal: Journal, lock: ClusterLock, *, why: str) -> None:
    """Finish a rollback that began earlier for the reason `why`.

    Raises:
        CtlError: Always, because the run has not reached its goal. The code is `undone` after a complete rollback.
    """
    with _releasing(run, journal, lock):
        signals.ignore_all()
        ended = run.back("finished the rollback of a run that had failed", CtlError("aborted", why))
        if ended.code == "undone" and not run.runbook.after_rollback:
            ended.add_hint("to start again", run.runbook.command)
        raise ended


def _abort_as_requested(run: Run, journal: Journal, lock: ClusterLock) -> None:
    """Roll a run back because the operator has asked for it. A complete rollback is then a success."""
    with _releasing(run, journal, lock):
        signals.ignore_all()
        ended = run.back("the run was aborted", CtlError("aborted", AS_REQUESTED))
        if ended.code != "undone":
            raise ended
        run.remember("undone")
    _show_undone(run.session, journal, ended.message)


def _show_undone(session: Session, journal: Journal, message: str, *, changed: bool = True) -> None:
    data = fields_of_result(journal.run_id) | {"outcome": "undone", "message": message, "changed": changed}
    session.output.show("run-undone", data, [message], names=[journal.run_id])
