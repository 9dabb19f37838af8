"""Votes: which candidate may get this node's vote, which leader it follows, and how both are stored.

A new vote can end a leadership or a candidacy. So this module also steps down, and answers the writes,
reads and other requests that were waiting for the former leader.

A `Vote` is a term and the node that was voted for. It is `committed` once that node is known to have won,
which has nothing to do with committed entries. While a leader transfers its leadership, it *holds* new writes
instead of appending them. If it steps down for its successor, they wait in `state.handed_over`.

Rules:
1. A vote never decreases, and is durable before it is sent.
2. In one term a node votes for one candidate; a leader of the term replaces that vote.
3. A node that heard from a leader within the last `leader_lease_ms` votes for no other
   candidate, whatever the term of the request, unless that leader asked for the election: the
   leader may be serving reads by this promise.
4. A candidate whose log is behind that of this node is refused.
5. A blank node grants no vote: it may be a wiped voter that lost its earlier votes.
A refused request changes no state, whatever its term: a candidate that cannot win must not depose a
working leader.
Source: Raft paper 5.2, 5.4.1; dissertation 4.2.3, 9.6; openraft `engine/handler/vote_handler/`.
"""

from __future__ import annotations

from typing import Final

from raft_engine.common.texts.wording import node_list
from raft_engine.core.candidate import CandidateState
from raft_engine.core.commands import SaveHardState, SendMessage
from raft_engine.core.leader import LeaderState
from raft_engine.core.outbox import Outbox
from raft_engine.core.state import HandedOver, RaftState, VoteFlushed
from raft_engine.core.unknown_outcomes import answer_writes_after
from raft_engine.types.ids import NOBODY, LogIndex, Millis, NodeId, PeerId, Term
from raft_engine.types.log_id import LogId
from raft_engine.types.messages import ReadIndexResponse, VoteRequest
from raft_engine.types.outcomes import Refusal, RefusalCode
from raft_engine.types.vote import Vote

_REFUSED_BECAUSE: Final = {
    "lease": "still hears from a leader",
    "log": "has a longer log",
    "vote": "has voted for another node",
    "term": "is in a later term",
    "mute": "may not vote",
    "removed": "knows that the candidate was removed",
}


def save(state: RaftState, vote: Vote, out: Outbox) -> None:
    """Adopt `vote` and store it."""
    assert vote.term >= state.vote.term
    state.vote = vote
    out.push(SaveHardState(state.next_io(), state.hard_state()))
    state.when_flushed(VoteFlushed(vote))
    state.vote_io = state.last_io


def adopt_higher_term(state: RaftState, term: Term, now: Millis, out: Outbox) -> None:
    """Move to the later term of another node, without a vote in it."""
    if term > state.term:
        step_down(state, f"term {term} was seen", now, out)
        save(state, Vote(term, NOBODY, committed=False), out)
        state.known_leader = state.outgoing_leader = None


def _led_by(vote: Vote) -> dict[str, object]:
    return {"term": vote.term, "leader": vote.node_id}


def adopt_leader(state: RaftState, vote: Vote, now: Millis, out: Outbox) -> None:
    """Follow the leader elected with `vote`, and renew its lease."""
    assert vote.term >= state.vote.term
    leader = vote.node_id
    own_vote = state.vote
    is_winner_recorded = own_vote.term == vote.term and own_vote.node_id == leader and own_vote.committed
    if not is_winner_recorded:  # the first message from the leader of this term
        step_down(state, f"node {leader} leads term {vote.term}", now, out)
        _record_winner(state, vote.term, leader, out)
    elif state.candidate is not None:
        # The leader is heard again during a round of pre-votes. Late grants must not depose it.
        step_down(state, f"node {leader} leads term {vote.term}", now, out)

    # Callers are sent to `known_leader`. Unlike the vote, it is forgotten after an election timeout.
    if state.known_leader != leader:
        state.known_leader = leader
        fail_reads(state, out)
        forward_held_writes(state, out)
        out.report("leader_changed", f"node {leader} leads term {vote.term}", leader, facts=_led_by(vote))

    # With a leader in place, what this node has noted during elections is out of date.
    state.outgoing_leader = None  # the leader that was handing over
    state.seen_greater_log = False  # that a voter with more entries should campaign first
    state.is_removed = False  # that the voters have reported this node as removed

    state.promised_to = leader  # rule 3
    state.promised_until = now + state.config.leader_lease_ms
    state.election_deadline = now + state.election_timeout()


