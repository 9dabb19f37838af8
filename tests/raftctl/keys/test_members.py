"""Where raftctl sends its own requests for keys: to the leader, to members that are no endpoints, and to no node that hangs."""

from __future__ import annotations

from contextlib import closing, suppress

import httpx
import pytest

from raftctl.client.http import Http
from raftctl.errors import CtlError
from raftctl.keys.engine_client import EngineClient
from raftctl.keys.threads import run
from tests.raftctl.fake_cluster import REFUSED, log_id, node_of, problem, timeout_of, url
from tests.raftctl.rejoin_cluster import RejoinCluster

CLUSTER = RejoinCluster


@pytest.fixture(autouse=True)
def refusals(cluster, monkeypatch):
    """Let node 2 lead, make the followers refuse as real nodes do, and return the nodes that have refused."""
    refused, serve = [], cluster._key_value

    def answer(request):
        is_for_leader = request.method != "GET" or b"=lease" in request.url.query
        if is_for_leader and node_of(request) != cluster.leader and b"forward=proxy" not in request.url.query:
            refused.append(node_of(request))
            reply = problem(421, "not_leader", leader={"id": cluster.leader, "management": url(cluster.leader)})
        else:
            reply = serve(request)
        reply.headers["x-raft-leader"] = str(cluster.leader)
        return reply

    cluster.lead(2)
    monkeypatch.setattr(cluster, "_key_value", answer)
    return refused


@pytest.fixture(params=[[1], [1, 2, 3]], ids=["one endpoint", "all endpoints"])
def client(request):
    with closing(EngineClient(Http(request_timeout_s=5.0), [url(node) for node in request.param])) as client:
        yield client


def put(client, times=1):
    for _ in range(times):
        client.kv_put(b"k", b"v", revision=None, create=False, request_id="r")


def asked(cluster):
    return [node for _, node, path, _ in cluster.requests if path.startswith("/v1/kv")]


def test_writes_and_lease_reads_go_to_the_leader_at_once(cluster, client):
    put(client, times=2)
    client.kv_get(b"k", consistency="lease")
    assert asked(cluster) == [2, 2, 2]


def test_a_write_without_a_leader_names_each_node_so_that_none_holds_it(cluster, client):
    cluster.lead(None)
    client.observe()
    with pytest.raises(CtlError):
        put(client)
    named = [headers["x-raft-node"] for headers in cluster.headers if "idempotency-key" in headers]
    assert named == [*map(str, asked(cluster))] == ["1", "2", "3"]


def test_a_write_names_no_node_whose_address_leads_to_another_node(cluster, client):
    """In the container of node 2, the loopback address that node 1 advertises for the host leads to node 2."""
    cluster.moved = {1: cluster.address(2), 2: cluster.address(7), 3: cluster.address(8)}
    cluster.nodes[1]["advertised"], cluster.nodes[2]["advertised"] = cluster.moved[1], cluster.moved[2]
    cluster.lead(2)
    put(client)
    assert asked(cluster) == [2]
    assert [headers.get("x-raft-node") for headers in cluster.headers if "idempotency-key" in headers] == [None]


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
    assert asked(cluster) == [2, 1]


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
    client.observe()
    cluster.lead(3)
    cluster.answers("/v1/kv/k", problem(503, "no_leader", leader={"id": 3, "management": url(3)}), method="PUT", node=2)
    put(client)
    assert asked(cluster)[-1] == 3


def test_a_remembered_412_advises_no_header(cluster, client):
    remembered = problem(412, "precondition_failed", duplicate=True, hint="use a new Idempotency-Key")
    cluster.answers("/v1/kv/k", remembered, method="PUT")
    with pytest.raises(CtlError) as refused:
        put(client)
    assert "Idempotency-Key" not in repr(refused.value.hint)


def test_no_write_goes_to_a_leader_that_does_not_answer(cluster, raftctl):
    cluster.down[2] = httpx.ReadTimeout("paused")
    assert url(2) in raftctl("kv put k v --timeout 0", code=4).err
    assert 2 not in {node for _, node, _, _ in cluster.mutations}


def test_a_slow_leader_takes_a_write_that_is_tried_once(cluster, raftctl):
    def time_out(request):
        if node_of(request) == 2 and timeout_of(request) < 1.5:
            raise httpx.ReadTimeout("slow")

    cluster.hooks.append(time_out)
    raftctl("kv put k v --timeout 0")


@pytest.mark.parametrize(("round_trip_s", "timeout"), [(0.6, "1s"), (1.2, "3s")])
def test_a_distant_endpoint_needs_no_time_for_its_probe(cluster, raftctl, clock, round_trip_s, timeout):
    def travel(request):
        clock.sleep(min(round_trip_s, timeout_of(request)))
        if timeout_of(request) < round_trip_s:
            raise httpx.ReadTimeout("distant")

    cluster.hooks.append(travel)
    assert raftctl(f"kv put k v -e {url(2)} --timeout {timeout}", code=None).code == 0


