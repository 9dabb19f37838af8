"""The clusters that this one has replaced, and the known starts of their nodes.

After the loss of a majority, a new cluster is made from the log of a surviving node. A node of the
old cluster that starts again must not continue; one that has never stopped shows that the majority
was not lost.
Source: docs/disaster.md.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import Final

import msgspec

from raft_engine.types.ids import Boot, Incarnation, Lineage, NodeId, PeerId
from raft_engine.types.log_id import LogId

REPLACED_MAX: Final = 16
"""The number of clusters that are kept, newest first."""
BOOTS_MAX: Final = 64
"""The number of starts that are kept for each of them, which limits the size of a handshake."""


class KnownBoot(msgspec.Struct, frozen=True, omit_defaults=True):
    """A start of another node that this one knows, and the last address of its raft port.

    `took_part`: the last start of that node that participated, if `boot` is on a copied directory
    and has not taken part.
    """

    node_id: NodeId
    incarnation: Incarnation
    boot: Boot
    address: str = ""
    took_part: Boot | None = None

    @property
    def peer(self) -> PeerId:
        return PeerId(self.node_id, self.incarnation)


class ReplacedCluster(msgspec.Struct, frozen=True, omit_defaults=True):
    """A cluster whose place another one has taken.

    `boots`: the last known start of each node. `last`: its last entry that the successor continues;
    None if version 0.2 made the successor.
    """

    cluster_id: str
    boots: tuple[KnownBoot, ...] = ()
    last: LogId | None = None

    def is_still_running(self, peer: PeerId, lineage: Lineage) -> bool:
        """Return whether this start of `peer` was already running when the cluster was replaced:
        the node never stopped.
        """
        return any(known.peer == peer and known.boot == lineage[0] for known in self.boots if lineage)


Replaced = tuple[ReplacedCluster, ...]


def merged(mine: Replaced, theirs: Iterable[ReplacedCluster]) -> Replaced:
    """Return the combined knowledge of two members of one cluster, oldest first, with the latest
    start of each node.
    """
    known = {cluster.cluster_id: cluster for cluster in mine}
    for cluster in theirs:
        before = known.get(cluster.cluster_id)
        known[cluster.cluster_id] = cluster if before is None else _with_later_boots(before, cluster)
    return tuple(known.values())[-REPLACED_MAX:]


def _with_later_boots(mine: ReplacedCluster, theirs: ReplacedCluster) -> ReplacedCluster:
    boots = {known.peer: known for known in mine.boots}
    for known in theirs.boots:
        if known.peer not in boots or boots[known.peer].boot.number < known.boot.number:
            boots[known.peer] = known
    return ReplacedCluster(
        mine.cluster_id, tuple(boots[peer] for peer in sorted(boots))[:BOOTS_MAX], mine.last or theirs.last
    )
