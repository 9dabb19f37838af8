"""Chooses the procedure of `rejoin-node` from the state of the node.

    the node has its vote, and healthy or damaged data    `Rejoin`
    its directory is empty, or is an older copy           `RejoinBlank`
    its process is down, and its driver can start it      start it, and then choose

`Rejoin` wipes the node's data, but keeps its vote and its incarnation. A node that has lost its vote could vote twice in
one term. So `RejoinBlank` *admits* it: the membership accepts the node with a new incarnation. `--blank` asks for that
procedure.

An unfinished run keeps its procedure, because its own steps change how the node looks: an admitted node is no
longer empty, and a wiped node may be fenced like an older copy. The choice protects no data. Each procedure
has its own rules, which refuse a node that has changed since the choice.

If an earlier run has rebuilt the node, its result is accepted only if the node can still read its whole log and
all its data. A reason not to accept the result is called a *doubt*.

Source: docs/rejoin.md.
"""

from __future__ import annotations

import math
from collections.abc import Collection
from typing import Final, NamedTuple

from msgspec.structs import replace

from raft_engine.common.run_record import RunProgress
from raftctl.actions.reports.digest_comparison import WAIT_S_MAX
from raftctl.actions.reports.digest_wait import await_digests
from raftctl.advice import Advice, Command, EngineCommand
from raftctl.checks.findings import Finding, LockHolder
from raftctl.checks.recovery_advice import advise_on_lost_machine, for_needed_voter, has_lost_vote
from raftctl.checks.rejoin_rules import rules_to_start
from raftctl.cluster.observation import Observation
from raftctl.cluster.states import Flow
from raftctl.deadline import poll
from raftctl.errors import CtlError
from raftctl.local_cluster import HungProcessError
from raftctl.output.prompt import Tier
from raftctl.runbook import runner
from raftctl.runbook.builtin.rejoin import Rejoin, RejoinParams, RejoinState
from raftctl.runbook.builtin.rejoin_blank import RejoinBlank
from raftctl.runbook.drivers.interface import START_STOP_S, Driver, status_if_answering
from raftctl.runbook.drivers.selection import driver_of, how_by
from raftctl.runbook.framework import Plan, Run
from raftctl.runbook.journal import has_journal
from raftctl.runbook.lock import visible_lock
from raftctl.runbook.past_runs import not_taken_over
from raftctl.runbook.registry import runbook_of
from raftctl.runbook.steps.source_check import SOURCE_AGREES
from raftctl.session import Session
from raftctl.text import printable
lazy from raftctl.cluster.models import NodeStatus

_FAILED_READS: Final = frozenset({"storage_failed", "fatal", "internal"})
"""The errors with which a node reports that it has tried to read its log or its data, and has failed."""
_ENDPOINT_ONLY: Final = "http"
"""The driver that reaches a node only through its endpoint, and so cannot stop or start its process."""


class _UnfinishedRun(NamedTuple):
    """The latest unfinished run on the node. If there is none, `goal` is None and `progress` is empty.

    `goal` is its `Runbook.goal`, a digest of its parameters, which tells the two procedures apart.
    """

    goal: str | None
    progress: RunProgress


