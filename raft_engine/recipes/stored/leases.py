"""Tracks the ages of leases: locks, claims, and places in the queue of a lock.

**Problem.** A holder counts its lease from the moment it sent its request. No node may consider the
lease expired before the holder does, yet the lease of a dead holder must expire, even if nodes
restart.

**Why the simple answers fail.** A deadline on the wall clock needs clocks that agree. A timer in
memory starts again at each restart.

**Design.** The id of a lease is the index of the entry that created or last renewed it.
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
"""The id of a lease, which locks and claims store as `changed`, and its time to live in milliseconds."""


class TimeNote(msgspec.Struct, frozen=True):
    """The arguments of the entry that records ages.

    Attributes:
        since: The index of the previous note.
        passed_ms: The time since the writer applied that note. It is added to all recorded ages.
        ages: The ages of some leases in milliseconds, by id.
    """

    since: int
    passed_ms: int
    ages: dict[int, int]


class Recorded(msgspec.Struct):
    """The replicated part of the leases.

    Attributes:
        noted: The index of the latest note.
        ages: The age of each lease in milliseconds, by id.
        waiters: The leases on the places in each lock's queue. The outer key is the name of the lock,
            the inner key is `process/ttl_ms`, and the value is the lease's id.
    """

    noted: int = 0
    ages: dict[int, int] = {}
    waiters: dict[str, dict[str, int]] = {}


def _needs_note(age_ms: int, recorded_ms: int, ttl_ms: int) -> bool:
    """Return whether the log lacks a lease's expiry, or is too far behind its age."""
    if recorded_ms >= ttl_ms:  # the log already shows the expiry
        return False
    if age_ms >= ttl_ms:
        return True
    interval_ms = min(max(ttl_ms // NOTES_PER_TTL, NOTE_MS_MIN), NOTE_MS_MAX)
    return age_ms - recorded_ms >= interval_ms


class Leases:
    """The ages of the leases, as one node knows them. Use this object only inside `apply`, or while
    `apply` is not running.
    """

    def __init__(self) -> None:
        self.now: Callable[[], float] = time.monotonic
        self.recorded = Recorded()
        self.ignores_clock = False
        """Whether `is_over` uses only the recorded ages, on which all nodes agree. True while a watched query runs."""
        self._began_at: dict[int, float] = {}
        """For each lease, by id, the latest moment at which it can have begun."""
        self._noted_at = 0.0
        """When this node applied the latest note, or restored a snapshot."""

    def replace(self, recorded: Recorded) -> None:
        """Replace the ages with those recorded in a snapshot."""
        self.recorded = recorded
        self._began_at = {}
        self._count_from_now()

    def start(self, lease_id: int) -> None:
        """Start to count the age of a lease, unless the count is already running."""
        self._began_at.setdefault(lease_id, self.now())

    def age_ms(self, lease_id: int) -> int:
        """Return a lower bound of a lease's age. An unknown lease, such as one from a snapshot, starts now."""
        now = self.now()
        return int((now - self._began_at.setdefault(lease_id, now)) * 1000)

    def is_over(self, lease_id: int, ttl_ms: int) -> bool:
        age_ms = self.recorded.ages.get(lease_id, 0) if self.ignores_clock else self.age_ms(lease_id)
        return age_ms >= ttl_ms

    def due_note(self, leases: Iterable[Lease]) -> TimeNote | None:
        """Return the note that should be written now, if any. Leases that are not in `leases` are
        forgotten.
        """
        due_ages = {}
        live_ids = []
        for lease_id, ttl_ms in leases:
            live_ids.append(lease_id)
            age_ms = self.age_ms(lease_id)
            recorded_ms = self.recorded.ages.get(lease_id, 0)
            if _needs_note(age_ms, recorded_ms, ttl_ms):
                due_ages[lease_id] = age_ms
        self._forget_all_but(live_ids)

        if not due_ages:
            return None
        passed_ms = int((self.now() - self._noted_at) * 1000) if self.recorded.ages else 0
        return TimeNote(since=self.recorded.noted, passed_ms=passed_ms, ages=dict(islice(due_ages.items(), AGES_MAX)))

    def _forget_all_but(self, lease_ids: Iterable[int]) -> None:
        """Stop counting all other leases. The count of each of these leases must be running."""
        self._began_at = {lease_id: self._began_at[lease_id] for lease_id in lease_ids}

    def apply(self, note: TimeNote, index: int, leases: Iterable[Lease]) -> None:
        """Record the ages of `leases` after the note at `index`."""
        old_ages = self.recorded.ages
        # `passed_ms` counts from the note `since`. If another note came in between, it would count time twice.
        follows_latest_note = note.since == self.recorded.noted
        passed_ms = note.passed_ms if follows_latest_note else 0
        ids_with_age = sorted({lease_id for lease_id, _ in leases if lease_id in old_ages or lease_id in note.ages})
        self.recorded.noted = index
        new_ages = {}
        for lease_id in ids_with_age:
            carried_ms = old_ages[lease_id] + passed_ms if lease_id in old_ages else 0
            new_ages[lease_id] = max(carried_ms, note.ages.get(lease_id, 0))  # both are lower bounds
        self.recorded.ages = new_ages
        self._count_from_now()

    def _count_from_now(self) -> None:
        """Count on from the recorded ages, except where this node's own count is higher."""
        now = self._noted_at = self.now()
        for lease_id, age_ms in self.recorded.ages.items():
            self._began_at[lease_id] = min(self._began_at.get(lease_id, now), now - age_ms / 1000)
