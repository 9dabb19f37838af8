"""Conversions between values of the engine and JSON bodies."""

from __future__ import annotations

import datetime as dt
import math
import time

import msgspec

from raft_engine.common import replies, status_reply
from raft_engine.common.alarm_codes import exclusion
from raft_engine.common.certificates import Certificate, utc
from raft_engine.common.settings.deployment import here
from raft_engine.common.system.pacer import is_reading
from raft_engine.lifecycle.early_copy import CopyProgress
from raft_engine.lifecycle.full_disk import FullDisk
from raft_engine.management.control import NodeControl
from raft_engine.management.protocol import schema
from raft_engine.management.protocol.problems import step_bodies
from raft_engine.store_access.store_reads import Counts
from raft_engine.transport.credentials import NodeTls
from raft_engine.types.comparison import Comparison
from raft_engine.types.durations import median
from raft_engine.types.hints import steps_of
from raft_engine.types.ids import Incarnation, LogIndex, Millis, NodeId, PeerId, Term
from raft_engine.types.levels import LEVEL
from raft_engine.types.log_id import LogId
from raft_engine.types.membership import Membership, NodeAddress
from raft_engine.types.metrics import Alarm, RaftMetrics, ReplicationMetrics, RuntimeFlags, ServerState
from raft_engine.types.outcomes import NOTHING_EXPECTED, BarrierOutcome, Expectation, TriggerOutcome


def metrics_of(node: NodeControl) -> RaftMetrics:
    """Return the metrics of the engine. For a stopped engine, return its last metrics with the
    state `shutdown`.
    """
    if node.raft is not None:
        return node.raft.metrics()
    last = node.member.last_metrics
    if last is None:
        return RaftMetrics(me=PeerId(node.node_id, node.incarnation), state=ServerState.SHUTDOWN, fatal=node.fatal)
    return RaftMetrics(
        me=last.me,
        state=ServerState.SHUTDOWN,
        term=last.term,
        vote=last.vote,
        last_log=last.last_log,
        committed=last.committed,
        applied=last.applied,
        snapshot=last.snapshot,
        purged=last.purged,
        membership=last.membership,
        committed_membership=last.committed_membership,
        recovery=last.recovery,
        alarms=last.alarms,
        runtime_flags=last.runtime_flags,
        fatal=node.fatal,
    )


def log_id_body(log_id: LogId) -> status_reply.LogId | None:
    return status_reply.LogId(log_id.term, log_id.node_id, log_id.index) if log_id.index else None


def log_id_of(body: schema.LogIdBody) -> LogId:
    return LogId(Term(body.term), NodeId(body.node_id), LogIndex(body.index))


def address_of(body: schema.AddressBody) -> NodeAddress:
    return NodeAddress(raft=body.raft, management=body.management)


def expectation_of(body: schema.ExpectBody | None) -> Expectation:
    return NOTHING_EXPECTED if body is None else msgspec.convert(body, Expectation, from_attributes=True)


def unmet_expectation(expect: Expectation, metrics: RaftMetrics) -> str | None:
    """Return the expectation that does not hold, or None if all expectations hold. This function
    serves actions that the engine does not handle.
    """
    if expect.term is not None and expect.term != metrics.term:
        return f"expected term {expect.term}, but the term is {metrics.term}"
    if expect.leader is not None and expect.leader != metrics.leader:
        return f"expected leader {expect.leader}, but the leader is {metrics.leader or 'not known'}"
    if expect.membership_log_id is not None and expect.membership_log_id != metrics.membership.log_id:
        return f"expected the membership of {expect.membership_log_id}, but the effective one is {metrics.membership.log_id}"
    if expect.last_log_id is not None and expect.last_log_id != metrics.last_log:
        return f"expected the log to end with {expect.last_log_id}, but it ends with {metrics.last_log}"
    return None


def free_bytes_of(node: NodeControl, counts: Counts) -> int:
    """Return the space that the node may still use. A quota that has stopped the engine may be one that cannot be read."""
    return 0 if node.member.is_over_quota else counts.free_bytes


