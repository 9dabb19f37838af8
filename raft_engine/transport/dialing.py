"""One outgoing connection to a peer: dial, handshake, send requests, and reconnect.

A lost connection is reported at once, so that a dead leader is noticed before any timeout. The
delay before the next attempt doubles after each failure. If another node, cluster or incarnation
answers at the address, the longest delay applies. If the peer connects to this node, the shortest one does.
"""

from __future__ import annotations

import asyncio
import random
from collections.abc import Callable
from dataclasses import dataclass, field
from typing import Final, NamedTuple

import msgspec

from raft_engine.common.system.tasks import settle, wait_set
from raft_engine.errors import TransportError
from raft_engine.transport.codec import FRAME_BYTES_MAX, FrameWriter
from raft_engine.transport.connecting import DistrustError, NoTlsError, connect, locate
from raft_engine.transport.connection import Connection
from raft_engine.transport.credentials import LoadedTls
from raft_engine.transport.handshake import HELLO_BYTES_MAX, Identity, Refused, Welcome, decode_reply, encode_handshake
from raft_engine.transport.interface import TransportEvents
from raft_engine.transport.link_log import LinkLog
from raft_engine.transport.replaced_cluster import Succession
from raft_engine.types.ids import Boot, PeerId

CONNECT_TIMEOUT_S: Final = 2.0
"""The timeout for hosts that do not answer at all. It is longer than the first retransmission of a
lost SYN (1 s). The wait for the first look-up of a name has the same limit.
"""
HELLO_TIMEOUT_S: Final = 2.0
RETIRES_WITHIN_S: Final = 2.0
"""How long messages may still arrive over a connection that was replaced."""
STALE_COUNT: Final = 2
"""The number of consecutive handshakes from an outdated boot of a peer after which the peer is
reported.
"""


class Backoff(msgspec.Struct, frozen=True):
    """The delays between connection attempts."""

    min_ms: int
    max_ms: int


class _Dialed(NamedTuple):
    """A connection that was dialed, and is not closed yet.

    Attributes:
        tls: The TLS settings with which it was made.
        handshake_result: Gets "" when the peer accepts the connection, or else the reason for the failure.
        closed: Done when the connection is closed.
    """

    tls: LoadedTls | None
    handshake_result: asyncio.Future[str]
    closed: asyncio.Future[None]


@dataclass
class _Attempt:
    """What the look-up and the handshakes have shown during one pass of `Link.run`.

    Attributes:
        ips: The addresses to which the peer's name resolved.
        was_established: The peer accepted a connection.
        needs_longest_delay: The wrong process answered, or the peer refused this node, so a quick
            retry would not help.
        found_other_incarnation: Another incarnation answered. That is reported in place of a lost
            connection.
    """

    ips: list[str] = field(default_factory=list)
    was_established: bool = False
    needs_longest_delay: bool = False
    found_other_incarnation: bool = False


