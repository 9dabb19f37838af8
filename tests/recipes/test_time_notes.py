"""When the ages of leases are recorded, and what a note changes: raft_engine/recipes/stored/leases.py."""

from __future__ import annotations

import pytest

from raft_engine.recipes.stored.leases import Leases, Recorded
from raft_engine.testing.replicated import Clock

LONG = (1, 800_000)
"""A lease whose age is recorded every 30 s."""
SHORT = (2, 5000)


@pytest.fixture
def clock():
    return Clock(0)


@pytest.fixture
def leases(clock):
    leases = Leases()
    leases.now = lambda: clock.now_ms / 1000
    return leases


def note_after(seconds, clock, leases, *held):
    """Return the note that is due after some time. New leases begin now."""
    leases.due_note(held)
    clock.advance(seconds)
    return leases.due_note(held)


@pytest.mark.parametrize(("ttl_ms", "due_s"), [(2000, 2), (10_000, 3), (80_000, 10), (80_004, 10), (800_000, 30)])
def test_a_note_is_due_at_expiry_or_after_an_eighth_of_a_lease_within_limits(clock, leases, ttl_ms, due_s):
    assert note_after(due_s - 0.25, clock, leases, (1, ttl_ms)) is None
    assert {1: due_s * 1000} == note_after(0.25, clock, leases, (1, ttl_ms)).ages


def test_a_lease_that_is_recorded_as_expired_needs_no_more_notes(clock, leases):
    leases.apply(note_after(5, clock, leases, SHORT), 10, [SHORT])
    assert note_after(60, clock, leases, SHORT) is None


def test_without_the_clock_a_lease_is_over_only_after_a_note(clock, leases):
    shortest = (3, 1)
    note = note_after(1, clock, leases, shortest)
    assert leases.is_over(*shortest)
    leases.ignores_clock = True
    assert not leases.is_over(*shortest)
    leases.apply(note, 10, [shortest])
    assert leases.is_over(*shortest)


def test_a_note_also_ages_the_recorded_leases_that_it_does_not_name(clock, leases):
    leases.apply(note_after(30, clock, leases, LONG), 10, [LONG])
    note = note_after(4, clock, leases, LONG, SHORT)
    assert {2: 4000} == note.ages
    leases.apply(note, 11, [LONG, SHORT])
    assert {1: 34_000, 2: 4000} == leases.recorded.ages


def test_two_notes_about_the_same_time_count_it_once(clock, leases):
    leases.apply(note_after(30, clock, leases, LONG), 10, [LONG])
    note = note_after(30, clock, leases, LONG)
    for index in (11, 12):
        leases.apply(note, index, [LONG])
    assert {1: 60_000} == leases.recorded.ages


def test_a_restored_lease_goes_on_from_its_recorded_age(clock, leases):
    leases.replace(Recorded(10, {1: 600_000}))
    clock.advance(5)
    assert 605_000 == leases.age_ms(1)
