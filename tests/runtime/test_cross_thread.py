"""An engine used from another event loop or thread than its own:
raft_engine/runtime/cross_thread.py.
"""

from __future__ import annotations

import asyncio

import pytest

from raft_engine.api.raft import Raft
from raft_engine.errors import Stopped
from tests.runtime.cluster import Cluster

CALLS = {
    "client_write": lambda raft: raft.client_write(b"a"),
    "client_write_many": lambda raft: raft.client_write_many([b"a", b"b"]),
    "read_index": lambda raft: raft.read_index(),
    "trigger": lambda raft: raft.trigger.heartbeat(),
    "write": lambda raft: raft.write(b"a").applied(),
    "wait": lambda raft: raft.wait().metrics(lambda seen: seen.runtime_flags.enable_tick is False, "a switch"),
    "leader_changes": lambda raft: anext(raft.leader_changes()),
}


@pytest.mark.parametrize("name", CALLS)
async def test_what_is_awaited_works_on_a_loop_of_another_thread(alone: Raft, name):
    async def call() -> object:
        return await CALLS[name](alone)

    waiting = asyncio.ensure_future(asyncio.to_thread(asyncio.run, call()))
    if name == "wait":
        await asyncio.sleep(0)
        alone.enable(tick=False)
    assert await waiting is not None


async def test_metrics_can_be_read_in_any_thread(alone: Raft):
    assert alone.metrics().term == (await asyncio.to_thread(alone.metrics)).term


@pytest.mark.parametrize("call", [lambda raft: raft.write(b"a"), lambda raft: raft.submit_write(b"a", print)])
async def test_what_cannot_be_called_in_another_thread_names_what_can(alone: Raft, call):
    with pytest.raises(RuntimeError, match=r"await raft\.client_write"):
        await asyncio.to_thread(call, alone)


def test_an_engine_whose_loop_has_ended_says_so_at_once():
    async def begin() -> tuple[Cluster, Raft]:
        cluster = Cluster(1)
        await cluster.start()
        return cluster, await cluster.leader()

    loop = asyncio.new_event_loop()
    cluster, raft = loop.run_until_complete(begin())
    with pytest.raises(Stopped, match="event loop"):
        asyncio.run(raft.client_write(b"a"))
    loop.run_until_complete(cluster.stop())
    loop.close()
