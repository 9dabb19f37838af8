"""Is an acknowledged write still there after any process was killed at any moment?

Every test here writes under load, kills with SIGKILL, and reads back each single write that was
acknowledged.
"""

from __future__ import annotations

import shutil

import pytest

from tests.acceptance.cluster import QUICK, Cluster, Load, missing, wait_until
from tests.acceptance.conftest import ClusterMaker
from tests.acceptance.contents import assert_equal_contents

pytestmark = pytest.mark.full


@pytest.fixture
def cluster(make_cluster: ClusterMaker) -> Cluster:
    """Three nodes that serve, and that soon miss a leader."""
    cluster = make_cluster(**QUICK)
    cluster.begin()
    return cluster


@pytest.mark.parametrize("victim", [1, 2, 3])
def test_killing_a_node_under_load_loses_no_acknowledged_write(cluster: Cluster, victim: int):
    with Load(cluster, "load/", pause_s=0) as load:
        load.more(50)
        cluster[victim].kill()
        load.more(50)
        cluster[victim].start()
        load.more(50)
    assert missing(load, cluster[victim]) == []
    assert_equal_contents(list(cluster))


def test_killing_the_leader_again_and_again_loses_no_acknowledged_write(cluster: Cluster):
    with Load(cluster, "load/", pause_s=0) as load:
        for _ in range(3):
            load.more(30)
            leader = cluster.leader()
            leader.kill()
            load.more(30)
            leader.start()
    assert [missing(load, node) for node in cluster] == [[], [], []]


@pytest.mark.slow
def test_killing_all_nodes_at_once_under_load_loses_no_acknowledged_write(cluster: Cluster):
    with Load(cluster, "load/", pause_s=0) as load:
        load.more(100)
        for node in cluster:
            assert node.process is not None
            node.process.kill()
        for node in cluster:
            node.kill()
        for node in cluster:
            node.start()
        load.more(30)
    cluster.leader()
    assert [missing(load, node) for node in cluster] == [[], [], []]


def test_killing_nodes_while_snapshots_are_built_loses_no_acknowledged_write(make_cluster: ClusterMaker):
    cluster = make_cluster(**QUICK, snapshot_logs_since_last=20, max_in_snapshot_log_to_keep=5)
    cluster.begin()
    with Load(cluster, "load/", pause_s=0) as load:
        for node in cluster:
            before = (node.status()["snapshot"] or {"index": 0})["index"]
            node.wait(
                lambda status, before=before: status["snapshot"] and status["snapshot"]["index"] > before, "a snapshot"
            )
            node.kill()
            load.more(60)  # more than the log keeps: the node comes back behind everybody's log
            node.start()
    cluster.leader()
    assert [missing(load, node) for node in cluster] == [[], [], []]


def test_a_paused_leader_is_replaced_and_follows_when_it_wakes_up(cluster: Cluster):
    old = cluster.leader()
    others = [node.node_id for node in cluster if node is not old]
    with Load(cluster, "load/", pause_s=0) as load:
        load.more(20)
        old.pause()
        new = cluster.leader(among=others)
        load.more(20)
        later = new.status()["term"]
        old.resume()
    assert cluster.leader().status()["term"] >= later
    assert [missing(load, node) for node in cluster] == [[], [], []]


def test_two_of_three_gone_means_no_write_is_acknowledged_and_stale_reads_go_on(cluster: Cluster):
    cluster.put("before", b"1")
    cluster.settled()
    survivor, *others = cluster
    for node in others:
        node.kill()
    survivor.wait(lambda status: status["state"] != "leader" or status["alarms"], "it knows that it is alone")

    def refused() -> bool:
        reply = survivor.put("alone", b"2", timeout="1s")
        assert reply.status_code != 200
        return reply.status_code == 503 and reply.json()["code"] in {"no_leader", "no_quorum"}

    wait_until(refused, "writes are refused")
    assert survivor.get("before", consistency="stale").content == b"1"
    for node in others:
        node.start()
    cluster.put("together", b"3")
    assert survivor.read("together") == b"3"


@pytest.mark.slow
def test_a_node_that_lost_its_directory_rejoins_with_a_new_incarnation_once_allowed(make_cluster: ClusterMaker):
    cluster = make_cluster()  # a permission is gone with the leader that gave it: this one stays
    cluster.begin()
    victim = cluster.followers()[0]
    old_incarnation = victim.status()["incarnation"]
    with Load(cluster, "load/") as load:
        load.more(30)
        victim.kill()
        shutil.rmtree(victim.data)
        victim.start()
        others = [node.node_id for node in cluster if node is not victim]
        cluster.until_leader(lambda status: status["alarms"], "the loss is seen", among=others)
        cluster.ask_leader("/v1/trigger/allow-next-revert", {"to": victim.node_id}, among=others)
        new_incarnation = victim.status()["incarnation"]
        reported = cluster.until_leader(
            lambda status: status["membership"]["incarnations"][str(victim.node_id)] == [new_incarnation],
            "the new incarnation votes",
            among=others,
        )
        load.more(30)
    assert new_incarnation != old_incarnation
    assert reported["membership"]["configs"] == [[1, 2, 3]]
    assert missing(load, victim) == []
