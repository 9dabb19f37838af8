"""Measures whether an engine is serving clients and how much it is delayed, for `common.system.pacer`.

The meter reads counters once per tick, so it adds no cost to writes and reads.
"""

from __future__ import annotations

from raft_engine.common.system.pacer import DEMAND
from raft_engine.types.counters import Counters
from raft_engine.types.ids import Millis


class DemandMeter:
    """The measurements of one engine. Used on the event loop.

    Attributes:
        reads: The number of batches of reads so far.
        synced_batches: `Counters.append_batches` when the latest sync of the log ended.
    """

    def __init__(self, counters: Counters, interval_ms: Millis) -> None:
        self.reads = 0
        self.synced_batches = 0
        self._counters = counters
        self._interval_ms = interval_ms
        self._served = 0
        """The number of applied entries and batches of reads, at the previous tick."""
        self._batches_at_last_tick = 0
        """The number of batches that were appended to the log."""
        self._ticked_at: Millis | None = None

    def tick(self, now: Millis) -> None:
        """Tell the pacer how long clients were delayed since the previous tick. An idle node reports nothing."""
        counters = self._counters
        passed_ms = self._interval_ms if self._ticked_at is None else now - self._ticked_at
        served = counters.applied_entries + self.reads
        interval_s = self._interval_ms / 1000
        if self.synced_batches < self._batches_at_last_tick:
            # A batch from before the previous tick is still not synced, so its clients have waited all the time.
            DEMAND.report(delay_s=passed_ms / 1000, next_in_s=interval_s)
        elif served != self._served:
            # Clients were served. A busy event loop has delayed them as much as it has delayed this tick.
            DEMAND.report(delay_s=(passed_ms - self._interval_ms) / 1000, next_in_s=interval_s)
        self._served = served
        self._batches_at_last_tick = counters.append_batches
        self._ticked_at = now
