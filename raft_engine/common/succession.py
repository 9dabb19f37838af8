"""The order in which voters are preferred as the next leader, when no operator has named one.

The leader applies this order when it hands over by itself (`core/succession.py`). raftctl applies
the same order among the voters whose disks and links are equally good.

Rules:
1. A voter that is ready is preferred to any other. It is ready if it receives entries and lacks only a few.
2. Among the ready voters, the fittest is chosen: a drained or damaged voter takes over only if no other can.
3. Among equally fit voters, the highest `leader_priority` wins. Then the one that lags least is chosen, and
   then the one with the lowest id.
4. A priority counts only while the voter is prompt. A voter that hangs, or is slow, still looks ready for
   thousands of entries. Its priority would hide that lag, and the leader would wait for it in vain.
"""

from __future__ import annotations


def rank(node_id: int, is_ready: bool, fitness: int, lag: int, priority: int = 0) -> tuple[bool, int, int, int, int]:
    """Return the key by which the best successor sorts first. A lower `fitness` and a higher `priority` are better."""
    return not is_ready, fitness, -priority, lag, node_id


def is_prompt(silent_ms: float | None, waiting_ms: float, election_timeout_max_ms: float) -> bool:
    """Return whether a voter can be expected to catch up and be elected within one election timeout (rule 4).

    Args:
        silent_ms: The age of the voter's last answer to the leader, or None if it has not answered.
        waiting_ms: How long the oldest entry that the voter lacks has waited.
    """
    is_answering = silent_ms is not None and silent_ms <= election_timeout_max_ms
    return is_answering and waiting_ms <= election_timeout_max_ms / 2
