"""Tracks the ages of leases: locks, claims, and places in the queue of a lock.

**Problem.** A holder counts its lease from the moment it sent its request. No node may consider the
lease expired before the holder does, yet the lease of a dead holder must expire, even if nodes
restart.

**Why the simple answers fail.** A deadline on the wall clock needs clocks that agree. A timer in
memory starts again at each restart.

**Design.** A lease is identified by `changed`, the index of the entry that created or renewed it.
Each node counts on its monotonic clock from the moment it applied that entry. From time to time the
leader also writes a note with the ages into the log. Both figures are lower bounds, whatever the
clocks show, and a node uses the higher one. A restart loses only the time since the last note.
"""

from __future__ import annotations

import time
from collections.abc import Callable, Iterable
from itertools import islice
from typing import Final

import msgspec

NOTES_PER_TTL: Final = 8
NOTE_MS_MIN: Final = 3000
"""The least time between two notes. It exceeds the time between two renewals of a lock with the
default `ttl_s`, so such a lock needs no notes.
"""
NOTE_MS_MAX: Final = 30_000
AGES_MAX: Final = 1000
"""The most leases that one note names."""

Lease = tuple[int, int]
"""A lease: `changed`, the index of the entry that created or renewed the lease, and the time to
live in milliseconds.
"""


class TimeNote(msgspec.Struct, frozen=True):
    """The arguments of the entry that records ages.

    Attributes:
        since: The index of the previous note.
        passed_ms: The time since the writer applied that note. It is added to all recorded ages.
        ages: The ages of some leases in milliseconds, by `changed`.
    """

    since: int
    passed_ms: int
    ages: dict[int, int]


class Recorded(msgspec.Struct):
    """The replicated part of the leases.

    Attributes:
        noted: The index of the latest note.
        ages: The age of each lease in milliseconds, by `changed`.
        waiters: The leases on the places in each lock's queue. The outer key is the name of the lock,
            the inner key is `process/ttl_ms`, and the value is `changed`.
    """

    noted: int = 0
    ages: dict[int, int] = {}
    waiters: dict[str, dict[str, int]] = {}


class Leases:
    """The ages of the leases, as one node knows them. Use this object only inside `apply`, or while
    `apply` is not running.
    """

    def __init__(self) -> None:
        self.now: Callable[[], float] = time.monotonic
        self.recorded = Recorded()
        self.ignores_clock = False
        """Whether `is_over` uses only the recorded ages, on which all nodes agree. True while a watched query runs."""
        self._born: dict[int, float] = {}
        """For each `changed`, the latest moment at which the lease can have begun."""
        self._noted_at = 0.0

    def replace(self, recorded: Recorded) -> None:
        """Replace the ages with those recorded in a snapshot."""
        self.recorded = recorded
        self._born = {}
        self._count_from_now()

    def start(self, changed: int) -> None:
        """Start to count the age of a lease, unless the count is already running."""
        self._born.setdefault(changed, self.now())

    def age_ms(self, changed: int) -> int:
        """Return a lower bound of a lease's age. An unknown lease, such as one from a snapshot, starts now."""
        now = self.now()
        return int((now - self._born.setdefault(changed, now)) * 1000)

    def is_over(self, changed: int, ttl_ms: int) -> bool:
        return (self.recorded.ages.get(changed, 0) if self.ignores_clock else self.age_ms(changed)) >= ttl_ms

    def due_note(self, leases: Iterable[Lease]) -> TimeNote | None:
        """Return the note that should be written now, if any. Leases that are not in `leases` are
        forgotten.
        """
        due = {}
        born = {}
        for changed, ttl_ms in leases:
            age_ms = self.age_ms(changed)
            recorded_ms = self.recorded.ages.get(changed, 0)
            born[changed] = self._born[changed]
            interval_ms = min(max(ttl_ms // NOTES_PER_TTL, NOTE_MS_MIN), NOTE_MS_MAX)
            if recorded_ms < ttl_ms and age_ms >= min(ttl_ms, recorded_ms + interval_ms):
                due[changed] = age_ms
        self._born = born
        if not due:
            return None
        passed_ms = int((self.now() - self._noted_at) * 1000) if self.recorded.ages else 0
        return TimeNote(self.recorded.noted, passed_ms, dict(islice(due.items(), AGES_MAX)))

    def apply(self, note: TimeNote, index: int, leases: Iterable[Lease]) -> None:
        """Record the ages of `leases` after the note at `index`."""
        old = self.recorded.ages
        # `passed_ms` counts from the note `since`. If another note came in between, it would count time twice.
        passed_ms = note.passed_ms if note.since == self.recorded.noted else 0
        with_age = sorted({changed for changed, _ in leases if changed in old or changed in note.ages})
        self.recorded.noted = index
        self.recorded.ages = {
            changed: max(old[changed] + passed_ms if changed in old else 0, note.ages.get(changed, 0))
            for changed in with_age
        }
        self._count_from_now()

    def _count_from_now(self) -> None:
        now = self._noted_at = self.now()
        for changed, age_ms in self.recorded.ages.items():
            self._born[changed] = min(self._born.get(changed, now), now - age_ms / 1000)
