"""The metrics for Prometheus.

The text format is written without prometheus_client: it is simple, every value is read when it is
requested, and the library would add a registry, locks and global state that two nodes in one
process would share.
Source: Prometheus exposition format 0.0.4; naming after etcd and the Prometheus guide.
"""

from __future__ import annotations

import time
from collections.abc import Callable, Container, Iterable, Mapping
from typing import TYPE_CHECKING

from raft_engine.management.admission import descriptors_max, open_descriptors
from raft_engine.management.convert import metrics_of
from raft_engine.management.log_writer import log_writer
from raft_engine.types.ids import NOBODY, NodeId
from raft_engine.types.messages import (
    AppendRequest,
    AppendResponse,
    ReadIndexRequest,
    ReadIndexResponse,
    SnapshotChunk,
    SnapshotChunkResponse,
    TransferRequest,
    TransferResponse,
    VoteRequest,
    VoteResponse,
)
from raft_engine.types.metrics import ServerState

if TYPE_CHECKING:
    from raft_engine.kv.store import KeyValueStore
    from raft_engine.management.context import Context
    from raft_engine.management.store_reads import Counts
    from raft_engine.transport.credentials import LoadedTls, NodeTls
    from raft_engine.types.comparison import Comparison
    from raft_engine.types.counters import Counters
    from raft_engine.types.metrics import RaftMetrics

Sample = tuple[Mapping[str, object], float]


def exposition(context: Context, counts: Counts) -> str:
    """Return all metrics as text."""
    node = context.node
    metrics = metrics_of(node)
    lines: list[str] = []

    def family(name: str, kind: str, text: str, samples: Iterable[Sample]) -> None:
        lines.append(f"# HELP {name} {text}")
        lines.append(f"# TYPE {name} {kind}")
        lines.extend(f"{name}{_labels(labels)} {_number(value)}" for labels, value in samples)

    def gauge(name: str, text: str, value: float) -> None:
        family(name, "gauge", text, [({}, value)])

    info = {
        "cluster": node.cluster,
        "node_id": node.node_id,
        "incarnation": node.incarnation,
        "version": node.version,
    }
    family("raft_node_info", "gauge", "Name, id and version of the node, as labels.", [(info, 1)])
    family(
        "raft_state", "gauge", "1 for the current state.", [({"state": s.value}, s is metrics.state) for s in ServerState]
    )
    gauge("raft_term", "Current term.", metrics.term)
    gauge("raft_leader_id", "Id of the known leader, or 0.", metrics.leader or NOBODY)
    gauge("raft_fatal", "1 if the engine failed.", (node.fatal or metrics.fatal) is not None)
    _service(metrics, node.comparison, gauge)
    for pointer in ("last_log", "committed", "applied", "snapshot", "purged"):
        gauge(f"raft_{pointer}_index", f"Index of the {pointer.replace('_', ' ')} entry.", getattr(metrics, pointer).index)
    gauge("raft_boot_count", "Starts of this data directory.", node.boot_count)
    gauge("raft_voters", "Voters of the effective membership.", len(metrics.membership.membership.voter_ids()))
    gauge("raft_learners", "Learners of the effective membership.", len(metrics.membership.membership.learners))
    gauge("raft_data_free_bytes", "Free space of the data directory's file system.", counts.free_bytes)
    gauge("process_open_fds", "Open files and sockets of this process.", open_descriptors())
    gauge(
        "process_max_fds",
        "The limit of open files. Clients are refused before the node itself runs out of files.",
        descriptors_max(),
    )
    _store(node.store, counts, gauge)
    gauge("raft_vote_term", "Term of the vote.", metrics.vote.term)
    gauge("raft_vote_for", "Id of the node that the vote was given to, or 0.", metrics.vote.node_id)
    gauge(
        "raft_vote_committed",
        "1 if the node that was voted for is known to be the leader of the term.",
        metrics.vote.committed,
    )
    gauge(
        "raft_membership_log_index", "Index of the entry that set the effective membership.", metrics.membership.log_id.index
    )
    gauge(
        "raft_membership_committed",
        "1 if the effective membership is committed.",
        metrics.membership == metrics.committed_membership,
    )
    gauge("raft_membership_joint", "1 if a joint configuration is in effect.", metrics.membership.membership.is_joint)
    gauge("raft_building_snapshot", "1 if a snapshot is being taken.", metrics.building_snapshot)
    gauge("raft_restoring_snapshot", "1 if a snapshot from the leader is being installed.", metrics.restoring is not None)
    gauge("raft_transfer_to", "Id of the node that leadership is being transferred to, or 0.", metrics.transfer_to or NOBODY)
    if node.raft is not None:
        _counters(node.raft.counters, family)
    if metrics.last_quorum_acked_ms_ago is not None:
        gauge(
            "raft_quorum_acked_seconds_ago",
            "Time since the leader had contact with a quorum.",
            metrics.last_quorum_acked_ms_ago / 1000,
        )
    _members(metrics, family)
    alarms = {(alarm.code, alarm.node or NOBODY) for alarm in (*node.alarms, *metrics.alarms)}
    family(
        "raft_alarm",
        "gauge",
        "1 for each alarm that is raised.",
        [({"code": code, "node": who}, 1) for code, who in sorted(alarms)],
    )
    family(
        "raft_log_lines_dropped_total",
        "counter",
        "Lines that are missing on standard error (`stderr`) or in the audit file (`audit`).",
        [({"log": "stderr"}, writer.dropped if (writer := log_writer()) else 0), ({"log": "audit"}, node.audit.dropped)],
    )
    if node.tls.loaded is not None:
        _tls(node.tls, node.tls.loaded, metrics.membership.membership.nodes, family)
    family(
        "raft_http_requests_total",
        "counter",
        "Replies sent, by method, route and status.",
        [
            ({"method": method, "route": route, "status": status}, count)
            for (method, route, status), count in sorted(context.requests.items())
        ],
    )
    return "\n".join(lines) + "\n"


