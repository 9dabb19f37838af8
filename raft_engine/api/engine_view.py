"""What `Raft` shows of a running engine: metrics, waits for a state, changes of the leader."""

from __future__ import annotations

from collections.abc import AsyncIterator

from raft_engine.api.leader_watch import LeaderChange, LeadershipCallback, LeadershipWatch, leader_changes
from raft_engine.api.wait import Wait
from raft_engine.config import Config
from raft_engine.errors import read_refused
from raft_engine.runtime.leader_link import Outage
from raft_engine.runtime.loop import EngineLoop
from raft_engine.runtime.metrics_watch import Watch
from raft_engine.types.counters import Counters
from raft_engine.types.ids import NodeId, Term
from raft_engine.types.metrics import Outline, RaftMetrics, RuntimeFlags, ServerState
from raft_engine.types.outcomes import Refusal, RefusalCode


def check_in_service(seen: Outline | RaftMetrics) -> None:
    """Check that the state machine may answer a request that bypasses the core, such as a stale
    read.

    Raises:
        Refused: The node is out of service.
    """
    if seen.out_of_service:
        raise read_refused(Refusal(RefusalCode.RECOVERING, seen.out_of_service, seen.leader, hint="ask another node"))


def outline_of(view: EngineView) -> Outline | RaftMetrics:
    """Return the part of the current metrics that is cheap enough to read for every call."""
    return view._loop.outline()  # noqa: SLF001 (not for applications)


class EngineView:
    """The read-only part of `Raft`."""

    def __init__(self, loop: EngineLoop, watch: Watch) -> None:
        self._loop: EngineLoop = loop
        self._watch = watch
        """What waits and subscriptions use. Unlike `_loop.watch`, it may belong to a handle that outlasts the engine."""

    def metrics(self) -> RaftMetrics:
        """Return the current metrics of the engine, or the last metrics if the engine has stopped."""
        return self._loop.watch.current()

    @property
    def term_and_leader(self) -> tuple[Term, NodeId | None]:
        """The term and the known leader. This is much cheaper than `metrics`, but must be read on
        the engine's loop.
        """
        return self._loop.term_and_leader

    def _leader_outage(self) -> Outage | None:
        """Return this node's present failures to connect to its leader, if any. Call it on the engine's loop."""
        return self._loop.leader_link.outage(*self._loop.term_and_leader)

    @property
    def counters(self) -> Counters:
        """The numbers of batches, entries, messages and events since the start. Do not modify the
        counters.
        """
        return self._loop.counters

    @property
    def version(self) -> int:
        """A number that changes whenever the metrics change."""
        return self._watch.version

    async def wait_change(self, version: int, timeout_s: float) -> RaftMetrics:
        """Return the metrics once they have changed, or when the time runs out.

        Args:
            version: The `version` that the caller has seen.
            timeout_s: How long to wait.
        """
        return await self._watch.wait_change(version, timeout_s)

    def wait(self, timeout_s: float = 10.0) -> Wait:
        """Return a `Wait` that gives up after `timeout_s`: `await raft.wait(timeout_s=5).leader()`."""
        return Wait(self._watch, timeout_s)

    def leader_changes(self) -> AsyncIterator[LeaderChange]:
        """Yield the current leader and then every change of leader, until the engine stops."""
        return leader_changes(self._watch)

    def on_leader_change(self, start: LeadershipCallback, stop: LeadershipCallback) -> LeadershipWatch:
        """Call one function when this node becomes the leader, and another when it ceases to be.

        Both functions receive the term, and may be coroutine functions. Their exceptions are
        logged.

        Args:
            start: Called once this node leads and has applied every write acknowledged earlier. If
                this function is still running when leadership ends, it is cancelled.
            stop: Called when that leadership has ended.

        Returns:
            The watch, which runs until it is closed or the engine stops.
        """
        return LeadershipWatch(self._watch, start, stop)

    @property
    def is_leader(self) -> bool:
        """Whether this node believes that it leads. `read_index` confirms that with a quorum."""
        return self.metrics().state is ServerState.LEADER

    @property
    def current_leader(self) -> NodeId | None:
        """The id of the leader as far as this node knows, or None."""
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
        """The learners of the effective configuration."""
        return sorted(self.metrics().membership.membership.learners)

    @property
    def node_id(self) -> NodeId:
        """The id of this node."""
        return self._loop.watch.latest.me.node_id

    @property
    def config(self) -> Config:
        """The settings of the engine."""
        return self._loop.config

    @property
    def runtime_flags(self) -> RuntimeFlags:
        """The current timer switches; see `enable`."""
        return self.metrics().runtime_flags
