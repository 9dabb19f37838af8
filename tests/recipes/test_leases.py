"""Locks, claims and delays by a clock that the test moves: raft_engine/recipes/stored/leases.py, locks.py."""

from __future__ import annotations

import asyncio
import gc
import os
import random
import socket

import pytest

from raft_engine import AsyncShared, LockLost, OutcomeUnknown, Shared, connect
from raft_engine.api.call_style import AWAITED
from raft_engine.api.exactly_once import OPEN, write_data
from raft_engine.recipes import LockInfo
from raft_engine.recipes.locks import Holder
from raft_engine.testing.memory_cluster import MemoryCluster
from raft_engine.testing.replicated import Clock, in_memory
from tests.recipes.golden import stored


@pytest.fixture
def cluster():
    return MemoryCluster({1: Shared, 2: Shared})


def pass_time(cluster, seconds, each=lambda: None):
    for _ in range(seconds):
        cluster.clock.advance(1)
        each()
        cluster.note_time(1)


def test_dead_waiters_leave_the_queue_while_the_holder_lives(cluster):
    shared = cluster.client(Shared)
    for owner in ("holder.1", *(f"dead{number}.1" for number in range(8)), "alive.1", "alive.2"):
        shared._lock_wait("job", owner, 10_000, 0)
    pass_time(
        cluster, 10, lambda: (shared.lock_take("job", "holder.1", 10_000, 0), shared._lock_stay("job", "alive.1", 10_000))
    )
    assert ["alive.1", "alive.2"] == [waiter.owner for waiter in cluster.nodes[2].locks["job"].waiting]


def test_a_dead_waiter_gets_no_further_time_when_its_turn_comes(cluster):
    shared = cluster.client(Shared)
    for number in range(8):
        shared._lock_wait("job", f"dead{number}.1", 10_000, 0)
    pass_time(cluster, 9)
    shared.lock_release("job", "dead0.1")
    assert "dead1.1" == shared.lock("job").inspect().holder
    pass_time(cluster, 1)
    assert LockInfo(None, 0, ()) == shared.lock("job").inspect()
    with shared.lock("job", wait_s=0):
        pass
    assert ({}, {}) == (cluster.nodes[2].locks, cluster.nodes[2].raft_state.leases.recorded.waiters)


def test_a_waiter_of_an_earlier_release_keeps_its_place_without_renewals(cluster):
    shared = cluster.client(Shared)
    shared._lock_wait("job", "holder.1", 60_000, 0)
    shared.lock_queue("job", "earlier.1", 1000, 0)
    pass_time(cluster, 10)
    assert ("earlier.1",) == shared.lock("job").inspect().waiting


@pytest.mark.slow
@pytest.mark.parametrize("has_snapshot", [True, False])
def test_a_delay_and_a_lock_outlast_restarts_of_all_members(cluster, has_snapshot):
    shared = cluster.client(Shared)
    jobs = shared.queue("jobs")
    jobs.put("retry")
    jobs.release(jobs.claim().token, delay_s=600)
    shared._lock_wait("job", "dead.1", 600_000, 0)
    for _ in range(2):
        pass_time(cluster, 280)
        for node in (1, 2):
            cluster.restart(node, Shared, cluster.snapshot(node) if has_snapshot else None)
    pass_time(cluster, 39)
    assert (None, "dead.1") == (jobs.claim(), shared.lock("job").inspect().holder)
    pass_time(cluster, 61)
    assert ("retry", None) == (jobs.claim().item, shared.lock("job").inspect().holder)


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(5))
def test_no_node_takes_a_lease_for_older_than_it_is(cluster, seed):
    chance, shared, taken = random.Random(seed), cluster.client(Shared), {}
    for _ in range(150):
        node, step = chance.choice([1, 2]), chance.random()
        cluster.clock.advance(chance.choice([0, 1, 7]))
        if step < 0.3:
            taken[shared.lock_take(chance.choice("abcdefgh"), "holder.1", 60_000, 0).changed] = cluster.clock.now_ms
        elif step < 0.33:
            cluster.restart(node, Shared, cluster.snapshot(node))
        else:
            cluster.note_time(node)
        for machine in cluster.nodes.values():
            for changed, _ in machine.raft_leases():
                assert machine.raft_state.leases.age_ms(changed) <= cluster.clock.now_ms - taken[changed]
    assert cluster.nodes[1].raft_state.leases.recorded.ages


