"""Finds the shortest schedule of faults that still breaks the same guarantee.

First, the run is shortened to the moment of the failure. Then faults are left out: all faults, all
faults of one kind, halves, quarters, and so on down to single faults. A shorter schedule is kept if
it fails in the same way (delta debugging). Then the run is shortened again.

Each trial is a complete run, so the result is known to fail. The time is limited, and the report
says how many schedules were tried.

A fault is identified by its *serial*, a number that stays the same when other faults are left out
(see `sim/faults`).

Source: Zeller and Hildebrandt, "Simplifying and Isolating Failure-Inducing Input" (2002).
"""

from __future__ import annotations

import math
import time
from collections.abc import Callable, Container, Iterator, Sequence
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
    try:
        search.reduce()
    except TimeoutError:
        is_minimal = False
    else:
        is_minimal = True
    return Minimised(search.best, search.failure, search.trials, is_minimal, clock() - began)


@dataclass(eq=False, repr=False)
class _Search:
    """Keeps the best schedule so far, and its failure.

    Every trial that breaks the same guarantee replaces `best` and `failure`. So `failure.serials`
    always lists the faults that remain.
    """

    run: Runner
    best: Schedule
    failure: SimulationFailed
    deadline: float
    clock: Callable[[], float]
    trials: int = 0

    def reduce(self) -> None:
        """Shorten the run and leave out faults in turn, until neither changes the schedule.

        Raises:
            TimeoutError: Time is up.
        """
        previous_best = None
        while self.best != previous_best:
            previous_best = self.best
            self.shorten()
            self.leave_out()

    def shorten(self) -> None:
        """Shorten the run to the moment of its failure. If only the end of the run shows the
        failure, search for the earliest end that shows it.
        """
        if self._fails_during_faults():
            self._cut_at_failure()
            return
        fails_in_check_of_client_answers = self.failure.phase == ANSWERS
        if fails_in_check_of_client_answers and self.best.heal:
            # The answers may be wrong even without the healing.
            self._adopt_if_failing(replace(self.best, heal=False))
        self._bisect_duration()

    def _fails_during_faults(self) -> bool:
        """Return whether the best run fails while faults occur, before the healing and the final checks."""
        return self.failure.phase == FAULTS

    def _cut_at_failure(self) -> None:
        seconds = math.ceil(self.failure.at_ms) / 1000
        self.best = replace(self.best, seconds=min(seconds, self.best.seconds), heal=False)

    def _bisect_duration(self) -> None:
        """Search for the shortest run that fails. Stop if one fails during the faults, because `_adopt_if_failing`
        has then cut it at the exact moment.
        """
        passing_s = 0.0  # the longest run that is known not to show the failure
        while not self._fails_during_faults() and self.best.seconds - passing_s > SHORTEST_CUT_S:
            middle_s = round((passing_s + self.best.seconds) / 2, 3)
            still_fails = self._adopt_if_failing(replace(self.best, seconds=middle_s))
            if not still_fails:  # otherwise `best.seconds`, the upper bound, has come down
                passing_s = middle_s

    def leave_out(self) -> None:
        """Leave out as many faults as possible: all, then whole kinds, then ever smaller parts of the rest."""
        if not self.failure.serials:
            return
        fails_without_faults = self._reduce_faults_to(())
        if fails_without_faults:
            return
        for group in _groups(self.failure.serials):
            self._reduce_faults_to([serial for serial in self.failure.serials if serial not in group])
        self._leave_out_parts()

    def _leave_out_parts(self) -> None:
        """Split the faults into parts and leave one out. If every part is needed, split them more finely."""
        part_count = 2
        while remaining := self.failure.serials:
            has_dropped_part = self._drop_one_part(remaining, part_count)
            if has_dropped_part:
                part_count = max(part_count - 1, 2)  # one part is gone, and the others keep their size
            elif part_count < len(remaining):
                part_count = min(2 * part_count, len(remaining))
            else:
                return  # every single fault is needed

    def _drop_one_part(self, serials: Sequence[int], part_count: int) -> bool:
        """Drop one part of the faults that the failure does not need. Return False if it needs every part."""
        for rest in _without_each_part(serials, part_count):
            still_fails = self._reduce_faults_to(rest)
            if still_fails:
                return True
        return False

    def _reduce_faults_to(self, serials: Sequence[int]) -> bool:
        """Drop all faults but `serials` from `best`, if it then still fails in the same way. Return whether it does."""
        other_faults = AllBut(frozenset(serials))
        return self._adopt_if_failing(replace(self.best, without=other_faults))

    def _adopt_if_failing(self, schedule: Schedule) -> bool:
        """Run a schedule. If it breaks the same guarantee, make it `best` and return True.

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
        if self._fails_during_faults():
            self._cut_at_failure()
        return True


def _groups(serials: Sequence[int]) -> list[set[int]]:
    """Return the serials by kind, the largest group first. All message faults are one kind."""
    groups: dict[int, set[int]] = {}
    for serial in serials:
        # Each kind of fault, and each link, numbers its faults within its own block of `SERIALS_EACH` serials.
        kind = 0 if is_of_a_link(serial) else serial // SERIALS_EACH
        groups.setdefault(kind, set()).add(serial)
    return sorted(groups.values(), key=lambda group: (-len(group), min(group)))


def _without_each_part(serials: Sequence[int], parts: int) -> Iterator[list[int]]:
    """Yield the serials without one of `parts` parts, the last part first, because later faults
    matter less.
    """
    size = math.ceil(len(serials) / parts)
    for first in reversed(range(0, len(serials), size)):
        yield [*serials[:first], *serials[first + size :]]
