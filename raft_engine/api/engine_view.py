"""What `Raft` shows of a running engine: metrics, waits for a state, changes of the leader."""

from __future__ import annotations

from collections.abc import AsyncIterator

from raft_engine.api.leader_watch import LeaderChange, LeadershipCallback, LeadershipWatch, leader_changes
from raft_engine.api.wait import Wait
from raft_engine.config import Config
from raft_engine.runtime.loop import EngineLoop
from raft_engine.runtime.metrics_watch import Watch
from raft_engine.types.counters import Counters
from raft_engine.types.ids import NodeId, Term
from raft_engine.types.metrics import RaftMetrics, RuntimeFlags, ServerState


class EngineView:
    """Reads the state of an engine. Nothing here changes it."""

    def __init__(self, loop: EngineLoop) -> None:
        self._loop = loop
        self._watch: Watch = loop.watch

    def metrics(self) -> RaftMetrics:
        """Return the current metrics of the engine; after its end, the last ones."""
        return self._loop.watch.current()

    @property
    def term_and_leader(self) -> tuple[Term, NodeId | None]:
        """The term and the known leader: what most callers of `metrics` need, at a hundredth of its
        cost. Used on the engine's event loop.
        """
        return self._loop.term_and_leader

    @property
    def counters(self) -> Counters:
        """Batches, entries, messages and events since the start of the engine. Read-only."""
        return self._loop.counters

    @property
    def version(self) -> int:
        """The version of the metrics; it changes with them."""
        return self._watch.version

    async def wait_change(self, version: int, timeout_s: float) -> RaftMetrics:
        """Return the metrics once their version is not `version`, or when the time is up."""
        return await self._watch.wait_change(version, timeout_s)

    def wait(self, timeout_s: float = 10.0) -> Wait:
        """Wait until the engine reaches a state: `await raft.wait(timeout_s=5).leader()`."""
        return Wait(self._watch, timeout_s)

    def leader_changes(self) -> AsyncIterator[LeaderChange]:
        """Yield the current leader and every change: `async for change in raft.leader_changes()`.
        Ends with the engine.
        """
        return leader_changes(self._watch)

    def on_leader_change(self, start: LeadershipCallback, stop: LeadershipCallback) -> LeadershipWatch:
        """Call `start(term)` when this node leads and has applied every earlier acknowledged write,
        and `stop(term)` when it no longer leads, until closed.

        Both may be coroutine functions. If a `start` is still running when the term ends, it is
        cancelled before `stop` is called.
        """
        return LeadershipWatch(self._watch, start, stop)

    @property
    def is_leader(self) -> bool:
        """Whether this node leads, according to its own state; `read_index` confirms it."""
        return self.metrics().state is ServerState.LEADER

    @property
    def current_leader(self) -> NodeId | None:
        return self.metrics().leader

    @property
    def is_initialized(self) -> bool:
        """Whether the node belongs to a cluster: its log has a configuration."""
        return not self.metrics().membership.membership.is_empty

    @property
    def voter_ids(self) -> list[NodeId]:
        """The voters of the effective configuration, including both sets of a joint one."""
        return self.metrics().membership.membership.voter_ids()

    @property
    def learner_ids(self) -> list[NodeId]:
        return sorted(self.metrics().membership.membership.learners)

    @property
    def node_id(self) -> NodeId:
        return self._loop.watch.latest.me.node_id

    @property
    def config(self) -> Config:
        """The settings of the engine."""
        return self._loop.config

    @property
    def runtime_flags(self) -> RuntimeFlags:
        return self.metrics().runtime_flags
