"""The commands and queries of `Shared`, in memory: raft_engine/recipes/shared_state.py."""

from __future__ import annotations

import pytest

from raft_engine import Shared
from raft_engine.recipes import LockInfo, shared_state
from raft_engine.recipes.shared_state import CLAIMS, Turn
from raft_engine.testing.memory_cluster import Clock
from raft_engine.testing.replicated import in_memory

TTL_MS = 10_000


@pytest.fixture
def shared():
    return in_memory(Shared)


def line_up(shared, *owners):
    """Give the lock `job` to the first owner, and let the others wait for it."""
    for owner in owners:
        shared._lock_wait("job", owner, TTL_MS, 0)


def test_a_counter_begins_at_zero(shared):
    assert 0 == shared.counter("hits").value()


@pytest.mark.parametrize("sign", [1, -1])
def test_a_counter_stops_at_63_bits(shared, sign):
    hits, limit = shared.counter("hits"), sign * (2**63 - 1)
    hits.add(limit)
    with pytest.raises(OverflowError):
        hits.add(sign)
    assert limit == hits.value()


def test_discard_tells_whether_the_item_was_in_the_set(shared):
    seen = shared.set("seen")
    seen.add(1)
    assert [True, False] == [seen.discard(1), seen.discard(1)]


@pytest.mark.parametrize("kind", ["counter", "dict", "set"])
def test_deleting_another_value_of_the_same_name_keeps_the_claims_of_a_queue(shared, kind):
    jobs = shared.queue("jobs")
    jobs.put("a")
    claim = jobs.claim()
    assert (False, True) == (getattr(shared, kind)("jobs").delete(), jobs.ack(claim.token))


@pytest.mark.parametrize(
    ("name", "value"),
    [
        ("rows", ["a", 1, 7, TTL_MS]),
        (5, ["a", 1, 7, TTL_MS]),
        (f"{CLAIMS}jobs", 7),
        (f"{CLAIMS}jobs", ["a", 1, "b", TTL_MS]),
        (f"{CLAIMS}jobs", ["a", 1, 7, "c"]),
    ],
)
def test_the_data_of_an_application_is_not_taken_for_a_lease(name, value):
    shared = Shared()
    shared.dicts[name] = {"key": value}
    assert [] == [*shared.raft_leases()]


def test_a_claim_has_its_lease_beside_an_older_dict(shared):
    shared.dict("prices").set("apples", 3)
    jobs = shared.queue("jobs")
    jobs.put("a")
    claim = jobs.claim(ttl_s=TTL_MS / 1000)
    assert [(claim.token, TTL_MS)] == [*shared.raft_leases()]


def test_a_swap_accepts_an_equal_value_of_another_type(shared):
    shared.dict("prices").set("apples", 3)
    assert shared.dict_swap("prices", "apples", 3.0, 4)


def test_a_waiter_is_told_to_ask_for_a_free_lock(shared):
    assert Turn(must_ask=True) == shared._lock_turn("job", "waiter.1")


def test_commands_need_no_thread():
    assert not Shared().may_take_long()


def test_a_lock_without_a_queue_is_taken_over_only_if_it_was_not_renewed(shared):
    first = shared.lock_take("job", "holder.1", TTL_MS, 0)
    renewed = shared.lock_take("job", "holder.1", TTL_MS, 0)
    owners = [shared.lock_take("job", "other.1", TTL_MS, expired).owner for expired in (0, first.changed, renewed.changed)]
    assert ["holder.1", "holder.1", "other.1"] == owners


def test_the_waiters_of_other_processes_move_up_when_a_holder_is_replaced(shared):
    line_up(shared, "dead.1", "dead.2", "a.1", "b.1", "c.1")
    shared._lock_wait("job", "c.1", TTL_MS, shared.locks["job"].changed)
    found = shared.lock("job").inspect()
    assert ("a.1", ("b.1", "c.1")) == (found.holder, found.waiting)


def test_a_waiter_that_leaves_is_told_that_it_did_not_hold_the_lock(shared):
    line_up(shared, "holder.1", "waiter.1")
    assert shared.lock_release("job", "waiter.1") is False


