"""Replication: the leader appends entries, sends them, counts acknowledgements and backs off.

A target's `Progress` has one of four modes: PROBE searches for the last common entry, REPLICATE streams entries, SNAPSHOT
sends a snapshot, and FENCED counts for no quorum (rule 4). Each request carries its session and its round, which its answer
repeats.

Rules:
1. Only entries of the leader's own term are committed by counting. Earlier entries are committed
   along with them (Figure 8 of the paper).
2. The leader's own copy counts when it is durable, like the copy of any voter.
3. The answer of a target counts only in the session of its request, and only for the incarnation
   that the configuration names. No two terms share a session number, so no two processes do.
4. A target that lacks an entry which it acknowledged has lost a part of its log. With permission
   (`Progress.is_armed`) its replication starts over; otherwise it is fenced. The commit index never decreases.
5. If a target holds entries of this leader's term that this leader never sent, another run of this
   node led the term. This node's disk or memory was then restored from an older state, so the node
   stops. To detect this, a target reports the end of its log after it connects, before it is sent
   entries.

Two indexes record what a target has acknowledged. `Progress.matching` is the one that counts for a quorum,
and fencing sets it to 0. `Progress.promised` survives the fencing, so it is the one that reveals a loss.
A request sets the flag `check` if the target has acknowledged `prev`, the entry before those sent, and the
answer repeats the flag. So a conflict with `check` proves a loss (rule 4).

`leader.voter_sets` has one list of voters, or two in a joint configuration. None stands for this node.
Source: Raft paper 5.3, 5.4.2; dissertation 10.2; etcd `tracker/`; openraft
`engine/handler/replication_handler/`.
"""

from __future__ import annotations

from collections.abc import Sequence

from raft_engine.core.commands import AppendEntries, ReplicateEntries, SendMessage, SendSnapshotChunk
from raft_engine.core.committing import commit_upto
from raft_engine.core.configuring import adopt
from raft_engine.core.events import ClientWrite, PeerConnected, PeerLost, PeerReplaced, PeerRolledBack, WriteRequested
from raft_engine.core.leader import LeaderState
from raft_engine.core.log_sizes import bytes_of
from raft_engine.core.outbox import Outbox
from raft_engine.core.progress import NEVER, Mode, Progress
from raft_engine.core.quorum import highest_agreed, majority
from raft_engine.core.state import EntriesFlushed, RaftState
from raft_engine.core.voting import adopt_higher_term
from raft_engine.errors import Panicked, RolledBack
from raft_engine.types.entry import EntryKind
from raft_engine.types.entry_batches import make_entries
from raft_engine.types.ids import LogIndex, Millis, PeerId
from raft_engine.types.log_id import BEFORE_LOG, LogId
from raft_engine.types.messages import AppendRequest, AppendResponse
from raft_engine.types.outcomes import Refusal, RefusalCode
from raft_engine.types.snapshot import SnapshotMeta

ROUNDS_MAX = 1024
"""The number of rounds whose sending time is kept: about a minute with heartbeats every 50 ms. An
answer to an older round renews no lease."""


# -- the leader's own log --------------------------------------------------------------------------


def on_writes_requested(state: RaftState, writes: list[ClientWrite], now: Millis, out: Outbox) -> None:
    """Append client writes, hold them, or refuse them.

    Writes are held, up to `api_channel_size` of them, while leadership is transferred. That lasts from
    the start of the transfer until this node knows the next leader, so it may no longer lead.
    """
    leader = state.leader
    if leader is None:
        handed_over = state.handed_over
        if handed_over is not None and _can_hold(state, handed_over.writes, writes):
            handed_over.writes.extend(writes)
        else:
            _refuse_all(writes, state.refuse_not_leader(), out)
        return
    if leader.transfer is not None and _can_hold(state, leader.held_writes, writes):
        # The transfer ends within a bounded time: the caller then gets the address of the new
        # leader, or its write is appended here.
        leader.held_writes.extend(writes)
        return
    refusal = _why_not_write(state, leader, now)
    if refusal is not None:
        _refuse_all(writes, refusal, out)
        return
    first = append_as_leader(state, EntryKind.NORMAL, [write.data for write in writes], now, out)
    for position, write in enumerate(writes):
        state.writes.append((first + position, write.ticket))


