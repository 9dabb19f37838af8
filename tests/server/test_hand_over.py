"""A leader that stops hands over its leadership. No election timer runs out during these tests."""

from __future__ import annotations

import asyncio

import pytest

from raft_engine.api.trigger import Trigger
from raft_engine.core.progress import Mode
from tests.polling import until
from tests.server.node_cluster import Cluster

pytestmark = pytest.mark.slow


@pytest.fixture
async def cluster(tmp_path):
    timing = {"election_timeout_min_ms": 400_000, "election_timeout_max_ms": 800_000}
    cluster = Cluster(tmp_path, 3, 0, **timing)
    await cluster.start()
    nodes = cluster.nodes.values()
    await until(lambda: all(node.raft and len(node.raft._loop._engine.state.connected) == 2 for node in nodes))
    await cluster.nodes[1].raft.trigger.elect(wait_s=30)
    await cluster.settle()
    yield cluster
    await asyncio.wait_for(cluster.stop(), 60)
    await cluster.http.aclose()


@pytest.mark.parametrize("how", ["close", "stop_raft"])
async def test_a_clean_stop_leaves_a_leader(cluster, how):
    await asyncio.wait_for(cluster.stop(1) if how == "close" else cluster.nodes[1].stop_raft(), 60)
    assert cluster.leader() in {2, 3}


async def test_a_clean_stop_hands_over_to_the_preferred_voter(cluster):
    path = cluster.files.path(3)
    path.write_text(path.read_text().replace("[raft]\n", "[raft]\nleader_priority = 10\n"))
    await cluster.stop(3)
    await cluster.start(3)
    await cluster.put("a", b"1")
    assert (await cluster.ask("GET", 3, "/v1/status")).json()["leader_priority"] == 10
    targets = cluster.nodes[1].raft._loop._engine.state.leader.progress.values()
    await until(lambda: any(target.priority and target.mode is Mode.REPLICATE for target in targets))
    await asyncio.wait_for(cluster.stop(1), 60)
    assert cluster.leader() == 3


@pytest.mark.parametrize("turns", [0, 2, 5, 10, 30])
async def test_nodes_that_stop_together_do_not_wait_for_an_election(cluster, turns):
    first = asyncio.create_task(cluster.stop(1))
    for _ in range(turns):
        await asyncio.sleep(0)
    await asyncio.wait_for(asyncio.gather(first, cluster.stop(2), cluster.stop(3)), 60)


async def test_a_leader_stops_although_no_voter_takes_over(tmp_path, monkeypatch):
    cluster, asked = Cluster(tmp_path, 2, 0), []

    async def ignore(_trigger, **options):
        asked.append(options)

    await cluster.start()
    await cluster.settle()
    monkeypatch.setattr(Trigger, "transfer_leader", ignore)
    await asyncio.wait_for(cluster.stop(cluster.leader(), cluster.follower()), 60)
    await cluster.http.aclose()
    assert asked
