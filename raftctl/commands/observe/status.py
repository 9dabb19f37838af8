"""status, nodes, health: the commands that poll all nodes, and work without a leader."""

from __future__ import annotations

import math
import sys
import time
from typing import Annotated

import msgspec

from raftctl.actions.backups.last_backup import now, read_record
from raftctl.advice import Advice, Command
from raftctl.checks.backup_rules import age_check
from raftctl.checks.health import EXIT_OF, Check, Condition, Health, health_of
from raftctl.cluster.observation import Observation
from raftctl.cluster.releases import TO_UPGRADE, why_too_old
from raftctl.commands.observe.all_contexts import show_all
from raftctl.commands.options import AllContextsOption, option
from raftctl.config.durations import parse_duration
from raftctl.config.settings import OutputFormat
from raftctl.errors import CREDENTIALS_HINT, CtlError, ExitCode, usage
from raftctl.output.render import Part
from raftctl.output.tables import Table
from raftctl.runbook.journal import name_unfinished_run
from raftctl.runbook.lock import current_run
from raftctl.runbook.past_runs import latest_resumable_run_id, open_runs
from raftctl.session import Session, no_answer_error
from raftctl.views import cluster
lazy from raft_engine.common.run_record import RunSummary

_CLEAR = "\x1b[H\x1b[2J\x1b[3J"
"""Moves the cursor to the top left, and clears the screen and the scrollback."""


def status(
    session: Session,
    watch: Annotated[bool, option("--watch -w", "Repeat until interrupted, or until --timeout expires.")] = False,
    interval: Annotated[str, option("--interval TIME", "Time between polls with --watch.")] = "1s",
    all_contexts: AllContextsOption = False,
) -> None:
    """Show every node, its log position and its problems."""
    session.shows_old_nodes = True
    if all_contexts:
        _show_all(session, repeats=watch)
    elif watch:
        _start_watching(session, interval)
    else:
        _show_once(session)


def _show_once(session: Session) -> None:
    observed = session.client.observe()
    _show_status(session, observed)
    if not observed.statuses:
        raise name_unfinished_run(no_answer_error(observed), open_runs(session, observed))


def _start_watching(session: Session, interval: str) -> None:
    """Check the options of `--watch`, and watch. Without `--timeout`, there is no time limit."""
    if session.settings.output is OutputFormat.JSON:
        raise usage(
            "-o json writes one document, but --watch writes many", "use -o jsonl, which writes one document per line"
        )
    every_s = parse_duration(interval, "--interval")
    timeout = session.flags.timeout
    limit_s = math.inf if timeout is None else parse_duration(timeout, "--timeout", may_be_zero=True)
    _watch(session, every_s, limit_s)


def _watch(session: Session, every_s: float, limit_s: float) -> None:
    """Show the status again and again.

    Raises:
        CtlError: No node answered the last poll within the limit.
    """
    ends_at = time.monotonic() + limit_s
    session.deadline.lift()
    try:
        while True:
            observed = session.client.observe()
            if sys.stdout.isatty() and session.output.for_people:
                sys.stdout.write(_CLEAR)
            _show_status(session, observed)
            if session.output.is_stdout_lost:
                return
            if time.monotonic() + every_s > ends_at:
                break
            time.sleep(every_s)
    except KeyboardInterrupt:
        session.exit_code = ExitCode.INTERRUPTED
        return
    if not observed.statuses:
        raise no_answer_error(observed)


def _show_status(session: Session, observed: Observation) -> None:
    output = session.output
    output.warnings.clear()
    output.withheld_warnings.clear()
    for warning in cluster.cluster_warnings(observed):
        output.warn(warning)
    if too_old := why_too_old(observed.statuses):
        output.warn(too_old, TO_UPGRADE)
    run = current_run(session, observed)
    data = cluster.cluster_data(observed) | {"run": msgspec.to_builtins(run)}
    any_node_answers = bool(observed.statuses)
    view = _status_view(session, observed, run) if output.for_people else []
    # As JSON lines, a poll is one item. If no node answers, each node is an item, with its error.
    items = [data] if any_node_answers else data["nodes"]
    output.show("status", data, view, items=items, names=cluster.node_ids(observed))
    is_run_active = run is not None and run.running  # a run may degrade the cluster on purpose
    if any_node_answers and not is_run_active and health_of(observed).condition is not Condition.OK:
        output.note(Advice("to find the cause and its fix", Command("doctor")))


