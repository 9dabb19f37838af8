"""Membership changes: learners in one step, voters through a joint configuration.

`Membership.configs` is `(voters,)`, or `(old voters, new voters)` in a joint configuration. So `configs[-1]`
is always the newest set. Voters and learners map a node's id to its incarnation. `state.membership` is the newest
configuration in the log, committed or not, and `state.effective` adds its log id.

Rules:
1. Only a leader whose own first entry is committed changes members, one change at a time. Otherwise its
   change and an uncommitted change of an earlier leader could have no quorum in common.
2. A voter must have been a learner that holds entries and lags little (`_why_too_far_behind_to_vote`).
   An operator's promotion needs no more. A wait for a learner, and the promotion in rule 5, last until
   the learner has *caught up*, which is stricter (`_is_caught_up`).
3. A change of voters takes two entries: the joint configuration, which needs both quorums, and,
   once that is committed, the new configuration. The node that leads at that time appends the
   second entry, so every change is completed.
4. A leader that is no longer a voter serves requests until its removal is committed, then transfers
   leadership and steps down.
5. The new incarnation of a node that returned blank replaces the old incarnation in the same way:
   it joins as a learner, then a joint change exchanges the incarnation.
Source: dissertation 4.1, 4.2.2, 4.3; openraft `engine/handler/`, `membership/`; etcd `confchange/`.
"""

from __future__ import annotations

from raft_engine.core.events import MembershipChangeRequested, StepDownRequested
from raft_engine.core.leader import LeaderState, PendingChange, Transfer
from raft_engine.core.leadership_transfer import hand_over
from raft_engine.core.outbox import Outbox
from raft_engine.core.progress import Mode, Progress
from raft_engine.core.replication import append_as_leader, has_quorum_contact, quorum_silence
from raft_engine.core.state import RaftState
from raft_engine.core.succession import best_successor
from raft_engine.core.voting import step_down
from raft_engine.types.entry import EntryKind
from raft_engine.types.ids import Incarnation, Millis, NodeId, PeerId
from raft_engine.types.membership import Membership, NodeAddress, encode_membership
from raft_engine.types.outcomes import Refusal, RefusalCode, TriggerOutcome

Incarnations = dict[NodeId, Incarnation]

# -- requests --------------------------------------------------------------------------------------


def on_change_requested(state: RaftState, event: MembershipChangeRequested, now: Millis, out: Outbox) -> None:
    """Start a membership change for an operator."""
    leader = state.leader
    if leader is None:
        out.respond(event.ticket, state.refuse_not_leader())
        return
    refusal = _why_not_begin_change(state, leader, now)
    if refusal is not None:
        out.respond(event.ticket, refusal)
        return
    planned = _plan(state, leader, event)
    if isinstance(planned, Refusal):
        out.respond(event.ticket, planned)
    elif planned == state.membership:
        _wait_or_answer(state, leader, event, now, out)
    else:
        _append(state, planned, now, out)
        learners = event.add_learners if event.blocking else {}
        leader.changes.append(PendingChange(event.ticket, learners, now + event.wait_ms))
        on_progress(state, now, out)
        expire(state, now, out)  # answers at once if `wait_ms` is 0


def _wait_or_answer(
    state: RaftState, leader: LeaderState, event: MembershipChangeRequested, now: Millis, out: Outbox
) -> None:
    """Answer a request that changes no member; wait if a learner has to catch up."""
    if event.blocking and event.add_learners and not _are_all_caught_up(state, leader, event.add_learners):
        leader.changes.append(PendingChange(event.ticket, event.add_learners, now + event.wait_ms))
        return
    detail = f"the cluster has {state.members_in_words()} already"
    outcome = TriggerOutcome(changed=False, observed=True, detail=detail, effective=_describe_membership(state))
    out.respond(event.ticket, outcome)


