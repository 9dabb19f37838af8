"""What if the runbook is not used: openraft's four steps by hand, and a directory that is wiped
without asking?
"""

from __future__ import annotations

import shutil

import pytest

from tests.acceptance.cluster import Cluster, Json, Load, Node, missing
from tests.acceptance.rejoining import SURE, allow, assert_nothing_lost, assert_whole, fill, others

pytestmark = pytest.mark.full


def empty(node: Node) -> None:
    """The third and the fourth step: the directory is removed, the process started."""
    shutil.rmtree(node.data)
    node.start()


def fenced(cluster: Cluster, node: Node) -> Json:
    """Wait until the leader's alarm says that this node has lost its data; return the alarm."""

    def alarm(status: Json) -> Json | None:
        return next((alarm for alarm in status["alarms"] if alarm["code"] == "node_reverted"), None)

    status = cluster.until_leader(alarm, "the loss is seen", among=others(cluster, node))
    found = alarm(status)
    assert found is not None
    assert found["node"] == node.node_id
    return found


def test_the_four_steps_of_openraft_s_documentation_end_well(cluster: Cluster):
    fill(cluster, 50)
    node = cluster.followers()[0]
    with Load(cluster, "load/") as load:
        load.more(20)
        assert node.terminate() == 0
        assert "Traceback" not in node.log.read_text("utf-8")
        allow(cluster, node)
        leader = cluster.leader(among=others(cluster, node))
        output = cluster.raftctl("status", code=None).stdout
        assert f"by node {leader.node_id} in term {leader.status()['term']}" in output
        empty(node)
        cluster.raftctl("health", "--wait")
        load.more(20)
    assert_nothing_lost(load, node)


def test_a_directory_wiped_without_permission_loses_nothing_and_the_alarm_names_the_fix(cluster: Cluster):
    fill(cluster, 50)
    node = cluster.followers()[0]
    with Load(cluster, "load/") as load:
        load.more(20)
        node.kill()
        empty(node)
        alarm = fenced(cluster, node)
        assert (node.status()["term"], node.status()["last_log"], node.client.get("/readyz").status_code) == (0, None, 503)
        ill = cluster.raftctl("health", code=10)
        assert "node_reverted" in ill.stdout
        load.more(20)
        assert missing(load, cluster.leader(among=others(cluster, node))) == []
        assert alarm["hint"] == f"raftctl rejoin-node {node.node_id}"
        cluster.raftctl(*alarm["hint"].split()[1:], *SURE)
        cluster.raftctl("health", "--wait")
        load.more(20)
    assert_nothing_lost(load, node)


def test_a_permission_serves_once_and_may_come_after_the_loss(cluster: Cluster):
    fill(cluster, 50)
    node = cluster.followers()[0]
    node.terminate()
    allow(cluster, node)
    empty(node)
    cluster.raftctl("health", "--wait")
    node.kill()
    empty(node)
    fenced(cluster, node)
    allow(cluster, node)
    cluster.raftctl("health", "--wait")
    assert_whole(cluster, node)
