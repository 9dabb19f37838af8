"""The clusters that this cluster has replaced, and the known boots of their nodes.

After the loss of a majority, a new cluster is made from the log of a surviving node. A node of the
old cluster that starts again must not serve the old cluster again. But an old node that has never
stopped shows that the majority was not really lost.

Source: docs/disaster.md.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import Final

import msgspec

from raft_engine.types.ids import Boot, Incarnation, Lineage, NodeId, PeerId
from raft_engine.types.log_id import LogId

REPLACED_MAX: Final = 16
"""How many replaced clusters are kept. The oldest is forgotten first."""
BOOTS_MAX: Final = 64
"""The number of boots that are kept for each replaced cluster, which limits the size of a handshake."""


class KnownBoot(msgspec.Struct, frozen=True, omit_defaults=True):
    """A boot of another node that this node knows, and the last address of that node's raft port.

    Attributes:
        took_part: Normally None. A node that starts on a copy of its directory takes no part in the
            cluster until the copy is confirmed. Meanwhile `boot` is that start, and this is the last
            start that did take part. It is kept so that the original directory is still accepted.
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
    """A cluster that another cluster has replaced.

    Attributes:
        boots: The last known boot of each node.
        last: The last entry that the new cluster took over. None if version 0.2 made the new cluster.
    """

    cluster_id: str
    boots: tuple[KnownBoot, ...] = ()
    last: LogId | None = None

    def is_still_running(self, peer: PeerId, lineage: Lineage) -> bool:
        """Return whether this boot of `peer` was already running when the cluster was replaced, so
        that the node never stopped.
        """
        if not lineage:
            return False
        return any(known.peer == peer and known.boot == lineage[0] for known in self.boots)


Replaced = tuple[ReplacedCluster, ...]


def merged(mine: Replaced, theirs: Iterable[ReplacedCluster]) -> Replaced:
    """Combine what two members of one cluster know, oldest cluster first, with the latest boot of
    each node.
    """
    known = {cluster.cluster_id: cluster for cluster in mine}
    for cluster in theirs:
        before = known.get(cluster.cluster_id)
        known[cluster.cluster_id] = cluster if before is None else _with_later_boots(before, cluster)
    return tuple(known.values())[-REPLACED_MAX:]


def _with_later_boots(mine: ReplacedCluster, theirs: ReplacedCluster) -> ReplacedCluster:
    """Return `mine` with the later boot of each node. Beyond `BOOTS_MAX` nodes, the lowest peer ids are kept."""
    boots = {known.peer: known for known in mine.boots}
    for known in theirs.boots:
        if known.peer not in boots or boots[known.peer].boot.number < known.boot.number:
            boots[known.peer] = known
    ordered = tuple(boots[peer] for peer in sorted(boots))
    return ReplacedCluster(cluster_id=mine.cluster_id, boots=ordered[:BOOTS_MAX], last=mine.last or theirs.last)
