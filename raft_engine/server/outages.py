"""Notes in the audit log when a node has no leader, and when a member stops answering the leader or answers again.

A closed connection is no sign of that: a frozen or cut-off member keeps its connection, and a brief loss is no outage.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Mapping
from typing import Final

from raft_engine.api.raft import Raft
from raft_engine.types.ids import NodeId
from raft_engine.types.metrics import RaftMetrics

OUTAGE_MS: Final = 3000.0
"""The shortest outage, unless the election timeout is longer."""
_INTERVAL_S: Final = 1.0


class Outages:
    """The outages that one node sees. `note` writes a line of the audit log."""

    def __init__(self, note: Callable[..., None], election_timeout_ms: float) -> None:
        self._note = note
        self._outage_ms = max(OUTAGE_MS, election_timeout_ms)
        self._heard_at_ms: dict[NodeId, float] = {}
        """When each member last answered, or else when this node began to expect an answer."""
        self._silent: set[NodeId] = set()
        self._checked_at_ms = 0.0
        self._expects_since_ms = 0.0
        """When this node was last frozen or without a leader. It could expect no answer then."""
        self._led_at_ms: float | None = None
        self._has_noted_no_leader = False

    async def keep_checking(self, running_engine: Callable[[], Raft | None]) -> None:
        loop = asyncio.get_running_loop()
        while True:
            await asyncio.sleep(_INTERVAL_S)
            self.check(_metrics_of(running_engine()), loop.time() * 1000)  # a variable would keep a stopped engine alive

    def check(self, metrics: RaftMetrics | None, now_ms: float) -> None:
        was_frozen = now_ms - self._checked_at_ms >= self._outage_ms
        self._checked_at_ms = now_ms
        lacks_leader = (
            metrics is not None and metrics.leader is None and metrics.me.node_id in metrics.membership.membership.nodes
        )
        if was_frozen or lacks_leader:
            self._expects_since_ms = now_ms
        if not lacks_leader:
            self._led_at_ms, self._has_noted_no_leader = now_ms, False
            self._check_members(_ages_of_answers_ms(metrics), now_ms)
        elif self._led_at_ms is None:
            self._led_at_ms = now_ms
        elif now_ms - self._led_at_ms >= self._outage_ms and not self._has_noted_no_leader:
            self._has_noted_no_leader = True
            self._note("no_leader", silent_ms=round(now_ms - self._led_at_ms))

    def _check_members(self, ages_ms: Mapping[NodeId, float | None], now_ms: float) -> None:
        self._heard_at_ms = {member: self._heard_at_ms.get(member, now_ms) for member in ages_ms}
        self._silent &= ages_ms.keys()
        for member, age_ms in ages_ms.items():
            silent_ms = now_ms - self._heard_at_ms[member]
            if age_ms is not None and age_ms < self._outage_ms:
                self._heard_at_ms[member] = now_ms - age_ms
                if member in self._silent:
                    self._silent.remove(member)
                    self._note("member_back", member=member, silent_ms=round(silent_ms))
            elif min(silent_ms, now_ms - self._expects_since_ms) >= self._outage_ms and member not in self._silent:
                self._silent.add(member)
                self._note("member_silent", member=member, silent_ms=round(silent_ms))


def _metrics_of(raft: Raft | None) -> RaftMetrics | None:
    return None if raft is None else raft.metrics()


def _ages_of_answers_ms(metrics: RaftMetrics | None) -> dict[NodeId, float | None]:
    """Return the age of each member's last answer. Only a leader that sends heartbeats can expect answers."""
    if metrics is None or not metrics.replication:
        return {}
    if not (metrics.runtime_flags.enable_tick and metrics.runtime_flags.enable_heartbeat):
        return {}
    return {member: target.last_ack_ms_ago for member, target in metrics.replication.items() if target.peer != metrics.me}
