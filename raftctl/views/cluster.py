"""An observation of the cluster as tables, text and JSON data. Unreachable nodes are rows too."""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from typing import Any, Final, NamedTuple

from raft_engine.common.net.hosts import is_loopback
from raft_engine.common.run_record import RunSummary
from raftctl.advice import Advice, Command, Labelled
from raftctl.checks.advice import workable
from raftctl.checks.health import Check, Health
from raftctl.checks.limits import tolerates
from raftctl.checks.member_rules import advise_on_alarm
from raftctl.checks.runs import command_of, is_planned, run_line
from raftctl.cluster.etcd_vitals import LEFTOVER_ALARM
from raftctl.cluster.models import LogId, NodeStatus, Replication
from raftctl.cluster.node_hosts import host_of
from raftctl.cluster.observation import Absence, NodeReport, Observation, Quorum
from raftctl.cluster.states import Flow
from raftctl.cluster.wording import replication_state
from raftctl.output.render import Part
from raftctl.output.tables import Cell, Column, Table, Tone
from raftctl.text import counted, human_bytes, human_ms, printable

STATE_TONES = {
    "leader": Tone.GOOD,
    "candidate": Tone.WARN,
    "recovering": Tone.WARN,
    "blank": Tone.WARN,
    "shutdown": Tone.BAD,
    "unreachable": Tone.BAD,
    "misplaced": Tone.BAD,
    "superseded": Tone.BAD,
    "unknown": Tone.WARN,
}
_ALWAYS_SHOWN: Final = 0
"""The `Column.spare` of a column that a narrow terminal keeps. Of the others, it drops the highest number first."""
_SPARE_BY_TITLE: Final = {"LAST": 3, "COMMIT": 5, "APPLIED": 1, "SNAP": 6, "PURGED": 7}
_ETCD_SPARE_BY_TITLE: Final = {"LAST": 7, "APPLIED": 5, "REVISION": 1, "SIZE": _ALWAYS_SHOWN, "QUOTA": _ALWAYS_SHOWN}
"""The columns of `status` between TERM and LAG, each with its `Column.spare`."""


class _FilledColumn(NamedTuple):
    """A column with one cell for each node."""

    column: Column
    cells: Sequence[Cell | str]


def status_table(observed: Observation, *, wide: bool) -> Table:
    """One row per node: log position and problems."""
    columns = _status_columns(observed, wide=wide)
    rows = [_status_row(observed, node, wide=wide) for node in observed.nodes]
    for column, cells in _trailing_columns(observed, wide=wide):
        columns.append(column)
        for row, cell in zip(rows, cells, strict=True):
            row.append(cell)
    return Table(columns, rows)


def _trailing_columns(observed: Observation, *, wide: bool) -> Iterator[_FilledColumn]:
    """Yield the columns that follow `_status_columns`.

    Each comes with all its cells, because the values of all nodes decide whether HOST, APPLICATION and PRIORITY
    are shown.
    """
    hosts = [printable(host_of(observed, node)) or "-" for node in observed.nodes]
    is_local = len(set(hosts)) <= 1 and all(map(is_loopback, hosts))
    if not (wide or observed.is_etcd or is_local):
        yield _FilledColumn(Column("HOST", spare=2), hosts)

    versions = [printable(node.status.application) if node.status else "" for node in observed.nodes]
    known_versions = {version for version in versions if version}
    if known_versions:
        spare = _ALWAYS_SHOWN if len(known_versions) > 1 else 8
        yield _FilledColumn(Column("APPLICATION", spare=spare), [version or "-" for version in versions])

    priorities = [str(node.status.leader_priority) if node.status else "-" for node in observed.nodes]
    priority_column = _FilledColumn(Column("PRIORITY", right=True, spare=_ALWAYS_SHOWN), priorities)
    if observed.has_priorities and not wide:
        yield priority_column

    yield _FilledColumn(Column("NOTE", below=True), [Cell(*note_of(observed, node)) for node in observed.nodes])

    if wide and not observed.is_etcd:  # these columns come last, because scripts count the others
        measurements = [_durations(observed, node) | _sizes(node.status) for node in observed.nodes]
        for title in ("SYNC", "RTT", "DATA", "LOG", "FREE"):
            yield _FilledColumn(Column(title, right=True), [of_node[title] for of_node in measurements])
        if observed.has_priorities:
            yield priority_column


