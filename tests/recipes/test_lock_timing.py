"""What the waiters and the holder of a lock do when replies are late or lost: raft_engine/recipes/locks.py."""

from __future__ import annotations

import asyncio
import contextlib

import pytest

from raft_engine import LockLost, Shared, Stopped
from raft_engine.api.call_style import BLOCKING
from raft_engine.common.system.forks import PerProcess
from raft_engine.errors import OutcomeUnknown, Refused
from raft_engine.recipes.calling.waiting import GRACE_S
from tests.recipes.virtual_time import PROMPT, Fate, Job, at, in_virtual_time, no_quorum, no_reply, now, stall


@pytest.fixture
def background(monkeypatch):
    """The work that blocking calls have left to other threads. It runs only if the test runs it."""
    started = []
    monkeypatch.setitem(vars(BLOCKING), "start", lambda work, _name: started.append(work))
    yield started
    for work in started:
        work.close()


# -- asking ----------------------------------------------------------------------------------------


@in_virtual_time
async def test_a_lock_that_was_never_taken_has_no_token_and_is_not_held():
    lock = Job().lock()
    assert (0, False) == (lock.token, lock.is_held)


@in_virtual_time
async def test_a_blocking_lock_asks_for_a_plain_with():
    with pytest.raises(TypeError, match="`with`"):
        await Job(Shared).lock().__aenter__()


@in_virtual_time
async def test_a_refused_first_request_is_neither_repeated_nor_withdrawn():
    job = Job()
    job.client.plan("_lock_wait", Fate(no_quorum()))
    with pytest.raises(Refused):
        await job.lock().acquire()
    await asyncio.sleep(1)
    assert ["_lock_wait"] == [sent.name for sent in job.client.sent]


@in_virtual_time
async def test_a_lock_whose_grant_was_lost_is_released():
    job = Job()
    job.client.plan("_lock_wait", Fate(no_reply()))
    with pytest.raises(OutcomeUnknown):
        await job.lock().acquire()
    await asyncio.sleep(1)
    assert job.inspect().holder is None


@in_virtual_time
async def test_two_grants_that_arrive_expired_are_asked_for_again():
    job = Job()
    job.client.plan("_lock_wait", *[Fate(reply_s=8)] * 2)
    async with job.lock() as lock:
        assert (16, True) == (now(), lock.is_held)


@in_virtual_time
async def test_a_caller_gives_up_after_three_expired_grants():
    job = Job()
    job.client.plan("_lock_wait", *[Fate(reply_s=8)] * 3)
    with pytest.raises(LockLost, match="ttl_s"):
        await job.lock().acquire()


# -- waiting ---------------------------------------------------------------------------------------


@in_virtual_time
async def test_a_waiter_renews_its_place_every_quarter_of_the_ttl():
    job = Job()
    job.occupy()
    await job.lock(wait_s=7).acquire()
    assert [2, 4, 6] == job.client.moments("_lock_stay")


@in_virtual_time
async def test_a_waiter_watches_once_between_two_renewals():
    job = Job()
    job.occupy()
    await job.lock(wait_s=7).acquire()
    assert [2, 4, 6] == [moment for moment in job.client.moments("watch") if moment > 0]


@in_virtual_time
async def test_a_waiter_whose_time_is_up_does_not_renew_its_place():
    job = Job()
    job.occupy()
    job.client.plan("_lock_wait", Fate(reply_s=4))
    await job.lock(wait_s=4).acquire()
    assert [] == job.client.moments("_lock_stay")


@in_virtual_time
async def test_the_next_waiter_of_a_process_takes_over_the_renewals():
    job = Job()
    job.occupy()
    await asyncio.gather(job.lock(wait_s=3).acquire(), job.lock(wait_s=7).acquire())
    assert [2, 4, 6] == job.client.moments("_lock_stay")


@in_virtual_time
async def test_a_waiter_behind_another_gives_up_at_its_own_deadline():
    job = Job()
    job.occupy()
    first = asyncio.create_task(job.lock(wait_s=7).acquire())
    await asyncio.sleep(1)
    assert (False, 4) == (await job.lock(wait_s=3).acquire(), now())
    await first


@in_virtual_time
async def test_a_task_waits_no_longer_than_wait_s_for_a_lock_object_in_use():
    async with Job().lock(wait_s=3) as lock:
        assert (False, 3) == (await lock.acquire(), now())


async def overtake(job: Job) -> None:
    """Take the lock as the second waiter of this process, whose request has arrived before that of the first."""
    job.occupy(until=3)
    job.client.plan("_lock_wait", Fate(request_s=1))
    first = asyncio.create_task(job.lock(wait_s=7).acquire())
    await asyncio.sleep(0)
    assert await job.lock().acquire()
    first.cancel()


