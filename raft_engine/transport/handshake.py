"""The handshake on a new connection: both sides identify themselves.

    dialer                              acceptor
    PeerHello (identity, wanted   ──►
      receiver)                   ◄──   Welcome (identity), or Refused (reason)
    message frames, both ways

    BootstrapHello (a request)    ──►
                                  ◄──   Answer, or Refused; then the connection ends

    ForwardHello                  ──►
                                  ◄──   a reply; unless it is Refused, forwarded writes follow

    StatusHello                   ──►
                                  ◄──   StatusReply, or Refused; then the connection ends

The acceptor identifies itself also to a dialer that wants another incarnation of this node, so that
the dialer learns that the node was replaced; then it ends the connection. Handshake messages are
JSON after a length and a magic word, so that any version can read them. They are small, and nothing
else is read before them.
etcd `rafthttp` compares cluster id, server version and receiver id on each new stream.

A `StatusReply` has the status as in `GET /v1/status`, unless the `StatusHello` asks for something else.

With `[tls]`, all of this is inside TLS 1.3, without session tickets. The first bytes show whether a
dialer uses TLS. A TLS handshake begins with `16 03` and a third byte that is not 0. Read as a length,
those bytes would exceed the bound of a handshake message, so TLS cannot be mistaken for plaintext.

Both sides present certificates. The acceptor's certificate must have the DNS name `node-ID.DOMAIN` of
the member that was dialed. The dialer's certificate must have the name for the `node_id` in its
handshake. For `bootstrap` and `forward`, the name of any node is enough.

A dialer in plaintext gets `refused`, unless `tls.mode` is `allow`. With `allow`, a node also dials in
plaintext if the other side does not answer with TLS.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass, field
from typing import Any, Final, Protocol

import msgspec

from raft_engine.build import __version__
from raft_engine.errors import TransportError
from raft_engine.transport.codec import LENGTH, WIRE_VERSION, pack_peer
from raft_engine.transport.credentials import NodeTls
from raft_engine.transport.rollback_detection import Boots
from raft_engine.types.bootstrap import BootstrapReply, BootstrapRequest
from raft_engine.types.ids import Incarnation, Lineage, NodeId, PeerId
from raft_engine.types.levels import LEVEL, why_too_old
from raft_engine.types.replaced import Replaced
from raft_engine.types.synced import Synced
from raft_engine.types.unreadable import UNREADABLE

HELLO_BYTES_MAX: Final = 64 * 1024
"""Limits the memory that an unauthenticated peer can occupy; a first membership of 200 nodes
fits."""
_MAGIC: Final = b"raft"


class PeerHello(msgspec.Struct, frozen=True, tag="peer"):
    """The identity of the dialer, and of the node that it wants to send messages to.

    Attributes:
        boots: The dialer's latest boots, newest first (`rollback_detection`).
        replaces: The clusters that the dialer's cluster has replaced (`replaced_cluster`).
        is_unconfirmed: The dialer runs on a copied data directory, and has not participated in this
            boot.
        machine_kind: `store` or `application`, or "" if the dialer does not say what it runs.
        release: The version of raft_engine that the dialer runs, or "" for 0.9.0 and earlier. `version` is that of the wire.
        synced: How far the wanted node had come, as far as the dialer knows (`rollback_detection`).
        level: The level of the dialer's program (`types/levels.py`).
    """

    version: int
    cluster: str
    cluster_id: str
    node_id: NodeId
    incarnation: Incarnation
    wanted_node_id: NodeId
    wanted_incarnation: Incarnation
    boots: Lineage = ()
    replaces: Replaced = ()
    is_unconfirmed: bool = False
    machine_kind: str = ""
    release: str = ""
    synced: tuple[Synced, ...] = ()
    level: int = 0


class BootstrapHello(msgspec.Struct, frozen=True, tag="bootstrap"):
    """A bootstrap request on a connection of its own."""

    version: int
    cluster: str
    request: BootstrapRequest


class ForwardHello(msgspec.Struct, frozen=True, tag="forward"):
    """The dialer wants to pass on writes: transport/forwarding.py."""

    version: int
    cluster: str
    cluster_id: str


class StatusHello(msgspec.Struct, frozen=True, tag="status", omit_defaults=True):
    """A member wants to know the status of the acceptor: transport/member_status.py.

    The field `digest_at` asks for something else in place of the status.

    - An index asks for the digest at that entry (server/scrub.py). The reply is a `DigestAnswer`
      (`types/comparison.py`) as an object, or null if the engine is stopped.
    - 0 asks the leader to append an entry at which every node computes its digest.
    - -1 asks for the acceptor's `Needs` (`types/deploys.py`).
    - -3 asks for the ids that the acceptor's tokens file revokes (`server/peer_revocations.py`).
    """

    version: int
    cluster: str
    cluster_id: str
    node_id: NodeId
    incarnation: Incarnation
    digest_at: int | None = None


class CopyHello(msgspec.Struct, frozen=True, tag="copy"):
    """A member wants the file that the acceptor has reserved at the entry `index`: transport/copy_stream.py.

    `algorithm` is the hash with which the member will compare that file. 0.9.0 sends none.
    """

    version: int
    cluster: str
    cluster_id: str
    node_id: NodeId
    incarnation: Incarnation
    index: int
    algorithm: str = ""


class Welcome(msgspec.Struct, frozen=True, tag="welcome"):
    """The identity of the acceptor, which accepts messages from the dialer. `PeerHello` describes
    the fields.
    """

    version: int
    cluster: str
    cluster_id: str
    node_id: NodeId
    incarnation: Incarnation
    boots: Lineage = ()
    replaces: Replaced = ()
    is_unconfirmed: bool = False
    machine_kind: str = ""
    release: str = ""
    level: int = 0


class Answer(msgspec.Struct, frozen=True, tag="answer"):
    """The answer to a BootstrapHello."""

    reply: BootstrapReply


class StatusReply(msgspec.Struct, frozen=True, tag="report"):
    """The answer to a StatusHello."""

    status: msgspec.Raw


class CopyReply(msgspec.Struct, frozen=True, tag="file"):
    """The answer to a CopyHello, with the acceptor's own `algorithm`."""

    size_bytes: int
    algorithm: str = ""