def _can_hold(state: RaftState, held: list[ClientWrite], writes: list[ClientWrite]) -> bool:
    return len(held) + len(writes) <= state.config.api_channel_size


def _refuse_all(writes: list[ClientWrite], refusal: Refusal, out: Outbox) -> None:
    for write in writes:
        out.respond(write.ticket, refusal)


def on_write_requested(state: RaftState, event: WriteRequested, now: Millis, out: Outbox) -> None:
    """Append one write, or refuse it. It does not wait for the end of a transfer (openraft `write`).

    On a leader, `Engine` checks the write's `expect` before it calls this rule.
    """
    leader = state.leader
    refusal = state.refuse_not_leader() if leader is None else _why_not_write(state, leader, now)
    if refusal is not None:
        refuse_write(event, refusal, out)
        return
    if event.data is None:
        index = append_as_leader(state, EntryKind.BLANK, [event.marker], now, out)
    else:
        index = append_as_leader(state, EntryKind.NORMAL, [event.data], now, out)
    state.writes.append((index, event.ticket))
    if event.commit_ticket is not None:
        state.commit_waiters.append((index, event.commit_ticket))


def refuse_write(event: WriteRequested, refusal: Refusal, out: Outbox) -> None:
    """Answer both callers of a write that was not appended."""
    if event.commit_ticket is not None:
        out.respond(event.commit_ticket, refusal)
    out.respond(event.ticket, refusal)


def refuse_held_writes(state: RaftState, reason: str, out: Outbox) -> None:
    """Refuse the writes held for a transfer when the node stops: they are in no log."""
    held: list[ClientWrite] = []
    if state.leader is not None:
        held += state.leader.held_writes
    if state.handed_over is not None:
        held += state.handed_over.writes
    for write in held:
        out.respond(write.ticket, Refusal(RefusalCode.SHUTTING_DOWN, f"{reason}; the write was not accepted"))


def _why_not_write(state: RaftState, leader: LeaderState, now: Millis) -> Refusal | None:
    if leader.transfer is not None:  # a write comes here only if it cannot be held until the transfer ends
        detail = f"leadership is being transferred to node {leader.transfer.to.node_id}"
        return Refusal(RefusalCode.OVERLOADED, detail, state.me.node_id, hint="retry later")
    if leader.unapplied_bytes > state.config.max_uncommitted_bytes:
        detail = f"{leader.unapplied_bytes} bytes wait to be committed and applied (max_uncommitted_bytes)"
        return Refusal(RefusalCode.OVERLOADED, detail, state.me.node_id, hint="retry later")
    if not has_quorum_contact(state, leader, now):
        silent = quorum_silence(leader, now)
        return Refusal(RefusalCode.NO_QUORUM, f"no quorum answered node {state.me.node_id} for {silent:.0f} ms")
    if state.damage is not None and (damaged := state.why_out_of_service()) is not None:
        # NO_LEADER makes every client try again, and so reach the next leader.
        return Refusal(RefusalCode.NO_LEADER, damaged.detail)
    return None


def append_as_leader(state: RaftState, kind: EntryKind, payloads: Sequence[bytes], now: Millis, out: Outbox) -> int:
    """Append one entry of the current term for each of `payloads`, send the entries, and return the
    index of the first entry.
    """
    leader = state.leader
    assert leader is not None
    term = leader.vote.term
    node_id = leader.vote.node_id
    first = state.log.last.index + 1
    entries = make_entries(term, node_id, first, kind, payloads)
    last = first + len(entries) - 1
    size = bytes_of(entries)
    state.log.extend(term, node_id, last, size)
    leader.unapplied.append((last, size))
    leader.unapplied_bytes += size
    out.push(AppendEntries(state.next_io(), entries))
    state.when_flushed(EntriesFlushed(last))
    if kind is EntryKind.MEMBERSHIP:
        adopt(state, entries, out)
        sync_targets(state, leader)
    for progress in leader.progress.values():
        send(state, leader, progress, now, out)
    return first


