"""Fixtures for all tests of this directory."""

import pytest

from raft_engine.runtime import snapshot_transfers
from tests.server.node_cluster import Cluster
from tests.steady_clock import steady_clock

__all__ = ["steady_clock"]


@pytest.fixture
async def behind(tmp_path, monkeypatch):
    """A cluster, and the number of its stopped follower, whose entries the others have purged."""
    monkeypatch.setattr(snapshot_transfers, "PAUSE_MS", (50.0, 50.0))
    cluster = Cluster(tmp_path, 3, 0, install_snapshot_timeout_ms=200)
    await cluster.start()
    await cluster.put("a", b"1")
    await cluster.stop(follower := cluster.follower())
    await cluster.put("b", b"2")
    for node in cluster.nodes.values():
        await node.raft.trigger.snapshot()
        await node.raft.trigger.purge_log(node.raft.metrics().snapshot.index)
    yield cluster, follower
    await cluster.stop()
    await cluster.http.aclose()