def _record_winner(state: RaftState, term: Term, leader: NodeId, out: Outbox) -> None:
    """Replace this node's vote by one that names the leader of `term` (rule 2). Store it unless the term is durable.

    Only the term has to survive a restart. The term has its leader, so no other node can be elected in
    it, whichever vote this node remembers.
    """
    winner = Vote(term, leader, committed=True)
    is_term_durable = term == state.vote.term and term <= state.flushed_vote.term
    if is_term_durable:
        state.vote = winner
    else:
        save(state, winner, out)


def step_down(state: RaftState, why: str, now: Millis, out: Outbox) -> None:
    """Stop leading or campaigning. A deposed leader waits for an election timeout before it
    campaigns.

    Writes in the log stay pending: a later leader may commit them. But no leader sends anything to a node that
    is not a member, so such a node tells the callers of its uncommitted writes at once that the outcome is unknown.
    """
    drop_candidacy(state, RefusalCode.ELECTION_LOST, why, out)
    leader = state.leader
    if leader is None:
        return
    state.leader = None
    state.led_upto = state.log.last
    state.election_deadline = now + state.election_timeout()
    if state.known_leader == state.me.node_id:
        state.known_leader = None
    _fail_requests_to_leader(state, leader, why, out)
    if not state.membership.is_member(state.me):
        answer_writes_after(state, state.committed, f"{why}; the write may still take effect", out)
    transfer = leader.transfer
    if transfer is not None and transfer.requested:
        # The successor is campaigning. Held writes and reads wait, so that their callers can be sent to the winner.
        state.handed_over = HandedOver(transfer.to.node_id, leader.held_writes, transfer.deadline)
    else:
        for write in leader.held_writes:
            out.respond(write.ticket, state.refuse_not_leader())
        fail_reads(state, out)
    out.report("stepped_down", why, state.me.node_id, warning=True)


def _fail_requests_to_leader(state: RaftState, leader: LeaderState, why: str, out: Outbox) -> None:
    """Answer the pending heartbeats, barriers and membership changes, and the reads that other nodes have asked for."""
    lost = Refusal(RefusalCode.LEADERSHIP_LOST, f"node {state.me.node_id} stopped leading: {why}")
    for heartbeat in leader.heartbeats:
        out.respond(heartbeat.ticket, lost)
    for barrier in leader.barriers:
        out.respond(barrier.ticket, lost)
    for change in leader.changes:
        hint = "check the membership before you retry"
        out.respond(change.ticket, Refusal(RefusalCode.OUTCOME_UNKNOWN, lost.detail, state.known_leader, hint))
    unconfirmed_reads = [(read.number, read.requester) for read in leader.reads] + leader.waiting_reads
    for number, requester in unconfirmed_reads:
        if requester is not None:  # a follower has asked, and the index 0 tells it that its request is refused
            out.push(SendMessage(requester, ReadIndexResponse(number, LogIndex(0), NOBODY)))


def forward_held_writes(state: RaftState, out: Outbox) -> None:
    """Send the callers of held writes to the new leader, or tell them that no leader is known.

    A node that has left the configuration never learns of the new leader. It sends the callers to the
    target of the transfer instead.
    """
    handed_over = state.handed_over
    state.handed_over = None
    if handed_over is None:
        return
    refusal = state.refuse_not_leader()
    if refusal.code is RefusalCode.NO_LEADER and not state.membership.is_member(state.me):
        detail = f"node {state.me.node_id} does not lead; node {handed_over.to} was asked to take over"
        refusal = Refusal(RefusalCode.NOT_LEADER, detail, handed_over.to)
    for write in handed_over.writes:
        out.respond(write.ticket, refusal)


def fail_reads(state: RaftState, out: Outbox) -> None:
    """Refuse the reads that the former leader was to confirm. A read that already has its read index stays."""
    state.pending_read_request = 0  # no `ReadIndexRequest` awaits an answer
    unconfirmed = [number for number, read in state.read_waiters.items() if not read.index]
    for number in unconfirmed:
        out.respond_reads(state.read_waiters.pop(number).tickets, state.refuse_not_leader())


