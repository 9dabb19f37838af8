"""A network inside one process, for tests, examples and several nodes in one program.

It behaves like the TCP transport: messages may be lost, peers are reported as connected, lost or
replaced, and delivery happens in a later turn of the event loop. Links can be cut in one direction.
A cut loses messages silently, as on a real network, and no node can connect across it.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Iterable, Mapping, Sequence
from itertools import permutations, product

import msgspec

from raft_engine.errors import TransportError
from raft_engine.transport.interface import TransportEvents
from raft_engine.transport.reporting import LogOnce, Reporter
from raft_engine.types.entry import Entry
from raft_engine.types.ids import NodeId, PeerId
from raft_engine.types.membership import NodeAddress
from raft_engine.types.messages import RESPONSES, AppendRequest, Message


class LocalNetwork:
    """A network inside one process, with links that tests can cut.

    Attributes:
        drop: An optional function of sender, receiver and message. If it returns true, the message
            is lost.
    """

    def __init__(self) -> None:
        self.drop: Callable[[PeerId, PeerId, Message], bool] | None = None
        self._listening: dict[str, LocalTransport] = {}
        self._cuts: set[tuple[NodeId, NodeId]] = set()

    def cut(self, sender: NodeId, receiver: NodeId) -> None:
        """Lose every message on one link. The opposite direction stays open.

        Args:
            sender: The node whose messages are lost.
            receiver: The node that does not get them.
        """
        self._cuts.add((sender, receiver))

    def partition(self, *groups: Iterable[NodeId]) -> None:
        """Cut both directions between all `groups` of nodes."""
        sides = [set(group) for group in groups]
        for senders, receivers in permutations(sides, 2):
            self._cuts.update(product(senders, receivers))

    def heal(self, sender: NodeId | None = None, receiver: NodeId | None = None) -> None:
        """Restore cut links; without arguments, all of them.

        Args:
            sender: Restore only links from this node.
            receiver: Restore only links to this node.
        """
        self._cuts -= {
            (source, target) for source, target in self._cuts if sender in {None, source} and receiver in {None, target}
        }
        self.redial()

    def is_cut(self, sender: NodeId, receiver: NodeId) -> bool:
        return (sender, receiver) in self._cuts

    def add(self, address: str, transport: LocalTransport) -> None:
        if address in self._listening:
            raise TransportError(f"cannot listen for peers on {address}: the address is in use")
        self._listening[address] = transport
        self.redial()

    def remove(self, address: str, transport: LocalTransport) -> None:
        if self._listening.get(address) is transport:
            del self._listening[address]
            self.redial()

    def at(self, address: str) -> LocalTransport | None:
        return self._listening.get(address)

    def find(self, peer: PeerId) -> LocalTransport | None:
        return next((transport for transport in self._listening.values() if transport.me == peer), None)

    def redial(self) -> None:
        """Let every node notice changes of the others' reachability."""
        for transport in list(self._listening.values()):
            transport.redial()


class LocalTransport:
    """A `Transport` on a `LocalNetwork`.

    Args:
        network: The network to join.
        me: The id and incarnation of this node.
        listen: This node's address, as in `NodeAddress.raft`; any unique string.
    """

    def __init__(self, network: LocalNetwork, me: PeerId, listen: str) -> None:
        self.me = me
        self.dropped_count = 0
        self._network = network
        self._listen = listen
        self._reporter: Reporter | None = None
        self._peers: dict[PeerId, str] = {}
        self._reached: dict[PeerId, LocalTransport | None] = {}
        """For each peer, the transport that was last found at its address, or None if there was none. A peer
        is missing until its first report.
        """

    async def start(self, events: TransportEvents) -> None:
        """Begin to listen and to report.

        Raises:
            TransportError: The address is taken.
        """
        self._reporter = Reporter(events, LogOnce())
        self._network.add(self._listen, self)

    def set_peers(self, peers: Mapping[PeerId, NodeAddress]) -> None:
        """Keep connections to exactly these peers."""
        self._peers = {peer: address.raft for peer, address in peers.items() if peer != self.me}
        self._reached = {peer: there for peer, there in self._reached.items() if peer in self._peers}
        self.redial()

    def redial(self) -> None:
        """Report every peer whose reachability has changed since the last call."""
        for peer, address in self._peers.items():
            there = self._reachable_at(peer, address)
            has_changed = peer not in self._reached or self._reached[peer] is not there
            if has_changed:
                self._reached[peer] = there
                self._report_reached(peer, address, there)

    def _reachable_at(self, peer: PeerId, address: str) -> LocalTransport | None:
        """Return the transport that this node reaches at a peer's address, or None."""
        there = self._network.at(address)
        if there is None:
            return None
        is_new_connection = there is not self._reached.get(peer)
        if is_new_connection and self._is_cut_off(peer):  # a cut does not end an existing connection
            return None
        return there

    def _is_cut_off(self, peer: PeerId) -> bool:
        return self._network.is_cut(self.me.node_id, peer.node_id) or self._network.is_cut(peer.node_id, self.me.node_id)

    def _report_reached(self, peer: PeerId, address: str, there: LocalTransport | None) -> None:
        assert self._reporter is not None, "start comes before set_peers"
        call_soon = asyncio.get_running_loop().call_soon
        if there is None:
            call_soon(self._reporter.peer_lost, peer, f"{address} cannot be reached: no node listens there")
        elif there.me.node_id != peer.node_id:
            call_soon(self._reporter.peer_lost, peer, f"wrong peer at {address}: it is node {there.me.node_id}")
        elif there.me != peer:
            call_soon(self._reporter.peer_replaced, peer, there.me.incarnation)
        else:
            call_soon(self._reporter.peer_connected, peer)

    def send(self, target: PeerId, message: Message) -> None:
        """Send a request to a connected peer, or an answer to any running peer."""
        there = self._network.find(target) if isinstance(message, RESPONSES) else self._reached.get(target)
        if there is None or there.me != target or self._is_lost(target, message):
            self.dropped_count += 1
            return
        asyncio.get_running_loop().call_soon(there.deliver, self.me, message)

    def _is_lost(self, target: PeerId, message: Message) -> bool:
        network = self._network
        if network.is_cut(self.me.node_id, target.node_id):
            return True
        return network.drop is not None and network.drop(self.me, target, message)

    def send_append(self, target: PeerId, request: AppendRequest, entries: Sequence[Entry]) -> None:
        """Send `request` with `entries`."""
        self.send(target, msgspec.structs.replace(request, entries=tuple(entries)))

    def flush(self) -> None:
        """Do nothing: this transport has no queue."""

    def deliver(self, sender: PeerId, message: Message) -> None:
        if self._reporter:
            self._reporter.message_received(sender, message)

    async def close(self) -> None:
        """Stop listening and close all connections; nothing is reported any more."""
        if self._reporter:
            self._reporter.events = None
        self._peers = {}
        self._reached = {}
        self._network.remove(self._listen, self)
