"""Forms a cluster from its initial members: all of them prepare, then all start.

    asked      each member reports its identity (a random incarnation) and whether it is blank
    prepared   each stores the cluster id and the first configuration, durably
    started    once all have prepared, the decision is final: all are started, and elections begin

The *first configuration* lists the initial members with their incarnations, and can name only nodes
without data. A wiped directory has another incarnation, so it is not mistaken for the one that prepared.

An attempt ends if a node already belongs to another started cluster. An interrupted attempt is completed
by repeating it with the same members. If a member prepared but missed the start, the leader replicates
to it as to any follower.
Source: docs/internals/design.md.
"""

from __future__ import annotations

import asyncio
import secrets
from collections.abc import Awaitable, Callable, Mapping
from dataclasses import dataclass

import msgspec

from raft_engine.common.start_position import CLUSTER_ID_BYTES
from raft_engine.common.system.threads import in_thread
from raft_engine.common.texts.wording import listed
from raft_engine.core.quorum import majority
from raft_engine.errors import InitializeError, NotAllowed, NotInMembers, TransportError
from raft_engine.storage.identity import Identity, bootstrap_state
from raft_engine.types.bootstrap import (
    BootstrapAbort,
    BootstrapPrepare,
    BootstrapQuery,
    BootstrapReply,
    BootstrapRequest,
    BootstrapStart,
    BootstrapState,
)
from raft_engine.types.hints import Hint, run
from raft_engine.types.ids import NodeId, PeerId
from raft_engine.types.levels import LEVEL, why_too_old
from raft_engine.types.membership import EMPTY_MEMBERSHIP, Membership, NodeAddress, uniform

ELSEWHERE_HINT = Hint(
    "correct the directory's path, the link or the mount, and restart the node",
    'if that data belongs to another cluster, give the new cluster a different name with cluster="NAME"',
    "for a new and empty cluster, move the old directory away",
)
ABORT_HINT = Hint(run("discard that preparation first", "raftctl init --abort"))

Ask = Callable[[str, BootstrapRequest], Awaitable[BootstrapReply]]
"""Sends a request to the node at this raft address.

Raises:
    TransportError: The address cannot be used or reached.
"""


# -- answering requests ----------------------------------------------------------------------------


@dataclass(eq=False, repr=False)
class BootstrapResponder:
    """Answers bootstrap requests for one data directory; every change is durable before the
    answer.

    Attributes:
        identity: Returns the identity stored in the directory.
        save: Replaces the identity durably.
        started: Called once when this node is asked to start.
    """

    identity: Callable[[], Identity]
    save: Callable[[Identity], None]
    started: Callable[[], None]

    def answer(self, request: BootstrapRequest) -> BootstrapReply:
        identity = self.identity()
        if request.cluster != identity.cluster:
            error = f"this is node {identity.node_id} of cluster {identity.cluster!r}, not of {request.cluster!r}"
            return self._reply(error)
        match request:
            case BootstrapQuery():
                return self._reply()
            case BootstrapPrepare():
                return self._prepare(identity, request)
            case BootstrapStart():
                return self._start(identity, request)
            case BootstrapAbort():
                return self._abort(identity, request)

    def _prepare(self, identity: Identity, request: BootstrapPrepare) -> BootstrapReply:
        me = PeerId(identity.node_id, identity.incarnation)
        state = bootstrap_state(identity)
        if not request.membership.is_voter(me):
            return self._reply(f"the list of initial members does not name {me}")
        if state is BootstrapState.STARTED and identity.cluster_id != request.cluster_id:
            return self._reply("belongs to a started cluster")
        if state is BootstrapState.PREPARED and identity.cluster_id != request.cluster_id:
            return self._reply("is prepared for another cluster")
        if waits_to_join(identity):
            return self._reply(f"waits to be added to cluster {identity.cluster_id}")
        if state is BootstrapState.BLANK:
            self._enter(BootstrapState.PREPARED, request.cluster_id, request.membership)
        return self._reply()

    def _start(self, identity: Identity, request: BootstrapStart) -> BootstrapReply:
        state = bootstrap_state(identity)
        if state is BootstrapState.BLANK or identity.cluster_id != request.cluster_id:
            return self._reply(f"is not prepared for cluster id {request.cluster_id[:8]}")
        if state is BootstrapState.PREPARED:
            self._enter(BootstrapState.STARTED, identity.cluster_id, identity.membership)
            self.started()
        return self._reply()

    def _abort(self, identity: Identity, request: BootstrapAbort) -> BootstrapReply:
        state = bootstrap_state(identity)
        if state is BootstrapState.STARTED:
            return self._reply("belongs to a started cluster")
        if state is BootstrapState.PREPARED and identity.cluster_id != request.cluster_id:
            return self._reply("is prepared for another cluster")
        if state is BootstrapState.PREPARED:
            self._enter(BootstrapState.BLANK, "", EMPTY_MEMBERSHIP)
        return self._reply()

    def _enter(self, state: BootstrapState, cluster_id: str, membership: Membership) -> None:
        identity = self.identity()
        self.save(msgspec.structs.replace(identity, bootstrap_state=state, cluster_id=cluster_id, membership=membership))

    def _reply(self, error: str = "") -> BootstrapReply:
        identity = self.identity()
        # Only a node that has prepared knows the first configuration. The stored field shows that, whereas the
        # function `bootstrap_state` also says STARTED for a node that only got its log from a leader.
        has_prepared = identity.bootstrap_state is not BootstrapState.BLANK
        return BootstrapReply(
            node_id=identity.node_id,
            incarnation=identity.incarnation,
            state=bootstrap_state(identity),
            cluster_id=identity.cluster_id,
            membership=identity.membership if has_prepared else None,
            error=error,
            level=LEVEL,
        )