@dataclass(eq=False, repr=False)
class Link:
    """The outgoing connection to `peer`. `run` is its only task and ends when cancelled.

    After a change of the TLS settings, `renew` opens a *successor*, which replaces the connection
    without an interruption. So a link can have several connections for a moment. Each goes through
    these stages:

    1. `_dial` opens it, adds it to `_dialed`, and sends the handshake.
    2. `_on_reply` checks the peer's answer. `_establish` then makes it the current `connection`, and
       retires its predecessor.
    3. `_on_lost` removes it from `_dialed`. Unless another connection is the current one, that wakes
       `run`, which waits and dials again.

    Stages 2 and 3 are callbacks, so they leave their results in `_attempt` and `_connection_lost`.

    Attributes:
        deliver: Gets each frame that arrives after the handshake.
        succession: Learns from each handshake whether one cluster has replaced another.
    """

    peer: PeerId
    address: str
    identity: Identity
    events: TransportEvents
    deliver: Callable[[bytes], None]
    backoff: Backoff
    queue_bytes_max: int
    succession: Succession

    def __post_init__(self) -> None:
        self.writer = FrameWriter(self.identity.me, self.peer)
        self.connection: Connection | None = None
        """Set while messages can be sent."""
        self.boot: Boot | None = None
        """The boot that the peer's process reported last, or None if it reports none."""
        self.peer_is_up = asyncio.Event()
        """Set when the peer connects to this node. That shortens the delay before the next attempt."""
        self._dialed: dict[Connection, _Dialed] = {}
        """The connections that are not closed yet. Besides the current connection, there may be its
        successor or its predecessor.
        """
        self._up_to_date_for: LoadedTls | None = None
        """The TLS settings that the current connection is known to satisfy, or None if there are no such settings."""
        self._connection_lost: asyncio.Future[str]
        """Receives the reason when the current connection is closed."""
        self._is_link_ended = False
        self._attempt = _Attempt()
        self._log = LinkLog(self.peer.node_id, self.address)
        self._stale_count = 0
        """How many handshakes in a row came from an outdated boot of the peer."""

    async def run(self) -> None:
        """Connect and reconnect until cancelled."""
        delay_ms = self.backoff.min_ms
        while True:
            self._attempt = _Attempt()
            reason = await self._stay_connected()
            if not self._attempt.found_other_incarnation:
                self.events.peer_lost(self.peer, reason)
            if self._attempt.was_established:
                self._log.lost()
            else:
                self._log.failed(reason, self._attempt.ips)
            if self._attempt.was_established:
                delay_ms = self.backoff.min_ms
            elif self._attempt.needs_longest_delay:
                delay_ms = self.backoff.max_ms
            await self._pause(delay_ms)
            delay_ms = min(delay_ms * 2, self.backoff.max_ms)

    async def _pause(self, delay_ms: int) -> None:
        """The shortest delay always applies, or two nodes whose connections keep breaking would wake each other at once."""
        jitter = random.SystemRandom().uniform(0.5, 1.0)
        await asyncio.sleep(jitter * self.backoff.min_ms / 1000)
        await wait_set(self.peer_is_up, jitter * (delay_ms - self.backoff.min_ms) / 1000)
        self.peer_is_up.clear()

    async def _stay_connected(self) -> str:
        """Connect once; return the reason when the connection, or its last successor, has ended."""
        self._connection_lost = asyncio.get_running_loop().create_future()
        try:
            await self._dial()
            return await asyncio.shield(self._connection_lost)
        except TransportError as error:
            return str(error)
        finally:
            closed = [dialed.closed for dialed in self._dialed.values()]
            self._abort_all()
            await asyncio.gather(*closed)

    # -- 1. dialing --------------------------------------------------------------------------------

    async def _dial(self, *, in_plaintext_too: bool = True) -> _Dialed:
        """Open a connection and send the handshake.

        Args:
            in_plaintext_too: Whether to fall back to plaintext if the peer speaks no TLS and the settings allow that.

        Raises:
            TransportError: The peer cannot be reached.
        """
        loop = asyncio.get_running_loop()
        dialed = _Dialed(self.identity.tls.loaded, loop.create_future(), loop.create_future())

        handshake = encode_handshake(self.identity.hello(self.peer))
        try:
            connection = await self._open(lambda: self._add_connection(dialed), in_plaintext_too=in_plaintext_too)
        except TransportError, asyncio.CancelledError:
            self._forget_unconnected(dialed)
            raise
        late = f"{self.address} did not complete the handshake within {HELLO_TIMEOUT_S:g} s"
        timer = loop.call_later(HELLO_TIMEOUT_S, connection.abort_unless_established, late)
        dialed.handshake_result.add_done_callback(lambda _: timer.cancel())
        connection.send(handshake)
        return dialed

    def _add_connection(self, dialed: _Dialed) -> Connection:
        """Create the `Connection` of a dial, and add it to `_dialed`."""
        connection: Connection = Connection(
            on_frame=lambda frame: self._on_reply(connection, frame),
            on_lost=lambda reason: self._on_lost(connection, reason),
            frame_bytes_max=HELLO_BYTES_MAX,
            queue_bytes_max=self.queue_bytes_max,
        )
        self._dialed[connection] = dialed
        if self._is_link_ended:  # the link ended while `renew` was connecting
            connection.abort("no longer needed")
        return connection

    def _forget_unconnected(self, failed: _Dialed) -> None:
        """Forget the `Connection` objects of a dial whose sockets did not connect.

        The event loop may create such an object before its socket is connected. If connecting then
        fails, `_on_lost` is never called for it, and `_stay_connected` would wait forever for it to close.
        """
        for connection, dialed in list(self._dialed.items()):
            if dialed is failed:
                del self._dialed[connection]

    async def _open(self, make: Callable[[], Connection], *, in_plaintext_too: bool) -> Connection:
        """Open the TCP connection.

        Raises:
            TransportError: The peer cannot be reached. The message names the address.
        """
        try:
            target = await locate(self.address, CONNECT_TIMEOUT_S)
            self._attempt.ips = target.ips
            async with asyncio.timeout(CONNECT_TIMEOUT_S):
                return await connect(make, target, self.identity.tls, self.peer.node_id, in_plaintext_too=in_plaintext_too)
        except TimeoutError as error:
            raise TransportError(f"{self.address} did not answer within {CONNECT_TIMEOUT_S:g} s") from error
        except OSError as error:
            raise TransportError(f"{self.address} cannot be reached: {error.strerror or error}") from error
        except DistrustError, NoTlsError:
            raise  # unchanged, because `renew` tells them apart
        except TransportError as error:
            raise TransportError(f"{self.address} cannot be reached: {error}") from error

    # -- 2. the peer's answer ----------------------------------------------------------------------

    def _on_reply(self, connection: Connection, frame: bytes) -> None:
        """Establish the connection if the peer has accepted it.

        Raises:
            TransportError: The answer is a refusal, or not from the peer. The connection then closes with this reason.
        """
        reply = decode_reply(frame)
        self.identity.tls.note_answer(
            self.peer.node_id, is_decommissioned=isinstance(reply, Refused) and reply.is_decommissioned
        )
        if isinstance(reply, Refused):
            self._note_refusal(reply)
            raise TransportError(f"{self.address} refused: {reply.reason}")
        if not isinstance(reply, Welcome):
            raise TransportError(f"{self.address} answered with an unexpected handshake message")
        self._reject_unless_peer(reply)
        self._establish(connection, reply)

    def _note_refusal(self, reply: Refused) -> None:
        # "Unverified" means that the peer's check of this node's address timed out, so a quick retry may succeed.
        self._attempt.needs_longest_delay = not reply.is_unverified
        if reply.is_stale:  # the peer knows a later boot of this node
            self.identity.boots.refused(self.peer, reply.reason)
        if reply.is_displaced:  # the peer has found another process at this node's address
            self.identity.boots.displaced_by[self.peer] = reply.reason
        self.succession.refused(self.peer, reply)

    def _reject_unless_peer(self, reply: Welcome) -> None:
        """Let only the wanted incarnation pass, running on its newest data directory, and learn its boots.

        Raises:
            TransportError: Another process answers. That is noted in `_attempt`.
        """
        if why_wrong := self._why_wrong_node(reply):
            self._attempt.needs_longest_delay = True
            raise TransportError(f"wrong peer at {self.address}: {why_wrong}")
        if reply.incarnation != self.peer.incarnation:
            self._attempt.needs_longest_delay = True
            self._attempt.found_other_incarnation = True
            self.events.peer_replaced(self.peer, reply.incarnation)
            raise TransportError(f"another incarnation of node {self.peer.node_id} answers at {self.address}")
        why_stale = self.identity.boots.learn_unless_stale(self.peer, reply.boots, is_unconfirmed=reply.is_unconfirmed)
        if why_stale:
            self._attempt.needs_longest_delay = True
            self._stale_count += 1
            # A single stale answer may be the late answer of a process that was restarted since.
            if self._stale_count >= STALE_COUNT:
                self.events.peer_rolled_back(self.peer, why_stale)
            raise TransportError(f"node {self.peer.node_id} at {self.address} is refused: {why_stale}")

    def _why_wrong_node(self, reply: Welcome) -> str:
        """Return why the answer is not from the peer's node in this cluster, or ""."""
        if why_foreign := self.identity.why_foreign(reply):
            return why_foreign
        if reply.node_id != self.peer.node_id:
            return f"it is node {reply.node_id}, not node {self.peer.node_id}; check the addresses in the membership"
        return ""

    def _establish(self, connection: Connection, reply: Welcome) -> None:
        """Send over this connection from now on, and retire its predecessor."""
        self._stale_count = 0
        self.identity.boots.accepted(self.peer)
        self.succession.accepted(reply)
        self.identity.tls.failures.pop(self.peer.node_id, None)
        self.boot = reply.boots[0] if reply.boots else None
        self._attempt.was_established = True
        connection.frames_from_now_on(self.identity.while_recent(reply, self.deliver), FRAME_BYTES_MAX)
        dialed = self._dialed[connection]
        older = self.connection
        self.connection = connection
        self._up_to_date_for = dialed.tls
        dialed.handshake_result.set_result("")
        if older is None:
            self._log.connected()
            self.events.peer_connected(self.peer)
        else:
            older.retire(RETIRES_WITHIN_S)

    # -- 3. closing --------------------------------------------------------------------------------

    def _on_lost(self, connection: Connection, reason: str) -> None:
        dialed = self._dialed.pop(connection, None)
        if dialed is None:
            return
        dialed.closed.set_result(None)
        settle(dialed.handshake_result, reason)
        was_current = self.connection is connection
        if was_current:
            self.connection = None
        if self.connection is None:  # otherwise only a predecessor or a failed successor has closed
            settle(self._connection_lost, reason)

    def drop_older(self, boot: Boot) -> None:
        """Close the connection if it belongs to a boot of the peer other than `boot`. Messages of
        an outdated boot must not count.
        """
        if self.boot not in {None, boot} and self.connection is not None:
            self.connection.abort(f"node {self.peer.node_id} was restarted")

    def end(self) -> None:
        """Stop sending and reporting; the owner cancels the task."""
        self._is_link_ended = True
        self.identity.tls.failures.pop(self.peer.node_id, None)
        self._abort_all()

    def _abort_all(self) -> None:
        self.connection = None
        for connection in list(self._dialed):
            connection.abort("no longer needed")

    # -- other TLS settings ------------------------------------------------------------------------

    @property
    def uses_tls(self) -> bool:
        return self.connection is not None and self.connection.certificate is not None

    @property
    def is_outdated(self) -> bool:
        """Whether the connection has to be renewed for the present TLS settings."""
        loaded = self.identity.tls.loaded
        if self.connection is None:
            return False
        if loaded is None:
            return self.uses_tls
        return self._up_to_date_for is not loaded

    def note_peer_speaks_tls(self) -> None:
        """Note that the peer speaks TLS. If the connection is in plaintext, it is outdated now."""
        if not self.uses_tls:
            self._up_to_date_for = None

    async def renew(self) -> str:
        """Replace the connection with a connection that uses the current TLS settings. Return why
        that failed, or "".

        Messages use the old connection until the peer has answered on the new connection. The old
        connection stays if the peer refuses this node, or cannot be reached. The old connection is
        closed if the peer's certificate is no longer accepted.
        """
        loaded = self.identity.tls.loaded
        # Replacing one plaintext connection by another gains nothing. Without the fallback, `NoTlsError` is raised.
        may_fall_back_to_plaintext = self.uses_tls
        try:
            dialed = await self._dial(in_plaintext_too=may_fall_back_to_plaintext)
            return await dialed.handshake_result
        except NoTlsError as error:
            may_stay_in_plaintext = loaded is not None and loaded.settings.mode == "allow"
            if not may_stay_in_plaintext:
                return str(error)
            self._up_to_date_for = loaded
            return ""
        except DistrustError as error:
            if self.connection is not None:
                self.connection.abort(str(error))
            return str(error)
        except TransportError as error:
            return str(error)
