"""What callers, members and processes leave behind when they end: raft_engine/recipes/calling/leaving.py."""

from __future__ import annotations

import asyncio
import signal
import sys
import threading

import pytest

from raft_engine import AsyncShared, Shared, Stopped, sync
from raft_engine.recipes.calling import leaving, waiting
from raft_engine.testing.replicated import in_memory
from tests.polling import DEADLINE_S, until
from tests.recipes.virtual_time import Fate, Job, in_virtual_time
from tests.service.services import CONFIG

slow = pytest.mark.slow
PROGRAM = """
import asyncio, signal, sys, threading
from raft_engine import AsyncShared, Shared, connect, sync
from raft_engine.recipes.calling import waiting

waiting.GRACE_S = 60
signal.signal(signal.SIGINT, signal.default_int_handler)
blocking = sync.connect(Shared, sys.argv[1], timeout_s=60)
awaited = connect(AsyncShared, sys.argv[1], timeout_s=60)

def in_thread():
    with blocking.lock("thread", ttl_s=600), blocking.lock("busy", ttl_s=600):
        pass

async def in_task(name):
    async with awaited.lock(name, ttl_s=600):
        await asyncio.Event().wait()

async def main():
    await awaited.lock("acquired", ttl_s=600).acquire()
    tasks = [asyncio.create_task(in_task(name)) for name in ("busy", "task")]
    await in_task("busy")

blocking.lock("blocking", ttl_s=600).acquire()
threading.Thread(target=in_thread, daemon=True).start()
asyncio.run(main())
"""


async def end_like_asyncio_run():
    tasks = asyncio.all_tasks() - {asyncio.current_task()}
    for task in tasks:
        task.cancel()
    await asyncio.gather(*tasks, return_exceptions=True)


@pytest.mark.parametrize("turns", range(4))
@pytest.mark.parametrize("ending", ["none", "cancel", "return", "wait_s"])
@pytest.mark.parametrize("is_busy", [False, True])
@in_virtual_time
async def test_a_task_leaves_nothing_whenever_its_loop_ends(is_busy, ending, turns):
    job, done = Job(), asyncio.Event()
    job.client.plan("lock_release", then=Fate(request_s=0.5))
    if is_busy:
        job.occupy()
    before = job.inspect()

    async def work():
        async with job.lock(wait_s=0.75 if ending == "wait_s" else None):
            await done.wait()

    task = asyncio.create_task(work())
    await asyncio.sleep(1)
    if ending == "cancel":
        task.cancel()
    if ending == "return":
        done.set()
    for _ in range(turns):
        await asyncio.sleep(0)
    await end_like_asyncio_run()
    assert before == job.inspect()
    assert task.cancelled()
    assert not [use for use in leaving.UNRELEASED.copy() if use.client is job.client]


@pytest.mark.usefixtures("patient")
def test_an_interrupted_thread_leaves_the_queue_before_it_goes_on():
    shared = in_memory(Shared)
    shared.lock_take("job", "other.1", 600_000, 0)
    shared.raft_client.watch = lambda *_: sys.exit()
    with pytest.raises(SystemExit):
        shared.lock("job").acquire()
    assert () == shared.lock("job").inspect().waiting


@pytest.mark.parametrize("is_busy", [False, True])
def test_an_interrupted_thread_does_not_wait_for_a_silent_cluster(is_busy, monkeypatch):
    monkeypatch.setattr(waiting, "GRACE_S", 0.01)
    shared, is_back, answers = in_memory(Shared), threading.Event(), []
    if is_busy:
        shared.lock_take("job", "other.1", 600_000, 0)

    def interrupt(*_):
        shared.raft_client.call = lambda _: answers.append(is_back.wait(DEADLINE_S))
        raise KeyboardInterrupt

    shared.raft_client.watch = interrupt
    with pytest.raises(KeyboardInterrupt), shared.lock("job", ttl_s=600):
        interrupt()
    assert [] == answers
    is_back.set()


def test_a_lock_outlasts_the_event_loop_that_acquired_it():
    lock = in_memory(AsyncShared).lock("job")
    for step in (lock.acquire, lock.release):  # the release of a lost lock would raise an error
        with asyncio.Runner(loop_factory=asyncio.new_event_loop) as runner:
            runner.run(step())


@in_virtual_time
async def test_a_dismissed_waiter_does_not_take_its_grant():
    job = Job()
    job.client.plan("_lock_wait", Fate(reply_s=2))
    acquiring = asyncio.create_task(job.lock(wait_s=5).acquire())
    await asyncio.sleep(1)
    assert [True] == [use.dismiss() for use in leaving.UNRELEASED.copy() if use.client is job.client]
    assert (False, None) == (await acquiring, job.inspect().holder)


@pytest.fixture
def patient(monkeypatch):
    monkeypatch.setattr(waiting, "GRACE_S", DEADLINE_S)


@slow
async def test_after_ctrl_c_only_the_lock_of_a_running_thread_remains(started):
    services = await started(1, Shared)
    shared = services.rafts[1].state_machine
    await shared.lock_take("busy", "other.1", 600_000, 0)
    program = await asyncio.create_subprocess_exec(sys.executable, "-c", PROGRAM, services.url(1, ""))
    try:
        await until(lambda: len(shared.locks) == 5 and len(shared.locks["busy"].waiting) == 3)
    finally:
        program.send_signal(signal.SIGINT)
        await program.wait()
    assert {"busy": (), "thread": ()} == {name: lock.waiting for name, lock in shared.locks.items()}


@slow
@pytest.mark.usefixtures("patient")
@pytest.mark.parametrize("blocks", [False, True])
async def test_a_member_that_shuts_down_withdraws_its_waiters_but_not_its_holders(started, blocks, caplog):
    services = await started(3, Shared)
    other, shared = services.rafts[1].state_machine, Shared()
    await other.lock_take("busy", "other.1", 600_000, 0)
    await services.stop(3)
    if blocks:
        settings = services.settings(3) | {"state_machine": shared, "members": services.members, "config": CONFIG}
        raft = await asyncio.to_thread(sync.open_raft, services.directory(3), node_id=3, **settings)
    else:
        raft = await services.open(3, state_machine=shared)
    call = asyncio.to_thread if blocks else lambda function: function()
    held = shared.lock("held", ttl_s=600)
    try:
        await call(held.acquire)
        waiter = asyncio.ensure_future(call(shared.lock("busy", ttl_s=600).acquire))
        await until(lambda: other.locks["busy"].waiting)
    finally:
        await call(raft.shutdown)
    with pytest.raises(Stopped):
        await waiter
    assert () == (await other.lock("busy").inspect()).waiting
    assert held.token == (await other.lock("held").inspect()).token
    assert "'held'" in caplog.text
    await call(held.release)
