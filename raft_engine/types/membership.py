"""The members of a cluster: voter sets, learners and their addresses.

A configuration names nodes by id and incarnation. A wiped node that returns is therefore a
different server, and one joint change can replace the old incarnation without changing any id.
Source: dissertation 4.3; openraft `membership/`.
"""

from __future__ import annotations

from collections.abc import Iterable

import msgspec

from raft_engine.types.ids import Incarnation, NodeId, PeerId
from raft_engine.types.levels import LEVEL
from raft_engine.types.log_id import BEFORE_LOG, LogId


class NodeAddress(msgspec.Struct, frozen=True):
    """The addresses of a node.

    Attributes:
        raft: The `host:port` on which it listens for other nodes.
        management: The URL of its HTTP API, or "" if raftctl cannot reach it.
    """

    raft: str
    management: str = ""


Member = NodeAddress
"""Another name for `NodeAddress`, used with `open_raft`."""


class Membership(msgspec.Struct, frozen=True, omit_defaults=True):
    """The voters and learners of a cluster.

    Attributes:
        configs: One set of voters, or two during a change; each maps node ids to incarnations.
        learners: The incarnation of each member that receives the log but does not vote.
        nodes: The addresses of all members.
        level: Which formats the members may use. It is 0 for as long as release 0.9.0 can be a member.
    """

    # Every release must encode a first configuration to the same bytes, so only `level` may be omitted. msgspec would
    # also omit a default that it can recognise, which the lambdas prevent.
    configs: tuple[dict[NodeId, Incarnation], ...] = msgspec.field(default_factory=lambda: ())
    learners: dict[NodeId, Incarnation] = msgspec.field(default_factory=lambda: {})  # noqa: PIE807
    nodes: dict[NodeId, NodeAddress] = msgspec.field(default_factory=lambda: {})  # noqa: PIE807
    level: int = 0

    @property
    def is_upgrade_finished(self) -> bool:
        """Whether the members may use every format of this release, so that no earlier release can be a member."""
        return self.level >= LEVEL

    @property
    def is_empty(self) -> bool:
        """Whether there are no members, as before the cluster is initialised."""
        return not self.configs and not self.learners

    @property
    def is_joint(self) -> bool:
        """Whether a change is in progress, so that decisions need a quorum of both sets."""
        return len(self.configs) > 1

    @property
    def allows_rejoin(self) -> bool:
        """Whether any one voter can be rebuilt, because the remaining voters are still a quorum."""
        return len(self.voter_ids()) >= 3

    def voters(self) -> set[PeerId]:
        """Return the voters of all sets."""
        return {PeerId(*item) for config in self.configs for item in config.items()}

    def members(self) -> set[PeerId]:
        """Return the voters and the learners."""
        return self.voters() | {PeerId(*item) for item in self.learners.items()}

    def voter_ids(self) -> list[NodeId]:
        """Return the sorted ids of the voters of all sets."""
        return sorted({node_id for config in self.configs for node_id in config})

    def is_voter(self, peer: PeerId) -> bool:
        """Return whether `peer` is a voter in this incarnation."""
        for config in self.configs:  # noqa: SIM110 (called for every batch, and a generator is several times slower)
            if config.get(peer.node_id) == peer.incarnation:
                return True
        return False

    def is_member(self, peer: PeerId) -> bool:
        """Return whether `peer` is a voter or a learner in this incarnation."""
        return self.is_voter(peer) or self.learners.get(peer.node_id) == peer.incarnation

    def names(self, node_id: NodeId) -> bool:
        """Return whether `node_id` is a member in any incarnation."""
        return any(node_id in config for config in self.configs) or node_id in self.learners

    def __str__(self) -> str:
        sets = "->".join("{" + ",".join(map(str, sorted(config))) + "}" for config in self.configs)
        learners = " learners{" + ",".join(map(str, sorted(self.learners))) + "}" if self.learners else ""
        return f"Membership{sets}{learners}"

    def __repr__(self) -> str:
        return self.__str__()


EMPTY_MEMBERSHIP = Membership()


class StoredMembership(msgspec.Struct, frozen=True):
    """A membership and the entry that established it.

    Attributes:
        log_id: The id of the entry.
        membership: The members from that entry on.
    """

    log_id: LogId = BEFORE_LOG
    membership: Membership = EMPTY_MEMBERSHIP


_encoder = msgspec.msgpack.Encoder()
_decoder = msgspec.msgpack.Decoder(Membership)


def encode_membership(membership: Membership) -> bytes:
    """Return the data of a membership entry; equal memberships give equal bytes."""
    configs = tuple(dict(sorted(config.items())) for config in membership.configs)
    learners, nodes = dict(sorted(membership.learners.items())), dict(sorted(membership.nodes.items()))
    return _encoder.encode(Membership(configs, learners, nodes, membership.level))


def decode_membership(data: bytes) -> Membership:
    """Return the membership in the `data` of a `MEMBERSHIP` entry.

    Raises:
        msgspec.MsgspecError: The data is not a membership.
    """
    try:
        return _decoder.decode(data)
    except (ValueError, RecursionError) as error:
        raise msgspec.ValidationError(str(error)) from error


def uniform(voters: Iterable[PeerId], nodes: dict[NodeId, NodeAddress], level: int = 0) -> Membership:
    """Return a configuration that is not joint, and so has one voter set. It has no learner."""
    return Membership(({peer.node_id: peer.incarnation for peer in sorted(voters)},), {}, nodes, level)
