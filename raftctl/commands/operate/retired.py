"""retired list, retired remove: the old data that wipes and recoveries leave in data directories."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Annotated

import msgspec

from raftctl.actions.action import Effect, Plan
from raftctl.actions.perform import approve
from raftctl.actions.reports.digest_comparison import WAIT_S_MAX
from raftctl.actions.reports.node_reports import Reports
from raftctl.advice import Advice, Command, see
from raftctl.checks.etcd.rebuild import data_agrees
from raftctl.checks.etcd.revision import revision_kept
from raftctl.checks.findings import Finding, finding, unknown
from raftctl.checks.member_rules import check_intact_copy
from raftctl.cluster.models import Retired
from raftctl.cluster.observation import Observation
from raftctl.commands.options import OnlyNodeOption, argument, option
from raftctl.config.settings import Engine
from raftctl.deadline import timeout_means
from raftctl.errors import CtlError, ExitCode
from raftctl.output.tables import Column, Table
from raftctl.runbook.etcd.retired import RetiredOnMachines
from raftctl.runbook.lock import StoredLock, is_over, read_lock
from raftctl.runbook.past_runs import latest_resumable_run_id
from raftctl.session import Session
from raftctl.text import by_count, human_bytes, printable

_Directories = list[tuple[int, Retired]]
"""Retired directories, each with the id of its node. `Retired.kept` says why one is still needed, or is None."""


_DriverOption = Annotated[str | None, option("--driver DRIVER", "On etcd: how to reach the members' machines.")]


def list_retired(session: Session, node: OnlyNodeOption = None, driver: _DriverOption = None) -> None:
    """List the old data that wipes and recoveries moved aside."""
    directories, _ = _list_directories(session, session.observe(), node, _machines(session, driver))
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
    driver: _DriverOption = None,
) -> None:
    """Delete retired data.

    raftctl refuses while a run is unfinished or a voter is down. Data that may be the only copy of a
    write is never deleted. The exit code is 10 if a node was skipped.
    """
    observed = session.observe_with_leader()
    machines = _machines(session, driver, (names or ()) if node else ())
    directories, have_all_answered = _list_directories(session, observed, node, machines)
    if names:
        chosen = _named(directories, names)
        kept_lines = []
        objections = _kept_lines(chosen)  # naming data that is still needed makes the command fail
    else:
        chosen = [(node_id, one) for node_id, one in directories if one.kept is None]
        kept_lines = _kept_lines(directories)
        objections = []
    if machines:
        machines.check_commands({node_id for node_id, _ in chosen})
    rules = _rules(session, observed, objections) if chosen else []
    plan = _plan(observed.cluster, chosen, kept_lines, rules)

    def plan_again(now: Observation) -> Plan:
        """Judge the chosen directories, some of which may be needed by now."""
        chosen_names = {(node_id, one.name) for node_id, one in chosen}
        listed, _ = _list_directories(session, now, node, machines)
        latest = [(node_id, one) for node_id, one in listed if (node_id, one.name) in chosen_names]
        return msgspec.structs.replace(plan, findings=_rules(session, now, _kept_lines(latest)))

    if not approve(session, msgspec.structs.replace(plan, again=plan_again)):
        return
    session.changes.check_with = Command("retired list")
    for node_id, one in chosen:
        session.deadline.restart()
        if machines:
            machines.delete(node_id, one.name)
        else:
            session.engine.remove_retired(node_id, cluster=observed.cluster, retired=one.name)
        session.output.note(f"node {node_id}: {printable(one.name)} deleted")
    view = [f"deleted: {_amount(chosen)}" if chosen else "nothing to delete", *map(session.output.prose, kept_lines)]
    session.output.show("retired-removed", plan.details, view, names=[one.name for _, one in chosen])
    if not have_all_answered:
        session.exit_code = ExitCode.DEGRADED


def _machines(session: Session, driver: str | None, typed: Sequence[str] = ()) -> RetiredOnMachines | None:
    """Return what reaches the directories on etcd. A node of raft_engine lists and deletes them itself."""
    return RetiredOnMachines(session, driver, typed) if session.settings.engine is Engine.ETCD else None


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
        findings=rules,
        steps=[*(f"node {node_id}: delete {printable(one.name)}" for node_id, one in chosen), *kept_lines],
        details={"items": _items(chosen)},
    )


def _amount(directories: _Directories) -> str:
    count = len(directories)
    size = sum(one.size_bytes for _, one in directories)  # 0 on a machine that only a person reaches
    return f"{count} retired {by_count(count, 'directory', 'directories')}" + (f" ({human_bytes(size)})" if size else "")


def _rules(session: Session, observed: Observation, objections: list[str]) -> list[Finding]:
    """Return the rules for a deletion. `objections` say why some of the chosen directories are needed."""
    return [
        _voters_are_up(observed),
        *_intact_copy_remains(session, observed),
        _no_unfinished_run(session, observed),
        _not_needed(objections, is_known=not observed.is_etcd),
    ]


def _not_needed(objections: list[str], *, is_known: bool) -> Finding:
    """Return the rule that no chosen directory is kept. Only a node of raft_engine knows what its directories hold."""
    hint = "" if is_known else "if you need none of those writes, add --override not-needed"
    measured = "; ".join(objections) or "not needed"
    return finding("not-needed", not objections, measured, "nothing needs it", hint=hint, overridable=not is_known)


def _intact_copy_remains(session: Session, observed: Observation) -> list[Finding]:
    """Return the rules that the present data is intact. No member of etcd knows of its own damage or loss."""
    if not observed.is_etcd:
        return check_intact_copy(observed, leaving=())
    voters = [node for node in observed.membership.voters if observed.status(node)]
    hashes = session.etcd.digests(voters, None, wait_s=session.deadline.server_wait_s(WAIT_S_MAX))
    return [revision_kept(observed), data_agrees(hashes, "the voters have the same data")]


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


def _list_directories(
    session: Session, observed: Observation, node: int | None, machines: RetiredOnMachines | None
) -> tuple[_Directories, bool]:
    """Return the directories with their nodes, and whether every chosen node has listed its directories."""
    if node is not None:
        if (report := observed.report(node)) is None:
            raise CtlError("node_not_found", f"there is no node {node}", hint=see("status"))
        if report.status is None:
            raise CtlError("unreachable", f"node {node} {report.silence}")
        observed = Observation(nodes=(report,))
    reports = Reports(observed, "retired data", machines.list if machines else session.engine.retired)
    reports.require_any(session)
    return [(node_id, one) for node_id, reply in reports.found.items() for one in reply.items], not reports.missing


def _kept_lines(directories: _Directories) -> list[str]:
    """Return a line for each directory that is still needed."""
    return [printable(f"node {node_id}: {one.name} is kept: {one.kept}") for node_id, one in directories if one.kept]


def _items(directories: _Directories) -> list[dict[str, object]]:
    return [{"node": node_id, **msgspec.structs.asdict(one)} for node_id, one in directories]