def advance_commit(state: RaftState, leader: LeaderState, out: Outbox) -> None:
    """Commit the entries that a quorum holds, if the last of them belongs to this term."""
    if state.committed == state.log.last.index:
        return
    own = state.flushed
    first_uncommitted = state.committed + 1
    if not _majority_holds(leader, own, first_uncommitted):
        return
    if first_uncommitted == state.log.last.index and len(leader.voter_sets) == 1:
        agreed = first_uncommitted  # there is no later entry and no second voter set to count
    else:
        durable = [[own if target is None else target.matching for target in voters] for voters in leader.voter_sets]
        agreed = int(highest_agreed(durable))
    if agreed <= state.committed or agreed < leader.first_index:
        return  # there is nothing new, or the entry belongs to an earlier term (rule 1)
    commit_upto(state, agreed, out)
    for progress in leader.progress.values():
        idle = not progress.inflight and progress.mode is Mode.REPLICATE
        if idle and progress.committed_sent < min(state.committed, progress.matching):
            # The target holds entries that it does not know to be committed, and would learn that only with
            # the next heartbeat. This message may be delayed until the next tick, and needs no answer.
            _send_heartbeat(state, leader, progress, out, wants_answer=False)


def _majority_holds(leader: LeaderState, own: int, index: int) -> bool:
    """Return whether a majority of the newest voters holds `index`. `own` is this node's last durable entry.

    This is a quick test before the whole count, because half of all acknowledgements commit nothing.
    """
    voters = leader.voter_sets[-1]
    holders = 0
    for target in voters:
        if (own if target is None else target.matching) >= index:
            holders += 1
    return holders >= majority(len(voters))


# -- targets ---------------------------------------------------------------------------------------


def sync_targets(state: RaftState, leader: LeaderState) -> None:
    """Create and remove targets so that there is one target for each other member of the effective
    configuration, and update `voter_sets`.
    """
    membership = state.membership
    members = membership.members() - {state.me}
    for gone in leader.progress.keys() - members:
        del leader.progress[gone]
    for peer in sorted(members - leader.progress.keys()):
        last = state.log.last.index
        progress = Progress(peer, state.next_session(), next=last + 1, sent_upto=last)
        progress.connected = peer in state.connected
        leader.progress[peer] = progress
    # Each `voter` is a pair of node id and incarnation, which compares equal to the `PeerId` with those fields.
    leader.voter_sets = [
        [None if voter == state.me else leader.progress[PeerId(*voter)] for voter in config.items()]
        for config in membership.configs
    ]
    leader.is_settled = leader.needs_no_membership_step(membership, state.me)


def send(state: RaftState, leader: LeaderState, progress: Progress, now: Millis, out: Outbox) -> None:
    """Send as many requests as `progress` has room for: entries, a probe, or the start of a
    snapshot.

    A target in mode REPLICATE gets requests until every entry is on its way. A target in mode PROBE
    gets one request, even if there is no entry to send. In the other modes a target has no room.
    """
    if not progress.connected:
        return  # heartbeats continue; an answer or a new connection restarts replication
    last = state.log.last.index
    while True:
        has_streamed_all = progress.next > last and progress.mode is Mode.REPLICATE
        if has_streamed_all:
            return
        if not progress.has_room(state.config.max_inflight_requests):
            return
        prev = state.log.get(progress.next - 1)
        if prev is None or prev.index < state.purge_upto.index:  # the entries are purged, or about to be
            ship_snapshot(state, leader, progress, now, out)
            return
        if progress.awaits_answer:
            return  # a newly connected target must first report the end of its log (rule 5)
        upto = min(last, progress.next + state.config.max_payload_entries - 1)
        progress.sent(upto, now)  # uses up room, and in mode REPLICATE advances `next`
        prev_was_acknowledged = prev.index <= progress.promised  # sent as `check`
        committed = LogIndex(min(state.committed, upto))
        progress.committed_sent = max(progress.committed_sent, committed)
        vote = leader.vote
        session = progress.session
        round_ = leader.round
        if upto == prev.index:  # a probe without entries
            request = AppendRequest(vote, session, prev_was_acknowledged, round_, prev, committed)
            out.push(SendMessage(progress.peer, request))
        else:
            entries = ReplicateEntries(
                progress.peer,
                vote,
                session,
                prev_was_acknowledged,
                round_,
                prev,
                LogIndex(upto),
                committed,
                progress.is_spare,  # `may_wait`: the quorum does not need this target, so the request may be delayed
            )
            out.push(entries)


