"""Incoming connections: decide which peers may connect, and keep the connections for answers.

The first frame of a connection is the *hello*, which says what the dialer wants. A peer's hello has its lineage. An
unknown boot is *verified* by dialing the member's own address, where the same boot must answer (`rollback_detection`).

A peer passes these checks in turn before its messages count:

1. `_on_hello`: its certificate names the node that it claims to be, and that node is not decommissioned.
2. `_on_peer`: it belongs to this cluster, and wants this incarnation of this node.
3. `_admit_or_verify`: its boot is known, or is verified now, unless this node cannot know the peer's address.
4. `_admit_unless_stale`: its boot is not stale.
"""

from __future__ import annotations

import asyncio
import functools
import inspect
from collections.abc import Awaitable, Callable
from dataclasses import dataclass
from typing import Final

import msgspec

from raft_engine.common.system.tasks import Tasks
from raft_engine.errors import TransportError
from raft_engine.transport.accept_loop import Acceptor
from raft_engine.transport.bootstrap import identify_peer
from raft_engine.transport.codec import FRAME_BYTES_MAX, WIRE_VERSION, FrameReader, FrameWriter
from raft_engine.transport.connection import Connection, split_address
from raft_engine.transport.copy_stream import CopySource, CopyStream
from raft_engine.transport.dialing import HELLO_TIMEOUT_S, RETIRES_WITHIN_S
from raft_engine.transport.dual_stack import DualStack
from raft_engine.transport.forwarding import Submit, serve_writes
from raft_engine.transport.handshake import (
    HELLO_BYTES_MAX,
    Answer,
    BootstrapHello,
    CopyHello,
    ForwardHello,
    Identity,
    PeerHello,
    Refused,
    Reply,
    StatusHello,
    StatusReply,
    decode_hello,
    encode_handshake,
)
from raft_engine.transport.member_status import STATUS_BYTES_MAX, StatusSource
from raft_engine.transport.replaced_cluster import Succession
from raft_engine.transport.reporting import LogOnce, Reporter
from raft_engine.transport.tls_port import TlsPort
from raft_engine.types.bootstrap import BootstrapReply, BootstrapRequest
from raft_engine.types.ids import Boot, Lineage, PeerId
from raft_engine.types.messages import Message, VoteRequest

VERIFY_TIMEOUT_S: Final = 1.5
"""The time limit for verifying a peer at its address. It is shorter than the time allowed for the
handshake.
"""
INBOUND_COUNT_MAX: Final = 256
"""The maximum number of incoming connections, which limits the memory that unknown peers can
occupy."""
SILENT_OF_HOST_MAX: Final = 64
"""How many incoming connections without a handshake one address may have."""

BootstrapHandler = Callable[[BootstrapRequest], BootstrapReply | Awaitable[BootstrapReply]]
HelloWatcher = Callable[[PeerId, PeerHello], None]
"""Called with each accepted peer and its cluster id."""


