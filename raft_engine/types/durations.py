"""The measured durations of something that happens often, such as a sync or a round trip."""

from __future__ import annotations

from bisect import bisect_left
from collections import deque
from collections.abc import Iterable
from dataclasses import dataclass, field
from typing import Final

LATEST: Final = 15
"""How many of the latest durations describe the present."""
SAMPLES_MIN: Final = 5
"""With fewer durations, a single hiccup would look typical."""
BOUNDS_MS: Final = tuple(2.0**power for power in range(-2, 14))
"""The upper bounds of a histogram's buckets, from 0.25 ms to 8 s."""


def latest_durations() -> deque[float]:
    """Return an empty queue that keeps only the latest durations."""
    return deque(maxlen=LATEST)


def median(durations: Iterable[float]) -> float | None:
    """Return the median, or None if there are too few durations."""
    ordered = sorted(durations)
    return ordered[len(ordered) // 2] if len(ordered) >= SAMPLES_MIN else None


@dataclass(slots=True)
class Histogram:
    """Durations, which one thread adds and any thread may read.

    Attributes:
        counts: The number of durations in each bucket of `BOUNDS_MS`, and then the number of longer ones.
    """

    counts: list[int] = field(default_factory=lambda: [0] * (len(BOUNDS_MS) + 1))
    sum_ms: float = 0.0
    latest_ms: deque[float] = field(default_factory=latest_durations)

    def add(self, duration_ms: float) -> None:
        self.counts[bisect_left(BOUNDS_MS, duration_ms)] += 1
        self.sum_ms += duration_ms
        self.latest_ms.append(duration_ms)
