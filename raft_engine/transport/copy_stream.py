"""The connection on which a member fetches the leader's file before a rebuild (`lifecycle/early_copy.py`).

    member                       leader
    `CopyHello`           ──►
                          ◄──    `CopyReply` with the size, or `Refused`
                          ◄──    the parts of the file in order, one in each frame
    an empty frame        ──►
      for each part

The frames have no checksum, because both nodes hash the whole file.
"""

from __future__ import annotations

import asyncio
import functools
from collections.abc import Callable, Coroutine
from typing import Any, Final, Self

from raft_engine.errors import TransportError
from raft_engine.transport.codec import FRAME_BYTES_MAX, LENGTH
from raft_engine.transport.connecting import connect, locate
from raft_engine.transport.connection import Connection
from raft_engine.transport.credentials import NodeTls
from raft_engine.transport.handshake import HELLO_BYTES_MAX, CopyHello, CopyReply, Refused, decode_reply, encode_handshake
from raft_engine.types.ids import NodeId

CONNECT_S: Final = 5.0
SILENCE_S: Final = 20.0
"""How long either side waits for the next frame."""
_WAITING_MAX: Final = 16
"""The most frames that may wait to be read. A sender has far fewer in flight."""


class CopyStream:
    """One end of the connection. Used on the event loop."""

    def __init__(self) -> None:
        self._connection: Connection
        self._frames: asyncio.Queue[bytes | str] = asyncio.Queue()
        """The received frames, and at last the reason why the connection has ended."""

    @classmethod
    def accepted(cls, connection: Connection) -> Self:
        """Return the leader's end of a connection whose hello has arrived."""
        stream = cls()
        stream._connection = connection
        tell_listener = connection.on_lost

        def on_lost(reason: str) -> None:
            stream._frames.put_nowait(reason)
            tell_listener(reason)

        connection.on_lost = on_lost
        connection.frames_from_now_on(stream._on_frame, LENGTH.size)
        return stream

    @classmethod
    async def dialed(cls, address: str, tls: NodeTls, node_id: NodeId) -> Self:
        """Return the member's end of a new connection. With TLS, the certificate must name `node_id`.

        Raises:
            TransportError: The node cannot be reached.
        """
        stream = cls()
        make = functools.partial(
            Connection,
            stream._on_frame,
            stream._frames.put_nowait,
            frame_bytes_max=FRAME_BYTES_MAX,
            queue_bytes_max=HELLO_BYTES_MAX,
        )
        try:
            target = await locate(address, CONNECT_S)
            async with asyncio.timeout(CONNECT_S):
                stream._connection = await connect(make, target, tls, node_id)
        except OSError as error:
            raise TransportError(f"{address} cannot be reached: {error.strerror or 'no answer in time'}") from error
        return stream

    async def ask(self, hello: CopyHello) -> CopyReply:
        """Ask for the file, and return the leader's consent.

        Raises:
            TransportError: The leader refuses, or does not answer.
        """
        self._connection.send(encode_handshake(hello))
        reply = decode_reply(await self._next_frame())
        if isinstance(reply, CopyReply):
            return reply
        reason = reply.reason if isinstance(reply, Refused) else "an unexpected handshake message"
        raise TransportError(f"the leader refused: {reason}")

    def answer(self, reply: CopyReply | Refused) -> None:
        self._connection.send(encode_handshake(reply))

    def send(self, data: bytes | memoryview = b"") -> None:
        """Send a part of the file or, without data, the acknowledgement of a part."""
        self._connection.send_now(LENGTH.pack(LENGTH.size + len(data)) + data)

    async def receive(self) -> memoryview:
        """Return what the other end has passed to `send`.

        Raises:
            TransportError: The connection has ended, or is silent.
        """
        return memoryview(await self._next_frame())[LENGTH.size :]

    def close(self) -> None:
        self._connection.finish()

    def _on_frame(self, frame: bytes) -> None:
        if self._frames.qsize() >= _WAITING_MAX:
            raise TransportError("too many parts of a copy arrived at once")
        self._frames.put_nowait(frame)

    async def _next_frame(self) -> bytes:
        try:
            async with asyncio.timeout(SILENCE_S):
                frame = await self._frames.get()
        except TimeoutError as error:
            self._connection.abort("the other side is silent")
            raise TransportError(f"nothing has arrived for {SILENCE_S:g} s") from error
        if isinstance(frame, str):
            raise TransportError(f"the connection has ended: {frame}")
        return frame


CopySource = Callable[[CopyHello, CopyStream], Coroutine[Any, Any, None]]
"""Answers a member's request for an early copy, and closes the stream."""
