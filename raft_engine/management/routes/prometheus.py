"""The metrics for Prometheus.

The text format is written without prometheus_client: it is simple, every value is read when it is
requested, and the library would add a registry, locks and global state that two nodes in one
process would share.
Source: Prometheus exposition format 0.0.4; naming after etcd and the Prometheus guide.
"""

from __future__ import annotations

import time
from collections.abc import Container, Iterable, Mapping
from itertools import accumulate

from raft_engine.diagnostics.log_writer import log_writer
from raft_engine.management.admission import descriptors_max, open_descriptors, polls_max
from raft_engine.management.convert import free_bytes_of, metrics_of, reserve_body
from raft_engine.types.deploys import SetAside
from raft_engine.types.durations import BOUNDS_MS, Histogram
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
lazy from raft_engine.common.certificates import Certificate
lazy from raft_engine.kv.expiry import ExpiryCounts
lazy from raft_engine.kv.store import KeyValueStore
lazy from raft_engine.management.context import Context
lazy from raft_engine.management.control import NodeControl
lazy from raft_engine.store_access.store_reads import Counts
lazy from raft_engine.transport.credentials import LoadedTls, NodeTls
lazy from raft_engine.types.comparison import Comparison
lazy from raft_engine.types.counters import Counters
lazy from raft_engine.types.metrics import RaftMetrics

Sample = tuple[Mapping[str, object], float]
"""The labels and the value of one line."""


class _Page:
    """The lines of the exposition. Each method adds one family of metrics."""

    def __init__(self) -> None:
        self.lines: list[str] = []

    def gauge(self, name: str, text: str, value: float) -> None:
        self.gauges(name, text, [({}, value)])

    def gauges(self, name: str, text: str, samples: Iterable[Sample]) -> None:
        self._family(name, "gauge", text, samples)

    def counters(self, name: str, text: str, samples: Iterable[Sample]) -> None:
        self._family(name, "counter", text, samples)

    def histogram(self, name: str, text: str, durations: Histogram) -> None:
        self._family(name, "histogram", text, [])
        bounds = [*(_number(bound_ms / 1000) for bound_ms in BOUNDS_MS), "+Inf"]
        totals = list(accumulate(durations.counts))
        self.lines += [f'{name}_bucket{{le="{bound}"}} {total}' for bound, total in zip(bounds, totals, strict=True)]
        self.lines += [f"{name}_sum {_number(durations.sum_ms / 1000)}", f"{name}_count {totals[-1]}"]

    def _family(self, name: str, kind: str, text: str, samples: Iterable[Sample]) -> None:
        self.lines += [f"# HELP {name} {text}", f"# TYPE {name} {kind}"]
        self.lines += [f"{name}{_labels(labels)} {_number(value)}" for labels, value in samples]


def exposition(context: Context, counts: Counts) -> str:
    """Return all metrics as text."""
    node = context.node
    metrics = metrics_of(node)
    page = _Page()
    _identity_and_role(node, metrics, page)
    _service(metrics, node.comparison, page)
    _log_positions(metrics, page)
    page.gauge("raft_boot_count", "Times the node has started on this data directory.", node.boot_count)
    membership = metrics.membership.membership
    page.gauge("raft_voters", "Voters of the effective membership.", len(membership.voter_ids()))
    page.gauge("raft_learners", "Learners of the effective membership.", len(membership.learners))
    _resources(free_bytes_of(node, counts), page)
    _reserve(node, page)
    _store(node.store, counts, page)
    _polls(context, page)
    _expiry(node.expiry, page)
    _consensus(metrics, page)
    if node.raft is not None:
        _engine_counters(node.raft.counters, page)
    if metrics.last_quorum_acked_ms_ago is not None:
        age_s = metrics.last_quorum_acked_ms_ago / 1000
        page.gauge("raft_quorum_acked_seconds_ago", "Time since the leader had contact with a quorum.", age_s)
    _members(metrics, page)
    _alarms(node, metrics, page)
    _set_aside(node.set_aside, page)
    _dropped_lines(node, page)
    if node.tls.loaded is not None:
        _tls(node.tls, node.tls.loaded, membership.nodes, page)
    _http_replies(context, page)
    _client_loads(context, page)
    return "\n".join(page.lines) + "\n"


def _identity_and_role(node: NodeControl, metrics: RaftMetrics, page: _Page) -> None:
    info = {"cluster": node.cluster, "node_id": node.node_id, "incarnation": node.incarnation, "version": node.version}
    page.gauges("raft_node_info", "Name, id and version of the node, as labels.", [(info, 1)])
    states = [({"state": state.value}, state is metrics.state) for state in ServerState]
    page.gauges("raft_state", "1 for the current state.", states)
    page.gauge("raft_term", "Current term.", metrics.term)
    page.gauge("raft_leader_id", "Id of the known leader, or 0.", metrics.leader or NOBODY)
    page.gauge("raft_fatal", "1 if the engine failed.", (node.fatal or metrics.fatal) is not None)


