"""One request to a node on a connection of its own: a bootstrap request, or a query of its
identity.
"""

from __future__ import annotations

import asyncio
import functools
import math

from raft_engine.common.system.tasks import settle
from raft_engine.errors import TransportError
from raft_engine.transport.codec import WIRE_VERSION
from raft_engine.transport.connecting import connect, locate
from raft_engine.transport.connection import Connection
from raft_engine.transport.credentials import NodeTls
from raft_engine.transport.handshake import (
    HELLO_BYTES_MAX,
    Answer,
    BootstrapHello,
    Identity,
    Refused,
    Reply,
    Welcome,
    decode_reply,
    encode_handshake,
)
from raft_engine.types.bootstrap import BootstrapReply, BootstrapRequest
from raft_engine.types.ids import UNKNOWN_INCARNATION, NodeId, PeerId


class NoAnswerError(TransportError):
    """The connection was not made, or nothing arrived on it in time."""


async def bootstrap_call(
    address: str,
    cluster: str,
    request: BootstrapRequest,
    timeout_s: float,
    tls: NodeTls | None = None,
    *,
    is_last_try: bool = False,
) -> BootstrapReply:
    """Return the answer of the node at the raft address `address`.

    Args:
        is_last_try: Whether the caller draws a conclusion from a missing answer, instead of asking again. The call then
            waits for a slow look-up to end.

    Raises:
        TransportError: No node answers in time, the node refuses, or its certificate belongs to
            another node.
    """
    handshake = encode_handshake(BootstrapHello(WIRE_VERSION, cluster, request))
    reply = await ask_once(address, handshake, timeout_s, tls or NodeTls(), lookup_s=math.inf if is_last_try else None)
    if isinstance(reply, Answer):
        return reply.reply
    raise _unexpected(address, reply)


async def identify_peer(address: str, identity: Identity, node_id: NodeId, timeout_s: float) -> Welcome:
    """Return the handshake of the process at a member's raft address.

    Raises:
        TransportError: No process answers in time, or it refuses.
    """
    reply = await introduce(address, identity, node_id, timeout_s)
    if isinstance(reply, Welcome):
        return reply
    raise _unexpected(address, reply)


async def introduce(address: str, identity: Identity, node_id: NodeId, timeout_s: float) -> Reply:
    """Send this node's identity to a member's raft address, and return the reply.

    The request names an incarnation that does not exist, so the receiver reports its own
    incarnation and closes the connection.

    Raises:
        TransportError: No process answers in time.
    """
    handshake = encode_handshake(identity.hello(PeerId(node_id, UNKNOWN_INCARNATION)))
    return await ask_once(address, handshake, timeout_s, identity.tls, node_id)


def _unexpected(address: str, reply: Reply) -> TransportError:
    if isinstance(reply, Refused):
        return TransportError(f"{address} refused: {reply.reason}")
    return TransportError(f"{address} answered with an unexpected handshake message")


async def ask_once(
    address: str,
    handshake: bytes,
    timeout_s: float,
    tls: NodeTls,
    node_id: NodeId | None = None,
    reply_bytes_max: int = HELLO_BYTES_MAX,
    *,
    lookup_s: float | None = None,
) -> Reply:
    """Send a handshake on a separate connection, and return the reply.

    Args:
        node_id: The node that the certificate must name, if that is known.
        lookup_s: How long to wait for the first look-up of the name, before `timeout_s` begins. The default is
            `timeout_s`.

    Raises:
        TransportError: The node cannot be reached, closes the connection, or does not answer in time.
    """
    loop = asyncio.get_running_loop()
    answered: asyncio.Future[Reply] = loop.create_future()
    lost: asyncio.Future[None] = loop.create_future()

    def on_frame(frame: bytes) -> None:
        settle(answered, decode_reply(frame))

    def on_lost(reason: str) -> None:
        if not answered.done():
            answered.set_exception(TransportError(f"{address} did not answer: {reason}"))
            answered.exception()  # the caller may have given up: asyncio would log it as never retrieved
        settle(lost, None)

    make = functools.partial(Connection, on_frame, on_lost, frame_bytes_max=reply_bytes_max, queue_bytes_max=HELLO_BYTES_MAX)
    try:
        target = await locate(address, timeout_s, lookup_s)
        async with asyncio.timeout(timeout_s):
            connection = await connect(make, target, tls, node_id)
            try:
                connection.send(handshake)
                reply = await answered
            finally:
                connection.abort("done")
                await lost
    except TimeoutError as error:
        raise NoAnswerError(f"{address} did not answer within {timeout_s:g} s") from error
    except OSError as error:
        raise NoAnswerError(f"{address} cannot be reached: {error.strerror or error}") from error
    if node_id is not None:
        tls.note_answer(node_id, is_decommissioned=isinstance(reply, Refused) and reply.is_decommissioned)
    if isinstance(reply, Answer) and (why := tls.why_no_peer(connection.certificate, reply.reply.node_id)):
        raise TransportError(f"{address} answers as node {reply.reply.node_id}, but {why}")
    return reply
