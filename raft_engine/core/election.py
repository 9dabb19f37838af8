"""Elections: rounds of pre-votes and votes, and the start of a leader's term.

A *round of an election* is one attempt to collect pre-votes or votes, and `state.candidate` holds it. A node that hears
from a leader promises to help elect no other node until `state.promised_until`. This promise is that node's
lease of the leader, and the leader serves reads by it. In a *transfer*, the leader itself asks a node to
campaign, so leases do not apply. `voting.why_not_grant` lists the reasons for a refusal, such as "lease".

Rules:
1. Whatever triggers a campaign, the node must be a voter that is neither blank, excluded nor recovering,
   and its disk must not be stalled. A voter of an earlier configuration may campaign while the newest
   configuration is not known to be committed. The reason is that the removed nodes may be the only nodes
   that hold the new configuration and can replicate it (dissertation 4.2.2).
2. A round started by a timer begins with pre-votes, so that a node that cannot win causes no
   disruption.
3. The candidate's own vote counts when it is durable, and the candidate cannot win without that
   vote. Otherwise a node that lost its vote in a crash could be elected twice in one term, with two
   different logs.
4. Two kinds of grant are ignored:
   - The voter is another incarnation than the configuration names.
   - The voter's log is newer than this node's. It was not newer than the log in the request, or the voter
     would have refused. So this node has crashed since that request, has lost entries and its own vote
     before they were durable, and is campaigning for the same term again.
5. A vote that was refused because of a lease is requested again while the round can be won: leases
   end by themselves.
6. A node whose connection to the leader ended campaigns without waiting for its random timeout, but
   never before its lease of that leader has ended. A network device may end connections while the
   leader runs on and serves reads by its lease.
7. A node that a quorum reports as removed campaigns rarely, because no leader will send that node
   the configuration that removed it. Nor will the node learn what became of the writes that it accepted as
   leader, so it tells their callers that the outcome is unknown.
8. A change may remove the leader and leave one voter. Until that change is committed, the old leader may
   still serve reads by its lease. The remaining voter needs no other vote, so it must not win before its
   lease of that leader has ended.
9. A new leader appends an entry of its term at once, and serves no request until that entry is
   committed.
10. Of two candidates in one term, the one with the later log, or else the lower id, begins the next
    round. Random timeouts alone do not separate candidates whose messages take as long as a timeout.
11. While the target of a transfer stores its own vote, it repeats its requests, which restarts the timers of
    its voters. Otherwise voters with quicker disks would elect one of themselves. It does so only for as long
    as its disk can be expected to need, so a disk that hangs delays no election.

A restarted leader does not resume its term: entries that it sent before they were durable here may
exist on other nodes.
Source: Raft paper 5.2, 5.4; dissertation 4.2.3, 9.6; openraft `engine/engine_impl.rs`.
"""

from __future__ import annotations

from raft_engine.core import election_backoff
from raft_engine.core.candidate import CandidateState
from raft_engine.core.commands import SendMessage
from raft_engine.core.events import ElectRequested
from raft_engine.core.leader import LeaderState
from raft_engine.core.outbox import Outbox
from raft_engine.core.quorum import has_quorum, is_lost
from raft_engine.core.replication import append_as_leader, on_writes_requested, start_round, sync_targets
from raft_engine.core.restored_memory import check_own_entries
from raft_engine.core.state import ElectWaiter, OwnVoteFlushed, RaftState, SendWhenFlushed
from raft_engine.core.unknown_outcomes import answer_writes_after
from raft_engine.core.voting import adopt_higher_term, drop_candidacy, lease_holds, save, step_down, why_not_grant
from raft_engine.types.entry import EntryKind
from raft_engine.types.ids import Millis, PeerId, Term
from raft_engine.types.messages import VoteRequest, VoteResponse
from raft_engine.types.outcomes import Refusal, RefusalCode, TriggerOutcome
from raft_engine.types.vote import Vote