def start_round(state: RaftState, leader: LeaderState, now: Millis, out: Outbox, *, spare_ms: Millis = 0) -> int:
    """Send every target a heartbeat of a new round and return the number of the round.

    A target that answered within the last `spare_ms` is spared the heartbeat, because entries carry the round
    as well (openraft `heartbeat_min_interval`). This is unrelated to `Progress.is_spare`.
    """
    leader.round += 1
    leader.round_sent_at[leader.round] = now
    leader.round_sent_at.pop(leader.round - ROUNDS_MAX, None)
    for progress in leader.progress.values():
        if progress.heard_at is None or now - progress.heard_at >= spare_ms:
            _send_heartbeat(state, leader, progress, out)
    return leader.round


def _send_heartbeat(
    state: RaftState, leader: LeaderState, progress: Progress, out: Outbox, *, wants_answer: bool = True
) -> None:
    """Send a heartbeat whose `prev` is the last acknowledged entry, so that a target that has lost
    that entry reports a conflict.

    A lost entry goes unnoticed if its acknowledgement never reached the leader. That is harmless,
    because the leader never counted that copy.
    """
    prev = state.log.get(progress.matching) or BEFORE_LOG
    committed = LogIndex(min(state.committed, prev.index))
    progress.committed_sent = max(progress.committed_sent, committed)
    prev_was_acknowledged = True  # sent as `check`
    request = AppendRequest(
        leader.vote, progress.session, prev_was_acknowledged, leader.round, prev, committed, wants_answer=wants_answer
    )
    out.push(SendMessage(progress.peer, request))


def ship_snapshot(state: RaftState, leader: LeaderState, progress: Progress, now: Millis, out: Outbox) -> None:
    """Send a snapshot, as entries that the target needs are purged. The first chunk makes the
    target report how much it has.
    """
    assert state.snapshot.last_log_id.index >= state.purge_upto.index
    progress.begin_snapshot(state.next_session(), state.snapshot)
    out.report("snapshot_transfer_started", f"{state.snapshot.last_log_id}", progress.peer.node_id)
    send_chunk(state, leader, progress, now, out)


def send_chunk(
    state: RaftState, leader: LeaderState, progress: Progress, now: Millis, out: Outbox, *, first_byte_only: bool = False
) -> None:
    """Send the chunk at the target's offset, unless this node is damaged."""
    assert progress.snapshot is not None
    progress.snapshot_sent_at = now
    progress.has_repeated_byte = first_byte_only
    if state.damage is not None:
        return
    out.push(
        SendSnapshotChunk(
            progress.peer,
            leader.vote,
            progress.session,
            leader.round,
            progress.snapshot,
            progress.snapshot_offset,
            first_byte_only,
            leader.first_index,
        )
    )


# -- answers ---------------------------------------------------------------------------------------


def current_target(state: RaftState, sender: PeerId, session: int) -> Progress | None:
    """Return the target that an answer belongs to, or None if the answer is stale or its sender is
    not a target.
    """
    if state.leader is None:
        return None
    progress = state.leader.progress.get(sender)
    return progress if progress is not None and progress.session == session else None


