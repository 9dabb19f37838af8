"""Lets a client tell a slow query from a member that hangs.

If a member does not answer within the time of one attempt, the client tries another member. With a slow
query, that would start the query on every member, and none of them would apply commands meanwhile.

So a member answers each attempt in time. If the query has begun, the answer is `still_running`,
and the client's next attempt waits for the same run. If the query still waits for its turn, it is
dropped, and the client asks another member. A random ticket in the query keeps different calls
from sharing a run, whose result could be too old for the later call.
"""

from __future__ import annotations

import asyncio
import threading
from collections.abc import Callable
from typing import Final

from raft_engine.management.protocol.problems import ProblemError
from raft_engine.service.handle import ServiceRaft
from raft_engine.service.state_machine import InThread
from raft_engine.types.reply import Reply

KEPT_S: Final = 10.0
"""How long the result of a slow query waits for the client's next attempt."""
WAIT_S_MIN: Final = 0.1
"""The least time that a query gets, even if waiting for a quorum has used up its attempt."""


class SlowQueries:
    """The queries on one engine that have outlasted an attempt."""

    def __init__(self, raft: ServiceRaft) -> None:
        self._raft = raft
        self._runs: dict[bytes, asyncio.Task[Reply]] = {}
        """The runs that a later attempt may wait for, by the encoded query, which includes the ticket."""

    async def reply(self, data: bytes, query: Callable[[], Reply], timeout_s: float) -> Reply:
        """Run `query` linearizably, or wait for the run that an attempt with the same `data` has begun.

        Raises:
            ProblemError: The query has not begun, or not ended, within `timeout_s`.
            Refused: No quorum confirmed the read in time.
        """
        loop = asyncio.get_running_loop()
        # Cancelling the task does not stop its thread. So the thread and this coroutine race for
        # `decision`: if the thread takes it, the query runs, and otherwise the query is dropped.
        decision = threading.Lock()
        deadline = loop.time() + timeout_s

        def begin(_machine: object) -> Reply:
            return query() if decision.acquire(blocking=False) else Reply()

        if (run := self._runs.get(data)) is None:
            await self._raft.forwarder.until_readable(timeout_s)
            run = loop.create_task(self._raft.look(InThread(begin)))
        await asyncio.wait([run], timeout=max(deadline - loop.time(), WAIT_S_MIN))
        if run.done():
            return run.result()

        # The time is over, and the run is in one of three states:
        # - It began in this attempt, so its thread holds `decision`.
        # - It began in an earlier attempt, so it is in `_runs`. This attempt's `decision` does not concern it.
        # - It has not begun. Taking `decision` here ensures that it never will.
        began_in_this_attempt = not decision.acquire(blocking=False)
        began_earlier = self._runs.get(data) is run
        if not began_in_this_attempt and not began_earlier:
            run.cancel()
            raise ProblemError("timed_out", "the query has not begun, because the state machine is busy")
        if began_in_this_attempt:  # keep the run for the client's next attempt
            self._runs[data] = run
            run.add_done_callback(lambda _: loop.call_later(KEPT_S, self._runs.pop, data, None))
        raise ProblemError("still_running", "the query has begun, and has no result yet")