REMOVED_FACTOR = 100
"""The number of longest election timeouts between two campaigns of a removed node."""
OWN_VOTE_TIME_FACTOR = 3
"""Storing a vote is expected to take at most this many times as long as the last write of the log."""
RETRIES_IN_FIRST_HEARTBEAT = 4
"""How often a candidate repeats its requests in its first heartbeat interval, if voters refuse
because of a lease. The leases of a dead leader end within one such interval, and mostly at nearly
the same moment."""

# -- campaigning -----------------------------------------------------------------------------------


def why_not_campaign(state: RaftState) -> Refusal | None:
    """Return why this node must not campaign, or None."""
    me = state.me.node_id
    if state.is_blank:
        return Refusal(
            RefusalCode.BLANK,
            f"node {me} belongs to no cluster yet",
            hint="rejoin the node if it was a member; otherwise initialise the cluster",
        )
    if state.me in state.excluded:
        return Refusal(RefusalCode.RECOVERING, f"node {me} is excluded: {state.excluded[state.me]}", state.known_leader)
    if state.recovery is not None:
        until = state.recovery.until
        return Refusal(
            RefusalCode.RECOVERING, f"node {me} is recovering until its log holds entry {until.index}", state.known_leader
        )
    if state.log_waited_ms >= state.config.stall_timeout_ms:
        return Refusal(RefusalCode.RECOVERING, state.stall, state.known_leader)
    if not any(stored.membership.is_voter(state.me) for stored in state.memberships):
        return Refusal(RefusalCode.NOT_VOTER, f"node {me} is not among the {state.members_in_words()}", state.known_leader)
    return None


def campaign(
    state: RaftState, now: Millis, out: Outbox, *, pre_vote: bool, transfer: bool = False, requested: bool = False
) -> None:
    """Start a round. The caller has checked `why_not_campaign`.

    Args:
        pre_vote: Whether only to ask if the voters would grant their votes.
        transfer: Whether the leader has asked this node to take over. Voters then ignore its lease.
        requested: Whether an operator has asked for the election.
    """
    assert state.leader is None
    # Skip a term in which this node has refused a candidate, whose vote in that term is already used.
    term = Term(max(state.term, state.refused_term) + 1)
    timeout = _round_duration(state, pre_vote=pre_vote, transfer=transfer)
    candidate = CandidateState(term, pre_vote, transfer, started_at=now, deadline=now + timeout)
    candidate.is_requested = requested
    state.candidate = candidate
    if pre_vote:
        candidate.granted.add(state.me)
    else:
        if not transfer and lease_holds(state, now):
            _postpone_until_lease_ends(state, candidate)
        # During a transfer, callers are still sent to the old leader, which holds their requests.
        state.outgoing_leader = state.known_leader if transfer else None
        state.known_leader = None
        save(state, Vote(term, state.me.node_id, committed=False), out)
        state.when_flushed(OwnVoteFlushed(term))
    out.report("campaign_started", f"{'pre-vote' if pre_vote else 'vote'} for term {term}", state.me.node_id)
    is_postponed = candidate.ask_at is not None
    if not is_postponed:
        _request_votes(state, candidate, out)
    _act_on_votes(state, candidate, now, out)  # an only voter wins its pre-vote without any answer


def _postpone_until_lease_ends(state: RaftState, candidate: CandidateState) -> None:
    """Move the first requests of a round to the end of this node's lease of the leader.

    Until then, this node's own vote would break its promise to the leader. The round gets a new deadline,
    because its time counts from those requests.
    """
    candidate.ask_at = state.promised_until
    candidate.deadline = candidate.ask_at + election_backoff.round_timeout(state)


def _round_duration(state: RaftState, *, pre_vote: bool, transfer: bool) -> Millis:
    """Draw the random duration of a new round."""
    timeout = state.election_timeout() if pre_vote else election_backoff.round_timeout(state)
    # A transfer gets more time, so that distant voters can answer before a second term is needed.
    # If no quorum is connected, more time would not help.
    if transfer and has_quorum(state.membership.configs, state.connected | {state.me}):
        timeout += state.config.election_timeout_max_ms
    return timeout