def _log_positions(metrics: RaftMetrics, page: _Page) -> None:
    page.gauge("raft_last_log_index", "Index of the last log entry.", metrics.last_log.index)
    page.gauge("raft_committed_index", "Index of the last committed entry.", metrics.committed.index)
    page.gauge("raft_applied_index", "Index of the last applied entry.", metrics.applied.index)
    page.gauge("raft_snapshot_index", "Index of the last snapshot entry.", metrics.snapshot.index)
    page.gauge("raft_purged_index", "Index of the last purged entry.", metrics.purged.index)


def _resources(free_bytes: int, page: _Page) -> None:
    page.gauge(
        "raft_data_free_bytes", "Free space of the data directory, within its file system and its quotas.", free_bytes
    )
    page.gauge("process_open_fds", "Open files and sockets of this process.", open_descriptors())
    text = "The limit of open files. Clients are refused before the node itself runs out of files."
    page.gauge("process_max_fds", text, descriptors_max())


def _reserve(node: NodeControl, page: _Page) -> None:
    body = reserve_body(node)
    if body is None or node.reserve is None:
        return
    page.gauge("raft_kv_reserve_bytes", "Disk space that puts must leave free on this node.", body.reserve_bytes)
    text = "Free disk space, plus the space that the node frees by itself."
    page.gauge("raft_kv_available_bytes", text, body.available_bytes)
    page.gauge("raft_kv_refuses_writes", "1 on a leader that refuses puts for lack of disk space.", body.refuses_writes)
    text = "Writes that this node has refused as the leader, for lack of disk space."
    page.counters("raft_kv_refused_writes_total", text, [({}, node.reserve.refused)])


def _alarms(node: NodeControl, metrics: RaftMetrics, page: _Page) -> None:
    alarms = {(alarm.code, alarm.node or NOBODY) for alarm in (*node.alarms, *metrics.alarms)}
    raised = [({"code": code, "node": node_id}, 1) for code, node_id in sorted(alarms)]
    page.gauges("raft_alarm", "1 for each alarm that is raised.", raised)


def _dropped_lines(node: NodeControl, page: _Page) -> None:
    writer = log_writer()
    dropped = [({"log": "stderr"}, writer.dropped if writer else 0), ({"log": "audit"}, node.audit.dropped)]
    text = "Lines that are missing on standard error (`stderr`) or in the audit file (`audit`)."
    page.counters("raft_log_lines_dropped_total", text, dropped)


def _http_replies(context: Context, page: _Page) -> None:
    replies = [
        ({"method": method, "route": route, "status": status}, count)
        for (method, route, status), count in sorted(context.requests.items())
    ]
    page.counters("raft_http_requests_total", "Replies sent, by method, route and status.", replies)


def _client_loads(context: Context, page: _Page) -> None:
    loads = [({"credential": name}, load) for name, load in context.loads.by_label().items()]
    text = "Reads, pages of lists, polls and queries that clients sent to this node."
    page.counters("raft_client_reads_total", text, [(labels, load.reads) for labels, load in loads])
    text = "Applied writes that clients sent to this node, even if a condition failed. An atomic batch is one write."
    page.counters("raft_client_writes_total", text, [(labels, load.writes) for labels, load in loads])
    text = "Encoded size of those writes, with their keys and values."
    page.counters("raft_client_written_bytes_total", text, [(labels, load.written_bytes) for labels, load in loads])
    text = "Polls that wait for a change of keys, or of a query's result."
    page.gauges("raft_client_polls", text, [(labels, load.polls) for labels, load in loads])


def _set_aside(aside: SetAside | None, page: _Page) -> None:
    samples: list[Sample] = []
    if aside is not None:
        cause = "deploy" if aside.lacking else "prepare_deploy"
        samples = [({"attribute": name, "cause": cause}, 1) for name in aside.attributes]
    text = "1 for each attribute whose changes are discarded until a `deploy` ends, or a `prepare_deploy` is cancelled."
    page.gauges("raft_attribute_set_aside", text, samples)


