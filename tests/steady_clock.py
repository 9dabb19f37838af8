"""Hides a busy machine from the engines in the process of a test, so that no leader changes by accident.

A pause of the process or a slow flush can outlast any election timeout that a test can afford. So
the engines' clock leaves out most of such a delay. A leader that is stopped or cut off is still
replaced. The timers of asyncio keep the real time.
"""

from __future__ import annotations

import os
import threading
import time

import pytest

from raft_engine.runtime import ticker

DELAY_MAX_S = 0.04
"""How much of one delay counts in full. A running engine reads its clock about every 10 ms."""
SHARE_OF_REST = 0.1
"""The clock must not stand still, because an engine that polls would never go to sleep."""

real_clock = pytest.mark.parametrize("steady_clock", [None], ids=["real clock"])
"""Marks a test that compares the engines' time with the real time."""


class _Clock:
    def __init__(self) -> None:
        self._lock = threading.Lock()
        self._now, self._read_at = ticker.now_ms() / 1000, time.perf_counter()
        self._flushing_since: dict[int, float] = {}

    def read(self, _clock_id: int) -> float:
        with self._lock:
            before, self._read_at = self._read_at, time.perf_counter()
            counts_until = min([before, *self._flushing_since.copy().values()]) + DELAY_MAX_S
            rest_s = max(0.0, self._read_at - max(before, counts_until))
            self._now += self._read_at - before - rest_s * (1 - SHARE_OF_REST)
            return self._now

    def watching(self, flush):
        def watched(descriptor):
            self._flushing_since[threading.get_ident()] = time.perf_counter()
            try:
                return flush(descriptor)
            finally:
                del self._flushing_since[threading.get_ident()]

        return watched


@pytest.fixture(autouse=True)
def steady_clock():
    """Replaces the engines' clock in the tests of each directory whose conftest.py imports this fixture."""
    clock = _Clock()
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(ticker, "clock_gettime", clock.read)
        for name in ("fsync", "fdatasync"):
            patch.setattr(os, name, clock.watching(getattr(os, name)))
        yield
