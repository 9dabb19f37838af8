"""Decides whether a node is ready. A ready node can serve requests, and has caught up since it was
last unable to serve them.

A follower's own commit index does not show how far the follower is behind. A linearizable read does
show that, because the read completes when the node has applied everything that the leader had
committed at the time.

The read is not repeated while the node is ready, because on a slow link it would fail on all followers at once.
Instead, a follower stops being ready if it has long had no connection to its leader. That never applies to the
leader itself, so a balancer keeps the one node that still serves.
"""

from __future__ import annotations

import asyncio
from typing import Final

from raft_engine.api.pending_write import missing_quorum
from raft_engine.api.raft import Raft
from raft_engine.common.system.tasks import settle
from raft_engine.management.control import NodeControl
from raft_engine.management.convert import metrics_of
from raft_engine.types.bootstrap import BootstrapState
from raft_engine.types.ids import Ticket
from raft_engine.types.metrics import ServerState
from raft_engine.types.outcomes import Outcome, ReadOutcome

PROBE_WAIT_S: Final = 0.5
"""How long a probe waits for the read: half the default timeout of Kubernetes."""
_CATCH_UP_MS: Final = 3_600_000.0
"""How long the read may take. Later probes wait for the same read, because under load a new read for each
probe would keep moving the index that the node has to reach.
"""
CUT_OFF_MS = 10_000.0
"""For how long a follower must have failed to connect to its leader. This covers several attempts that time out."""


class Readiness:
    """Answers the probes of one node, with at most one read in progress."""

    def __init__(self, node: NodeControl) -> None:
        self._node = node
        self._engine_starts = node.member.engine_starts
        """How often the engine had started at the last `_forget`. A read counts only for the engine that got it."""
        self._read: asyncio.Future[bool] | None = None
        """The latest read. Its result says whether the node has caught up, and True holds until `_forget`."""
        self._ticket: Ticket | None = None

    async def why_not_ready(self) -> str | None:
        """Return why the node is not ready, or None if it is ready."""
        node = self._node
        reason = _why_not_serving(node)
        if reason is not None or node.raft is None:  # a stopped engine is a reason too, which mypy cannot see
            self._forget()
            return reason
        read = self._current_read(node.raft)
        if not read.done():
            await asyncio.wait([read], timeout=PROBE_WAIT_S)
        if read.done() and read.result():
            return _why_not_serving(node)  # the node's state may have changed during the wait
        applied = metrics_of(node).applied.index
        return f"the node is not known to have caught up with the leader: it has applied the log up to {applied}"

    async def why_not_leading(self) -> str | None:
        """Return why the node is not a ready leader, or None if it is one.

        The probe asks no other node. On long links, a round trip could outlast it, and a balancer
        would then have no node left.
        """
        if (reason := await self.why_not_ready()) is not None:
            return reason
        metrics = metrics_of(self._node)
        if metrics.state is not ServerState.LEADER:
            return f"node {metrics.me.node_id} does not lead; node {metrics.leader} does"
        return missing_quorum(metrics) or None

    @property
    def _has_engine_restarted(self) -> bool:
        return self._engine_starts != self._node.member.engine_starts

    def _current_read(self, raft: Raft) -> asyncio.Future[bool]:
        """Return this engine's read that is in progress or has succeeded. If there is none, begin one."""
        if self._has_engine_restarted:
            self._forget()
        has_failed = self._read is not None and self._read.done() and not self._read.result()
        if self._read is None or has_failed:
            self._read = self._begin_read(raft)
        return self._read

    def _begin_read(self, raft: Raft) -> asyncio.Future[bool]:
        read: asyncio.Future[bool] = asyncio.get_running_loop().create_future()

        def done(outcome: Outcome) -> None:
            settle(read, isinstance(outcome, ReadOutcome))

        self._ticket = raft.submit_read(False, _CATCH_UP_MS, done)
        return read

    def _forget(self) -> None:
        """Make the next probe ask the leader again."""
        raft = self._node.raft
        if raft is not None and self._ticket is not None and not self._has_engine_restarted:
            raft.forget(self._ticket)
        self._read = self._ticket = None
        self._engine_starts = self._node.member.engine_starts


def _why_not_serving(node: NodeControl) -> str | None:
    metrics = metrics_of(node)
    if node.fatal is not None or metrics.fatal is not None:
        return f"the Raft engine failed: {node.fatal or metrics.fatal}"
    if node.raft is None:
        return "the Raft engine is stopped"
    if node.member.bootstrap_state is not BootstrapState.STARTED:
        return "the node is not initialised: it belongs to no cluster yet"
    if metrics.recovery is not None:
        return f"the node is recovering until its log holds entry {metrics.recovery.until.index}: {metrics.recovery.reason}"
    if metrics.out_of_service:
        return metrics.out_of_service
    # All disks may be slow at the same time, and all nodes would then be unready. So a stalled disk counts only while
    # entries wait for it, which is when `held_up_by` is set.
    if metrics.held_up_by:
        return metrics.held_up_by
    if metrics.leader is None:
        return "no leader is known"
    if metrics.restoring is not None:
        return "the node is installing a snapshot"
    return _why_cut_off(node.raft, node.election_timeout_max_ms)


def _why_cut_off(raft: Raft, election_timeout_max_ms: float) -> str | None:
    """Return why a follower has long been unable to reach the leader that it hears, or None."""
    outage = raft._leader_outage()  # noqa: SLF001 (not for applications)
    # A dead leader is forgotten after an election timeout. So a leader that is known for longer is alive.
    if outage is None or outage.lasted_ms < max(CUT_OFF_MS, 2 * election_timeout_max_ms):
        return None
    return (
        f"the node hears its leader, node {outage.leader}, "
        f"but has been unable to connect to it for {outage.lasted_ms / 1000:.0f} s: {outage.reason}"
    )