@pytest.mark.parametrize(("owner", "holder"), [("a.2", "a.1"), ("b.1", "")])
def test_a_waiter_learns_only_of_a_holder_in_its_own_process(shared, owner, holder):
    line_up(shared, "a.1", owner)
    assert holder == shared._lock_turn("job", owner)


def test_an_expired_lock_has_neither_a_holder_nor_a_token():
    clock = Clock()
    shared = in_memory(Shared, clock)
    line_up(shared, "holder.1")
    clock.advance(TTL_MS / 1000)
    assert LockInfo(None, 0, ()) == shared.lock("job").inspect()


def test_a_late_renewal_of_a_place_leaves_a_free_lock_free(shared):
    shared._lock_stay("job", "gone.1", TTL_MS)
    assert LockInfo(None, 0, ()) == shared.lock("job").inspect()


def test_a_caller_that_does_not_wait_gets_no_lease(shared):
    line_up(shared, "holder.1")
    before = [*shared.raft_leases()]
    shared._lock_stay("job", "gone.1", TTL_MS)
    assert before == [*shared.raft_leases()]


def test_a_note_keeps_a_waiter_whose_age_it_does_not_record(shared):
    line_up(shared, "holder.1")
    shared._lock_wait("job", "waiter.1", 1, 0)
    shared.raft_time_noted()
    assert ("waiter.1",) == shared.lock("job").inspect().waiting


def test_a_note_keeps_a_holder_whose_age_it_does_not_record(shared):
    shared._lock_wait("job", "holder.1", 1, 0)
    shared.raft_time_noted()
    assert "holder.1" == shared.lock("job").inspect().holder


def test_a_waiter_is_told_that_it_has_lost_its_place(shared):
    line_up(shared, "a.1", "c.1g")
    assert Turn(must_ask=True) == shared._lock_turn("job", "b.1g")


def test_a_grant_names_the_newest_lease_of_its_lock(shared):
    line_up(shared, "a.1", "b.1g")
    queued = shared.index
    shared.lock_release("job", "a.1")
    assert (queued + 1, queued, queued + 1) == shared._lock_turn("job", "b.1g")
    line_up(shared, "b.1g")
    assert (queued + 1, queued + 2, queued + 2) == shared._lock_turn("job", "b.1g")
    line_up(shared, "b.2g")
    assert (queued + 1, queued + 2, queued + 3) == shared._lock_turn("job", "b.1g")


def test_a_release_does_not_look_at_each_waiter_of_a_process(shared, monkeypatch):
    line_up(shared, *(f"a.{number}" for number in range(20)))
    seen, key_of = [], shared_state._key_of
    monkeypatch.setattr(shared_state, "_key_of", lambda waiter: seen.append(waiter.owner) or key_of(waiter))
    shared.lock_release("job", "a.0")
    assert ["a.1", "a.2"] == seen


def test_the_lease_of_a_process_ends_with_its_last_place(shared):
    line_up(shared, "a.1", "b.1", "c.1")
    shared.lock_release("job", "a.1")
    assert [f"c/{TTL_MS}"] == [*shared.raft_state.leases.recorded.waiters["job"]]


def test_the_places_of_a_lock_are_stored_last_after_a_release_as_in_0_5(shared):
    """The order is part of the digest, so a member with another order would seem to have diverged."""
    line_up(shared, "a.1", "a.2", "a.3", "a.4")
    for owner in ("b.1", "b.2"):
        shared._lock_wait("other", owner, TTL_MS, 0)
    shared.lock_release("job", "a.1")
    assert ["other", "job"] == [*shared.raft_state.leases.recorded.waiters]


def test_the_interface_is_that_of_0_4():
    """Members with different interfaces refuse some calls, which would fail during an upgrade."""
    assert "d6c8a65680d3" == Shared().raft_program()


@pytest.mark.parametrize("name", ["counters", "dicts", "sets", "queues", "locks"])
@pytest.mark.parametrize("value", [5, ["a"], {"a": 1}])
def test_a_class_may_keep_its_own_data_under_a_name_of_shared(name, value):
    app = in_memory(type("Own", (Shared,), {"__annotations__": {name: type(value)}, name: value}))
    assert [] == [*app.raft_leases()]
    app.raft_time_noted()
    assert value == getattr(app, name)
