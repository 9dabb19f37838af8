"""Transfers leadership, and ends the transfer if the target does not take over.

The leader steps down in the middle of a transfer, so three values track it:

- `leader.transfer` exists while this node still leads. Its flag `requested` is false while the target
  catches up, and true once the target has been asked to campaign.
- `state.handed_over` keeps the held writes from the step-down until the new leader is known.
- `state.transfer_waiter` is the caller that waits for the result, if there is one.

Rules:
1. The target must be another voter, remain one, be reachable and not fenced, and lack only a few
   entries. If no operator names a target, `succession` chooses one.
2. While the target catches up and campaigns, writes are held, not refused, and no read is served by
   lease.
3. The target campaigns only when it holds every entry of the leader.
4. During the target's campaign, the old leader keeps holding reads and writes, and other nodes still
   send their callers to it. Once the new leader is known, all these callers are sent there.
5. The target has one election timeout to catch up. A slow disk or link may need longer for the entries
   in flight, so each answer renews that time, up to `stall_timeout_ms` in all.
6. Once the target is asked to campaign, it has another election timeout and a round trip. Writes stay
   held that long. A write appended during the campaign would make the target lose, and the target's
   new term would still depose the leader.
7. If no node takes over in time, the leader serves requests again and reports the failure. In this
   term it serves no more reads by lease, as the target may still be elected without regard to leases.
Source: dissertation 3.10; openraft `engine/handler/leader_handler/`, issues 1747, 1805, 2088 for
what must not happen.
"""

from __future__ import annotations

from raft_engine.core.commands import SendMessage
from raft_engine.core.election import campaign, why_not_campaign
from raft_engine.core.events import TransferLeaderRequested
from raft_engine.core.leader import LeaderState, Transfer
from raft_engine.core.outbox import Outbox
from raft_engine.core.progress import Progress
from raft_engine.core.replication import on_writes_requested
from raft_engine.core.state import RaftState, TransferWaiter
from raft_engine.core.succession import best_successor, is_ready, keeps_up
from raft_engine.core.voting import fail_reads, forward_held_writes
from raft_engine.types.ids import NOBODY, Millis, NodeId, PeerId
from raft_engine.types.messages import TransferRequest, TransferResponse
from raft_engine.types.outcomes import Refusal, RefusalCode, TriggerOutcome

# -- the leader ------------------------------------------------------------------------------------


def on_transfer_requested(state: RaftState, event: TransferLeaderRequested, now: Millis, out: Outbox) -> None:
    """Start a transfer for a caller."""
    leader = state.leader
    if leader is None:
        out.respond(event.ticket, state.refuse_not_leader())
        return
    is_named = event.to != NOBODY
    progress = _progress_of(leader, event.to) if is_named else best_successor(state, leader, now)
    to = event.to if progress is None else progress.peer.node_id
    refusal = _why_not_transfer(state, leader, progress, to)
    if refusal is not None:
        out.respond(event.ticket, refusal)
        return
    assert progress is not None
    state.transfer_waiter = TransferWaiter(event.ticket, to, state.term, now + event.wait_ms)
    begin_transfer(state, leader, progress, now, out, is_named=is_named)
    if event.wait_ms <= 0:
        expire_waiter(state, now, out)


def _progress_of(leader: LeaderState, node_id: NodeId) -> Progress | None:
    """Return the replication to the node with this id, or None if there is none."""
    return next((progress for progress in leader.progress.values() if progress.peer.node_id == node_id), None)


def begin_transfer(state: RaftState, leader: LeaderState, to: Progress, now: Millis, out: Outbox, *, is_named: bool) -> None:
    """Hold new writes, and ask the target to campaign if it holds every entry."""
    leader.transfer = Transfer(to.peer, now, now + state.config.election_timeout_max_ms, is_named=is_named)
    out.report("transfer_started", f"to node {to.peer.node_id}", to.peer.node_id)
    hand_over(state, now, out)