def status_body(node: NodeControl, metrics: RaftMetrics, counts: Counts) -> status_reply.Status:
    """Return the body of `/v1/status`."""
    alarms = (*node.alarms, *metrics.alarms)
    fatal = node.fatal or metrics.fatal
    early_copy = node.early_copy.progress
    full_disk = node.member.full_disk
    log_bytes = counts.log_bytes if full_disk is None or full_disk.log is None else full_disk.log.size_bytes
    return status_reply.Status(
        cluster=node.cluster,
        cluster_id=node.cluster_id,
        continues={old: log_id_body(last) for old, last in node.continues.items()},
        node_id=node.node_id,
        incarnation=node.incarnation,
        boot_count=node.boot_count,
        engine_starts=node.member.engine_starts,
        version=node.version,
        application=node.application_version,
        set_aside=msgspec.convert(node.set_aside, status_reply.SetAside | None, from_attributes=True),
        advertised=_address_body(node.advertised),
        birth=node.member.bootstrap_state.value,
        bootstrap_state=node.member.bootstrap_state.value,
        state=metrics.state.value,
        recovering=_recovery_body(metrics),
        term=metrics.term,
        vote=status_reply.Vote(metrics.vote.term, metrics.vote.node_id, metrics.vote.committed),
        leader=metrics.leader,
        last_log=log_id_body(metrics.last_log),
        committed=log_id_body(metrics.committed),
        applied=log_id_body(metrics.applied),
        snapshot=log_id_body(metrics.snapshot),
        deployment=here(),
        snapshot_is_point=metrics.snapshot_is_point,
        purged=log_id_body(metrics.purged),
        membership=_membership_body(metrics),
        building_snapshot=metrics.building_snapshot,
        restoring=_restoring_body(metrics),
        early_copy=None if early_copy is None else early_copy_body(early_copy),
        reading=is_reading(),
        transfer_to=metrics.transfer_to,
        last_quorum_acked_ms_ago=_rounded(metrics.last_quorum_acked_ms_ago),
        election_timeout_max_ms=node.election_timeout_max_ms,
        runtime_config=runtime_config_body(metrics.runtime_flags),
        alarms=tuple(map(_alarm_body, alarms)),
        excluded=exclusion(alarm.code for alarm in alarms),
        full_disk=_full_disk_body(full_disk),
        over_quota=node.member.is_over_quota,
        fatal=fatal,
        fatal_code=node.fatal_code if fatal else None,
        free_bytes=free_bytes_of(node, counts),
        log_bytes=log_bytes,
        reserve=reserve_body(node),
        upgrade_finished=_is_upgrade_finished(metrics),
        level=LEVEL,
        kv=status_reply.KeyValueCounts(counts.keys, counts.data_bytes, counts.file_bytes),
        run=None if counts.lock is None else counts.lock.summary(node.cluster_id, dt.datetime.now(dt.UTC)),
        out_of_service=metrics.out_of_service or None,
        scrub=None if node.comparison is None else _scrub_body(node.comparison),
        tls=_tls_body(node.tls, metrics.membership.membership),
        # The next two fields belong together, and are left out if no wait is measured.
        waiting_ms={node_id: round(waited_ms) for node_id, waited_ms in metrics.waiting_ms.items()},
        stalled_members=metrics.stalled_members if metrics.waiting_ms else None,
        sync_ms=_median_sync_ms(node),
        leader_priority=node.leader_priority,
        stalled_recently=metrics.stalled_recently,
        replication=_replication_bodies(metrics),
    )


def reserve_body(node: NodeControl) -> status_reply.Reserve | None:
    """Return the state of the disk reserve, if a running engine has measured it."""
    reserve = node.reserve
    if reserve is None or node.raft is None or node.fatal or (space := reserve.own.last) is None:
        return None
    return status_reply.Reserve(
        reserve_bytes=space.reserve_bytes,
        available_bytes=space.available_bytes,
        has_space=space.surplus_bytes >= 0,
        refuses_writes=reserve.refuses_writes,
        keeps_log=reserve.own.keeps_log,
    )


