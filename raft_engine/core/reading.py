"""Linearizable reads: the log index that a node must have applied before it serves a read.

Rules:
1. A leader serves no read before an entry of its own term is committed.
2. Read index: the commit index at the time of the request, once a quorum has answered a heartbeat
   sent after the request.
3. Lease: a voter that answers a heartbeat promises to elect no other leader for a while. As long as a quorum's
   promises hold, allowing for clock drift, the commit index is used at once. This does not apply during a
   transfer of leadership, nor later in a term in which a node was asked to take over.
4. A follower asks its leader for the index and waits until it has applied the log up to that index.
   The answer serves every read that was waiting when the follower asked; later reads share the next
   request.
5. A node that is recovering, excluded or out of service (`damage`) serves no read.
6. While a stalled disk holds up the entries that a read needs, the read is refused at the next tick.

Reads that arrive during a round share the next one.

The reads of one event wait under one *number*, which is their key in `state.read_waiters`. Numbers rise.
The id of a follower's request is the number of the newest read that the request covers. For example,
reads 8 and 9 arrive while request 7 is unanswered. Its answer serves read 7, and request 9 then covers the others.

The leader keeps its own reads and its followers' requests together. Each has a number and a `requester`,
which is the follower, or None for the leader's own reads. They wait for the next round in
`leader.waiting_reads`, and for the answers to their round in `leader.reads`.

Source: dissertation 6.4; openraft `raft/linearizable_read/`; etcd `read_only.go`.
"""

from __future__ import annotations

from typing import Final

from raft_engine.common.copy_recovery import RECOVERS
from raft_engine.core.commands import SendMessage
from raft_engine.core.committing import serve_reads
from raft_engine.core.events import ReadsRequested
from raft_engine.core.leader import LeaderState, PendingRead
from raft_engine.core.outbox import Outbox
from raft_engine.core.quorum import highest_agreed
from raft_engine.core.replication import quorum_acked_at, start_round
from raft_engine.core.state import RaftState, ReadWaiter
from raft_engine.types.ids import NOBODY, LogIndex, Millis, NodeId, PeerId
from raft_engine.types.messages import ReadIndexRequest, ReadIndexResponse
from raft_engine.types.outcomes import Refusal, RefusalCode

CLOCK_DRIFT = 0.1
"""The assumed maximum difference in clock speed. It is far above that of any oscillator, and is the
allowance that etcd recommends for virtual machines."""
_NO_REQUEST: Final = 0
"""The value of `state.pending_read_request` while no request to a leader is unanswered."""
_NO_INDEX_YET: Final = 0
"""The index of reads that still wait for their read index."""
_REFUSED: Final = 0
"""The index with which a node that does not lead answers a request. No entry has this index."""


def on_reads_requested(state: RaftState, event: ReadsRequested, now: Millis, out: Outbox) -> None:
    """Serve reads of this node's callers."""
    if state.recovery is not None or state.me in state.excluded:
        out.respond_reads(event.tickets, _refusal_while_recovering(state))
        return
    if state.damage is not None and (damaged := state.why_out_of_service()) is not None:
        out.respond_reads(event.tickets, damaged)
        return
    leader = state.leader
    if leader is None:
        needs_to_lead = event.lease  # only a leader has a lease
        awaits_successor = state.handed_over is not None  # the reads then wait until the next leader is known
        has_leader_to_ask = state.known_leader is not None or awaits_successor
        if needs_to_lead or not has_leader_to_ask:
            out.respond_reads(event.tickets, state.refuse_not_leader())
            return

    # The reads are accepted. Their index comes from the leader (rule 4), the lease (rule 3) or a round (rule 2).
    state.last_read_id += 1
    number = state.last_read_id
    state.read_waiters[number] = ReadWaiter(event.tickets, _NO_INDEX_YET, now + event.wait_ms)
    if leader is None:
        leader_owes_answer = state.pending_read_request != _NO_REQUEST and state.read_asked_of == state.known_leader
        if not leader_owes_answer:  # otherwise these reads share the next request (rule 4)
            _ask_leader(state, number, now, out)
    elif event.lease and _lease_read_allowed(state, leader, now):
        _answer(state, number, requester=None, index=state.committed, out=out)
        serve_reads(state, out)
    else:
        _wait_for_round(state, leader, number, requester=None, now=now, out=out)
    if event.wait_ms <= 0 and number in state.read_waiters:
        _refuse_as_timed_out(state, number, out)


