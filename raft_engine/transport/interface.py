"""The interface between the engine and a network.

A transport delivers a message only to the incarnation that it is addressed to. It may lose, delay,
reorder or duplicate messages. It never blocks, and its memory is limited: messages beyond a peer's
queue are dropped and reported.
Source: openraft `network/v2/`.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Protocol

from raft_engine.types.entry import Entry
from raft_engine.types.ids import Incarnation, PeerId
from raft_engine.types.membership import NodeAddress
from raft_engine.types.messages import AppendRequest, Message


class TransportEvents(Protocol):
    """The callbacks through which a `Transport` reports to the engine, on its event loop."""

    def message_received(self, sender: PeerId, message: Message) -> None:
        """Deliver a message that is addressed to this incarnation of this node.

        Args:
            sender: The peer that sent it.
            message: The message.
        """

    def peer_connected(self, peer: PeerId) -> None:
        """Report that the outgoing connection to `peer` is established."""

    def peer_lost(self, peer: PeerId, reason: str) -> None:
        """Report that an outgoing connection failed, or that its queue overflowed.

        Args:
            peer: The peer at the other end of the connection.
            reason: What happened, for people.
        """

    def peer_replaced(self, peer: PeerId, seen: Incarnation) -> None:
        """Report that another incarnation answers at a peer's address.

        Args:
            peer: The expected peer.
            seen: The incarnation that answered.
        """

    def peer_rolled_back(self, peer: PeerId, why: str) -> None:
        """Report that a peer runs on an old copy of its data and stays disconnected.

        Args:
            peer: The peer. It may be reported repeatedly.
            why: The evidence, for people.
        """


class Transport(Protocol):
    """The interface of the network between nodes.

    A transport delivers a message only to the incarnation that it is addressed to. It may lose,
    delay, reorder and duplicate messages, but must never block. If it reports messages only from
    callbacks of the event loop, never from within a call by the engine, it may set the attribute
    `delivers_from_loop = True`, which saves a turn of the loop.
    """

    async def start(self, events: TransportEvents) -> None:
        """Start listening, and report to `events` from now on.

        Raises:
            TransportError: The transport cannot listen on its address.
        """

    def set_peers(self, peers: Mapping[PeerId, NodeAddress]) -> None:
        """Keep connections to exactly these `peers`, and reconnect when they break."""

    def send(self, target: PeerId, message: Message) -> None:
        """Send a message. An answer uses the connection on which its request arrived.

        Args:
            target: The receiver.
            message: The request or the answer.
        """

    def send_append(self, target: PeerId, request: AppendRequest, entries: Sequence[Entry]) -> None:
        """Send log entries.

        Args:
            target: The receiver.
            request: The append request, without its entries.
            entries: The entries, whose records must be sent unchanged.
        """

    def flush(self) -> None:
        """Send queued messages now; otherwise they are sent in the next turn of the event loop."""

    async def close(self) -> None:
        """Stop listening and close all connections."""