def early_copy_body(copy: CopyProgress) -> status_reply.EarlyCopyStatus:
    return status_reply.EarlyCopyStatus(
        copy.index, copy.state, copy.stored_bytes, copy.size_bytes, copy.error, copy.file_hash
    )


def _median_sync_ms(node: NodeControl) -> float | None:
    """Return the median duration of the log's latest syncs, if the engine runs and has measured any."""
    if node.raft is None:
        return None
    return _if_measured(median(node.raft.counters.log_syncs.latest_ms))


def _replication_bodies(metrics: RaftMetrics) -> dict[int, status_reply.Replication] | None:
    if metrics.replication is None:
        return None
    return {node_id: _replication_body(target) for node_id, target in sorted(metrics.replication.items())}


def _full_disk_body(full_disk: FullDisk | None) -> status_reply.FullDisk | None:
    if full_disk is None or not full_disk.may_purge:
        return None
    return status_reply.FullDisk(full_disk.purgeable_bytes, full_disk.needed_bytes)


def _scrub_body(comparison: Comparison) -> status_reply.Scrub:
    return status_reply.Scrub(
        finished_at=utc(comparison.finished_at),
        index=comparison.index,
        equal=list(comparison.equal),
        differing=list(comparison.differing),
        not_comparable=list(comparison.not_comparable),
        missing=list(comparison.missing),
    )


def _tls_body(tls: NodeTls, membership: Membership) -> status_reply.Tls | None:
    loaded = tls.loaded
    links = tls.links()
    if loaded is None:
        return None
    unlinked = membership.nodes.keys() - links.keys()
    failures_of_unlinked = {node_id: why for node_id, why in sorted(tls.failures.items()) if node_id in unlinked}
    trust_path = loaded.own.path(time.time())
    return status_reply.Tls(
        mode=loaded.settings.mode,
        domain=loaded.settings.domain,
        certificate=_certificate_body(loaded.own.chain[0]),
        authorities=tuple(map(_certificate_body, loaded.own.authorities)),
        intermediates=tuple(map(_certificate_body, trust_path.intermediates)),
        authority=None if trust_path.authority is None else _certificate_body(trust_path.authority),
        peers={node_id: _certificate_body(one) for node_id, one in tls.certificates_of(membership.nodes).items()},
        links=dict(sorted(links.items())),
        failures={
            node_id: status_reply.TlsFailure(
                why.reason, why.detail, hint=str(why.hint), hint_steps=step_bodies(steps_of(why.hint))
            )
            for node_id, why in failures_of_unlinked.items()
        },
    )


def _certificate_body(certificate: Certificate) -> status_reply.Certificate:
    return status_reply.Certificate(
        names=certificate.names or (certificate.subject,),
        subject=certificate.subject,
        issuer=certificate.issuer,
        not_before=utc(certificate.not_before),
        not_after=utc(certificate.not_after),
        fingerprint=certificate.fingerprint,
    )


def runtime_config_body(flags: RuntimeFlags) -> status_reply.RuntimeConfig:
    return status_reply.RuntimeConfig(flags.enable_tick, flags.enable_heartbeat, flags.enable_elect, flags.enable_pre_vote)


def action_reply(
    node: NodeControl, action: str, requested: dict[str, object], outcome: TriggerOutcome, metrics: RaftMetrics
) -> replies.ActionReply:
    """Return the result of an action, with leader and term after it."""
    return replies.ActionReply(
        action=action,
        node=node.node_id,
        requested=requested,
        effective={name: _plain(value) for name, value in outcome.effective.items()},
        changed=outcome.changed,
        observed=outcome.observed,
        detail=outcome.detail,
        leader=metrics.leader,
        term=metrics.term,
    )


