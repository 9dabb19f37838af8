"""A request for one node reaches that node or none, also through a load balancer."""

from __future__ import annotations

import itertools

import httpx
import pytest

from tests.raftctl.fake_cluster import problem, url

BALANCER = 9
LINE = f"snapshot --node 2 -e {url(BALANCER)}"


@pytest.fixture
def balance(cluster, monkeypatch):
    """Put a balancer at an address of its own. Polls get to node 2, changes to `backends` in turn."""

    def set_up(*backends, direct=False, refuses=True):
        turns, act = itertools.cycle(backends), cluster._act
        cluster.nodes[BALANCER] = cluster.nodes[2]
        if not direct:
            cluster.down |= dict.fromkeys((1, 2, 3), httpx.ConnectError("refused"))
        acted = []

        def forward(node, path, body):
            node = next(turns) if node == BALANCER else node
            if refuses and cluster.headers[-1]["x-raft-node"] != str(node):
                reply = problem(409, "other_node")
            else:
                acted.append(node)
                reply = act(node, path, body)
            reply.headers["x-raft-node"] = str(node)
            return reply

        monkeypatch.setattr(cluster, "_act", forward)
        return acted

    return set_up


def test_the_own_address_of_a_member_is_preferred(raftctl, balance):
    acted = balance(3, direct=True, refuses=False)
    raftctl(LINE)
    assert acted == [2]


def test_a_refused_request_is_repeated_until_it_meets_its_node(raftctl, balance):
    acted = balance(3, 1, 2)
    raftctl(LINE)
    assert acted == [2]


def test_a_node_that_is_never_met_is_unreachable(raftctl, balance):
    acted = balance(1, 3)
    assert "leads to other nodes, not to node 2" in raftctl(LINE, code=4).err
    assert acted == []


def test_a_change_by_an_older_node_that_was_not_meant_is_reported(raftctl, balance):
    acted = balance(3, refuses=False)
    assert "node 3 has carried it out" in raftctl(LINE, code=9).err
    assert acted == [3]
