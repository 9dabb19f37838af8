"""Asks another member for its status over its raft address, so that no client's token travels
between nodes.

The status is the JSON that the member's management endpoint sends.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from typing import Final

from raft_engine.errors import TransportError
from raft_engine.transport.bootstrap import ask_once
from raft_engine.transport.credentials import NodeTls
from raft_engine.transport.handshake import Refused, StatusHello, StatusReply, encode_handshake
from raft_engine.types.ids import NodeId

STATUS_BYTES_MAX: Final = 1024 * 1024
StatusSource = Callable[[int | None], Awaitable[bytes]]
"""A function that returns the status of this node as JSON or, given an index, the node's digest at
that entry.
"""


class StatusRefusedError(TransportError):
    """A process has answered at the member's address, but not with a status."""


async def member_status(
    address: str, hello: StatusHello, timeout_s: float, tls: NodeTls | None = None, node_id: NodeId | None = None
) -> bytes:
    """Return the status of the member at a raft address. With TLS, its certificate must name
    `node_id`.

    Raises:
        TransportError: The member does not answer in time, or refuses.
    """
    reply = await ask_once(address, encode_handshake(hello), timeout_s, tls or NodeTls(), node_id, STATUS_BYTES_MAX)
    if isinstance(reply, StatusReply):
        return bytes(reply.status)
    reason = reply.reason if isinstance(reply, Refused) else "an unexpected handshake message"
    raise StatusRefusedError(f"{address} refused: {reason}")