def test_a_lock_that_is_renewed_needs_no_notes(cluster):
    shared, before = cluster.client(Shared), len(cluster.log)
    for _ in range(10):
        shared.lock_take("job", "holder.1", 10_000, 0)
        cluster.clock.advance(2.5)
        cluster.note_time(1)
    assert 10 == len(cluster.log) - before


def test_a_claim_that_was_renewed_after_it_seemed_expired_stays():
    clock = Clock()
    shared = in_memory(Shared, clock)
    jobs = shared.queue("jobs")
    jobs.put("a")
    claim = jobs.claim(ttl_s=30)
    clock.advance(30)
    token, changed = shared._queue_next("jobs", with_claims=True)
    assert jobs.renew(claim.token)
    assert shared._queue_claim("jobs", 30_000, token, changed) is None
    assert jobs.ack(claim.token)


async def test_a_grant_and_a_renewal_count_from_the_request_and_not_from_the_reply(monkeypatch):
    clock, released = Clock(0), AWAITED.signal()
    shared = in_memory(AsyncShared, clock)

    def slow(call, seconds):
        async def slowly(*arguments):
            result = await call(*arguments)
            clock.advance(seconds)
            return result

        return slowly

    holder, renew = Holder(shared, "job", 60_000), slow(shared.lock_take, 10)
    monkeypatch.setitem(vars(shared), "_lock_wait", slow(shared._lock_wait, 20))
    assert await holder.acquire(0)
    assert 60 == holder.held_until
    monkeypatch.setitem(vars(shared), "lock_take", lambda *arguments: released.set() or renew(*arguments))
    await holder.keep(released)
    assert 20 + 60 == holder.held_until


def test_a_holder_in_memory_loses_its_lock_by_the_clock():
    clock = Clock()
    lock = in_memory(Shared, clock).lock("job", ttl_s=600)
    assert lock.acquire()
    clock.advance(599)
    assert lock.is_held
    clock.advance(1)
    assert (False, None) == (lock.is_held, lock.inspect().holder)
    with pytest.raises(LockLost, match="within 600 s"):
        lock.release()


def test_a_lock_is_acquired_inspected_and_released():
    shared = in_memory(Shared)
    lock, other = shared.lock("job", ttl_s=600), shared.lock("job", wait_s=0)
    assert (True, False) == (lock.acquire(), other.acquire())
    assert 0 < lock.token == other.inspect().token
    lock.release()
    assert (False, LockInfo(None, 0, ()), False) == (lock.is_held, other.inspect(), other.revoke())
    with pytest.raises(RuntimeError, match="not taken"):
        lock.release()


def test_leaving_the_block_of_a_lost_lock_raises_unless_another_exception_does():
    shared = in_memory(Shared)
    with pytest.raises(LockLost, match="taken away"), shared.lock("job", ttl_s=600) as lock:
        assert lock.revoke()
    with pytest.raises(ZeroDivisionError), lock:
        _ = lock.revoke() / 0
    with pytest.raises(LockLost, match="within 600 s"), lock:
        lock._holder.held_until = 0


async def test_a_block_that_kept_its_loop_busy_ends_with_the_loss_of_its_lock():
    shared = in_memory(AsyncShared)
    with pytest.raises(LockLost, match="not renewed"):
        async with shared.lock("job", ttl_s=600) as lock:
            lock._holder.held_until = 0
    assert 0 == asyncio.current_task().cancelling()
    assert await lock.acquire()
    await lock.release()


async def test_a_lock_that_expires_while_its_release_is_under_way_was_not_lost(monkeypatch):
    shared = in_memory(AsyncShared)

    async def too_late(*_):
        lock._holder.held_until = 0
        return False

    async with shared.lock("job", ttl_s=600) as lock:
        monkeypatch.setitem(vars(shared), "lock_release", too_late)


