"""The oracles of the coordination campaign accept a sound history, and report each broken promise."""

from __future__ import annotations

import math
from collections import Counter

import pytest

from tests.campaigns.coordination import oracles
from tests.campaigns.coordination.faults import OF_HOLDERS, OF_NODES
from tests.campaigns.coordination.history import (
    Change,
    Copy,
    History,
    Loss,
    Promise,
    Reading,
    Selection,
    Span,
    Stop,
    Sweep,
    Turn,
    Vacancy,
    Write,
)
from tests.campaigns.coordination.planted import BUGS
from tests.campaigns.coordination.rounds import steps_of
from tests.simulation.mutants import fits

CHANGES = (
    Change(11, "data/a", "1"),
    Change(12, "owned/x", "alive"),
    Change(13, "data/a", None),
    Change(13, "data/b", "2"),
    Change(15, "owned/x", None, seen_at=7.0),
)


@pytest.fixture
def history() -> History:
    return History(
        writes=[
            Write({"data/a": "1"}, 11, confirmed_at=2.0),
            Write({"data/a": None, "data/b": "2"}, 13, confirmed_at=4.0),
            Write({"data/a": "refused"}, is_refused=True),
            Write({"data/a": "undecided"}),
        ],
        copies=[
            Copy("all", Selection(""), {"data/c": ("0", 3)}, 1.0, 10, 20, list(CHANGES), [(3.0, 12)], has_met_gap=True),
            Copy("owned", Selection("owned/"), {}, 1.0, 10, 20, [CHANGES[1], CHANGES[4]]),
        ],
        readings=[Reading(8.0, 16, 16, {"data/b": ("2", 13), "data/c": ("0", 3)})],
        promises=[Promise("owned/x", 12, 3.0, 2.0), Promise("owned/x", 14, 5.0, 2.0, is_renewal=True)],
        sweeps=[Sweep(frozenset({"owned/x"}), frozenset({"owned/y"}))],
        turns=[
            Turn(1, 30, 1.0, [1.0, 2.0], clean_up_s=1.0, unwarned_at=1.0, ended_at=2.1),
            Turn(2, 40, 3.0, [3.0, 4.0], has_finished=True),
        ],
        served=[Span(0.0, 200.0)],
        vacancies=[Vacancy("services/a", Span(5.0, 6.0))],
        faults=Counter(["kill the leader"]),
    )


def reporting(history: History) -> set[str]:
    return {violation.partition(":")[0] for violation in oracles.violations(history)}


def test_a_sound_history_passes(history):
    assert oracles.violations(history) == []


def test_a_skipped_write_is_found(history):
    del history.copies[0].changes[0]
    assert reporting(history) == {"no_confirmed_write_is_skipped"}


def test_a_split_batch_is_found(history):
    del history.copies[0].changes[3]
    assert reporting(history) == {"no_confirmed_write_is_skipped", "copies_equal_the_store"}


def test_a_skipped_expiry_is_found(history):
    history.copies[1].changes.pop()
    assert reporting(history) == {"watchers_agree", "copies_equal_the_store"}


def test_nothing_is_expected_outside_the_revisions_of_a_copy(history):
    history.copies.append(Copy("owned", Selection(""), {}, 9.0, 11, 12, list(CHANGES[1:3])))
    assert reporting(history) == set()


@pytest.mark.parametrize("order", [(0, 0, 1, 2, 3, 4), (1, 0, 2, 3, 4)], ids=["repeated", "swapped"])
def test_a_wrong_order_is_found(history, order):
    history.copies[0].changes = [CHANGES[at] for at in order]
    assert reporting(history) == {"changes_come_once_and_in_order"}


def test_a_key_that_is_not_followed_is_found(history):
    history.copies[1].changes.append(Change(20, "other", "1"))
    assert "changes_come_once_and_in_order" in reporting(history)


@pytest.mark.parametrize(("value", "is_invented"), [("undecided", False), ("refused", True), ("1", True)])
def test_only_an_undecided_write_may_appear_without_a_confirmation(history, value, is_invented):
    history.copies[0].changes.append(Change(18, "data/a", value))
    assert reporting(history) == ({"no_change_is_invented"} if is_invented else set())


def test_a_stale_reply_is_found(history):
    history.copies[0].empty_replies.append((4.1, 12))
    assert reporting(history) == {"no_empty_reply_is_stale"}


@pytest.mark.parametrize(
    "listed", [{}, {"data/c": ("0", 2)}, {"data/c": ("1", None)}, {"data/c": ("0", 3), "data/d": ("0", 3)}]
)
def test_a_wrong_list_is_found(history, listed):
    history.copies[0].listed = listed
    assert reporting(history) == {"copies_equal_the_store"}