def _status_columns(observed: Observation, *, wide: bool) -> list[Column]:
    """Return the columns that `_status_row` fills."""
    columns = [
        Column("NODE", right=True),
        *_name_column(observed),
        Column("ROLE", spare=2),
        Column("STATE"),
        Column("TERM", right=True, spare=4),
    ]
    columns += [Column(title, right=True, spare=spare) for title, spare in _position_columns(observed).items()]
    columns.append(Column("LAG", right=True, spare=_ALWAYS_SHOWN))
    if wide:
        columns += [Column("CONTACT", right=True, spare=8), Column("MANAGEMENT", spare=9), Column("VERSION", spare=1)]
    return columns


def _position_columns(observed: Observation) -> Mapping[str, int]:
    return _ETCD_SPARE_BY_TITLE if observed.is_etcd else _SPARE_BY_TITLE


def _replication_to(observed: Observation, node: NodeReport) -> Replication | None:
    return observed.replication(node.node_id) if node.node_id is not None else None


def _durations(observed: Observation, node: NodeReport) -> dict[str, str]:
    """Return how long a node's syncs take, and a round trip from the leader to that node."""
    replication = _replication_to(observed, node)
    sync_ms = None if node.status is None else node.status.sync_ms
    round_trip_ms = None if replication is None else replication.round_trip_ms
    return {"SYNC": _short_duration(sync_ms), "RTT": _short_duration(round_trip_ms)}


def _short_duration(millis: float | None) -> str:
    return "<1 ms" if millis is not None and millis < 1 else human_ms(millis)


def _sizes(status: NodeStatus | None) -> dict[str, str]:
    """Return the sizes of a node's data and log, and its free space. An application does not report the size of its state."""
    if status is None:
        return {"DATA": "-", "LOG": "-", "FREE": "-"}
    data_bytes = None
    if not status.application:
        data_bytes = status.file_bytes or status.data_bytes or None
    sizes = {"DATA": data_bytes, "LOG": status.log_bytes, "FREE": status.free_bytes}
    return {title: "-" if size is None else human_bytes(size) for title, size in sizes.items()}


def _status_row(observed: Observation, node: NodeReport, *, wide: bool) -> list[Cell | str]:
    status = node.status
    row: list[Cell | str] = [*_node_cells(observed, node), observed.role(node.node_id), _state(observed, node)]
    if status is None:
        row.append("-")  # the term
        row += ["-" for _title in _position_columns(observed)]
    else:
        row.append(str(status.term))
        row += _positions(status)
    row.append(_lag(observed, node))
    if wide:
        replication = _replication_to(observed, node)
        heard = human_ms(replication.last_ack_ms_ago) if replication is not None else "-"
        row += [heard, node.management, status.version if status is not None else "-"]
    return row


def _positions(status: NodeStatus) -> list[str]:
    """Return the cells for `_position_columns`."""
    if (etcd := status.etcd) is None:
        log_ids = (status.last_log, status.committed, status.applied, status.snapshot, status.purged)
        return [_index(log_id) for log_id in log_ids]
    sizes = [human_bytes(etcd.size_bytes), human_bytes(etcd.quota_bytes) if etcd.quota_bytes else "-"]
    return [_index(status.last_log), _index(status.applied), str(etcd.revision), *sizes]


def _name_column(observed: Observation) -> list[Column]:
    """Return the column of names, if the cluster is etcd. Only members of etcd have names."""
    return [Column("NAME")] if any(node.name for node in observed.nodes) else []


def _node_cells(observed: Observation, node: NodeReport) -> list[str]:
    node_id = "?" if node.node_id is None else str(node.node_id)
    if not _name_column(observed):
        return [node_id]
    return [node_id, printable(node.name) or "-"]


