"""The follower: appended entries, conflicts and snapshots from a leader.

A request carries the leader's `vote`, which is its term and id, and `prev`, the entry before those sent.
Its `session` and `round` matter only to the leader, and the answer repeats them.

Rules:
1. Entries are dropped only where they conflict with the leader's log, never because a request is
   old or short, and never at or below the commit index.
2. The commit index follows the leader's up to the last entry that the request has confirmed, not to
   the end of the log.
3. An acknowledgement is sent when the entries are durable.
4. A snapshot replaces the log only if the log does not hold the last entry of the snapshot;
   otherwise the entries after that entry are kept.
5. A node that lacks an entry which it had acknowledged is recovering up to that entry. The node
   stores this fact durably before it answers.
6. A leader that contradicts a committed entry was elected by nodes that had lost data. This node may have the
   only copy of that entry, so it stops before it changes anything.
Source: Raft paper 5.3, 7; openraft `engine/handler/following_handler/`.
"""

from __future__ import annotations

from typing import Final

from raft_engine.core.commands import (
    AppendEntries,
    PurgeLog,
    ResetLog,
    SendMessage,
    StoreSnapshotChunk,
    TruncateLog,
)
from raft_engine.core.committing import apply_ready, commit_upto
from raft_engine.core.configuring import adopt, set_peers, take_back
from raft_engine.core.election_backoff import lengthen_rounds
from raft_engine.core.events import SnapshotChunkStored, SnapshotInstalled
from raft_engine.core.outbox import Outbox
from raft_engine.core.participation import end_recovery, recover_upto
from raft_engine.core.restored_memory import check_own_entries
from raft_engine.core.state import EntriesFlushed, InstallWhenFlushed, PurgeFlushed, RaftState, SendWhenFlushed
from raft_engine.core.unknown_outcomes import answer_covered_writes, answer_writes_after
from raft_engine.core.voting import adopt_leader
from raft_engine.errors import Fatal
from raft_engine.types.entry import Entry
from raft_engine.types.ids import LogIndex, Millis, PeerId
from raft_engine.types.log_id import BEFORE_LOG, LogId, entry_text
from raft_engine.types.messages import AppendRequest, AppendResponse, SnapshotChunk, SnapshotChunkResponse
from raft_engine.types.snapshot import SnapshotMeta
from raft_engine.types.vote import Vote

_NO_SESSION: Final = 0
"""The session in the answer to a sender that is refused as leader.
That sender may lead again by now, and must not take the answer for one of its new sessions.
"""

# -- entries ---------------------------------------------------------------------------------------


def on_append_request(state: RaftState, sender: PeerId, request: AppendRequest, now: Millis, out: Outbox) -> None:
    """Handle entries or a heartbeat from a leader."""
    if not _follow(state, sender, request.vote, now, out):
        # The sender has won an election that this node may have given up too soon, so later elections get more time.
        lengthen_rounds(state, request.vote.term)
        refusal = _refusal_of_leader(state, request)
        state.when_flushed(SendWhenFlushed(sender, refusal))
        return
    prev = request.prev
    # Purged entries are committed, so they agree with the log of every leader.
    if prev.index >= state.log.purged.index and not state.log.has(prev):
        check_own_entries(state, sender, prev)  # stops this node if it wrote `prev` as leader and has forgotten it
        _keep_committed(state, sender, prev)
        conflict = _conflict_response(state, request)
        if request.check:
            # The leader says that this node has acknowledged `prev` (rule 5).
            recover_upto(state, prev, "its log lacks entries that it had acknowledged", out)
            state.when_flushed(SendWhenFlushed(sender, conflict))
        else:
            _answer(state, sender, conflict, out)
        return
    matching = _append_new_entries(state, sender, request, out)
    if request.committed > state.committed:
        commit_upto(state, min(request.committed, matching.index), out)
    if not request.wants_answer:
        return
    accepted = AppendResponse(
        state.vote,
        request.session,
        request.check,
        request.round,
        True,  # accepted
        matching,
        BEFORE_LOG,  # no conflict
        state.log.last,
        state.fitness,
        state.config.leader_priority,
    )
    _answer(state, sender, accepted, out)


