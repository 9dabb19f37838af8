"""Queries that wait until their result changes, for callers in this process and in others.

One task runs the waiting queries again after entries were applied. It pauses in proportion to the time
that they take, so that they cannot slow down the node's writes much.

A *timed* query waits for a lock or a queue. Its result can also change without an entry, because a
lease expires. Timed queries are short, and have a `QueryWatch` of their own.

A *run* executes one query, and a *pass* goes over all waiting queries. Queries are always in their encoded form.
"""

from __future__ import annotations

import asyncio
import time
from collections.abc import Callable, Mapping
from typing import Any, Final, NamedTuple

from raft_engine.api.engine_view import outline_of
from raft_engine.api.raft import Raft
from raft_engine.common.system.tasks import settle, wait_set
from raft_engine.service.local_results import LocalResults
from raft_engine.service.state_machine import InThread, ServiceMachine
from raft_engine.types.ids import NodeId
from raft_engine.types.membership import NodeAddress
from raft_engine.types.metrics import RaftMetrics, ServerState
from raft_engine.types.reply import Reply, fingerprint

CHECK_S: Final = 0.25
"""How often the leader is checked, and timed queries run, while no entry is applied."""
BUSY_PAUSE: Final = 10
"""The pause after a query is this multiple of the time that it took, so the queries use about a
tenth of a busy node's time.
"""
IDLE_PAUSE: Final = 200
"""While no entry is applied, the time between checks is this multiple of the time that the last pass took,
but at least `CHECK_S` and at most `PAUSE_MAX_S`.
"""
PAUSE_MIN_S: Final = 0.002
"""The further pause after each pass over the queries, and after each query that ran in another thread."""
PAUSE_MAX_S: Final = 2.0
CREDIT_S: Final = 0.02
"""The total length of the pauses that the watch may skip. It gets this credit after a quiet time, and
whenever a timed query has answered a caller. So a lock can pass from holder to holder without a pause.
"""
RUNS_MAX: Final = 65_536
"""The most queries whose latest run is remembered."""
_LONG_AGO: Final = 0.0
"""The beginning of the monotonic clock."""

_Outcome = Reply | Exception | None
"""What ends a caller's wait: a new result, the query's error, or `_NO_NEWS`."""
_NO_NEWS: Final = None
"""The caller keeps the result that it has, because its time is up or this node may miss changes."""


class _Caller(NamedTuple):
    """A waiting caller: the fingerprint of the result that it has, and the leader and applied index when it came."""

    fingerprint: bytes
    leader: NodeId | None
    applied: int
    may_take_long: bool


class _LatestRun(NamedTuple):
    """What is remembered of a query's latest run: the applied index, and the hash of the result's fingerprint."""

    applied: int
    result_hash: int


_NEVER_RUN: Final = _LatestRun(applied=-1, result_hash=0)
"""Sorts before every real run."""


class _Result(NamedTuple):
    """What a run has returned or raised, and how long it took. An error has no fingerprint."""

    outcome: Reply | Exception
    fingerprint: bytes | None
    spent_s: float


class _Throttle:
    """Adds up the pauses that the watch owes for its work.

    Up to `CREDIT_S` of the idle time before the work counts towards the pause. For example, a watch that was idle
    and is then charged 30 ms sleeps for only 10 ms.
    """

    def __init__(self) -> None:
        self._pause_ends_at = _LONG_AGO

    def charge(self, pause_s: float) -> None:
        earliest_begin = time.monotonic() - CREDIT_S
        begins_at = max(self._pause_ends_at, earliest_begin)
        self._pause_ends_at = begins_at + min(pause_s, PAUSE_MAX_S)

    async def pause(self) -> None:
        """Sleep for the time that is owed. If none is owed, only let other tasks run."""
        await asyncio.sleep(self._pause_ends_at - time.monotonic())

    def give_full_credit(self) -> None:
        self._pause_ends_at = _LONG_AGO


