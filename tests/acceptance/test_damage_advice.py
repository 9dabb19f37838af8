"""Real nodes whose states are damaged or differ, and the advice for them."""

from __future__ import annotations

import pytest

from raft_engine.sync import connect
from tests.acceptance.cluster import Cluster, Node
from tests.kv.database_files import execute
from tests.service.lottery import Lottery

pytestmark = pytest.mark.full

EVERY_SECOND = "[storage]\nscrub_interval_s = 1\n"


def alarms(status) -> list[str]:
    return [alarm["code"] for alarm in status["alarms"]]


def compare_every_second(cluster: Cluster) -> None:
    for node in cluster:
        node.extra = EVERY_SECOND
        cluster.write_config(node)


def alter(node: Node, key: bytes) -> None:
    execute(next(node.data.glob("sm/*.db")), "UPDATE items SET value = x'00' WHERE key = ?", key)


def test_a_served_class_that_calls_random_is_reported(make_cluster):
    cluster = make_cluster()
    compare_every_second(cluster)
    for node in cluster:
        node.launch("--state-machine", "tests.service.lottery:Lottery")
    for node in cluster:
        node.until_up()
    cluster.init(cluster.members)
    connect(Lottery, [node.url for node in cluster], timeout_s=60).draw()
    for node in cluster:
        node.wait(lambda status: alarms(status) == ["state_differs"], "the difference is found")
    assert "random numbers" in " ".join(cluster.raftctl("doctor", code=None).stdout.split())


def test_no_node_is_wiped_when_every_voter_is_damaged(cluster: Cluster):
    for node in cluster:
        cluster.put(f"key{node.node_id}", b"value")
    cluster.settled()
    for node in cluster:
        node.post("/v1/trigger/snapshot", wait="60s").raise_for_status()
        node.terminate()
    for node in cluster:
        alter(node, b"key%d" % node.node_id)
    cluster.start()
    for node in cluster:
        assert node.client.get("/v1/digest", params={"wait": "60s"}).status_code == 500
        node.wait(lambda status: "state_damaged" in alarms(status), "the alarm")
    leader = cluster[cluster.until_leader(lambda status: not status["out_of_service"], "the last resort leads")["node_id"]]
    assert [leader.get(f"key{node.node_id}").status_code for node in cluster] == [
        500 if node is leader else 200 for node in cluster
    ]
    advice = " ".join(cluster.raftctl("doctor", code=None).stdout.split())
    assert ("wipe no node" in advice, "--override" in advice) == (True, False)
    for node in cluster:
        refused = cluster.raftctl("rejoin-node", str(node.node_id), "--dry-run", code=5)
        assert "transfer-leader" not in refused.stdout + refused.stderr
