"""The clock of the engine: the only place that reads it, and the source of ticks.

After a stall (a stopped process, a suspended machine, a busy event loop) messages may be waiting in
the sockets. A follower's late tick is therefore postponed once, so that the leader's heartbeat is
read before an election starts. A leader's tick is never postponed, because the leader's next
heartbeat is already late.
Source: openraft `core/tick.rs`.
"""

from __future__ import annotations

import asyncio
import time
from collections.abc import Callable
from time import clock_gettime

from raft_engine.types.ids import Millis

RETRY_AFTER_STALL_S = 0.001


def now_ms() -> Millis:
    """Return the time since the machine was booted, in milliseconds; it never decreases.

    This clock continues while the machine is suspended, so that a lease that ended meanwhile is not treated as valid.
    """
    return clock_gettime(time.CLOCK_BOOTTIME) * 1000.0


class Ticker:
    """Calls `tick` every `interval_ms` until it is stopped. The function `leads` returns whether
    this node is the leader.
    """

    def __init__(self, interval_ms: Millis, leads: Callable[[], bool], tick: Callable[[], None]) -> None:
        self._interval_ms = interval_ms
        self._leads = leads
        self._tick = tick
        self._loop = asyncio.get_running_loop()
        self._is_put_off = False
        self._due = now_ms() + interval_ms
        self._timer = self._loop.call_later(interval_ms / 1000, self._fire)

    def stop(self) -> None:
        self._timer.cancel()

    def _fire(self) -> None:
        now = now_ms()
        is_late = now - self._due > self._interval_ms
        if is_late and not self._is_put_off and not self._leads():
            self._is_put_off = True
            delay_s = RETRY_AFTER_STALL_S
        else:
            self._is_put_off = False
            self._tick()
            delay_s = self._interval_ms / 1000
        self._due = now + delay_s * 1000
        self._timer = self._loop.call_later(delay_s, self._fire)
