"""Key-value requests go to the last known leader, for as long as it serves them."""

from __future__ import annotations

from contextlib import closing, suppress

import httpx
import pytest

from raftctl.client.cluster_client import HttpClusterClient
from raftctl.client.http import Http
from raftctl.errors import CtlError
from tests.raftctl.fake_cluster import node_of, problem, url
from tests.raftctl.rejoin_cluster import RejoinCluster

CLUSTER = RejoinCluster


@pytest.fixture(autouse=True)
def refusals(cluster, monkeypatch):
    """Let node 2 lead, make the followers refuse as real nodes do, and return the nodes that have refused."""
    refused, serve = [], cluster._key_value

    def answer(request):
        if node_of(request) == cluster.leader or (request.method == "GET" and b"=lease" not in request.url.query):
            return serve(request)
        refused.append(node_of(request))
        return problem(421, "not_leader", leader={"id": cluster.leader, "management": url(cluster.leader)})

    cluster.lead(2)
    monkeypatch.setattr(cluster, "_key_value", answer)
    return refused


@pytest.fixture(params=[[1], [1, 2, 3]], ids=["one endpoint", "all endpoints"])
def client(request):
    with closing(HttpClusterClient(Http(request_timeout_s=5.0), [url(node) for node in request.param])) as client:
        yield client


def put(client, times=1):
    for _ in range(times):
        client.kv_put(b"k", b"v", revision=None, create=False, request_id="r")


def asked(cluster):
    return [node for _, node, path, _ in cluster.requests if path.startswith("/v1/kv")]


def test_only_the_first_write_is_refused(client, refusals):
    put(client, times=5)
    assert refusals == [1]


def test_only_the_first_page_of_a_lease_read_is_refused(client, refusals):
    for _ in range(3):
        client.kv_list(b"", after=None, limit=1, consistency="lease", content="keys")
    assert refusals == [1]


@pytest.mark.slow
def test_no_write_of_a_runbook_is_refused(cluster, raftctl, refusals):
    raftctl("rejoin-node 3 --yes --confirm demo")
    assert "/v1/kv/raftctl/lock" in cluster.paths
    assert refusals == []


def test_a_change_of_leader_costs_one_refusal(cluster, client, refusals):
    client.observe()
    cluster.lead(3)
    put(client, times=3)
    assert refusals == [2]


@pytest.mark.parametrize("consistency", ["stale", "linearizable"])
def test_other_reads_stay_with_the_first_endpoint(cluster, client, consistency):
    put(client)
    client.kv_get(b"k", consistency=consistency)
    assert asked(cluster) == [1, 2, 1]


@pytest.mark.parametrize(
    "failure",
    [
        httpx.ConnectError("refused"),
        httpx.ReadTimeout("paused"),
        problem(503, "no_leader"),
        problem(409, "recovering"),
        problem(504, "outcome_unknown"),
    ],
)
def test_a_leader_that_fails_is_forgotten(cluster, client, failure):
    client.observe()
    cluster.lead(1)
    cluster.answers("/v1/kv/k", failure, method="PUT", node=2)
    with suppress(CtlError):
        put(client)
    put(client, times=2)
    assert asked(cluster).count(2) == 1


def test_a_write_goes_to_the_leader_that_a_forwarding_follower_cannot_reach(cluster, client):
    cannot_forward = problem(503, "no_leader", leader={"id": 2, "management": url(2)})
    cluster.answers("/v1/kv/k", cannot_forward, method="PUT", node=1)
    put(client)
    assert asked(cluster) == [1, 2]


def test_a_remembered_412_advises_no_header(cluster, client):
    remembered = problem(412, "precondition_failed", duplicate=True, hint="use a new Idempotency-Key")
    cluster.answers("/v1/kv/k", remembered, method="PUT")
    with pytest.raises(CtlError) as refused:
        put(client)
    assert "Idempotency-Key" not in repr(refused.value.hint)
