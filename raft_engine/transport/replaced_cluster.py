"""Detects nodes of a cluster that was replaced by another cluster.

After the loss of a majority, a new cluster is made from the log of a surviving node. A node of the
old cluster may be started again later. The members of the new cluster refuse that node and send the
new cluster's id, so the node stops participating.

A node of the old cluster that has never stopped shows that the majority was not lost. Such a node
keeps running. Both sides raise an alarm, because only an operator can decide which writes are
valid.

The content of an incoming handshake could be false, so a node stops only because of an answer from
a member's own address.

Described in docs/disaster.md.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass

from raft_engine.transport.handshake import PeerHello, Refused, Welcome
from raft_engine.types.ids import PeerId
from raft_engine.types.replaced import Replaced


@dataclass(eq=False, repr=False)
class Succession:
    """The replaced clusters that this node knows, and the cluster that has replaced this node's
    cluster.

    Attributes:
        replaces: Returns the clusters that this cluster has replaced.
        learned: Called with another member's cluster id and the replaced clusters that the member
            knows.
        superseded: Called with the id of the cluster that has replaced this node's cluster, and the
            reason why the node must stop.
    """

    cluster_id: Callable[[], str] = lambda: ""
    replaces: Callable[[], Replaced] = lambda: ()
    learned: Callable[[str, Replaced], None] = lambda _cluster_id, _replaced: None
    superseded: Callable[[str, str], None] = lambda _cluster_id, _why: None

    def __post_init__(self) -> None:
        self.rivals: dict[PeerId, str] = {}
        """Running nodes of the other cluster, with a description of the conflict."""

    def refusal(self, peer: PeerId, hello: PeerHello, me: PeerId) -> Refused | None:
        """Return the refusal for a node of a replaced cluster, or None for any other node. A node
        that never stopped is recorded in `rivals`.
        """
        replaced = next((cluster for cluster in self.replaces() if cluster.cluster_id == hello.cluster_id), None)
        if replaced is None:
            return None
        cluster_id = self.cluster_id()
        if replaced.is_still_running(peer, hello.boots):
            self.rivals[peer] = (
                f"node {peer.node_id} of cluster {hello.cluster_id} never stopped, but cluster {cluster_id} took its place, so both run"
            )
            return Refused(f"{me} accepts no messages from {peer}: {self.rivals[peer]}", is_rival=True)
        reason = f"cluster {hello.cluster_id} was given up, and cluster {cluster_id} took its place"
        return Refused(f"{me} accepts no messages from {peer}: {reason}", superseded_by=cluster_id)

    def refused(self, peer: PeerId, reply: Refused) -> None:
        """Handle a refusal by a node at a member's address."""
        if reply.is_rival:
            self.rivals[peer] = reply.reason
        elif reply.superseded_by:
            why = f"cluster {self.cluster_id()} was given up, and cluster {reply.superseded_by} took its place"
            self.superseded(reply.superseded_by, f"{why}, as node {peer.node_id} reports")

    def accepted(self, other: PeerHello | Welcome) -> None:
        """Learn the replaced clusters that another member of this cluster has named in its handshake."""
        if other.cluster_id and other.replaces:
            self.learned(other.cluster_id, other.replaces)