def rejoin(session: Session, params: RejoinParams, start_driver: str) -> None:
    """Rebuild a node by the procedure that its state needs.

    `params.driver` rebuilds the node, and `start_driver` first starts its process if that is down. They can differ
    only in a local cluster without `--driver`, whose processes raftctl can start even if their driver is `http`.
    """
    node = params.node
    observed = _observe(session, node, start_driver)
    keeping_vote = Rejoin(replace(params, blank=False))
    admitting = RejoinBlank(replace(params, blank=True), is_asked=params.blank)
    requested = admitting if params.blank else keeping_vote

    # Look for earlier runs of either procedure. A dead run has an unfinished journal on this machine, but no process.
    dead_runs = runner.dead_runs(session, requested)
    unfinished = _latest_unfinished_run(session, observed, requested.goals, dead_runs)

    if _must_start_first(observed, params, start_driver, unfinished.progress):
        starting = _StartFirst(replace(params, driver=start_driver))
        if runner.approve(session, starting, dead_runs.files) is None:  # the plan was only to be shown
            return
        observed = starting.start_process(session, observed.cluster)

    doubt = ""
    if _may_have_been_rebuilt(params, unfinished, has_dead_run=bool(dead_runs.files)):
        doubt = printable(_examine_earlier_rebuild(session, observed, params, unfinished.progress))

    has_unfinished_admission = unfinished.goal == admitting.goal
    if params.blank:
        must_admit = True
    elif has_unfinished_admission and not doubt:
        must_admit = _must_continue_admission(observed, node, unfinished.progress)
    else:
        must_admit = _must_begin_admission(observed, node, unfinished.progress)
    runbook = admitting if must_admit else keeping_vote
    runbook.doubt = doubt
    runner.start(session, runbook, dead_runs._replace(observed=observed))


def _observe(session: Session, node: int, start_driver: str) -> Observation:
    """Return the poll on which the choice is based.

    A silent node may only be slow, or may have led until a moment ago. It is polled again with the full timeout
    if its silence would change the choice: if the driver would start it, or if the leader has fenced it for coming
    back with less data, so that it may need an admission.
    """
    observed = session.seen or session.observe()
    session.check_name(observed.cluster or session.settings.context_name or "")
    if observed.status(node) is not None or session.deadline.is_over:
        return observed
    is_fenced = observed.flow(node) == Flow.FENCED
    if start_driver != _ENDPOINT_ONLY or is_fenced:
        return session.observe_with_leader(full_timeout_for=[node])
    return observed


def _latest_unfinished_run(
    session: Session, observed: Observation, goals: Collection[str], dead_runs: runner.DeadRuns
) -> _UnfinishedRun:
    """Return the latest unfinished run on the node.

    A run whose journal is not on this machine is known only from the cluster's lock. Otherwise the run is the
    latest dead run that no later run has taken over.
    """
    open_journals = not_taken_over(dead_runs.files, dead_runs.past)
    held = visible_lock(session, observed)
    if held is not None and not has_journal(held.holder.run):
        stage = held.holder.stage
        if stage is not None and stage.cluster_id == observed.cluster_id and stage.goal in goals:
            return _UnfinishedRun(stage.goal, stage.progress)
    if open_journals:
        latest = open_journals[0]
        return _UnfinishedRun(runbook_of(latest.began).goal, latest.progress)
    return _UnfinishedRun(goal=None, progress=RunProgress())


def _must_start_first(observed: Observation, params: RejoinParams, start_driver: str, progress: RunProgress) -> bool:
    """Return whether the node's process is started before the choice. `progress` is that of the unfinished run."""
    can_start_process = start_driver != _ENDPOINT_ONLY
    if not can_start_process or params.blank or progress.undoing:
        return False
    # A run that has stopped the process starts it again itself.
    run_controls_process = params.driver != _ENDPOINT_ONLY
    is_between_stop_and_start = "stop" in progress.begun and "start" not in progress.done
    is_stopped_by_run = run_controls_process and is_between_stop_and_start
    return _is_down(observed, params.node) and not is_stopped_by_run


def _is_down(observed: Observation, node: int) -> bool:
    """Return whether nothing answers at the node's endpoint, and the leader does not hear from the node either."""
    report = observed.report(node)
    is_silent = report is not None and report.error is not None and report.error.code == "unreachable"
    return is_silent and not observed.is_misplaced(node) and not observed.answers_only_leader(node)


