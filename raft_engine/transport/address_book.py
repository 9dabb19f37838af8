"""Looks up where a member listens. Every call to a member's raft port gets its address here."""

from __future__ import annotations

from collections.abc import Mapping

from raft_engine.types.ids import NodeId
from raft_engine.types.membership import NodeAddress


class AddressBook:
    """The addresses that override a node's stored ones.

    Attributes:
        moved: The addresses from `raft-engine set-address`, until the cluster's configuration has them.
    """

    def __init__(self) -> None:
        self.moved: Mapping[NodeId, NodeAddress] = {}

    def raft_address(self, node_id: NodeId, stored: str) -> str:
        """Return the raft address of a member, for which a configuration or an earlier contact has `stored`."""
        moved = self.moved.get(node_id)
        return stored if moved is None else moved.raft
