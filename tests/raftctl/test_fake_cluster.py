"""The fake nodes send a status that a real node could send."""

from __future__ import annotations

import httpx
import msgspec
import pytest

from raft_engine.common import status_reply
from tests.raftctl.fake_cluster import FakeCluster, Json, url


def status_of(cluster: FakeCluster, node: int) -> Json:
    return cluster.handle(httpx.Request("GET", f"{url(node)}/v1/status")).json()


@pytest.mark.parametrize("node", [1, 2, 4], ids=["leader", "follower", "learner"])
def test_the_status_has_exactly_the_fields_of_the_schema(node: int):
    cluster = FakeCluster()
    cluster.add_learner(4)
    sent = status_of(cluster, node)
    decoded = msgspec.json.decode(msgspec.json.encode(sent), type=status_reply.Status)
    assert msgspec.json.decode(msgspec.json.encode(decoded)) == sent