def _may_have_been_rebuilt(params: RejoinParams, unfinished: _UnfinishedRun, *, has_dead_run: bool) -> bool:
    """Return whether the node's data may be the result of an earlier run, which then has to be checked."""
    if unfinished.progress.undoing:  # a run that is being rolled back has no result
        return False
    if unfinished.goal:
        return True
    if has_dead_run:  # another run has taken it over, and may have finished the rebuild
        return True
    # `--blank` never wipes a node that has data. But the command may repeat one that has already admitted the node.
    return params.blank


def _examine_earlier_rebuild(session: Session, observed: Observation, params: RejoinParams, progress: RunProgress) -> str:
    """Return why an earlier rebuild of the node cannot be trusted, or an empty string. The check only reads.

    A node that is still being rebuilt is not checked here, but at the end of its run.
    """
    node = params.node
    status = observed.status(node)
    if status is None:
        return ""
    is_being_rebuilt = status.recovering is not None and not status.cannot_start
    if is_being_rebuilt:
        return ""
    was_started_by_run = "start" in progress.done or "admit" in progress.done
    if status.is_damaged or status.cannot_start or (status.stopped and was_started_by_run):
        return "the node has failed since"
    if not observed.is_up(node):
        return ""
    return _doubt_about_log(session, params) or _doubt_about_data(session, node)


def _doubt_about_log(session: Session, params: RejoinParams) -> str:
    """Make the node read its whole log. Return what is wrong with the log, or an empty string.

    Raises:
        CtlError: The node could not be checked.
    """
    try:
        problems = session.engine.check_log(params.node, wait_s=WAIT_S_MAX)
    except CtlError as error:
        problems = [_reported_fault(params.node, error)]
    if problems:
        return f"its log fails a check: {problems[0]}"
    return ""


def _doubt_about_data(session: Session, node: int) -> str:
    """Make the node read all its data for a digest. Return what is wrong with the data, or an empty string.

    Raises:
        CtlError: The node could not be checked.
    """
    reply = await_digests(session, [node], None, wait_s=WAIT_S_MAX)[node]
    if isinstance(reply, CtlError):
        fault = _reported_fault(node, reply)
        return f"its data fails a check: {fault}"
    return ""


def _reported_fault(node: int, error: CtlError) -> str:
    """Return the message of an error with which the node has failed a check.

    Raises:
        CtlError: `error` itself if it says nothing about the node's data, as after a timeout.
    """
    if error.code in _FAILED_READS:
        return error.message
    error.add_hint(f"node {node} may already be rebuilt, but could not be checked; repeat the command", first=True)
    raise error


def _must_continue_admission(observed: Observation, node: int, progress: RunProgress) -> bool:
    """Return whether the node still needs `RejoinBlank`, given the progress of its unfinished admission."""
    status = observed.status(node)
    if status is None:
        return True  # silence is no reason to give up the admission
    if progress.undoing:
        return True  # the rollback must be finished
    if _has_incarnation_of_run(status, progress):
        return True  # if the node has a vote by now, this admission has given it that vote
    return has_lost_vote(observed, node)


def _must_begin_admission(observed: Observation, node: int, progress: RunProgress) -> bool:
    """Return whether the node needs a new run of `RejoinBlank`. `progress` is that of the unfinished run, if any."""
    status = observed.status(node)
    if status is None:
        return False  # silence does not show that the vote is lost
    may_have_been_wiped = status.recovering is not None or progress.undoing
    if may_have_been_wiped and _has_incarnation_of_run(status, progress):
        return False  # the run's own wipe keeps the vote, although the leader may fence the node like an older copy
    return has_lost_vote(observed, node)


def _has_incarnation_of_run(status: NodeStatus, progress: RunProgress) -> bool:
    """Return whether the node has the incarnation that the run recorded, and does not report an older copy of it."""
    return status.incarnation == progress.facts.get("incarnation") and not status.is_older_copy