def _why_not_transfer(state: RaftState, leader: LeaderState, progress: Progress | None, to: NodeId) -> Refusal | None:
    """Return why leadership cannot go to the node `to`, or None.

    Args:
        progress: The replication to that node, or None if the leader does not replicate to it.
        to: The target, or `NOBODY` if the caller named none and no successor was found.
    """
    me = state.me.node_id
    if to == me:
        return Refusal(RefusalCode.IS_LEADER, f"node {to} leads already", me)
    if to == NOBODY:
        return Refusal(
            RefusalCode.NODE_NOT_FOUND, f"no other voter could take over; the cluster has {state.members_in_words()}", me
        )
    if not state.membership.names(to):
        return Refusal(
            RefusalCode.NODE_NOT_FOUND, f"node {to} is not a member; the cluster has {state.members_in_words()}", me
        )
    # This incarnation must be in the last voter set. During a membership change, those are the voters that stay.
    if progress is None or state.membership.configs[-1].get(to) != progress.peer.incarnation:
        what = "is being removed as a voter" if to in state.membership.voter_ids() else "is a learner"
        return Refusal(RefusalCode.NOT_VOTER, f"node {to} {what}; the cluster has {state.members_in_words()}", me)
    if leader.transfer is not None:
        detail = f"leadership is being transferred to node {leader.transfer.to.node_id}"
        return Refusal(RefusalCode.TRANSFER_IN_PROGRESS, detail, me)
    if not progress.connected:
        return Refusal(
            RefusalCode.TARGET_UNREACHABLE, f"node {to} cannot be reached: {progress.failure or 'no connection'}", me
        )
    if not keeps_up(state, progress):
        lag = state.log.last.index - progress.matching
        detail = (
            f"node {to} is {lag} entries behind ({progress.mode.value}); "
            f"the limit is {state.config.replication_lag_threshold} and replication must be running"
        )
        return Refusal(RefusalCode.TARGET_LAGGING, detail, me, hint="wait until it has caught up", extra={"lag": lag})
    return None


def hand_over(state: RaftState, now: Millis, out: Outbox) -> None:
    """Ask the target to campaign if it holds every entry. Otherwise extend its time to catch up (rule 5).

    This is called at the start of a transfer, and again as the members answer.
    """
    leader = state.leader
    if leader is None or leader.transfer is None or leader.transfer.requested:
        return
    transfer = leader.transfer
    progress = leader.progress.get(transfer.to)
    if progress is None:
        return
    fitter = None if transfer.is_named else _fitter_target(state, leader, progress, now)
    if fitter is not None:
        _redirect(state, transfer, fitter.peer)
        progress = fitter
    if progress.matching == state.log.last.index:
        _ask_to_campaign(state, leader, transfer, progress, now, out)
    else:
        _extend_catch_up(state, transfer, progress, now)


def _ask_to_campaign(
    state: RaftState, leader: LeaderState, transfer: Transfer, target: Progress, now: Millis, out: Outbox
) -> None:
    """Send the request, allow an election timeout and a round trip for it (rule 6), and give up the lease (rule 7)."""
    timeout_ms = float(state.config.election_timeout_max_ms)
    round_trip_ms = min(target.round_trips_ms, default=0.0)
    transfer.deadline = now + timeout_ms + min(round_trip_ms, timeout_ms)
    transfer.requested = True
    leader.lease_given_up = True
    out.push(SendMessage(transfer.to, TransferRequest(leader.vote, state.log.last)))


def _extend_catch_up(state: RaftState, transfer: Transfer, target: Progress, now: Millis) -> None:
    """Give a target that is still storing entries an election timeout from its last answer (rule 5)."""
    if target.heard_at is None or not target.is_advancing(state.config, now):
        return
    renewed_deadline = target.heard_at + float(state.config.election_timeout_max_ms)
    latest_deadline = transfer.started_at + state.config.stall_timeout_ms
    transfer.deadline = max(transfer.deadline, min(renewed_deadline, latest_deadline))


def _fitter_target(state: RaftState, leader: LeaderState, target: Progress, now: Millis) -> Progress | None:
    """Return the best successor if it is ready, and fitter than `target`.

    While it catches up, the target may report that it is drained or damaged. A lower `Fitness` is better.
    """
    best = best_successor(state, leader, now)
    if best is not None and best.fitness < target.fitness and is_ready(state, best, now):
        return best
    return None


def _redirect(state: RaftState, transfer: Transfer, to: PeerId) -> None:
    transfer.to = to
    if state.transfer_waiter is not None:
        state.transfer_waiter.to = to.node_id


def on_transfer_response(state: RaftState, sender: PeerId, response: TransferResponse, now: Millis, out: Outbox) -> None:
    """End the transfer if the target refuses to campaign."""
    transfer = state.leader.transfer if state.leader is not None else None
    if transfer is None or transfer.to != sender or response.vote.term != state.term:
        return  # the response does not belong to the present transfer
    if not response.accepted:
        detail = f"node {sender.node_id} refused to campaign: {response.reason}"
        _give_up(state, RefusalCode.TARGET_REFUSED, detail, now, out, extra={"reason": response.reason})


