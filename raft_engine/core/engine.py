"""The interface of the core: one event in, the commands that it causes out.

    application ─┐                                  ┌─ log: SaveHardState, AppendEntries …
    timer ───────┼─ Event ─► Engine.handle ─► Command ─ network: SendMessage, ReplicateEntries …
    storage ─────┤            (rule modules)          ├─ state machine: Apply, BuildSnapshot …
    network ─────┘                                  └─ callers: Respond, RespondWrites …

The Engine holds no rule. For each event it calls the affected rules in order. Actions that need a
durable write wait in `RaftState.pending_io`, and are executed here when the write is durable.

Two habits here serve speed alone. Frequent events, and a few others whose class is final, are
recognised by `type(…) is`, because an `isinstance` that fails asks the metaclass of the struct, which
takes several times as long. And a rule is often called only if a cheap test shows that something
waits for it.
Source: openraft `engine/mod.rs`; etcd `raft.go` (`Step`, `Ready`).
"""

from __future__ import annotations

from collections.abc import Callable
from typing import assert_never

from raft_engine.config import Config
from raft_engine.core import (
    barrier,
    committing,
    configuring,
    damage,
    election,
    following,
    heartbeating,
    leadership_transfer,
    membership_change,
    participation,
    purging,
    reading,
    replication,
    reporting,
    reverting,
    self_exclusion,
    snapshot_sending,
    snapshotting,
    stalling,
    ticking,
    unknown_outcomes,
)
from raft_engine.core.commands import Command, InstallSnapshot, SendMessage
from raft_engine.core.events import (
    AllowNextRevertRequested,
    Applied,
    BarrierRequested,
    ClientWritesRequested,
    CopyConfirmed,
    DamageChanged,
    DiskWaited,
    ElectRequested,
    Event,
    Excluded,
    HeartbeatRequested,
    LocalEvent,
    LogIoFlushed,
    MembershipChangeRequested,
    MessageReceived,
    PeerConnected,
    PeerLost,
    PeerReplaced,
    PeerRolledBack,
    PurgeLogRequested,
    ReadsRequested,
    ReservationChanged,
    RuntimeFlagsChanged,
    ShutdownRequested,
    SnapshotBuilt,
    SnapshotChunkStored,
    SnapshotInstalled,
    SnapshotOpened,
    SnapshotRequested,
    SnapshotSendFailed,
    StepDownRequested,
    Ticked,
    TransferLeaderRequested,
    WriteRequested,
)
from raft_engine.core.outbox import Outbox
from raft_engine.core.state import (
    EntriesFlushed,
    FlushAction,
    InstallWhenFlushed,
    OwnVoteFlushed,
    PurgeFlushed,
    RespondWhenFlushed,
    Restored,
    SendWhenFlushed,
    VoteFlushed,
    restore,
)
from raft_engine.types.ids import Millis, NodeId, PeerId, Term
from raft_engine.types.messages import (
    AppendRequest,
    AppendResponse,
    Message,
    ReadIndexRequest,
    ReadIndexResponse,
    SnapshotChunk,
    SnapshotChunkResponse,
    TransferRequest,
    TransferResponse,
    VoteRequest,
    VoteResponse,
)
from raft_engine.types.metrics import Outline, RaftMetrics

Request = (
    ElectRequested
    | HeartbeatRequested
    | SnapshotRequested
    | PurgeLogRequested
    | TransferLeaderRequested
    | StepDownRequested
    | AllowNextRevertRequested
    | BarrierRequested
    | MembershipChangeRequested
    | WriteRequested
)