def _why_not_begin_change(state: RaftState, leader: LeaderState, now: Millis) -> Refusal | None:
    """Return why this leader cannot begin any membership change now, or None if it can."""
    me = state.me.node_id
    if leader.transfer is not None:
        detail = f"leadership is being transferred to node {leader.transfer.to.node_id}"
        return Refusal(RefusalCode.TRANSFER_IN_PROGRESS, detail, me)
    if state.committed < leader.first_index:
        detail = f"the first entry of term {state.term} is not committed yet"
        return Refusal(RefusalCode.CHANGE_IN_PROGRESS, detail, me, hint="try again in a moment")
    if state.membership.is_joint or state.effective.log_id.index > state.committed:
        detail = f"the change to {state.members_in_words()} (entry {state.effective.log_id.index}) is not finished"
        committed = state.committed_membership().log_id
        extra: dict[str, object] = {"committed": committed, "membership_log_id": state.effective.log_id}
        return Refusal(RefusalCode.CHANGE_IN_PROGRESS, detail, me, hint="wait until it is committed", extra=extra)
    if not has_quorum_contact(state, leader, now):
        return Refusal(RefusalCode.NO_QUORUM, f"no quorum answered node {me} for {quorum_silence(leader, now):.0f} ms")
    return None


def _plan(state: RaftState, leader: LeaderState, event: MembershipChangeRequested) -> Membership | Refusal:
    """Return the configuration to append first, which is joint if voters change."""
    present = state.membership
    learners = dict(present.learners)
    nodes = dict(present.nodes)
    for peer, address in event.add_learners.items():
        nodes[peer.node_id] = address
        if not present.is_voter(peer):
            learners[peer.node_id] = peer.incarnation
    refusal = _refuse_unknown_nodes(state, event, learners)
    if refusal is not None:
        return refusal
    old_voters = present.configs[-1]
    new_voters = _wanted_voters(state, leader, event, learners)
    if isinstance(new_voters, Refusal):
        return new_voters
    configs = (new_voters,) if new_voters == old_voters else (old_voters, new_voters)
    new_learners = _learners_after(event, learners, old_voters, new_voters)
    return _membership(configs, new_learners, nodes | event.set_addresses, max(present.level, event.level))


def _learners_after(
    event: MembershipChangeRequested, learners: Incarnations, old_voters: Incarnations, new_voters: Incarnations
) -> Incarnations:
    """Return `learners` with the voters that the change demotes, and without the nodes that it promotes or removes."""
    if event.retain:
        demoted = {node_id: old_voters[node_id] for node_id in old_voters.keys() - new_voters.keys()}
        learners = learners | demoted
    removed_ids = event.remove_learners | event.remove_members
    remaining: Incarnations = {}
    for node_id, incarnation in learners.items():
        is_voter = new_voters.get(node_id) == incarnation
        if not is_voter and node_id not in removed_ids:
            remaining[node_id] = incarnation
    return remaining


def _refuse_unknown_nodes(state: RaftState, event: MembershipChangeRequested, learners: Incarnations) -> Refusal | None:
    """Return a refusal if the change names a node that is not a member, or not a learner."""
    members = learners.keys() | state.membership.configs[-1].keys()
    must_be_members = (event.remove_voters | event.remove_members).union(event.set_addresses)
    not_members = must_be_members - members
    if not_members:
        return _not_found(state, min(not_members), "a member")
    not_learners = event.remove_learners.difference(learners)
    if not_learners:
        return _not_found(state, min(not_learners), "a learner")
    return None


def _wanted_voters(
    state: RaftState, leader: LeaderState, event: MembershipChangeRequested, learners: Incarnations
) -> Incarnations | Refusal:
    """Return the wanted voters with their incarnations.

    A node that returned blank can be a voter in its old incarnation and a learner in its new one. It
    gets the learner's incarnation only if the request names the node.
    """
    old_voters = state.membership.configs[-1]
    wanted_ids = _wanted_voter_ids(event, old_voters)
    if not wanted_ids:
        return Refusal(RefusalCode.EMPTY_MEMBERSHIP, "a cluster needs at least one voter", state.me.node_id)
    named_ids = (event.voters or frozenset()) | event.add_voters
    new_voters: Incarnations = {}
    for node_id in sorted(wanted_ids):
        as_voter = old_voters.get(node_id)
        as_learner = learners.get(node_id)
        incarnation = as_learner if as_learner and node_id in named_ids else as_voter
        if incarnation is None:
            not_found = _not_found(state, node_id, "a learner or voter")
            return Refusal(
                RefusalCode.LEARNER_NOT_FOUND, not_found.detail, not_found.leader, hint="add it as a learner first"
            )
        is_promoted = incarnation != as_voter
        if is_promoted and (refusal := _why_not_promote(state, leader, PeerId(node_id, incarnation))) is not None:
            return refusal
        new_voters[node_id] = incarnation
    return new_voters


