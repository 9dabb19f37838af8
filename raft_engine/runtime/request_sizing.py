"""Fits the size of append requests to the rate of a link.

A target hears nothing else while a request is on the wire, and answers nothing. At 20 Mbit/s, 1 MiB
takes longer than an election timeout. So a request holds only as many bytes as the target has
recently acknowledged within one heartbeat interval. The number of requests in flight is not affected.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

from raft_engine.types.entry import Entry
from raft_engine.types.ids import Millis

REQUEST_BYTES_MIN: Final = 32 * 1024


class RequestSizing:
    """Times one request at a time, and keeps the resulting size limit in `bytes_max`."""

    def __init__(self, payload_bytes_max: int, interval_ms: Millis, clock: Callable[[], Millis]) -> None:
        self.bytes_max = min(REQUEST_BYTES_MIN, payload_bytes_max)
        self.timed_index = 0
        """The last entry of the request that is being timed, or 0."""
        self.payload_bytes_max = payload_bytes_max
        self._interval_ms = interval_ms
        self._clock = clock
        self._timed_bytes = 0
        self._sent_at: Millis = 0.0

    def begin(self, last_index: int, unanswered_bytes: int) -> None:
        """Time a request that was just sent. Its answer will acknowledge `unanswered_bytes`."""
        self.timed_index = last_index
        self._timed_bytes = unanswered_bytes
        self._sent_at = self._clock()

    def finish(self) -> None:
        """Adjust the limit, now that the timed request is acknowledged."""
        self.timed_index = 0
        bytes_per_ms = self._timed_bytes / max(1.0, self._clock() - self._sent_at)
        # The limit grows in steps, because a throttled link lets a first burst pass at full speed.
        fitting = min(int(bytes_per_ms * self._interval_ms), 2 * self.bytes_max)
        self.bytes_max = min(max(fitting, REQUEST_BYTES_MIN), self.payload_bytes_max)

    def cancel(self) -> None:
        """Forget the timed request, whose answer no longer counts."""
        self.timed_index = 0

    def split(self, entries: list[Entry]) -> list[list[Entry]]:
        """Return `entries` as requests within the limit. A larger entry gets a request of its own."""
        requests: list[list[Entry]] = []
        free_bytes = 0
        for entry in entries:
            if len(entry.record) > free_bytes:
                requests.append([])
                free_bytes = self.bytes_max
            requests[-1].append(entry)
            free_bytes -= len(entry.record)
        return requests
