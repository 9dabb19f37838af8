"""Locks, their queue and their expiry: raft_engine/recipes/locks.py."""

from __future__ import annotations

import asyncio
import math
import threading

import pytest

from raft_engine import Stopped
from raft_engine.api.call_style import AWAITED
from raft_engine.recipes import LockBusy, LockLost, Shared, locks
from raft_engine.recipes.locks import Holder, LockState
from raft_engine.recipes.stored.leases import Leases
from raft_engine.sync import open_raft
from tests.polling import DEADLINE_S
from tests.ports import free_ports
from tests.service.services import CONFIG, Services

pytestmark = pytest.mark.slow


@pytest.fixture
async def three(tmp_path):
    """Three nodes, each with a `Shared` of its own."""
    services = Services(tmp_path)
    shared = {node_id: Shared() for node_id in services.members}
    await asyncio.gather(*(services.start(node_id, state_machine=shared[node_id]) for node_id in shared))
    yield [*shared.values()]
    await services.stop()


@pytest.fixture
def expired_locks_stay(monkeypatch):
    """The leader records no ages. Otherwise it could drop an expired lock before the test has seen that lock."""
    monkeypatch.setattr(Leases, "due_note", lambda *_: None)


def waiting_for(shared: Shared, name: str) -> list[str]:
    held = shared.locks.get(name)
    return [] if held is None else [waiter.owner for waiter in held.waiting]


def set_lease_time(shared: Shared, now_s: float) -> None:
    """Stop the clock by which the holders on this node count, so that a slow write costs no lock."""
    shared.raft_client.lease_time = lambda: now_s


async def until_waiting(shared: Shared, count: int) -> None:
    await shared.raft_client.handle.wait(DEADLINE_S).metrics(
        lambda _: len(waiting_for(shared, "nightly")) == count, f"{count} in the queue"
    )


async def test_one_holder_at_a_time_has_a_lock_and_tokens_grow(three):
    inside, tokens = 0, []

    async def work(shared: Shared) -> None:
        nonlocal inside
        async with shared.lock("nightly", ttl_s=20) as lock:
            inside += 1
            assert 1 == inside
            tokens.append(lock.token)
            await asyncio.sleep(0)
            inside -= 1

    await asyncio.gather(*(work(shared) for shared in three * 2))
    assert sorted({*tokens}) == tokens


async def test_a_lock_is_granted_in_the_order_of_requests(three):
    order = []

    async def work(shared: Shared, number: int) -> None:
        async with shared.lock("nightly", ttl_s=20):
            order.append(number)

    async with three[0].lock("nightly", ttl_s=20):
        workers = []
        for number in range(9):
            workers.append(asyncio.ensure_future(work(three[number % 3], number)))
            await until_waiting(three[0], number + 1)
    await asyncio.gather(*workers)
    assert [*range(9)] == order


async def test_the_first_requests_of_a_new_cluster_wait_in_the_queue(three):
    may_leave = asyncio.Event()

    async def work() -> None:
        async with three[1].lock("nightly", ttl_s=600):
            await may_leave.wait()

    workers = asyncio.gather(*(work() for _ in range(4)))
    await until_waiting(three[1], 3)
    may_leave.set()
    await workers


@pytest.mark.usefixtures("expired_locks_stay")
async def test_the_lock_of_a_dead_process_expires_and_its_other_requests_with_it(three):
    one, two, _ = three
    await one.counter("any").add()
    states = [await one.lock_queue("nightly", f"gone.{number}", 300, 0) for number in range(4)]
    async with two.lock("nightly") as lock:
        assert lock.token > states[0].token
        assert [] == waiting_for(two, "nightly")


async def test_the_leader_removes_a_dead_waiter(three):
    one, two, _ = three
    async with one.lock("nightly", ttl_s=600):
        await two._lock_wait("nightly", "gone.1", 300, 0)
        await until_waiting(two, 0)


async def test_a_try_lock_is_refused_and_leaves_the_queue(three):
    one, two, _ = three
    async with one.lock("nightly", ttl_s=60, wait_s=0):
        for shared, wait_s in ((one, 0), (two, 0), (two, 0.05)):
            with pytest.raises(LockBusy, match="'nightly'"):
                await shared.lock("nightly", wait_s=wait_s).__aenter__()
        assert () == await one.look(lambda shared: shared.locks["nightly"].waiting)


@pytest.mark.usefixtures("expired_locks_stay")
async def test_a_try_lock_replaces_a_holder_that_expired_before_it_asked(three):
    one, two, _ = three
    await one.lock_take("nightly", "gone.1", 1, 0)
    watch = two.raft_watch_lock("nightly", "other.1")
    while not (await watch.next(math.inf)).expired:
        pass
    async with two.lock("nightly", wait_s=0) as lock:
        assert lock.is_held