def _lag(observed: Observation, node: NodeReport) -> str:
    """Return the number of entries that a node lacks, or `all` while it waits for the leader's
    snapshot.
    """
    lag = observed.lag(node.node_id) if node.node_id is not None else None
    replication = _replication_to(observed, node)
    if replication is not None and not replication.is_measured:  # the leader knows no entry that the node holds
        return "all" if replication.state == Flow.SNAPSHOT else "-"
    return "-" if lag is None else str(lag)


def _state(observed: Observation, node: NodeReport) -> Cell:
    state = observed.state(node)
    if node.is_denied:
        return Cell("denied", Tone.BAD)
    return Cell(state, STATE_TONES.get(state, Tone.PLAIN))


def note_of(observed: Observation, node: NodeReport) -> tuple[str, Tone]:
    """Return the problem or the present activity of a node."""
    status = node.status
    replication = _replication_to(observed, node)
    permission = _permission(observed, replication)
    if status is None:
        why = f"{node.management} {node.why_no_status}" if node.is_misplaced else node.why_no_status
        known_parts = filter(None, [permission, why])
        return ", ".join(known_parts), Tone.BAD
    if status.fatal is not None:
        return f"failed: {status.fatal}", Tone.BAD

    notes = _notes_on_progress(observed, status, replication)
    if status.is_at_reserve:
        notes.append("disk reserve reached")
    if permission:
        notes.append(permission)
    if switched_off := status.runtime_config.switched_off:
        notes.append("drained" if switched_off == ["elect"] else f"switched off: {', '.join(switched_off)}")
    return ", ".join(notes), Tone.WARN


def _notes_on_progress(observed: Observation, status: NodeStatus, replication: Replication | None) -> list[str]:
    """Return what keeps a node from simply following the leader."""
    notes = []
    if observed.absence(status.node_id) is Absence.STALLED:
        notes.append(observed.stall(status.node_id))
    if not status.is_started:
        notes.append(f"{status.bootstrap_state}: not in a cluster yet")
    if status.recovering is not None:
        notes.append(f"recovering up to {status.recovering.until}")
    if status.stopped:
        notes.append("its engine is stopped")
    elif replication is not None and replication.state != Flow.REPLICATE:
        notes.append(_sending(replication))
    return notes


def _permission(observed: Observation, replication: Replication | None) -> str:
    """Describe a node's permission to rejoin with less data: when it expires, and the leader and term that granted it."""
    leader = observed.leader
    if replication is None or leader is None or not replication.revert_armed:
        return ""
    left_ms = replication.revert_armed_ms_left
    for_how_long = "" if left_ms is None else f" for {human_ms(left_ms)}"
    return f"may rejoin once with less data{for_how_long} (allowed by node {leader.node_id} in term {leader.term})"


def _sending(replication: Replication) -> str:
    if replication.state == Flow.SNAPSHOT and replication.snapshot_size_bytes:
        return f"{replication.snapshot_sent_bytes * 100 // replication.snapshot_size_bytes} % of a snapshot sent"
    return replication_state(replication.state)


def _index(log_id: LogId | None) -> str:
    return "-" if log_id is None else str(log_id.index)


def nodes_table(observed: Observation, *, wide: bool) -> Table:
    """One row per node: id, role and addresses."""
    columns = [Column("NODE", right=True), *_name_column(observed), Column("ROLE"), Column("STATE"), Column("MANAGEMENT")]
    if wide:
        columns += [Column("RAFT"), Column("VERSION"), Column("INCARNATION"), Column("CLUSTER ID")]
    else:
        columns += [Column("RAFT", spare=2), Column("VERSION", spare=1)]
    return Table(columns, [_node_row(observed, node, wide=wide) for node in observed.nodes])


def _node_row(observed: Observation, node: NodeReport, *, wide: bool) -> list[Cell | str]:
    status = node.status
    row: list[Cell | str] = [*_node_cells(observed, node), observed.role(node.node_id), _state(observed, node)]
    management = node.management
    if stale_url := observed.stale_url(node.node_id or 0):
        management += f" (stored: {printable(stale_url)})"
    row += [management, node.raft or "-", status.version if status is not None else "-"]
    if wide:
        row += [status.incarnation, status.cluster_id] if status is not None else ["-", "-"]
    return row