def waits_to_join(identity: Identity) -> bool:
    """Return whether this empty node was created for a cluster that has not added it yet."""
    return bootstrap_state(identity) is BootstrapState.BLANK and identity.cluster_id != ""


# -- the initiator ---------------------------------------------------------------------------------


async def initialise(
    cluster: str,
    me: NodeId,
    members: Mapping[NodeId, NodeAddress],
    ask: Ask,
    data_elsewhere: Callable[[], str] = lambda: "",
) -> None:
    """Form a cluster with these initial members, or complete an earlier attempt with the same members.

    Args:
        data_elsewhere: Describes where this node's data is, if the node has data outside its empty
            directory, or returns "". No new cluster is formed if there is such data.

    Raises:
        InitializeError: The cluster exists already, or a member cannot participate. If a member does
            not prepare, the blank members that did prepare are asked to discard their preparation.
    """
    if me not in members:
        raise NotInMembers(f"node {me} is not among the members {listed(sorted(members))}")
    replies = await _query_members(cluster, me, members, ask)
    blank = {node_id for node_id, reply in replies.items() if reply.state is BootstrapState.BLANK}
    if blank == set(replies):
        where = await in_thread(data_elsewhere)
        if where:
            raise NotAllowed(where, ELSEWHERE_HINT)
        cluster_id, membership = _new_attempt(replies, members)
    else:
        cluster_id, membership = _unfinished_attempt(replies, members)
    await _prepare_all(cluster, cluster_id, membership, blank, ask)
    await _start_all(cluster, cluster_id, me, membership, ask)


async def _query_members(
    cluster: str, me: NodeId, members: Mapping[NodeId, NodeAddress], ask: Ask
) -> dict[NodeId, BootstrapReply]:
    """Return every member's reply to a query.

    Raises:
        InitializeError: A member belongs to a cluster that has started without this node, or a member
            refuses or does not answer.
    """
    outcomes = await _ask_all(members, BootstrapQuery(cluster), ask)
    replies = _replies_among(outcomes)
    if me in replies and (started := started_without(replies[me], replies)):
        raise NotAllowed(f"{names(started)} already in a started cluster")
    if refusals := _refusals(outcomes):
        raise InitializeError("member_unreachable", _reasons_text(refusals), "start the node or correct its raft address")
    return replies


def started_without(own_reply: BootstrapReply, replies: Mapping[NodeId, BootstrapReply]) -> list[NodeId]:
    """Return the members of a started cluster whose first configuration does not name this node.

    `own_reply` is this node's answer to the query. Another incarnation of the node does not count as the node.
    """
    me = PeerId(own_reply.node_id, own_reply.incarnation)
    return sorted(node_id for node_id in _started(replies) if not _has_voter(replies[node_id].membership, me))


def _has_voter(membership: Membership | None, peer: PeerId) -> bool:
    return membership is not None and membership.is_voter(peer)


