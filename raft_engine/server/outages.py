"""Notes in the leader's audit log when a member stops answering, and when it answers again.

A closed connection is no sign of that: a frozen or cut-off member keeps its connection, and a brief loss is no outage.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from typing import Final

from raft_engine.api.raft import Raft
from raft_engine.types.ids import NodeId
from raft_engine.types.metrics import RaftMetrics

OUTAGE_MS: Final = 3000.0
"""The shortest outage, unless the election timeout is longer."""
_INTERVAL_S: Final = 1.0


class Outages:
    """The silent members of one node, while it leads. `note` writes a line of the audit log."""

    def __init__(self, note: Callable[..., None], election_timeout_ms: float) -> None:
        self._note = note
        self._outage_ms = max(OUTAGE_MS, election_timeout_ms)
        self._heard_at_ms: dict[NodeId, float] = {}
        """When each member last answered, or else when this node began to expect an answer."""
        self._silent: set[NodeId] = set()
        self._checked_at_ms = 0.0

    async def keep_checking(self, running_engine: Callable[[], Raft | None]) -> None:
        loop = asyncio.get_running_loop()
        while True:
            await asyncio.sleep(_INTERVAL_S)
            raft = running_engine()
            self.check(None if raft is None else raft.metrics(), loop.time() * 1000)

    def check(self, metrics: RaftMetrics | None, now_ms: float) -> None:
        ages_ms = _ages_of_answers_ms(metrics)
        if now_ms - self._checked_at_ms >= self._outage_ms:  # this node was frozen, and has expected no answer meanwhile
            self._heard_at_ms = {member: self._heard_at_ms[member] for member in self._silent}
        self._checked_at_ms = now_ms
        self._heard_at_ms = {member: self._heard_at_ms.get(member, now_ms) for member in ages_ms}
        self._silent &= ages_ms.keys()
        for member, age_ms in ages_ms.items():
            silent_ms = now_ms - self._heard_at_ms[member]
            if age_ms is not None and age_ms < self._outage_ms:
                self._heard_at_ms[member] = now_ms - age_ms
                if member in self._silent:
                    self._silent.remove(member)
                    self._note("member_back", member=member, silent_ms=round(silent_ms))
            elif silent_ms >= self._outage_ms and member not in self._silent:
                self._silent.add(member)
                self._note("member_silent", member=member, silent_ms=round(silent_ms))


def _ages_of_answers_ms(metrics: RaftMetrics | None) -> dict[NodeId, float | None]:
    """Return the age of each member's last answer. Only a leader that sends heartbeats can expect answers."""
    if metrics is None or not metrics.replication:
        return {}
    if not (metrics.runtime_flags.enable_tick and metrics.runtime_flags.enable_heartbeat):
        return {}
    return {member: target.last_ack_ms_ago for member, target in metrics.replication.items() if target.peer != metrics.me}