def _request_votes(state: RaftState, candidate: CandidateState, out: Outbox) -> None:
    request = VoteRequest(candidate.term, state.log.last, candidate.pre_vote, candidate.leadership_transfer)
    for peer in sorted(state.membership.voters() - candidate.granted - {state.me}):
        out.push(SendMessage(peer, request))


def _remind_voters(state: RaftState, candidate: CandidateState, now: Millis, out: Outbox) -> None:
    """Keep the voters that have granted their votes waiting for this node's disk (rule 11)."""
    expected_ms = min(OWN_VOTE_TIME_FACTOR * state.log_took_ms, float(state.config.stall_timeout_ms))
    due_at = max(candidate.started_at, candidate.reminded_at) + state.config.heartbeat_interval_ms
    is_disk_overdue = now >= candidate.started_at + expected_ms
    if now >= due_at and not is_disk_overdue:
        candidate.reminded_at = now
        request = VoteRequest(candidate.term, state.log.last, candidate.pre_vote, candidate.leadership_transfer)
        for peer in sorted(candidate.granted):
            out.push(SendMessage(peer, request))


def on_time(state: RaftState, now: Millis, out: Outbox) -> None:
    """Send the requests for votes that are due, and act on the end of the round or of the election timeout."""
    candidate = state.candidate
    if candidate is None:
        if state.leader is None and now >= state.election_deadline:
            _start_over(state, None, now, out)
        return
    _continue_round(state, candidate, now, out)
    has_won = state.leader is not None  # an only voter wins as soon as its lease has ended (rule 8)
    if not has_won and now >= candidate.deadline:
        _start_over(state, candidate, now, out)


def _continue_round(state: RaftState, candidate: CandidateState, now: Millis, out: Outbox) -> None:
    """Send the reminders of a transfer (rule 11), and the requests that were put off until `candidate.ask_at`.

    Requests are put off while this node's own lease holds (`_postpone_until_lease_ends`), or after voters
    have refused because of theirs (`_when_to_ask_again`).
    """
    is_storing_own_vote = state.me not in candidate.granted
    if candidate.leadership_transfer and is_storing_own_vote:
        _remind_voters(state, candidate, now, out)
    if candidate.ask_at is not None and now >= candidate.ask_at:
        candidate.ask_at = None
        candidate.refused.clear()  # these voters are asked again
        _request_votes(state, candidate, out)
        _act_on_votes(state, candidate, now, out)


def _start_over(state: RaftState, candidate: CandidateState | None, now: Millis, out: Outbox) -> None:
    """Forget the leader, end the round of `candidate` if there is one, and start a new round if this node may."""
    state.known_leader = state.outgoing_leader = None
    state.seen_greater_log = False
    if candidate is not None:
        election_backoff.on_round_timed_out(state, candidate)
        drop_candidacy(state, RefusalCode.ELECTION_LOST, "the round ended without a majority", out)
    state.election_deadline = now + state.election_timeout()
    if state.flags.enable_elect and why_not_campaign(state) is None:
        is_only_voter = state.membership.voters() == {state.me}
        campaign(state, now, out, pre_vote=state.flags.enable_pre_vote and not is_only_voter)


def on_leader_lost(state: RaftState, peer: PeerId, now: Millis) -> None:
    """Campaign after the connection to the leader has ended, as soon as the leader's lease is over
    and it is this node's turn.

    May be called repeatedly. Hearing the leader again restores the random timeout.
    """
    if state.leader is not None or state.known_leader != peer.node_id or state.damage is not None:
        return
    soon = max(now, state.promised_until) + _turn(state) * state.config.heartbeat_interval_ms
    state.election_deadline = min(state.election_deadline, soon)


