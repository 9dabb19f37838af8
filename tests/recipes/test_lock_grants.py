"""How a lock passes to the next waiter, and from when that waiter counts its lease: raft_engine/recipes/locks.py."""

from __future__ import annotations

import asyncio
from collections import Counter

import pytest

from raft_engine import Shared
from raft_engine.recipes.calling.clock import reset_time
from tests.recipes import virtual_time
from tests.recipes.virtual_time import PROMPT, START, Fate, Job, at, in_virtual_time, no_quorum, no_reply, now, stall

STEP = 1 / 16
"""The time between two runs of a watched query. The lease of `Job.lock` is fresh for 6.4 steps."""


@pytest.fixture(autouse=True)
def _quick_watches(monkeypatch):
    monkeypatch.setattr(virtual_time, "WATCH_STEP_S", STEP)


def occupied(until: float) -> Job:
    """Return a job whose waiter sees at `until` that the other process has released the lock."""
    job = Job()
    job.occupy(until - STEP / 2)
    return job


def requests(job: Job) -> list[str]:
    return [sent.name for sent in job.client.sent]


async def visit(job: Job, hold_s: float = 0, ttl_s: float = 8) -> float:
    """Hold the lock, and return from when the holder counts its lease. The member must not count from earlier."""
    async with job.shared.lock("job", ttl_s=ttl_s) as lock:
        member, lease_from = job.cluster.nodes[1], lock._holder.held_until - ttl_s - START
        held = member.locks["job"]
        assert (held.owner, held.token) == (lock._holder.owner, lock.token)
        assert member.raft_state.leases.age_ms(held.changed) <= (now() - lease_from) * 1000 + 1
        await asyncio.sleep(hold_s)
    return lease_from


async def visits(job: Job, count: int, steps: int = 1, ttl_s: float = 8) -> list[float]:
    """Let `count` tasks take the lock, one every `steps`."""
    return await asyncio.gather(*(visit(job, (steps - 0.5) * STEP, ttl_s) for _ in range(count)))


# -- requests --------------------------------------------------------------------------------------


@in_virtual_time
async def test_a_free_lock_takes_one_request_and_its_release_another():
    await visit(job := Job())
    assert ["_lock_wait", "lock_release"] == requests(job)


@in_virtual_time
async def test_a_hand_over_takes_one_entry_and_one_watch():
    await visits(job := occupied(until=STEP), 5)
    assert {"_lock_wait": 5, "watch": 5, "lock_release": 5} == Counter(requests(job))


@pytest.mark.parametrize(("failures", "before"), [(1, 1.5), (2, 3)])
@in_virtual_time
async def test_a_place_whose_release_failed_does_not_hold_up_the_next_waiter(failures, before):
    job = occupied(until=1)
    job.client.plan("lock_release", *[Fate(no_quorum())] * failures)
    assert not await job.lock(wait_s=0).acquire()
    await visit(job)
    assert now() < before


@in_virtual_time
async def test_a_refused_watch_is_repeated_without_asking_again():
    job = occupied(until=5)
    job.client.plan("watch", Fate(no_quorum(), request_s=2.5))  # beyond the first renewal
    assert not await job.lock(wait_s=3).acquire()
    assert 1 == requests(job).count("_lock_wait")


@in_virtual_time
async def test_a_caller_that_does_not_wait_sends_no_long_poll():
    job, polls = occupied(until=1), []
    watch = job.client.watch
    job.client.watch = lambda request, unless, wait_s: polls.append(unless) or watch(request, unless, wait_s)
    await job.lock(wait_s=0).acquire()
    assert [None] == polls


@pytest.mark.parametrize(("fate", "asks"), [(PROMPT, 2), (Fate(no_quorum()), 3)])
@in_virtual_time
async def test_a_waiter_that_overtook_another_reads_its_grant_or_else_asks(fate, asks):
    job = occupied(until=2 * STEP)
    job.client.plan("_lock_wait", Fate(request_s=STEP))
    job.client.plan("watch", PROMPT, PROMPT, fate)
    await visits(job, 2)
    assert [0] * asks == [sent.arguments["expired"] for sent in job.client.sent if "expired" in sent.arguments]


@in_virtual_time
async def test_a_waiter_that_overtook_another_leaves_the_renewals_to_it():
    job = occupied(until=3)
    job.client.plan("_lock_wait", Fate(request_s=0.5))
    await visits(job, 2)
    assert [2] == job.client.moments("_lock_stay")


# -- the lease of one waiter -----------------------------------------------------------------------


@pytest.mark.parametrize(("ttl_s", "steps", "is_fresh"), [(5, 3, True), (5, 4, False), (600, 7, True), (600, 8, False)])
@in_virtual_time
async def test_a_holder_begins_with_nearly_its_whole_ttl(ttl_s, steps, is_fresh):
    assert (0 if is_fresh else steps * STEP) == await visit(occupied(until=steps * STEP), ttl_s=ttl_s)


@in_virtual_time
async def test_a_lease_is_fresh_until_just_before_its_limit():
    job = occupied(until=STEP)
    job.client.plan("watch", Fate(reply_s=0.3999 - STEP))
    assert 0 == await visit(job)


@in_virtual_time
async def test_a_lease_counts_from_the_first_attempt_if_only_a_retry_is_answered():
    job = occupied(until=STEP)
    job.client.plan("_lock_wait", Fate(reply_s=4 * STEP))  # the session retries inside the call
    assert 0 == await visit(job)