def barrier_reply(outcome: BarrierOutcome) -> replies.BarrierReply:
    log_id = outcome.log_id
    return replies.BarrierReply(
        status_reply.LogId(log_id.term, log_id.node_id, log_id.index), tuple(sorted(outcome.acked_by))
    )


def _plain(value: object) -> object:
    """Return log ids as JSON bodies, and other values unchanged."""
    return log_id_body(value) if isinstance(value, LogId) else value


def _address_body(address: NodeAddress) -> status_reply.Address:
    return status_reply.Address(raft=address.raft, management=address.management)


def _is_upgrade_finished(metrics: RaftMetrics) -> bool | None:
    """Return None if the node knows no members, or does not know yet whether the last step is committed."""
    newest = metrics.membership.membership
    if newest.is_empty or newest.level != metrics.committed_membership.membership.level:
        return None
    return newest.is_upgrade_finished


def _recovery_body(metrics: RaftMetrics) -> status_reply.Recovery | None:
    recovery = metrics.recovery
    return None if recovery is None else status_reply.Recovery(log_id_body(recovery.until), recovery.reason)


def _restoring_body(metrics: RaftMetrics) -> status_reply.Restoring | None:
    restoring = metrics.restoring
    if restoring is None:
        return None
    return status_reply.Restoring(log_id_body(restoring.snapshot), restoring.restored_bytes, restoring.size_bytes)


def _membership_body(metrics: RaftMetrics) -> status_reply.Membership:
    stored = metrics.membership
    membership = stored.membership
    return status_reply.Membership(
        configs=tuple(tuple(sorted(config)) for config in membership.configs),
        learners=tuple(sorted(membership.learners)),
        nodes={node_id: _address_body(address) for node_id, address in sorted(membership.nodes.items())},
        log_id=log_id_body(stored.log_id),
        committed=stored.log_id == metrics.committed_membership.log_id,
        incarnations=_incarnations(membership),
    )


def _incarnations(membership: Membership) -> dict[int, tuple[str, ...]]:
    """Return the incarnations in the configurations, by node id. A node has two incarnations while
    a joint change replaces its incarnation.
    """
    by_node: dict[int, list[str]] = {}
    voters_and_learners: list[dict[NodeId, Incarnation]] = [*membership.configs, membership.learners]
    for config in voters_and_learners:
        for node_id, incarnation in sorted(config.items()):
            incarnations_of_node = by_node.setdefault(node_id, [])
            if incarnation not in incarnations_of_node:
                incarnations_of_node.append(incarnation)
    return {node_id: tuple(incarnations) for node_id, incarnations in by_node.items()}


def _replication_body(target: ReplicationMetrics) -> status_reply.Replication:
    return status_reply.Replication(
        matching=log_id_body(target.matching),
        lag=target.lag,
        state=target.state.value,
        last_ack_ms_ago=_rounded(target.last_ack_ms_ago),
        revert_armed=target.revert_armed_ms is not None,
        revert_armed_ms_left=_rounded(target.revert_armed_ms),
        incarnation=target.peer.incarnation,
        snapshot_sent_bytes=target.snapshot_sent_bytes,
        snapshot_size_bytes=target.snapshot_size_bytes,
        round_trip_ms=_if_measured(target.round_trip_ms),
        round_trip_min_ms=_if_measured(target.round_trip_min_ms),
    )


def _alarm_body(alarm: Alarm) -> status_reply.Alarm:
    steps = step_bodies(alarm.hint_steps or steps_of(alarm.hint))
    return status_reply.Alarm(alarm.code, alarm.detail, alarm.node, hint=alarm.hint, hint_steps=steps)


def _if_measured(millis: Millis | None) -> float | None:
    return None if millis is None else round(millis, 3)


def _rounded(millis: Millis | None) -> float | None:
    """Return milliseconds rounded to microseconds; unlimited times become None."""
    return None if millis is None or math.isinf(millis) else round(millis, 3)