async def abort(cluster: str, identity: Identity, ask: Ask) -> list[NodeId]:
    """Discard the preparation on all members that prepared together with `identity`.

    A silent member is no error, because a member that is gone for good is the usual reason for an abort.

    Returns:
        The members that did not answer, and so may still be prepared.

    Raises:
        InitializeError: A member has started.
    """
    if bootstrap_state(identity) is BootstrapState.STARTED:
        raise NotAllowed(f"node {identity.node_id} belongs to a started cluster")
    if bootstrap_state(identity) is BootstrapState.BLANK:
        return []
    members = identity.membership.nodes
    replies = _replies_among(await _ask_all(members, BootstrapQuery(cluster), ask))
    started = [node_id for node_id in _started(replies) if replies[node_id].cluster_id == identity.cluster_id]
    if started:
        detail = f"{names(started)} already started in this cluster"
        raise NotAllowed(detail, "to finish forming the cluster, repeat init with the same members")
    confirmations = _replies_among(await _ask_all(members, BootstrapAbort(cluster, identity.cluster_id), ask))
    return sorted(members.keys() - confirmations.keys())


async def identify(cluster: str, cluster_id: str, node_id: NodeId, address: str, ask: Ask, level: int = 0) -> PeerId:
    """Return the incarnation of `node_id` that answers at this raft address, if it may become a
    member.

    Raises:
        InitializeError: No node answers, or the answering node has another id, belongs to another
            cluster, or runs a program below the cluster's `level`.
    """
    try:
        reply = await ask(address, BootstrapQuery(cluster))
    except TransportError as error:
        raise InitializeError(
            "member_unreachable", f"node {node_id}: {error}", "start it, or correct its address"
        ) from error
    if reply.error:
        raise InitializeError("member_unreachable", f"node {node_id}: {reply.error}")
    if reply.node_id != node_id:
        raise InitializeError("member_unreachable", f"node {reply.node_id} answers at {address}, not node {node_id}")
    if too_old := why_too_old(reply.level, level):
        raise InitializeError("member_unreachable", f"node {node_id}: {too_old}")
    if reply.state is BootstrapState.PREPARED:
        raise InitializeError("prepared_for_another", f"node {node_id} is prepared for another cluster", ABORT_HINT)
    if reply.cluster_id not in {"", cluster_id}:
        detail = f"node {node_id} belongs to another cluster named {cluster!r} (id {reply.cluster_id[:8]})"
        raise NotAllowed(detail, "empty its data directory if that cluster is no longer needed")
    return PeerId(node_id, reply.incarnation)


def _new_attempt(replies: Mapping[NodeId, BootstrapReply], members: Mapping[NodeId, NodeAddress]) -> tuple[str, Membership]:
    """Return a new cluster id and the first configuration, for members that are all blank."""
    peers = [PeerId(node_id, reply.incarnation) for node_id, reply in replies.items()]
    level = min(reply.level for reply in replies.values())
    return secrets.token_hex(CLUSTER_ID_BYTES), uniform(peers, dict(members), level)


def _unfinished_attempt(
    replies: Mapping[NodeId, BootstrapReply], members: Mapping[NodeId, NodeAddress]
) -> tuple[str, Membership]:
    """Return the cluster id and the first configuration of the earlier attempt that left some members not blank.

    That attempt can be completed if all those members have the same cluster id, some member has not started
    yet, and its first configuration lists exactly the present members.

    Raises:
        InitializeError: That attempt is finished, or cannot be completed with these members.
    """
    not_blank = {node_id: reply for node_id, reply in replies.items() if reply.state is not BootstrapState.BLANK}
    started = sorted(_started(not_blank))
    # One reply stands for the earlier attempt: that of a started member, if there is one.
    earlier = not_blank[started[0]] if started else next(iter(not_blank.values()))
    is_one_attempt = all(reply.cluster_id == earlier.cluster_id for reply in not_blank.values())
    is_unfinished = len(started) < len(members)
    has_same_members = _lists_exactly(earlier.membership, replies, members)
    if is_one_attempt and is_unfinished and has_same_members:
        assert earlier.membership is not None
        return earlier.cluster_id, earlier.membership
    if started:
        raise NotAllowed(f"{names(started)} already in a started cluster")
    raise InitializeError(
        "prepared_for_another", f"{names(sorted(not_blank))} prepared for a different set of initial members", ABORT_HINT
    )