def _consensus(metrics: RaftMetrics, page: _Page) -> None:
    """Add the vote, the membership, and the operations that are under way."""
    vote = metrics.vote
    effective = metrics.membership
    page.gauge("raft_vote_term", "Term of this node's vote.", vote.term)
    page.gauge("raft_vote_for", "Id of the node that this node voted for, or 0.", vote.node_id)
    text = "1 if this node voted for the known leader of the term."
    page.gauge("raft_vote_committed", text, vote.committed)
    page.gauge("raft_membership_log_index", "Index of the entry that set the effective membership.", effective.log_id.index)
    is_committed = effective == metrics.committed_membership
    page.gauge("raft_membership_committed", "1 if the effective membership is committed.", is_committed)
    page.gauge("raft_membership_joint", "1 if a joint configuration is in effect.", effective.membership.is_joint)
    page.gauge("raft_building_snapshot", "1 if a snapshot is being taken.", metrics.building_snapshot)
    text = "1 if a snapshot from the leader is being installed."
    page.gauge("raft_restoring_snapshot", text, metrics.restoring is not None)
    text = "Id of the node that leadership is being transferred to, or 0."
    page.gauge("raft_transfer_to", text, metrics.transfer_to or NOBODY)


def _members(metrics: RaftMetrics, page: _Page) -> None:
    """Add what a leader reports about the members."""

    def gauge_by_target(name: str, text: str, values: Mapping[int, float]) -> None:
        page.gauges(name, text, [({"target": node}, value) for node, value in values.items()])

    targets = sorted((metrics.replication or {}).items())
    gauge_by_target(
        "raft_replication_lag",
        "Number of entries that the target lacks.",
        {node: target.lag for node, target in targets},
    )
    gauge_by_target(
        "raft_replication_matching_index",
        "Index of the last entry that the target is known to have.",
        {node: target.matching.index for node, target in targets},
    )
    page.gauges(
        "raft_replication_state",
        "1 for the current state of replication to the target.",
        [({"target": node, "state": target.state.value}, 1) for node, target in targets],
    )
    gauge_by_target(
        "raft_replication_ack_seconds_ago",
        "Time since the target answered.",
        {node: target.last_ack_ms_ago / 1000 for node, target in targets if target.last_ack_ms_ago is not None},
    )
    gauge_by_target(
        "raft_replication_round_trip_seconds",
        "Median round trip of the last 15 heartbeats to the target.",
        {node: target.round_trip_ms / 1000 for node, target in targets if target.round_trip_ms is not None},
    )
    gauge_by_target(
        "raft_revert_armed",
        "1 if the target may rejoin once with less data than it acknowledged.",
        {node: target.revert_armed_ms is not None for node, target in targets},
    )
    gauge_by_target(
        "raft_member_waiting_seconds",
        "Age of the target's oldest pending entry. The target may be the leader.",
        {node: waited_ms / 1000 for node, waited_ms in metrics.waiting_ms.items()},
    )
    gauge_by_target(
        "raft_member_stalled",
        "1 if the leader finds that the target makes no progress.",
        {node: node in metrics.stalled_members for node in metrics.waiting_ms},
    )


def _service(metrics: RaftMetrics, compared: Comparison | None, page: _Page) -> None:
    """Add whether the node can serve, and the result of its last scrub."""
    page.gauge("raft_recovering", "1 if the node was wiped and has not caught up yet.", metrics.recovery is not None)
    is_out = bool(metrics.out_of_service)
    page.gauge("raft_out_of_service", "1 if the state machine is damaged or not verified, so the node only votes.", is_out)
    text = "Time of the last clean scrub; 0 if there was none since the engine started."
    page.gauge("raft_scrub_timestamp_seconds", text, 0 if compared is None else round(compared.finished_at))
    equal = 0 if compared is None else len(compared.equal)
    page.gauge("raft_scrub_equal_voters", "Other voters that had the same state in the last scrub.", equal)


def _tls(tls: NodeTls, loaded: LoadedTls, members: Container[NodeId], page: _Page) -> None:
    """Add the dates of the certificates, and the failed handshakes."""
    labelled = _certificates_in_use(tls, loaded, members)
    text = "When a certificate in use expires, as a Unix time. `which`: own, intermediate, ca or peer."
    page.gauges("raft_tls_not_after_seconds", text, [(labels, one.not_after) for labels, one in labelled])
    text = "When a certificate should be renewed: 30 days before expiry or at 75% of its lifetime, whichever is later."
    page.gauges("raft_tls_renewal_due_seconds", text, [(labels, one.renewal_due) for labels, one in labelled])
    trusted = [
        ({"subject": one.subject, "fingerprint": one.fingerprint}, one.not_after)
        for one in dict.fromkeys(loaded.own.authorities)
    ]
    page.gauges("raft_tls_trusted_not_after_seconds", "When each CA in tls.ca expires, in use or not.", trusted)
    refused = [({"port": port, "reason": reason}, count) for (port, reason), count in sorted(tls.refused.items())]
    page.counters("raft_tls_refused_total", "Failed TLS handshakes.", refused)