def _status_view(session: Session, observed: Observation, run: RunSummary | None) -> list[Part]:
    """Return the status as it is shown to people."""
    if all(node.is_denied for node in observed.nodes):  # the error message says so once
        return []
    output = session.output
    view: list[Part] = []
    if observed.statuses:
        runs = cluster.run_lines(run, observed, latest_resumable_run_id(session, observed))
        view += [output.prose(cluster.headline(observed)), *runs, ""]
    return [*view, cluster.status_table(observed, wide=output.wide), *cluster.alarm_lines(observed, run)]


def nodes(session: Session) -> None:
    """List the nodes and their addresses."""
    observed = session.client.observe()
    items = [cluster.node_data(observed, node) for node in observed.nodes]
    table = cluster.nodes_table(observed, wide=session.output.wide)
    session.output.show("nodes", {"nodes": items}, [table], items=items, names=cluster.node_ids(observed))
    if not observed.statuses:
        raise no_answer_error(observed)


def health(
    session: Session,
    wait: Annotated[bool, option("--wait", "Poll until the cluster is healthy.")] = False,
    all_contexts: AllContextsOption = False,
) -> None:
    """Check the health of the cluster.

    Exit codes: 0 healthy, 4 no node answers, 10 degraded, 11 no quorum.
    """
    if all_contexts:
        _show_all(session, repeats=wait)
        return
    observed, verdict = _judge(session)
    while wait and verdict.condition is not Condition.OK and session.deadline.again(every_s=0.2):
        observed, verdict = _judge_again(session, observed, verdict)
    _show_health(session, observed, verdict)
    session.exit_code = EXIT_OF[verdict.condition]
    if wait and verdict.condition is not Condition.OK:
        if session.timeout_s == 0:
            session.output.note("the cluster is not healthy (polled once: --timeout 0)")
        else:
            session.output.note(f"the cluster did not become healthy within {session.timeout_s:g} s")
    if not observed.statuses:
        _check_not_denied(observed)


def _show_health(session: Session, observed: Observation, verdict: Health) -> None:
    checks = [
        {"name": check.name, "condition": check.condition.value, "measured": check.measured} for check in verdict.checks
    ]
    data = {
        "cluster": observed.cluster or None,
        "condition": verdict.condition.value,
        "failure_tolerance": observed.quorum.tolerance,
        "checks": checks,
    }
    line = session.output.prose(cluster.headline(observed)) if observed.statuses else cluster.no_status_headline(observed)
    view: list[Table | str] = [line] if session.flags.quiet else [line, "", cluster.health_table(verdict)]
    session.output.show("health", data, view, items=checks, names=[verdict.condition.value])


def _check_not_denied(observed: Observation) -> None:
    """Raise the error of the first node that has refused the credentials."""
    for node in observed.nodes:
        error = node.error
        if error and error.code in {"unauthorized", "forbidden"}:
            raise CtlError(error.code, error.detail, hint=error.hint if observed.is_etcd else CREDENTIALS_HINT)


def _show_all(session: Session, *, repeats: bool) -> None:
    if repeats:
        raise usage(
            "--all-contexts cannot be combined with --watch or --wait", "to repeat the command, run it under watch(1)"
        )
    show_all(session, _judge)


def _judge(session: Session) -> tuple[Observation, Health]:
    observed = session.client.observe()
    return observed, health_of(observed, *_backup_check(session, observed))


def _judge_again(session: Session, previous: Observation, previous_verdict: Health) -> tuple[Observation, Health]:
    """Return a new poll and its verdict, or the previous ones if the deadline has cut the new poll short."""
    observed = session.unless_cut_short(session.client.observe(), previous)
    was_cut_short = observed is previous
    if was_cut_short:
        return previous, previous_verdict
    return observed, health_of(observed, *_backup_check(session, observed))


def _backup_check(session: Session, observed: Observation) -> list[Check]:
    """Return the check of the last backup, if the context sets a maximum age for backups."""
    max_age_s = session.settings.backup_max_age_s
    if max_age_s is None or not observed.statuses:
        return []
    try:
        return [age_check(read_record(session), max_age_s, now(), observed.cluster_id)]
    except CtlError as error:
        return [Check("backup", Condition.DEGRADED, f"unknown: {error.message}")]