def on_append_response(state: RaftState, sender: PeerId, response: AppendResponse, now: Millis, out: Outbox) -> None:
    """Handle the answer to an append request: note the contact, record the conflict or acknowledgement, and send more."""
    if response.vote.term > state.vote.term:
        adopt_higher_term(state, response.vote.term, now, out)
        return
    progress = current_target(state, sender, response.session)
    leader = state.leader
    if progress is None or leader is None or response.vote.term < state.vote.term:
        return
    if response.last.index > progress.sent_upto and response.last.term == leader.vote.term:
        # The target has an entry of this term that this process never sent (rule 5).
        raise RolledBack(_led_by_another_run(state, progress, response.last))

    # The first answer in a round measures the round trip, if it can be the answer to the round's heartbeat.
    # This must come before `note_contact`, which raises `acked_round`.
    may_answer_heartbeat = response.check  # every heartbeat sets this flag
    is_first_in_round = response.round > progress.acked_round
    if may_answer_heartbeat and is_first_in_round and response.round in leader.round_sent_at:
        progress.round_trips_ms.append(now - leader.round_sent_at[response.round])
    note_contact(leader, progress, response.round, now)

    if not response.accepted:
        _on_conflict(state, progress, response, now, out)
        send(state, leader, progress, now, out)
        return

    progress.fitness = response.fitness
    progress.priority = response.priority
    progress.received = response.last
    is_fenced = progress.mode is Mode.FENCED  # its acknowledgements are not recorded
    has_advanced = False if is_fenced else progress.accept(response.matching.index)
    if has_advanced:
        if progress.matching > state.committed:
            advance_commit(state, leader, out)
        progress.advanced_at = now
        progress.is_spare = _is_spare(leader, progress)

    if progress.mode is Mode.PROBE and not progress.inflight:
        _move_probe_back_to_log_end(progress, response.last)
    if progress.snapshot is not None:
        _end_needless_snapshot(state, progress, progress.snapshot, response.last, out)
    send(state, leader, progress, now, out)


def _move_probe_back_to_log_end(progress: Progress, target_last: LogId) -> None:
    """Avoid a probe beyond the end of the target's log, which would only fail.

    But if that log ends before `promised`, the probe has to fail, because that reveals the loss (rule 4).
    """
    highest_prev = max(target_last.index, progress.promised)
    progress.next = min(progress.next, highest_prev + 1)


def _is_spare(leader: LeaderState, progress: Progress) -> bool:
    """Return whether a quorum of other nodes holds what this target has just acknowledged. The
    leader counts even before its own sync, because it answers no write before that sync anyway.
    """
    for voters in leader.voter_sets:
        holders = 0
        for target in voters:
            if target is None or (target is not progress and target.matching >= progress.matching):
                holders += 1
        if holders < majority(len(voters)):
            return False
    return True


def _led_by_another_run(state: RaftState, progress: Progress, last: LogId) -> str:
    return (
        f"node {progress.peer.node_id} holds entry {last.index} of term {last.term}, which node {state.me.node_id}, "
        f"the leader of term {state.term}, never sent "
        f"(it sent up to {progress.sent_upto}): the disk or memory of node {state.me.node_id} was restored from an older state"
    )


def _end_needless_snapshot(state: RaftState, progress: Progress, meta: SnapshotMeta, last: LogId, out: Outbox) -> None:
    """End the transfer of a snapshot that the target, whose log ends at `last`, no longer needs.

    - The target has acknowledged the snapshot's last entry. So it has installed the snapshot, and the answer
      that said so was lost (etcd `maybeUpdate`).
    - The target has returned with a log that this node's log continues. So entries are enough.

    In any other case the transfer goes on.
    """
    if progress.matching >= meta.last_log_id.index:
        out.report("snapshot_transfer_finished", f"{meta.last_log_id}", progress.peer.node_id)
        _replicate_after_matching(state, progress)
    elif last.index >= state.purge_upto.index and state.log.has(last):
        progress.probe(state.next_session(), last.index + 1)


def _replicate_after_matching(state: RaftState, progress: Progress) -> None:
    """Begin a session in mode REPLICATE. That mode is entered only through an accepted probe."""
    progress.probe(state.next_session(), progress.matching + 1)
    progress.accept(progress.matching)


def note_contact(leader: LeaderState, progress: Progress, round_: int, now: Millis) -> None:
    """Record that the target follows this leader, which renews the lease."""
    progress.connected = True
    progress.awaits_answer = False
    progress.heard_at = now
    if round_ > progress.acked_round:
        progress.acked_round = round_
        sent_at = leader.round_sent_at.get(round_)
        if sent_at is not None:
            progress.acked_at = sent_at


