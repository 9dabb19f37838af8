"""One TCP connection: splits received bytes into frames, and queues frames to send.

Frames sent within one turn of the event loop leave in one system call. A connection is closed as
soon as more than `queue_bytes_max` is queued, so a peer that does not read costs limited memory and
does not delay others.

On a narrow link, heartbeats may wait behind one large entry for longer than an election timeout. So while
the bytes of an append request keep arriving, the request is passed on repeatedly without its entries, and
acts as a heartbeat. That is safe, because a request may be cut after any entry, and may arrive twice.
Source: etcd `rafthttp/peer.go` (drop and report when the stream is full).
"""

from __future__ import annotations

import asyncio
import contextlib
import socket
import ssl
from collections.abc import Callable
from dataclasses import KW_ONLY, dataclass
from typing import Final, cast

from raft_engine.common.certificates import Certificate
from raft_engine.common.system.forks import close_in_children
from raft_engine.errors import TransportError
from raft_engine.transport.codec import LENGTH, without_entries
from raft_engine.transport.tls import end_sending

SLOW_FRAME_S = 0.05
"""How often an incomplete append request acts as a heartbeat. This is the default heartbeat interval."""

# A dead host is detected after 5 s if data is unacknowledged, and after 1 s and 3 probes if idle.
_USER_TIMEOUT_MS: Final = 5000
_KEEPALIVE_S: Final = 1
_KEEPALIVE_PROBES: Final = 3

_LENGTH_BYTES: Final = LENGTH.size
_TLS_HANDSHAKE: Final = b"\x16\x03"
"""How TLS begins (RFC 8446, section 5.1); no frame has such a length."""