@dataclass(eq=False, repr=False)
class Listener:
    """The listening socket and all its connections.

    Attributes:
        address_of: Returns the address of a member, or None if the configuration does not name it.
        knows_members: Whether this node's log names other members. After a wipe, the log names no
            members. An unknown boot is then accepted, because it may be the leader at a new
            address. The vote requests of that boot are ignored until the boot is verified.
        succession: What this node knows about clusters that have replaced one another.
        forwarded: Submits the writes that other nodes forward, or is None if they are refused.
        status: Answers status requests, or is None if they are refused.
        status_only: Whether the engine is stopped, so that only status requests are served.
        dual_stack: Whether `[::]` also accepts IPv4.
        copies: Answers requests for an early copy, or is None if they are refused.
    """

    identity: Identity
    bootstrap: BootstrapHandler | None
    reporter: Reporter
    warnings: LogOnce
    queue_bytes_max: int
    on_hello: HelloWatcher
    address_of: Callable[[PeerId], str | None]
    knows_members: Callable[[], bool]
    succession: Succession
    forwarded: Submit | None
    status: StatusSource | None
    status_only: bool
    dual_stack: DualStack | None = None
    copies: CopySource | None = None

    def __post_init__(self) -> None:
        self._port = TlsPort(self.identity.tls.of_peers, self._accept, _refusal_of_plaintext, self._on_failed_tls_handshake)
        self._acceptor = Acceptor(self._port.accept, self.dual_stack)
        self._open: dict[Connection, None] = {}
        """The open connections, in the order of their arrival."""
        self._by_peer: dict[PeerId, tuple[Connection, FrameWriter]] = {}
        """The newest connection of each admitted peer, which carries the answers to that peer."""
        self._reported_boots: dict[Connection, Lineage] = {}
        """The boots that the peer behind each connection reported, newest first."""
        self._verifying: set[PeerId] = set()
        self._answer_tasks = Tasks()
        self._all_gone = asyncio.Event()

    async def start(self, address: str) -> str:
        """Start listening, and return the real address, since the port may have been given as 0.

        Raises:
            TransportError: The address cannot be listened on.
        """
        host, port = split_address(address)
        try:
            real_host, real_port = await self._acceptor.start(host, port)
        except OSError as error:
            raise TransportError(f"cannot listen for peers on {address}: {error.strerror or error}") from error
        return f"[{real_host}]:{real_port}" if ":" in real_host else f"{real_host}:{real_port}"

    def answer_connection(self, peer: PeerId) -> tuple[Connection, FrameWriter] | None:
        """Return the newest connection that `peer` opened, if it is open."""
        return self._by_peer.get(peer)

    def drop_older(self, peer: PeerId, boot: Boot) -> None:
        """Close the peer's connection if it belongs to a boot other than `boot`. Messages of an
        outdated boot must not count.
        """
        if peer not in self._by_peer:
            return
        connection, _ = self._by_peer[peer]
        boots = self._reported_boots.get(connection, ())
        if boots and boots[0] != boot:
            connection.abort(f"node {peer.node_id} was restarted")

    def drop_distrusted(self) -> None:
        """Close the connections that the present TLS settings would not allow."""
        node_ids = {connection: peer.node_id for peer, (connection, _) in self._by_peer.items()}
        for connection in list(self._open):
            why = self.identity.tls.why_distrusted(connection.certificate, node_ids.get(connection))
            if why:
                self.warnings.warn("an open connection is refused", why)
                connection.abort(why)

    async def close(self) -> None:
        """Stop listening; return when every connection is closed."""
        await self._acceptor.close()
        await self._port.close()
        for task in self._answer_tasks:
            task.cancel()
        for connection in list(self._open):
            connection.abort("this node is stopping")
        while self._open:
            self._all_gone.clear()
            await self._all_gone.wait()

    def _on_failed_tls_handshake(self, error: Exception, host: str) -> None:
        why = self.identity.tls.count_refused("raft", error, f"a process at {host}")
        if why is not None:
            hint = f"; if it is a node of this cluster: {why.hint}" if why.hint else ""
            self.warnings.warn(f"a TLS handshake failed ({why.reason})", f"{why.detail}{hint}")

    def _accept(self, begun: float) -> Connection:
        """Return the protocol of a new connection, whose client began to send at the time `begun`."""
        connection = Connection(
            lambda frame: self._on_hello(connection, frame),
            lambda reason: self._on_lost(connection, reason),
            frame_bytes_max=HELLO_BYTES_MAX,
            queue_bytes_max=self.queue_bytes_max,
            on_open=lambda: self._make_room(connection.host),
        )
        self._open[connection] = None
        loop = asyncio.get_running_loop()
        time_left_s = max(0.0, begun + HELLO_TIMEOUT_S - loop.time())
        loop.call_later(time_left_s, connection.abort_unless_established, "no handshake in time")
        return connection

    def _make_room(self, host: str) -> None:
        """If a connection from `host` has exceeded a limit, close the connection that has waited
        longest for its handshake.

        Strangers that send nothing must not be able to keep members out.
        """
        silent = [connection for connection in self._open if connection.is_open and not connection.is_established]
        silent_of_host = [connection for connection in silent if connection.host == host]
        if len(silent_of_host) > SILENT_OF_HOST_MAX:
            oldest = silent_of_host[0]
        elif sum(connection.is_open for connection in self._open) > INBOUND_COUNT_MAX:
            oldest = silent[0]  # `silent` contains at least the new connection
        else:
            return
        self.warnings.warn(
            "too many inbound connections", f"closing connections that sent no handshake, such as one from {oldest.host}"
        )
        oldest.abort("too many connections")

    def _on_lost(self, connection: Connection, reason: str) -> None:
        self._open.pop(connection, None)
        self._reported_boots.pop(connection, None)
        for peer, (current, _) in list(self._by_peer.items()):
            if current is connection:
                del self._by_peer[peer]
        if connection.is_broken:
            self.warnings.warn("an inbound connection was closed", reason)
        if not self._open:
            self._all_gone.set()

    def _on_hello(self, connection: Connection, frame: bytes) -> None:
        """Check the dialer's certificate, and pass its hello to the handler for that kind of hello."""
        hello = decode_hello(frame)
        if self.status_only and not isinstance(hello, StatusHello):
            connection.abort("the engine of this node is stopped")
            return
        if connection.tls_context is not None and not self.identity.tls.trusts(connection.tls_context):
            connection.abort("a CA was removed during the handshake")
            return
        node_id = hello.node_id if isinstance(hello, PeerHello | StatusHello | CopyHello) else None
        why_no_peer = self.identity.tls.why_no_peer(connection.certificate, node_id)
        if why := why_no_peer or self.identity.tls.why_decommissioned(connection.certificate, node_id):
            claimed = "a process" if node_id is None else f"node {node_id}"
            self.warnings.warn("a peer is refused because of its certificate", f"{claimed}: {why}")
            self._reply_and_end(
                connection, Refused(f"{self.identity.me} refuses {claimed}: {why}", is_decommissioned=not why_no_peer)
            )
            return
        if connection.certificate is not None:
            self.identity.tls.met(connection.certificate, node_id)
        if isinstance(hello, BootstrapHello):
            self._on_bootstrap(connection, hello)
        elif isinstance(hello, ForwardHello):
            self._on_forward(connection, hello)
        elif isinstance(hello, StatusHello):
            self._on_status(connection, hello)
        elif isinstance(hello, CopyHello):
            self._on_copy(connection, hello)
        else:
            self._on_peer(connection, hello)

    def _on_peer(self, connection: Connection, hello: PeerHello) -> None:
        """Handle the hello of a node that wants to exchange Raft messages."""
        me = self.identity.me
        peer = PeerId(hello.node_id, hello.incarnation)
        if why := self._why_not_a_peer(hello):
            self.warnings.warn("a peer is refused", f"{peer}: {why}", peer)
            reply = self.succession.refusal(peer, hello, me) or Refused(f"{me} refuses {peer}: {why}")
            self._reply_and_end(connection, reply)
            return
        if hello.synced:  # this may exclude this node, which the welcome then says
            self.identity.boots.on_reminded(peer, hello.synced)
        if PeerId(hello.wanted_node_id, hello.wanted_incarnation) != me:
            # The dialer wants another node or incarnation. The welcome tells it which one is here.
            self._reply_and_end(connection, self.identity.welcome())
            return
        self._admit_or_verify(connection, hello, peer)

    def _why_not_a_peer(self, hello: PeerHello) -> str:
        """Return why the dialer cannot be another node of this cluster, or "" if it can."""
        if why := self.identity.why_foreign(hello):
            return why
        if hello.node_id == self.identity.me.node_id:
            return f"node id {hello.node_id} is this node's own"
        return ""

    def _admit_or_verify(self, connection: Connection, hello: PeerHello, peer: PeerId) -> None:
        """Admit a peer whose boot is known, or that has no address to verify it at. Otherwise verify the boot first."""
        me = self.identity.me
        address = self.address_of(peer)
        if address is None or self.identity.boots.is_known(peer, hello.boots):
            self._admit_unless_stale(connection, hello, peer)
        elif peer in self._verifying:
            self._reply_and_end(connection, Refused(f"{me} is verifying {peer} at {address}", is_unverified=True))
        else:
            connection.frames_from_now_on(_refuse_frame_before_reply, HELLO_BYTES_MAX)
            self._verifying.add(peer)
            self._answer_tasks.start(self._verify(connection, hello, peer, address))

    async def _verify(self, connection: Connection, hello: PeerHello, peer: PeerId, address: str) -> None:
        """Accept an unknown boot of a peer if the same boot answers at the member's address (docs/internals/design.md)."""
        try:
            welcome = await identify_peer(address, self.identity, peer.node_id, VERIFY_TIMEOUT_S)
        except TransportError as error:
            if self.knows_members():
                self._refuse_unverified(connection, peer, error)
            else:  # `address` may be out of date, and the peer may be the leader
                self._admit_unless_stale(connection, hello, peer)
            return
        finally:
            self._verifying.discard(peer)
        answering = PeerId(welcome.node_id, welcome.incarnation)
        boots = self.identity.boots
        is_verified = boots.learn_if_at_its_address(peer, hello.boots, answering, welcome.boots, welcome.is_unconfirmed)
        if is_verified:
            # The peer may have found out only now, from this node's hello, that it runs on an image.
            is_unconfirmed = hello.is_unconfirmed or welcome.is_unconfirmed
            self._admit_unless_stale(connection, msgspec.structs.replace(hello, is_unconfirmed=is_unconfirmed), peer)
        else:
            self._refuse_displaced(connection, peer, address)

    def _refuse_unverified(self, connection: Connection, peer: PeerId, error: TransportError) -> None:
        reason = f"{self.identity.me} cannot verify the restart of {peer}: {error}"
        self.warnings.warn("a restarted peer cannot be verified at its address", f"{peer}: {error}", peer)
        self._reply_and_end(connection, Refused(reason, is_unverified=True))

    def _refuse_displaced(self, connection: Connection, peer: PeerId, address: str) -> None:
        detail = f"another process answers for node {peer.node_id} at {address}"
        self.warnings.warn("a second process of a peer is refused", f"{peer}: {detail}", peer)
        self._reply_and_end(connection, Refused(f"{self.identity.me} refuses {peer}: {detail}", is_displaced=True))

    def _admit_unless_stale(self, connection: Connection, hello: PeerHello, peer: PeerId) -> None:
        """Accept a peer, unless it runs on an older copy of its data directory."""
        me = self.identity.me
        if why_stale := self.identity.boots.why_stale(peer, hello.boots):
            self._refuse_stale(connection, peer, why_stale)
            return
        if not connection.is_open:
            return
        if hello.boots and not hello.is_unconfirmed:
            # The peer participates. If it runs on a copied directory, the original is stale from here on.
            self.identity.boots.takes_part(peer, hello.boots[0])
        self.on_hello(peer, hello)
        self.succession.accepted(hello)
        self._close_predecessor(connection, hello, peer)
        self._by_peer[peer] = (connection, FrameWriter(me, peer))
        self._reported_boots[connection] = hello.boots
        receive = self.identity.while_recent(hello, self._receiver_for(hello, peer, me))
        connection.frames_from_now_on(receive, FRAME_BYTES_MAX)
        connection.carries_appends = True
        connection.send(encode_handshake(self.identity.welcome()))

    def _refuse_stale(self, connection: Connection, peer: PeerId, why: str) -> None:
        """Refuse a peer that runs on an older copy of its data directory.

        A refusal with `is_stale` fences the peer. A muted node must not fence anyone: what it knows of the peer may come
        from an older copy.
        """
        self.warnings.warn("a peer on an older copy of its data directory is refused", f"{peer}: {why}", peer)
        reason = f"{self.identity.me} refuses {peer}: {why}"
        may_fence = not self.identity.boots.is_muted()
        self._reply_and_end(connection, Refused(reason, is_stale=may_fence))

    def _receiver_for(self, hello: PeerHello, peer: PeerId, me: PeerId) -> Callable[[bytes], None]:
        """Return the function that handles the frames of an admitted peer.

        A node that knows no members may have admitted a boot that it could not verify. It follows such
        a boot, but ignores the boot's vote requests until the boot is verified.
        """
        receive = functools.partial(self.reporter.frame_received, FrameReader(peer, me), peer)
        if self.knows_members():
            return receive

        def counts(message: Message) -> bool:
            return not isinstance(message, VoteRequest) or self.identity.boots.is_known(peer, hello.boots)

        return functools.partial(receive, counts=counts)

    def _close_predecessor(self, connection: Connection, hello: PeerHello, peer: PeerId) -> None:
        """Close the earlier connection of a peer that has opened `connection`, if there is one."""
        if peer not in self._by_peer:
            return
        older, _ = self._by_peer.pop(peer)
        reason = "the peer opened a newer connection"
        uses_tls = connection.certificate or older.certificate
        is_same_boot = self._reported_boots.get(older) == hello.boots
        if uses_tls and is_same_boot:
            # The peer is switching to new TLS settings (`renewal`). It uses the older connection until it
            # gets the welcome, so its last messages may still be on their way.
            asyncio.get_running_loop().call_later(RETIRES_WITHIN_S, older.abort, reason)
        else:
            older.abort(reason)

    def _on_forward(self, connection: Connection, hello: ForwardHello) -> None:
        if self.forwarded is None:
            self._reply_and_end(connection, Refused("this node does not accept forwarded writes"))
        elif why := self._why_outsider(hello):
            self._reply_and_end(connection, Refused(why))
        else:
            serve_writes(connection, self.forwarded)
            connection.send(encode_handshake(self.identity.welcome()))

    def _on_status(self, connection: Connection, hello: StatusHello) -> None:
        if self.status is None:
            self._reply_and_end(connection, Refused("this node does not serve status requests"))
        elif why := self._why_outsider(hello):
            self._reply_and_end(connection, Refused(why))
        else:
            connection.frames_from_now_on(_refuse_frame_before_reply, HELLO_BYTES_MAX)
            self._answer_tasks.start(self._answer_status(connection, self.status, hello.digest_at))

    def _on_copy(self, connection: Connection, hello: CopyHello) -> None:
        if self.copies is None:
            self._reply_and_end(connection, Refused("this node does not send early copies"))
        elif why := self._why_outsider(hello):
            self._reply_and_end(connection, Refused(why))
        else:
            self._answer_tasks.start(self.copies(hello, CopyStream.accepted(connection)))

    def _why_outsider(self, hello: ForwardHello | StatusHello | CopyHello) -> str:
        identity = self.identity
        if (hello.version, hello.cluster, hello.cluster_id) == (WIRE_VERSION, identity.cluster, identity.cluster_id()):
            return ""
        return f"{identity.me} belongs to another cluster, or speaks another wire version"

    async def _answer_status(self, connection: Connection, status: StatusSource, digest_at: int | None) -> None:
        try:
            encoded_status = await status(digest_at)
            reply = encode_handshake(StatusReply(msgspec.Raw(encoded_status)), STATUS_BYTES_MAX)
        except Exception as error:  # noqa: BLE001 (whatever the source raises, the asker gets an answer)
            self.warnings.warn("sending the status to a member failed", repr(error), error=error)
            reply = encode_handshake(Refused(f"the request failed: {error}"))
        connection.send(reply)
        connection.finish()

    def _on_bootstrap(self, connection: Connection, hello: BootstrapHello) -> None:
        if hello.version != WIRE_VERSION:
            self._reply_and_end(connection, Refused(f"it speaks wire version {WIRE_VERSION}, not {hello.version}"))
        elif hello.cluster != self.identity.cluster:
            self._reply_and_end(
                connection, Refused(f"it belongs to cluster {self.identity.cluster!r}, not {hello.cluster!r}")
            )
        elif self.bootstrap is None:
            self._reply_and_end(connection, Refused("it does not accept bootstrap requests"))
        else:
            connection.frames_from_now_on(_refuse_frame_before_reply, HELLO_BYTES_MAX)
            self._answer_tasks.start(self._answer_bootstrap(connection, self.bootstrap, hello.request))

    async def _answer_bootstrap(
        self, connection: Connection, bootstrap: BootstrapHandler, request: BootstrapRequest
    ) -> None:
        try:
            result = bootstrap(request)
            reply: Reply = Answer(await result if inspect.isawaitable(result) else result)
        except Exception as error:  # noqa: BLE001 (whatever the handler raises, the asker gets an answer)
            self.warnings.warn("answering a bootstrap request failed", repr(error), error=error)
            reply = Refused(f"the request failed: {error}")
        self._reply_and_end(connection, reply)

    def _reply_and_end(self, connection: Connection, reply: Reply) -> None:
        connection.send(encode_handshake(reply))
        connection.finish()


def _refusal_of_plaintext() -> bytes:
    return encode_handshake(Refused("this node accepts only TLS; give the connecting node tls settings"))


def _refuse_frame_before_reply(_frame: bytes) -> None:
    raise TransportError("a second message arrived before the handshake was answered")
