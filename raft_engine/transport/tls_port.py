"""The connections of a port with TLS, from their first bytes until their handshake is done.

The first bytes show whether a client uses TLS. A handshake takes milliseconds of CPU time, and an
election timeout may be only 150 ms. So each pass of the event loop does one step of one handshake,
and `handshake_scheduler.py` decides which handshake.

A new connection is an *arrival*, and its socket changes protocols as it proceeds:

1. `_Arrival` reads the first bytes. A client in plaintext is refused, or goes straight to stage 3.
2. `TlsLayer` does the handshake. Whenever data comes, the arrival stops reading and waits for its turn.
   `TlsPort` then calls the arrival's `step`.
3. The application's protocol takes over, on top of the TLS layer if there is one. The port forgets the arrival.
"""

from __future__ import annotations

import asyncio
import functools
import ssl
from collections.abc import Callable
from dataclasses import dataclass
from typing import Final, cast

import msgspec

from raft_engine.common.net.networks import network_of
from raft_engine.transport.handshake_scheduler import SILENT_S, HandshakeTurns
from raft_engine.transport.tls import TlsLayer, end_sending

ARRIVALS_MAX: Final = 256
"""The default limit of connections that are not yet handed to the application's protocol. Beyond it, the
oldest connection that has sent nothing is closed, or else the new one.
"""
OPENING_S: Final = 2.0
"""How long a client may keep a port waiting by default: once before the handshake, and once more
during it.
"""
_HANDSHAKE_RECORD: Final = b"\x16\x03"


class PlaintextError(Exception):
    """The client does not use TLS."""


class PortTls(msgspec.Struct, frozen=True):
    """The TLS settings of a port. With `allows_plaintext`, clients without TLS are served too."""

    context: ssl.SSLContext
    allows_plaintext: bool


def speaks_tls(first: bytes) -> bool | None:
    """Return whether a client with these first bytes uses TLS, or None if more bytes are needed.

    TLS begins with `16 03` and a third byte that is not 0. A node without TLS begins with the length
    of its first message, in little-endian order, and that may begin with `16 03` too. But its third
    byte is then 0, because the message has at most 64 KiB (`HELLO_BYTES_MAX`).
    """
    if not _HANDSHAKE_RECORD.startswith(first[:2]):
        return False
    return first[2] != 0 if len(first) > 2 else None


@dataclass(eq=False, repr=False)
class TlsPort:
    """Creates the protocols for the connections of one port.

    Attributes:
        tls: Returns the settings for a new connection, or None if the port does not use TLS.
        make: Creates the application's protocol for a connection. Its argument is the time, on the event
            loop's clock, from which that protocol's time limit for the first message counts.
        refusal: Returns the reply to a client that does not use TLS although it must.
        failed: Called with the error of a handshake and the address of the client.
        trusts: Returns whether a client's certificate still counts if this context has verified it.
    """

    tls: Callable[[], PortTls | None]
    make: Callable[[float], asyncio.Protocol]
    refusal: Callable[[], bytes]
    failed: Callable[[Exception, str], None]
    arrivals_max: int = ARRIVALS_MAX
    opening_s: float = OPENING_S
    trusts: Callable[[ssl.SSLContext], bool] = lambda _context: True

    def __post_init__(self) -> None:
        self._arrivals: dict[_Arrival, None] = {}
        """The connections that are not yet handed to the application's protocol, in the order of their arrival."""
        self._scheduler: HandshakeTurns[_Arrival] = HandshakeTurns()
        self._is_step_scheduled = False
        """Whether `_step_one_handshake` is scheduled."""
        self._retry_timer: asyncio.TimerHandle | None = None
        """The timer that tries again, while clients wait but none may begin."""
        self._all_gone = asyncio.Event()

    def accept(self) -> asyncio.Protocol:
        """Return the protocol of a new connection."""
        tls = self.tls()
        return self.make(asyncio.get_running_loop().time()) if tls is None else _Arrival(self, tls)

    async def close(self) -> None:
        """Close all connections that are not yet handed to the application's protocol, and wait for that."""
        for arrival in list(self._arrivals):
            arrival.socket.abort()
        while self._arrivals:
            self._all_gone.clear()
            await self._all_gone.wait()

    # -- interface for arrivals --------------------------------------------------------------------

    def arrived(self, arrival: _Arrival) -> None:
        """Add a connection. Beyond the limit, close the oldest one that has sent nothing, or else this one."""
        self._arrivals[arrival] = None
        if len(self._arrivals) > self.arrivals_max:
            # An aborted connection stays listed until the next pass of the event loop.
            silent = (other for other in self._arrivals if other.is_silent and not other.socket.is_closing())
            next(silent, arrival).socket.abort()

    def gone(self, arrival: _Arrival) -> None:
        """Forget a connection that is closed, or is handed to the application's protocol."""
        self._arrivals.pop(arrival, None)
        self._give_up_turn(arrival)
        if not self._arrivals:
            self._all_gone.set()

    def _give_up_turn(self, arrival: _Arrival) -> None:
        """Take this client out of the handshake scheduler, so that a waiting client may begin at once."""
        self._scheduler.end(arrival, arrival.network)
        are_others_held_back = self._retry_timer is not None
        if are_others_held_back:
            self._schedule_step()

    def fail(self, arrival: _Arrival, error: Exception) -> None:
        self._give_up_turn(arrival)
        self.failed(error, arrival.host)

    def enqueue(self, arrival: _Arrival) -> None:
        """Begin or continue a handshake when its turn comes."""
        now = asyncio.get_running_loop().time()
        if arrival.is_handshaking:
            self._scheduler.proceed(arrival, arrival.network, now)
        else:
            self._scheduler.begin(arrival, arrival.network, now)
        self._schedule_step()

    # -- handshakes --------------------------------------------------------------------------------

    def _schedule_step(self) -> None:
        """Schedule `_step_one_handshake` for the next pass of the event loop."""
        if self._retry_timer is not None:
            self._retry_timer.cancel()
            self._retry_timer = None
        if not self._is_step_scheduled:
            self._is_step_scheduled = True
            asyncio.get_running_loop().call_soon(self._step_one_handshake)

    def _step_one_handshake(self) -> None:
        """Do one step of one handshake."""
        self._is_step_scheduled = False
        loop = asyncio.get_running_loop()
        arrival = self._scheduler.take(loop.time())
        if arrival is not None:
            self._schedule_step()  # for the next client, if there is one
            arrival.step()
        elif self._scheduler.is_waiting:
            self._retry_timer = loop.call_later(SILENT_S, self._schedule_step)


