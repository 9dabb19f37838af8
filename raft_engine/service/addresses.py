"""Compares the addresses passed to `open_raft` with the addresses in the cluster's membership.

The addresses of `open_raft` are used only to form the cluster.
"""

from __future__ import annotations

import contextlib
from collections.abc import Mapping

import msgspec

from raft_engine.api.raft import Raft
from raft_engine.errors import RaftError
from raft_engine.types.hints import Hint, run
from raft_engine.types.ids import NodeId, Term
from raft_engine.types.membership import NodeAddress
from raft_engine.types.metrics import Alarm, RaftMetrics


def differing_addresses(metrics: RaftMetrics, given: Mapping[NodeId, NodeAddress]) -> list[Alarm]:
    """Return an alarm for each member whose raft address in the membership differs from the address
    passed to `open_raft`.
    """
    alarms = []
    for node_id, in_cluster in sorted(metrics.membership.membership.nodes.items()):
        if (raft := given.get(node_id, in_cluster).raft) != in_cluster.raft:
            detail = f"open_raft() was given {raft} for node {node_id}, but the cluster keeps using its stored address {in_cluster.raft}"
            hint = Hint(run("if the node has moved", "raftctl member set-address", f"{node_id}={raft},URL"))
            alarms.append(Alarm("address_differs", detail, hint, node_id))
    return alarms


async def add_management_addresses(raft: Raft, given: Mapping[NodeId, NodeAddress], _term: Term) -> None:
    """On the leader, add missing management addresses to the membership.

    The cluster may have been formed before the application had management endpoints.
    """
    nodes = raft.metrics().membership.membership.nodes
    missing: dict[int, NodeAddress] = {}
    for node_id, in_cluster in nodes.items():
        management = given.get(node_id, in_cluster).management
        if management and not in_cluster.management:
            missing[node_id] = msgspec.structs.replace(in_cluster, management=management)
    if missing:
        with contextlib.suppress(RaftError):  # the next leader tries again
            await raft.change_membership(set_addresses=missing)
