"""Does a cluster go on, and lose nothing, when the disk of one node is full?"""

from __future__ import annotations

import resource

import pytest

from tests.acceptance.cluster import Cluster, Load, Node, missing

pytestmark = pytest.mark.full

MIB = 1024 * 1024


def no_more_than(node: Node, size_bytes: int) -> None:
    """From now on the node's process cannot write beyond this offset of any file: its disk is
    full.
    """
    assert node.process is not None
    resource.prlimit(node.process.pid, resource.RLIMIT_FSIZE, (size_bytes, size_bytes))


def test_a_follower_whose_disk_is_full_stops_with_a_reason_and_returns_when_there_is_space(cluster: Cluster):
    follower = cluster.followers()[0]
    no_more_than(follower, MIB)
    others = [node.node_id for node in cluster if node is not follower]
    with Load(cluster, "load/") as load:
        for number in range(4):
            cluster.put(f"big/{number}", b"x" * MIB)
        reported = follower.wait(lambda status: status["fatal"], "the node says why it stopped")
        load.more(20)
    assert reported["state"] == "shutdown"
    assert "File too large" in reported["fatal"] or "EFBIG" in reported["fatal"]
    assert follower.client.get("/readyz").status_code == 503
    assert missing(load, cluster.leader(among=others)) == []
    follower.terminate()
    follower.start()
    assert missing(load, follower) == []


@pytest.mark.slow
def test_a_leader_whose_disk_is_full_acknowledges_nothing_more_and_another_takes_over(cluster: Cluster):
    old = cluster.leader()
    others = [node.node_id for node in cluster if node is not old]
    no_more_than(old, MIB)
    with Load(cluster, "load/") as load:
        for number in range(4):
            reply = old.put(f"big/{number}", b"x" * MIB, timeout="20s")
            if reply.status_code != 200:
                break
        assert reply.status_code in {421, 500, 503, 504}, reply.text  # 421: others noticed before it did
        old.wait(lambda status: status["fatal"], "the node says why it stopped")
        assert old.put("after", b"1").status_code in {500, 503}
        new = cluster.leader(among=others)
        load.more(20)
    assert missing(load, new) == []
    assert [f"big/{earlier}" for earlier in range(number) if new.read(f"big/{earlier}") is None] == []
