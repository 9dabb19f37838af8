"""Forwards writes to the leader, over a separate connection to its raft address.

    frame    u32 length of the whole frame, u32 CRC-32 of the rest, the message as a msgpack array

A connection that begins with a `ForwardHello` carries `ForwardedWrite` messages in one direction and
`ForwardedReply` messages in the other. The replies may come in another order than the writes.

A node that does not take forwarded writes refuses the handshake. A stopped engine closes the connection.
Either way, no write has been sent.
"""

from __future__ import annotations

import asyncio
import struct
import zlib
from collections.abc import Callable
from functools import partial
from typing import Final, NamedTuple

import msgspec

from raft_engine.common.system.tasks import settle
from raft_engine.errors import TransportError
from raft_engine.transport.codec import FRAME_BYTES_MAX, WIRE_VERSION
from raft_engine.transport.connecting import connect, locate
from raft_engine.transport.connection import Connection
from raft_engine.transport.credentials import NodeTls
from raft_engine.transport.handshake import HELLO_BYTES_MAX, ForwardHello, Refused, Welcome, decode_reply, encode_handshake
from raft_engine.types.ids import NodeId
from raft_engine.types.log_id import LogId
from raft_engine.types.outcomes import Refusal, RefusalCode, WriteOutcome
from raft_engine.types.unreadable import UNREADABLE

CONNECT_TIMEOUT_S: Final = 2.0
REFUSAL_S = 1.0
"""For how long after a refused handshake writes fail without a new attempt. Otherwise each write
would open a connection.
"""
_HEAD: Final = struct.Struct("<II")
_encoder: Final = msgspec.msgpack.Encoder()


class ForwardingRefusedError(TransportError):
    """The other node runs, but does not take forwarded writes."""


class EncodedResult(NamedTuple):
    """A state machine's result that is sent back to the node that forwarded the write."""

    data: bytes


class ForwardedWrite(msgspec.Struct, frozen=True, array_like=True):
    """A write that is passed to the leader, identified by its `number` on this connection."""

    number: int
    data: bytes


class ForwardedReply(msgspec.Struct, frozen=True, array_like=True):
    """The answer to a forwarded write, with the `log_id` of the entry that the leader applied.

    Without a `log_id`, the write was not applied or its outcome is unknown. `code` and `detail` say
    why. Only the key-value store sends a `result`. The results of an application may be any
    objects, so the forwarding node takes them from its own state machine.
    """

    number: int
    log_id: LogId | None
    code: RefusalCode | None = None
    detail: str = ""
    leader: NodeId | None = None
    result: bytes = b""


NO_SPACE_RESULT: Final = b"no_space"
"""The `result` of a refusal for lack of space, by which alone a node of 0.9.0 knows that refusal.

As a leader, that release sends it with the code `overloaded`. As a forwarding node, it would take the code `no_space`
without this result for an unknown outcome.
"""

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


def _decode[T](decoder: msgspec.msgpack.Decoder[T], frame: bytes) -> T:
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
                if outcome.code is RefusalCode.NO_SPACE:
                    reply = msgspec.structs.replace(reply, result=NO_SPACE_RESULT)
            elif isinstance(outcome.result, EncodedResult):
                reply = ForwardedReply(write.number, outcome.log_id, result=outcome.result.data)
            else:
                reply = ForwardedReply(write.number, outcome.log_id)
            connection.send(encode_frame(reply))

        submit(write.data, done)

    connection.frames_from_now_on(on_frame, FRAME_BYTES_MAX)