def _turn(state: RaftState) -> int:
    """Return how many reachable voters campaign before this node.

    All voters see the connections of a dead leader end at once. One heartbeat interval between two
    voters is enough for the requests of the first voter to arrive. With random delays, some voters
    would vote for themselves at the same time.
    """
    return sum(voter < state.me and voter in state.connected for voter in state.membership.voters())


def on_elect_requested(state: RaftState, event: ElectRequested, now: Millis, out: Outbox) -> None:
    """Start an election for an operator. A leader answers that there is nothing to do."""
    if state.leader is not None:
        effective: dict[str, object] = {"leader": state.me.node_id, "term": state.term}
        detail = f"node {state.me.node_id} leads term {state.term} already"
        out.respond(event.ticket, TriggerOutcome(changed=False, observed=True, detail=detail, effective=effective))
        return
    refusal = why_not_campaign(state)
    if refusal is not None:
        out.respond(event.ticket, refusal)
        return
    if state.elect_waiter is not None:
        detail = "another requested election is in progress"
        out.respond(event.ticket, Refusal(RefusalCode.CHANGE_IN_PROGRESS, detail, state.known_leader))
        return
    drop_candidacy(state, RefusalCode.ELECTION_LOST, "a new election was requested", out)
    state.elect_waiter = ElectWaiter(event.ticket, now + event.wait_ms)
    campaign(state, now, out, pre_vote=event.pre_vote, requested=True)


# -- voting ----------------------------------------------------------------------------------------


def on_vote_request(state: RaftState, sender: PeerId, request: VoteRequest, now: Millis, out: Outbox) -> None:
    """Grant or refuse a vote; a grant is durable before it is sent."""
    check_own_entries(state, sender, request.last_log_id)  # stops this node if it has forgotten entries that it wrote
    reason = why_not_grant(state, sender, request, now)
    granted = not reason
    if not request.pre_vote:  # the answer to a pre-vote commits this node to nothing
        if granted:
            _grant_vote(state, sender, request, now, out)
        elif reason == "log":  # the sender lacks entries
            state.refused_term = max(state.refused_term, request.term)
        elif reason == "vote":  # this node has voted for another candidate, perhaps itself
            _yield_to_rival(state, sender, request)
    response = VoteResponse(
        term=request.term,
        pre_vote=request.pre_vote,
        granted=granted,
        vote=state.vote,
        last_log_id=state.log.last,
        reason=reason,
        leader=state.known_leader or state.vote.node_id,
    )
    state.when_flushed(SendWhenFlushed(sender, response))


def _grant_vote(state: RaftState, sender: PeerId, request: VoteRequest, now: Millis, out: Outbox) -> None:
    """Give up the present leader, restart the election timer, and store the vote for `sender`."""
    step_down(state, f"node {sender.node_id} is granted term {request.term}", now, out)
    if request.leadership_transfer:
        # If the request is a repetition, the first one has already moved the leader to `outgoing_leader`.
        state.outgoing_leader = state.known_leader or state.outgoing_leader
    else:
        state.outgoing_leader = None
    state.known_leader = None
    state.election_deadline = now + election_backoff.round_timeout(state)
    vote = Vote(request.term, sender.node_id, committed=False)
    if vote != state.vote:
        save(state, vote, out)


def _yield_to_rival(state: RaftState, rival: PeerId, request: VoteRequest) -> None:
    """Prolong this node's round if `rival`, a candidate of the same term, should begin the next one (rule 10).

    The rival then times out first, and asks for the next term before this node has voted for itself in it.
    """
    candidate = state.candidate
    if candidate is None or candidate.pre_vote or candidate.has_yielded:
        return
    has_later_log = request.last_log_id > state.log.last
    wins_tie = request.last_log_id == state.log.last and rival < state.me
    if has_later_log or wins_tie:
        candidate.has_yielded = True
        election_backoff.lengthen_rounds(state, candidate.term)  # the rival's rounds may be the longer ones
        candidate.deadline += state.config.election_timeout_max_ms * election_backoff.round_factor(state)


