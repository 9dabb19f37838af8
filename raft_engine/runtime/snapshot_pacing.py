"""The speed at which snapshots are sent to a target, and the size of their chunks.

Without a limit on the rate, the size of a chunk follows from how soon the previous one was answered:

- Chunks shrink while answers come quickly, because the event loop is occupied while it sends a
  chunk (about 2 ms for 1 MiB).
- Chunks grow on a slow connection, which small chunks would leave idle.
- Heartbeats wait behind a chunk. So chunks stop growing when their answer takes a heartbeat interval
  longer than the answer to a small chunk.
- While no client is served and answers come quickly, a shipment has several of the largest chunks in
  flight, so that both nodes work at once.

With a limit, an average in bytes per second, a chunk is sent when the time for the previous chunks
has passed. Chunks are smaller at lower rates, so that each is sent well before the leader would
treat it as lost. etcd and openraft leave this to the application.
"""

from __future__ import annotations

import asyncio
import time
from collections.abc import Callable
from typing import Final

from raft_engine.common.pacer import DEMAND
from raft_engine.config import Config

CHUNK_BYTES_MIN: Final = 128 * 1024
SOON_S: Final = 0.005
LATE_S: Final = 0.010
"""An answer within `SOON_S` halves the next chunk, and an answer after `LATE_S` doubles the next chunk."""
CHUNKS_AHEAD: Final = 3
AHEAD_S: Final = 0.02
"""`CHUNKS_AHEAD` chunks are in flight only while answers arrive within `AHEAD_S`, because
heartbeats have to wait behind the chunks.
"""
CHUNKS_PER_TIMEOUT = 8
"""The number of chunks sent within `install_snapshot_timeout_ms` at a limited rate, so that an
answer is due long before that timeout.
"""


class Pace:
    """The pacing of one target. Used on the event loop."""

    def __init__(self, config: Config) -> None:
        rate = config.snapshot_send_bytes_per_s
        self._bytes_per_s = rate
        self._heartbeat_s = config.heartbeat_interval_ms / 1000
        self._smallest_waited_s = 0.0
        """The shortest wait for an answer since a chunk last had the smallest size."""
        self._free_at = 0.0
        """When the rate allows the next chunk."""
        self._sent_at: float | None = None
        self._bytes_max = config.snapshot_max_chunk_size_bytes
        if rate:
            share = rate * config.install_snapshot_timeout_ms // 1000 // CHUNKS_PER_TIMEOUT
            self._bytes_max = max(1, min(self._bytes_max, share))
        self._bytes_min = self._chunk_bytes = min(CHUNK_BYTES_MIN, self._bytes_max)

    def next_chunk_bytes(self) -> int:
        """Return the size of the next chunk, now that the previous chunk is answered."""
        if self._sent_at is not None:
            waited = time.monotonic() - self._sent_at
            if self._chunk_bytes == self._bytes_min or waited < self._smallest_waited_s:
                self._smallest_waited_s = waited
            on_wire_s = waited - self._smallest_waited_s  # the part of the wait that the chunk's size has caused
            if waited < SOON_S or on_wire_s > 2 * self._heartbeat_s:
                self._chunk_bytes = max(self._chunk_bytes // 2, self._bytes_min)
            elif waited > LATE_S and on_wire_s < self._heartbeat_s:
                self._chunk_bytes = min(2 * self._chunk_bytes, self._bytes_max)
        return self._chunk_bytes

    def next_window(self) -> tuple[int, int]:
        """Return the result of `next_chunk_bytes`, and the number of chunks that may be in flight."""
        is_quick = self._sent_at is not None and time.monotonic() - self._sent_at < AHEAD_S
        may_hurry = not self._bytes_per_s and not DEMAND.factor  # there is no limit, and no client is served
        if is_quick and may_hurry and self._bytes_max > CHUNK_BYTES_MIN:
            return self._bytes_max, CHUNKS_AHEAD
        return self.next_chunk_bytes(), 1

    def in_time(self, size: int, send: Callable[[], None]) -> None:
        """Call `send` as soon as the time for the previous chunks has passed."""
        now = time.monotonic()
        self._sent_at = begin = max(now, self._free_at)
        if self._bytes_per_s:
            self._free_at = begin + size / self._bytes_per_s
        if not size:
            self._sent_at = None  # the answer to an empty chunk says nothing about the link's rate
        if begin <= now:
            send()
        else:
            asyncio.get_running_loop().call_later(begin - now, send)