def _refusal_while_recovering(state: RaftState) -> Refusal:
    """Return the refusal of a node that is recovering or excluded."""
    extra: dict[str, object] = {}
    if state.recovery is not None:
        detail = f"node {state.me.node_id} is recovering until its log holds entry {state.recovery.until.index}"
        if state.recovery.reason == RECOVERS and state.me not in state.excluded:
            extra["confirmed_copy"] = True
    else:
        detail = f"node {state.me.node_id} is excluded: {state.excluded[state.me]}"
    return Refusal(RefusalCode.RECOVERING, detail, state.known_leader, hint="ask another node", extra=extra)


def _ask_leader(state: RaftState, request_id: int, now: Millis, out: Outbox) -> None:
    """Request the read index for the reads with numbers up to `request_id`, if the leader is a known member."""
    for peer in state.membership.members():
        if peer.node_id == state.known_leader:
            state.pending_read_request = request_id
            state.read_asked_of = peer.node_id
            state.read_asked_at = now
            out.push(SendMessage(peer, ReadIndexRequest(request_id)))


def _ask_leader_again(state: RaftState, now: Millis, out: Outbox) -> None:
    """Repeat the request that the present leader has not answered, or else send one for every waiting read.

    A repeated request keeps its id, so that a slow answer to the first one still counts.
    """
    leader_owes_answer = state.pending_read_request != _NO_REQUEST and state.read_asked_of == state.known_leader
    request_id = state.pending_read_request if leader_owes_answer else state.last_read_id
    _ask_leader(state, request_id, now, out)


def on_read_index_request(state: RaftState, sender: PeerId, request: ReadIndexRequest, now: Millis, out: Outbox) -> None:
    """Answer a follower that wants to serve reads."""
    if state.leader is None:
        out.push(
            SendMessage(sender, ReadIndexResponse(request.request_id, LogIndex(_REFUSED), state.known_leader or NOBODY))
        )
        return
    _wait_for_round(state, state.leader, request.request_id, sender, now, out)


def on_read_index_response(state: RaftState, response: ReadIndexResponse, now: Millis, out: Outbox) -> None:
    """Set the index of all reads that were waiting when the leader was asked.

    Only the answer to the current request counts. An answer to an earlier request, or to a request
    from before a restart, may be out of date.
    """
    if state.pending_read_request == _NO_REQUEST or response.request_id != state.pending_read_request:
        return
    state.pending_read_request = _NO_REQUEST
    is_refused = response.index == _REFUSED
    if is_refused and response.leader == NOBODY:
        # The asked node no longer leads, and knows no successor. The reads keep waiting until the leader
        # changes, or `expire` asks again.
        return
    newest_covered = response.request_id
    covered_reads = [
        number for number, read in state.read_waiters.items() if number <= newest_covered and read.index == _NO_INDEX_YET
    ]
    for number in covered_reads:
        if is_refused:
            out.respond_reads(state.read_waiters.pop(number).tickets, _refusal_naming_successor(state, response.leader))
        else:
            state.read_waiters[number].index = response.index
    if covered_reads:
        serve_reads(state, out)
    # The reads that arrived after the request need a request of their own (rule 4).
    if state.leader is None and any(read.index == _NO_INDEX_YET for read in state.read_waiters.values()):
        _ask_leader(state, state.last_read_id, now, out)


def _refusal_naming_successor(state: RaftState, successor: NodeId) -> Refusal:
    """Return the refusal of a read after `state.known_leader` has answered that `successor` leads in its place."""
    if successor == state.me.node_id:  # the refusal must not send the caller back to this node
        return state.refuse_not_leader()
    detail = f"node {state.me.node_id} is not the leader: node {successor} has taken over from node {state.known_leader}"
    return Refusal(RefusalCode.NOT_LEADER, detail, successor)


def _lease_read_allowed(state: RaftState, leader: LeaderState, now: Millis) -> bool:
    if leader.transfer is not None or leader.lease_given_up or state.committed < leader.first_index:
        return False
    return now < quorum_acked_at(leader, now) + state.config.leader_lease_ms * (1 - CLOCK_DRIFT)


def _wait_for_round(
    state: RaftState, leader: LeaderState, number: int, requester: PeerId | None, now: Millis, out: Outbox
) -> None:
    leader.waiting_reads.append((number, requester))
    _begin_round(state, leader, now, out)


