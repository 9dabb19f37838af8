"""Membership changes over HTTP.

The request names a learner by id and addresses. The leader asks the node for its incarnation, so
that a directory wiped since then is not mistaken for the intended directory.
Source: openraft `raft/mod.rs` (`add_learner`, `change_membership`).
"""

from __future__ import annotations

from typing import Final

from raft_engine.management.convert import metrics_of
from raft_engine.management.endpoint import LEADER_ONLY, Call, Routes, acted, check_address
from raft_engine.management.protocol import schema
from raft_engine.management.protocol.access import Role
from raft_engine.management.protocol.problems import ProblemError, malformed
from raft_engine.management.protocol.request_response import Reply, parse_count
from raft_engine.types.hints import Hint, run
from raft_engine.types.ids import NodeId, PeerId
from raft_engine.types.membership import NodeAddress
from raft_engine.types.outcomes import RefusalCode
lazy from raft_engine.api.raft import Raft

_ID_MAX: Final = 2**63 - 1
_CODES_OF_A_CHANGE: Final = (
    "change_in_progress",
    "transfer_in_progress",
    "no_quorum",
    "node_not_found",
    "outcome_unknown",
    *LEADER_ONLY,
)

routes: Final = Routes()


@routes.action(
    "POST /v1/membership/learners",
    Role.ADMIN,
    "Add a learner, which replicates everything and does not vote. Leader only.",
    codes=("member_unreachable", "prepared_for_another", "already_initialized", "incarnation_changed", *_CODES_OF_A_CHANGE),
)
async def add_learner(call: Call, body: schema.LearnerRequest) -> Reply:
    check_address(str(body.id), body.raft, body.management)
    node_id = NodeId(body.id)
    address = call.context.node.tls.secured(NodeAddress(body.raft, body.management))
    raft = _leading(call)
    peer = await call.context.node.member.forming.identify(node_id, body.raft)
    _check_not_a_lost_voter(call, peer)
    outcome = await raft.change_membership(
        add_learners={peer: address}, blocking=body.blocking, wait_s=call.wait_s, expect=call.expect
    )
    requested: dict[str, object] = {"id": body.id, "raft": body.raft, "management": address.management}
    return acted(call, "add_learner", {**requested, "blocking": body.blocking}, outcome)


def _leading(call: Call) -> Raft:
    """Return the engine if this node leads, as only the leader needs to contact the new node.

    Raises:
        ProblemError: This node does not lead.
    """
    raft = call.context.raft()
    leader = metrics_of(call.context.node).leader
    if leader is None:
        raise ProblemError(RefusalCode.NO_LEADER.value, "no leader is known", hint="repeat the request in a moment")
    if leader != call.context.node.node_id:
        raise ProblemError(RefusalCode.NOT_LEADER.value, f"node {leader} leads", leader=leader)
    return raft


def _check_not_a_lost_voter(call: Call, peer: PeerId) -> None:
    """Refuse to add a voter that lost its data, because such a voter has to rejoin instead.

    Raises:
        ProblemError: The node is a voter in another incarnation.
    """
    membership = metrics_of(call.context.node).membership.membership
    incarnations = {voter.incarnation for voter in membership.voters() if voter.node_id == peer.node_id}
    if incarnations and peer.incarnation not in incarnations:
        detail = f"node {peer.node_id} is a voter, but another incarnation of it answers: its data is lost"
        raise ProblemError(
            "incarnation_changed", detail, hint=Hint(run("to admit it again", "raftctl rejoin-node", peer.node_id))
        )


@routes.action(
    "POST /v1/membership/voters",
    Role.ADMIN,
    "Change the voters by joint consensus; every new voter must already be a learner. Leader only.",
    codes=("learner_not_found", "target_lagging", "empty_membership", *_CODES_OF_A_CHANGE),
)
async def change_voters(call: Call, body: schema.VotersRequest) -> Reply:
    if body.voters is None and not body.add and not body.remove:
        raise malformed("nothing to change", "the body needs either the field voters, or add or remove")
    outcome = await call.context.raft().change_membership(
        body.voters,
        add_voters=body.add,
        remove_voters=body.remove,
        retain=body.retain,
        wait_s=call.wait_s,
        expect=call.expect,
    )
    requested: dict[str, object] = {"retain": body.retain}
    if body.voters is not None:
        requested["voters"] = sorted(set(body.voters))
    requested |= {name: sorted(set(ids)) for name, ids in (("add", body.add), ("remove", body.remove)) if ids}
    return acted(call, "change_voters", requested, outcome)


@routes.action(
    "POST /v1/membership/addresses",
    Role.ADMIN,
    "Change the addresses of a voter or a learner. Leader only.",
    codes=_CODES_OF_A_CHANGE,
)
async def set_address(call: Call, body: schema.AddressRequest) -> Reply:
    node_id = NodeId(body.id)
    check_address(str(node_id), body.raft, body.management)
    address = call.context.node.tls.secured(NodeAddress(body.raft, body.management))
    raft = call.context.raft()
    outcome = await raft.change_membership(set_addresses={node_id: address}, wait_s=call.wait_s, expect=call.expect)
    return acted(call, "set_address", {"id": node_id, "raft": body.raft, "management": address.management}, outcome)


@routes.action(
    "POST /v1/membership/finish-upgrade",
    Role.ADMIN,
    "Take the last step of an upgrade, after which no earlier release can be a member. Every member must answer, "
    "and run this release. Leader only.",
    codes=("target_refused", "target_unreachable", *_CODES_OF_A_CHANGE),
)
async def finish_upgrade(call: Call) -> Reply:
    raft = _leading(call)
    outcome = await call.context.node.member.finish_upgrade(raft, call.wait_s, call.expect)
    return acted(call, "finish_upgrade", {}, outcome)


@routes.action(
    "DELETE /v1/membership/{id}",
    Role.ADMIN,
    "Remove a voter or a learner. Leader only.",
    codes=("empty_membership", *_CODES_OF_A_CHANGE),
)
async def remove_member(call: Call) -> Reply:
    # The id is an integer already. It is parsed again only for the check of its range.
    node_id = NodeId(parse_count(b"%d" % call.path["id"], "id", 1, _ID_MAX))
    outcome = await call.context.raft().change_membership(remove_members=[node_id], wait_s=call.wait_s, expect=call.expect)
    return acted(call, "remove_member", {"id": node_id}, outcome)
