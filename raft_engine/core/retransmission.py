"""Finds out whether unanswered entries and chunks are lost or only slow.

Rules:
1. Data is sent again only on evidence of a loss: a new connection, or an answer that says so. After
   a timeout, the leader only sends a small request behind the data, in the same session.
2. For entries, that request is an empty append. The target acknowledges it once the entries are
   durable, or reports a conflict if they never arrived.
3. For a snapshot, that request is the first byte of the unanswered chunk. If the target then has just
   one byte more, the chunk was lost (`snapshot_sending`).
4. A purge waits for the requests in flight that need its entries (`purging`). The leader gives those
   requests up when their target has stored nothing for `stall_timeout_ms`. If an operator waits for the
   purge, it also gives them up when the target has answered nothing, not even a heartbeat, for the
   longest election timeout.
Nodes of every release answer both requests, which are ordinary messages.
Source: etcd `raft.go` (the empty `MsgApp`); RFC 8985 (tail loss probe).
"""

from __future__ import annotations

from raft_engine.core.commands import ReplicateEntries, SendMessage
from raft_engine.core.leader import LeaderState
from raft_engine.core.outbox import Outbox
from raft_engine.core.progress import Mode, Progress
from raft_engine.core.replication import restart, send_chunk
from raft_engine.core.state import RaftState
from raft_engine.types.ids import LogIndex, Millis
from raft_engine.types.messages import AppendRequest


def on_time(state: RaftState, leader: LeaderState, progress: Progress, now: Millis, out: Outbox) -> None:
    """Ask a connected target about the data whose answer is overdue."""
    if progress.mode is Mode.SNAPSHOT:
        if progress.snapshot_sent_at is None:  # no chunk was sent in this session
            restart(state, leader, progress, now, out)
        elif now >= progress.snapshot_sent_at + state.config.install_snapshot_timeout_ms:
            send_chunk(state, leader, progress, now, out, first_byte_only=True)
    elif progress.inflight:
        waits_since = max(progress.inflight[0].sent_at, progress.advanced_at, progress.asked_at)
        if now >= waits_since + state.config.election_timeout_max_ms:
            _ask_about_entries(state, leader, progress, now, out)


def _ask_about_entries(state: RaftState, leader: LeaderState, progress: Progress, now: Millis, out: Outbox) -> None:
    """Send the empty append of rule 2. Start over instead if its `prev` is purged, or if rule 4 applies."""
    prev = state.log.get(progress.next - 1)
    if prev is None or _blocks_purge(state, progress, now):
        restart(state, leader, progress, now, out)
        return
    progress.asked_at = now
    check = prev.index <= progress.promised  # the target has acknowledged `prev`, so a conflict would prove a loss
    committed = LogIndex(min(state.committed, prev.index))
    vote = leader.vote
    session = progress.session
    round_ = leader.round
    if progress.mode is Mode.PROBE:  # `prev` precedes the entries in flight, so this request may overtake them
        out.push(SendMessage(progress.peer, AppendRequest(vote, session, check, round_, prev, committed)))
    else:
        # `prev` is the last entry in flight. As an empty range of entries, the request stays behind that entry.
        out.push(ReplicateEntries(progress.peer, vote, session, check, round_, prev, prev.index, committed))


def _blocks_purge(state: RaftState, progress: Progress, now: Millis) -> bool:
    """Return whether the target holds up a purge, and has done so for too long (rule 4)."""
    if state.purge_upto.index <= max(state.purge_submitted.index, progress.matching):
        return False  # no purge waits, or the target already holds the entries to be purged
    is_silent = progress.heard_at is None or now >= progress.heard_at + state.config.election_timeout_max_ms
    if is_silent and state.purge_waiters:
        return True
    return not progress.is_advancing(state.config, now)
