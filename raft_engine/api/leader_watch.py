"""Watches the progress and the leader of an engine.

The metrics are read at most every few milliseconds. A value that changes and changes back between
two readings is missed, but the final value is always seen. Every watch stops with the engine.
Source: openraft `raft/mod.rs` (`watch_*_progress`, `on_cluster_leader_change`, `on_leader_change`).
"""

from __future__ import annotations

import asyncio
import inspect
import logging
from collections.abc import AsyncIterator, Awaitable, Callable

import msgspec

from raft_engine.api.wait import Wait
from raft_engine.runtime.metrics_watch import Watch
from raft_engine.types.ids import NodeId, Term
from raft_engine.types.log_id import LogId
from raft_engine.types.metrics import RaftMetrics, ServerState
from raft_engine.types.vote import Vote

logger = logging.getLogger("raft_engine.runtime.leader_watch")

LONG_S = 3600.0
"""The time limit of one wait for a change. The wait is then repeated."""


class Progress[Seen]:
    """A value of the engine to read, await or iterate over with `async for`.

    await raft.progress.applied.wait_until_ge(1200)
    """

    def __init__(
        self, watch: Watch, name: str, read: Callable[[RaftMetrics], Seen], rank: Callable[[Seen], tuple[int, int]]
    ) -> None:
        self._watch = watch
        self._name = name
        self._read = read
        # Values are ordered by their rank: (term, index) for a log id, and (term, committed) for a vote.
        self._rank = rank

    def get(self) -> Seen:
        """Return the current value."""
        return self._read(self._watch.current())

    async def wait_until_ge(self, value: Seen | int, *, timeout_s: float = 10.0) -> Seen:
        """Return the value once it has reached a minimum.

        Args:
            value: The minimum. A number means an index, or the term of a vote.
            timeout_s: How long to wait.

        Raises:
            WaitTimeout: The time ran out.
            Stopped: The engine stopped first.
        """

        def index_or_term(seen: Seen) -> int:
            if isinstance(seen, LogId):
                return seen.index
            term_of_vote, _is_committed = self._rank(seen)
            return term_of_vote

        def reached(metrics: RaftMetrics) -> bool:
            seen = self._read(metrics)
            if isinstance(value, int):
                return index_or_term(seen) >= value
            return self._rank(seen) >= self._rank(value)

        return self._read(await Wait(self._watch, timeout_s).metrics(reached, f"{self._name} >= {value}"))

    async def __aiter__(self) -> AsyncIterator[Seen]:
        """Yield the current value, and the new value after each change."""
        async for metrics in _changes(self._watch, self._read):
            yield self._read(metrics)


class Progresses:
    """The values that can be watched, each a `Progress`, available as `raft.progress`.

    Attributes:
        log: The last entry of the log, whether durable or not.
        vote: This node's vote.
        committed: The last entry known to be committed.
        applied: The last applied entry.
        snapshot: The last entry in the newest snapshot.
        purged: The last purged entry.
    """

    def __init__(self, watch: Watch) -> None:
        self.log = _log_id_progress(watch, "log", lambda metrics: metrics.last_log)
        self.vote: Progress[Vote] = Progress(
            watch, "vote", lambda metrics: metrics.vote, lambda vote: (vote.term, vote.committed)
        )
        self.committed = _log_id_progress(watch, "committed", lambda metrics: metrics.committed)
        self.applied = _log_id_progress(watch, "applied", lambda metrics: metrics.applied)
        self.snapshot = _log_id_progress(watch, "snapshot", lambda metrics: metrics.snapshot)
        self.purged = _log_id_progress(watch, "purged", lambda metrics: metrics.purged)


def _log_id_progress(watch: Watch, name: str, read: Callable[[RaftMetrics], LogId]) -> Progress[LogId]:
    return Progress(watch, name, read, lambda log_id: (log_id.term, log_id.index))


async def _changes(watch: Watch, key: Callable[[RaftMetrics], object]) -> AsyncIterator[RaftMetrics]:
    """Yield the current metrics, and new metrics whenever `key(metrics)` changes, until the engine stops."""
    # Read the version first. An engine in another thread may change between the two reads, and a
    # version that is newer than the metrics would hide that change.
    version = watch.version
    metrics = watch.current()
    yield metrics
    last = key(metrics)
    while metrics.state is not ServerState.SHUTDOWN:
        await watch.wait_change(version, LONG_S)
        version = watch.version
        metrics = watch.current()
        if key(metrics) != last:
            last = key(metrics)
            yield metrics


# -- leadership ------------------------------------------------------------------------------------


class LeaderChange(msgspec.Struct, frozen=True):
    """The leader as one node sees it, yielded by `Raft.leader_changes`.

    Attributes:
        term: The node's term.
        leader: The leader's id, or None if the node knows no leader.
    """

    term: Term
    leader: NodeId | None


async def leader_changes(watch: Watch) -> AsyncIterator[LeaderChange]:
    """Yield the current leader, and every change of leader. When the engine stops, the last leader
    is None.
    """

    def current_leader(metrics: RaftMetrics) -> LeaderChange:
        return LeaderChange(metrics.term, metrics.leader)

    async for metrics in _changes(watch, current_leader):
        yield current_leader(metrics)


LeadershipCallback = Callable[[Term], Awaitable[None] | None]


def leading_term(metrics: RaftMetrics) -> Term | None:
    """Return the term in which this node leads, or None. The result is None until all writes of
    earlier terms are applied here.
    """
    is_ready = metrics.state is ServerState.LEADER and metrics.applied.term == metrics.term
    return metrics.term if is_ready else None


class LeadershipWatch:
    """The task that calls the callbacks of `Raft.on_leader_change`, always in pairs."""

    def __init__(self, watch: Watch, start: LeadershipCallback, stop: LeadershipCallback) -> None:
        self._start = start
        self._stop = stop
        self._leading: tuple[Term, asyncio.Task[None]] | None = None
        """While this node leads: the term, and the task that runs `start`."""
        self._task = asyncio.create_task(self._follow(watch), name="raft-leadership-watch")

    async def close(self) -> None:
        """Stop watching and cancel a running callback. A pending `stop` is not called."""
        self._task.cancel()
        await asyncio.gather(self._task, return_exceptions=True)

    async def _follow(self, watch: Watch) -> None:
        try:
            async for metrics in _changes(watch, leading_term):
                await self._end_leadership()  # every change of the led term ends the previous leadership
                if (term := leading_term(metrics)) is not None:
                    await self._begin_leadership(term)
        finally:
            if self._leading is not None:
                _term, work = self._leading
                await _cancel(work)

    async def _begin_leadership(self, term: Term) -> None:
        self._leading = term, asyncio.create_task(_call(self._start, term), name=f"raft-leading-{term}")
        # Let a callback that never awaits finish before the next change.
        await asyncio.sleep(0)

    async def _end_leadership(self) -> None:
        """If this node was leading, cancel `start` and call `stop`."""
        if self._leading is None:
            return
        term, work = self._leading
        await _cancel(work)
        self._leading = None
        await _call(self._stop, term)


async def _cancel(work: asyncio.Task[None]) -> None:
    work.cancel()
    await asyncio.wait([work])


async def _call(callback: LeadershipCallback, term: Term) -> None:
    """Call a callback and log its exception, which does not end the watch."""
    try:
        result = callback(term)
        if inspect.isawaitable(result):
            await result
    except Exception:
        logger.exception("a callback for leadership of term %s failed", term)
