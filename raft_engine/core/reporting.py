"""Metrics and alarms, derived from the state without changing it.

Source: openraft `metrics/`; contract of the management endpoint.
"""

from __future__ import annotations

from raft_engine.common.entry_waits import own_position, stalled_members
from raft_engine.core.leader import LeaderState
from raft_engine.core.progress import NEVER, Mode, Progress
from raft_engine.core.replication import has_quorum_contact, quorum_acked_at, quorum_silence
from raft_engine.core.stalling import has_stalled_recently
from raft_engine.core.state import RaftState
from raft_engine.types.durations import median
from raft_engine.types.hints import Hint, run
from raft_engine.types.ids import Millis, NodeId
from raft_engine.types.log_id import BEFORE_LOG
from raft_engine.types.metrics import Alarm, RaftMetrics, ReplicationMetrics, ReplicationState

_STATES = {
    Mode.PROBE: ReplicationState.PROBE,
    Mode.REPLICATE: ReplicationState.REPLICATE,
    Mode.SNAPSHOT: ReplicationState.SNAPSHOT,
    Mode.FENCED: ReplicationState.FENCED,
}


def metrics(state: RaftState, now: Millis) -> RaftMetrics:
    """Return a consistent snapshot of the metrics as of `now`."""
    leader = state.leader
    service_refusal = state.why_out_of_service()
    is_in_service = service_refusal is None
    waiting_ms = {} if leader is None else leader.waits.waiting_ms(positions(state, leader), now)
    return RaftMetrics(
        me=state.me,
        state=state.server_state(),
        term=state.term,
        vote=state.vote,
        leader=state.known_leader,
        last_log=state.log.last,
        committed=state.log.get(state.committed) or BEFORE_LOG,
        applied=state.applied,
        snapshot=state.snapshot.last_log_id,
        snapshot_is_point=state.snapshot.is_point,
        purged=state.purged,
        membership=state.effective,
        committed_membership=state.committed_membership(),
        recovery=state.recovery,
        building_snapshot=state.building_snapshot,
        transfer_to=leader.transfer.to.node_id if leader is not None and leader.transfer is not None else None,
        last_quorum_acked_ms_ago=_quorum_age(leader, now),
        replication=None if leader is None else _replication(state, leader, now),
        waiting_ms=waiting_ms,
        stalled_members=stalled_members(waiting_ms, state.config.stall_timeout_ms, state.me.node_id, serves=is_in_service),
        alarms=tuple(_alarms(state, now)),
        runtime_flags=state.flags,
        out_of_service="" if service_refusal is None else service_refusal.detail,
        held_up_by=state.stall if state.stall_holds_up_entries() else "",
        stalled_recently=has_stalled_recently(state, now),
    )


def positions(state: RaftState, leader: LeaderState) -> dict[int, int]:
    """Return how far each member has come in the log. Later entries are waiting for that member."""
    reached: dict[int, int] = {state.me.node_id: own_position(state.flushed, state.committed, state.applied.index)}
    for peer, progress in leader.progress.items():  # a node has two incarnations while one replaces the other
        reached[peer.node_id] = max(reached.get(peer.node_id, 0), progress.matching)
    return reached


def _quorum_age(leader: LeaderState | None, now: Millis) -> Millis | None:
    """Return the age of the newest round that a quorum has answered, or None if there is no such round."""
    if leader is None:
        return None
    acked_at = quorum_acked_at(leader, now)
    return None if acked_at == NEVER else now - acked_at


def _replication(state: RaftState, leader: LeaderState, now: Millis) -> dict[NodeId, ReplicationMetrics]:
    # If a node has two incarnations, the connected one comes last, and so is reported.
    targets = sorted(leader.progress.values(), key=lambda progress: (progress.peer.node_id, progress.connected))
    return {progress.peer.node_id: _target(state, progress, now) for progress in targets}