def _refusal_of_leader(state: RaftState, request: AppendRequest) -> AppendResponse:
    """Return the answer to a sender that this node does not accept as its leader."""
    return AppendResponse(
        vote=state.vote,
        session=_NO_SESSION,
        check=False,
        round=request.round,
        accepted=False,
        matching=BEFORE_LOG,
        conflict=request.prev,
        last=state.log.last,
    )


def _conflict_response(state: RaftState, request: AppendRequest) -> AppendResponse:
    """Return the answer to a request whose `prev` is missing from this log."""
    prev = request.prev
    return AppendResponse(
        vote=state.vote,
        session=request.session,
        check=request.check,
        round=request.round,
        accepted=False,
        matching=BEFORE_LOG,
        conflict=prev,
        # This tells the leader where the two logs may still agree.
        last=state.log.last_at_or_below(prev.index, prev.term),
    )


def _follow(state: RaftState, sender: PeerId, vote: Vote, now: Millis, out: Outbox) -> bool:
    """Follow the leader elected with `vote`, unless a later term is known. Return whether this node
    follows it.
    """
    mine = state.vote
    if vote.term < mine.term or vote.node_id != sender.node_id:
        return False
    # A `committed` vote names the winner of its term, and a term cannot have two winners.
    if vote.term == mine.term and mine.committed and mine.node_id != vote.node_id:
        out.report("two_leaders", f"{sender} claims term {vote.term}, which node {mine.node_id} leads", warning=True)
        return False
    adopt_leader(state, vote, now, out)
    return True


def _append_new_entries(state: RaftState, sender: PeerId, request: AppendRequest, out: Outbox) -> LogId:
    """Append the new entries, and return the last id up to which this log is known to match the leader's.

    That id is never below the last purged entry, because purged entries are committed.
    """
    entries = request.entries
    continues_log = not entries or entries[0].index == state.log.last.index + 1
    new = entries if continues_log else _new_entries(state, entries)
    if not new:
        last_sent = entries[-1].log_id if entries else request.prev
        if last_sent.index >= state.log.purged.index:
            return last_sent
        _keep_committed(state, sender, last_sent)
        return state.log.purged
    has_been_leader = state.led_upto.index != 0
    if has_been_leader:
        check_own_entries(state, sender, new[0].log_id)  # stops this node if it wrote the entry and has forgotten it
    keep_upto = new[0].index - 1
    if keep_upto < state.log.last.index:
        _keep_committed(state, sender, new[0].log_id)
        _truncate(state, keep_upto, out)
    state.log.append(new)
    out.push(AppendEntries(state.next_io(), new))
    state.when_flushed(EntriesFlushed(state.log.last.index))
    adopt(state, new, out)  # the configurations among the new entries take effect
    return state.log.last


def _new_entries(state: RaftState, entries: tuple[Entry, ...]) -> tuple[Entry, ...]:
    """Return the first entry that the log does not hold, and all entries after it."""
    for position, entry in enumerate(entries):
        if entry.index >= state.log.purged.index and not state.log.has(entry.log_id):
            return entries[position:]
    return ()


def _keep_committed(state: RaftState, leader: PeerId, theirs: LogId) -> None:
    """Stop if the leader's log shows that it lacks an entry which this node knows to be committed (rule 6).

    Args:
        theirs: An entry in the leader's log.

    Raises:
        Fatal: The leader lacks such an entry.
    """
    committed = state.log.get(max(state.committed, state.committed_before_start))
    purged = state.log.purged
    # The term of a purged entry is forgotten, but terms never decrease along a log.
    may_hold = theirs.term <= purged.term if theirs.index < purged.index else state.log.has(theirs)
    if committed is not None and theirs.index <= committed.index and not may_hold:
        raise Fatal(
            f"the leader, node {leader.node_id}, lacks committed writes that this node holds, up to {entry_text(committed)}: "
            "other nodes have returned with older data, and this node may have the only copy. Its data is unchanged. "
            "Before you rebuild this node, stop it, and save its keys with `raft-engine backup DIR FILE`, "
            "or an application's entries with `raft-engine inspect DIR --export FILE` (docs/disaster.md, Two clusters)"
        )


