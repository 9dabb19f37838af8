"""Forwards writes to the leader, over a separate connection to its raft address.

    frame    u32 length of the whole frame, u32 CRC-32 of the rest, the message as a msgpack array

A connection that begins with a `ForwardHello` has `ForwardedWrite` in one direction and
`ForwardedReply` in the other, in any order.

A node of an earlier version closes the connection after the handshake. The writer then gets the
answer that nothing was done.
"""

from __future__ import annotations

import asyncio
import struct
import zlib
from collections.abc import Callable
from functools import partial
from typing import Final, TypeVar

import msgspec

from raft_engine.common.tasks import settle
from raft_engine.errors import TransportError
from raft_engine.transport.codec import FRAME_BYTES_MAX, WIRE_VERSION
from raft_engine.transport.connecting import connect
from raft_engine.transport.connection import Connection
from raft_engine.transport.credentials import NodeTls
from raft_engine.transport.handshake import HELLO_BYTES_MAX, ForwardHello, Refused, Welcome, decode_reply, encode_handshake
from raft_engine.types.ids import NodeId
from raft_engine.types.log_id import LogId
from raft_engine.types.outcomes import Refusal, RefusalCode, WriteOutcome
from raft_engine.types.unreadable import UNREADABLE

T = TypeVar("T")

CONNECT_TIMEOUT_S: Final = 2.0
_HEAD: Final = struct.Struct("<II")
_encoder: Final = msgspec.msgpack.Encoder()


class ForwardedWrite(msgspec.Struct, frozen=True, array_like=True):
    """A write that is passed to the leader, identified by its `number` on this connection."""

    number: int
    data: bytes


class ForwardedReply(msgspec.Struct, frozen=True, array_like=True):
    """The answer to a forwarded write, with the `log_id` of the entry that the leader applied.

    Without a `log_id`, the write was not applied or its outcome is unknown. `code` and `detail` say
    why.
    """

    number: int
    log_id: LogId | None
    code: RefusalCode | None = None
    detail: str = ""
    leader: NodeId | None = None


_write_decoder: Final = msgspec.msgpack.Decoder(ForwardedWrite)
_reply_decoder: Final = msgspec.msgpack.Decoder(ForwardedReply)

Submit = Callable[[bytes, Callable[[WriteOutcome | Refusal], None]], None]
"""A function that writes data. The outcome may come at once or later."""


def encode_frame(message: ForwardedWrite | ForwardedReply) -> bytes:
    body = _encoder.encode(message)
    return _HEAD.pack(_HEAD.size + len(body), zlib.crc32(body)) + body


def decode_write(frame: bytes) -> ForwardedWrite:
    """Decode a forwarded write.

    Raises:
        TransportError: The frame is damaged, or has another format.
    """
    return _decode(_write_decoder, frame)


def decode_forwarded_reply(frame: bytes) -> ForwardedReply:
    """Decode the reply to a forwarded write.

    Raises:
        TransportError: The frame is damaged, or has another format.
    """
    return _decode(_reply_decoder, frame)


def _decode(decoder: msgspec.msgpack.Decoder[T], frame: bytes) -> T:
    body = frame[_HEAD.size :]
    if len(frame) < _HEAD.size or zlib.crc32(body) != _HEAD.unpack_from(frame)[1]:
        raise TransportError("a forwarded write was damaged on the way")
    try:
        return decoder.decode(body)
    except UNREADABLE as error:
        raise TransportError(f"a forwarded write cannot be decoded: {error}") from error


def serve_writes(connection: Connection, submit: Submit) -> None:
    """Carry out the writes that arrive on a connection after its handshake."""

    def on_frame(frame: bytes) -> None:
        write = decode_write(frame)

        def done(outcome: WriteOutcome | Refusal) -> None:
            if isinstance(outcome, Refusal):
                reply = ForwardedReply(write.number, None, outcome.code, outcome.detail, outcome.leader)
            else:
                reply = ForwardedReply(write.number, outcome.log_id)
            connection.send(encode_frame(reply))

        submit(write.data, done)

    connection.frames_from_now_on(on_frame, FRAME_BYTES_MAX)


