"""A request for one node reaches that node or none, also through a load balancer."""

from __future__ import annotations

import itertools
import random
from contextlib import closing

import httpx
import pytest

from raftctl.client.addressing import stream_from_node
from raftctl.client.cluster_client import HttpClusterClient
from raftctl.client.http import Http
from raftctl.errors import CtlError
from raftctl.keys.engine_client import EngineClient
from raftctl.keys.retries import Call
from tests.messages import mentions
from tests.raftctl.fake_cluster import log_id, node_of, problem, url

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


@pytest.mark.slow
def test_a_node_that_is_never_met_is_unreachable(raftctl, balance):
    acted = balance(1, 3)
    assert "never node 2" in raftctl(LINE, code=4).err
    assert acted == []


def test_a_change_by_a_node_that_was_not_meant_is_reported(raftctl, balance):
    acted = balance(3, refuses=False)
    error = raftctl(f"{LINE} -o json", code=9).error
    assert (error["code"], mentions(error["message"], "node 2", "node 3")) == ("needs_attention", True)
    assert acted == [3]


@pytest.fixture
def behind(cluster, monkeypatch):
    """Close the nodes' own addresses, and draw the node for each request at random from those listed."""
    backends, draw, answer = [1, 2, 3], random.Random(1), cluster._answer

    def forward(request):
        if node_of(request) != BALANCER:
            raise httpx.ConnectError("refused")
        node = draw.choice(backends)
        request.url = request.url.copy_with(port=httpx.URL(url(node)).port)
        if request.headers.get("x-raft-node", str(node)) != str(node):
            reply = problem(409, "other_node")
        elif request.url.path.startswith("/v1/kv") and cluster.leader not in {node, None}:
            reply = problem(421, "not_leader", leader={"id": cluster.leader, "management": url(cluster.leader)})
        else:
            reply = answer(request)
        reply.headers["x-raft-node"] = str(node)
        return reply

    monkeypatch.setattr(cluster, "_answer", forward)
    monkeypatch.setenv("RAFTCTL_ENDPOINT", url(BALANCER))
    return backends


@pytest.mark.slow
def test_every_node_is_met_behind_a_balancer(raftctl, behind):
    assert raftctl("status -o json").data["reachable"] == 3
    assert raftctl("doctor -o json").data["findings"] == []
    assert [raftctl(f"snapshot --node {node} -o json").data["node"] for node in (1, 2, 3)] == [1, 2, 3]


@pytest.mark.slow
def test_a_blank_node_behind_the_balancer_does_not_hide_the_cluster(cluster, raftctl, behind):
    cluster.nodes[4] = cluster._status(4) | {"bootstrap_state": "blank", "cluster_id": "", "leader": None, "membership": {}}
    behind.append(4)
    assert {raftctl("status -o json").data["reachable"] for _ in range(12)} == {3}


@pytest.mark.slow
def test_an_outdated_node_behind_the_balancer_hides_no_member(cluster, raftctl, behind):
    outdated = cluster.membership() | {"log_id": log_id(0, 0, 0)}
    cluster.add_learner(4)
    cluster.nodes[2]["membership"] = outdated
    behind += [4, 2, 2, 2]
    for _ in range(6):
        assert sorted(one["node"] for one in raftctl("snapshot --all -o json").data["items"]) == [1, 2, 3, 4]


@pytest.mark.slow
def test_init_does_not_take_the_node_that_a_balancer_chose_for_all(cluster, raftctl, behind):
    for status in cluster.nodes.values():
        status |= {"bootstrap_state": "blank", "cluster_id": "", "leader": None, "state": "follower", "membership": {}}
    assert "load balancer" in raftctl("init", code=5).err
    assert cluster.mutations == []


@pytest.mark.slow
def test_writes_meet_the_leader_behind_a_balancer(cluster, raftctl, behind):
    for number in range(8):
        raftctl(f"kv put k{number} v")
    assert len(cluster.keys) == 8


@pytest.mark.slow
def test_a_quorum_that_is_lost_behind_a_balancer_is_reported_as_such(cluster, behind):
    with closing(EngineClient(Http(request_timeout_s=5.0), [url(BALANCER)])) as client:
        client.observe()
        behind[:] = [3]
        cluster.lead(None)
        with pytest.raises(CtlError) as refused:
            client.kv_put(b"k", b"v", revision=None, create=False, call=Call(1.0))
    assert refused.value.code == "no_leader"


@pytest.mark.slow
def test_a_node_that_the_balancer_never_leads_to_is_said_to_be_so(raftctl, behind):
    behind.remove(3)
    assert "36 times" in raftctl("status -o json").data["nodes"][2]["error"]["detail"]
    raftctl("snapshot --node 3", code=4)


@pytest.mark.slow
def test_a_node_that_a_poll_has_missed_is_met_behind_the_balancer_when_it_returns(behind):
    with closing(HttpClusterClient(Http(request_timeout_s=5.0), [url(BALANCER)])) as client:
        behind.remove(3)
        assert client.observe().status(3) is None
        behind.append(3)
        assert client.status(3).node_id == 3


@pytest.mark.parametrize("line", ["snapshot", "elect --pre-vote", "runtime-config set enable_tick=on --yes"])
def test_a_node_that_was_not_named_is_said_to_be_chosen(cluster, raftctl, line):
    assert "acts on node 1" in raftctl(f"{line} -e {url(2)}").err
    assert "acts on node" not in raftctl(f"{line} -e {url(1)}").err


def test_a_stream_is_requested_again_only_if_another_node_has_refused_it(cluster):
    for node, code in [("3", "other_node"), ("2", "other_cluster")]:
        refusal = problem(409, code)
        refusal.headers["x-raft-node"] = node
        cluster.answers("/v1/events", refusal, method="GET")
    with closing(Http(request_timeout_s=60.0)) as http, pytest.raises(CtlError, match="status 409"):
        next(stream_from_node(http, 2, f"{url(2)}/v1/events", {}, 60.0))
    assert len(cluster.requests) == 2
