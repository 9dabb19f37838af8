"""The state that a node must never lose: its vote, and up to which entry it is recovering.

Source: Raft paper figure 2 (persistent state); etcd `raftpb.HardState`.
"""

from __future__ import annotations

import msgspec

from raft_engine.types.log_id import LogId
from raft_engine.types.vote import NO_VOTE, Vote


class Recovery(msgspec.Struct, frozen=True):
    """Marks a node that was wiped with its vote kept. Until the node's log holds `until`, the node
    neither campaigns nor serves reads.
    """

    until: LogId
    reason: str


class HardState(msgspec.Struct, frozen=True):
    """The state that a node must never lose, saved atomically before any message that depends on
    it.

    Attributes:
        vote: The node's term and vote.
        recovery: Set while a wiped node catches up. Until then it neither campaigns nor serves
            reads.
    """

    vote: Vote = NO_VOTE
    recovery: Recovery | None = None