def _truncate(state: RaftState, after: int, out: Outbox) -> None:
    out.report("log_truncated", f"entries {after + 1}..{state.log.last.index} conflict with the leader's")
    state.log.truncate(after)
    state.flushed = min(state.flushed, after)
    _limit_pending_flushes(state, after)
    out.push(TruncateLog(state.next_io(), LogIndex(after)))
    take_back(state, after, out)  # the configurations among the dropped entries lose their effect
    answer_writes_after(state, after, f"entries after {after} were replaced by a new leader's", out)


def _limit_pending_flushes(state: RaftState, after: int) -> None:
    """Limit the pending `EntriesFlushed` to `after`, because later entries have been dropped.

    Otherwise the flush of the dropped entries would make their replacements count as durable.
    """
    for position, (io_id, action) in enumerate(state.pending_io):
        if isinstance(action, EntriesFlushed) and action.upto > after:
            state.pending_io[position] = (io_id, EntriesFlushed(after))


def _answer(state: RaftState, sender: PeerId, response: AppendResponse, out: Outbox) -> None:
    """Send `response` as soon as this node's term and the acknowledged entries are durable."""
    claimed = response.matching.index if response.accepted else 0
    if claimed <= state.flushed and state.flushed_vote.term == state.vote.term:
        out.push(SendMessage(sender, response))
    else:
        state.when_flushed(SendWhenFlushed(sender, response))


# -- snapshots -------------------------------------------------------------------------------------


def on_snapshot_chunk(state: RaftState, sender: PeerId, chunk: SnapshotChunk, now: Millis, out: Outbox) -> None:
    """Store a chunk of a snapshot from the leader."""
    if not _follow(state, sender, chunk.vote, now, out):
        _answer_chunk(
            state, sender, session=_NO_SESSION, round_=chunk.round, meta=chunk.meta, next_offset=0, installed=False
        )
        return
    if chunk.meta.last_log_id.term > chunk.vote.term:
        # Such a snapshot cannot exist. If it were installed, the log would be later than every vote
        # (openraft issue 1892).
        out.report("snapshot_refused", f"{chunk.meta.last_log_id} is later than term {chunk.vote.term}", warning=True)
        return
    _keep_committed(state, sender, chunk.meta.last_log_id)
    if chunk.first_index:  # the end of a snapshot that lies beyond the committed entries contradicts none of them
        _keep_committed(state, sender, LogId(chunk.vote.term, sender.node_id, LogIndex(chunk.first_index)))
    if _is_needless(state, chunk.meta):
        _answer_chunk(state, sender, chunk.session, chunk.round, chunk.meta, chunk.meta.size_bytes, installed=True)
        return
    if state.installing is not None:
        return  # the chunk is dropped, because a complete snapshot is being installed
    state.receiving = chunk.meta
    out.push(StoreSnapshotChunk(sender, chunk))


def on_snapshot_chunk_stored(state: RaftState, event: SnapshotChunkStored) -> None:
    """Answer the leader; install the snapshot when it is complete."""
    if not event.complete:
        _answer_chunk(state, event.sender, event.session, event.round, event.meta, event.next_offset, installed=False)
    elif _is_needless(state, event.meta):
        _answer_chunk(state, event.sender, event.session, event.round, event.meta, event.next_offset, installed=True)
    elif state.installing is None and not _is_discarded(state, event.meta):
        state.installing = event.meta
        state.installing_for = (event.sender, event.session, event.round)
        # The term must be saved first: otherwise a crash could leave a log later than the term.
        state.when_flushed(InstallWhenFlushed(event.meta))


