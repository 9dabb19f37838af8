"""The simulated network: which nodes reach each other, and what happens to a message.

Every direction of every link has its own random stream, and numbers its own faults. So one message more
or less on a link changes nothing on other links.
"""

from __future__ import annotations

import random
from collections import Counter
from collections.abc import Callable, Iterable
from dataclasses import dataclass

from raft_engine.testing.sim.faults import Chaos, Direction, Faults, link_slot
from raft_engine.testing.sim.wire import Wire
from raft_engine.types.ids import NodeId
from raft_engine.types.messages import Message

LATE_MS_MAX = 2000.0


@dataclass(slots=True)
class _Link:
    """One direction between two nodes.

    Attributes:
        slot: The number that identifies this direction to `Chaos`, which counts its faults separately.
    """

    chance: random.Random
    slot: int
    slow_until: float = 0.0


class SimNetwork:
    """Decides whether, when and how often a message arrives."""

    def __init__(self, chaos: Chaos, clock: Callable[[], float], at: Callable[[float, Callable[[], None]], None]) -> None:
        self.cut: Counter[tuple[NodeId, NodeId]] = Counter()
        """Directions in which no message passes, with the number of faults that block them."""
        self.wires: dict[tuple[NodeId, NodeId], Wire] = {}
        """Directions that are long or narrow."""
        self._chaos = chaos
        self._clock = clock
        self._at = at
        self._links: dict[tuple[NodeId, NodeId], _Link] = {}

    def send(
        self, faults: Faults, sender: NodeId, receiver: NodeId, arrive: Callable[[], None], message: Message | None = None
    ) -> None:
        """Call `arrive` when the message arrives: never, once or twice."""
        if (sender, receiver) in self.cut:
            return
        link = self._link(sender, receiver)
        wire = self.wires.get((sender, receiver))
        # The cube makes most delays short, and a few long.
        delay = link.chance.random() ** 3 * faults.delay_ms_max if wire is None else wire.carry(message, self._clock())
        if self._chaos.is_over:
            self._at(delay, arrive)
            return
        # One roll chooses at most one fault. It happens unless the schedule leaves it out (`Chaos.strikes`).
        roll = link.chance.random()
        if roll < faults.drop:
            if self._chaos.strikes(link.slot, "drop", Direction(sender, receiver)):
                return
        elif roll < faults.drop + faults.double:
            duplicate_delay = link.chance.random() * 2 * faults.delay_ms_max
            if self._chaos.strikes(link.slot, "duplicate", Direction(sender, receiver)):
                self._at(duplicate_delay, arrive)
        elif roll < faults.drop + faults.double + faults.late:
            extra_delay = link.chance.random() ** 2 * LATE_MS_MAX
            if self._chaos.strikes(link.slot, "reorder", Direction(sender, receiver), f", {extra_delay:.0f} ms later"):
                delay += extra_delay
        if self._clock() < link.slow_until:
            delay = 5 * delay + faults.delay_ms_max
        self._at(delay, arrive)

    def close(self, pairs: Iterable[tuple[NodeId, NodeId]]) -> Callable[[], None]:
        """Block these directions. Return a function that opens them again."""
        closed = Counter(sorted(set(pairs)))
        self.cut += closed

        def repair() -> None:
            self.cut -= closed
            closed.clear()  # a second call changes nothing

        return repair

    def slow(self, pairs: Iterable[tuple[NodeId, NodeId]], until: float) -> None:
        for sender, receiver in pairs:
            self._link(sender, receiver).slow_until = until

    def linked(self, one: NodeId, other: NodeId) -> bool:
        return (one, other) not in self.cut and (other, one) not in self.cut

    def _link(self, sender: NodeId, receiver: NodeId) -> _Link:
        link = self._links.get((sender, receiver))
        if link is None:
            link = _Link(self._chaos.stream(f"link {sender} {receiver}"), link_slot(sender, receiver))
            self._links[sender, receiver] = link
        return link


def both_ways(one: NodeId, others: Iterable[NodeId]) -> set[tuple[NodeId, NodeId]]:
    """Return the directions between `one` and each of `others`."""
    return {pair for other in others if other != one for pair in ((one, other), (other, one))}
