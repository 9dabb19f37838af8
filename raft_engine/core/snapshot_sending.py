"""The leader's side of a snapshot transfer: one chunk at a time, from the offset of the receiver.

The receiver reports how much it has, so an interrupted transfer resumes there.
Source: Raft paper 7; openraft `replication/snapshot_transmitter.rs`.
"""

from __future__ import annotations

from raft_engine.core.events import SnapshotOpened, SnapshotSendFailed
from raft_engine.core.leader import LeaderState
from raft_engine.core.outbox import Outbox
from raft_engine.core.progress import Mode, Progress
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
            # This answer is a duplicate, and the chunk that it asks for is in flight. If each duplicate
            # caused another chunk, that chunk would be answered too, and so on (RFC 1123, 4.2.3.1).
            return
        _continue_at(state, progress, response.next_offset)
        send_chunk(state, leader, progress, now, out)
        return
    out.report("snapshot_transfer_finished", f"{response.last_log_id}", sender.node_id)
    _resume_replication(state, leader, progress, progress.snapshot.last_log_id.index, now, out)


def _continue_at(state: RaftState, progress: Progress, offset: int) -> None:
    """Record the offset that the target asks for, and begin a new session if the offset shows that chunks are lost.

    After a timeout, the leader sends only the first byte of the unanswered chunk again (`retransmission`).
    If the target has gained exactly that byte, the chunk itself has never arrived. As after any
    loss, a new session begins, so that late answers to the earlier requests are ignored (`progress`).
    """
    if progress.has_repeated_byte and offset == progress.snapshot_offset + 1:
        progress.session = state.next_session()
    progress.snapshot_offset = offset


def _resume_replication(
    state: RaftState, leader: LeaderState, progress: Progress, installed_upto: int, now: Millis, out: Outbox
) -> None:
    """Count the entries that the installed snapshot covers, and send the entries after them."""
    progress.probe(state.next_session(), installed_upto + 1)
    if progress.accept(installed_upto):
        advance_commit(state, leader, out)
    send(state, leader, progress, now, out)


def on_opened(state: RaftState, event: SnapshotOpened, now: Millis, out: Outbox) -> None:
    """Send a target the applied state, which the runtime has opened as a snapshot.

    The newest snapshot may be a point, which has no data to send (`snapshotting`). The applied state
    is then sent in its place. Nothing is sent if the snapshot chosen for the target is not a point.
    A state that is older than the point, as one reserved for a rebuild, is sent only if the log continues it.
    """
    leader = state.leader
    if leader is None:
        return
    progress = leader.progress.get(event.target)
    if progress is None or progress.snapshot is None:
        return
    oldest_usable = min(progress.snapshot.last_log_id.index, state.purge_upto.index)
    if progress.snapshot.is_point and event.meta.last_log_id.index >= oldest_usable:
        progress.begin_snapshot(state.next_session(), event.meta)
        send_chunk(state, leader, progress, now, out)


def on_send_failed(state: RaftState, event: SnapshotSendFailed, now: Millis, out: Outbox) -> None:
    """Start over with the newest snapshot, because the snapshot being sent was replaced or removed."""
    progress = current_target(state, event.target, event.session)
    if progress is not None and state.leader is not None and progress.mode is Mode.SNAPSHOT:
        out.report("snapshot_transfer_restarted", event.reason, event.target.node_id, warning=True)
        ship_snapshot(state, state.leader, progress, now, out)