class Refused(msgspec.Struct, frozen=True, tag="refused"):
    """The acceptor refuses the dialer.

    Attributes:
        reason: The explanation for people.
        is_stale: The acceptor knows a later boot of the dialer, so the dialer runs on an older copy of
            its directory. This fences the dialer.
        is_displaced: Another process answers at the dialer's address. The dialer records who reported this.
        is_unverified: No process answered at that address in time. A retry may succeed.
        superseded_by: The id of the cluster that replaced the dialer's cluster.
        is_rival: A cluster replaced the dialer's cluster, but the dialer's process has kept running since
            before that, so both clusters run. The dialer records the acceptor as a rival.
        is_decommissioned: The dialer is no member, and the acceptor's tokens file notes it as decommissioned.
    """

    reason: str
    is_stale: bool = False
    is_displaced: bool = False
    is_unverified: bool = False
    superseded_by: str = ""
    is_rival: bool = False
    is_decommissioned: bool = False


Hello = PeerHello | BootstrapHello | ForwardHello | StatusHello | CopyHello
Reply = Welcome | Answer | StatusReply | CopyReply | Refused

_encoder: Final = msgspec.json.Encoder()
_hello_decoder: Final = msgspec.json.Decoder(Hello)
_reply_decoder: Final = msgspec.json.Decoder(Reply)


def encode_handshake(handshake: Hello | Reply, bytes_max: int = HELLO_BYTES_MAX) -> bytes:
    """Return the frame of a hello or of its reply.

    Raises:
        TransportError: The message is too long.
    """
    body = _encoder.encode(handshake)
    length = LENGTH.size + len(_MAGIC) + len(body)
    if length > bytes_max:
        raise TransportError(f"a handshake message of {length} bytes exceeds the bound of {bytes_max} bytes")
    return LENGTH.pack(length) + _MAGIC + body


def decode_hello(frame: bytes) -> Hello:
    """Return the handshake of a dialer.

    Raises:
        TransportError: The frame is not a hello.
    """
    hello: Hello = _decode(_hello_decoder, frame)
    if isinstance(hello, PeerHello):
        pack_peer(PeerId(hello.node_id, hello.incarnation))  # raises if the id or the incarnation is malformed
    return hello