class QueryWatch:
    """Runs waiting queries in one task, each once for all its callers. Used on the engine's event loop.

    Each caller of `changed` waits for a future, which the task settles. The first caller starts the task, and
    the last one to leave cancels it.

    An ordinary query changes its result only with an entry. So it is skipped while all its callers have the latest
    result. It may be slow, so the task pauses after each query.

    A timed query is never skipped, and its passes go on even without entries.
    """

    def __init__(self, raft: Raft, machine: Callable[[], ServiceMachine], results: LocalResults, *, is_timed: bool) -> None:
        """Create the watch.

        Args:
            machine: Returns the state machine of the current engine.
            results: Gives the event that wakes the task when entries are applied.
            is_timed: Whether results also change with the time, and not only with entries.
        """
        self._raft = raft
        self._machine = machine
        self._results = results
        self._is_timed = is_timed
        self._waiting: dict[bytes, dict[asyncio.Future[_Outcome], _Caller]] = {}
        """The callers of each encoded query, by their futures."""
        self._latest_runs: dict[int, _LatestRun] = {}
        """The latest run of each query, by the query's hash.
        This is kept after the callers have left, so that the query need not run when they poll again.
        """
        self._throttle = _Throttle()
        self._running_query: bytes | None = None
        """The query that is running at this moment."""
        self._task: asyncio.Task[None] | None = None

    async def changed(self, query: bytes, unless: bytes, wait_s: float, may_take_long: bool) -> Reply:
        """Return the reply to a query once its result differs from `unless`, which is an encoded result
        or its `fingerprint`. Call this after a linearizable read.

        Returns:
            A reply with `unless` after the timeout, or if this node has lost its leader and so may
            miss changes.

        Raises:
            RaftError: This node cannot run the query.
        """
        future: asyncio.Future[_Outcome] = asyncio.get_running_loop().create_future()
        callers = self._waiting.setdefault(query, {})
        caller = _Caller(fingerprint(unless), self._leader(), self._applied(), may_take_long)
        callers[future] = caller
        if self._task is None or self._task.done():
            self._task = asyncio.create_task(self._pass_forever(), name="raft-queries")
        elif not self._is_timed and not self._has_latest_result(query, caller):
            self._results.wake()  # begin a pass without waiting for an entry; timed queries run regularly anyway
        try:
            await asyncio.wait([future], timeout=wait_s)
            if not self._is_timed:
                await self._wait_for_run_in_progress(query, future)
        finally:
            del callers[future]
            if not callers:
                del self._waiting[query]
            if not self._waiting and self._task is not None:
                self._end_task(self._task)
        outcome = future.result() if future.done() else _NO_NEWS
        if isinstance(outcome, Exception):
            raise outcome
        return Reply(unless) if outcome is None else outcome

    async def _wait_for_run_in_progress(self, query: bytes, future: asyncio.Future[_Outcome]) -> None:
        """Wait beyond a caller's timeout. Otherwise a query that takes longer than that timeout would never answer."""
        while self._running_query == query and not future.done():
            await asyncio.wait([future], timeout=CHECK_S)

    def _end_task(self, task: asyncio.Task[None]) -> None:
        """Stop the passes, because the last caller has left."""
        task.cancel()
        self._task = None
        self._running_query = None
        self._results.unwatch()

    def _applied(self) -> int:
        return self._machine().inner_applied.index

    def _leader(self) -> NodeId | None:
        """Return the leader, or None if there is none or this node's engine is shut down."""
        outline = outline_of(self._raft)
        if isinstance(outline, RaftMetrics) and outline.state is ServerState.SHUTDOWN:
            return None
        return outline.leader

    def _has_latest_result(self, query: bytes, caller: _Caller) -> bool:
        """Return whether the caller has the result of the latest run, and no entry was applied since that run."""
        if self._is_timed:  # the result may have changed without an entry
            return False
        latest = self._latest_runs.get(hash(query))
        applied = self._applied()
        return latest is not None and latest.applied == applied and latest.result_hash == hash(caller.fingerprint)

    async def _pass_forever(self) -> None:
        """Pass over the waiting queries whenever their results may have changed, until the task is cancelled."""
        while True:
            await self._throttle.pause()
            woken = self._results.watch()  # before the pass, so that an entry during the pass is not missed
            leader = self._leader()
            spent_s = await self._pass_over_queries()
            await self._until_pass_is_due(woken, leader, spent_s)

    async def _until_pass_is_due(self, woken: asyncio.Event, leader_before: NodeId | None, last_pass_s: float) -> None:
        """Wait for an entry, a new caller or a new leader. Timed queries wait only until the first check."""
        idle_pause_s = max(CHECK_S, last_pass_s * IDLE_PAUSE)
        check_every_s = min(idle_pause_s, PAUSE_MAX_S)
        while not await wait_set(woken, check_every_s):
            if self._is_timed or self._leader() != leader_before:
                return

    async def _pass_over_queries(self) -> float:
        """Answer the callers of each waiting query, and return the time that the queries took."""
        if len(self._latest_runs) > RUNS_MAX:
            self._latest_runs.clear()
        spent_s = 0.0
        for query in self._stalest_first():
            spent_s += await self._answer(query)
            if not self._is_timed:  # timed queries are short, so they pause only after the whole pass
                await self._throttle.pause()
        self._throttle.charge(PAUSE_MIN_S)
        return spent_s

    def _stalest_first(self) -> list[bytes]:
        """Return the waiting queries: first those without a known run, then the others by the applied index of their run."""
        return sorted(self._waiting, key=lambda query: self._latest_runs.get(hash(query), _NEVER_RUN))

    async def _answer(self, query: bytes) -> float:
        """Run a query if its result may have changed, and answer its callers. Return the time that this took."""
        callers = dict(self._waiting.get(query, {}))
        applied = self._applied()
        members = outline_of(self._raft).membership.membership.nodes
        if all(self._has_latest_result(query, caller) for caller in callers.values()):
            self._settle_callers(callers, applied, result=None)  # the node may still have lost its leader
            return 0.0
        may_take_long = any(caller.may_take_long for caller in callers.values())
        result = await self._run_and_remember(query, members, applied, may_take_long=may_take_long)
        pause_s = result.spent_s * BUSY_PAUSE
        if may_take_long:
            pause_s += PAUSE_MIN_S  # for the switch to another thread, which `spent_s` does not include
        self._throttle.charge(pause_s)
        self._settle_callers(callers, applied, result)
        return result.spent_s

    async def _run_and_remember(
        self, query: bytes, members: Mapping[NodeId, NodeAddress], applied: int, *, may_take_long: bool
    ) -> _Result:
        """Run a query, in another thread if it may take long. Remember the run if it succeeds."""
        clock = time.monotonic if may_take_long else time.thread_time  # an application's query may block

        def run(machine: Any) -> _Result:
            begun = clock()
            reply = machine.raft_query(query, members)
            return _Result(reply, fingerprint(reply.value), clock() - begun)

        result: _Result
        self._running_query = query
        try:
            result = await self._machine().look(InThread(run) if may_take_long else run)
            self._latest_runs[hash(query)] = _LatestRun(applied, hash(result.fingerprint))
        except Exception as error:  # noqa: BLE001 (raised in the callers, and the other queries go on)
            result = _Result(error, fingerprint=None, spent_s=0.0)
        self._running_query = None
        return result

    def _settle_callers(
        self, callers: dict[asyncio.Future[_Outcome], _Caller], applied_before: int, result: _Result | None
    ) -> None:
        """End the wait of each caller who lacks the result, or for whom this node may miss changes.

        Args:
            applied_before: The applied index before the query ran.
            result: The result of the run, or None if the query did not need to run.
        """
        leader = self._leader()
        lowest_applied = min(applied_before, self._applied())  # a new engine may have started during the run
        for future, caller in callers.items():
            has_lost_leader = leader is None or leader != caller.leader
            is_replaying = lowest_applied < caller.applied  # a new engine has not reached the caller's state yet
            if has_lost_leader or is_replaying:
                settle(future, _NO_NEWS)
            elif result is not None and result.fingerprint != caller.fingerprint:  # a new result, or an error
                settle(future, result.outcome)
                if self._is_timed:
                    self._throttle.give_full_credit()
