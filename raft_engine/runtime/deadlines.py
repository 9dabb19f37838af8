"""Time limits of many waits, with few timers.

Answers come nearly in the order of the requests. So all waits with the same limit share the timer
of the oldest wait. `asyncio.timeout` would create a timer for each wait, which costs more than the
rest of a write does on the caller's loop.
"""

from __future__ import annotations

import asyncio
from typing import Any


class Deadlines:
    """The time limits of one event loop. Used on that loop only.

    To wait, call `begin`, await the future, and call `end`. A coroutine around these steps would
    double the cost.
    """

    def __init__(self, loop: asyncio.AbstractEventLoop) -> None:
        self._loop = loop
        self._waiting: dict[float, dict[asyncio.Future[Any], float]] = {}
        """For each time limit, the awaited futures with their deadlines, the earliest first."""
        self._timers: dict[float, asyncio.TimerHandle] = {}

    def begin(self, answer: asyncio.Future[Any], timeout_s: float | None) -> None:
        """Let `answer` fail with TimeoutError after `timeout_s`. None means no time limit."""
        if timeout_s is None:
            return
        waiting = self._waiting.get(timeout_s)
        if waiting is None:
            self._timers[timeout_s] = self._loop.call_later(timeout_s, self._expire, timeout_s)
            waiting = self._waiting[timeout_s] = {}
        waiting[answer] = self._loop.time() + timeout_s

    def end(self, answer: asyncio.Future[Any], timeout_s: float | None) -> None:
        """Forget a wait, however it has ended. If it was the last wait, cancel the timer too."""
        if timeout_s is None:
            return
        waiting = self._waiting.get(timeout_s)
        if waiting is not None:
            waiting.pop(answer, None)
            if not waiting:
                del self._waiting[timeout_s]
                self._timers.pop(timeout_s).cancel()

    def _expire(self, timeout_s: float) -> None:
        now = self._loop.time()
        for answer, deadline in self._waiting[timeout_s].items():
            if deadline > now:
                self._timers[timeout_s] = self._loop.call_later(deadline - now, self._expire, timeout_s)
                return
            if not answer.done():
                answer.set_exception(TimeoutError())
        del self._waiting[timeout_s], self._timers[timeout_s]
