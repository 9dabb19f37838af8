"""Actions by time: elections, heartbeats, check quorum, lost answers, and the end of waits.

Switching off the timers (`RuntimeFlags`) stops elections and heartbeats, but neither an operator's
request nor the end of a wait.
Source: Raft paper 5.2; openraft `core/raft_core.rs` (`handle_tick`); etcd `tickElection`,
`tickHeartbeat`.
"""

from __future__ import annotations

from raft_engine.core import (
    barrier,
    damage,
    election,
    election_backoff,
    heartbeating,
    leadership_transfer,
    membership_change,
    purging,
    reading,
    retransmission,
    snapshotting,
    stalling,
)
from raft_engine.core.leader import LeaderState
from raft_engine.core.outbox import Outbox
from raft_engine.core.replication import quorum_silence, start_round
from raft_engine.core.reporting import positions
from raft_engine.core.state import RaftState
from raft_engine.core.voting import step_down
from raft_engine.types.ids import Millis
from raft_engine.types.outcomes import TriggerOutcome

SAMPLES_PER_STALL = 16
"""How often the leader samples the progress of the members within `stall_timeout_ms`."""
QUORUM_SILENCE_FACTOR = 2
"""A leader without answers from a quorum refuses writes after one longest election timeout, and
steps down after this many such timeouts. If it never stepped down, followers might still receive its
heartbeats, and not elect another leader.
"""


def on_ticked(state: RaftState, now: Millis, out: Outbox) -> None:
    """Execute every action that is due."""
    since_last_tick_ms = now - state.ticked_at
    stalling.on_time(state, now, out)
    is_storing_vote = state.vote_io > state.flushed_io
    if is_storing_vote:
        election_backoff.wait_for_own_vote(state, stalling.ran_ms(state, now))
    state.ticked_at = now  # not earlier, because `stalling` measures its waits from the last tick
    if since_last_tick_ms >= state.config.election_timeout_min_ms / 2:
        _after_suspension(state, now)
    _sample_progress(state, state.leader, now)
    if state.flags.enable_tick:
        if state.leader is not None:
            _lead(state, state.leader, now, since_last_tick_ms, out)
            purging.resume(state, out)
        elif state.candidate is not None or now >= state.election_deadline:
            election.on_time(state, now, out)
    _attend_to_pending_work(state, now, out)


def _attend_to_pending_work(state: RaftState, now: Millis, out: Outbox) -> None:
    """Continue transfers and compaction, and end the waits that are over, even if the timers are switched off.

    Usually nothing is pending. The conditions here only avoid calling rules that would have nothing to do.
    """
    leader = state.leader
    if leader is not None and leader.heartbeats:
        heartbeating.expire(state, now, out)
    is_transferring = leader is not None and leader.transfer is not None
    if is_transferring or state.handed_over or state.transfer_waiter:
        leadership_transfer.on_time(state, now, out)
    if state.damage is not None:
        damage.hand_over_if_damaged(state, now, out)
    if leader is not None and (leader.barriers or leader.changes):
        barrier.expire(state, now, out)
        membership_change.expire(state, now, out)
    _compact(state, now, out)
    reading.expire(state, now, out)
    expire_election(state, now, out)


def _compact(state: RaftState, now: Millis, out: Outbox) -> None:
    """Do the timed work of snapshots and purges."""
    if state.purge_waiters or state.snapshot_waiters:
        purging.expire(state, now, out)
        snapshotting.expire(state, now, out)
    if state.keeps_entries_for_targets:
        purging.release_kept_entries(state, now, out)
    snapshotting.by_policy(state, now, out)
    if state.snapshot.is_point:
        snapshotting.for_small_cluster(state, now, out)


def _sample_progress(state: RaftState, leader: LeaderState | None, now: Millis) -> None:
    if leader is not None and now >= leader.next_sample:
        leader.next_sample = now + state.config.stall_timeout_ms / SAMPLES_PER_STALL
        leader.waits.sample(positions(state, leader), state.log.last.index, now)


def _after_suspension(state: RaftState, now: Millis) -> None:
    """Delay elections after a long gap between ticks, until the messages that arrived meanwhile are read.

    This is safe, because it changes only when this node campaigns or steps down. Votes and leases depend
    on the times of messages, which stay as they are.
    """
    state.woke_at = now
    read_until = now + state.config.heartbeat_interval_ms
    state.election_deadline = max(state.election_deadline, read_until)
    if state.candidate is not None:
        state.candidate.deadline = max(state.candidate.deadline, read_until)


def _lead(state: RaftState, leader: LeaderState, now: Millis, since_last_tick_ms: Millis, out: Outbox) -> None:
    """Step down if no quorum answers. Otherwise send the heartbeats and retransmissions that are due."""
    # While this node was suspended it could read no answers, so only the silence since it woke counts.
    silence = min(quorum_silence(leader, now), now - state.woke_at)
    if silence >= state.config.election_timeout_max_ms * QUORUM_SILENCE_FACTOR:
        step_down(state, f"no quorum answered for {silence:.0f} ms", now, out)
        return
    # A tick is late if it takes more than two intervals. The next tick may be as late as this one, so a
    # heartbeat that falls due within that time is sent now.
    late_ms = max(0.0, since_last_tick_ms - 2 * state.config.tick_interval_ms)
    if now + late_ms >= leader.next_heartbeat:
        leader.next_heartbeat = now + state.config.heartbeat_interval_ms
        if state.flags.enable_heartbeat:
            start_round(state, leader, now, out, spare_ms=state.config.heartbeat_min_interval_ms)
    for progress in leader.progress.values():
        if progress.connected:
            retransmission.on_time(state, leader, progress, now, out)


def expire_election(state: RaftState, now: Millis, out: Outbox) -> None:
    """Tell the caller whose wait is over that the election continues."""
    waiter = state.elect_waiter
    if waiter is not None and now >= waiter.deadline:
        state.elect_waiter = None
        effective: dict[str, object] = {"term": state.candidate.term if state.candidate is not None else state.term}
        outcome = TriggerOutcome(changed=True, observed=False, detail="the election is in progress", effective=effective)
        out.respond(waiter.ticket, outcome)
