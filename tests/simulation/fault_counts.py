"""Counts the faults of a run by their kind, and in pairs that occur together."""

from __future__ import annotations

from collections import Counter
from itertools import combinations
from typing import Final

from raft_engine.testing.sim.faults import KINDS
from raft_engine.testing.simulator import Simulation

PAIRS: Final = tuple(combinations(sorted(KINDS), 2))
TOGETHER_MS: Final = 2000.0
"""Two faults within this time on one cluster are a pair."""
_COUNT_AGAIN_MS: Final = 100.0
"""The pairs of a kind are counted at most once in this time, because message faults are very frequent."""


def kinds_in(simulation: Simulation) -> Counter[str]:
    return Counter(kind for kind, _start, _end in simulation.chaos.counted)


def pairs_in(simulation: Simulation) -> Counter[tuple[str, str]]:
    """Count a pair of each common fault with each other kind that is active, or has ended within `TOGETHER_MS`."""
    pairs: Counter[tuple[str, str]] = Counter()
    active_until: dict[str, float] = {}
    counted_at: dict[str, float] = {}
    for kind, start, end in simulation.chaos.counted:
        if kind not in KINDS:
            continue
        active_until[kind] = max(active_until.get(kind, 0.0), end)
        if kind not in counted_at or counted_at[kind] <= start - _COUNT_AGAIN_MS:
            counted_at[kind] = start
            others = [other for other, until in active_until.items() if other != kind and until + TOGETHER_MS >= start]
            pairs.update((min(kind, other), max(kind, other)) for other in others)
    return pairs