def _certificates_in_use(
    tls: NodeTls, loaded: LoadedTls, members: Container[NodeId]
) -> list[tuple[dict[str, object], Certificate]]:
    """Return the labels and the certificate for this node, its intermediates, its CA, and each member that has shown one."""
    trust_path = loaded.own.path(time.time())
    labelled = [(_certificate_labels("own", trust_path.own.subject), trust_path.own)]

    # Intermediates with the same subject would have the same labels, so only the first to expire is listed.
    first_to_expire: dict[str, Certificate] = {}
    for intermediate in sorted(trust_path.intermediates, key=lambda one: one.not_after, reverse=True):
        first_to_expire[intermediate.subject] = intermediate  # replaces one that expires later
    labelled += [(_certificate_labels("intermediate", subject), one) for subject, one in first_to_expire.items()]

    if trust_path.authority is not None:
        labelled.append((_certificate_labels("ca", trust_path.authority.subject), trust_path.authority))
    for node_id, certificate in tls.certificates_of(members).items():
        labelled.append((_certificate_labels("peer", certificate.subject, node_id), certificate))
    return labelled


def _certificate_labels(which: str, subject: str, node_id: NodeId = NOBODY) -> dict[str, object]:
    return {"which": which, "node": node_id, "subject": subject}


def _store(store: KeyValueStore, counts: Counts, page: _Page) -> None:
    page.gauge("raft_kv_keys", "Keys in the store.", counts.keys)
    page.gauge("raft_kv_bytes", "Bytes of all keys and values.", counts.data_bytes)
    page.gauge("raft_kv_idempotency_keys", "Stored idempotency keys.", store.remembered_count)
    page.gauge("raft_kv_views", "Snapshots and digests that are being computed.", store.view_count)
    if (backed_up_at := counts.backed_up_at) is not None:
        text = "Unix time of the last recorded backup; absent if none was recorded."
        page.gauge("raft_backup_timestamp_seconds", text, backed_up_at)


def _polls(context: Context, page: _Page) -> None:
    page.gauge("raft_kv_polls", "Polls that wait for a change of keys.", context.watchers.count)
    page.gauge(
        "raft_kv_polls_max",
        "The limit of such polls, which depends on the limit of open files.",
        polls_max(descriptors_max()),
    )
    window = context.node.store._change_window  # noqa: SLF001 (not for applications, which may subclass the store)
    text = "How many revisions a client of /v1/changes may be behind without having to start over."
    page.gauge("raft_kv_changes_kept_revisions", text, 0 if window is None else window.upto - window.after)


def _expiry(counts: ExpiryCounts, page: _Page) -> None:
    text = "Keys that this node has deleted as the leader, because their ttl had ended."
    page.counters("raft_kv_expired_keys_total", text, [({}, counts.expired)])
    page.gauge(
        "raft_kv_ttl_records", "Records of expiring keys after the leader's last pass; 0 on other nodes.", counts.records
    )
    text = "Duration of the leader's last pass over the records, by which keys may expire late; 0 on other nodes."
    page.gauge("raft_kv_expiry_pass_seconds", text, round(counts.pass_s, 3))
    text = "How long a key may have been due without being deleted by this leader; 0 on other nodes."
    page.gauge("raft_kv_expiry_lag_seconds", text, round(counts.lag_s, 3))


def _engine_counters(counters: Counters, page: _Page) -> None:
    """Write the counters since the start of the engine. After a restart they begin at zero, as
    Prometheus expects.
    """

    def counter(name: str, text: str, value: int) -> None:
        page.counters(f"raft_{name}_total", text, [({}, value)])

    counter("write_batches", "Batches of client writes.", counters.write_batches)
    counter("writes", "Client writes, accepted or refused.", counters.writes)
    counter("append_batches", "Batches handed to the log.", counters.append_batches)
    counter("appended_entries", "Entries handed to the log.", counters.appended_entries)
    counter("replicate_requests", "Sent requests that carried entries.", counters.replicate_requests)
    counter("replicated_entries", "Entries sent.", counters.replicated_entries)
    counter("apply_batches", "Batches applied.", counters.apply_batches)
    counter("applied_entries", "Entries applied.", counters.applied_entries)
    counter("snapshot_sent_bytes", "Bytes of snapshots sent.", counters.snapshot_bytes_sent)
    page.histogram("raft_log_sync_duration_seconds", "Time to write and sync one batch of the log.", counters.log_syncs)
    sent_by_kind = {kind: counters.messages.get(message_type, 0) for message_type, kind in _MESSAGES.items()}
    sent = [({"kind": kind}, count) for kind, count in sorted(sent_by_kind.items())]
    page.counters("raft_messages_sent_total", "Sent messages that carried no entries.", sent)
    reports_by_event = dict.fromkeys(_EVENTS, 0) | counters.reports
    reports = [({"event": event}, count) for event, count in sorted(reports_by_event.items())]
    page.counters("raft_reports_total", "Events of the engine, as in its log.", reports)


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
    "log_hangs",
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
