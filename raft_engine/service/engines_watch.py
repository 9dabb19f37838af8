"""The metrics of a node across all its engines. A new engine starts when the cluster forms,
after a stop by an operator, and after a failure that may pass.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable

import msgspec

from raft_engine.common.system.tasks import wait_set
from raft_engine.runtime.cross_thread import Home
from raft_engine.runtime.metrics_watch import MetricsWatch
from raft_engine.types.metrics import RaftMetrics, ServerState

LOOK_S = 1.0
"""How often to poll for a failure, because an engine that fails to restart sends no notification."""


class EnginesWatch:
    """A `Watch`. Between two engines it shows a follower without a leader, so that waiting callers
    continue to wait.

    `version` counts the changes of the metrics, and a caller waits until it differs from the one that it has
    seen. Each engine counts anew, so their counts are added up. A switch to another engine counts as one
    more change, and so does `close`.
    """

    def __init__(self, failure: Callable[[], str | None]) -> None:
        """Create the watch before the first engine starts.

        Args:
            failure: Returns why the node has no engine and will not start one by itself, or None.
        """
        self.failure = failure
        self._home = Home()
        """The engine's event loop, to which callers on other loops hand their waits."""
        self._watch: MetricsWatch | None = None
        self._versions_before = 0
        """The versions that earlier engines have used up, so that `version` never goes back."""
        self._changed = asyncio.Event()
        self._is_closed = False

    def switch(self, watch: MetricsWatch) -> None:
        """Follow the engine that has just started."""
        if self._watch is not None:
            self._versions_before += self._watch.version + 1
        self._watch = watch
        self._notify()

    def close(self) -> None:
        """Record that no other engine will follow."""
        self._is_closed = True
        self._notify()

    def _notify(self) -> None:
        changed = self._changed
        self._changed = asyncio.Event()
        changed.set()

    @property
    def version(self) -> int:
        version = self._versions_before + self._engine.version
        return version + 1 if self._is_closed else version

    @property
    def _engine(self) -> MetricsWatch:
        assert self._watch is not None, "no engine has started"
        return self._watch

    def current(self) -> RaftMetrics:
        metrics = self._engine.current()
        if self._expects_next_engine(metrics):
            return msgspec.structs.replace(metrics, state=ServerState.FOLLOWER)
        return metrics

    def _expects_next_engine(self, metrics: RaftMetrics) -> bool:
        """Return whether the engine has stopped, and another one is expected to start."""
        return metrics.state is ServerState.SHUTDOWN and not (self._is_closed or self.failure())

    async def wait_change(self, version: int, timeout_s: float) -> RaftMetrics:
        if not self._home.is_current:
            return await self._home.run(lambda: self.wait_change(version, timeout_s))
        metrics = self._engine.current()
        should_wait = self.version == version and timeout_s > 0
        if not should_wait:
            return self.current()
        if metrics.state is ServerState.SHUTDOWN:  # a stopped engine reports nothing, so wait for `switch` or `close`
            await wait_set(self._changed, min(timeout_s, LOOK_S))
        else:
            await self._engine.wait_change(self._engine.version, timeout_s)
        return self.current()

    async def wait_over(self) -> None:
        """Return when the node was closed or an engine has failed."""
        while (seen := self.current()).state is not ServerState.SHUTDOWN and not seen.fatal:
            await self.wait_change(self.version, 3600)
