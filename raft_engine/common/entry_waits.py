"""Measures how long the leader's entries have waited for each member, and decides which members are stalled.

The measurement needs only samples of the indexes, so a write pays nothing for it. The leader takes the
samples on its ticks. raftctl takes them from its polls if the leader reports no result. A wait counts from
the first sample that saw the entry, so it is never overstated.

For example, the log ends at entry 10 at 0 ms, and at entry 20 at 100 ms. At 250 ms, the wait is 250 ms for a
member that has stored entry 5, 150 ms for one at entry 15, and 0 for one at entry 20.

An entry waits from its append, not from its commit. Otherwise a majority that stores nothing would look
healthy, because nothing would be committed.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Final

_SPACING: Final = 1 / 16
"""The least time between two samples of a member, as a share of its wait. A member that is away for a year
therefore costs only a few hundred samples.
"""


def own_position(stored: int, committed: int, applied: int) -> int:
    """Return the leader's own position, for `EntryWaits`.

    To answer a write, the leader must both store and apply it. So while committed entries wait to be applied, its
    position is the last applied entry. Otherwise it is the last stored entry, as for a follower.
    """
    return applied if applied < committed else stored


class EntryWaits:
    """The waits under one leader. `positions` maps each member to the last entry that it has stored."""

    def __init__(self) -> None:
        self._lacking: dict[int, list[tuple[int, float]]] = {}
        """For each member, the samples that it has not reached, oldest first. A sample is the leader's last
        index and the time at which the log ended there.
        """

    def sample(self, positions: Mapping[int, int], last: int, now_ms: float) -> None:
        """Record that the leader's log ends at `last`."""
        # Forget the members that have caught up, and the samples that the others have reached.
        self._lacking = {node: self._after(node, index) for node, index in positions.items() if index < last}
        for samples in self._lacking.values():
            if not samples or _is_sample_due(samples, now_ms):
                samples.append((last, now_ms))

    def waiting_ms(self, positions: Mapping[int, int], now_ms: float) -> dict[int, float]:
        """Return for each member how long the oldest entry that it lacks has waited."""
        return {
            node: max((now_ms - at_ms for _, at_ms in self._after(node, index)), default=0.0)
            for node, index in sorted(positions.items())
        }

    def _after(self, node: int, index: int) -> list[tuple[int, float]]:
        """Return the samples that a member has not reached if it has stored the entries up to `index`."""
        return [sample for sample in self._lacking.get(node, ()) if sample[0] > index]


def _is_sample_due(samples: list[tuple[int, float]], now_ms: float) -> bool:
    """Return whether the newest sample is older than the share `_SPACING` of the member's wait."""
    _, oldest_at_ms = samples[0]
    _, newest_at_ms = samples[-1]
    waited_ms = now_ms - oldest_at_ms
    return now_ms - newest_at_ms > waited_ms * _SPACING


def stalled_members(waiting_ms: Mapping[int, float], limit_ms: float, leader: int, *, serves: bool) -> tuple[int, ...]:
    """Return the members that make no progress. The leader is among them if it is out of service."""
    out_of_service = None if serves else leader
    return tuple(node for node, waited_ms in waiting_ms.items() if waited_ms >= limit_ms or node == out_of_service)
