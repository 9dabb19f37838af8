"""Do members come, vote, step back and go, with real processes and every acknowledged write still
there?
"""

from __future__ import annotations

import pytest

from tests.acceptance.cluster import Cluster, Load, missing
from tests.acceptance.conftest import ClusterMaker

pytestmark = pytest.mark.full

FIRST = (1, 2, 3)


@pytest.fixture
def grown(make_cluster: ClusterMaker) -> Cluster:
    """Three members, and a fourth node that is blank and runs."""
    cluster = make_cluster(4)
    cluster.start()
    cluster.init({node_id: address for node_id, address in cluster.members.items() if int(node_id) in FIRST})
    cluster.leader(among=FIRST)
    return cluster


def roles(cluster: Cluster) -> dict[int, str]:
    return {node["node_id"]: node["role"] for node in cluster.raftctl("status", "-o", "json").data["nodes"]}


def test_a_node_is_added_promoted_demoted_and_removed_under_load(grown: Cluster):
    with Load(grown, "load/") as load:
        load.more(30)
        grown.raftctl("member", "add", grown[4].member, "--yes")
        assert roles(grown)[4] == "learner"
        load.more(30)
        grown.raftctl("member", "promote", "4", "--yes")
        assert roles(grown)[4] == "voter"
        load.more(30)
        grown.raftctl("member", "demote", "2", "--yes")
        grown.leader(among=(1, 3, 4))  # if node 2 led, it hands over after it has replied
        assert roles(grown)[2] == "learner"
        grown.raftctl("member", "remove", "2", "--yes")
        assert 2 not in roles(grown), "the context no longer has its endpoint"
        load.more(30)
    leader = grown.leader(among=(1, 3, 4))
    assert missing(load, leader) == []
    assert missing(load, grown[4]) == []


def test_a_node_that_joined_knows_the_id_of_its_cluster_and_keeps_it(grown: Cluster):
    grown.raftctl("member", "add", grown[4].member, "--yes")
    cluster_id = grown[1].status()["cluster_id"]
    assert cluster_id == grown[4].wait(lambda status: status["cluster_id"], "its cluster's id")["cluster_id"]
    grown[4].kill()
    grown[4].start()
    assert cluster_id == grown[4].status()["cluster_id"]
    grown[4].wait(lambda status: status["leader"] is not None, "a leader")


@pytest.mark.slow
@pytest.mark.parametrize(
    ("arguments", "code"),
    [
        (("promote", "4", "--yes"), 13),
        (("demote", "4", "--yes"), 13),
        (("remove", "9", "--yes"), 13),
        (("remove", "3", "--yes"), 2),
        (("add", "five=", "--yes"), 2),
        (("add", "5=127.0.0.1:1,http://127.0.0.1:1", "--yes"), 5),
    ],
)
def test_what_cannot_be_done_has_its_exit_code(shared: Cluster, arguments: tuple[str, ...], code: int):
    shared.raftctl("member", *arguments, code=code)
    assert sorted(roles(shared).values()) == ["voter"] * 3


def test_a_node_of_another_cluster_is_not_taken_in(grown: Cluster, make_cluster: ClusterMaker):
    other = make_cluster(1)
    other.begin()
    stranger = other[1]
    reply = grown.leader(among=FIRST).post(
        "/v1/membership/learners", {"id": 1, "raft": stranger.raft_address, "management": stranger.url}
    )
    assert (reply.status_code, reply.json()["code"]) == (409, "already_initialized")
