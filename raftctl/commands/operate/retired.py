"""retired list, retired remove: the old data that wipes and recoveries leave in data directories."""

from __future__ import annotations

from typing import Annotated

import msgspec

from raftctl.actions.action import Effect, Plan
from raftctl.actions.perform import approve
from raftctl.actions.reports.node_reports import Reports
from raftctl.advice import Advice, Command, see
from raftctl.checks.findings import Finding, finding, unknown
from raftctl.checks.member_rules import check_intact_copy
from raftctl.cluster.models import Retired
from raftctl.cluster.observation import Observation
from raftctl.commands.options import OnlyNodeOption, argument
from raftctl.deadline import timeout_means
from raftctl.errors import CtlError, ExitCode
from raftctl.output.tables import Column, Table
from raftctl.runbook.lock import StoredLock, is_over, read_lock
from raftctl.runbook.past_runs import latest_resumable_run_id
from raftctl.session import Session
from raftctl.text import by_count, human_bytes, printable

_Directories = list[tuple[int, Retired]]
"""Retired directories, each with the id of its node. `Retired.kept` says why one is still needed, or is None."""


def list_retired(session: Session, node: OnlyNodeOption = None) -> None:
    """List the old data that wipes and recoveries moved aside."""
    directories, _ = _list_directories(session, session.observe(), node)
    columns = [Column("NODE", right=True), Column("NAME"), Column("SIZE", right=True), Column("REASON", spare=1)]
    rows = [[str(node_id), one.name, human_bytes(one.size_bytes), one.reason] for node_id, one in directories]
    view: list[Table | str] = [Table(columns, rows)] if rows else ["No retired data."]
    view += [session.output.prose(line) for line in _kept_lines(directories)]
    items = _items(directories)
    session.output.show_items("retired", items, view, names=[one.name for _, one in directories])


@timeout_means(60.0, "Time limit for each directory")
def remove(
    session: Session,
    names: Annotated[
        list[str] | None, argument("[NAME]...", "Directories to delete; default: all that are no longer needed.")
    ] = None,
    node: OnlyNodeOption = None,
) -> None:
    """Delete retired data.

    raftctl refuses while a run is unfinished or a voter is down. Data that may be the only copy of a
    write is never deleted. The exit code is 10 if a node was skipped.
    """
    observed = session.observe_with_leader()
    directories, have_all_answered = _list_directories(session, observed, node)
    if names:
        chosen = _named(directories, names)
        kept_lines = _kept_lines(chosen)
        objections = kept_lines  # naming data that is still needed makes the command fail
    else:
        chosen = [(node_id, one) for node_id, one in directories if one.kept is None]
        kept_lines = _kept_lines(directories)
        objections = []
    rules = [*_rules(session, observed), _not_needed(objections)]
    plan = _plan(observed.cluster, chosen, kept_lines, rules)

    def plan_again(now: Observation) -> Plan:
        """Judge the chosen directories, some of which may be needed by now."""
        chosen_names = {(node_id, one.name) for node_id, one in chosen}
        listed, _ = _list_directories(session, now, node)
        latest = [(node_id, one) for node_id, one in listed if (node_id, one.name) in chosen_names]
        return msgspec.structs.replace(plan, findings=[*_rules(session, now), _not_needed(_kept_lines(latest))])

    if not approve(session, msgspec.structs.replace(plan, again=plan_again)):
        return
    session.changes.check_with = Command("retired list")
    for node_id, one in chosen:
        session.deadline.restart()
        session.engine.remove_retired(node_id, cluster=observed.cluster, retired=one.name)
        session.output.note(f"node {node_id}: {printable(one.name)} deleted")
    view = [f"deleted: {_amount(chosen)}" if chosen else "nothing to delete", *map(session.output.prose, kept_lines)]
    session.output.show("retired-removed", plan.details, view, names=[one.name for _, one in chosen])
    if not have_all_answered:
        session.exit_code = ExitCode.DEGRADED


