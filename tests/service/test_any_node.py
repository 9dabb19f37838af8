"""Writing and reading on any node: raft_engine/service/forwarder.py, local_results.py,
transport/forwarding.py.
"""

from __future__ import annotations

import asyncio

import pytest

from raft_engine import ExactlyOnce, ForwardToLeader, OutcomeUnknown, Rejected, StorageFailed
from raft_engine.api import write_forwarder
from raft_engine.runtime.cross_thread import Home
from raft_engine.types.metrics import RuntimeFlags
from tests.service.services import NO_TICKS, Counter, Services
from tests.steady_clock import real_clock

pytestmark = pytest.mark.slow


@pytest.fixture
async def services(started):
    return await started()


async def test_a_write_on_any_node_is_applied_there_when_it_returns(services):
    await services.leader()
    for number, raft in enumerate(services.rafts.values(), start=1):
        assert number == (await raft.client_write(b"1", forward=True)).result
        assert number == raft.state_machine.value


async def test_neither_a_write_nor_a_read_on_a_follower_waits_for_a_timer(tmp_path):
    services = Services(tmp_path)
    try:
        await services.start_without_ticks()
        for number in range(1, 21, 2):
            follower = services.rafts[2 + number // 2 % 2]
            assert number == (await follower.client_write(b"1", forward=True)).result
            await services.rafts[1].client_write(b"1")
            assert number + 1 == await follower.read(lambda counter: counter.value)
    finally:
        await services.stop()


async def test_many_writes_of_all_nodes_are_each_done_once(services):
    nodes = [*services.rafts.values()] * 30
    results = [
        outcome.result for outcome in await asyncio.gather(*(raft.client_write(b"1", forward=True) for raft in nodes))
    ]
    assert [*range(1, 91)] == sorted(results)


async def test_without_waiting_for_the_other_members_a_write_works_as_soon_as_they_run(tmp_path, monkeypatch):
    services = Services(tmp_path)
    await services.start(1, wait_s=0)
    with monkeypatch.context() as patch:
        patch.setattr(write_forwarder, "RETRY_S", 3600)  # if the time runs out during an attempt, the outcome is unknown
        with pytest.raises(ForwardToLeader):
            await services.rafts[1].client_write(b"1", forward=True, timeout_s=0.2)
    write = asyncio.ensure_future(services.rafts[1].client_write(b"2", forward=True, timeout_s=30))
    read = asyncio.ensure_future(services.rafts[1].read(lambda counter: counter.value, timeout_s=30))
    await services.start(2, wait_s=0)
    await services.start(3, wait_s=0)
    assert 2 == (await write).result
    assert await read in {0, 2}
    await services.stop()


async def test_what_the_state_machine_refuses_is_refused_on_any_node(services):
    await services.leader()
    for raft in services.rafts.values():
        with pytest.raises(Rejected):
            await raft.client_write(b"five", forward=True)


async def test_a_read_on_any_node_sees_every_acknowledged_write(services):
    leader = await services.leader()
    for number in range(1, 6):
        await leader.client_write(b"1")
        assert [number] * 3 == [await raft.read(lambda counter: counter.value) for raft in services.rafts.values()]


async def test_a_session_works_on_any_node(started):
    services = await started(machine=lambda: ExactlyOnce(Counter()))
    leader = await services.leader()
    session = await services.rafts[leader.node_id % 3 + 1].session()
    assert [1, 2] == [(await session.write(b"1")).result for _ in range(2)]


@real_clock
async def test_the_error_of_a_write_names_the_missing_quorum(services):
    leader = await services.leader()
    others = [node_id for node_id in services.rafts if node_id != leader.node_id]
    leader.set_runtime_flags(RuntimeFlags(enable_tick=False))  # or it steps down about when the first write times out
    for node_id in others:
        services.rafts[node_id].fail(StorageFailed("its disk is gone"))
        await services.rafts[node_id].wait_over()
    with pytest.raises((OutcomeUnknown, ForwardToLeader), match=r"quorum") as raised:
        await leader.client_write(b"1", timeout_s=1.5)
    assert "no result within 1.5 s" in str(raised.value) or isinstance(raised.value, ForwardToLeader)
    leader.set_runtime_flags(RuntimeFlags())
    with pytest.raises((OutcomeUnknown, ForwardToLeader), match=r"quorum"):
        await leader.client_write(b"1", timeout_s=1.5, forward=True)


async def test_exactly_once_lets_the_machine_inside_check_writes(started):
    services = await started(1, machine=lambda: ExactlyOnce(Counter()))
    session = await services.rafts[1].session()
    with pytest.raises(Rejected):
        await session.write(b"five")
    assert 5 == (await session.write(b"5")).result


async def test_a_write_that_times_out_while_no_leader_is_known_was_not_applied(started):
    services = await started(2, config=NO_TICKS)
    await services.stop(1)
    with pytest.raises(ForwardToLeader):
        await services.rafts[2].client_write(b"1", forward=True, timeout_s=0)


async def test_a_failure_that_another_thread_reports_ends_the_engine_in_its_own_thread(started, caplog):
    raft = (await started(1)).rafts[1]
    raft.fail(StorageFailed("its disk is gone"))
    await raft.wait_over()
    assert [record.threadName for record in caplog.records if "the engine stops" in record.getMessage()] == ["raft-engine"]


def test_a_call_for_a_closed_loop_is_dropped():
    async def home():
        return Home()

    calls = []
    asyncio.run(home()).tell(calls.append, 1)
    assert calls == []
