"""The messages that form a new cluster.

Blank nodes do not vote and incarnations are random, so one node has to collect the first
configuration. This initiator queries every initial member, has all members prepare, and then starts
them. The attempt ends if a node already belongs to a started cluster. These messages go between
raft addresses, before any engine runs. Source: docs/internals/design.md.
"""

from __future__ import annotations

import enum

import msgspec

from raft_engine.types.ids import Boot, Incarnation, NodeId, PeerId
from raft_engine.types.log_id import LogId
from raft_engine.types.membership import Membership, StoredMembership
from raft_engine.types.synced import Synced
from raft_engine.types.vote import Vote


class BootstrapState(enum.StrEnum):
    """The bootstrap state of a data directory."""

    BLANK = "blank"
    PREPARED = "prepared"
    STARTED = "started"


class BootstrapQuery(msgspec.Struct, frozen=True, tag="query"):
    """Ask a node for its identity and its bootstrap state.

    Attributes:
        asker: A node that wants the answering node's `Recollection`.
        claims: The boot with which the asker, on a copied data directory, is about to participate.
            Before the node answers, it durably records that it refuses the original directory.
        synced: How far the asker has come.
    """

    cluster: str
    asker: PeerId | None = None
    claims: Boot | None = None
    synced: tuple[Synced, ...] = ()


class BootstrapPrepare(msgspec.Struct, frozen=True, tag="prepare"):
    """Store this first configuration durably. A node refuses if it has started, or is prepared for
    another configuration.
    """

    cluster: str
    cluster_id: str
    membership: Membership


class BootstrapStart(msgspec.Struct, frozen=True, tag="start"):
    """Start the engine: all members have prepared."""

    cluster: str
    cluster_id: str


class BootstrapAbort(msgspec.Struct, frozen=True, tag="abort"):
    """Discard a preparation that was never started."""

    cluster: str
    cluster_id: str


BootstrapRequest = BootstrapQuery | BootstrapPrepare | BootstrapStart | BootstrapAbort


class Recollection(msgspec.Struct, frozen=True):
    """What a node reports to a voter that runs on a copied data directory (docs/internals/design.md).

    Such a voter, the asker, may have lost votes and entries.

    Attributes:
        last: The end of this node's log, or the entry that it is recovering up to if that is later.
        committed_membership: The newest configuration that this node knows to be committed.
        membership: The newest configuration that this node has.
        known: The asker's newest boot that this node knows.
        took_part: The asker's last boot that participated, if `known` has not.
        copied: Why this node may itself have lost data, such as `moved` or `fenced`, or "" if it has not.
        synced: How far this node and the other members have come, as far as this node knows.
        permits_revert: Whether this node leads, and lets the asker return with less than it acknowledged.
    """

    vote: Vote
    last: LogId
    committed_membership: StoredMembership
    membership: StoredMembership
    known: Boot | None = None
    copied: str = ""
    took_part: Boot | None = None
    synced: tuple[Synced, ...] = ()
    permits_revert: bool = False


class BootstrapReply(msgspec.Struct, frozen=True):
    """The state of the answering node after the request. `error` is empty on success."""

    node_id: NodeId
    incarnation: Incarnation
    state: BootstrapState
    cluster_id: str = ""
    membership: Membership | None = None
    error: str = ""
    recollection: Recollection | None = None
    """Present if the request has an `asker` and the engine runs."""
    machine_kind: str = ""
    """The kind of the node's state machine, as in the handshake between peers."""
    admits: bool = False
    """Whether the `asker` is a member, or has this leader's permission to return empty."""
    level: int = 0
    """The level of the node's program (`levels.py`)."""
