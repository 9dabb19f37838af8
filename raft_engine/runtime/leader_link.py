"""Notices when a follower cannot connect to the leader that it hears.

Heartbeats arrive over the leader's connection, but reads and forwarded writes need a connection that the follower
opens. Only failed attempts to connect count. A slow link keeps its connection, however late the answers come.
"""

from __future__ import annotations

from typing import NamedTuple

from raft_engine.types.ids import Millis, NodeId, PeerId, Term


class Outage(NamedTuple):
    """An unbroken series of failures to connect to the `leader` of `term`. `reason` is that of the last failure."""

    term: Term
    leader: NodeId
    first_failure_at: Millis
    last_failure_at: Millis
    reason: str

    @property
    def lasted_ms(self) -> Millis:
        return self.last_failure_at - self.first_failure_at


class LeaderLink:
    """Follows the transport's reports. The arguments `term` and `leader` are what this node knows at the time."""

    def __init__(self) -> None:
        self._connected: set[PeerId] = set()
        self._outage: Outage | None = None

    def connected(self, peer: PeerId) -> None:
        self._connected.add(peer)
        if self._outage is not None and self._outage.leader == peer.node_id:
            self._outage = None

    def lost(self, peer: PeerId, reason: str, term: Term, leader: NodeId | None, now: Millis) -> None:
        """Note a broken connection, or a failed attempt to connect."""
        self._connected.discard(peer)
        ongoing = self.outage(term, leader)
        if ongoing is None:
            self._outage = None  # a leader that is heard again after a silence gets the full time again
        if peer.node_id != leader:
            return
        if any(other.node_id == leader for other in self._connected):  # `peer` is an earlier incarnation of the leader
            return
        self._outage = Outage(term, peer.node_id, now if ongoing is None else ongoing.first_failure_at, now, reason)

    def outage(self, term: Term, leader: NodeId | None) -> Outage | None:
        """Return the failures to connect to this leader. Those from before its election do not count."""
        outage = self._outage
        if outage is None or (outage.term, outage.leader) != (term, leader):
            return None
        return outage