def _target(state: RaftState, progress: Progress, now: Millis) -> ReplicationMetrics:
    # A target that has lost entries is reported as fenced even while it is disconnected.
    is_unreachable = not progress.connected and progress.mode is not Mode.FENCED
    revert_armed_ms: Millis | None = None
    if progress.is_armed(now) and progress.armed_until is not None:
        revert_armed_ms = progress.armed_until - now
    round_trip_ms = median(progress.round_trips_ms) if progress.connected else None
    return ReplicationMetrics(
        peer=progress.peer,
        matching=state.log.get(progress.matching) or BEFORE_LOG,
        lag=state.log.last.index - progress.matching,
        state=ReplicationState.UNREACHABLE if is_unreachable else _STATES[progress.mode],
        last_ack_ms_ago=None if progress.heard_at is None else now - progress.heard_at,
        revert_armed_ms=revert_armed_ms,
        snapshot_sent_bytes=progress.snapshot_offset if progress.snapshot is not None else 0,
        snapshot_size_bytes=progress.snapshot.size_bytes if progress.snapshot is not None else 0,
        round_trip_ms=round_trip_ms,
        round_trip_min_ms=None if round_trip_ms is None else min(progress.round_trips_ms),
    )


def _alarms(state: RaftState, now: Millis) -> list[Alarm]:
    alarms: list[Alarm] = []
    if state.recovery is not None:
        detail = f"until the log holds entry {state.recovery.until.index}: {state.recovery.reason}"
        alarms.append(Alarm("recovering", detail, node=state.me.node_id))
    if state.stall:
        hint = "check the disk and the kernel log of this machine; the node returns by itself when the disk answers"
        alarms.append(Alarm("disk_stalled", state.stall, hint, state.me.node_id))
    if state.is_removed:
        alarms.append(removal_alarm(state.me.node_id, "according to the other voters"))
    elif _has_removed_itself(state):
        alarms.append(removal_alarm(state.me.node_id, "while it led"))
    leader = state.leader
    if leader is None:
        return alarms
    if not has_quorum_contact(state, leader, now):
        detail = f"no quorum answered for {quorum_silence(leader, now):.0f} ms; writes are refused"
        alarms.append(Alarm("no_quorum", detail, Hint(run("", "raftctl status")), state.me.node_id))
    alarms.extend(_fenced(state, progress) for progress in leader.progress.values() if progress.mode is Mode.FENCED)
    return alarms


def removal_alarm(me: NodeId, circumstance: str) -> Alarm:
    detail = f"node {me} was removed from the cluster, {circumstance}"
    hint = Hint("stop the node", run("to bring it back", "raftctl member add HOST --voter"))
    return Alarm("removed", detail, hint, me)


def knows_of_removal(state: RaftState) -> bool:
    """Return whether this node has the alarm `removed`."""
    return state.is_removed or _has_removed_itself(state)


def _has_removed_itself(state: RaftState) -> bool:
    """Return whether this node, as the leader, committed its own removal, and has stepped down.

    Other nodes learn of their removal from the answers to their campaigns (`RaftState.is_removed`).
    This node never campaigns again, so it must find the removal in its own log.
    """
    me = state.me.node_id
    membership_entry = state.effective.log_id
    was_proposed_by_me = membership_entry.node_id == me
    is_committed = membership_entry.index <= state.committed
    if not was_proposed_by_me or not is_committed or state.membership.names(me):
        return False
    if state.leader is not None:
        return False
    # A later node with the same id sees the same entry while it replays the log, but it follows another leader.
    return state.known_leader in {None, me}


def _fenced(state: RaftState, progress: Progress) -> Alarm:
    """Return the alarm of a node that lost data, with the command that admits it again.

    A voter may have forgotten its vote too, so it must rejoin as a new incarnation. A learner has no
    vote to forget, and needs only the permission to revert.
    """
    node_id = progress.peer.node_id
    is_voter = state.membership.is_voter(progress.peer)
    command = "raftctl rejoin-node" if is_voter else "raftctl trigger allow-next-revert --to"
    if progress.replaced_by:  # its directory is empty already
        hint = Hint(run("", command, node_id))
    else:
        empty_it = f"stop node {node_id}, move its data directory away, start it with an empty one"
        hint = Hint(empty_it, run("then", command, node_id))
    return Alarm("node_reverted", f"{_why_fenced(progress)}; it is fenced and counts for no quorum", hint, node_id)


def _why_fenced(progress: Progress) -> str:
    node_id = progress.peer.node_id
    if progress.replaced_by:
        return f"node {node_id} returned with an empty data directory (incarnation {progress.replaced_by[:8]})"
    if progress.rolled_back:
        return f"node {node_id} is refused, because {progress.rolled_back}"
    return f"node {node_id} lost entries up to {progress.promised} that it had acknowledged"