def _members(metrics: RaftMetrics, family: Callable[[str, str, str, Iterable[Sample]], None]) -> None:
    """Add what a leader reports about the members."""

    def gauges(name: str, text: str, values: Mapping[int, float]) -> None:
        family(name, "gauge", text, [({"target": node}, value) for node, value in values.items()])

    targets = sorted((metrics.replication or {}).items())
    gauges("raft_replication_lag", "Number of entries that the target lacks.", {node: one.lag for node, one in targets})
    matching: dict[int, float] = {node: one.matching.index for node, one in targets}
    gauges("raft_replication_matching_index", "Index of the last entry that the target is known to have.", matching)
    states = [({"target": node, "state": one.state.value}, 1) for node, one in targets]
    family("raft_replication_state", "gauge", "1 for the current state of replication to the target.", states)
    ages: dict[int, float] = {node: one.last_ack_ms_ago / 1000 for node, one in targets if one.last_ack_ms_ago is not None}
    gauges("raft_replication_ack_seconds_ago", "Time since the target answered.", ages)
    armed: dict[int, float] = {node: one.revert_armed_ms is not None for node, one in targets}
    gauges("raft_revert_armed", "1 if the target may rejoin once with less data than it acknowledged.", armed)
    waits = {node: waited_ms / 1000 for node, waited_ms in metrics.waiting_ms.items()}
    gauges("raft_member_waiting_seconds", "How long an entry has waited for the target, which may be the leader.", waits)
    stalled = {node: node in metrics.stalled_members for node in waits}
    gauges("raft_member_stalled", "1 if the leader finds that the target makes no progress.", stalled)


def _service(metrics: RaftMetrics, compared: Comparison | None, gauge: Callable[[str, str, float], None]) -> None:
    gauge("raft_recovering", "1 if the node was wiped and has not caught up yet.", metrics.recovery is not None)
    gauge(
        "raft_out_of_service",
        "1 if the state machine is damaged or not verified, so the node only votes.",
        bool(metrics.out_of_service),
    )
    gauge(
        "raft_scrub_timestamp_seconds",
        "When the state was last read without an error, or 0 if not since the engine started.",
        0 if compared is None else round(compared.finished_at),
    )
    gauge(
        "raft_scrub_equal_voters",
        "Other voters that had the same state in the last scrub.",
        0 if compared is None else len(compared.equal),
    )


def _tls(
    tls: NodeTls, loaded: LoadedTls, members: Container[NodeId], family: Callable[[str, str, str, Iterable[Sample]], None]
) -> None:
    path = loaded.own.path(time.time())
    # Of two intermediates with the same subject, the one that expires first is written last, and so
    # is kept.
    intermediates = {one.subject: one for one in sorted(path.intermediates, key=lambda one: -one.not_after)}
    known = [
        ("own", NOBODY, path.own),
        *(("intermediate", NOBODY, one) for one in intermediates.values()),
        *([] if path.authority is None else [("ca", NOBODY, path.authority)]),
        *(("peer", node_id, one) for node_id, one in tls.certificates_of(members).items()),
    ]
    family(
        "raft_tls_not_after_seconds",
        "gauge",
        "When a certificate in use expires, as a Unix time. `which`: own, intermediate, ca or peer.",
        [({"which": which, "node": node, "subject": one.subject}, one.not_after) for which, node, one in known],
    )
    family(
        "raft_tls_renewal_due_seconds",
        "gauge",
        "When a certificate should be renewed: 30 days before it expires, or after three quarters of a shorter lifetime.",
        [({"which": which, "node": node, "subject": one.subject}, one.renewal_due) for which, node, one in known],
    )
    family(
        "raft_tls_trusted_not_after_seconds",
        "gauge",
        "When each CA in tls.ca expires, in use or not.",
        [
            ({"subject": one.subject, "fingerprint": one.fingerprint}, one.not_after)
            for one in dict.fromkeys(loaded.own.authorities)
        ],
    )
    family(
        "raft_tls_refused_total",
        "counter",
        "Failed TLS handshakes.",
        [({"port": port, "reason": reason}, count) for (port, reason), count in sorted(tls.refused.items())],
    )


