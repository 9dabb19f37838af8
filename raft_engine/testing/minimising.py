"""Finds the shortest schedule of faults that still breaks the same guarantee.

First, the run is shortened to the moment of the failure. Then faults are left out: all faults, all
faults of one kind, halves, quarters, and so on down to single faults. A shorter schedule is kept if
it fails in the same way (delta debugging). Then the run is shortened again.

Each trial is a complete run, so the result is known to fail. The time is limited, and the report
says how many schedules were tried.

Source: Zeller and Hildebrandt, "Simplifying and Isolating Failure-Inducing Input" (2002);
`sim/faults` keeps serials stable.
"""

from __future__ import annotations

import math
import time
from collections.abc import Callable, Container, Iterator, Sequence
from contextlib import suppress
from dataclasses import dataclass, replace
from typing import Protocol

from raft_engine.testing.sim.failure import ANSWERS, FAULTS, SimulationFailed
from raft_engine.testing.sim.faults import SERIALS_EACH, AllBut, is_of_a_link
from raft_engine.testing.sim.node import Watch

SHORTEST_CUT_S = 0.05
"""The binary search for the shortest failing run stops when its bounds are this close."""


@dataclass(frozen=True)
class Schedule:
    """One exactly repeatable run of the simulator.

    Attributes:
        seed: The seed of every random choice.
        seconds: The virtual time during which faults occur.
        heal: Whether all faults are then repaired and progress is required.
        without: The serial numbers of faults to leave out.
    """

    seed: int
    seconds: float
    heal: bool = True
    without: Container[int] = frozenset()


class Runner(Protocol):
    """Runs a schedule, with the fault profile, state machine and settings that belong to it."""

    def __call__(self, schedule: Schedule, watch: Watch | None, /) -> object:
        """Run the schedule.

        Raises:
            SimulationFailed: A guarantee is broken.
        """


@dataclass(frozen=True)
class Minimised:
    """The shortest schedule found, how it fails, and how thorough the search was.

    Attributes:
        trials: The number of runs.
        is_minimal: Whether leaving out any one of the remaining faults makes the run pass.
        took_s: The real time that the search took.
    """

    schedule: Schedule
    failure: SimulationFailed
    trials: int
    is_minimal: bool
    took_s: float


def failure_of(run: Runner, schedule: Schedule, watch: Watch | None = None) -> SimulationFailed | None:
    """Return how a schedule fails. Return None if it passes."""
    try:
        run(schedule, watch)
    except SimulationFailed as failure:
        return failure
    return None


def minimise(
    run: Runner, schedule: Schedule, failure: SimulationFailed, budget_s: float, clock: Callable[[], float] = time.monotonic
) -> Minimised:
    """Return the shortest schedule found in `budget_s` seconds of real time.

    Args:
        failure: How `schedule` fails; shorter schedules must break the same guarantee.
        clock: Returns seconds.
    """
    began = clock()
    search = _Search(run, schedule, failure, began + budget_s, clock)
    is_minimal = False
    with suppress(TimeoutError):
        before = None
        while search.best != before:
            before = search.best
            search.shorten()
            search.leave_out()
        is_minimal = True
    return Minimised(search.best, search.failure, search.trials, is_minimal, clock() - began)


@dataclass(eq=False, repr=False)
class _Search:
    """Keeps the best schedule so far."""

    run: Runner
    best: Schedule
    failure: SimulationFailed
    deadline: float
    clock: Callable[[], float]
    trials: int = 0

    def shorten(self) -> None:
        """Shorten the run to the moment of its failure. If only the end of the run shows the
        failure, search for the earliest end that shows it.
        """
        if self.failure.phase == FAULTS:
            self._cut_at_failure()
            return
        if self.failure.phase == ANSWERS and self.best.heal:
            self._try(replace(self.best, heal=False))
        passing_s = 0.0  # the longest run that is known not to show the failure
        while self.failure.phase != FAULTS and self.best.seconds - passing_s > SHORTEST_CUT_S:
            middle = round((passing_s + self.best.seconds) / 2, 3)
            if not self._try(replace(self.best, seconds=middle)):
                passing_s = middle

    def _cut_at_failure(self) -> None:
        if self.failure.phase == FAULTS:
            seconds = math.ceil(self.failure.at_ms) / 1000
            self.best = replace(self.best, seconds=min(seconds, self.best.seconds), heal=False)

    def leave_out(self) -> None:
        """Leave out as many faults as possible: all, then whole kinds, then ever smaller parts of the rest.

        A trial that still fails replaces `best` and `failure`, so `failure.serials` shrinks meanwhile.
        """
        if not self.failure.serials or self._try_only(()):
            return
        for group in _groups(self.failure.serials):
            self._try_only([serial for serial in self.failure.serials if serial not in group])
        parts = 2
        while kept := self.failure.serials:
            if any(self._try_only(rest) for rest in _without_each_part(kept, parts)):
                parts = max(parts - 1, 2)
            elif parts >= len(kept):
                return
            else:
                parts = min(2 * parts, len(kept))

    def _try_only(self, serials: Sequence[int]) -> bool:
        """Try the best schedule with no other faults than `serials`."""
        return self._try(replace(self.best, without=AllBut(frozenset(serials))))

    def _try(self, schedule: Schedule) -> bool:
        """Run a schedule. Keep it if it breaks the same guarantee.

        Raises:
            TimeoutError: Time is up.
        """
        if self.clock() >= self.deadline:
            raise TimeoutError
        self.trials += 1
        failure = failure_of(self.run, schedule)
        if failure is None or failure.promise != self.failure.promise:
            return False
        self.best = schedule
        self.failure = failure
        self._cut_at_failure()
        return True


def _groups(serials: Sequence[int]) -> list[set[int]]:
    """Return the serials by kind, the largest group first. All message faults are one kind."""
    groups: dict[int, set[int]] = {}
    for serial in serials:
        groups.setdefault(0 if is_of_a_link(serial) else serial // SERIALS_EACH, set()).add(serial)
    return sorted(groups.values(), key=lambda group: (-len(group), min(group)))


def _without_each_part(serials: Sequence[int], parts: int) -> Iterator[list[int]]:
    """Yield the serials without one of `parts` parts, the last part first, because later faults
    matter less.
    """
    size = math.ceil(len(serials) / parts)
    start_of_last_part = (len(serials) - 1) // size * size
    for first in range(start_of_last_part, -1, -size):
        yield [*serials[:first], *serials[first + size :]]
