"""Keeps the event loop polling for a moment instead of sleeping, to speed up single writes.

A single write is a chain of a dozen short waits: for the next request, for a follower, for the
disk. A process that sleeps has to be woken each time, which takes tens of microseconds on an idle
CPU, and more in a virtual machine. So for a moment after each step the event loop runs without
sleeping. In every round without an event, the loop yields the CPU to other processes. With many
writes in a batch there is nothing to gain, so the leader's loop sleeps then. The loop also sleeps
if another process computes continuously on the CPU, as yielding would then take milliseconds. The
kernel does the same for network cards (`busy_poll`) and for guests (`haltpoll`).
"""

from __future__ import annotations

import os
from collections.abc import Callable
from typing import Final

from raft_engine.runtime.ticker import now_ms
from raft_engine.types.ids import Millis

ACTIVE_MS: Final[Millis] = 2.0
"""After this time without an append, an event is not a step of a write, but for example a
heartbeat."""

YIELD_MS_MAX: Final[Millis] = 1.0
"""If yielding the CPU takes longer than this, a busy process has used the CPU. Other nodes, clients
and threads keep the CPU for a tenth of this time, and endless loops keep it for 3 ms.
"""
PAUSE_MS: Final[Millis] = 1000.0
"""The pause before polling is tried again."""


class BusyPolling:
    """Keeps an event loop from sleeping for `poll_us` after each `step`, while entries are being
    appended. With 0, the loop never polls.

    Args:
        call_soon: The event loop's `call_soon`. The loop polls its sockets without sleeping before
            it runs the callback.
        clock: The clock of `step`.
        has_work: Returns whether an event waits to be handled in this round. The CPU is not
            yielded then: that event would wait for every other process.
    """

    def __init__(
        self,
        poll_us: int,
        call_soon: Callable[[Callable[[], None]], object],
        clock: Callable[[], Millis] = now_ms,
        *,
        has_work: Callable[[], bool] = lambda: False,
    ) -> None:
        self._has_work = has_work
        self._poll_ms: Millis = poll_us / 1000
        self._call_soon = call_soon
        self._clock = clock
        self._appended = 0
        self._active_until: Millis = 0.0
        """Until this time, events count as steps of a write."""
        self._poll_until: Millis = 0.0
        self._paused_until: Millis = 0.0
        self._is_polling = False

    def step(self, now: Millis, appended: int, writers: int) -> None:
        """Record that an event was handled at `now`.

        Args:
            appended: The number of entries appended to the log since the start.
            writers: The number of unanswered client writes of this node. With several such writes,
                the loop is busy without polling.
        """
        if appended != self._appended:
            self._appended = appended
            self._active_until = now + ACTIVE_MS
        is_busy_anyway = writers > 1
        is_off = not self._poll_ms
        is_paused = now < self._paused_until
        are_writes_over = now >= self._active_until
        if is_busy_anyway or is_off or is_paused or are_writes_over:
            return
        self._poll_until = self._clock() + self._poll_ms
        if not self._is_polling:
            self._is_polling = True
            self._call_soon(self._round)

    def stop(self) -> None:
        """Let the event loop sleep from now on."""
        self._poll_ms = 0.0
        self._poll_until = 0.0

    def _round(self) -> None:
        """Yield the CPU, and schedule the next round. A scheduled callback keeps the loop from sleeping."""
        before = self._clock()
        if before >= self._poll_until:
            self._is_polling = False
            return
        if not self._has_work():
            os.sched_yield()
        if self._clock() - before < YIELD_MS_MAX:
            self._call_soon(self._round)
        else:  # a busy process shares this CPU
            self._is_polling = False
            self._paused_until = before + PAUSE_MS
