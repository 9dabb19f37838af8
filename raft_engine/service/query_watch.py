"""Queries that wait until their result changes, for callers in this process and in others."""

from __future__ import annotations

import asyncio
import contextlib
import functools
import time
from collections.abc import Awaitable, Callable
from typing import Any, Final, NamedTuple

from raft_engine.api.raft import Raft
from raft_engine.common.tasks import wait_set
from raft_engine.errors import RaftError
from raft_engine.service.local_results import LocalResults
from raft_engine.service.state_machine import InThread
from raft_engine.types.ids import NodeId
from raft_engine.types.metrics import ServerState
from raft_engine.types.reply import Reply

CHECK_S: Final = 0.25
"""How often the queries run while no entry is applied. The results of some queries depend on the time."""
BUSY_PAUSE: Final = 10
"""The pause after running all queries is this multiple of the time that they took, so they use
about a tenth of a busy node's time.
"""
IDLE_PAUSE: Final = 200
"""The multiple that replaces `BUSY_PAUSE` while no entry is applied."""
PAUSE_MIN_S: Final = 0.002
PAUSE_MAX_S: Final = 2.0
CREDIT_S: Final = 0.02
"""How much of its pauses the watch skips after a quiet time, and after a run that has answered a
caller. So cheap queries follow each entry at once while a lock passes from holder to holder.
"""

Read = Callable[[Callable[[Any], Any]], Awaitable[Any]]


class _Waiting(NamedTuple):
    data: bytes
    unless: bytes
    leader: NodeId | None
    may_take_long: bool


class QueryWatch:
    """Runs all waiting queries of a node in one task. Used on the engine's event loop."""

    def __init__(self, raft: Raft, look: Read, results: LocalResults) -> None:
        """Create the watch.

        Args:
            look: Calls a function with the state machine, without asking a quorum.
        """
        self._raft = raft
        self._look = look
        self._results = results
        self._waiting: dict[asyncio.Future[Reply | None], _Waiting] = {}
        self._task: asyncio.Task[None] | None = None

    async def changed(self, data: bytes, unless: bytes, wait_s: float, may_take_long: bool) -> Reply | None:
        """Return the reply to a query once its result differs from `unless`. Call this after a
        linearizable read.

        Returns:
            None after the timeout, or if this node has lost its leader and so may miss changes.
        """
        changed: asyncio.Future[Reply | None] = asyncio.get_running_loop().create_future()
        self._waiting[changed] = _Waiting(data, unless, self._raft.metrics().leader, may_take_long)
        if self._task is None or self._task.done():
            self._task = asyncio.create_task(self._run(), name="raft-queries")
        try:
            with contextlib.suppress(TimeoutError):
                async with asyncio.timeout(wait_s):
                    return await changed
            return None
        finally:
            del self._waiting[changed]
            if not self._waiting and self._task is not None:
                self._task.cancel()
                self._task = None
                self._results.unwatch()

    async def _run(self) -> None:
        now, due = asyncio.get_running_loop().time, 0.0
        while True:
            seen = self._raft.metrics()
            leader = None if seen.state is ServerState.SHUTDOWN else seen.leader
            applied, waiting = self._results.watch(), dict(self._waiting)
            ask = functools.partial(_replies, waiting=waiting)
            replies, spent_s = await self._look(InThread(ask) if any(one.may_take_long for one in waiting.values()) else ask)
            for changed, query in waiting.items():
                reply = replies[query.data] if leader is not None and leader == query.leader else None
                if not changed.done() and (reply is None or reply.value != query.unless):
                    changed.set_result(reply)
                    due = 0.0
            due = max(due, now() - CREDIT_S) + min(max(PAUSE_MIN_S, spent_s * BUSY_PAUSE), PAUSE_MAX_S)
            await asyncio.sleep(due - now())
            await wait_set(applied, min(max(CHECK_S, spent_s * IDLE_PAUSE), PAUSE_MAX_S))


def _replies(machine: Any, waiting: dict[Any, _Waiting]) -> tuple[dict[bytes, Reply | None], float]:
    """Return the reply to each distinct query, and the CPU time that the queries took."""
    begun = time.thread_time()
    replies: dict[bytes, Reply | None] = dict.fromkeys(query.data for query in waiting.values())
    for data in replies:
        with contextlib.suppress(RaftError):  # the query's caller asks again, and then gets the error
            replies[data] = machine.raft_query(data)
    return replies, time.thread_time() - begun