class _ClientClock:
    """Limits how long one client keeps the port waiting. It is paused while the client waits for the port."""

    def __init__(self, port: TlsPort) -> None:
        self._port = port
        self._left_s = port.opening_s
        self._resumed_at = 0.0
        self._timer: asyncio.TimerHandle

    @property
    def used_s(self) -> float:
        """The time that the client has used since the last `reset`, up to the last `pause`."""
        return self._port.opening_s - self._left_s

    def resume(self, on_expiry: Callable[[], None]) -> None:
        loop = asyncio.get_running_loop()
        self._resumed_at = loop.time()
        self._timer = loop.call_later(self._left_s, on_expiry)

    def pause(self) -> None:
        self._timer.cancel()
        self._left_s -= asyncio.get_running_loop().time() - self._resumed_at

    def reset(self) -> None:
        """Give the client its full time again. The clock must be paused."""
        self._left_s = self._port.opening_s

    def cancel(self) -> None:
        self._timer.cancel()


class _Arrival(asyncio.Protocol):
    """One connection that is not yet handed to the application's protocol."""

    def __init__(self, port: TlsPort, tls: PortTls) -> None:
        self.is_silent = True
        self.network = ""
        """What the scheduler takes as the client's address: its IPv4 address, or its /64 for IPv6."""
        self.socket: asyncio.Transport
        self._port = port
        self._tls = tls
        self._first_bytes = b""
        """The bytes that arrived before the TLS layer or the protocol took over."""
        self._is_refused = False
        self._layer: TlsLayer | None = None
        """The TLS layer. It is created at the first step, because it takes much more memory than a
        waiting connection.
        """
        self._clock = _ClientClock(port)

    @property
    def host(self) -> str:
        return str((self.socket.get_extra_info("peername") or ("unknown",))[0])

    @property
    def is_handshaking(self) -> bool:
        """Whether the connection's handshake is in progress."""
        return self._layer is not None

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self.socket = cast("asyncio.Transport", transport)
        self.network = network_of(self.host)
        self._clock.resume(on_expiry=self.socket.abort)
        self._port.arrived(self)

    def data_received(self, data: bytes) -> None:
        if self._is_refused:
            return
        self._first_bytes += data
        self.is_silent = False
        uses_tls = speaks_tls(self._first_bytes)
        if uses_tls is None:
            return  # more bytes are needed
        if uses_tls:
            self._wait_for_turn()
        else:
            self._take_plaintext()

    def _take_plaintext(self) -> None:
        present = self._port.tls()  # the settings may have changed since the connection arrived
        if present is None or present.allows_plaintext:
            protocol = self._hand_over()
            self.socket.set_protocol(protocol)
            protocol.connection_made(self.socket)
            protocol.data_received(self._first_bytes)
            return
        self._is_refused = True
        self._port.fail(self, PlaintextError("it does not use TLS"))
        self.socket.write(self._port.refusal())
        end_sending(self.socket)  # the client closes the connection when it has read the reply

    def connection_lost(self, exc: Exception | None) -> None:  # noqa: ARG002 (the event loop's interface)
        self._closed()

    def _closed(self) -> None:
        self._clock.cancel()
        self._port.gone(self)

    def _wait_for_turn(self, _layer: TlsLayer | None = None) -> None:
        """Queue the next step of the handshake. The wait for the turn does not count against the client."""
        self.socket.pause_reading()
        self._clock.pause()
        self._port.enqueue(self)

    def step(self) -> None:
        """Begin or continue the handshake."""
        if self._layer is None:
            self._clock.reset()  # the handshake gets its own `opening_s`
            self._layer = self._install_layer()
        self._clock.resume(on_expiry=self.socket.abort)
        self.socket.resume_reading()
        self._layer.step()

    def _install_layer(self) -> TlsLayer:
        layer = TlsLayer(
            self._tls.context,
            make=self._admit,
            failed=functools.partial(self._port.fail, self),
            is_server=True,
            ready=self._wait_for_turn,
            closed=self._closed,
        )
        self.socket.set_protocol(layer)
        layer.connection_made(self.socket)
        layer.received_before(self._first_bytes)
        return layer

    def _admit(self, layer: TlsLayer) -> asyncio.Protocol:
        """Hand the connection over after its handshake, unless its certificate may be from a removed CA."""
        if not self._port.trusts(self._tls.context) and layer.certificate is not None:
            raise ConnectionAbortedError("a CA was removed during the handshake")
        return self._hand_over()

    def _hand_over(self) -> asyncio.Protocol:
        """Leave the port, and return the protocol that serves this connection from here on.

        The protocol may have a time limit for the client's first message. Its start is backdated by the
        time that the client has already kept the port waiting, so that this time counts against the limit.
        """
        self._clock.cancel()
        limit_counts_from = asyncio.get_running_loop().time() - self._clock.used_s
        self._port.gone(self)
        return self._port.make(limit_counts_from)