@dataclass(eq=False, repr=False)
class Connection(asyncio.Protocol):
    """A stream of length-prefixed frames.

    `on_frame` receives each whole frame, beginning with the handshake. The connection is closed if
    `on_frame` raises `TransportError`, or if a length exceeds `frame_bytes_max`. `on_open` is
    called when the connection is established. `on_lost` is called once, with the reason.
    """

    on_frame: Callable[[bytes], None]
    on_lost: Callable[[str], None]
    _: KW_ONLY
    frame_bytes_max: int
    queue_bytes_max: int
    on_open: Callable[[], None] = lambda: None

    def __post_init__(self) -> None:
        self._transport: asyncio.Transport | None = None
        self._loop = asyncio.get_running_loop()
        self._rest = bytearray()
        """The received beginning of a frame that is not complete yet."""
        self._next_heartbeat_at = 0.0
        self._outgoing: list[bytes] = []
        self._outgoing_bytes = 0
        self._reason = ""
        """Why this side has aborted the connection, or ""."""
        self.is_established = False
        """Whether the handshake has been received."""
        self.carries_appends = False
        """Whether the frames are a peer's requests in the format of `codec`."""
        self.host = ""
        """The address of the other side."""
        self.is_open = False
        self.is_broken = False
        """The connection was closed because of invalid data."""
        self.certificate: Certificate | None = None
        """The other side's certificate. None if the connection is not open yet, or is in plaintext."""
        self.tls_context: ssl.SSLContext | None = None
        """The context that has verified `certificate`."""

    def frames_from_now_on(self, on_frame: Callable[[bytes], None], frame_bytes_max: int) -> None:
        """Finish the handshake: later frames go to `on_frame`."""
        self.on_frame = on_frame
        self.frame_bytes_max = frame_bytes_max
        self.is_established = True

    def abort_unless_established(self, reason: str) -> None:
        if not self.is_established:
            self.abort(reason)

    # --- sending ----------------------------------------------------------------------------------

    def send(self, frame: bytes) -> bool:
        """Queue one frame. Return False if the connection is closed, or is closed now because its
        queue is full.
        """
        transport = self._transport
        if not self.is_open or transport is None:
            return False
        if self._outgoing_bytes + transport.get_write_buffer_size() > self.queue_bytes_max:
            self.abort("queue full: the peer is not reading its messages")
            return False
        if not self._outgoing:
            self._loop.call_soon(self.flush)
        self._outgoing.append(frame)
        self._outgoing_bytes += len(frame)
        return True

    def send_now(self, frame: bytes) -> bool:
        """Like `send` followed by `flush`, but without a callback of the event loop."""
        transport = self._transport
        if self.is_open and transport is not None and not self._outgoing and not transport.get_write_buffer_size():
            transport.write(frame)
            return True
        is_queued = self.send(frame)
        self.flush()
        return is_queued

    def flush(self) -> None:
        """Send the queued frames now."""
        frames = self._outgoing
        if not frames:
            return
        self._outgoing = []
        self._outgoing_bytes = 0
        if self.is_open and self._transport:
            self._transport.write(frames[0] if len(frames) == 1 else b"".join(frames))

    def finish(self) -> None:
        """Send the queued frames, then close."""
        self.flush()
        self.is_open = False
        if self._transport:
            self._transport.close()

    def retire(self, within_s: float) -> None:
        """Give way to a newer connection of the peer: send the queued frames, and nothing after them.

        The connection closes when the other side has read the frames, or after `within_s`. Until
        then it still receives frames.
        """
        self.flush()
        if self.is_open and self._transport:
            end_sending(self._transport)
        self._loop.call_later(within_s, self.abort, "the peer opened a newer connection")

    def abort(self, reason: str) -> None:
        """Close at once and drop the queued frames. `on_lost` is called afterwards. If asyncio has
        not called `connection_made` yet, the connection is closed in that call.
        """
        self._reason = self._reason or reason
        self.is_open = False
        self._outgoing = []
        self._outgoing_bytes = 0
        if self._transport:
            self._transport.abort()

    # --- what asyncio calls -----------------------------------------------------------------------

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self._transport = cast("asyncio.Transport", transport)
        if self._reason:  # `abort` was called before there was a transport
            self._transport.abort()
            return
        tls = transport.get_extra_info("tls")
        self.certificate = tls.certificate if tls is not None else None
        self.tls_context = transport.get_extra_info("sslcontext")
        peer_address = transport.get_extra_info("peername")
        self.host = str(peer_address[0]) if peer_address else "unknown"
        self.is_open = True
        _set_up_socket(transport.get_extra_info("socket"))
        self.on_open()

    def data_received(self, data: bytes) -> None:
        """Pass on every frame that is complete, and keep the beginning of the next frame in `_rest`."""
        try:
            if self._rest:
                self._continue_frame(data)
                return
            # A frame begins with its own length, which includes the length field.
            size = len(data)
            is_one_frame = _LENGTH_BYTES <= size <= self.frame_bytes_max and LENGTH.unpack_from(data)[0] == size
            if is_one_frame and self.is_open:  # the usual case, which needs no copy
                self.on_frame(data)
                return
            passed_bytes = self._pass_whole_frames(data)
            if passed_bytes < size:
                self._begin_frame(data[passed_bytes:])
        except TransportError as error:
            self.is_broken = True
            self.abort(str(error))

    def _begin_frame(self, beginning: bytes | bytearray) -> None:
        """Keep the beginning of an incomplete frame, and set the time at which it may first act as a heartbeat."""
        self._rest = bytearray(beginning)
        self._next_heartbeat_at = self._loop.time() + SLOW_FRAME_S

    def _continue_frame(self, data: bytes) -> None:
        """Add `data` to the incomplete frame in `_rest`, and pass on every frame that this completes."""
        self._rest += data
        buffer = self._rest
        passed_bytes = self._pass_whole_frames(buffer)
        if passed_bytes == 0:  # the same frame is still incomplete
            if self.carries_appends:
                self._pass_heartbeat_if_due()
        elif passed_bytes < len(buffer):
            self._begin_frame(buffer[passed_bytes:])
        else:
            self._rest = bytearray()

    def _pass_heartbeat_if_due(self) -> None:
        """Let the incomplete frame, which has just grown, act as a heartbeat if one is due."""
        now = self._loop.time()
        if not self.is_open or now < self._next_heartbeat_at:
            return
        heartbeat = without_entries(self._rest)
        if heartbeat:
            self._next_heartbeat_at = now + SLOW_FRAME_S
            self.on_frame(heartbeat)

    def _pass_whole_frames(self, buffer: bytes | bytearray) -> int:
        """Pass on every whole frame; return their total size in bytes."""
        end = len(buffer)
        offset = 0
        with memoryview(buffer) as view:
            while self.is_open and end - offset >= LENGTH.size:
                (length,) = LENGTH.unpack_from(buffer, offset)
                if not LENGTH.size <= length <= self.frame_bytes_max:
                    if buffer.startswith(_TLS_HANDSHAKE, offset):
                        raise TransportError("the other side speaks TLS, and this node does not")
                    raise TransportError(f"frame length {length} is not between {LENGTH.size} and {self.frame_bytes_max}")
                if offset + length > end:
                    break
                self.on_frame(bytes(view[offset : offset + length]))
                offset += length
        return offset

    def connection_lost(self, exc: Exception | None) -> None:
        self.is_open = False
        self._transport = None
        self._outgoing = []
        self._outgoing_bytes = 0
        self._rest = bytearray()
        on_lost = self.on_lost
        # These callbacks may refer to this object, and would keep it in memory.
        self.on_frame = self.on_lost = self.on_open = _ignore
        cause = str(exc) if exc else "the other side closed the connection"
        on_lost(self._reason or cause)


def _ignore(*_reported: object) -> None:
    """Do nothing."""


def _set_up_socket(sock: socket.socket | None) -> None:
    """Disable delayed sending, detect dead hosts, and have forked child processes close the socket."""
    if sock is None or sock.family not in {socket.AF_INET, socket.AF_INET6}:
        return
    close_in_children(sock.fileno())
    options = [
        (socket.IPPROTO_TCP, socket.TCP_NODELAY, 1),
        (socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1),
        (socket.IPPROTO_TCP, socket.TCP_KEEPIDLE, _KEEPALIVE_S),
        (socket.IPPROTO_TCP, socket.TCP_KEEPINTVL, _KEEPALIVE_S),
        (socket.IPPROTO_TCP, socket.TCP_KEEPCNT, _KEEPALIVE_PROBES),
        (socket.IPPROTO_TCP, socket.TCP_USER_TIMEOUT, _USER_TIMEOUT_MS),
    ]
    for level, option, value in options:
        with contextlib.suppress(OSError):
            sock.setsockopt(level, option, value)


def split_address(address: str) -> tuple[str, int]:
    """Return host and port of `host:port` or `[v6]:port`.

    Raises:
        TransportError: The address has neither form.
    """
    host, colon, port = address.rpartition(":")
    host = host.removeprefix("[").removesuffix("]")
    is_port = port.isascii() and port.isdigit() and int(port) <= 65535
    if not (colon and host and is_port):
        raise TransportError(f"{address!r} is not an address; write host:port")
    return host, int(port)
