"""A TLS layer between a socket and a protocol.

**Problem.** When a handshake fails, operators need the reason on both sides. A burst of handshakes
must also not delay heartbeats, which run on the same event loop.

**Why the simple answer fails.** The event loop's own TLS does not report enough. With uvloop, a
protocol never hears of a failed handshake, and the other side gets no alert with the reason.

**Design.** `TlsLayer` drives OpenSSL's state machine over two memory buffers. It is the protocol of
the socket, and the transport of the real protocol. It reports every failure, waits for the other
side to read the alert, and lets its owner decide when each step of a handshake runs (tls_port.py).

**Resumption.** This layer does not prevent it; the contexts and the callers deal with it.
Python cannot switch off the resumption of TLS 1.2 sessions, and a resumed session skips the check of
the CA. Nodes therefore use only TLS 1.3 without tickets between each other. At the management endpoint,
the node checks the client's certificate again for each request: it compares the dates with the clock,
and the fingerprint with `tls.refuse`. A new CA creates a new TLS context, which cannot resume any
earlier session.

Source: CPython `asyncio/sslproto.py`; RFC 8446 6; docs/internals/design.md.
"""

from __future__ import annotations

import asyncio
import contextlib
import ssl
import sys
from collections.abc import Callable
from typing import Any, Final, cast

from raft_engine.common.certificates import Certificate, read_certificate

_RECORD_BYTES_MAX: Final = 16 * 1024
"""The most data in one TLS record."""
_SLICE_BYTES: Final = 8 * 1024
"""How much passes through a memory buffer at once, after `keep_buffers_small`."""
_LINGER_S: Final = 2.0
"""How long the socket of a failed handshake waits for the other side to read the reason."""


def end_sending(socket: asyncio.Transport) -> None:
    """Close this side's half of a connection. The other side may already have reset the connection."""
    with contextlib.suppress(OSError):
        socket.write_eof()


def _nothing(*_arguments: object) -> None:
    """Do nothing. This and `_make_no_protocol` replace the callbacks of a finished handshake."""


def _make_no_protocol(_layer: TlsLayer) -> asyncio.Protocol:
    raise AssertionError("a handshake is done once")