def on_own_vote_flushed(state: RaftState, term: Term, now: Millis, out: Outbox) -> None:
    """Count this node's own vote, which is durable now."""
    candidate = state.candidate
    if candidate is not None and not candidate.pre_vote and candidate.term == term:
        candidate.granted.add(state.me)
        _act_on_votes(state, candidate, now, out)


def on_vote_response(state: RaftState, sender: PeerId, response: VoteResponse, now: Millis, out: Outbox) -> None:
    """Count the answer of a voter."""
    check_own_entries(state, sender, response.last_log_id)
    election_backoff.on_answer(state, response)
    if not response.granted and response.vote.term > state.term:
        adopt_higher_term(state, response.vote.term, now, out)
        return
    candidate = state.candidate
    if candidate is None or (candidate.term, candidate.pre_vote) != (response.term, response.pre_vote):
        return  # the answer belongs to another round
    if not state.membership.is_voter(sender):
        return  # the sender is another incarnation, or is no longer a voter
    if response.granted and response.last_log_id > state.log.last:
        return  # the request was sent before a crash that lost entries of this log (rule 4)
    if response.granted:
        candidate.granted.add(sender)
    else:
        candidate.refused[sender] = response.reason
        if response.reason == "log" and not state.seen_greater_log:
            # A voter with more entries should campaign first, even if this round continues because
            # another voter does not answer.
            state.seen_greater_log = True
            candidate.deadline += state.config.election_timeout_max_ms
    _act_on_votes(state, candidate, now, out)


def _act_on_votes(state: RaftState, candidate: CandidateState, now: Millis, out: Outbox) -> None:
    """Count the answers so far, and then win the round, lose it, or plan to ask again."""
    if _is_bound_by_own_lease(state, candidate, now):
        return
    has_won = state.me in candidate.granted and has_quorum(state.membership.configs, candidate.granted)
    if has_won and candidate.pre_vote:
        campaign(state, now, out, pre_vote=False, requested=candidate.is_requested)
    elif has_won:
        _become_leader(state, candidate, now, out)
    elif _has_lost(state, candidate):
        _lose(state, candidate, now, out)
    elif "lease" in candidate.refused.values() and candidate.ask_at is None:
        candidate.ask_at = _when_to_ask_again(state, candidate, now)


def _is_bound_by_own_lease(state: RaftState, candidate: CandidateState, now: Millis) -> bool:
    """Return whether the round must wait until this node's promise to the leader has ended.

    Putting off the requests is not enough, because an only voter needs no answers to win (rule 8).
    """
    return not candidate.pre_vote and not candidate.leadership_transfer and lease_holds(state, now)


def _has_lost(state: RaftState, candidate: CandidateState) -> bool:
    """Return whether the final refusals leave no majority."""
    if candidate.pre_vote:
        return is_lost(state.membership.configs, candidate.refused.keys())
    return is_lost(state.membership.configs, candidate.refused_for_good())  # all but those because of a lease (rule 5)


def _lose(state: RaftState, candidate: CandidateState, now: Millis, out: Outbox) -> None:
    """End a round that a majority has refused, and set the time of the next one."""
    voters_reporting_removal = {peer for peer, reason in candidate.refused.items() if reason == "removed"}
    # The removal is believed only if these voters alone are enough to prevent a majority.
    state.is_removed = is_lost(state.membership.configs, voters_reporting_removal)
    drop_candidacy(state, RefusalCode.ELECTION_LOST, f"a majority refused term {candidate.term}", out)
    if state.is_removed:  # a removed node campaigns rarely (rule 7)
        penalty = state.config.election_timeout_max_ms * REMOVED_FACTOR
        out.report("removed", "the other voters report that this node is no longer a member", state.me.node_id, warning=True)
        answer_writes_after(state, state.committed, "this node was removed; the write may have taken effect", out)
    elif state.seen_greater_log:  # a voter with more entries goes first (openraft: smaller-log timeout)
        penalty = state.config.election_timeout_max_ms
    else:
        penalty = 0
    state.seen_greater_log = False
    state.election_deadline = now + state.election_timeout() + penalty