def _store(store: KeyValueStore, counts: Counts, gauge: Callable[[str, str, float], None]) -> None:
    gauge("raft_kv_keys", "Keys in the store.", counts.keys)
    gauge("raft_kv_bytes", "Bytes of all keys and values.", counts.data_bytes)
    gauge("raft_kv_idempotency_keys", "Stored idempotency keys.", store.remembered_count)
    gauge("raft_kv_views", "Snapshots and digests that are being computed.", store.view_count)
    if (backed_up_at := counts.backed_up_at) is not None:
        gauge("raft_backup_timestamp_seconds", "Unix time of the last recorded backup; missing without one.", backed_up_at)


def _counters(counters: Counters, family: Callable[[str, str, str, Iterable[Sample]], None]) -> None:
    """Write the counters since the start of the engine. After a restart they begin at zero, as
    Prometheus expects.
    """

    def counter(name: str, text: str, value: int) -> None:
        family(f"raft_{name}_total", "counter", text, [({}, value)])

    counter("write_batches", "Batches of client writes.", counters.write_batches)
    counter("writes", "Client writes, accepted or refused.", counters.writes)
    counter("append_batches", "Batches handed to the log.", counters.append_batches)
    counter("appended_entries", "Entries handed to the log.", counters.appended_entries)
    counter("replicate_requests", "Requests with entries sent.", counters.replicate_requests)
    counter("replicated_entries", "Entries sent.", counters.replicated_entries)
    counter("apply_batches", "Batches applied.", counters.apply_batches)
    counter("applied_entries", "Entries applied.", counters.applied_entries)
    counter("snapshot_sent_bytes", "Bytes of snapshots sent.", counters.snapshot_bytes_sent)
    sent = sorted((name, counters.messages.get(kind, 0)) for kind, name in _MESSAGES.items())
    family("raft_messages_sent_total", "counter", "Messages without entries sent.", [({"kind": k}, n) for k, n in sent])
    reports = sorted((dict.fromkeys(_EVENTS, 0) | counters.reports).items())
    family("raft_reports_total", "counter", "Events of the engine, as in its log.", [({"event": e}, n) for e, n in reports])


_EVENTS = (
    "campaign_started",
    "damage_ended",
    "disk_stalled",
    "stall_ended",
    "damage_found",
    "excluded",
    "leader_changed",
    "leader_elected",
    "log_truncated",
    "membership_committed",
    "membership_proposed",
    "membership_taken_back",
    "node_reverted",
    "peer_lost",
    "recovered",
    "recovering",
    "removed",
    "revert_allowed",
    "revert_armed",
    "shut_down",
    "snapshot_built",
    "snapshot_installed",
    "snapshot_refused",
    "snapshot_transfer_finished",
    "snapshot_transfer_restarted",
    "snapshot_transfer_started",
    "stepped_down",
    "transfer_failed",
    "transfer_started",
    "two_leaders",
)
"""The counters of these events exist from the start, because Prometheus sees no increase in a
counter that first appears with 1.
"""
_MESSAGES: Mapping[type, str] = {
    AppendRequest: "heartbeat",
    AppendResponse: "append_answer",
    VoteRequest: "vote",
    VoteResponse: "vote_answer",
    SnapshotChunk: "snapshot_chunk",
    SnapshotChunkResponse: "snapshot_answer",
    TransferRequest: "transfer",
    TransferResponse: "transfer_answer",
    ReadIndexRequest: "read_index",
    ReadIndexResponse: "read_index_answer",
}


def _labels(labels: Mapping[str, object]) -> str:
    if not labels:
        return ""
    return "{" + ",".join(f'{name}="{_escaped(str(value))}"' for name, value in labels.items()) + "}"


def _escaped(value: str) -> str:
    return value.replace("\\", "\\\\").replace("\n", "\\n").replace('"', '\\"')


def _number(value: float) -> str:
    return str(int(value)) if value == int(value) else repr(value)
