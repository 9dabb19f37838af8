"""The speed at which snapshots are sent to a target, and the size of their chunks.

Without a limit on the rate, the size of a chunk follows from how soon the previous one was answered:

- Chunks shrink while answers come quickly, because the event loop is occupied while it sends a
  chunk (about 2 ms for 1 MiB).
- Chunks grow on a slow connection, which small chunks would leave idle.
- Heartbeats wait behind a chunk. So chunks stop growing when their answer takes a heartbeat interval
  longer than the answer to a small chunk, and they shrink when it takes two intervals longer.
- While no client is served and answers come quickly, several of the largest chunks may be in flight,
  so that both nodes work at once. An early copy does that beside clients too: the longer it takes, the more
  entries its node must fetch while it counts for no quorum. With TLS, it uses the smallest chunks
  beside clients, because encrypting large ones leaves the event loop too few turns for the writes.

With a limit, an average in bytes per second, a chunk is sent when the time for the previous chunks
has passed. Chunks are smaller at lower rates, so that each is sent well before the leader would
treat it as lost. etcd and openraft leave this to the application.
"""

from __future__ import annotations

import asyncio
import time
from collections.abc import Callable
from typing import Final

from raft_engine.common.system.pacer import DEMAND
from raft_engine.config import Config

CHUNK_BYTES_MIN: Final = 128 * 1024
SOON_S: Final = 0.005
LATE_S: Final = 0.010
"""An answer within `SOON_S` halves the next chunk. An answer after `LATE_S` doubles the next chunk, unless
chunks already delay heartbeats.
"""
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

    def __init__(self, config: Config, *, yields_to_clients: bool = True, is_encrypted: bool = False) -> None:
        self._is_encrypted = is_encrypted
        self._yields_to_clients = yields_to_clients
        rate = config.snapshot_send_bytes_per_s
        self._bytes_per_s = rate
        self._heartbeat_s = config.heartbeat_interval_ms / 1000
        self._base_round_trip_s = 0.0
        """An estimate of the part of a round trip that does not depend on the size of the chunk."""
        self._free_at = 0.0
        """When the rate allows the next chunk."""
        self._sent_at: float | None = None
        """When the latest chunk was sent or is due to be sent. None if there is no chunk to time."""
        self._bytes_max = config.snapshot_max_chunk_size_bytes
        if rate:
            bytes_per_timeout = rate * config.install_snapshot_timeout_ms // 1000
            self._bytes_max = max(1, min(self._bytes_max, bytes_per_timeout // CHUNKS_PER_TIMEOUT))
        self._bytes_min = self._chunk_bytes = min(CHUNK_BYTES_MIN, self._bytes_max)

    def next_chunk_bytes(self) -> int:
        """Return the size of the next chunk, now that the previous chunk is answered."""
        if self._sent_at is not None:
            self._adapt_chunk_size(round_trip_s=time.monotonic() - self._sent_at)
        return self._chunk_bytes

    def _adapt_chunk_size(self, round_trip_s: float) -> None:
        """Halve, double or keep the size of chunks, according to how long the previous answer took."""
        self._update_base_round_trip(round_trip_s)
        transfer_s = round_trip_s - self._base_round_trip_s  # a heartbeat waits this long behind the chunk
        is_link_fast = round_trip_s < SOON_S
        delays_heartbeats = transfer_s > 2 * self._heartbeat_s
        has_room_to_grow = round_trip_s > LATE_S and transfer_s < self._heartbeat_s
        if is_link_fast or delays_heartbeats:
            self._chunk_bytes = max(self._chunk_bytes // 2, self._bytes_min)
        elif has_room_to_grow:
            self._chunk_bytes = min(2 * self._chunk_bytes, self._bytes_max)

    def _update_base_round_trip(self, round_trip_s: float) -> None:
        """Take the round trip of a chunk of the smallest size as the base. A larger chunk can only lower the base."""
        if self._chunk_bytes == self._bytes_min or round_trip_s < self._base_round_trip_s:
            self._base_round_trip_s = round_trip_s

    def next_window(self) -> tuple[int, int]:
        """Return the size of the next chunks, and the number of chunks that may be in flight.

        These are several chunks if the link is quick and no client has precedence, and otherwise
        one chunk of the adapted size.
        """
        is_quick = self._sent_at is not None and time.monotonic() - self._sent_at < AHEAD_S
        is_unlimited = not self._bytes_per_s
        serves_clients = DEMAND.factor > 0
        must_yield = self._yields_to_clients and serves_clients
        allows_large_chunks = self._bytes_max > CHUNK_BYTES_MIN
        if is_quick and is_unlimited and not must_yield and allows_large_chunks:
            if self._is_encrypted and serves_clients:
                self._chunk_bytes = self._bytes_min
                return self._chunk_bytes, CHUNKS_AHEAD
            return self._bytes_max, CHUNKS_AHEAD
        return self.next_chunk_bytes(), 1

    def send_when_due(self, size: int, send: Callable[[], None]) -> None:
        """Call `send` for a chunk of `size` bytes, as soon as the time for the previous chunks has passed."""
        now = time.monotonic()
        due_at = max(now, self._free_at)
        self._sent_at = due_at if size else None  # the answer to an empty chunk says nothing about the link's rate
        if self._bytes_per_s:
            self._free_at = due_at + size / self._bytes_per_s
        if due_at <= now:
            send()
        else:
            asyncio.get_running_loop().call_later(due_at - now, send)