def _lists_exactly(
    membership: Membership | None, replies: Mapping[NodeId, BootstrapReply], members: Mapping[NodeId, NodeAddress]
) -> bool:
    """Return whether `membership` lists exactly these members with their current incarnations."""
    incarnations = {node_id: reply.incarnation for node_id, reply in replies.items()}
    # `configs` has one map of voters to incarnations, or two in a joint configuration.
    return membership is not None and membership.configs == (incarnations,) and membership.nodes == dict(members)


async def _prepare_all(cluster: str, cluster_id: str, membership: Membership, blank: set[NodeId], ask: Ask) -> None:
    """Prepare all members. If one refuses, undo the preparation of those that were `blank`, and raise."""
    request = BootstrapPrepare(cluster, cluster_id, membership)
    outcomes = await _ask_all(membership.nodes, request, ask)
    refusals = _refusals(outcomes)
    if not refusals:
        return
    newly_prepared = {
        node_id: address for node_id, address in membership.nodes.items() if node_id in blank and node_id not in refusals
    }
    await _ask_all(newly_prepared, BootstrapAbort(cluster, cluster_id), ask)
    if any(isinstance(outcomes[node_id], TransportError) for node_id in refusals):
        raise InitializeError("member_unreachable", _reasons_text(refusals), "fix that, then repeat init")
    raise InitializeError("prepared_for_another", _reasons_text(refusals), ABORT_HINT)


async def _start_all(cluster: str, cluster_id: str, me: NodeId, membership: Membership, ask: Ask) -> None:
    """Start the other members, and then this node if it makes a quorum together with them.

    This node comes last, because an attempt can be repeated only while some member has not started.
    """
    request = BootstrapStart(cluster, cluster_id)
    others = {node_id: address for node_id, address in membership.nodes.items() if node_id != me}
    refusals = _refusals(await _ask_all(others, request, ask))
    quorum = majority(len(membership.nodes))
    others_started = len(others) - len(refusals)
    if others_started + 1 >= quorum:
        refusals |= _refusals(await _ask_all({me: membership.nodes[me]}, request, ask))
    if refusals:
        detail = f"all members are prepared, but some could not be started: {_reasons_text(refusals)}"
        raise InitializeError("member_unreachable", detail, "repeat init with the same members")


async def _ask_all(
    members: Mapping[NodeId, NodeAddress], request: BootstrapRequest, ask: Ask
) -> dict[NodeId, BootstrapReply | TransportError]:
    """Send the request to all members at once. Return each member's outcome: its reply, or why there is none."""

    async def ask_one(node_id: NodeId, address: str) -> BootstrapReply | TransportError:
        try:
            reply = await ask(address, request)
        except TransportError as error:
            return error
        if reply.node_id != node_id:
            return TransportError(f"node {reply.node_id} answers at {address}")
        return reply

    outcomes = await asyncio.gather(*(ask_one(node_id, address.raft) for node_id, address in members.items()))
    return dict(zip(members, outcomes, strict=True))


def _replies_among(outcomes: Mapping[NodeId, BootstrapReply | TransportError]) -> dict[NodeId, BootstrapReply]:
    return {node_id: outcome for node_id, outcome in outcomes.items() if isinstance(outcome, BootstrapReply)}


def _started(replies: Mapping[NodeId, BootstrapReply]) -> list[NodeId]:
    return [node_id for node_id, reply in replies.items() if reply.state is BootstrapState.STARTED]


def _refusals(outcomes: Mapping[NodeId, BootstrapReply | TransportError]) -> dict[NodeId, str]:
    """Return the reason for each node that has refused or has not answered."""
    refusals: dict[NodeId, str] = {}
    for node_id, outcome in outcomes.items():
        reason = str(outcome) if isinstance(outcome, TransportError) else outcome.error
        if reason:
            refusals[node_id] = reason
    return refusals


def _reasons_text(reasons: Mapping[NodeId, str]) -> str:
    return "; ".join(f"node {node_id}: {reason}" for node_id, reason in sorted(reasons.items()))


def names(node_ids: list[NodeId]) -> str:
    """Return the beginning of a sentence about these nodes, such as `node 1 is` or `nodes 1, 2 are`."""
    ids = ", ".join(map(str, node_ids))
    return f"node {ids} is" if len(node_ids) == 1 else f"nodes {ids} are"
