"""An engine with a thread of its own: raft_engine/service/engine_thread.py, write_queue.py."""

from __future__ import annotations

import asyncio
import gc
import threading
import time
import weakref

import pytest

from raft_engine import Stopped
from raft_engine.types.messages import AppendRequest
from tests.polling import DEADLINE_S
from tests.service.services import Counter, Services

pytestmark = pytest.mark.slow


@pytest.fixture
async def services(started):
    return await started()


async def test_a_busy_application_costs_no_election(services):
    leader = await services.leader()
    await leader.client_write(b"1")
    term = leader.metrics().term
    sent, deadline = leader.counters.messages, time.monotonic() + DEADLINE_S
    rounds = 2 * leader.config.election_timeout_max_ms / leader.config.heartbeat_interval_ms
    enough = sent[AppendRequest] + rounds * (len(services.rafts) - 1)
    while sent[AppendRequest] < enough:
        assert time.monotonic() < deadline, "the leader sends no heartbeats"
    await leader.client_write(b"1")
    assert (term, leader.node_id) == (leader.metrics().term, leader.current_leader)


async def test_writes_of_one_caller_keep_their_order(services):
    leader = await services.leader()
    outcomes = await asyncio.gather(*(leader.client_write(b"1") for _ in range(500)))
    assert [*range(1, 501)] == [outcome.result for outcome in outcomes]


async def test_a_program_that_runs_a_loop_for_each_write_leaves_no_loops_behind(services):
    leader = await services.leader()

    async def write():
        await leader.client_write(b"1")
        return weakref.ref(asyncio.get_running_loop())

    loops = [await asyncio.to_thread(asyncio.run, write()) for _ in range(4)]
    gc.collect()
    assert [None, None] == [loop() for loop in loops[:2]]


async def test_callbacks_stay_on_the_loop_of_the_application(services):
    here = asyncio.get_running_loop()
    started = asyncio.Event()

    async def start(_term: int) -> None:
        assert here is asyncio.get_running_loop()
        started.set()

    for raft in services.rafts.values():
        raft.on_leader_change(start, lambda _term: None)
    await started.wait()


async def test_a_slow_state_machine_keeps_its_leader(started):
    class Slow(Counter):
        def apply(self, entries):
            time.sleep(0.1)
            return super().apply(entries)

    services = await started(machine=Slow)
    leader = await services.leader()
    term = leader.metrics().term
    for _ in range(12):
        await leader.client_write(b"1")
    assert term == leader.metrics().term
    assert 12 == await leader.read(lambda counter: counter.value)


async def test_nothing_is_left_of_an_engine_that_was_shut_down(tmp_path):
    services = Services(tmp_path, 1)
    before = {thread.name for thread in threading.enumerate()}
    await services.start()
    raft = services.rafts[1]
    assert "raft-engine" in {thread.name for thread in threading.enumerate()}
    await services.stop()
    await raft.shutdown()
    assert "raft-engine" not in {thread.name for thread in threading.enumerate()} - before
    assert "shutdown" == raft.metrics().state
    with pytest.raises(Stopped):
        await raft.client_write(b"1")