def _wanted_voter_ids(event: MembershipChangeRequested, old_voters: Incarnations) -> frozenset[NodeId]:
    """Apply the additions and removals to the whole set that the request gives, or else to the present voters."""
    base_ids = frozenset(old_voters) if event.voters is None else event.voters
    return (base_ids | event.add_voters) - event.remove_voters - event.remove_members


def _why_not_promote(state: RaftState, leader: LeaderState, learner: PeerId) -> Refusal | None:
    """Return a refusal if `learner` is too far behind to become a voter (rule 2)."""
    why_behind = _why_too_far_behind_to_vote(state, leader.progress.get(learner))
    if not why_behind:
        return None
    hint = "wait until the node has caught up: add it with the option blocking, or check its lag"
    return Refusal(RefusalCode.TARGET_LAGGING, f"node {learner.node_id} {why_behind}", state.me.node_id, hint=hint)


def _why_too_far_behind_to_vote(state: RaftState, progress: Progress | None) -> str:
    """Return why a learner must not become a voter yet, or nothing if it may. A blank voter grants
    no vote, so a quorum that needs that voter could elect no leader.
    """
    if progress is None or not progress.matching:
        return "has no entries yet"
    lag = state.log.last.index - progress.matching
    if progress.mode is Mode.FENCED or lag > state.config.replication_lag_threshold:
        return f"is {lag} entries behind, more than {state.config.replication_lag_threshold}"
    return ""


def _not_found(state: RaftState, node_id: NodeId, what: str) -> Refusal:
    return Refusal(
        RefusalCode.NODE_NOT_FOUND,
        f"node {node_id} is not {what}; the cluster has {state.members_in_words()}",
        state.me.node_id,
    )


def _membership(
    configs: tuple[Incarnations, ...], learners: Incarnations, nodes: dict[NodeId, NodeAddress], level: int
) -> Membership:
    """Return a membership that keeps only the addresses of its members."""
    member_ids = {node_id for config in configs for node_id in config} | learners.keys()
    return Membership(configs, learners, {node_id: nodes[node_id] for node_id in sorted(member_ids)}, level)


def _append(state: RaftState, membership: Membership, now: Millis, out: Outbox) -> None:
    append_as_leader(state, EntryKind.MEMBERSHIP, [encode_membership(membership)], now, out)
    out.report("membership_proposed", f"{state.effective.log_id} {membership}")


# -- progress --------------------------------------------------------------------------------------


def on_progress(state: RaftState, now: Millis, out: Outbox) -> None:
    """Take the next step after a commit or an acknowledgement.

    Nothing happens until the newest configuration and this leader's first entry are committed. A joint
    configuration is then replaced by its new voters (rule 3). Any other configuration completes a change:
    its callers are answered, and this leader either leaves (rule 4) or re-admits returned nodes (rule 5).
    """
    leader = state.leader
    effective = state.memberships[-1]
    if leader is None or effective.log_id.index > state.committed or state.committed < leader.first_index:
        return
    membership = effective.membership
    # Once the target of a transfer is asked to campaign, a new entry that the target lacks would
    # make the other voters refuse the target. The next leader takes the remaining steps.
    is_successor_campaigning = leader.transfer is not None and leader.transfer.requested
    if membership.is_joint:
        if not is_successor_campaigning:
            final = _membership(membership.configs[-1:], membership.learners, membership.nodes, membership.level)
            _append(state, final, now, out)
        return
    if leader.changes:
        _answer_finished_changes(state, leader, out)
    if not membership.is_voter(state.me):
        _hand_over_if_removed(state, leader, now, out)
    elif not is_successor_campaigning:
        _readmit(state, leader, membership, now, out)