class _StartFirst(Rejoin):
    """The plan for a node that is down. Only a running node can tell what its directory holds.

    The start needs no journal: it is safe to repeat, and is never rolled back.
    """

    def inherit(self, _session: Session, _observed: Observation, _progress: RunProgress) -> None:
        """Continue no run, because the procedure that follows does that."""

    def plan(self, _session: Session, observed: Observation, lock_holder: LockHolder | None) -> Plan:
        node = self._target
        return Plan(
            what=f"start node {node} of cluster {observed.cluster} in order to rejoin it",
            findings=[*self._start_rules(observed, lock_holder), SOURCE_AGREES],
            state=RejoinState(cluster=observed.cluster),
            tier=Tier.SEVERE,  # as for the rebuild, so that a script without the cluster's name fails before the start
            steps=[
                f"start node {node} {how_by(self.params.driver)}, and leave it running whatever follows",
                "see what its data directory holds, and then show the plan of the rebuild",
            ],
        )

    def _start_rules(self, observed: Observation, lock_holder: LockHolder | None) -> list[Finding]:
        """Return the rules for starting the node.

        Their hints speak only of the other voters. If the quorum lacks just this node, the hint says how to get it back.
        """
        node = self._target
        rules = rules_to_start(observed, node, lock_holder)
        missing = [voter for voter in observed.membership.voters if not observed.is_up(voter)]
        if missing != [node] or not observed.quorum.is_lost:
            return rules
        hint = for_needed_voter(observed, node, is_local=self.params.driver == "local")
        findings = []
        for finding in rules:
            lacks_leader = finding.rule == "one-leader" and finding.verdict.refuses
            findings.append(replace(finding, hint=hint) if lacks_leader else finding)
        return findings

    def _driver(self, run: Run) -> Driver:
        """Return a driver that need not be able to wipe."""
        return driver_of(run, self._target, self.params.driver, self.params.timeout_s)

    def _try_tools(self, run: Run) -> None:
        """Check the driver, unless a real run would need the user's own `check`.

        That command may need a running node, as `docker exec` does. The rebuild runs it after the start.
        """
        if self.params.driver != "command" or run.session.flags.dry_run:
            super()._try_tools(run)

    def start_process(self, session: Session, cluster: str) -> Observation:
        """Start the node, and return the first poll that shows whether the leader accepts its directory.

        Raises:
            CtlError: `refused` if the node does not start.
        """
        node = self._target
        run = Run(session, self, RunProgress({"cluster": cluster}))
        driver = self._driver(run)
        session.changes.begin_on_machine()
        with session.deadline.paused():
            try:
                driver.start()
            except HungProcessError as error:
                raise CtlError("refused", error.message, hint=error.hint, rule_ids=["identity"]) from error
            except CtlError as error:
                if status_if_answering(session.client, node) is None:  # a process with a stopped engine can be rebuilt
                    raise self._does_not_start(run, error) from error
            return _await_verdict_of_leader(session, node)

    def _does_not_start(self, run: Run, cause: CtlError) -> CtlError:
        node = self._target
        serve_stopped = run.site_of(node).fit(EngineCommand("serve", stopped=True, config="node.toml"))
        hint = Advice(
            cause.hint,
            Advice("if its log is damaged, start it with", serve_stopped),
            Advice("then", Command("rejoin-node", node, driver="http")),
            advise_on_lost_machine(run.client.observe(), node),
        )
        message = f"node {node} cannot be rebuilt, because it does not start: {cause.message}"
        return CtlError("refused", message, hint=hint, rule_ids=["identity"])


def _await_verdict_of_leader(session: Session, node: int) -> Observation:
    """Poll until a started node has caught up, has stopped or has lost its vote, or until `START_STOP_S` has passed."""
    again = poll(START_STOP_S, every_s=0.1)
    while True:
        observed = session.observe(full_timeout_for=[node])
        is_accepted = observed.is_up(node) and observed.has_caught_up(node, math.inf)
        is_decided = is_accepted or not observed.runs(node) or has_lost_vote(observed, node)
        if is_decided or not again():
            return observed