@in_virtual_time
async def test_a_waiter_that_overtook_another_of_its_process_is_woken_for_its_turn():
    await overtake(Job())
    assert 3 <= now() < 4


@in_virtual_time
async def test_no_request_calls_a_living_holder_expired():
    job = Job()
    await overtake(job)
    await asyncio.sleep(3)
    assert {0} == {sent.arguments["expired"] for sent in job.client.sent if "expired" in sent.arguments}


@pytest.mark.parametrize("request_name", ["_lock_wait", "_lock_stay", "watch"])
@in_virtual_time
async def test_a_waiter_outlasts_a_loss_of_the_quorum(request_name):
    job = Job()
    job.occupy(until=3)
    at(1, lambda: job.client.plan(request_name, then=Fate(no_quorum())))
    at(5, job.client.plan, request_name)
    assert await job.lock().acquire()


@pytest.mark.parametrize("request_name", ["_lock_wait", "watch"])
@in_virtual_time
async def test_a_refusal_at_the_deadline_ends_the_wait(request_name):
    job = Job()
    job.occupy(until=1)
    fates = {"watch": [Fate(no_quorum(), reply_s=1.5)], "_lock_wait": [PROMPT, Fate(no_quorum(), reply_s=0.5)]}
    job.client.plan(request_name, *fates[request_name])
    with pytest.raises(Refused):
        await job.lock(wait_s=1.5).acquire()


@in_virtual_time
async def test_a_waiter_that_fails_when_its_turn_comes_passes_the_lock_on():
    job = Job()
    job.occupy(until=1)
    job.client.plan("_lock_wait", PROMPT, Fate(Stopped()))
    with pytest.raises(Stopped):
        await job.lock().acquire()
    await asyncio.sleep(1)
    assert job.inspect().holder is None


@in_virtual_time
async def test_a_cancelled_waiter_waits_only_briefly_until_it_has_left_the_queue():
    job = Job()
    job.occupy()
    job.client.plan("lock_release", Fate(request_s=5))
    with pytest.raises(TimeoutError):
        await asyncio.wait_for(job.lock().acquire(), 1)
    assert 1 + GRACE_S == now()
    await asyncio.sleep(4)
    assert () == job.inspect().waiting


@pytest.mark.usefixtures("background")
@in_virtual_time
async def test_a_blocking_caller_does_not_wait_again_for_a_cluster_that_gave_no_reply():
    job = Job(Shared)
    job.client.plan("_lock_wait", Fate(no_reply()))
    with pytest.raises(OutcomeUnknown):
        job.lock().acquire()
    assert [] == job.client.moments("lock_release")


# -- holding ---------------------------------------------------------------------------------------


@in_virtual_time
async def test_a_holder_renews_every_quarter_of_the_ttl():
    job = Job()
    async with job.lock():
        await asyncio.sleep(11)
    assert [2, 4, 6, 8, 10] == job.client.moments("lock_take")


@in_virtual_time
async def test_a_lock_outlasts_two_failed_renewals():
    job = Job()
    job.client.plan("lock_take", Fate(no_quorum()), Fate(no_reply()))
    async with job.lock() as lock:
        await asyncio.sleep(11)
        assert lock.is_held


@pytest.mark.parametrize(("renewals", "lost_at"), [(0, 8), (1, 10)])
@in_virtual_time
async def test_a_block_is_interrupted_one_ttl_after_the_last_renewal(renewals, lost_at):
    job = Job()
    job.client.plan("lock_take", *[PROMPT] * renewals, Fate(request_s=60))
    with pytest.raises(LockLost, match="within 8 s"):
        async with job.lock():
            await asyncio.sleep(30)
    assert lost_at == now()


@in_virtual_time
async def test_a_block_is_interrupted_at_the_first_renewal_after_a_revocation():
    job = Job()
    at(1, job.revoke)
    with pytest.raises(LockLost, match="taken away"):
        async with job.lock() as lock:
            await asyncio.sleep(30)
    assert (2, False) == (now(), lock.is_held)


@in_virtual_time
async def test_a_block_is_interrupted_only_once():
    job = Job()
    job.client.plan("lock_take", Fate(reply_s=7))
    cleanup = contextlib.AsyncExitStack()
    cleanup.push_async_callback(asyncio.sleep, 5)
    with pytest.raises(LockLost):
        async with job.lock(), cleanup:
            await asyncio.sleep(30)
    assert 8 + 5 == now()


@in_virtual_time
async def test_nothing_interrupts_the_caller_of_acquire():
    job = Job()
    job.client.plan("lock_take", then=Fate(no_quorum()))
    lock = job.lock()
    await lock.acquire()
    await asyncio.sleep(11)
    assert not lock.is_held


