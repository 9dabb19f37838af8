"""history: elections, changes of members and operators' actions of the whole cluster."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from datetime import UTC, datetime
from typing import Annotated, NamedTuple

from raftctl.actions.reports.node_reports import Reports, read_records
from raftctl.cluster.command_record import RECORDS_KEPT, records_in
from raftctl.cluster.history import KINDS, Event, clock_conflicts, last_loss_of_logs, merged
from raftctl.cluster.models import AuditLines
from raftctl.commands.options import option
from raftctl.config.durations import parse_past_time
from raftctl.config.settings import Engine
from raftctl.errors import usage
from raftctl.output.tables import Cell, Column, Table, Tone
from raftctl.session import Session
from raftctl.text import counted, human_seconds

_SHOWN = 30
_CLOCKS_APART_S = 5.0
"""A leader records an event within this time of its followers, even under load."""
_OUTCOMES = {"unfinished": "no result recorded", "incomplete": "incomplete", "interrupted": "interrupted"}
_TIME_WIDTH = len("2026-01-01T00:00:00")
_ONLY_COMMANDS = "on etcd, the history has only commands of raftctl; all other events are in the logs of the members"


class _History(NamedTuple):
    """The fields of the result, which docs/json.md describes."""

    items: list[Event]
    nodes: list[int]
    complete: bool
    complete_since: str | None


def history(
    session: Session,
    since: Annotated[
        str | None, option("--since TIME", "An age such as 12h, or a time in UTC such as 22:00 or 2026-12-24T22:00.")
    ] = None,
    kind: Annotated[
        list[str] | None,
        option("--kind KIND", "Kind of event to show: election, members, action, start or outage; repeatable."),
    ] = None,
    limit: Annotated[
        int | None, option("--limit N", f"Show only the last N events; a table shows {_SHOWN} by default.", min=1)
    ] = None,
) -> None:
    """List elections, membership changes and operators' actions.

    raftctl merges the cluster's records of commands with the audit logs of all reachable nodes, even without
    a leader. Add -o wide to see the individual steps of runbooks. This command needs the operate role.
    """
    is_etcd = session.settings.engine is Engine.ETCD
    kinds = ("action",) if is_etcd else KINDS
    if wrong := sorted(set(kind or ()) - set(kinds)):
        raise usage(f"--kind {wrong[0]} is not one of {', '.join(kinds)}", _ONLY_COMMANDS if is_etcd else "")
    begin = _earliest_time(since)
    found = _read_on_etcd(session) if is_etcd else _read(session, begin)
    matching = [one for one in found.items if one.at >= begin and one.kind in (kind or kinds)]
    events = _shortened(session, matching, limit, has_since=since is not None)
    if is_etcd:
        session.output.note(_ONLY_COMMANDS)
    else:
        _note_start(session, found.complete_since, begin)
    data = found._replace(items=events)._asdict()
    session.output.show("history", data, [_table(events)], items=events, names=[one.what for one in events])


def _read_on_etcd(session: Session) -> _History:
    """Return the recorded commands. They are never the whole history, because etcd keeps no audit log."""
    pages = Reports(session.observe(), "history", session.client.records)
    pages.require_any(session)
    records = records_in(row for page in pages.found.values() for row in page.rows)
    return _History(merged([], records), sorted(pages.found), complete=False, complete_since=None)


def _read(session: Session, begin: str) -> _History:
    """Return all events, and warn of those since `begin` that may be missing."""
    logs = Reports(session.observe(), "history", session.engine.audit_lines)
    logs.require_any(session)
    _warn_of_missing_events(session, logs.found, begin)
    records = read_records(session, sorted(logs.found))
    has_incomplete_logs = bool(session.output.warnings)  # the calls above warn of a missing or shortened log
    lines_of_nodes = [log.items for log in logs.found.values()]
    nodes = sorted(logs.found)
    clock_warnings = [*_conflict_warnings(lines_of_nodes, begin), *_wrong_clock_warnings(session, nodes)]
    for text in clock_warnings:
        session.output.warn(text)
    may_have_cut_by_wrong_time = bool(begin and clock_warnings)
    lost_at = last_loss_of_logs(lines_of_nodes)
    complete_since = max(records[0].began_at, lost_at, *_oldest_of_shortened(logs.found).values()) if records else None
    has_displaced_records = len(records) >= RECORDS_KEPT and records[0].began_at > begin
    may_lack_events = has_incomplete_logs or may_have_cut_by_wrong_time or has_displaced_records or lost_at > begin
    return _History(merged(lines_of_nodes, records), nodes, not may_lack_events, complete_since)


def _shortened(session: Session, events: list[Event], limit: int | None, *, has_since: bool) -> list[Event]:
    """Return the events to show. A table hides steps unless it is wide, and has a default limit unless --since is given."""
    for_people = session.output.for_people
    if for_people and not session.output.wide:
        events = _without_steps(events)
    if limit is not None:
        return _latest(session, events, limit)
    if for_people and not has_since:
        return _latest(session, events, _SHOWN)
    return events


def _earliest_time(since: str | None) -> str:
    """Return the time of the oldest event to show, in the form of the audit logs. "" sorts before every time."""
    if since is None:
        return ""
    return parse_past_time(since, "--since", datetime.now(UTC)).isoformat(timespec="milliseconds")


def _warn_of_missing_events(session: Session, logs: Mapping[int, AuditLines], begin: str) -> None:
    """Warn of each node that has sent only the end of its log, unless that end reaches back to `begin`."""
    for node, oldest in _oldest_of_shortened(logs).items():
        if oldest > begin:
            session.output.warn(f"events that node {node} recorded before {oldest} are only in its file audit.jsonl")


def _oldest_of_shortened(logs: Mapping[int, AuditLines]) -> dict[int, str]:
    """Return the time of the first line of each log of which its node has sent only the end."""
    return {node: str(log.items[0].get("at")) for node, log in logs.items() if not log.complete}


def _note_start(session: Session, complete_since: str | None, begin: str) -> None:
    """Say from when the history is complete, if the requested period begins earlier."""
    if complete_since is None:
        session.output.note("the cluster has recorded no command, so this is only what the present members have logged")
    elif complete_since > begin:
        session.output.note(f"complete since {_time_text(complete_since)} UTC; earlier events may be missing")


def _time_text(at: str) -> str:
    return at[:_TIME_WIDTH].replace("T", " ")


def _conflict_warnings(logs: Sequence[Sequence[Mapping[str, object]]], begin: str) -> list[str]:
    """Return one warning if the recorded times since `begin` contradict each other."""
    conflicts = [one for one in clock_conflicts(logs, _CLOCKS_APART_S) if one.earlier >= begin]
    if not conflicts:
        return []
    latest_conflict = max(conflicts)  # conflicts are tuples that begin with a time
    return [str(latest_conflict)]


def _wrong_clock_warnings(session: Session, nodes: Sequence[int]) -> list[str]:
    """Ask the nodes for the time, and return a warning for each clock that is wrong now."""
    warnings = []
    # A clock's offset is known only as a range, which is negative if the clock is behind. The end that is closer to zero
    # is certain: (7, 8) is at least 7 s ahead, and (-8, -7) is at least 7 s behind.
    for node, (least_ahead_s, most_ahead_s) in session.client.clocks(nodes).items():
        apart_s = max(least_ahead_s, -most_ahead_s)
        if apart_s > _CLOCKS_APART_S:
            side = "ahead of" if least_ahead_s > 0 else "behind"
            warnings.append(f"the clock of node {node} is {human_seconds(apart_s)} {side} this machine's clock")
    return warnings


def _without_steps(events: Sequence[Event]) -> list[Event]:
    """Return the events without the steps of the runs that have a record."""
    recorded = {one.invocation for one in events if one.recorded}
    return [one for one in events if one.command is None or one.invocation not in recorded]


def _latest(session: Session, events: list[Event], count: int) -> list[Event]:
    """Return the last events, and say how many are left out."""
    if len(events) > count:
        session.output.note(f"{counted(len(events) - count, 'earlier event')} not shown; see --limit and --since")
    return events[-count:]


def _table(events: Sequence[Event]) -> Table:
    columns = [Column("TIME (UTC)", least=_TIME_WIDTH), Column("WHO"), Column("WHAT AND WHY")]
    return Table(columns, [[_time_text(one.at), one.who or "-", _sentence(one)] for one in events])


def _sentence(event: Event) -> Cell:
    has_failed = event.outcome not in {None, "done", "accepted"}
    text = event.what + (f": {event.cause}" if event.cause else "")
    if event.recorded and event.run:
        text += f" (run {event.run})"
    if has_failed:
        text += f" ({_OUTCOMES.get(event.outcome or '', f'failed: {event.outcome}')})"
    if event.reason:
        text += f' "{event.reason}"'
    return Cell(text, Tone.WARN if has_failed else Tone.PLAIN)