class ForwardingConnection:
    """A connection to the presumed leader. Call `open`, then `write` any number of times.

    Connecting can end in several places: at the reply to the handshake, at a timeout, or when the connection
    is lost or closed. Each of them calls `settle` on `_opening_outcome`, and only the first call counts.
    """

    def __init__(self, address: str, tls: NodeTls | None = None) -> None:
        self.address = address
        self._tls = tls or NodeTls()
        self._tls_at_creation = self._tls.loaded
        self._loop = asyncio.get_running_loop()
        self._connection: Connection | None = None
        self._opening_task: asyncio.Task[None] | None = None
        self._opening_outcome: asyncio.Future[TransportError | None] = self._loop.create_future()
        """Gets None when the handshake has succeeded, or else the error. The error is a result and
        not an exception, so that each of several callers can raise its own copy.
        """
        self._refused_until = 0.0
        self._waiting: dict[int, asyncio.Future[ForwardedReply]] = {}
        """The writes that were sent and wait for their replies, by number."""
        self._waiting_bytes = 0
        self._last_number = 0
        self._closes_when_answered = False
        self._retirement_timer: asyncio.TimerHandle | None = None
        """The timer that limits how long a retired connection waits for its answers."""

    @property
    def is_open(self) -> bool:
        return self._connection is not None and self._connection.is_open

    @property
    def is_reusable(self) -> bool:
        """Whether a new connection to the same address would do no better than this one."""
        has_tls_changed = self._tls_at_creation is not self._tls.loaded
        if has_tls_changed:
            return False
        if self.is_open or not self._opening_outcome.done():
            return True
        return self._loop.time() < self._refused_until  # a new connection would be refused too

    @property
    def is_awaited(self) -> bool:
        """Whether a write waits for the handshake or for its reply."""
        return bool(self._waiting) or not self._opening_outcome.done()

    async def open(self, cluster: str, cluster_id: str) -> None:
        """Connect. All callers share one attempt and its result.

        Raises:
            ForwardingRefusedError: The node does not accept writes.
            TransportError: The node does not answer.
        """
        if not self._opening_outcome.done():
            if self._opening_task is None:
                self._opening_task = self._loop.create_task(self._connect(cluster, cluster_id), name="raft-forward")
            await asyncio.shield(self._opening_outcome)
        if (error := self._opening_outcome.result()) is not None:
            raise type(error)(*error.args)

    async def _connect(self, cluster: str, cluster_id: str) -> None:
        make = partial(
            Connection, self._on_handshake, self._on_lost, frame_bytes_max=HELLO_BYTES_MAX, queue_bytes_max=FRAME_BYTES_MAX
        )
        try:
            target = await locate(self.address, CONNECT_TIMEOUT_S)
            async with asyncio.timeout(CONNECT_TIMEOUT_S):
                self._connection = await connect(make, target, self._tls)
                self._connection.send(encode_handshake(ForwardHello(WIRE_VERSION, cluster, cluster_id)))
                await asyncio.shield(self._opening_outcome)  # `_on_handshake` gets the reply
        except TimeoutError:
            self._abort(f"it did not answer within {CONNECT_TIMEOUT_S:g} s")
        except OSError as error:
            self._abort(str(error.strerror or error))
        except TransportError as error:
            settle(self._opening_outcome, error.with_traceback(None))
        finally:
            # Callers must not wait forever after an unexpected error or a cancellation.
            settle(self._opening_outcome, TransportError(f"connecting to {self.address} has failed"))

    def close(self) -> None:
        """Close the connection at once. Writes that were sent have an unknown outcome."""
        self._abort("this node has closed the connection")

    def retire(self, within_s: float | None = None) -> None:
        """Close the connection after the answers to the writes that were sent, or after `within_s` at the latest."""
        self._closes_when_answered = True
        if not self._waiting:
            self.close()
        elif within_s is not None:
            self._retirement_timer = self._loop.call_later(within_s, self._abort, "that node has not answered in time")

    def _abort(self, reason: str) -> None:
        settle(self._opening_outcome, TransportError(f"{self.address} cannot be reached: {reason}"))
        for pending in (self._opening_task, self._retirement_timer):
            if pending is not None:
                pending.cancel()
        if self._connection is not None:
            self._connection.abort(reason)

    async def write(self, data: bytes) -> ForwardedReply:
        """Write `data`. Return the reply. Its code is OUTCOME_UNKNOWN if the connection failed
        meanwhile.
        """
        assert self._connection is not None, "open comes first"
        self._last_number += 1
        number = self._last_number
        if self._waiting and self._waiting_bytes + len(data) > FRAME_BYTES_MAX:  # a full queue would end the connection
            detail = f"{self._waiting_bytes} bytes of forwarded writes wait for the leader; nothing was accepted"
            return ForwardedReply(number, None, RefusalCode.OVERLOADED, detail)
        if not self._connection.send(encode_frame(ForwardedWrite(number, data))):
            return ForwardedReply(number, None, RefusalCode.NO_LEADER, f"the connection to {self.address} is closed")
        reply: asyncio.Future[ForwardedReply] = self._loop.create_future()
        self._waiting[number] = reply
        self._waiting_bytes += len(data)
        try:
            return await reply
        finally:
            del self._waiting[number]
            self._waiting_bytes -= len(data)
            if self._closes_when_answered and not self._waiting:
                self.close()

    def _on_handshake(self, frame: bytes) -> None:
        assert self._connection is not None, "a reply comes over a connection"
        reply = decode_reply(frame)
        if not isinstance(reply, Welcome):
            reason = reply.reason if isinstance(reply, Refused) else "an unexpected handshake message"
            settle(
                self._opening_outcome, ForwardingRefusedError(f"{self.address} does not accept forwarded writes: {reason}")
            )
            self._refused_until = self._loop.time() + REFUSAL_S
            self.close()
            return
        if why := self._tls.why_no_peer(self._connection.certificate, reply.node_id):
            raise TransportError(f"it answers as node {reply.node_id}, but {why}")
        self._connection.frames_from_now_on(self._on_reply, FRAME_BYTES_MAX)
        settle(self._opening_outcome, None)

    def _on_reply(self, frame: bytes) -> None:
        reply = decode_forwarded_reply(frame)
        if (waiting := self._waiting.get(reply.number)) is not None:
            settle(waiting, reply)

    def _on_lost(self, reason: str) -> None:
        self._abort(reason)
        detail = f"the connection to {self.address} broke: {reason}; the write may or may not be committed"
        for number, waiting in self._waiting.items():
            settle(waiting, ForwardedReply(number, None, RefusalCode.OUTCOME_UNKNOWN, detail))
