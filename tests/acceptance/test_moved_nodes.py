"""Are nodes found again that moved to other addresses, one after another and all at once?"""

from __future__ import annotations

import pytest

from raft_engine.__main__ import main
from tests.acceptance.cluster import Cluster, Node
from tests.acceptance.conftest import ClusterMaker
from tests.ports import free_ports

pytestmark = pytest.mark.full


def give_new_ports(cluster: Cluster, node: Node) -> str:
    """Change the ports of a stopped node; return the arguments for `set-address`."""
    node.management_port, node.raft_port = free_ports(2)
    node.speak(None)
    cluster.write_config(node)
    return node.member


def test_nodes_that_move_one_after_another_are_found_and_nothing_is_lost(make_cluster: ClusterMaker):
    cluster = make_cluster()
    cluster.begin()
    for number, node in enumerate(cluster):
        cluster.put(f"before-{number}", b"x")
        node.terminate()
        member = give_new_ports(cluster, node)
        if number % 2:  # the cluster may be updated first, or afterwards
            cluster.raftctl("member", "set-address", member, "--yes")
            node.start()
        else:
            node.start()
            cluster.raftctl("member", "set-address", member, "--yes")
        cluster.raftctl("context", "refresh")
        cluster.raftctl("health", "--wait")
        cluster.settled()  # a healthy follower may still lack the new address
    assert {node.url for node in cluster} == {*cluster.raftctl("context", "show", "-o", "json").data["endpoints"]}
    assert [] == cluster.raftctl("doctor", "-o", "json").data["findings"]
    assert [b"x"] * 3 == [cluster[1].read(f"before-{number}") for number in range(3)]


def test_nodes_that_all_moved_at_once_are_readdressed_offline_as_the_refusal_says(make_cluster: ClusterMaker):
    cluster = make_cluster()
    cluster.begin()
    cluster.put("before", b"x")
    for node in cluster:
        node.terminate()
    members = [give_new_ports(cluster, node) for node in cluster]
    for node in cluster:
        node.start()
    cluster.write_context()
    hint: str = cluster.raftctl("member", "set-address", members[0], "--yes", "--timeout", "0", "-o", "json", code=11).error[
        "hint"
    ]
    assert f"raft-engine set-address --config node.toml {' '.join(members)}" in hint, hint
    for node in cluster:
        node.terminate()
        assert 0 == main(["set-address", "--config", str(node.config), *members])
    for node in cluster:
        node.start()
    cluster.raftctl("health", "--wait")
    cluster.settled()
    assert [] == cluster.raftctl("doctor", "-o", "json").data["findings"]
    assert b"x" == cluster[1].read("before")