@pytest.mark.parametrize("fate", [Fate(no_quorum()), Fate(no_reply()), Fate(request_s=STEP)])
@in_virtual_time
async def test_a_lease_does_not_count_from_a_renewal_that_failed_or_came_after_the_grant(fate):
    job = occupied(until=2 + STEP)
    job.client.plan("_lock_stay", fate)
    assert (2 + STEP, [2]) == (await visit(job), job.client.moments("_lock_stay"))


@pytest.mark.parametrize(("lag_s", "lease_from"), [(STEP, 0), (1, 1 + STEP)])
@in_virtual_time
async def test_a_follower_that_lags_does_not_lengthen_a_lease(lag_s, lease_from):
    job = occupied(until=STEP)
    job.client.plan("watch", Fate(reply_s=lag_s))
    assert lease_from == await visit(job)


@in_virtual_time
async def test_a_grant_that_has_expired_before_it_is_read_is_asked_for_again():
    job = occupied(until=STEP)
    job.client.plan("watch", Fate(request_s=9))
    assert 9 == await visit(job)


@in_virtual_time
async def test_a_waiter_that_was_paused_with_its_grant_waits_for_the_next_holder():
    job = occupied(until=STEP)
    job.client.plan("watch", Fate(reply_s=2 * STEP))
    at(2 * STEP, lambda: (stall(9), job.occupy(until=10 - STEP / 2)))
    assert 10 == await visit(job)


@in_virtual_time
async def test_a_lease_holds_on_a_new_leader_that_has_only_a_snapshot():
    job = occupied(until=4 * STEP)
    at(STEP, lambda: job.cluster.restart(1, Shared, job.cluster.snapshot(1)))
    job.client.plan("watch", Fate(no_quorum(), request_s=STEP))
    assert 0 == await visit(job)


@pytest.mark.parametrize("is_reset", [False, True])
@in_virtual_time
async def test_the_time_of_the_cluster_has_no_part_in_a_lease(is_reset):
    job = occupied(until=4 * STEP)
    at(STEP, job.cluster.write, Shared.encode("counter_add", {"name": "hits", "number": 1}, now_ms=10**12))
    if is_reset:
        at(2 * STEP, reset_time, job.cluster.client(Shared))
    assert (0, is_reset) == (await visit(job), job.cluster.nodes[1].now_ms < 10**12)


@in_virtual_time
async def test_a_cancelled_waiter_passes_its_grant_on():
    job = occupied(until=STEP)
    job.client.plan("watch", Fate(reply_s=1))
    cancelled = job.lock()
    at(2 * STEP, asyncio.create_task(cancelled.acquire()).cancel)
    await asyncio.sleep(0)
    assert (0, False) == (await visit(job), cancelled.is_held)


@in_virtual_time
async def test_a_late_request_to_replace_the_former_holder_does_not_end_a_granted_lease():
    job = Job()
    other, member = job.cluster.client(Shared), job.cluster.nodes[1]
    other.lock_queue("job", "dead.1", 50, 0)
    other.lock_queue("job", "old.1", 80, 0)
    lock = job.lock()
    acquiring = asyncio.create_task(lock.acquire())
    await asyncio.sleep(2.5 * STEP)
    expired = other._lock_turn("job", "late.1").expired
    assert expired
    assert other.lock_release("job", "old.1")
    await acquiring
    other.lock_queue("job", "late.1", 8000, expired)
    assert lock.token == member.locks["job"].token
    await lock.release()


# -- the lease of a line ---------------------------------------------------------------------------


@in_virtual_time
async def test_one_renewal_gives_a_fresh_lease_to_the_rest_of_a_line():
    job = occupied(until=1)
    assert [1, 1 + STEP, 1, 1, 1] == await visits(job, 5)
    assert [1 + STEP] == job.client.moments("_lock_stay")


@in_virtual_time
async def test_a_failed_renewal_gives_a_line_no_fresh_lease():
    job = occupied(until=1)
    job.client.plan("_lock_stay", then=Fate(no_quorum()))
    assert [1 + turn * STEP for turn in range(4)] == await visits(job, 4)


@in_virtual_time
async def test_a_renewal_after_the_grant_gives_that_holder_no_fresh_lease():
    job = occupied(until=1)
    job.client.plan("_lock_stay", Fate(request_s=STEP))
    at(1 + 1.5 * STEP, job.revoke)
    assert 1 + 2 * STEP <= (await visits(job, 4))[2]


@in_virtual_time
async def test_a_lease_that_the_marking_read_has_seen_is_not_fresh():
    job = occupied(until=STEP)
    job.client.plan("_lock_wait", Fate(reply_s=1), Fate(request_s=2 * STEP))
    job.client.plan("_lock_stay", Fate(no_quorum()))
    assert [1, 1 + STEP] == await visits(job, 2)


@in_virtual_time
async def test_a_waiter_that_came_after_the_mark_counts_from_its_own_request():
    job = occupied(until=1)
    line = asyncio.create_task(visits(job, 4))
    await asyncio.sleep(1 + 2 * STEP)
    assert 1 + 2 * STEP == await visit(job)
    await line


@pytest.mark.parametrize(("steps", "renewals"), [(3, 1), (4, 0)])
@in_virtual_time
async def test_a_line_is_renewed_only_if_the_next_holder_is_likely_to_gain(steps, renewals):
    await visits(job := occupied(until=1), 3, steps, ttl_s=10)
    assert renewals == len(job.client.moments("_lock_stay"))
