"""One direction of a link with a fixed latency and a limited rate, which keeps messages in order."""

from __future__ import annotations

import math
from dataclasses import dataclass, field

from raft_engine.types.log_id import LogId
from raft_engine.types.messages import AppendRequest, Message, SnapshotChunk


@dataclass(slots=True)
class Wire:
    """Queues messages behind each other. Only the bytes of entries and snapshots take time and are counted."""

    latency_ms: float
    bytes_per_ms: float = math.inf
    sent_bytes: int = 0
    needed_bytes: int = 0
    """The bytes that had to be sent: each entry once, and one snapshot."""
    new_data_at: float = 0.0
    """When the last bytes arrive that were not sent before."""
    _free_at: float = 0.0
    """When the link has finished sending what is queued."""
    _entries: set[LogId] = field(default_factory=set)
    """The entries that were sent."""
    _snapshot_bytes: int = 0
    """The highest offset that a chunk of any snapshot has reached."""

    def carry(self, message: Message | None, now: float) -> float:
        """Return how long `message` takes to arrive. None stands for a message outside of Raft."""
        size, new_bytes = self._measure(message)
        self.sent_bytes += size
        self.needed_bytes += new_bytes
        # The microsecond keeps rounding errors from reordering empty messages.
        self._free_at = max(self._free_at, now) + size / self.bytes_per_ms + 0.001
        if new_bytes:
            self.new_data_at = self._free_at + self.latency_ms
        return self._free_at + self.latency_ms - now

    def _measure(self, message: Message | None) -> tuple[int, int]:
        """Return the bytes of data in `message`, and how many of them were not sent before."""
        if isinstance(message, SnapshotChunk):
            new_bytes = max(0, message.offset + len(message.data) - self._snapshot_bytes)
            self._snapshot_bytes += new_bytes
            return len(message.data), new_bytes
        if isinstance(message, AppendRequest):
            new_bytes = sum(len(entry.record) for entry in message.entries if entry.log_id not in self._entries)
            self._entries.update(entry.log_id for entry in message.entries)
            return sum(len(entry.record) for entry in message.entries), new_bytes
        return 0, 0