def no_status_headline(observed: Observation) -> str:
    """Return the headline if there is no status."""
    if observed.is_hidden_by_login:
        return "A member runs, but no login finishes: the quorum may be lost."
    if observed.unusable:
        return "A member runs, but raftctl cannot poll it because of a certificate."
    return "Every node that answers denies access." if any(node.is_denied for node in observed.nodes) else "No node answers."


def headline(observed: Observation) -> str:
    """Return the name of the cluster and its `condition`."""
    return f"Cluster {printable(observed.cluster)}: {condition(observed)}"


def condition(observed: Observation) -> str:
    """Return the leader and the failure tolerance of the cluster, in one line."""
    quorum = observed.quorum
    leader = observed.leader
    if leader is None:
        leadership = observed.doubt_of_lost_leader or f"no leader (latest term {observed.term})"
    else:
        leadership = f"node {leader.node_id} leads term {leader.term}"
    if not quorum.voters:
        return f"{leadership}, {'not initialised' if observed.is_uninitialised else 'members unknown'}"
    up = f"{quorum.reachable} of {quorum.voters} voters up"
    if observed.has_stalled_leader:
        return f"{leadership}, but ANSWERS NO WRITE; {up}"
    if doubt := observed.doubt_of_lost_quorum:
        return f"{up}, {quorum.needed} needed; {doubt}"
    if quorum.reached and observed.has_alarm("nospace", "corrupt", LEFTOVER_ALARM):
        return f"{leadership}, but AN ALARM STOPS WRITES; {up}"
    if quorum.reached and observed.is_store_full:
        return f"{leadership}, but THE STORE IS FULL; {up}"
    if leader is None and quorum.reached:  # voters that are up may still be unable to elect a leader
        if quorum.unknown:
            return f"{leadership}; {up} ({observed.not_polled})"
        return f"{leadership}; {up}" + ("" if observed.doubt_of_lost_leader else ", but writes need a leader")
    return f"{leadership}; {up}, {_tolerance(quorum, observed.not_polled)}"


def _tolerance(quorum: Quorum, not_asked: str) -> str:
    if quorum.is_lost:
        return f"{quorum.needed} needed. NO QUORUM: writes are impossible"
    heard_only_by_leader = quorum.heard
    if heard_only_by_leader and quorum.takes_writes:
        return f"writes work: the leader reaches {counted(heard_only_by_leader, 'voter')} that this machine cannot"
    if not quorum.reached:
        return f"{not_asked}, so it is unknown whether writes are possible"
    return tolerates(quorum.tolerance) + (f" ({not_asked})" if quorum.unknown else "")


def run_lines(run: RunSummary | None, observed: Observation, dead_run: str | None = None) -> list[Advice]:
    """Return the lines about a run that is in progress or was interrupted.

    Args:
        run: The run that the cluster knows of.
        dead_run: The id of an unfinished run that was started on this machine, and whose process has exited.
    """
    resume = Command("runs resume", dead_run)  # shown only if there is a dead run
    if run is None:
        return [Advice("a run that was started on this machine is unfinished; to finish it", resume)] if dead_run else []
    line = Advice(printable(run_line(run, observed)))
    if run.id == dead_run:
        return [Advice(line, "the process that ran it has exited; to finish it", resume)]
    if run.running:
        return [line]
    return [Advice(line, "to finish it", command_of(run.command))]


