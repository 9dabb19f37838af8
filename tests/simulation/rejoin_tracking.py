"""Records which nodes were wiped, lost or set back, and whether they became full members again.

A node is back when the leader counts it again under its current incarnation, and when everything
that was committed before it left is durable on the node. If the node loses its data again before
that, it is tracked anew from that loss.
"""

from __future__ import annotations

from collections import Counter
from typing import Any, Final, NamedTuple

from raft_engine.core.progress import Mode
from raft_engine.testing.sim.cluster import SimCluster
from raft_engine.testing.sim.faults import Way
from raft_engine.testing.sim.node import SimNode
from raft_engine.testing.sim.operators import LOOK_EVERY_MS
from raft_engine.testing.simulator import Simulation
from raft_engine.types.ids import NodeId

WAYS: Final = (Way.PLANNED, Way.BLANK, Way.BY_HAND, Way.OLDER_COPY)


class _Away(NamedTuple):
    way: Way
    must_hold: int
    """The commit index of the cluster when the node lost its data."""


class Returns:
    """Counts the nodes that are away."""

    def __init__(self, simulation: SimCluster) -> None:
        self.begun: Counter[str] = Counter()
        self.completed: Counter[str] = Counter()
        self.overtaken: Counter[str] = Counter()
        """The nodes that lost data again before they were back."""
        self._simulation = simulation
        self._away: dict[NodeId, _Away] = {}

    def begin(self, node: SimNode, way: Way) -> None:
        """Record that a node has lost data."""
        self.begun[way] += 1
        before = self._away.get(node.node_id)
        if before is not None:
            self.overtaken[before.way] += 1
        self._away[node.node_id] = _Away(way, len(self._simulation.committed))

    def look(self) -> None:
        """Count the nodes that are back."""
        leader = self._simulation.leader()
        if leader is None or not self._away:
            return
        for node_id, away in sorted(self._away.items()):
            node = self._simulation.nodes[node_id]
            if _is_back(node, leader, away.must_hold):
                del self._away[node_id]
                self.completed[away.way] += 1
                self._simulation.note("back", f"{node.me} after: {away.way}")


class TrackedSimulation(Simulation):
    """A simulation that counts its `returns`."""

    def __init__(self, *arguments: Any, **options: Any) -> None:
        super().__init__(*arguments, **options)
        self.returns = Returns(self)
        self._keep_looking()

    def _keep_looking(self) -> None:
        self.returns.look()
        self.at(LOOK_EVERY_MS, self._keep_looking)

    def note_loss(self, node: SimNode, way: Way) -> None:
        super().note_loss(node, way)
        self.returns.begin(node, way)

    def _check_healed(self) -> None:
        self.returns.look()
        super()._check_healed()


def _is_back(node: SimNode, leader: SimNode, must_hold: int) -> bool:
    if node.engine is None:
        return False
    leading = leader.leading
    is_recovering = node.state.recovery is not None or node.durable.hard_state.recovery is not None
    if leading is None or is_recovering or node.durable.last.index < must_hold:
        return False
    progress = leading.progress.get(node.me)
    return node is leader or (progress is not None and progress.mode is Mode.REPLICATE and progress.matching >= must_hold)