@pytest.mark.parametrize("renewal", [Fate(no_reply()), Fate(reply_s=6.5)], ids=["lost", "late"])
@in_virtual_time
async def test_a_lock_that_has_expired_only_for_its_holder_is_released(renewal):
    job = Job()
    job.client.plan("lock_take", then=renewal)
    await job.lock().acquire()
    await asyncio.sleep(9)
    assert job.inspect().holder is None


@in_virtual_time
async def test_a_thread_knows_of_a_revocation_before_its_release_is_sent(background):
    job = Job(Shared)
    lock = job.lock()
    lock.acquire()
    job.revoke()
    stall(2)
    BLOCKING.run(background.pop())
    assert not lock.is_held


# -- releasing -------------------------------------------------------------------------------------


@in_virtual_time
async def test_a_lock_that_a_late_renewal_took_again_is_released_again():
    job = Job()
    job.client.plan("lock_take", Fate(request_s=2))
    lock = job.lock()
    await lock.acquire()
    await asyncio.sleep(3)
    await lock.release()
    await asyncio.sleep(2)
    assert job.inspect().holder is None


@in_virtual_time
async def test_a_release_that_fails_is_no_loss_of_the_lock():
    job = Job()
    job.client.plan("lock_release", Fate(no_quorum()))
    async with job.lock() as lock:
        pass
    assert not lock.is_held


@pytest.mark.parametrize(("request_s", "outcome"), [(7, pytest.raises(LockLost)), (8, contextlib.nullcontext())])
@in_virtual_time
async def test_a_release_that_finds_the_lock_gone_is_a_loss_only_before_the_expiry(request_s, outcome):
    job = Job()
    job.client.plan("lock_release", Fate(request_s=request_s))
    with outcome:
        async with job.lock():
            job.revoke()


@in_virtual_time
async def test_a_release_goes_on_when_its_caller_is_cancelled():
    job = Job()
    job.client.plan("lock_release", Fate(request_s=2))
    lock = job.lock()
    await lock.acquire()
    with pytest.raises(TimeoutError):
        await asyncio.wait_for(lock.release(), 1)
    await asyncio.sleep(2)
    assert job.inspect().holder is None


@pytest.mark.usefixtures("background")
@in_virtual_time
async def test_a_thread_does_not_wait_for_the_release_of_an_expired_lock():
    job = Job(Shared)
    with pytest.raises(LockLost), job.lock():
        stall(8)
    assert [] == job.client.moments("lock_release")


@in_virtual_time
async def test_the_lock_of_a_cancelled_block_is_not_held_while_its_release_is_still_to_be_sent():
    seen = []
    with contextlib.suppress(asyncio.CancelledError):
        async with Job().lock() as lock:
            asyncio.get_running_loop().call_soon(lambda: seen.append(lock.is_held))
            raise asyncio.CancelledError
    assert [False] == seen


@in_virtual_time
async def test_a_forked_child_that_leaves_a_block_does_not_release_the_lock_of_its_parent(monkeypatch):
    job = Job()
    async with job.lock():
        monkeypatch.setattr("raft_engine.recipes.locks._PROCESS", PerProcess(lambda: "child"))
    await asyncio.sleep(1)
    assert job.inspect().holder is not None


@in_virtual_time
async def test_a_holder_that_leaves_in_a_forked_child_neither_releases_nor_reports_a_loss(monkeypatch):
    job = Job()
    async with job.lock() as lock:
        monkeypatch.setattr("raft_engine.recipes.locks._PROCESS", PerProcess(lambda: "child"))
        assert await lock._holder.leave()
    assert job.inspect().holder is not None


@in_virtual_time
async def test_a_cancellation_from_outside_still_counts_after_the_block():
    at(1, asyncio.current_task().cancel)
    with pytest.raises(asyncio.CancelledError):
        async with Job().lock():
            await asyncio.sleep(30)
    assert 1 == asyncio.current_task().cancelling()


@in_virtual_time
async def test_the_loss_of_a_lock_does_not_hide_a_cancellation_from_outside():
    job = Job()
    at(0.5, job.revoke)
    at(1, asyncio.current_task().cancel)
    with pytest.raises(asyncio.CancelledError):
        async with job.lock():
            await asyncio.sleep(30)


@in_virtual_time
async def test_the_loss_of_a_lock_does_not_hide_an_error_of_the_interrupted_block():
    job = Job()
    at(1, job.revoke)
    cleanup = contextlib.AsyncExitStack()
    cleanup.callback(lambda: 1 / 0)
    with pytest.raises(ZeroDivisionError):
        async with job.lock(), cleanup:
            await asyncio.sleep(30)
