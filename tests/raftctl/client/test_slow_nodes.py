"""A node that takes longer than a mere look waits is not taken for one that is gone: what is about
it is done all the same.
"""

from __future__ import annotations

import httpx
import pytest

from tests.messages import mentions
from tests.raftctl.fake_cluster import REFUSED, log_id, node_of, timeout_of, url
from tests.raftctl.rejoin_cluster import RejoinCluster

CLUSTER = RejoinCluster
TAKES_S = 1.5
"""More than the second of a look, less than the five of a request."""


@pytest.fixture
def slow(cluster, monkeypatch):
    """The nodes that take so long for each answer."""
    nodes = set()

    def time_out(request):
        if node_of(request) in nodes and timeout_of(request) < TAKES_S:
            raise httpx.ReadTimeout("slow")

    cluster.hooks.append(time_out)
    return nodes


@pytest.mark.parametrize(
    "line",
    [
        "rejoin-node 3 --yes --confirm demo",
        "transfer-leader --to 3 --yes",
        "snapshot --node 3",
        "snapshot --all",
        "purge-log --node 3 --upto 40 --yes",
        "elect --node 3 --yes --confirm demo",
        "runtime-config get --node 3",
        "verify digest",
        "drain 3 --yes",
    ],
)
def test_what_is_about_a_slow_node_is_done(slow, raftctl, line):
    slow.add(3)
    raftctl(line)


@pytest.mark.slow
@pytest.mark.parametrize("line", ["rejoin-node 3 --yes --confirm demo", "member demote 3 --yes --confirm demo"])
def test_nothing_is_refused_for_another_voter_that_is_slow(cluster, slow, raftctl, line):
    slow.add(2)
    raftctl(f"{line} --timeout 10s", code=None)
    assert cluster.mutations


def test_a_cluster_is_formed_with_a_slow_node_that_no_configuration_names_yet(cluster, slow, raftctl):
    for node in cluster.nodes.values():
        node.update(membership={}, cluster_id="")
    slow.add(3)
    raftctl("init", code=None)
    assert ["1", "2", "3"] == sorted(cluster.mutations[0][3]["members"])


def test_a_member_that_only_a_slow_leader_knows_is_polled(cluster, slow, raftctl):
    nodes = {str(node): cluster.address(node) for node in (1, 2)}
    cluster.nodes[2]["membership"] |= {"configs": [[1, 2]], "nodes": nodes, "log_id": log_id(0, 0, 0)}
    slow.add(1)
    assert [1, 2, 3] == [one["node"] for one in raftctl(f"snapshot --all -e {url(2)} -o json").data["items"]]


def test_a_member_that_fails_while_the_poll_waits_for_the_leader_keeps_its_row(cluster, slow, raftctl):
    def fail_after_first_reply(request):
        if node_of(request) == 3 and any(node == 3 for _, node, _, _ in cluster.requests):
            raise REFUSED

    cluster.hooks.append(fail_after_first_reply)
    slow.add(1)
    assert "node 3 does not answer" in raftctl(f"snapshot --all -e {url(2)}", code=10).err


def test_what_is_about_others_does_not_wait_for_a_slow_node(cluster, slow, raftctl):
    slow.add(3)
    raftctl("transfer-leader --to 2 --yes")
    assert [] == [path for _, node, path, _ in cluster.requests if node == 3]


def test_a_node_that_hangs_is_refused_after_the_full_request_timeout(cluster, raftctl):
    cluster.down[3] = httpx.ReadTimeout("paused")
    error = raftctl("rejoin-node 3 --yes --confirm demo -o json", code=5).error
    assert mentions(error["measured"]["identity"]["measured"], "node 3", f"{url(3)}/v1/status", " 5 s")
    assert "restart" in error["hint"]


@pytest.mark.parametrize("line", ["kv put colour blue", "kv list"])
def test_keys_are_there_where_all_nodes_are_slow(slow, raftctl, line):
    slow |= {1, 2, 3}
    raftctl(f"{line} --timeout 0")