class ForwardingConnection:
    """A connection to the presumed leader. Call `open`, then `write` any number of times."""

    def __init__(self, address: str, tls: NodeTls | None = None) -> None:
        self.address = address
        self._tls = tls or NodeTls()
        self._made_with = self._tls.loaded
        self._connection: Connection | None = None
        self._established: asyncio.Future[None] = asyncio.get_running_loop().create_future()
        self._waiting: dict[int, asyncio.Future[ForwardedReply]] = {}
        self._last = 0
        self._closes_when_answered = False

    @property
    def is_open(self) -> bool:
        return self._connection is not None and self._connection.is_open

    @property
    def is_up_to_date(self) -> bool:
        """Whether the connection was made with the present TLS settings."""
        return self._made_with is self._tls.loaded

    async def open(self, cluster: str, cluster_id: str) -> None:
        """Connect.

        Raises:
            TransportError: The node does not answer or does not accept writes.
        """
        make = partial(
            Connection, self._on_handshake, self._on_lost, frame_bytes_max=HELLO_BYTES_MAX, queue_bytes_max=FRAME_BYTES_MAX
        )
        try:
            async with asyncio.timeout(CONNECT_TIMEOUT_S):
                self._connection = await connect(make, self.address, self._tls)
                self._connection.send(encode_handshake(ForwardHello(WIRE_VERSION, cluster, cluster_id)))
                await self._established
        except TimeoutError as error:
            self.close()
            raise TransportError(f"{self.address} did not answer within {CONNECT_TIMEOUT_S:g} s") from error
        except OSError as error:
            raise TransportError(f"{self.address} cannot be reached: {error.strerror or error}") from error

    def close(self) -> None:
        if self._connection is not None:
            self._connection.abort("done")

    def retire(self) -> None:
        """Close the connection after the answers to the writes that were sent."""
        self._closes_when_answered = True
        if not self._waiting:
            self.close()

    async def write(self, data: bytes) -> ForwardedReply:
        """Write `data`. Return the reply. Its code is OUTCOME_UNKNOWN if the connection failed
        meanwhile.
        """
        assert self._connection is not None, "open comes first"
        self._last += 1
        number = self._last
        reply: asyncio.Future[ForwardedReply] = asyncio.get_running_loop().create_future()
        self._waiting[number] = reply
        try:
            if not self._connection.send(encode_frame(ForwardedWrite(number, data))):
                return ForwardedReply(number, None, RefusalCode.NO_LEADER, f"the connection to {self.address} is closed")
            return await reply
        finally:
            self._waiting.pop(number, None)
            if self._closes_when_answered and not self._waiting:
                self.close()

    def _on_handshake(self, frame: bytes) -> None:
        reply = decode_reply(frame)
        if isinstance(reply, Welcome):
            assert self._connection is not None, "a reply comes over a connection"
            if why := self._tls.why_no_peer(self._connection.certificate, reply.node_id):
                raise TransportError(f"{self.address} answers as node {reply.node_id}, but {why}")
            self._connection.frames_from_now_on(self._on_reply, FRAME_BYTES_MAX)
            settle(self._established, None)
            return
        reason = reply.reason if isinstance(reply, Refused) else "an unexpected handshake message"
        raise TransportError(f"{self.address} does not accept forwarded writes: {reason}")

    def _on_reply(self, frame: bytes) -> None:
        reply = decode_forwarded_reply(frame)
        if (waiting := self._waiting.get(reply.number)) is not None:
            settle(waiting, reply)

    def _on_lost(self, reason: str) -> None:
        if not self._established.done():
            self._established.set_exception(TransportError(f"{self.address} does not accept forwarded writes: {reason}"))
        detail = f"the connection to {self.address} broke: {reason}; the write may or may not be committed"
        for number, waiting in self._waiting.items():
            settle(waiting, ForwardedReply(number, None, RefusalCode.OUTCOME_UNKNOWN, detail))
