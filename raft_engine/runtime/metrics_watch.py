"""The metrics of an engine, and notification of their changes.

The metrics are computed on request. While a caller watches, they are also computed after events,
but at most every few milliseconds. A later event in the same interval is included at the end of
that interval. Without a watcher, the metrics cost a busy engine nothing. `version` counts changes
other than those caused by time alone.
Source: openraft `metrics/wait.rs`.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from typing import Protocol

import msgspec

from raft_engine.errors import Stopped
from raft_engine.runtime.cross_thread import Home
from raft_engine.types.ids import Millis
from raft_engine.types.metrics import RaftMetrics, ReplicationMetrics

INTERVAL_MS = 5.0
"""The shortest interval between two updates while a caller watches: about 1 % of the engine's
time."""

ReadMetrics = Callable[[], RaftMetrics]


class Watch(Protocol):
    """The interface for following an engine."""

    @property
    def version(self) -> int:
        """A number that changes with the metrics."""

    def current(self) -> RaftMetrics:
        """Return the current metrics."""

    async def wait_change(self, version: int, timeout_s: float) -> RaftMetrics:
        """Return the metrics when their version differs from `version`, or when the time is up."""


class MetricsWatch:
    """The latest metrics and their version. `current` and `wait_change` may be called in any
    thread.

    Args:
        home: The event loop on which metrics are computed. None means the caller's loop.
    """

    def __init__(self, metrics: ReadMetrics, home: Home | None = None) -> None:
        self._read = metrics
        self._home = home
        self.latest = metrics()
        self._timeless = timeless(self.latest)
        self.version = 1
        """The version of the latest metrics."""
        self._taken_at: Millis = 0.0
        self.watchers: set[asyncio.Future[None]] = set()
        self._later: asyncio.TimerHandle | None = None
        """The next update, if an event followed too soon after the last update."""

    def current(self) -> RaftMetrics:
        """Compute and return the current metrics. If they have changed, raise `version` and wake the watchers."""
        if self._home is not None and self._home.is_elsewhere:
            try:
                return self._home.ask(self.current)
            except Stopped:
                pass  # the engine's loop has just ended, so nothing changes any more
        self.latest = self._read()
        timeless_now = timeless(self.latest)
        if timeless_now != self._timeless:
            self._timeless = timeless_now
            self.version += 1
            watchers = self.watchers
            self.watchers = set()
            for watcher in watchers:
                if not watcher.done():
                    watcher.set_result(None)
        return self.latest

    def poll(self, now: Millis) -> None:
        """Update the metrics after an event if a caller watches, but not before the interval since
        the last update is over.
        """
        if not self.watchers or self._later is not None:
            return
        left_ms = self._taken_at + INTERVAL_MS - now
        if left_ms <= 0:
            self._taken_at = now
            self.current()
        else:
            self._later = asyncio.get_running_loop().call_later(left_ms / 1000, self._look_later, now + left_ms)

    def _look_later(self, now: Millis) -> None:
        self._later = None
        self.poll(now)

    async def wait_change(self, version: int, timeout_s: float) -> RaftMetrics:
        """Return the metrics once their version differs from `version`, or when the time is up."""
        if self._home is not None and not self._home.is_current:
            return await self._home.run(lambda: self.wait_change(version, timeout_s))
        metrics = self.current()
        if self.version != version or timeout_s <= 0:
            return metrics
        changed = asyncio.get_running_loop().create_future()
        self.watchers.add(changed)
        try:
            async with asyncio.timeout(timeout_s):
                await changed
        except TimeoutError:
            pass
        finally:
            self.watchers.discard(changed)
        return self.current()


def _timeless_target(target: ReplicationMetrics) -> ReplicationMetrics:
    return msgspec.structs.replace(
        target,
        last_ack_ms_ago=None,
        revert_armed_ms=1.0 if target.revert_armed_ms else target.revert_armed_ms,  # only whether it is armed
        round_trip_ms=None,
        round_trip_min_ms=None,
    )


def timeless(metrics: RaftMetrics) -> RaftMetrics:
    """Return the metrics without the values that change with time alone."""
    replication = metrics.replication
    if replication:
        replication = {node_id: _timeless_target(target) for node_id, target in replication.items()}
    restoring = metrics.restoring
    if restoring is not None:
        restoring = msgspec.structs.replace(restoring, restored_bytes=0)
    return msgspec.structs.replace(
        metrics, last_quorum_acked_ms_ago=None, waiting_ms={}, replication=replication, restoring=restoring
    )