async def test_only_one_waiter_of_a_process_watches_the_lock(three, monkeypatch):
    one, two, _ = three
    watched = []
    watch_lock = two.raft_watch_lock
    monkeypatch.setattr(two, "raft_watch_lock", lambda *names: watched.append(names) or watch_lock(*names))

    async def work() -> None:
        async with two.lock("nightly", ttl_s=60):
            pass

    async with one.lock("nightly", ttl_s=60):
        waiters = asyncio.gather(*(work() for _ in range(20)))
        await until_waiting(two, 20)
        assert len(watched) <= 1
    await waiters


async def test_shutdown_answers_those_who_wait_for_a_lock(three):
    one, two, _ = three
    async with one.lock("nightly", ttl_s=600):
        waiters = asyncio.gather(*(two.lock("nightly").__aenter__() for _ in range(3)), return_exceptions=True)
        await until_waiting(two, 3)
        await two.raft_client.handle.shutdown()
        assert [Stopped] * 3 == [type(error) for error in await waiters]


async def test_a_holder_is_interrupted_while_its_renewal_hangs(three, monkeypatch):
    one, _, _ = three
    set_lease_time(one, 0)

    async def hang(*_) -> None:
        set_lease_time(one, 1)
        await asyncio.Event().wait()

    monkeypatch.setitem(vars(one), "lock_take", hang)
    with pytest.raises(LockLost, match="within 1 s"):
        async with one.lock("nightly", ttl_s=1):
            await asyncio.Event().wait()
    assert 0 == asyncio.current_task().cancelling()


async def test_is_held_follows_the_clock(three, monkeypatch):
    async with three[0].lock("nightly", ttl_s=60) as lock:
        assert lock.is_held
        with monkeypatch.context() as later:
            later.setattr(locks, "now_ms", lambda now=locks.now_ms(): now + 60_000)  # noqa: B008
            assert not lock.is_held


async def test_a_lock_says_which_kind_of_with_it_needs(three):
    with pytest.raises(TypeError, match="`async with`"), three[0].lock("nightly"):
        pass


async def test_a_cancelled_request_leaves_the_queue(three):
    one, two, _ = three
    async with one.lock("nightly"):
        waiting = asyncio.ensure_future(two.lock("nightly").__aenter__())
        await until_waiting(one, 1)
        waiting.cancel()
        await until_waiting(one, 0)
    assert await one.look(lambda shared: shared.locks) == {}


async def test_one_lock_object_serves_many_tasks_one_after_the_other(three):
    lock = three[0].lock("nightly")
    inside = 0

    async def work() -> None:
        nonlocal inside
        async with lock:
            inside += 1
            assert 1 == inside
            await asyncio.sleep(0)
            inside -= 1

    await asyncio.gather(*(work() for _ in range(5)))


@pytest.mark.usefixtures("expired_locks_stay")
async def test_the_holder_of_a_lost_lock_is_interrupted(three, monkeypatch):
    one, two, _ = three
    set_lease_time(one, 0)
    renew = one.lock_take

    async def renew_after_theft(*arguments) -> LockState:
        await two.lock_take("nightly", "thief", 60_000, one.locks["nightly"].changed)
        return await renew(*arguments)

    monkeypatch.setitem(vars(one), "lock_take", renew_after_theft)
    with pytest.raises(LockLost, match="taken away"):
        async with one.lock("nightly", ttl_s=0.4):
            await asyncio.Event().wait()


async def test_a_lock_that_was_released_in_between_counts_as_lost(three):
    one, _, _ = three
    held = Holder(one, "nightly", 60_000)
    assert await held.acquire(math.inf)
    await one.lock_release("nightly", held.owner)
    held.held_until -= 30  # a renewal is due
    await held.keep(AWAITED.signal())
    assert not held.is_held


def test_threads_share_a_lock_without_asyncio(tmp_path):
    (port,) = free_ports(1)
    shared = Shared()
    inside: list[int] = []

    def work(number: int) -> None:
        with shared.lock("nightly"):
            inside.append(number)
            assert [number] == inside
            inside.remove(number)

    with open_raft(tmp_path / "1", node_id=1, members={1: f"127.0.0.1:{port}"}, state_machine=shared, config=CONFIG):
        threads = [threading.Thread(target=work, args=(number,)) for number in range(5)]
        for thread in threads:
            thread.start()
        for thread in threads:
            thread.join()
        assert {} == shared.look(lambda state: state.locks)


def test_a_lock_needs_a_positive_ttl():
    with pytest.raises(ValueError, match="ttl_s is 0"):
        Shared().lock("nightly", ttl_s=0)


@pytest.mark.parametrize("wrong", [{"ttl_s": math.nan}, {"ttl_s": math.inf}, {"wait_s": -1}, {"wait_s": math.nan}])
def test_times_that_are_no_times_are_refused(wrong):
    with pytest.raises(ValueError, match=f"{next(iter(wrong))} is"):
        Shared().lock("nightly", **wrong)


def test_a_lock_of_the_version_without_queues_is_understood():
    shared = Shared()
    shared.locks["nightly"] = LockState("1234", 7, 8, 10_000)
    assert [] == waiting_for(shared, "nightly")