def decode_reply(frame: bytes) -> Reply:
    """Return the reply of an acceptor.

    Raises:
        TransportError: The frame is not a reply to a hello.
    """
    reply: Reply = _decode(_reply_decoder, frame)
    if isinstance(reply, Welcome):
        pack_peer(PeerId(reply.node_id, reply.incarnation))  # raises if the id or the incarnation is malformed
    elif isinstance(reply, StatusReply):
        return StatusReply(reply.status.copy())  # a `Raw` refers to the frame, which is about to be released
    return reply


def _decode(decoder: msgspec.json.Decoder[Any], frame: bytes) -> Any:
    body_from = LENGTH.size + len(_MAGIC)
    if frame[LENGTH.size : body_from] != _MAGIC:
        raise TransportError("the other side does not speak the raft_engine protocol")
    try:
        return decoder.decode(frame[body_from:])
    except UNREADABLE as error:
        raise TransportError(f"handshake cannot be decoded: {error}") from error


class KindCheck(Protocol):
    """Compares the kinds of two nodes' state machines. `announced` is the kind of this node."""

    announced: str

    def why_refused(self, announced: str) -> str:
        """Return why another node is refused for the kind that it has announced, or "" if it is accepted."""
        ...


@dataclass(eq=False, repr=False)
class Identity:
    """The identity of this node. `cluster_id` is a function, as a blank node learns its cluster id
    while it is listening.
    """

    cluster: str
    cluster_id: Callable[[], str]
    me: PeerId
    boots: Boots = field(default_factory=Boots)
    replaces: Callable[[], Replaced] = lambda: ()
    tls: NodeTls = field(default_factory=NodeTls)
    kind: KindCheck | None = None
    cluster_level: Callable[[], int] = lambda: 0

    def __post_init__(self) -> None:
        pack_peer(self.me)  # raises if the id or the incarnation is malformed

    def hello(self, wanted: PeerId) -> PeerHello:
        own = self.welcome()
        return PeerHello(
            version=own.version,
            cluster=own.cluster,
            cluster_id=own.cluster_id,
            node_id=own.node_id,
            incarnation=own.incarnation,
            wanted_node_id=wanted.node_id,
            wanted_incarnation=wanted.incarnation,
            boots=own.boots,
            replaces=own.replaces,
            is_unconfirmed=own.is_unconfirmed,
            machine_kind=own.machine_kind,
            release=own.release,
            level=own.level,
            synced=self.boots.held_against(wanted.node_id),
        )

    def welcome(self) -> Welcome:
        return Welcome(
            version=WIRE_VERSION,
            cluster=self.cluster,
            cluster_id=self.cluster_id(),
            node_id=self.me.node_id,
            incarnation=self.me.incarnation,
            boots=self.boots.mine,
            replaces=self.replaces(),
            is_unconfirmed=self.boots.is_unconfirmed(),
            machine_kind=self.kind.announced if self.kind else "",
            release=__version__,
            level=LEVEL,
        )

    def why_foreign(self, other: PeerHello | Welcome) -> str:
        """Return why `other` does not belong to this cluster, or an empty string if it does.

        The names must be equal. The ids must be equal if both are known: a blank node has no
        cluster id yet. The same holds for the kinds of their state machines.
        """
        cluster_id = self.cluster_id()
        if other.version != WIRE_VERSION:
            return f"it speaks wire version {other.version}, this node {WIRE_VERSION}"
        if other.cluster != self.cluster:
            return f"it belongs to cluster {other.cluster!r}, not {self.cluster!r}"
        if other.cluster_id and cluster_id and other.cluster_id != cluster_id:
            return f"it belongs to another cluster named {self.cluster!r} (id {other.cluster_id}, not {cluster_id})"
        if too_old := why_too_old(other.level, self.cluster_level()):
            return too_old
        return self.kind.why_refused(other.machine_kind) if self.kind else ""

    def while_recent(self, other: PeerHello | Welcome, receive: Callable[[bytes], None]) -> Callable[[bytes], None]:
        """Return a receiver of frames that ends the connection once the cluster's level is beyond the peer's program."""
        if other.level >= LEVEL:
            return receive

        def checked(frame: bytes) -> None:
            if too_old := why_too_old(other.level, self.cluster_level()):
                raise TransportError(f"node {other.node_id} is refused: {too_old}")
            receive(frame)

        return checked