def _when_to_ask_again(state: RaftState, candidate: CandidateState, now: Millis) -> Millis | None:
    """Return when to repeat the requests after refusals because of a lease, or None if there is no need."""
    heartbeat = state.config.heartbeat_interval_ms
    if now < candidate.started_at + heartbeat:  # the leases of a dead leader are about to end
        return now + heartbeat / RETRIES_IN_FIRST_HEARTBEAT
    can_win_without_refusers = not is_lost(state.membership.configs, candidate.refused.keys())
    return None if can_win_without_refusers else now + heartbeat


def _cause(state: RaftState, candidate: CandidateState) -> str:
    """Return why an election took place, as far as its winner knows. The previous leader is taken
    to be the node that wrote the last entry.
    """
    previous_leader = state.log.last.node_id
    if candidate.leadership_transfer:
        return "transfer"
    if candidate.is_requested:
        return "requested"
    if state.log.last.term == 0:
        return "first"
    if previous_leader == state.me.node_id:
        return "reelected"
    if previous_leader not in state.membership.voter_ids():
        return "leader_removed"
    if any(peer.node_id == previous_leader for peer in state.connected):
        return "leader_silent"
    return "leader_unreachable"


def _become_leader(state: RaftState, candidate: CandidateState, now: Millis, out: Outbox) -> None:
    """Become the leader of the candidate's term, and append that term's first entry."""
    state.candidate = state.outgoing_leader = None
    state.vote = Vote(candidate.term, state.me.node_id, committed=True)
    state.known_leader = state.me.node_id
    leader = LeaderState(
        vote=state.vote,
        first_index=state.log.last.index + 1,
        elected_at=now,
        next_heartbeat=now + state.config.heartbeat_interval_ms,
        # As a follower, this node asked its leader for read indexes. The reads that have none yet wait for
        # this node's first round instead. Their requester is None, because they are local.
        waiting_reads=[(number, None) for number, read in state.read_waiters.items() if not read.index],
    )
    state.leader = leader
    state.begin_sessions_of_term()
    state.pending_read_request = 0  # none: an answer of the previous leader is ignored
    _report_victory(state, candidate, out)
    sync_targets(state, leader)
    start_round(state, leader, now, out)
    append_as_leader(state, EntryKind.BLANK, [b""], now, out)
    _take_up_held_writes(state, now, out)
    _answer_elect_waiter(state, out)


def _take_up_held_writes(state: RaftState, now: Millis, out: Outbox) -> None:
    """Serve the writes that this node still holds from a transfer of its leadership in an earlier term."""
    held = state.handed_over
    state.handed_over = None
    if held is not None and held.writes:
        on_writes_requested(state, held.writes, now, out)


def _report_victory(state: RaftState, candidate: CandidateState, out: Outbox) -> None:
    """Report the election. The log must still end with the previous leader's entry."""
    me = state.me.node_id
    before = state.log.last.node_id
    facts: dict[str, object] = {"term": candidate.term, "leader": me, "before": before, "cause": _cause(state, candidate)}
    out.report("leader_elected", f"node {me} leads term {candidate.term}", me, facts=facts)


def _answer_elect_waiter(state: RaftState, out: Outbox) -> None:
    """Tell the operator who requested the election, if there is one, that this node leads."""
    waiter = state.elect_waiter
    state.elect_waiter = None
    if waiter is not None:
        effective: dict[str, object] = {"leader": state.me.node_id, "term": state.term}
        detail = f"node {state.me.node_id} leads term {state.term}"
        out.respond(waiter.ticket, TriggerOutcome(changed=True, observed=True, detail=detail, effective=effective))