def _is_needless(state: RaftState, meta: SnapshotMeta) -> bool:
    """Return whether all entries of a snapshot are committed here. Reporting it as installed then ends its transfer."""
    return meta.last_log_id.index <= state.committed


def _is_discarded(state: RaftState, meta: SnapshotMeta) -> bool:
    """Return whether a chunk of another snapshot has gone to the store since, for example from a new leader.

    The store keeps one transfer. So that chunk discards this snapshot, even if it is complete.
    """
    return state.receiving is not None and state.receiving != meta


def on_snapshot_installed(state: RaftState, event: SnapshotInstalled, out: Outbox) -> None:
    """Adjust the log and the indexes to the installed snapshot."""
    meta = event.meta
    upto = meta.last_log_id
    state.installing = None
    state.keeps_log = False  # this snapshot answers the waiting requests, and the log that they would keep is gone
    if state.log.has(upto):
        state.log.purge(upto)  # the entries after the snapshot stay (rule 4)
        out.push(PurgeLog(state.next_io(), upto))
    else:
        _reset_log(state, upto, out)
    answer_covered_writes(state, upto, out)
    _advance_to_snapshot(state, meta)
    state.when_flushed(PurgeFlushed(upto))
    # The snapshot's configuration replaces those of the entries that it covers. A later configuration stays in
    # effect only with its entry, which a reset has dropped.
    later = [stored for stored in state.memberships if upto.index < stored.log_id.index <= state.log.last.index]
    state.memberships = [meta.membership, *later]
    set_peers(state, out)
    end_recovery(state, out)
    apply_ready(state, out)
    out.report("snapshot_installed", f"{upto}", state.me.node_id)
    if state.installing_for is not None:
        sender, session, round_ = state.installing_for
        state.installing_for = None
        _answer_chunk(state, sender, session, round_, meta, meta.size_bytes, installed=True)


def _reset_log(state: RaftState, upto: LogId, out: Outbox) -> None:
    """Drop the whole log, so that it continues after `upto`, and answer all writes that waited for its entries."""
    state.log.reset(upto)
    state.flushed = upto.index
    _limit_pending_flushes(state, upto.index)
    out.push(ResetLog(state.next_io(), upto))
    answer_writes_after(state, 0, f"a snapshot up to entry {upto.index} replaced the log", out)


def _advance_to_snapshot(state: RaftState, meta: SnapshotMeta) -> None:
    """Record that everything up to the end of the snapshot is durable, committed, applied and purged."""
    upto = meta.last_log_id
    state.snapshot = meta
    state.applied = max(state.applied, upto)
    state.apply_submitted = max(state.apply_submitted, upto.index)
    state.committed = max(state.committed, upto.index)
    state.flushed = max(state.flushed, upto.index)
    state.purge_upto = max(state.purge_upto, upto)
    state.purge_submitted = state.purge_upto
    # The growth of the log that triggers this node's next own snapshot is measured from here.
    state.snapshot_attempt_index = max(state.snapshot_attempt_index, upto.index)
    state.snapshot_attempt_log_bytes = state.log.sizes.total_at(state.snapshot_attempt_index)


def _answer_chunk(
    state: RaftState,
    sender: PeerId,
    session: int,
    round_: int,
    meta: SnapshotMeta,
    next_offset: int,
    *,
    installed: bool,
) -> None:
    """Send the answer when all writes so far are durable, because the answer acknowledges those writes."""
    response = SnapshotChunkResponse(
        vote=state.vote,
        session=session,
        round=round_,
        snapshot_id=meta.snapshot_id,
        next_offset=next_offset,
        installed=installed,
        last_log_id=meta.last_log_id if installed else BEFORE_LOG,
    )
    state.when_flushed(SendWhenFlushed(sender, response))