def _answer_finished_changes(state: RaftState, leader: LeaderState, out: Outbox) -> None:
    waiting = []
    for change in leader.changes:
        if _are_all_caught_up(state, leader, change.learners):
            detail = state.members_in_words()
            outcome = TriggerOutcome(changed=True, observed=True, detail=detail, effective=_describe_membership(state))
            out.respond(change.ticket, outcome)
        else:
            waiting.append(change)
    leader.changes = waiting


def _are_all_caught_up(state: RaftState, leader: LeaderState, learners: dict[PeerId, NodeAddress]) -> bool:
    """Return whether all `learners` that are still members have caught up."""
    targets = [leader.progress[peer] for peer in learners if peer in leader.progress]
    return all(_is_caught_up(state, progress) for progress in targets)


def _is_caught_up(state: RaftState, progress: Progress) -> bool:
    """Return whether replication to a node is running, and it holds the effective configuration and lags little."""
    lag = state.log.last.index - progress.matching
    has_configuration = progress.matching >= state.effective.log_id.index
    return progress.mode is Mode.REPLICATE and has_configuration and lag <= state.config.replication_lag_threshold


def expire(state: RaftState, now: Millis, out: Outbox) -> None:
    """Tell the callers whose wait is over that the change continues."""
    leader = state.leader
    if leader is None:
        return
    for change in [change for change in leader.changes if now >= change.deadline]:
        leader.changes.remove(change)
        behind = [
            f"; node {peer.node_id} has entries up to {leader.progress[peer].matching} of {state.log.last.index}"
            for peer in sorted(change.learners, key=lambda peer: peer.node_id)
            if peer in leader.progress
        ]
        detail = f"the change to {state.members_in_words()} continues{''.join(behind)}"
        outcome = TriggerOutcome(changed=True, observed=False, detail=detail, effective=_describe_membership(state))
        out.respond(change.ticket, outcome)


def _describe_membership(state: RaftState) -> dict[str, object]:
    """Describe the effective configuration for `TriggerOutcome.effective`."""
    membership = state.membership
    return {
        "voters": membership.voter_ids(),
        "learners": sorted(membership.learners),
        "log_id": state.effective.log_id,
        "joint": membership.is_joint,
    }


# -- a removed leader ------------------------------------------------------------------------------


def _hand_over_if_removed(state: RaftState, leader: LeaderState, now: Millis, out: Outbox) -> None:
    """Let the best successor take over from this leader, whose removal as a voter is
    committed.

    Writes are held while that voter catches up, as in any transfer. Otherwise, under a steady load,
    the voter would never catch up.

    This is called again after each answer of a member. A call begins a transfer if none is running, which
    also repeats a failed attempt. The leader steps down once the successor has been asked to campaign.
    """
    if leader.removed_at is None:
        leader.removed_at = now
    wait_ms = state.config.removed_leader_step_down_ms
    leaves_only_on_request = wait_ms < 0
    if leaves_only_on_request or now < leader.removed_at + wait_ms:
        return
    if leader.transfer is None:
        _begin_transfer_to_best_successor(state, leader, now, out)
    if leader.transfer is not None and leader.transfer.requested:
        to = leader.transfer.to.node_id
        step_down(state, f"node {state.me.node_id} was removed; node {to} is asked to lead", now, out)


def _begin_transfer_to_best_successor(state: RaftState, leader: LeaderState, now: Millis, out: Outbox) -> None:
    """Begin a transfer, if there is a successor that holds every entry or can be sent the rest."""
    best = best_successor(state, leader, now)
    if best is not None and (best.connected or best.matching == state.log.last.index):
        leader.transfer = Transfer(best.peer, now, now + state.config.election_timeout_max_ms, is_named=False)
        hand_over(state, now, out)