def _on_conflict(state: RaftState, progress: Progress, response: AppendResponse, now: Millis, out: Outbox) -> None:
    """Handle a target that lacks the entry before those sent: it has reverted, or the probe must go further back."""
    conflict = response.conflict.index
    if progress.mode is Mode.FENCED:
        return
    if response.check:
        # The target had acknowledged the entry that it lacks (rule 4).
        _on_revert(state, progress, response.last, now, out)
    elif conflict > progress.promised and progress.mode in {Mode.PROBE, Mode.REPLICATE}:
        # An ordinary mismatch (paper 5.3). A conflict at or below `promised` is out of date instead: the target
        # had not acknowledged that entry when the request was sent (no `check`), but has done so since.
        may_agree_at = _last_possible_match(state, conflict, hint=response.last)
        progress.probe(state.next_session(), may_agree_at + 1)


def _last_possible_match(state: RaftState, conflict: int, hint: LogId) -> int:
    """Return the highest index at which the logs may agree: before the conflict, and not after the target's hint."""
    index = min(conflict - 1, hint.index)
    if index < state.log.purged.index:
        return index  # the terms of purged entries are unknown
    # The target has no higher term up to its hint, so skip this log's entries of higher terms too.
    return state.log.last_at_or_below(index, hint.term).index


def _on_revert(state: RaftState, progress: Progress, last: LogId, now: Millis, out: Outbox) -> None:
    """Handle a target that lacks an entry which it acknowledged. Source: openraft
    `progress/entry/update.rs`.
    """
    node_id = progress.peer.node_id
    detail = f"node {node_id} acknowledged up to {progress.promised} and now ends at {last.index}"
    if progress.is_armed(now) or state.config.allow_log_reversion:
        progress.forget(state.next_session())
        # Probe from the end of the log that the target has left.
        progress.next = max(1, min(progress.next, last.index + 1))
        out.report("revert_allowed", detail, node_id)
    else:
        _panic_if_configured(state, detail)
        progress.fence(state.next_session())
        out.report("node_reverted", detail, node_id, warning=True)


def _panic_if_configured(state: RaftState, detail: str) -> None:
    """Stop the node after a revert without permission, as openraft does, if the configuration says
    so.
    """
    if state.config.on_unexpected_revert == "panic":
        raise Panicked(f"{detail}; this was not allowed, and on_unexpected_revert is panic")


# -- connections -----------------------------------------------------------------------------------


def on_peer_connected(state: RaftState, event: PeerConnected, now: Millis, out: Outbox) -> None:
    """Restart replication to a target after a new connection."""
    state.connected.add(event.peer)
    leader = state.leader
    progress = leader.progress.get(event.peer) if leader is not None else None
    if leader is None or progress is None:
        return
    progress.connected = True
    progress.failure = ""
    progress.replaced_by = progress.rolled_back = ""
    if progress.is_only_replaced:
        _end_fencing(state, progress)  # the expected incarnation is back (`on_peer_replaced`)
    progress.awaits_answer = True
    restart(state, leader, progress, now, out)
    _send_heartbeat(state, leader, progress, out)


def _end_fencing(state: RaftState, progress: Progress) -> None:
    """Return to mode PROBE. The first probe checks that the target still has the last entry that it acknowledged."""
    next_index = progress.promised + 1 if progress.promised else progress.next
    progress.probe(state.next_session(), next_index)


def on_peer_lost(state: RaftState, event: PeerLost, out: Outbox) -> None:
    """Stop sending to a target until it is connected again."""
    state.connected.discard(event.peer)
    progress = state.leader.progress.get(event.peer) if state.leader is not None else None
    if progress is None:
        return
    if progress.connected:
        out.report("peer_lost", event.reason, event.peer.node_id, warning=True)
    progress.connected = False
    progress.failure = event.reason
    void_session(state, progress)