class TlsLayer(asyncio.Protocol, asyncio.Transport):
    """The protocol of a socket, and the transport of the protocol that `make` returns after the
    handshake.

        socket -> data_received -> _incoming -> OpenSSL -> the protocol's data_received
        socket <- _outgoing <- OpenSSL <- write <- the protocol

    A handshake ends in one of three ways:

    - It succeeds. `make` is called, and all later events go to its protocol.
    - OpenSSL or `make` refuses it. `failed` is called at once, and `closed` when the socket has closed.
    - The socket closes first. `failed` is called, and then `closed`.

    After the handshake, each direction ends on its own, with the TLS alert `close_notify`:

    - Sending ends with `close` or `write_eof`. Later writes are dropped.
    - Receiving ends with the other side's alert or the socket's EOF. The protocol's `eof_received` then
      decides whether the connection stays open for sending.

    Args:
        make: Can read the other side's certificate, and raises an exception to refuse that side.
        failed: Called once if the handshake fails or the connection ends before the handshake is
            complete.
        host: The name that is requested from the server.
        ready: Called when `step` can continue the handshake; by default the handshake continues at
            once.
        closed: Called when the socket of a failed handshake is closed.
        describe: Turns an error after the handshake into an error for people. In TLS 1.3, a client
            learns that it is refused only after the handshake.
    """

    def __init__(
        self,
        context: ssl.SSLContext,
        make: Callable[[TlsLayer], asyncio.Protocol],
        failed: Callable[[Exception], None],
        *,
        is_server: bool = False,
        host: str | None = None,
        ready: Callable[[TlsLayer], None] | None = None,
        closed: Callable[[], None] = lambda: None,
        describe: Callable[[Exception], Exception] = lambda error: error,
    ) -> None:
        super().__init__()
        self._incoming = ssl.MemoryBIO()
        self._outgoing = ssl.MemoryBIO()
        self._ssl = context.wrap_bio(self._incoming, self._outgoing, server_side=is_server, server_hostname=host)
        self._slice_bytes = sys.maxsize
        self._context = context
        self._make = make
        self._on_failed = failed
        self._on_ready = ready or TlsLayer.step  # either is called with this layer
        self._on_closed = closed
        self._describe = describe
        self._is_handshaking = True
        self._protocol: asyncio.Protocol | None = None
        self._socket: asyncio.Transport
        self._linger_timer: asyncio.TimerHandle | None = None
        self._decryption_error: Exception | None = None
        """Why decrypting failed after the handshake. The protocol gets it in `connection_lost`."""
        self.has_received = False
        """The other side has sent something."""
        self._ignores_input = False
        """Whether further bytes are dropped, as after a refusal, an error or the end of the data."""
        self._has_queued_close_notify = False
        self._has_reported_eof = False
        self._stays_open = False
        """Whether the protocol still sends although the other side's data has ended."""

    @property
    def certificate(self) -> Certificate | None:
        """The verified certificate of the other side, if it has sent one."""
        der = self._ssl.getpeercert(binary_form=True)
        return None if der is None else read_certificate(der)

    def keep_buffers_small(self) -> None:
        """Pass long data through OpenSSL in slices, which is a little slower.

        A memory buffer never shrinks. So each of thousands of connections would keep the memory of its longest message.
        """
        self._slice_bytes = _SLICE_BYTES

    # -- the handshake -----------------------------------------------------------------------------

    def received_before(self, data: bytes) -> None:
        """Add what arrived before this object was the socket's protocol."""
        self.has_received = True
        self._incoming.write(data)

    def step(self) -> None:
        """Continue the handshake with what has arrived."""
        if not self._is_handshaking or self._socket.is_closing():
            return
        try:
            self._ssl.do_handshake()
        except ssl.SSLWantReadError:
            self._flush_outgoing()
            return
        except ssl.SSLError as error:
            self._refuse(error)
            return
        self._flush_outgoing()
        self._start_protocol()

    def _start_protocol(self) -> None:
        """Hand the connection to the protocol after a successful handshake, unless `make` refuses the other side."""
        try:
            protocol = self._make(self)
        except Exception as error:  # noqa: BLE001 (the caller learns of it, not the event loop)
            self._refuse(error)
            return
        self._is_handshaking = False
        self._drop_callbacks()
        self._protocol = protocol
        protocol.connection_made(self)
        if self._incoming.pending:
            self._receive(self._decrypt())

    def _drop_callbacks(self) -> None:
        """Drop the callbacks of the handshake. They form a reference cycle, and the garbage
        collector hardly ever runs in a node.
        """
        self._make = _make_no_protocol
        self._on_failed = _nothing
        self._on_ready = TlsLayer.step
        self._on_closed = _nothing

    def _refuse(self, error: Exception) -> None:
        """Send an alert, end the handshake, and give the other side `_LINGER_S` to close the socket.

        Closing a socket with unread input resets the connection, and the alert with the reason could
        be lost. So this side only stops sending.
        """
        self._ignores_input = True
        if not isinstance(error, ssl.SSLError):  # for its own errors, OpenSSL has already queued an alert
            self._queue_close_notify()
        self._flush_outgoing()
        if not self._socket.is_closing():
            end_sending(self._socket)
            self._linger_timer = asyncio.get_running_loop().call_later(_LINGER_S, self._socket.abort)
        self._report_failure(error)

    def _report_failure(self, error: Exception) -> None:
        """Call `failed`, unless the handshake has already succeeded or failed."""
        if self._is_handshaking:
            self._is_handshaking = False
            self._on_failed(error)

    # -- protocol of the socket --------------------------------------------------------------------

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self._socket = cast("asyncio.Transport", transport)
        if not self._ssl.server_side:
            self.step()

    def data_received(self, data: bytes) -> None:
        if self._ignores_input:
            return
        self.has_received = True
        if self._protocol is None:
            self._incoming.write(data)
            self._on_ready(self)
        elif len(data) > self._slice_bytes:
            self._receive(self._decrypt_in_slices(data))
        else:
            self._incoming.write(data)
            self._receive(self._decrypt())

    def _receive(self, decrypted: tuple[list[bytes], bool]) -> None:
        """Pass the result of `_decrypt` on as one piece."""
        parts, has_ended = decrypted
        if self._outgoing.pending:
            self._flush_outgoing()
        protocol = self._protocol
        assert protocol is not None, "the handshake is done"
        if parts:
            protocol.data_received(parts[0] if len(parts) == 1 else b"".join(parts))
        if self._decryption_error is not None:
            self._socket.abort()
        elif has_ended:
            stays_open = self._report_end_of_data()
            if not stays_open:
                self.close()

    def _decrypt_in_slices(self, data: bytes) -> tuple[list[bytes], bool]:
        parts: list[bytes] = []
        has_ended = False
        for at in range(0, len(data), self._slice_bytes):
            self._incoming.write(data[at : at + self._slice_bytes])
            more, has_ended = self._decrypt()
            parts += more
            if has_ended or self._decryption_error is not None:
                break
        return parts, has_ended

    def _decrypt(self) -> tuple[list[bytes], bool]:
        """Return the data of all whole records, and whether the other side's data has ended.

        If OpenSSL reports an error, store it in `_decryption_error`, and return the data that came before it.
        """
        parts: list[bytes] = []
        has_ended = False
        try:
            while part := self._ssl.read(_RECORD_BYTES_MAX):
                parts.append(part)
                if not self._incoming.pending:  # saves a read that would only raise `SSLWantReadError`
                    return parts, has_ended
            has_ended = True  # OpenSSL reports `close_notify` as an empty read, or as the error below
        except ssl.SSLZeroReturnError:
            has_ended = True
        except ssl.SSLWantReadError:
            pass  # no further record is complete
        except ssl.SSLError as error:
            self._decryption_error = self._describe(error)
            self._ignores_input = True
        return parts, has_ended

    def eof_received(self) -> bool:
        """Return whether the socket stays open."""
        if self._protocol is None:
            return False
        return self._report_end_of_data()

    def _report_end_of_data(self) -> bool:
        """Notify the protocol once that the other side's data has ended, and return whether the
        protocol still sends.
        """
        if not self._has_reported_eof:  # the end can come twice: as `close_notify`, and as the socket's EOF
            assert self._protocol is not None, "the handshake is done"
            self._ignores_input = True
            self._stays_open = bool(self._protocol.eof_received())
            self._has_reported_eof = True
        return self._stays_open

    def connection_lost(self, exc: Exception | None) -> None:
        self._ignores_input = True
        if self._linger_timer is not None:
            self._linger_timer.cancel()
        if self._protocol is not None:
            protocol = self._protocol
            self._protocol = None  # breaks a reference cycle
            protocol.connection_lost(self._decryption_error or exc)
            return
        # The handshake never succeeded.
        self._report_failure(exc or ConnectionResetError("the connection was closed during the TLS handshake"))
        closed = self._on_closed
        self._drop_callbacks()
        closed()

    def pause_writing(self) -> None:
        if self._protocol is not None:
            self._protocol.pause_writing()

    def resume_writing(self) -> None:
        if self._protocol is not None:
            self._protocol.resume_writing()

    # -- transport of the protocol -----------------------------------------------------------------

    def write(self, data: bytes | bytearray | memoryview) -> None:
        if not data or self._has_queued_close_notify or self._socket.is_closing():
            return
        sent = self._ssl.write(data) if len(data) <= self._slice_bytes else 0
        if sent == len(data):
            self._socket.write(self._outgoing.read())
            return
        records: list[bytes] = []
        with memoryview(data) as view:
            while sent < len(view):
                sent += self._ssl.write(view[sent:][: self._slice_bytes])
                records.append(self._outgoing.read())
        self._socket.write(b"".join(records))

    def _flush_outgoing(self) -> None:
        if self._outgoing.pending and not self._socket.is_closing():
            self._socket.write(self._outgoing.read())

    def _queue_close_notify(self) -> None:
        """Queue the TLS alert `close_notify`, once. It lets the other side distinguish the end of the
        data from a broken connection.
        """
        if not self._has_queued_close_notify:
            self._has_queued_close_notify = True
            with contextlib.suppress(ssl.SSLError):
                self._ssl.unwrap()  # raises because it would wait for the other side's close

    def close(self) -> None:
        """Send the queued data, then close. This method does not wait for the other side to close."""
        self._queue_close_notify()
        self._flush_outgoing()
        self._socket.close()

    def abort(self) -> None:
        self._socket.abort()

    def can_write_eof(self) -> bool:
        return True

    def write_eof(self) -> None:
        self._queue_close_notify()
        self._flush_outgoing()
        end_sending(self._socket)

    def is_closing(self) -> bool:
        return self._socket.is_closing()

    def is_reading(self) -> bool:
        return self._socket.is_reading()

    def pause_reading(self) -> None:
        self._socket.pause_reading()

    def resume_reading(self) -> None:
        self._socket.resume_reading()

    def get_write_buffer_size(self) -> int:
        return self._socket.get_write_buffer_size()

    def set_write_buffer_limits(self, high: int | None = None, low: int | None = None) -> None:
        self._socket.set_write_buffer_limits(high, low)

    def get_extra_info(self, name: str, default: Any = None) -> Any:
        """Return the same information as the event loop's transports. For the name `tls`, return
        this object.
        """
        if name == "sslcontext":  # uvicorn uses this to detect that the scheme is https
            return self._context
        if name == "ssl_object":
            return self._ssl
        return self if name == "tls" else self._socket.get_extra_info(name, default)
