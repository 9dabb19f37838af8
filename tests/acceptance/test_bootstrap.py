"""Is a cluster initialised once, of exactly the members that were named, however often it is asked
for?
"""

from __future__ import annotations

import shutil

import pytest

from tests.acceptance.cluster import QUICK, Cluster, bootstrap_section
from tests.acceptance.conftest import ClusterMaker

pytestmark = pytest.mark.full


def test_a_node_without_init_is_up_but_not_ready_and_says_why(make_cluster: ClusterMaker):
    cluster = make_cluster(1)
    cluster.start()
    assert cluster[1].client.get("/livez").status_code == 200
    reply = cluster[1].client.get("/readyz")
    assert reply.status_code == 503
    assert "init" in reply.text
    assert cluster[1].put("a", b"1").status_code in {409, 503}


@pytest.mark.slow
def test_a_second_init_is_refused_and_changes_nothing(shared: Cluster):
    leader = shared.leader()
    before = [node.status()["membership"] for node in shared]
    reply = leader.post("/v1/init", {"members": shared.members})
    assert (reply.status_code, reply.json()["code"]) == (409, "already_initialized")
    assert [node.status()["membership"] for node in shared] == before


@pytest.mark.slow
def test_init_without_all_members_is_refused_and_can_be_repeated(make_cluster: ClusterMaker):
    cluster = make_cluster(**QUICK)
    cluster[1].start()
    cluster[2].start()
    reply = cluster[1].post("/v1/init", {"members": cluster.members})
    assert (reply.status_code, reply.json()["code"]) == (409, "member_unreachable")
    assert "3" in reply.json()["detail"]
    assert cluster[1].status()["term"] == 0
    cluster[3].start()
    cluster.init(cluster.members, at=2)
    assert cluster.leader().status()["membership"]["configs"] == [[1, 2, 3]]


def test_init_by_a_node_that_is_not_a_member_is_refused(make_cluster: ClusterMaker):
    cluster = make_cluster(2)
    cluster.start()
    reply = cluster[1].post("/v1/init", {"members": {"2": cluster.members["2"]}})
    assert (reply.status_code, reply.json()["code"]) == (409, "not_in_members")
    assert [node.status()["bootstrap_state"] for node in cluster] == ["blank", "blank"]


def test_init_with_members_under_each_others_ids_is_refused(make_cluster: ClusterMaker):
    cluster = make_cluster(2)
    cluster.start()
    swapped = {"1": cluster.members["2"], "2": cluster.members["1"]}
    reply = cluster[1].post("/v1/init", {"members": swapped})
    assert reply.status_code == 409, reply.text
    assert [node.status()["bootstrap_state"] for node in cluster] == ["blank", "blank"]


@pytest.mark.slow
def test_a_bootstrap_section_forms_one_cluster_and_no_second_after_a_wipe(make_cluster: ClusterMaker):
    cluster = make_cluster(**QUICK)
    for node in cluster:
        node.extra = bootstrap_section(cluster)
        cluster.write_config(node)
    cluster.start()
    cluster_id = cluster.leader().status()["cluster_id"]
    first = cluster[1]  # the lowest id: the one that would initiate
    first.kill()
    shutil.rmtree(first.data)
    first.start()
    reported = cluster.until_leader(lambda status: status["alarms"], "the loss is seen", among=[2, 3])
    cluster.put("a", b"1")
    assert (first.status()["term"], first.status()["bootstrap_state"]) == (0, "blank")
    assert reported["cluster_id"] == cluster_id