def on_step_down_requested(state: RaftState, event: StepDownRequested, now: Millis, out: Outbox) -> None:
    """Make a removed leader step down (openraft `refresh_server_state`)."""
    me = state.me.node_id
    if state.leader is None:
        detail = f"node {me} does not lead"
        outcome = TriggerOutcome(changed=False, observed=True, detail=detail, effective={"leader": state.known_leader})
        out.respond(event.ticket, outcome)
        return
    stays_voter = state.membership.configs[-1].get(me) == state.me.incarnation
    if stays_voter:
        detail = f"node {me} is a voter; the cluster has {state.members_in_words()}"
        out.respond(event.ticket, Refusal(RefusalCode.IS_LEADER, detail, me, hint="transfer leadership to another voter"))
        return
    is_among_old_voters = state.is_voter  # of a joint configuration, since it is not among the new ones
    if is_among_old_voters or state.effective.log_id.index > state.committed:
        detail = f"the change to {state.members_in_words()} (entry {state.effective.log_id.index}) is not finished"
        out.respond(event.ticket, Refusal(RefusalCode.CHANGE_IN_PROGRESS, detail, me, hint="wait until it is committed"))
        return
    step_down(state, f"node {me} is no longer a voter and was asked to step down", now, out)
    detail = f"node {me} has stepped down"
    out.respond(event.ticket, TriggerOutcome(changed=True, observed=True, detail=detail, effective={"leader": None}))


# -- re-admitting a returned node ------------------------------------------------------------------


def _readmit(state: RaftState, leader: LeaderState, membership: Membership, now: Millis, out: Outbox) -> None:
    """Take the next step to re-admit the new incarnation of a node.

    The first step adds it as a learner, if the operator permitted that. The second step is the joint
    change. A call appends at most one configuration, and looks for a second step before a first one.

    The configuration itself shows that a re-admission has begun, so any later leader completes the
    re-admission.
    """
    has_appended = _promote_returned_node(state, leader, membership, now, out)
    if not has_appended:
        _add_returned_node_as_learner(state, leader, membership, now, out)


def _promote_returned_node(state: RaftState, leader: LeaderState, membership: Membership, now: Millis, out: Outbox) -> bool:
    """Let a learner that has the id of a voter, and has caught up, take that voter's place.

    Return whether there was such a learner.
    """
    for node_id, incarnation in sorted(membership.learners.items()):
        progress = leader.progress.get(PeerId(node_id, incarnation))
        has_id_of_voter = node_id in membership.configs[-1]
        if has_id_of_voter and progress is not None and _is_caught_up(state, progress):
            learners = dict(membership.learners)
            del learners[node_id]
            voters = membership.configs[-1] | {node_id: incarnation}
            joint = _membership((membership.configs[-1], voters), learners, membership.nodes, membership.level)
            _append(state, joint, now, out)
            return True
    return False


def _add_returned_node_as_learner(
    state: RaftState, leader: LeaderState, membership: Membership, now: Millis, out: Outbox
) -> None:
    """Add one new incarnation that answers at a member's address as a learner.

    The node must be permitted to return, and the leader must be free to begin a change.
    `progress.replaced_by` is that new incarnation, or "" if there is none.
    """
    for progress in leader.progress.values():
        if progress.replaced_by and _may_return(state, progress, now) and _why_not_begin_change(state, leader, now) is None:
            node_id = progress.peer.node_id
            incarnation = Incarnation(progress.replaced_by)
            is_already_learner = membership.learners.get(node_id) == incarnation
            if is_already_learner:
                continue
            _consume_permission_to_return(leader, node_id)
            out.report("revert_allowed", f"node {node_id} is re-admitted as incarnation {incarnation[:8]}", node_id)
            learners = membership.learners | {node_id: incarnation}
            _append(state, _membership(membership.configs, learners, membership.nodes, membership.level), now, out)
            return


def _may_return(state: RaftState, progress: Progress, now: Millis) -> bool:
    """Return whether an operator has permitted this node's return (it is armed), or the settings permit every return."""
    return progress.is_armed(now) or state.config.allow_log_reversion


def _consume_permission_to_return(leader: LeaderState, node_id: NodeId) -> None:
    """Withdraw the operator's permission, which is valid for one return."""
    for progress in leader.progress.values():
        if progress.peer.node_id == node_id:
            progress.armed_until = None
