"""Does a drained node stay a follower? test_documented_operations.py has the other operations."""

from __future__ import annotations

import pytest

from tests.acceptance.cluster import Cluster

pytestmark = pytest.mark.slow

FIRST = (1, 2, 3)


def test_a_drained_leader_stays_a_follower_when_the_next_leader_dies(cluster: Cluster):
    first = cluster.leader(among=FIRST)
    cluster.raftctl("drain", str(first.node_id), "--yes")
    cluster.settled()  # the drained node would refuse its vote to a node with a shorter log
    second = cluster.leader(among=[node_id for node_id in FIRST if node_id != first.node_id])
    second.kill()
    third = cluster.leader(among=[node_id for node_id in FIRST if node_id not in {first.node_id, second.node_id}])
    assert third.node_id != first.node_id
    second.start()
    cluster.raftctl("drain", str(first.node_id), "--undo", "--yes")
    assert first.status()["runtime_config"]["enable_elect"] is True
