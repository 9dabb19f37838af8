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
    """The receiver of a transport's reports; called on the event loop."""

    def message_received(self, sender: PeerId, message: Message) -> None:
        """A message arrived for this incarnation of this node."""

    def peer_connected(self, peer: PeerId) -> None:
        """The outgoing connection to `peer` is established."""

    def peer_lost(self, peer: PeerId, reason: str) -> None:
        """The outgoing connection broke or failed, or its queue overflowed."""

    def peer_replaced(self, peer: PeerId, seen: Incarnation) -> None:
        """Another incarnation answers at the address of `peer`."""

    def peer_rolled_back(self, peer: PeerId, why: str) -> None:
        """`peer` runs on an older copy of its data directory and stays disconnected. May come
        repeatedly.
        """


class Transport(Protocol):
    """Sends and receives messages.

    One that reports messages only from callbacks of the event loop, never from within a call of an
    engine, may say so with the attribute `delivers_from_loop = True`. This saves a turn of the
    loop.
    """

    async def start(self, events: TransportEvents) -> None:
        """Begin to listen and to report.

        Raises: TransportError: it is not possible to listen on the address.
        """

    def set_peers(self, peers: Mapping[PeerId, NodeAddress]) -> None:
        """Keep connections to exactly these peers, and reconnect when they break."""

    def send(self, target: PeerId, message: Message) -> None:
        """Send a request over the connection to `target`, or an answer over the one on which its
        request came.
        """

    def send_append(self, target: PeerId, request: AppendRequest, entries: Sequence[Entry]) -> None:
        """Send `request` with `entries`, whose records are sent unchanged."""

    def flush(self) -> None:
        """Send queued messages now; otherwise they are sent in the next turn of the event loop."""

    async def close(self) -> None:
        """Stop listening and close all connections."""
