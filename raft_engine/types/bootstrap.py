"""Messages that form a new cluster: the initiator queries every first member, lets all prepare,
then starts them.

Blank nodes do not vote and incarnations are random, so the initiator has to collect the first
configuration. A node that belongs to a started cluster ends the attempt. These messages go between
raft addresses, before any engine runs.
Source: docs/decisions/0009-incarnations-and-bootstrap.md.
"""

from __future__ import annotations

import enum

import msgspec

from raft_engine.types.ids import Boot, Incarnation, NodeId, PeerId
from raft_engine.types.log_id import LogId
from raft_engine.types.membership import Membership, StoredMembership
from raft_engine.types.vote import Vote


class BootstrapState(enum.StrEnum):
    """The bootstrap state of a data directory."""

    BLANK = "blank"
    PREPARED = "prepared"
    STARTED = "started"


class BootstrapQuery(msgspec.Struct, frozen=True, tag="query"):
    """Ask a node for its identity and its bootstrap state. `asker`: a node that wants the answering
    node's `Recollection`. `claims`: the start of the asker that is about to participate, on a
    copied data directory. Before it answers, the node durably refuses the directory that was
    copied.
    """

    cluster: str
    asker: PeerId | None = None
    claims: Boot | None = None


class BootstrapPrepare(msgspec.Struct, frozen=True, tag="prepare"):
    """Store this first configuration, durably. A node that is started, or prepared for another
    configuration, refuses.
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
    """What a node reports to a voter on a copied data directory, which may have lost votes and
    entries (docs/decisions, 17).

    `last`: the end of its log, or the entry that it recovers up to if that is later.
    `committed_membership`, `membership`: the newest configuration that it knows to be committed,
    and the newest one of all. `known`: the newest start of the asker that it knows. `took_part`:
    the last one that participated, if `known` has not. `copied`: why this node may itself have lost
    data.
    """

    vote: Vote
    last: LogId
    committed_membership: StoredMembership
    membership: StoredMembership
    known: Boot | None = None
    copied: str = ""
    took_part: Boot | None = None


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