class Engine:
    """The consensus state of one node. Not thread-safe: a single owner calls it."""

    def __init__(
        self, config: Config, me: PeerId, restored: Restored, random: Callable[[], float], now: Millis = 0.0
    ) -> None:
        self.state = restore(config, me, restored, random, now)
        self._out = Outbox()

    # -- queries -----------------------------------------------------------------------------------

    @property
    def is_leader(self) -> bool:
        return self.state.leader is not None

    @property
    def unapplied_bytes(self) -> int:
        """Bytes of entries that this leader has appended and not applied yet."""
        return 0 if self.state.leader is None else self.state.leader.unapplied_bytes

    @property
    def leader_id(self) -> NodeId | None:
        return self.state.known_leader

    @property
    def term(self) -> Term:
        return self.state.term

    def metrics(self, now: Millis) -> RaftMetrics:
        """Return the metrics of the node as of `now`."""
        return reporting.metrics(self.state, now)

    def outline(self) -> Outline:
        """Return the few metrics that single writes and reads need."""
        state = self.state
        damaged = state.why_out_of_service()
        out_of_service = "" if damaged is None else damaged.detail
        return Outline(
            state.known_leader,
            state.applied,
            state.effective,
            out_of_service,
            state.recovery,
            reporting.knows_of_removal(state),
        )

    def start(self, now: Millis) -> list[Command]:
        """Return the first commands. Call it once, before any event."""
        state = self.state
        out = self._out
        configuring.set_peers(state, out)
        participation.end_recovery(state, out)
        snapshotting.on_start(state, now)
        is_only_voter = state.is_voter and len(state.membership.voters()) == 1
        state.ticked_at = now
        state.election_deadline = now if is_only_voter else now + state.election_timeout()
        return out.take()

    # -- events ------------------------------------------------------------------------------------

    def handle(self, event: Event, now: Millis) -> list[Command]:
        """Return the commands that `event` causes. `now` never decreases."""
        state = self.state
        if state.shut_down:
            return []
        if type(event) is MessageReceived:
            self._on_message(event.sender, event.message, now)
        else:
            self._on_event(event, now)
        pending = state.pending_io  # (id of the awaited write, action), oldest first
        while pending and pending[0][0] <= state.flushed_io:
            _io_id, action = pending.popleft()
            self._run_flush_action(action, now)
        return self._out.take()

    def _on_event(self, event: LocalEvent, now: Millis) -> None:
        state = self.state
        out = self._out
        if type(event) is LogIoFlushed:
            state.flushed_io = max(state.flushed_io, event.io_id)
        elif type(event) is Applied:
            committing.on_applied(state, event.upto, event.results, out)
            if state.read_waiters:
                committing.serve_reads(state, out)
            snapshotting.by_policy(state, now, out)
        elif type(event) is ClientWritesRequested:
            replication.on_writes_requested(state, event.writes, now, out)
        elif type(event) is Ticked:
            ticking.on_ticked(state, now, out)
        elif type(event) is ReadsRequested:
            reading.on_reads_requested(state, event, now, out)
        elif isinstance(event, PeerConnected):
            participation.admit(state, event.peer)
            replication.on_peer_connected(state, event, now, out)
        elif type(event) is PeerLost:
            replication.on_peer_lost(state, event, out)
            election.on_leader_lost(state, event.peer, now)
            purging.resume(state, out)
            heartbeating.answer(state, out)
            leadership_transfer.on_time(state, now, out)
        elif isinstance(event, PeerReplaced):
            replication.on_peer_replaced(state, event, now, out)
            membership_change.on_progress(state, now, out)
            purging.resume(state, out)
        elif isinstance(event, PeerRolledBack):
            participation.exclude(state, event.peer, event.why)
            replication.on_peer_rolled_back(state, event, now, out)
            membership_change.on_progress(state, now, out)
            purging.resume(state, out)
        elif isinstance(event, SnapshotBuilt):
            snapshotting.on_snapshot_built(state, event, now, out)
            snapshotting.by_policy(state, now, out)
            purging.purge_after_snapshot(state, now, out)
        elif isinstance(event, SnapshotChunkStored):
            following.on_snapshot_chunk_stored(state, event)
        elif isinstance(event, SnapshotInstalled):
            following.on_snapshot_installed(state, event, out)
            snapshotting.resume(state, now, out)
            committing.serve_reads(state, out)
        elif isinstance(event, SnapshotOpened):
            snapshot_sending.on_opened(state, event, now, out)
        elif isinstance(event, ReservationChanged):
            state.reserved_at = event.index
        elif isinstance(event, SnapshotSendFailed):
            snapshot_sending.on_send_failed(state, event, now, out)
        elif isinstance(event, Excluded):
            self_exclusion.on_excluded(state, event, now, out)
        elif isinstance(event, CopyConfirmed):
            self_exclusion.on_copy_confirmed(state, event, now, out)
        elif isinstance(event, RuntimeFlagsChanged):
            state.flags = event.flags
            state.update_fitness()
        elif isinstance(event, DamageChanged):
            damage.on_damage_changed(state, event.damage, now, out)
        elif isinstance(event, DiskWaited):
            stalling.on_waited(state, event.what, event.waited_ms, now, out)
        elif isinstance(event, ShutdownRequested):
            self._shut_down(event.reason)
        else:
            self._on_request(event, now)

    def _on_request(self, event: Request, now: Millis) -> None:
        state = self.state
        out = self._out
        # Only a leader serves these two requests. A follower may be behind, so its check of `expect`
        # would prove nothing. It skips the check, and the rule then answers with the leader's id.
        needs_leader = isinstance(event, MembershipChangeRequested | WriteRequested)
        skips_check = needs_leader and state.leader is None
        refusal = None if skips_check else state.unexpected(event.expect)
        if refusal is not None:
            if isinstance(event, WriteRequested):
                replication.refuse_write(event, refusal, out)
            else:
                out.respond(event.ticket, refusal)
            return

        if isinstance(event, ElectRequested):
            election.on_elect_requested(state, event, now, out)
            ticking.expire_election(state, now, out)  # answers a caller that does not want to wait
        elif isinstance(event, HeartbeatRequested):
            heartbeating.on_heartbeat_requested(state, event, now, out)
        elif isinstance(event, SnapshotRequested):
            snapshotting.on_snapshot_requested(state, event, now, out)
        elif isinstance(event, PurgeLogRequested):
            purging.on_purge_log_requested(state, event, now, out)
        elif type(event) is TransferLeaderRequested:
            leadership_transfer.on_transfer_requested(state, event, now, out)
        elif isinstance(event, StepDownRequested):
            membership_change.on_step_down_requested(state, event, now, out)
        elif isinstance(event, AllowNextRevertRequested):
            reverting.on_allow_next_revert(state, event, now, out)
            membership_change.on_progress(state, now, out)
        elif isinstance(event, BarrierRequested):
            barrier.on_barrier_requested(state, event, now, out)
            barrier.expire(state, now, out)  # answers a caller that does not want to wait
        elif isinstance(event, MembershipChangeRequested):
            membership_change.on_change_requested(state, event, now, out)
        elif isinstance(event, WriteRequested):
            replication.on_write_requested(state, event, now, out)
        else:
            assert_never(event)

    def _on_message(self, sender: PeerId, message: Message, now: Millis) -> None:
        state = self.state
        out = self._out
        if state.excluded and not participation.is_heard(state, sender):
            return
        if type(message) is AppendRequest:
            following.on_append_request(state, sender, message, now, out)
            if state.transfer_waiter is not None:
                leadership_transfer.on_leader_known(state, out)
            has_pending_purge = state.purge_upto != state.purge_submitted
            if has_pending_purge:
                purging.resume(state, out)
        elif type(message) is AppendResponse:
            replication.on_append_response(state, sender, message, now, out)
            self._after_answer(now)
        elif isinstance(message, VoteRequest):
            election.on_vote_request(state, sender, message, now, out)
        elif isinstance(message, VoteResponse):
            election.on_vote_response(state, sender, message, now, out)
        elif isinstance(message, SnapshotChunk):
            following.on_snapshot_chunk(state, sender, message, now, out)
            leadership_transfer.on_leader_known(state, out)
        elif isinstance(message, SnapshotChunkResponse):
            snapshot_sending.on_chunk_response(state, sender, message, now, out)
            self._after_answer(now)
        elif isinstance(message, TransferRequest):
            leadership_transfer.on_asked_to_campaign(state, sender, message, now, out)
        elif isinstance(message, TransferResponse):
            leadership_transfer.on_transfer_response(state, sender, message, now, out)
        elif isinstance(message, ReadIndexRequest):
            reading.on_read_index_request(state, sender, message, now, out)
        elif isinstance(message, ReadIndexResponse):
            reading.on_read_index_response(state, message, now, out)
        else:
            assert_never(message)

    def _after_answer(self, now: Millis) -> None:
        """Serve the requests that wait for the progress of a target, which has just answered."""
        state = self.state
        out = self._out
        leader = state.leader
        if leader is not None:
            if leader.reads or leader.waiting_reads:
                reading.confirm(state, now, out)
            if leader.heartbeats:
                heartbeating.answer(state, out)
            if leader.barriers:
                barrier.check(state, out)
            if leader.transfer is not None:
                leadership_transfer.hand_over(state, now, out)
            if leader.changes or not leader.is_settled:
                membership_change.on_progress(state, now, out)
        has_pending_purge = state.purge_upto != state.purge_submitted
        if has_pending_purge:
            purging.resume(state, out)

    # -- actions after a durable write -------------------------------------------------------------

    def _run_flush_action(self, action: FlushAction, now: Millis) -> None:
        state = self.state
        out = self._out
        if type(action) is SendWhenFlushed:
            out.push(SendMessage(action.target, action.message))
        elif type(action) is EntriesFlushed:
            state.flushed = max(state.flushed, action.upto)
            leader = state.leader
            if leader is not None and state.flushed > state.committed:
                replication.advance_commit(state, leader, out)
            if state.apply_submitted < state.committed:
                committing.apply_ready(state, out)
            if state.recovery is not None:
                participation.end_recovery(state, out)
            if leader is not None:
                if leader.barriers:
                    barrier.check(state, out)
                if leader.reads or leader.waiting_reads:
                    reading.confirm(state, now, out)
                if leader.changes or not leader.is_settled:
                    membership_change.on_progress(state, now, out)
        elif isinstance(action, VoteFlushed):
            state.flushed_vote = action.vote
        elif isinstance(action, OwnVoteFlushed):
            election.on_own_vote_flushed(state, action.term, now, out)
        elif isinstance(action, InstallWhenFlushed):
            out.push(InstallSnapshot(action.meta))
        elif isinstance(action, PurgeFlushed):
            purging.on_purge_flushed(state, action.upto, out)
        elif isinstance(action, RespondWhenFlushed):
            out.respond(action.ticket, action.outcome)
        else:
            assert_never(action)

    def _shut_down(self, reason: str) -> None:
        replication.refuse_held_writes(self.state, reason, self._out)
        unknown_outcomes.answer_unfinished(self.state, reason, self._out)
        self.state.shut_down = True
        self._out.report("shut_down", reason, self.state.me.node_id)