def drop_candidacy(state: RaftState, code: RefusalCode, why: str, out: Outbox) -> None:
    """End a running election without a win, and answer the caller that requested it."""
    candidate = state.candidate
    state.candidate = None
    waiter = state.elect_waiter
    if candidate is not None and waiter is not None:
        state.elect_waiter = None
        code = RefusalCode.PRE_VOTE_REFUSED if candidate.pre_vote else code
        out.respond(waiter.ticket, Refusal(code, f"{why} ({_tally(state, candidate)})", state.known_leader))


def _tally(state: RaftState, candidate: CandidateState) -> str:
    """Return in words who has granted and who has refused a vote."""
    granted = sorted(peer.node_id for peer in candidate.granted)
    if not candidate.refused and granted == [state.me.node_id]:
        return "no other voter has granted its vote"
    parts = [f"granted by {node_list(granted) if granted else 'no voter'}"]
    for peer, reason in sorted(candidate.refused.items()):
        parts.append(f"node {peer.node_id} {_REFUSED_BECAUSE.get(reason, reason)}")
    return "; ".join(parts)


def lease_holds(state: RaftState, now: Millis) -> bool:
    """Return whether this node heard from a leader, or started, within the last `leader_lease_ms`."""
    return now < state.promised_until


def why_not_grant(state: RaftState, sender: PeerId, request: VoteRequest, now: Millis) -> str:
    """Return in one word why `request` is refused, or "" if it is granted. The same rule applies to
    votes and pre-votes.

    - `mute`: This node is blank, or shut down.
    - `term`: The term is old.
    - `vote`: This node has voted for another candidate in that term.
    - `lease`: A leader may be active.
    - `log`: The candidate lacks entries.
    - `removed`: Any reason but `mute` applies, and the candidate is no longer a member.
    """
    reason = _first_objection(state, sender, request, now)
    if reason not in {"", "mute"} and _is_removed(state, sender):
        return "removed"
    return reason


def _is_removed(state: RaftState, peer: PeerId) -> bool:
    """Return whether `peer` is missing from a committed configuration and from all later
    configurations. No leader informs such a peer of its removal.
    """
    committed = state.committed_membership().membership
    if committed.is_empty:
        return False
    return not committed.is_member(peer) and not state.membership.is_member(peer)


def _first_objection(state: RaftState, sender: PeerId, request: VoteRequest, now: Millis) -> str:
    """Return the first reason to refuse `request`, regardless of whether its sender is a member, or ""."""
    if state.is_blank or state.shut_down:
        return "mute"
    if request.term < state.term:
        return "term"
    if request.term == state.term:
        if request.pre_vote:
            return "vote"  # a pre-vote asks about a new term, and this node has already entered that term
        term_has_leader = state.vote.committed
        has_voted_for_another = state.vote.node_id not in {NOBODY, sender.node_id}
        if term_has_leader or has_voted_for_another:
            return "vote"
        if state.vote.node_id == sender.node_id:
            # The vote was granted before, but the answer may have been lost.
            return "" if request.last_log_id >= _must_hold(state) else "log"
    if _leader_may_be_active(state, sender, now) and not request.leadership_transfer:
        return "lease"
    if request.last_log_id < _must_hold(state):
        return "log"
    return ""


def _must_hold(state: RaftState) -> LogId:
    """Return the entry that a candidate's log must reach to get this node's vote.

    Normally, that is the end of this node's log. But a recovering node has lost entries, and a candidate must
    not win only because of that loss. So the node also demands `recovery.until`, the entry that it must regain.

    Before a planned wipe, that entry is stored on enough other voters to block every quorum (`barrier`). This
    node must still demand it: a candidate that has missed a membership change asks an older set of voters,
    in which a quorum may include none of those holders.
    """
    last = state.log.last
    return last if state.recovery is None else max(last, state.recovery.until)


def _leader_may_be_active(state: RaftState, sender: PeerId, now: Millis) -> bool:
    """Return whether this node leads, or has promised a lease to a leader other than `sender` (rule 3).

    A promise to `sender` itself is no obstacle, because a node that campaigns has stopped leading.
    """
    if state.leader is not None:
        return True
    return sender.node_id != state.promised_to and lease_holds(state, now)
