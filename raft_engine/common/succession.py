"""The order in which voters are preferred as the next leader, when no operator has named one.

The leader applies this order when it hands over by itself (`core/succession.py`). raftctl applies
the same order when a plan must name the target, and on etcd.

Rules:
1. A voter that is ready is preferred to any other. It is ready if it receives entries and lacks only a few.
2. Among the ready voters, the fittest is chosen: a drained or damaged voter takes over only if no other can.
3. Among equally fit voters, the one that lags least is chosen, and then the one with the lowest id.
"""

from __future__ import annotations


def rank(node_id: int, is_ready: bool, fitness: int, lag: int) -> tuple[bool, int, int, int]:
    """Return the key by which the best successor sorts first. A lower `fitness` is better."""
    return not is_ready, fitness, lag, node_id