@pytest.mark.parametrize(
    ("earliest", "latest", "is_equal"), [(10, 16, True), (11, 11, True), (10, 10, False), (13, 16, False)]
)
def test_a_reading_may_have_any_state_between_its_revisions(history, earliest, latest, is_equal):
    history.readings.append(Reading(1.5, earliest, latest, {"data/a": ("1", 11), "data/c": ("0", 3)}))
    assert reporting(history) == (set() if is_equal else {"copies_equal_the_store"})


@pytest.mark.parametrize(("sent_at", "ttl_s"), [(5.001, 2.0), (0.0, math.inf)], ids=["renewed", "permanent"])
def test_an_early_expiry_is_found(history, sent_at, ttl_s):
    history.promises.append(Promise("owned/x", 14, sent_at, ttl_s))
    assert reporting(history) == {"no_key_goes_early"}


def test_an_early_refusal_of_a_renewal_is_found(history):
    history.losses.append(Loss("owned/x", 12, 6.9))
    assert reporting(history) == {"no_key_goes_early"}


def test_a_restore_may_undo_a_promise(history):
    history.promises.append(Promise("owned/x", 14, 6.0, math.inf))
    history.restores.append(14)
    assert reporting(history) == set()


def test_a_dead_owners_key_that_stays_is_found(history):
    history.sweeps.append(Sweep(frozenset({"owned/y"}), frozenset({"owned/y"})))
    assert reporting(history) == {"dead_owners_keys_go"}


@pytest.mark.parametrize(
    ("restores", "found"), [([], {"holders_take_turns"}), ([20], {"holders_take_turns"}), ([35], set())]
)
def test_holders_may_overlap_only_across_a_restore(history, restores, found):
    history.turns[0].beats.append(3.001)
    history.restores = restores
    assert reporting(history) == found


@pytest.mark.parametrize("token", [33, 40])
def test_tokens_must_grow_even_across_a_restore(history, token):
    history.turns.append(Turn(1, token, 5.0, [5.0]))
    history.restores.append(35)
    assert reporting(history) == {"holders_take_turns"}


def test_a_listing_without_revisions_is_compared_by_its_values(history):
    history.copies[0].listed = {"data/c": ("0", None)}
    assert reporting(history) == set()


def test_a_job_that_is_killed_without_time_to_clean_up_is_found(history):
    history.turns[0].unwarned_at = 2.0
    assert reporting(history) == {"stopped_jobs_get_their_time"}


@pytest.mark.parametrize(
    ("served", "is_excused"),
    [
        pytest.param([(0, 200)], False, id="no outage"),
        pytest.param([(0, 90), (95, 200)], False, id="a short outage"),
        pytest.param([(0, 50), (80, 101)], False, id="long outages at other times"),
        pytest.param([(0, 90), (97.5, 200)], True, id="half the ttl"),
        pytest.param([(0, 90), (91, 97), (98, 200)], True, id="two short outages"),
        pytest.param([(0, 92)], True, id="an outage that never ends"),
    ],
)
def test_only_a_long_outage_excuses_a_stopped_service(history, served, is_excused):
    history.served = [Span(*one) for one in served]
    history.stops.append(Stop("services/a", 50, 100.0))
    assert reporting(history) == (set() if is_excused else {"holders_outlast_short_outages"})


@pytest.mark.parametrize(("token", "seen_at", "is_excused"), [(50, 100.0, True), (50, 80.0, False), (70, 100.0, False)])
def test_a_restore_excuses_only_the_locks_that_it_has_ended(history, token, seen_at, is_excused):
    history.wipes, history.restores = [90.0], [60]
    history.stops.append(Stop("services/a", token, seen_at))
    assert reporting(history) == (set() if is_excused else {"holders_outlast_short_outages"})


@pytest.mark.parametrize(("serves_again_at", "found"), [(105, {"free_locks_are_taken"}), (125, set())])
def test_a_free_lock_must_be_taken_while_the_cluster_serves(history, serves_again_at, found):
    history.served = [Span(0, 101), Span(serves_again_at, 200)]
    history.vacancies.append(Vacancy("services/a", Span(100, 130)))
    assert reporting(history) == found


def test_an_error_of_a_client_fails_the_round(history):
    history.errors.append("writer 1: 500")
    assert reporting(history) == {"writer 1"}


def test_a_round_without_events_is_vacuous(history):
    assert oracles.violations(History()) == [f"vacuous: the round had no {name}" for name in oracles.counts(history)]


def test_a_watcher_that_was_never_compared_is_vacuous(history):
    history.copies[1].upto = 15
    assert oracles.violations(history) == ["vacuous: the round had no comparison for owned"]


def test_a_seed_decides_the_order_of_all_faults():
    assert steps_of(1) == steps_of(1) != steps_of(2)
    assert sorted(name for step in steps_of(1) for name in step if name) == sorted([*OF_NODES, *OF_HOLDERS])


@pytest.mark.parametrize("name", BUGS)
def test_a_planted_bug_fits_the_source_and_names_an_oracle(name):
    assert fits(BUGS[name]) == ""
    assert BUGS[name].by in {oracle.__name__ for oracle in oracles.ORACLES}
