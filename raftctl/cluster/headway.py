"""Tells whether a node that catches up gets closer to the leader.

Progress alone is not enough. A transfer that keeps starting over makes progress for ever, and so does a node that
is slower than the writes to the cluster.
"""

from __future__ import annotations

import math

from raftctl.cluster.models import index_of
from raftctl.cluster.observation import Observation


class Headway:
    """The furthest point that one node has reached in each phase of its catch-up."""

    def __init__(self) -> None:
        self._furthest: dict[str, float] = {}

    def note(self, observed: Observation, node: int) -> bool:
        """Record a poll, and return whether the node is further than ever before in any phase."""
        gains = {
            phase: position
            for phase, position in _positions(observed, node).items()
            if position > self._furthest.get(phase, -math.inf)
        }
        self._furthest |= gains
        return bool(gains)


def _positions(observed: Observation, node: int) -> dict[str, float]:
    """Return how far a node is in each phase that it has begun. A higher number is closer to the end.

    `sent` and `installed` are fractions of a snapshot. `stored` and `applied` are distances to the leader, negated.
    `joining` is the last index of a node that lacks the newest membership.
    """
    positions: dict[str, float] = {}
    replication = observed.replication(node)
    if replication is not None and replication.snapshot_size_bytes:
        positions["sent"] = replication.snapshot_sent_bytes / replication.snapshot_size_bytes
    if replication is not None and observed.lacks_membership(node):  # a fixed goal, however fast clients write
        positions["joining"] = index_of(replication.matching)
    if (lag := observed.lag(node)) is not None:
        positions["stored"] = -lag
    status = observed.status(node)
    if status is None:
        return positions
    if status.restoring is not None and status.restoring.size_bytes:
        positions["installed"] = status.restoring.restored_bytes / status.restoring.size_bytes
    if index_of(status.applied) and observed.leader is not None:
        positions["applied"] = index_of(status.applied) - index_of(observed.leader.last_log)
    return positions
