"""Messages over TCP, with one outgoing connection to each peer and the incoming connections of the
peers.

Requests are sent over the outgoing connection, answers over the newest connection that the peer
opened. So each side detects the failure of the other on its own connection, and a node can answer a
leader whose address it does not know. Nothing here waits: a message that cannot be sent is dropped,
as the interface says.

Source: dissertation 10.2.1 (pipelining); etcd `rafthttp`; openraft `network/v2/`.
"""

from __future__ import annotations

import asyncio
import contextlib
import functools
from collections.abc import Callable, Mapping, Sequence
from typing import ClassVar, Final

from raft_engine.errors import TransportError
from raft_engine.transport.address_book import AddressBook
from raft_engine.transport.bootstrap import introduce
from raft_engine.transport.codec import FrameReader, FrameWriter
from raft_engine.transport.connection import Connection
from raft_engine.transport.copy_stream import CopySource
from raft_engine.transport.credentials import NodeTls
from raft_engine.transport.dialing import Backoff, Link
from raft_engine.transport.dual_stack import DualStack
from raft_engine.transport.forwarding import Submit
from raft_engine.transport.handshake import Identity, KindCheck, PeerHello, Refused
from raft_engine.transport.interface import TransportEvents
from raft_engine.transport.listener import BootstrapHandler, HelloWatcher, Listener
from raft_engine.transport.member_status import StatusSource
from raft_engine.transport.renewal import Renewal
from raft_engine.transport.replaced_cluster import Succession
from raft_engine.transport.reporting import LogOnce, Reporter
from raft_engine.transport.rollback_detection import Boots
from raft_engine.types.entry import Entry
from raft_engine.types.ids import Boot, PeerId
from raft_engine.types.membership import NodeAddress
from raft_engine.types.messages import RESPONSES, AppendRequest, Message

QUEUE_BYTES_MAX: Final = 32 * 1024 * 1024
"""The size of the queue for one peer; the last frame may exceed it."""