def _named(directories: _Directories, names: list[str]) -> _Directories:
    """Return the directories with these names, each of which must exist."""
    if absent := sorted(set(names) - {one.name for _, one in directories}):
        raise CtlError("not_found_here", f"there is no retired data {absent[0]}", hint=see("retired list"))
    return [(node_id, one) for node_id, one in directories if one.name in names]


def _plan(cluster: str, chosen: _Directories, kept_lines: list[str], rules: list[Finding]) -> Plan:
    return Plan(
        name="remove_retired",
        what=f"delete {_amount(chosen)} in cluster {printable(cluster)}",
        cluster=cluster,
        tier=Effect(deleted=len(chosen)).tier,
        has_work=bool(chosen),
        findings=rules if chosen else (),
        steps=[*(f"node {node_id}: delete {printable(one.name)}" for node_id, one in chosen), *kept_lines],
        details={"items": _items(chosen)},
    )


def _amount(directories: _Directories) -> str:
    count = len(directories)
    size = human_bytes(sum(one.size_bytes for _, one in directories))
    return f"{count} retired {by_count(count, 'directory', 'directories')} ({size})"


def _not_needed(objections: list[str]) -> Finding:
    return finding("not-needed", not objections, "; ".join(objections) or "not needed", "nothing needs it")


def _rules(session: Session, observed: Observation) -> list[Finding]:
    """Return the rules that the whole cluster must meet. Each node decides itself whether an undo still needs
    a directory.
    """
    return [_voters_are_up(observed), *check_intact_copy(observed, leaving=()), _no_unfinished_run(session, observed)]


def _voters_are_up(observed: Observation) -> Finding:
    absent = [f"node {node_id} {why}" for node_id, why in observed.absences.items() if node_id in observed.membership.voters]
    if observed.leader is None:
        absent.append("there is no leader")
    measured = "; ".join(absent) or "all are up"
    return finding("voters-up", not absent, measured, "a leader, and every voter", hint=see("doctor"))


def _no_unfinished_run(session: Session, observed: Observation) -> Finding:
    """Return the rule that neither the cluster's lock nor a journal on this machine shows an unfinished run."""
    try:
        lock = read_lock(session.client)  # an expired lock counts too, because its run may be resumed
    except CtlError as error:
        return unknown("no-run", error.message, "no unfinished run")
    run = _unfinished_run_id(session, observed, lock)
    if lock is not None and lock.left_s > 0:
        hint = lock.advice()
    else:
        hint = Advice("finish the run first", see("doctor"))
    measured = f"run {printable(run)} has not finished" if run else "there is none"
    return finding("no-run", run is None, measured, "no unfinished run", hint=hint)


def _unfinished_run_id(session: Session, observed: Observation, lock: StoredLock | None) -> str | None:
    """Return the run that the lock names, unless that run is over. Otherwise return a run that can be resumed here."""
    if lock is not None and not is_over(lock.holder.run):
        return lock.holder.run
    return latest_resumable_run_id(session, observed)


def _list_directories(session: Session, observed: Observation, node: int | None) -> tuple[_Directories, bool]:
    """Return the directories with their nodes, and whether every chosen node has listed its directories."""
    if node is not None:
        if (report := observed.report(node)) is None:
            raise CtlError("node_not_found", f"there is no node {node}", hint=see("status"))
        if report.status is None:
            raise CtlError("unreachable", f"node {node} {report.silence}")
        observed = Observation(nodes=(report,))
    reports = Reports(observed, "retired data", session.engine.retired)
    reports.require_any(session)
    return [(node_id, one) for node_id, reply in reports.found.items() for one in reply.items], not reports.missing


def _kept_lines(directories: _Directories) -> list[str]:
    """Return a line for each directory that is still needed."""
    return [printable(f"node {node_id}: {one.name} is kept: {one.kept}") for node_id, one in directories if one.kept]


def _items(directories: _Directories) -> list[dict[str, object]]:
    return [{"node": node_id, **msgspec.structs.asdict(one)} for node_id, one in directories]