def confirm(state: RaftState, now: Millis, out: Outbox) -> None:
    """Serve the reads whose round a quorum has answered, and begin the next round if reads wait for
    one.
    """
    leader = state.leader
    if leader is None:
        return
    if leader.reads:
        confirmed = _confirmed_round(leader)
        if leader.reads[0].round > confirmed:
            return
        while leader.reads and leader.reads[0].round <= confirmed:
            read = leader.reads.pop(0)
            _answer(state, read.number, read.requester, read.index, out)
        serve_reads(state, out)
    _begin_round(state, leader, now, out)


def _begin_round(state: RaftState, leader: LeaderState, now: Millis, out: Outbox) -> None:
    """Send a round of heartbeats for the waiting reads, unless an earlier round is still unconfirmed."""
    if leader.waiting_reads and not leader.reads and state.committed >= leader.first_index:
        round_ = start_round(state, leader, now, out)
        index = state.committed
        leader.reads = [PendingRead(number, peer, round_, index) for number, peer in leader.waiting_reads]
        leader.waiting_reads = []
        if _confirmed_round(leader) >= round_:  # a single voter is its own quorum
            confirm(state, now, out)  # begins no further round, because `waiting_reads` is empty


def _confirmed_round(leader: LeaderState) -> int:
    """Return the newest round that a quorum has answered."""
    answered: list[list[int]] = []
    for voters in leader.voter_sets:
        rounds: list[int] = []
        for target in voters:
            if target is None:  # this node
                rounds.append(leader.round)
            else:
                rounds.append(target.acked_round if target.counts else 0)
        answered.append(rounds)
    return int(highest_agreed(answered))


def _answer(state: RaftState, number: int, requester: PeerId | None, index: int, out: Outbox) -> None:
    """Pass on a read index, to the follower `requester` or, if that is None, to reads of this node.

    `number` is the id of the follower's request, or the key in `state.read_waiters`. Local callers are
    answered by `serve_reads`, once that index is applied.
    """
    if requester is not None:
        out.push(SendMessage(requester, ReadIndexResponse(number, LogIndex(index), state.me.node_id)))
        return
    read = state.read_waiters.get(number)
    if read is not None:
        read.index = index


def expire(state: RaftState, now: Millis, out: Outbox) -> None:
    """Answer the reads whose wait is over. Repeat the request to the leader if the request or its
    answer may have been lost.
    """
    if not state.read_waiters:
        return
    if state.stall_holds_up_entries():
        _refuse_unapplied(state, out)
    waits_for_leader = state.leader is None and any(read.index == _NO_INDEX_YET for read in state.read_waiters.values())
    if waits_for_leader and now >= state.read_asked_at + state.config.election_timeout_min_ms:
        _ask_leader_again(state, now, out)
    for number in [number for number, read in state.read_waiters.items() if now >= read.deadline]:
        _refuse_as_timed_out(state, number, out)


def _refuse_unapplied(state: RaftState, out: Outbox) -> None:
    stalled = Refusal(RefusalCode.RECOVERING, state.stall, state.known_leader, hint="ask another node")
    for number in [number for number, read in state.read_waiters.items() if read.index > state.applied.index]:
        out.respond_reads(state.read_waiters.pop(number).tickets, stalled)


def _refuse_as_timed_out(state: RaftState, number: int, out: Outbox) -> None:
    """Refuse the reads under `number` as timed out, and say what they were waiting for."""
    read = state.read_waiters.pop(number)
    extra: dict[str, object] = {}
    if read.index != _NO_INDEX_YET:
        detail = f"index {read.index} is not applied yet"
    else:
        detail = "no quorum has confirmed the leader"
        if state.leader is not None:
            extra = _quorum_details(state, state.leader, number)
    refusal = Refusal(RefusalCode.TIMED_OUT, f"the read was not served in time: {detail}", state.known_leader, extra=extra)
    out.respond_reads(read.tickets, refusal)


def _quorum_details(state: RaftState, leader: LeaderState, number: int) -> dict[str, object]:
    """Return the details of a timeout (openraft `QuorumNotEnough`). The key "cluster" has the voters,
    and the key "got" has those that have answered the round of this read.
    """
    round_ = next((read.round for read in leader.reads if read.number == number and read.requester is None), None)
    voters = state.membership.voters()
    answered = {state.me}
    if round_ is not None:  # otherwise the read's round has not begun
        answered |= {peer for peer, target in leader.progress.items() if target.counts and target.acked_round >= round_}
    return {"cluster": state.membership.voter_ids(), "got": sorted(peer.node_id for peer in answered & voters)}
