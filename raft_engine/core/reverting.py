"""The permission for one node to return with less than it acknowledged.

Rules:
1. Only the leader gives the permission, and keeps it in memory. The permission ends when it is
   used, when it expires, or when the leader changes. The permission covers only the entries that
   the node had acknowledged when it was given (`Progress.promised`), and a later acknowledgement ends
   the permission. So give the permission after the node has stopped.
2. Once the permission is given, the node's acknowledgements so far stop counting for a quorum
   (`Progress.matching`), and a new session begins. The commit index stays.
3. The permission may be given before or after the loss is detected. A fenced node is re-admitted at
   once, unless it has to return as a new incarnation.
4. Only a quorum of the other voters can admit a node whose directory was emptied. If there is no such
   quorum, the caller is warned not to empty the node. The permission is given all the same, because a
   node that has lost entries but kept its vote can still use it.

Source: openraft `raft/trigger.rs` (`allow_next_revert`), `progress/entry/update.rs`.
"""

from __future__ import annotations

from msgspec.structs import replace

from raft_engine.core.events import AllowNextRevertRequested
from raft_engine.core.leader import LeaderState
from raft_engine.core.outbox import Outbox
from raft_engine.core.progress import Mode, Progress
from raft_engine.core.quorum import has_quorum
from raft_engine.core.replication import restart
from raft_engine.core.state import RaftState
from raft_engine.types.ids import Millis, PeerId
from raft_engine.types.outcomes import Refusal, RefusalCode, TriggerOutcome


def on_allow_next_revert(state: RaftState, event: AllowNextRevertRequested, now: Millis, out: Outbox) -> None:
    """Give or withdraw the permission."""
    leader = state.leader
    me = state.me.node_id
    if leader is None:
        out.respond(event.ticket, state.refuse_not_leader())
        return
    if event.to == me:
        detail = f"node {me} is the leader, and only a follower can be allowed to revert"
        out.respond(event.ticket, Refusal(RefusalCode.IS_LEADER, detail, me, hint="transfer leadership first"))
        return
    # While a new incarnation of a node replaces the old one, the leader has a target for each.
    targets = [progress for progress in leader.progress.values() if progress.peer.node_id == event.to]
    if not targets:
        detail = f"node {event.to} is not a member; the cluster has {state.members_in_words()}"
        out.respond(event.ticket, Refusal(RefusalCode.NODE_NOT_FOUND, detail, me))
        return
    # The permission applies to every target, but the single reply describes the one that the leader added last.
    *earlier_targets, last_target = targets
    for progress in earlier_targets:
        _give_or_withdraw(state, leader, progress, event, now, out)
    outcome = _give_or_withdraw(state, leader, last_target, event, now, out)
    if _may_lose_quorum(state, leader, targets, now):
        warning = (
            f"do not empty node {event.to}: the voters that answer and keep their data are no quorum without it, "
            "so the cluster could neither write nor admit it again; first add a voter, or bring the others back"
        )
        outcome = replace(outcome, effective=outcome.effective | {"warning": warning})
    out.respond(event.ticket, outcome)


def _may_lose_quorum(state: RaftState, leader: LeaderState, targets: list[Progress], now: Millis) -> bool:
    """Return whether one of `targets` is an armed voter, and the remaining voters are no quorum (rule 4)."""
    has_armed_voter = any(progress.is_armed(now) and state.membership.is_voter(progress.peer) for progress in targets)
    return has_armed_voter and not has_quorum(state.membership.configs, _staying(state, leader, now))


def _staying(state: RaftState, leader: LeaderState, now: Millis) -> set[PeerId]:
    """Return the members that answer, count for a quorum, and have no permission to lose their data."""
    staying = {state.me}
    for progress in leader.progress.values():
        silent_since = max(progress.acked_at, leader.elected_at)  # a new leader has had no time to hear from it
        is_answering = progress.connected and silent_since > now - state.config.election_timeout_max_ms
        if is_answering and progress.counts and not progress.is_armed(now):
            staying.add(progress.peer)
    return staying


def _give_or_withdraw(
    state: RaftState,
    leader: LeaderState,
    progress: Progress,
    event: AllowNextRevertRequested,
    now: Millis,
    out: Outbox,
) -> TriggerOutcome:
    """Give or withdraw the permission of one target."""
    if not event.allow:
        node_id = progress.peer.node_id
        was_armed = progress.is_armed(now)
        progress.armed_until = None
        detail = f"node {node_id} may no longer revert" if was_armed else f"node {node_id} was not allowed to revert"
        return TriggerOutcome(
            changed=was_armed, observed=True, detail=detail, effective={"to": node_id, "allow": False, "term": state.term}
        )
    return _give(state, leader, progress, event, now, out)


def _give(
    state: RaftState, leader: LeaderState, progress: Progress, event: AllowNextRevertRequested, now: Millis, out: Outbox
) -> TriggerOutcome:
    """Arm one target. If it is fenced and can stay the same incarnation, it uses the permission at once (rule 3)."""
    node_id = progress.peer.node_id
    was_armed = progress.is_armed(now)
    progress.armed_until = now + event.ttl_ms if event.ttl_ms > 0 else float("inf")
    progress.armed_upto = progress.promised
    effective: dict[str, object] = {"to": node_id, "allow": True, "term": state.term, "ttl_ms": event.ttl_ms or None}
    out.report("revert_armed", f"node {node_id} may revert once", node_id)

    if progress.mode is not Mode.FENCED:
        _discard_acknowledgements(state, leader, progress, now, out)
        detail = f"node {node_id} may revert once"
        return TriggerOutcome(changed=not was_armed, observed=True, detail=detail, effective=effective)

    if _can_stay_same_incarnation(progress):
        # Resend the whole log if the leader still has it. Otherwise probe backwards from the leader's last entry.
        has_whole_log = state.log.purged.index == 0
        progress.forget(state.next_session())
        progress.next = 1 if has_whole_log else state.log.last.index + 1
        out.report("revert_allowed", f"node {node_id} is re-admitted", node_id)
        restart(state, leader, progress, now, out)
        detail = f"node {node_id} had reverted; it is re-admitted"
        return TriggerOutcome(changed=True, observed=True, detail=detail, effective=effective | {"used": True})

    # The target stays fenced and armed. The node is admitted later, as a new incarnation.
    return TriggerOutcome(
        changed=not was_armed, observed=True, detail=_new_incarnation_detail(progress), effective=effective
    )


def _new_incarnation_detail(progress: Progress) -> str:
    """Return the reply's text for a fenced target that has to return as a new incarnation."""
    node_id = progress.peer.node_id
    if progress.replaced_by:
        return f"node {node_id} returned blank; it is re-admitted as a new incarnation"
    return (
        f"node {node_id} runs on an older copy of its data directory; empty it first; it is re-admitted as a new incarnation"
    )


def _discard_acknowledgements(state: RaftState, leader: LeaderState, progress: Progress, now: Millis, out: Outbox) -> None:
    """Stop counting the entries of an armed target, which may lose them at any time (rule 2)."""
    progress.matching = 0
    restart(state, leader, progress, now, out)


def _can_stay_same_incarnation(progress: Progress) -> bool:
    """Return whether a fenced target still has its own data directory, and not an empty one or an older copy."""
    return not progress.replaced_by and not progress.rolled_back