@pytest.mark.parametrize("endpoints", [url(2), f"{url(1)},{url(2)}"])
def test_keys_pass_a_proxy_that_drops_requests_for_the_status(cluster, raftctl, endpoints):
    cluster.answers("/v1/status", *[httpx.ReadError("Connection reset by peer")] * 999, method="GET")
    raftctl(f"kv put k v -e {endpoints}")


def test_nothing_goes_to_an_address_that_only_a_redirect_names(cluster, client):
    elsewhere = problem(421, "not_leader", leader={"id": 8, "management": url(8)})
    cluster.answers("/v1/kv/k", *[elsewhere] * 9, method="PUT")
    with pytest.raises(CtlError):
        put(client)
    assert 8 not in {node for _, node, _, _ in cluster.requests}


def test_a_command_asks_for_no_forwarding(cluster, raftctl):
    queries = []
    cluster.hooks.append(lambda request: queries.extend(request.url.params))
    raftctl("kv put k v")
    raftctl("kv delete k")
    assert set(queries) == {"consistency", "timeout"}


def test_a_stale_read_stays_with_its_only_endpoint(cluster, raftctl):
    cluster.answers("/v1/kv/k", *[problem(503, "recovering")] * 99, method="GET", node=3)
    raftctl(f"kv get k --consistency stale -e {url(3)} --timeout 1s", code=5)
    assert set(asked(cluster)) == {3}


def test_without_a_quorum_a_request_of_a_runbook_waits_for_nothing(cluster, client, clock):
    cluster.lead(None)
    begun = clock.now
    with pytest.raises(CtlError) as refused:
        put(client)
    assert (refused.value.code, clock.now) == ("no_leader", begun)


# -- commands that run for long --------------------------------------------------------------------


def store_at(*nodes):
    client = EngineClient(Http(request_timeout_s=5.0, configured_poll_timeout_s=1.0), [url(node) for node in nodes])
    client.observe()
    return client.open_long_running_store(10.0)


def renew(store):
    """Make one attempt, as a holder does, and return whether it has succeeded."""
    with suppress(CtlError):
        return bool(run(store.put(b"k", b"v", store.call(once=True))))
    return False


def set_voters(cluster, *voters):
    cluster.voters = list(voters)
    cluster.lead(voters[0])
    for status in cluster.nodes.values():
        status["membership"]["log_id"] = log_id(len(cluster.requests))


@pytest.mark.parametrize("failure", [httpx.ReadTimeout("paused"), problem(503, "no_leader"), REFUSED])
def test_any_failure_leads_to_nodes_that_were_down_at_the_start(cluster, failure):
    cluster.down |= {2: REFUSED, 3: REFUSED}
    store = store_at(1, 2, 3)
    cluster.down.clear()
    cluster.answers("/v1/kv/k", *[failure] * 9, method="PUT", node=1)
    assert [renew(store), renew(store)] == [False, True]


@pytest.mark.parametrize(("leader", "idle_s"), [(1, 5), (2, 0)])
def test_a_member_that_has_joined_is_known_before_it_is_needed(cluster, clock, leader, idle_s):
    set_voters(cluster, 1)
    store = store_at(1)
    follower = store.apart()
    set_voters(cluster, leader, 3 - leader, 3)
    clock.sleep(idle_s)
    assert renew(follower)
    cluster.down[1] = REFUSED
    assert renew(store) or renew(store)


@pytest.mark.parametrize("endpoints", [[1], [2, 1]])
def test_a_removed_member_is_left(cluster, clock, endpoints):
    store = store_at(*endpoints)
    set_voters(cluster, 1, 3)
    renew(store)
    assert store.urls == [url(1), url(3)]


def test_an_endpoint_that_was_removed_before_the_start_gets_no_write(cluster):
    set_voters(cluster, 2, 3)
    with closing(EngineClient(Http(request_timeout_s=5.0), [url(1), url(2)])) as client:
        assert renew(client.open_long_running_store(10.0))
    assert 1 not in asked(cluster)


def test_a_removed_endpoint_is_used_again_once_it_is_a_member(cluster):
    set_voters(cluster, 2, 3)
    store = store_at(1, 2)
    set_voters(cluster, 3, 2, 1)
    renew(store)
    assert url(1) in store.urls


def test_a_balancer_is_tried_again_at_once_if_no_member_answers(cluster):
    cluster.moved = {node: cluster.address(node + 5) for node in (1, 2, 3)}
    cluster.lead(1)
    store = store_at(1)
    cluster.answers("/v1/kv/k", httpx.Response(503, html="no server"), method="PUT")
    assert [renew(store), renew(store)] == [False, True]
