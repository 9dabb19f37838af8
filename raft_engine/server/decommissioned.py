"""Decides which of the ids that the tokens file notes as decommissioned are refused, and notices this node's own refusal.

A note may be wrong or outdated, so it counts only against an id that is no member. But a node that was off may not know
the present members, and the noted one may be the only node that could tell it. So a node that finds no leader for
a while stops refusing, and no node refuses the leader that it follows.
"""

from __future__ import annotations

import time
from collections.abc import Callable, Collection
from typing import Final

from raft_engine.core.quorum import is_lost
from raft_engine.types.ids import NodeId
from raft_engine.types.metrics import Outline, RaftMetrics

PATIENCE_MIN_S = 5.0
_PATIENCE_ELECTIONS: Final = 5
"""With `PATIENCE_MIN_S`, this is long enough that neither a restart nor an election suspends the notes."""


class Decommissioned:
    """Applies the notes to what the engine knows. Call `refused` regularly, so that it sees when there is a leader."""

    def __init__(self, election_timeout_max_ms: Callable[[], float], now: Callable[[], float] = time.monotonic) -> None:
        self._election_timeout_max_ms = election_timeout_max_ms
        self._now = now
        self._sure_at = now()
        """When the engine last had a leader, or did not run."""

    def refused_without_engine(self, noted: frozenset[NodeId], members: Collection[NodeId]) -> frozenset[NodeId]:
        """Return the ids to refuse while the engine is stopped or starts. `members` are the last that it knew."""
        self._sure_at = self._now()
        return noted.difference(members)

    def refused(self, noted: frozenset[NodeId], seen: RaftMetrics) -> frozenset[NodeId]:
        """Return the ids to refuse now."""
        now = self._now()
        patience_s = max(PATIENCE_MIN_S, _PATIENCE_ELECTIONS * self._election_timeout_max_ms() / 1000)
        if _has_leader(seen):
            self._sure_at = now
        members = {*seen.membership.membership.nodes, *seen.committed_membership.membership.nodes}
        if not members or now - self._sure_at > patience_s:
            return frozenset()
        return noted - members - {seen.leader}


def _has_leader(seen: RaftMetrics) -> bool:
    return seen.leader is not None and all(alarm.code != "no_quorum" for alarm in seen.alarms)


def is_refused_by_voters(seen: Outline | RaftMetrics, refusing: Collection[NodeId]) -> bool:
    """Return whether this node has no leader, and those who refuse it as decommissioned leave it no majority.

    They do not answer its campaigns, from which it would otherwise learn of its removal.
    """
    if not refusing or seen.leader is not None:
        return False
    membership = seen.membership.membership
    return is_lost(membership.configs, {peer for peer in membership.voters() if peer.node_id in refusing})
