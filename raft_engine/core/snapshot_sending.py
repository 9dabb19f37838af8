"""The leader's side of a snapshot transfer: one chunk at a time, from the offset of the receiver.

The receiver reports how much it has, so an interrupted transfer resumes there.
Source: Raft paper 7; openraft `replication/snapshot_transmitter.rs`.
"""

from __future__ import annotations

from raft_engine.core.events import SnapshotOpened, SnapshotSendFailed
from raft_engine.core.outbox import Outbox
from raft_engine.core.progress import Mode
from raft_engine.core.replication import advance_commit, current_target, note_contact, send, send_chunk, ship_snapshot
from raft_engine.core.state import RaftState
from raft_engine.core.voting import adopt_higher_term
from raft_engine.types.ids import Millis, PeerId
from raft_engine.types.messages import SnapshotChunkResponse


def on_chunk_response(state: RaftState, sender: PeerId, response: SnapshotChunkResponse, now: Millis, out: Outbox) -> None:
    """Send the next chunk, or resume replication when the snapshot is installed."""
    if response.vote.term > state.term:
        adopt_higher_term(state, response.vote.term, now, out)
        return
    progress = current_target(state, sender, response.session)
    leader = state.leader
    if progress is None or leader is None or progress.mode is not Mode.SNAPSHOT or progress.snapshot is None:
        return
    note_contact(leader, progress, response.round, now)
    if response.snapshot_id != progress.snapshot.snapshot_id:
        return
    if not response.installed:
        if response.next_offset == progress.snapshot_offset:
            # That chunk is in flight. Answering every duplicate answer would double the chunks each
            # time (RFC 1123, 4.2.3.1).
            return
        if progress.has_repeated_byte and response.next_offset == progress.snapshot_offset + 1:
            # After a timeout, the leader sends the first byte of the unanswered chunk again (`retransmission`).
            # The target has gained only that byte, so the chunks in flight are lost.
            progress.session = state.next_session()
        progress.snapshot_offset = response.next_offset
        send_chunk(state, leader, progress, now, out)
        return
    out.report("snapshot_transfer_finished", f"{response.last_log_id}", sender.node_id)
    upto = progress.snapshot.last_log_id.index
    progress.probe(state.next_session(), upto + 1)
    if progress.accept(upto):
        advance_commit(state, leader, out)
    send(state, leader, progress, now, out)


def on_opened(state: RaftState, event: SnapshotOpened, now: Millis, out: Outbox) -> None:
    """Send a target the applied state, which the runtime has opened as a snapshot.

    The newest snapshot may be a *point*, which has no data to send (`snapshotting`). The applied state
    is then sent in its place. Nothing is sent if the target does not wait for a point, or if the opened
    state is older than that point.
    """
    leader = state.leader
    progress = leader.progress.get(event.target) if leader is not None else None
    point = progress.snapshot if progress is not None else None
    if leader is None or progress is None or point is None:
        return
    if point.is_point and point.last_log_id <= event.meta.last_log_id:
        progress.ship(state.next_session(), event.meta)
        send_chunk(state, leader, progress, now, out)


def on_send_failed(state: RaftState, event: SnapshotSendFailed, now: Millis, out: Outbox) -> None:
    """Start over with the newest snapshot, because the snapshot being sent was replaced or removed."""
    progress = current_target(state, event.target, event.session)
    if progress is not None and state.leader is not None and progress.mode is Mode.SNAPSHOT:
        out.report("snapshot_transfer_restarted", event.reason, event.target.node_id, warning=True)
        ship_snapshot(state, state.leader, progress, now, out)