async def test_a_waiter_renews_its_place():
    shared, renewed = in_memory(AsyncShared), asyncio.Event()
    stay = shared._lock_stay
    vars(shared)["_lock_stay"] = lambda *arguments: shared.raft_is_inside or renewed.set() or stay(*arguments)
    async with shared.lock("job", ttl_s=600):
        waiting = asyncio.ensure_future(shared.lock("job", ttl_s=0.04).acquire())
        await renewed.wait()
        waiting.cancel()


@pytest.mark.slow
async def test_a_forgotten_lock_stays_held_and_is_reported(caplog):
    shared = in_memory(AsyncShared)
    async with shared.lock("returned", ttl_s=600):
        assert await shared.lock("forgotten", ttl_s=600).acquire()
    gc.collect()
    assert ("'forgotten'" in caplog.text, "'returned'" in caplog.text) == (True, False)
    holder = (await shared.lock("forgotten").inspect()).holder
    assert holder.startswith(f"{socket.gethostname().partition('.')[0]}-{os.getpid()}-")


def test_a_holder_counts_the_time_for_which_its_machine_was_suspended(monkeypatch):
    holder = Holder(connect(Shared, "http://127.0.0.1:9"), "job", 600_000)
    holder.held_until = holder.now() + 600
    assert holder.is_held
    monkeypatch.setattr("raft_engine.recipes.locks.now_ms", lambda: holder.held_until * 1000 + 1)
    assert not holder.is_held


def test_a_time_note_of_version_4_leaves_an_expired_lock():
    assert ["dead", "alive", "wanted"] == [*stored.replayed(Shared, "v4/expired-locks").locks]


def test_an_expired_lock_that_nobody_waits_for_leaves_the_state():
    cluster = MemoryCluster({1: Shared, 2: Shared})
    shared = cluster.client(Shared)
    for name, ttl_ms in (("dead", 3000), ("alive", 3001), ("wanted", 3000)):
        shared._lock_wait(name, "holder.1", ttl_ms, 0)
    shared._lock_wait("dead", "dead.1", 3000, 0)
    shared._lock_wait("wanted", "waiter.1", 60_000, 0)
    pass_time(cluster, 3)
    assert ["alive", "wanted"] == [*cluster.nodes[2].locks]


def test_an_old_result_is_forgotten_but_its_write_is_not(cluster):
    jobs, node, item = cluster.client(Shared).queue("jobs"), cluster.nodes[1], "x" * 1000
    jobs.put(item)
    jobs.put("next")
    take = write_data(cluster.call(1, OPEN)[1], 1, 1, Shared.encode("queue_take", {"name": "jobs"}, now_ms=0))
    cluster.write(take)
    for seconds, is_kept in ((0, True), (600, True), (60, False)):
        cluster.clock.advance(seconds)
        node.raft_announcer.forget_results()
        assert is_kept == (item.encode() in b"".join(node.snapshot()))
    assert b"".join(node.raft_content()) == b"".join(cluster.nodes[2].raft_content())
    assert (OutcomeUnknown, "next") == (type(cluster.write(take)[1].error), jobs.take())


@pytest.mark.parametrize("change", ["dropped session", "raised floor", "restore"])
def test_forgetting_results_never_changes_a_digest(cluster, change):
    node, take = cluster.nodes[1], Shared.encode("queue_take", {"name": "jobs"}, now_ms=0)
    sessions = [cluster.call(1, OPEN)[1] for _ in range(2)]
    _, earlier = cluster.snapshot(1)
    for session in sessions:
        cluster.write(write_data(session, 1, 1, take))
    node.raft_announcer.forget_results()
    if change == "dropped session":
        node.raft_state.sessions.replace(b"\x90")
    elif change == "raised floor":
        cluster.write(write_data(sessions[0], 2, 2, take))
    else:
        node.restore(earlier, node.applied())
    before = b"".join(node.raft_content())
    cluster.clock.advance(660)
    node.raft_announcer.forget_results()
    assert before == b"".join(node.raft_content())