class TcpTransport:
    """A `Transport` over TCP.

    Args:
        cluster_id: May be a function, as a blank node learns its id while it is listening.
        bootstrap: Answers bootstrap requests. With None, such requests are refused.
        on_hello: Called with each accepted peer and its handshake.
        boots: The known boots of peers. Like `succession` and `tls`, this object outlives this
            transport.
        succession: The clusters that were replaced.
        forwarded: Carries out writes that other nodes forward. With None, such writes are refused.
        status: Returns the status of this node for other members.
        copies: Sends an early copy to a member that will be rebuilt. With None, such requests are refused.
        addresses: Knows the nodes that are not where the configuration says.
        kind: Refuses peers that run another kind of state machine.
        cluster_level: Returns the level that a peer's program must have.
        status_only: Close all connections but those that ask for the status.
        dual_stack: Whether `[::]` also accepts IPv4. With None, it does not.
    """

    delivers_from_loop: ClassVar[bool] = True

    def __init__(
        self,
        cluster: str,
        cluster_id: Callable[[], str] | str,
        me: PeerId,
        listen: str,
        *,
        bootstrap: BootstrapHandler | None = None,
        on_hello: HelloWatcher | None = None,
        boots: Boots | None = None,
        succession: Succession | None = None,
        forwarded: Submit | None = None,
        status: StatusSource | None = None,
        copies: CopySource | None = None,
        addresses: AddressBook | None = None,
        tls: NodeTls | None = None,
        kind: KindCheck | None = None,
        cluster_level: Callable[[], int] = lambda: 0,
        status_only: bool = False,
        dual_stack: DualStack | None = None,
        backoff_min_ms: int = 20,
        backoff_max_ms: int = 1000,
        queue_bytes_max: int = QUEUE_BYTES_MAX,
    ) -> None:
        self.listening_on = listen
        """The address as host:port. After `start` it is the real address, even if the port was
        given as 0.
        """
        self.dropped_count = 0
        """Messages that were not sent: no connection, a full queue, or too large."""
        self._succession = succession or Succession()
        get_cluster_id = cluster_id if callable(cluster_id) else lambda: cluster_id
        self._identity = Identity(
            cluster, get_cluster_id, me, boots or Boots(), self._succession.replaces, tls or NodeTls(), kind, cluster_level
        )
        self._on_hello = on_hello
        self._addresses = addresses or AddressBook()
        self._backoff = Backoff(backoff_min_ms, backoff_max_ms)
        self._queue_bytes_max = queue_bytes_max
        self._log = LogOnce()
        self._reporter = Reporter(None, self._log)
        self._listener = Listener(
            identity=self._identity,
            bootstrap=bootstrap,
            reporter=self._reporter,
            warnings=self._log,
            queue_bytes_max=queue_bytes_max,
            on_hello=self._on_peer_admitted,
            address_of=self._address_of,
            knows_members=self._knows_members,
            succession=self._succession,
            forwarded=forwarded,
            status=status,
            copies=copies,
            status_only=status_only,
            dual_stack=dual_stack,
        )
        self._links: dict[PeerId, tuple[Link, asyncio.Task[None]]] = {}
        """For each peer, the link that keeps the outgoing connection, and the task that runs the link."""
        self._introduction_addresses: dict[PeerId, str] = {}
        """The addresses that `introduce` was given."""
        self._cancelled_link_tasks: set[asyncio.Task[None]] = set()
        """The tasks of removed links, which are cancelled but have not finished yet."""
        self._to_flush: set[Connection] = set()
        """The connections that were given a frame since the last `flush`."""
        self._renewing: asyncio.Task[None] | None = None

    @property
    def misaddressed_count(self) -> int:
        """Received frames for or from another incarnation, which were dropped."""
        return self._reporter.misaddressed_count

    def connected_peers(self) -> set[PeerId]:
        """Return the peers to which this node has opened a connection that still works."""
        return {peer for peer, (link, _) in self._links.items() if link.connection is not None}

    async def introduce(self, addresses: Mapping[PeerId, str], timeout_s: float) -> None:
        """Send this node's identity to each of these members before listening, to learn whether its
        cluster was replaced.

        Until `set_peers` names members, this node dials these addresses to check that a connecting process
        is the member that it claims to be (see `rollback_detection`).
        """
        addresses = {peer: self._addresses.raft_address(peer.node_id, address) for peer, address in addresses.items()}
        self._introduction_addresses = addresses

        async def one(peer: PeerId, address: str) -> None:
            with contextlib.suppress(TransportError):
                reply = await introduce(address, self._identity, peer.node_id, timeout_s)
                if isinstance(reply, Refused):
                    self._succession.refused(peer, reply)

        await asyncio.gather(*(one(peer, address) for peer, address in addresses.items()))

    async def start(self, events: TransportEvents | None) -> None:
        """Begin to listen and to report. A transport without peers needs no `events`.

        Raises:
            TransportError: It is not possible to listen on the address.
        """
        self._reporter.events = events
        self._identity.boots.on_learned = self._on_boot_learned
        self.listening_on = await self._listener.start(self.listening_on)
        renewal = Renewal(self._identity.tls, lambda: [link for link, _ in self._links.values()], self._listener, self._log)
        self._renewing = asyncio.get_running_loop().create_task(renewal.run(), name="raft-renewal")

    def set_peers(self, peers: Mapping[PeerId, NodeAddress]) -> None:
        """Keep connections to exactly these peers, and reconnect if an address has changed. Other
        incarnations of this node are left out, because they have this node's own address.
        """
        me = self._identity.me.node_id
        wanted = {
            peer: self._addresses.raft_address(peer.node_id, address.raft)
            for peer, address in peers.items()
            if peer.node_id != me
        }
        self._identity.boots.members_are_at(wanted)
        outdated = [peer for peer, (link, _) in self._links.items() if wanted.get(peer) != link.address]
        for peer in outdated:
            self._remove_link(peer)
        for peer, address in wanted.items():
            if peer not in self._links:
                self._links[peer] = self._dial(peer, address)

    def _remove_link(self, peer: PeerId) -> None:
        link, task = self._links.pop(peer)
        link.end()
        task.cancel()
        self._cancelled_link_tasks.add(task)
        task.add_done_callback(self._cancelled_link_tasks.discard)

    def _knows_members(self) -> bool:
        """Return whether `set_peers` has named other members. The log of a blank or wiped node names none."""
        return bool(self._links)

    def _address_of(self, peer: PeerId) -> str | None:
        """Return the address at which a boot of `peer` can be verified, or None if none is known."""
        if not self._knows_members():
            remembered_address = self._identity.boots.addresses.get(peer)
            return remembered_address or self._introduction_addresses.get(peer)
        if peer not in self._links:
            return None
        link, _task = self._links[peer]
        return link.address

    def _on_peer_admitted(self, peer: PeerId, hello: PeerHello) -> None:
        """Dial back soon. A follower that hears its leader looks healthy, but cannot ask for votes without its own link."""
        if peer in self._links:
            link, _task = self._links[peer]
            link.peer_is_up.set()
        if self._on_hello is not None:
            self._on_hello(peer, hello)

    def _on_boot_learned(self, peer: PeerId, boot: Boot) -> None:
        """Close the connections of an earlier boot of the peer, because the messages of that boot
        must not count.
        """
        if peer in self._links:
            link, _task = self._links[peer]
            link.drop_older(boot)
        self._listener.drop_older(peer, boot)

    def _dial(self, peer: PeerId, address: str) -> tuple[Link, asyncio.Task[None]]:
        assert self._reporter.events is not None, "start comes before set_peers"
        deliver = functools.partial(self._reporter.frame_received, FrameReader(peer, self._identity.me), peer)
        link = Link(
            peer=peer,
            address=address,
            identity=self._identity,
            events=self._reporter,
            deliver=deliver,
            backoff=self._backoff,
            queue_bytes_max=self._queue_bytes_max,
            succession=self._succession,
        )
        return link, asyncio.get_running_loop().create_task(link.run(), name=f"raft-link-{peer}")

    def send(self, target: PeerId, message: Message) -> None:
        """Send a request over the connection to `target`. Send an answer over the newest
        connection that `target` has opened.
        """
        found = self._listener.answer_connection(target) if type(message) in RESPONSES else self._outgoing(target)
        if found is None:
            self.dropped_count += 1
            return
        connection, writer = found
        try:
            self._queue(connection, writer.encode(message))
        except TransportError as error:
            self._drop(target, error)

    def send_append(self, target: PeerId, request: AppendRequest, entries: Sequence[Entry]) -> None:
        """Send `request` with `entries`, whose records are sent unchanged. The entries are sent at
        once, so that the target can work while the next request is prepared.
        """
        link_and_task = self._links.get(target)
        link = None if link_and_task is None else link_and_task[0]
        if link is None or link.connection is None:
            self.dropped_count += 1
            return
        try:
            if not link.connection.send_now(link.writer.encode_append(request, entries)):
                self.dropped_count += 1
        except TransportError as error:
            self._drop(target, error)

    def _outgoing(self, target: PeerId) -> tuple[Connection, FrameWriter] | None:
        link_and_task = self._links.get(target)
        if link_and_task is None:
            return None
        link, _task = link_and_task
        return None if link.connection is None else (link.connection, link.writer)

    def _queue(self, connection: Connection, frame: bytes) -> None:
        """Send the first frame since the last `flush` at once, because it is usually the only one.
        Later frames share a system call.
        """
        is_first_frame = connection not in self._to_flush
        is_queued = connection.send_now(frame) if is_first_frame else connection.send(frame)
        if is_queued:
            self._to_flush.add(connection)
        else:
            self.dropped_count += 1

    def flush(self) -> None:
        """Send queued messages now."""
        while self._to_flush:
            self._to_flush.pop().flush()

    def _drop(self, target: PeerId, error: TransportError) -> None:
        self.dropped_count += 1
        self._log.warn("a message cannot be sent", str(error), target)

    async def close(self) -> None:
        """Stop listening and close all connections; nothing is reported any more."""
        self._reporter.events = None
        if self._renewing is not None:
            self._renewing.cancel()
            await asyncio.wait((self._renewing,))
        self.set_peers({})
        while self._cancelled_link_tasks:
            await asyncio.wait(self._cancelled_link_tasks)
        await self._listener.close()
