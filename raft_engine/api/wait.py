"""Waits until an engine reaches a state.

Each method returns the metrics in which the condition holds. Otherwise it raises `WaitTimeout`,
with the condition and the last metrics.
Source: openraft `metrics/wait.rs`.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Iterable
from typing import Any, Literal

from raft_engine.api.arguments import number
from raft_engine.errors import Stopped, WaitTimeout
from raft_engine.runtime.metrics_watch import Watch
from raft_engine.types.ids import Millis
from raft_engine.types.log_id import LogId
from raft_engine.types.metrics import RaftMetrics, ServerState
from raft_engine.types.vote import Vote

LOOK_S = 0.02
MetricName = Literal["term", "last_log", "committed", "applied", "snapshot", "purged"]


class Wait:
    """Conditions to wait for, returned by `Raft.wait`: `await raft.wait(timeout_s=5).leader()`.

    Every method returns the metrics in which its condition holds, and raises the same errors as the
    method `metrics`.
    """

    def __init__(self, watch: Watch, timeout_s: float) -> None:
        self._watch = watch
        self._timeout_s = number("timeout_s", timeout_s)

    async def metrics(
        self, predicate: Callable[[RaftMetrics], bool], what: str, *, look_every_s: float = float("inf")
    ) -> RaftMetrics:
        """Return the metrics once they satisfy a condition.

        Args:
            predicate: The condition, checked whenever the metrics change.
            what: The condition in words, for the error message.
            look_every_s: An interval at which to check as well, for conditions that depend on time.

        Raises:
            WaitTimeout: The time ran out. The message includes the last metrics.
            Stopped: The engine stopped first, so the condition can never hold.
        """
        deadline = asyncio.get_running_loop().time() + self._timeout_s
        while True:
            version = self._watch.version  # read first: the engine may run in another thread
            metrics = self._watch.current()
            if predicate(metrics):
                return metrics
            if metrics.state is ServerState.SHUTDOWN:
                raise Stopped(f"the engine stopped while waiting for {what}: {metrics.fatal or 'shut down'}")
            left_s = deadline - asyncio.get_running_loop().time()
            if left_s <= 0:
                raise WaitTimeout(f"not within {self._timeout_s:g} s: {what}; last seen: {describe(metrics)}")
            await self._watch.wait_change(version, min(left_s, look_every_s))

    # -- leadership --------------------------------------------------------------------------------

    async def leader(self) -> RaftMetrics:
        """Return once a leader is known."""
        return await self.metrics(lambda seen: seen.leader is not None, "a known leader")

    async def current_leader(self, node_id: int) -> RaftMetrics:
        """Return once `node_id` is the known leader."""
        return await self.metrics(lambda seen: seen.leader == node_id, f"node {node_id} leading")

    async def leader_with_quorum_acked(self, within_ms: Millis = 1000.0) -> RaftMetrics:
        """Return once this node leads and a quorum has answered it in the last `within_ms`."""

        def holds(seen: RaftMetrics) -> bool:
            age = seen.last_quorum_acked_ms_ago
            return seen.state is ServerState.LEADER and age is not None and age <= within_ms

        return await self.metrics(
            holds, f"leadership confirmed by a quorum within the last {within_ms:g} ms", look_every_s=LOOK_S
        )

    async def state(self, *states: ServerState) -> RaftMetrics:
        """Return once this node is in one of `states`."""
        return await self.metrics(lambda seen: seen.state in states, f"state {' or '.join(states)}")

    async def vote(self, vote: Vote) -> RaftMetrics:
        """Return once this node's vote equals `vote`."""
        return await self.metrics(lambda seen: seen.vote == vote, f"vote {vote}")

    async def term_at_least(self, term: int) -> RaftMetrics:
        """Return once the term is at least `term`."""
        return await self.metrics(lambda seen: seen.term >= term, f"term >= {term}")

    async def recovered(self) -> RaftMetrics:
        """Return once this node has applied everything that a leader has committed. Use it after a
        restart or a wipe.
        """
        goal: int | None = None

        def holds(seen: RaftMetrics) -> bool:
            nonlocal goal
            # The goal is the first commit index of the current term that this node sees. That index
            # covers everything that earlier leaders have committed.
            is_commit_of_current_term = seen.term > 0 and seen.committed.term == seen.term
            if goal is None and seen.leader is not None and is_commit_of_current_term:
                goal = seen.committed.index
            return goal is not None and seen.recovery is None and seen.applied.index >= goal

        return await self.metrics(holds, "all committed entries to be known and applied")

    # -- progress ----------------------------------------------------------------------------------

    async def log(self, index: int) -> RaftMetrics:
        """Return once the log ends at `index` and all of it is applied."""
        return await self.metrics(
            lambda seen: seen.last_log.index == seen.applied.index == index, f"last log index = applied index = {index}"
        )

    async def log_at_least(self, index: int) -> RaftMetrics:
        """Return once the log reaches `index` and that entry is applied."""
        return await self.metrics(
            lambda seen: min(seen.last_log.index, seen.applied.index) >= index, f"last log and applied index >= {index}"
        )

    async def log_index(self, index: int) -> RaftMetrics:
        """Return once the log ends at `index`."""
        return await self.metrics(lambda seen: seen.last_log.index == index, f"last log index = {index}")

    async def log_index_at_least(self, index: int) -> RaftMetrics:
        """Return once the log reaches `index`."""
        return await self.metrics(lambda seen: seen.last_log.index >= index, f"last log index >= {index}")

    async def committed_index(self, index: int) -> RaftMetrics:
        """Return once the commit index equals `index`."""
        return await self.metrics(lambda seen: seen.committed.index == index, f"committed index = {index}")

    async def committed_index_at_least(self, index: int) -> RaftMetrics:
        """Return once the commit index is at least `index`."""
        return await self.metrics(lambda seen: seen.committed.index >= index, f"committed index >= {index}")

    async def applied_index(self, index: int) -> RaftMetrics:
        """Return once the applied index equals `index`."""
        return await self.metrics(lambda seen: seen.applied.index == index, f"applied index = {index}")

    async def applied_index_at_least(self, index: int) -> RaftMetrics:
        """Return once the applied index is at least `index`."""
        return await self.metrics(lambda seen: seen.applied.index >= index, f"applied index >= {index}")

    async def snapshot(self, log_id: LogId) -> RaftMetrics:
        """Return once the newest snapshot ends at `log_id`."""
        return await self.metrics(lambda seen: seen.snapshot == log_id, f"snapshot {log_id}")

    async def snapshot_at_least(self, index: int) -> RaftMetrics:
        """Return once a snapshot covers `index`."""
        return await self.metrics(lambda seen: seen.snapshot.index >= index, f"snapshot index >= {index}")

    async def purged(self, log_id: LogId) -> RaftMetrics:
        """Return once the last purged entry is `log_id`."""
        return await self.metrics(lambda seen: seen.purged == log_id, f"purged {log_id}")

    async def purged_at_least(self, index: int) -> RaftMetrics:
        """Return once the log is purged at least up to `index`."""
        return await self.metrics(lambda seen: seen.purged.index >= index, f"purged index >= {index}")

    async def eq(self, name: MetricName, value: object) -> RaftMetrics:
        """Return once a metric equals a value.

        Args:
            name: The field of `RaftMetrics`.
            value: A number for `term`, otherwise a `LogId`.
        """
        return await self.metrics(lambda seen: getattr(seen, name) == value, f"{name} = {value}")

    async def ge(self, name: MetricName, value: Any) -> RaftMetrics:
        """Return once a metric has reached a value.

        Args:
            name: The field of `RaftMetrics`.
            value: A number for `term`, otherwise a `LogId`.
        """
        return await self.metrics(lambda seen: getattr(seen, name) >= value, f"{name} >= {value}")

    # -- members -----------------------------------------------------------------------------------

    async def members(self, ids: Iterable[int]) -> RaftMetrics:
        """Return once the configuration is not joint and its voters are exactly `ids`."""
        wanted = sorted(ids)

        def holds(seen: RaftMetrics) -> bool:
            membership = seen.membership.membership
            return not membership.is_joint and membership.voter_ids() == wanted

        return await self.metrics(holds, f"voters {wanted}")

    async def voter_ids(self, ids: Iterable[int]) -> RaftMetrics:
        """Return once the voters are exactly `ids`, counting both sets of a joint configuration."""
        wanted = sorted(ids)
        return await self.metrics(lambda seen: seen.membership.membership.voter_ids() == wanted, f"voting: {wanted}")

    async def learner_ids(self, ids: Iterable[int]) -> RaftMetrics:
        """Return once the learners are exactly `ids`."""
        wanted = sorted(ids)
        return await self.metrics(lambda seen: sorted(seen.membership.membership.learners) == wanted, f"learners {wanted}")


def describe(metrics: RaftMetrics) -> str:
    """Return the metrics in one line."""
    return (
        f"node {metrics.me.node_id} {metrics.state} term {metrics.term} leader {metrics.leader} last {metrics.last_log} "
        f"committed {metrics.committed} applied {metrics.applied} snapshot {metrics.snapshot} purged {metrics.purged} "
        f"{metrics.membership.membership}"
    )