def on_time(state: RaftState, now: Millis, out: Outbox) -> None:
    """Serve requests again if the target did not take over in time, and answer the callers whose wait is over."""
    leader = state.leader
    transfer = leader.transfer if leader is not None else None
    if leader is not None and transfer is not None:
        to = transfer.to.node_id
        progress = leader.progress.get(transfer.to)
        if progress is None or not progress.connected:
            _give_up(state, RefusalCode.TARGET_UNREACHABLE, f"node {to} can no longer be reached", now, out)
        elif now >= transfer.deadline:
            waited_ms = transfer.deadline - transfer.started_at
            detail = f"node {to} did not take over within {waited_ms:.0f} ms; node {state.me.node_id} continues to lead"
            hint = "" if transfer.requested else f"node {to} still lacks entries: check its disk and its link, or write less"
            _give_up(state, RefusalCode.TRANSFER_TIMED_OUT, detail, now, out, hint=hint)
    # This node has stepped down, but no new leader has appeared in time. So it stops holding requests (rule 4).
    if state.handed_over is not None and now >= state.handed_over.deadline:
        forward_held_writes(state, out)
        fail_reads(state, out)
    on_leader_known(state, out)  # this node may have been elected again
    expire_waiter(state, now, out)


def _give_up(
    state: RaftState,
    code: RefusalCode,
    why: str,
    now: Millis,
    out: Outbox,
    *,
    hint: str = "",
    extra: dict[str, object] | None = None,
) -> None:
    """End the transfer as failed, answer its caller, and append the held writes."""
    leader = state.leader
    assert leader is not None
    assert leader.transfer is not None
    if leader.transfer.to in leader.progress:
        leader.progress[leader.transfer.to].transfer_failed_at = now
    leader.transfer = None
    out.report("transfer_failed", why, warning=True)
    waiter = state.transfer_waiter
    state.transfer_waiter = None
    if waiter is not None:
        out.respond(waiter.ticket, Refusal(code, why, state.me.node_id, hint=hint, extra=extra or {}))
    held = leader.held_writes
    leader.held_writes = []
    if held:
        on_writes_requested(state, held, now, out)


def on_leader_known(state: RaftState, out: Outbox) -> None:
    """Answer the caller of the transfer: a leader of a later term is known, the target or another
    node.
    """
    waiter = state.transfer_waiter
    if waiter is None or state.term <= waiter.from_term or state.known_leader is None:
        return
    state.transfer_waiter = None
    effective: dict[str, object] = {"leader": state.known_leader, "term": state.term}
    if state.known_leader == waiter.to:
        detail = f"node {waiter.to} leads term {state.term}"
        outcome = TriggerOutcome(changed=True, observed=True, detail=detail, effective=effective)
        out.respond(waiter.ticket, outcome)
    else:
        detail = f"node {state.known_leader} was elected in term {state.term}, not node {waiter.to}"
        out.respond(waiter.ticket, Refusal(RefusalCode.ELECTION_LOST, detail, state.known_leader, extra=effective))


def expire_waiter(state: RaftState, now: Millis, out: Outbox) -> None:
    """Tell a caller whose wait is over that the result of the transfer is not known yet."""
    waiter = state.transfer_waiter
    if waiter is not None and now >= waiter.deadline:
        state.transfer_waiter = None
        effective: dict[str, object] = {"to": waiter.to}
        detail = f"node {waiter.to} was asked to take over"
        out.respond(waiter.ticket, TriggerOutcome(changed=True, observed=False, detail=detail, effective=effective))


# -- the target ------------------------------------------------------------------------------------


def on_asked_to_campaign(state: RaftState, sender: PeerId, request: TransferRequest, now: Millis, out: Outbox) -> None:
    """Campaign at the request of the leader."""
    reason = _why_not_take_over(state, sender, request)
    accepted = not reason
    out.push(SendMessage(sender, TransferResponse(state.vote, accepted, reason)))
    if accepted:
        campaign(state, now, out, pre_vote=False, transfer=True)


def _why_not_take_over(state: RaftState, sender: PeerId, request: TransferRequest) -> str:
    """Return in one word why this node refuses to campaign, or "" if it agrees."""
    if request.vote.term != state.term or state.known_leader != sender.node_id or state.leader is not None:
        return "vote"
    refusal = why_not_campaign(state)
    if refusal is not None:
        return str(refusal.code)
    return "" if state.log.has(request.last_log_id) and state.flushed >= request.last_log_id.index else "log"