def alarm_lines(observed: Observation, run: RunSummary | None = None) -> list[Part]:
    """Return a line for each alarm, followed by its fix. Alarms that a step of `run` is expected to cause are left out.

    A failed engine's error is already in the table, and its fix is printed once, so that the status fits on a screen.
    The last lines name the attributes of a replicated class that are set aside.
    """
    lines: list[Part] = []
    fixed_first: dict[str, int] = {}
    for status in observed.statuses:
        for alarm in status.alarms:
            if is_planned(run, status, alarm):
                continue
            is_in_table = alarm.code == "engine_failed" and alarm.detail == status.fatal
            detail = "see the note above" if is_in_table else alarm.detail
            first = fixed_first.setdefault(alarm.hint, status.node_id) if is_in_table else status.node_id
            if first != status.node_id:
                detail += f", and the fix for node {first}"
            lines.append(printable(f"alarm: node {status.node_id}: {alarm.code}: {detail}"))
            if alarm.hint and first == status.node_id:
                lines.append(Labelled("  fix: ", workable(observed, advise_on_alarm(observed, status, alarm), run)))
    if aside := observed.set_aside:
        lines += [printable(f"unfinished deploy: {aside.detail}"), Labelled("  fix: ", Advice(printable(aside.hint)))]
    return lines


def cluster_data(observed: Observation) -> dict[str, Any]:
    """Return the JSON data, with the complete status document of each node."""
    quorum = observed.quorum
    view = observed.view
    is_quorum_known = quorum.takes_writes or quorum.is_lost or not quorum.voters
    return {
        "cluster": observed.cluster or None,
        "cluster_id": view.cluster_id if view is not None else None,
        "leader": observed.leader_id,
        "term": observed.term,
        "voters": quorum.voters,
        "quorum": quorum.needed,
        "reachable": quorum.reachable,
        "failure_tolerance": quorum.tolerance,
        "has_quorum": quorum.takes_writes if is_quorum_known else None,
        "nodes": [node_data(observed, node) for node in observed.nodes],
    }


def node_data(observed: Observation, node: NodeReport) -> dict[str, Any]:
    data: dict[str, Any] = {
        "node_id": node.node_id,
        "role": observed.role(node.node_id),
        "state": observed.state(node),
        "management": node.management,
        "raft": node.raft or None,
        "lag": observed.lag(node.node_id) if node.node_id is not None else None,
        "status": _with_advice(observed, node),
        "error": node.error,
    }
    if node.name:
        data["name"] = node.name
    return data


def _with_advice(observed: Observation, node: NodeReport) -> Mapping[str, object] | None:
    """Return the status as the node sent it, with the hints of its alarms as advice."""
    raw: Any = node.raw
    if node.status is None or not node.status.alarms or raw is None:
        return node.raw
    alarms = []
    for raw_alarm, alarm in zip(raw["alarms"], node.status.alarms, strict=True):
        # The commands in `hint_steps` lack the options of the cluster. The output has `hint_commands` in their place.
        fields = {name: value for name, value in raw_alarm.items() if name != "hint_steps"}
        alarms.append(fields | {"hint": advise_on_alarm(observed, node.status, alarm)})
    return {**raw, "alarms": alarms}


def node_ids(observed: Observation) -> list[int]:
    return [node.node_id for node in observed.nodes if node.node_id is not None]


def health_table(health: Health) -> Table:
    rows: list[list[Cell | str]] = [[check.name, _result(check), check.measured] for check in health.checks]
    return Table([Column("CHECK"), Column("RESULT"), Column("MEASURED")], rows)


def _result(check: Check) -> Cell:
    return Cell("unknown", Tone.WARN) if check.is_unknown else Cell(check.condition.value, condition_tone(check.condition))


def condition_tone(condition: str) -> Tone:
    return {"ok": Tone.GOOD, "degraded": Tone.WARN}.get(condition, Tone.BAD)


def cluster_warnings(observed: Observation) -> Sequence[str]:
    """Return warnings about nodes that contradict each other."""
    clusters = sorted({status.cluster for status in observed.statuses})
    leaders = sorted({status.node_id for status in observed.statuses if status.leads})
    warnings = [f"the endpoints belong to different clusters: {', '.join(clusters)}"] if len(clusters) > 1 else []
    if len(leaders) > 1:
        warnings.append(
            f"nodes {', '.join(map(str, leaders))} each claim to be the leader; the real leader has the latest term"
        )
    return warnings