def on_peer_replaced(state: RaftState, event: PeerReplaced, now: Millis, out: Outbox) -> None:
    """Fence a member whose node returned with a new data directory, that is, as another incarnation.

    The old directory may be intact, and merely not mounted. So the fencing ends if the expected incarnation
    connects again, unless the target was already fenced for lost data. `is_only_replaced` tells these cases apart.
    """
    leader = state.leader
    progress = leader.progress.get(event.peer) if leader is not None else None
    if leader is None or progress is None:
        return
    progress.connected = False
    progress.rolled_back = ""
    if progress.replaced_by != event.seen:
        progress.replaced_by = event.seen
        leader.is_settled = False  # `membership_change` may have to re-admit the node
        detail = f"node {event.peer.node_id} returned as incarnation {event.seen[:8]}, the cluster expects {event.peer}"
        if not (progress.is_armed(now) or state.config.allow_log_reversion):
            _panic_if_configured(state, detail)
        out.report("node_reverted", detail, event.peer.node_id, warning=True)
    is_newly_fenced = progress.mode is not Mode.FENCED
    is_only_replaced = is_newly_fenced or progress.is_only_replaced
    # `fence` clears the flag, so the flag is set afterwards.
    progress.fence(state.next_session())
    progress.is_only_replaced = is_only_replaced


def on_peer_rolled_back(state: RaftState, event: PeerRolledBack, now: Millis, out: Outbox) -> None:
    """Exclude a node that runs on an older copy of its data directory: acknowledged entries and its
    vote may be lost.
    """
    progress = state.leader.progress.get(event.peer) if state.leader is not None else None
    if progress is None:
        return
    progress.connected = False
    if not progress.rolled_back:
        detail = f"node {event.peer.node_id} {event.why}"
        if not progress.is_armed(now):
            _panic_if_configured(state, detail)
        out.report("node_reverted", detail, event.peer.node_id, warning=True)
    progress.rolled_back = event.why
    progress.fence(state.next_session())


def restart(state: RaftState, leader: LeaderState, progress: Progress, now: Millis, out: Outbox) -> None:
    """Send again whatever may have been lost."""
    void_session(state, progress)
    if progress.snapshot is None:
        send(state, leader, progress, now, out)
    elif progress.snapshot.last_log_id.index < state.purge_upto.index:
        # The entries after this snapshot were purged meanwhile, so the target would need a second one.
        ship_snapshot(state, leader, progress, now, out)
    else:
        progress.snapshot_offset = 0
        send_chunk(state, leader, progress, now, out)


def void_session(state: RaftState, progress: Progress) -> None:
    """Begin a new session: answers to earlier requests no longer count, and none is in flight."""
    if progress.mode is Mode.SNAPSHOT or progress.mode is Mode.FENCED:
        progress.session = state.next_session()
        progress.snapshot_sent_at = None
    else:
        # Continue after the last acknowledged entry. Without one, the search continues where it was.
        progress.probe(state.next_session(), progress.matching + 1 if progress.matching else progress.next)


# -- the lease -------------------------------------------------------------------------------------


def quorum_acked_at(leader: LeaderState, now: Millis) -> Millis:
    """Return the sending time of the newest round that a quorum has answered. The result is `now`
    for a single voter, and -inf if no quorum has ever answered.
    """
    acked: list[list[Millis]] = []
    for voters in leader.voter_sets:
        times: list[Millis] = []
        for target in voters:
            if target is None:  # this node
                times.append(now)
            else:
                times.append(target.acked_at if target.counts else NEVER)
        acked.append(times)
    return highest_agreed(acked)


def quorum_silence(leader: LeaderState, now: Millis) -> Millis:
    """Return for how long no quorum has answered. For a new leader the time starts with its
    election.

    Unlike the lease, this counts from the arrival of an answer. Over a long or busy link every answer
    is old, but the answers keep coming.
    """
    heard = [[now if target is None else _heard_at(target) for target in voters] for voters in leader.voter_sets]
    return now - max(leader.elected_at, highest_agreed(heard))


def _heard_at(target: Progress) -> Millis:
    return NEVER if target.heard_at is None or target.mode is Mode.FENCED else target.heard_at


def has_quorum_contact(state: RaftState, leader: LeaderState, now: Millis) -> bool:
    """Return whether a quorum answered within the longest election timeout (check quorum; etcd
    `CheckQuorum`).
    """
    since = now - state.config.election_timeout_max_ms
    for voters in leader.voter_sets:
        heard = 0
        for target in voters:
            if target is None or _heard_at(target) > since:
                heard += 1
        if heard < majority(len(voters)):
            return leader.elected_at > since  # for a new leader, the election counts as contact
    return True
