"""No command reaches another cluster than the one that its context is for."""

from __future__ import annotations

import threading

import httpx
import msgspec
import pytest

from raft_engine.common.start_position import TERMS_AHEAD
from raftctl.client.cluster_identity import ClusterIdentity
from raftctl.cluster.models import NodeStatus
from raftctl.config.known_clusters import KnownCluster, remember
from tests.messages import mentions
from tests.raftctl.endpoints import endpoints
from tests.raftctl.fake_cluster import REFUSED, log_id, url

CHANGES = [
    "kv put key value",
    "kv delete key",
    "heartbeat",
    "snapshot --all",
    "purge-log --upto 40 --all --yes",
    "runtime-config set enable_elect=off --node 3 --yes",
    "elect --node 3 --yes",
    "transfer-leader --to 3 --yes",
]


@pytest.fixture
def mixed(cluster, raftctl):
    """Node 3 was moved to another cluster; the context still names it."""
    stray(cluster, 3)
    return cluster


def stray(cluster, *nodes, name="billing", cluster_id="d" * 32):
    for node in nodes:
        alone = {"configs": [[node]], "nodes": {str(node): cluster.address(node)}, "log_id": None}
        cluster.nodes[node] |= {"cluster": name, "cluster_id": cluster_id, "state": "leader", "leader": node}
        cluster.nodes[node] |= {"membership": alone, "term": 9, "replication": {}}


@pytest.mark.parametrize("line", CHANGES)
def test_a_node_of_another_cluster_gets_no_change(mixed, raftctl, line):
    mixed.keys[b"key"] = (b"v", 3)
    raftctl(line, code=None)
    assert 3 not in {node for _, node, _, _ in mixed.mutations}
    assert {"c" * 32} >= {headers["x-raft-cluster"] for headers in mixed.headers if "x-raft-cluster" in headers}


def test_it_is_a_row_that_says_so_and_the_cluster_is_not_healthy(mixed, raftctl):
    message = "answers as node 3 of cluster 'billing', not of 'demo'"
    assert message in raftctl("status").out
    raftctl("health", code=10)
    assert message in raftctl("doctor", code=10).out


@pytest.mark.parametrize("line", CHANGES)
def test_without_a_majority_nothing_says_which_cluster_is_meant(mixed, raftctl, line):
    endpoints(raftctl, 1, 3)
    stderr = raftctl(line, code=None).err
    assert [] == mixed.mutations
    assert f"demo ({url(1)}) and billing ({url(3)}); nothing was sent" in stderr or "node 3" in stderr


def test_the_name_in_a_confirmation_says_which_is_meant(mixed, raftctl):
    endpoints(raftctl, 3, 1)
    raftctl("kv put key value --confirm demo")
    raftctl("snapshot --all --confirm demo", code=None)
    assert {1, 2} >= {node for _, node, _, _ in mixed.mutations}
    raftctl("kv put key value --confirm other", code=5)


def test_all_members_of_the_confirmed_cluster_are_found(mixed, raftctl):
    mixed.voters = [1, 2]
    for node in mixed.voters:
        mixed.nodes[node]["membership"] = mixed.membership()
    raftctl(f"snapshot --all --confirm demo -e {url(3)} -e {url(1)}")
    assert [1, 2] == [node for _, node, _, _ in mixed.mutations]


@pytest.mark.slow
def test_the_cluster_of_a_context_is_remembered_when_only_a_stranger_answers(cluster, raftctl):
    raftctl("status")
    stray(cluster, 3)
    cluster.down |= dict.fromkeys((1, 2), httpx.ConnectError("[Errno 111] Connection refused"))
    for line in CHANGES:
        raftctl(line, "--timeout", "0", code=None)
    assert [] == cluster.mutations
    assert mentions(raftctl("kv put key value --timeout 0", code=None).err, "cluster dddddddd", "'demo'")


def test_the_first_command_of_a_context_says_which_cluster_it_is_for(cluster, raftctl):
    """Where only an endpoint of another cluster answers, nothing but the reader can tell."""
    stray(cluster, 3)
    cluster.down |= dict.fromkeys((1, 2), httpx.ConnectError("[Errno 111] Connection refused"))
    message = f"context demo now belongs to cluster billing (id {'d' * 32})"
    assert message in raftctl("status").err
    assert "pinned" not in raftctl("status").err
    raftctl("context use demo")
    cluster.down.clear()
    assert f"context demo now belongs to cluster demo (id {'c' * 32})" in raftctl("kv put key value").err


def test_the_only_endpoint_of_a_context_may_have_moved_to_another_cluster(cluster, raftctl):
    endpoints(raftctl, 3)
    raftctl("kv put key value")
    stray(cluster, 3)
    assert "raftctl context use demo" in raftctl("kv put key other", code=5).err
    assert b"value" == cluster.keys[b"key"][0]
    raftctl("context use demo")
    raftctl("kv put key other")


def test_a_cluster_that_was_founded_anew_under_its_name_is_taken(cluster, raftctl):
    """After a recovery, or when a test environment is made again."""
    raftctl("kv put key value")
    for status in cluster.nodes.values():
        status["cluster_id"] = "e" * 32
    cluster.down[2] = httpx.ConnectError("[Errno 111] Connection refused")
    raftctl("snapshot")
    raftctl("kv put key value")


def test_a_context_may_name_its_cluster(cluster, raftctl):
    endpoints(raftctl, 1, 2, 3, more=f'cluster-id = "{"d" * 32}"\n')
    for line in ("snapshot", "kv put key value", "kv get key"):
        assert "dddddddd" in raftctl(line, code=5).err
    assert [] == cluster.mutations
    stray(cluster, 3)
    raftctl("kv put key value")
    assert {3} == {node for _, node, _, _ in cluster.mutations}


def test_the_first_command_after_a_recovery_reaches_the_new_cluster(cluster, raftctl):
    cluster.keys[b"key"] = (b"v", 3)
    raftctl("status")
    for status in cluster.nodes.values():
        status["cluster_id"] = "e" * 32
    assert raftctl("kv get key").out == "v"


def test_nodes_of_a_replaced_cluster_are_named_so_and_never_hide_the_new_one(cluster, raftctl):
    """Two of three endpoints are lost nodes that were started again with their old data."""
    raftctl("status")  # the context remembers the old cluster
    cluster.voters = [1]
    cluster.lead(1, 900)
    cluster.nodes[1]["cluster_id"] = "e" * 32
    join = f"stop the node, then raft-engine new-cluster --config node.toml --join {'e' * 32}"
    for node in (2, 3):
        cluster.nodes[node] |= {
            "alarms": [{"code": "superseded", "detail": "d", "hint": join, "node": node}],
            "leader": None,
        }
    rows = raftctl("status -o json").data["nodes"]
    assert sorted(row["state"] for row in rows) == ["leader", "superseded", "superseded"]
    checks = {check["name"]: check["measured"] for check in raftctl("health -o json", code=10).data["checks"]}
    assert checks["alarms"] == f"{url(2)}: superseded and {url(3)}: superseded"
    fixes = {one["fix"] for one in raftctl("doctor -o json", code=10).data["findings"] if one["rule"] == "one-cluster"}
    assert fixes == {join}


def test_a_lost_node_that_returns_does_not_hide_the_member_that_took_its_id(cluster, threads, raftctl):
    """Node 3 has another address in the new cluster, and its old machine still answers at the
    endpoint.
    """
    old = dict(cluster.nodes[3])
    cluster.nodes[4] = old | {"advertised": cluster.address(4), "incarnation": "3" * 32}
    cluster.moved[3] = cluster.address(4)
    cluster.lead(1, 900)
    for status in cluster.nodes.values():
        status["cluster_id"] = "e" * 32
    alarm = {"code": "superseded", "detail": "d", "hint": "h", "node": 3}
    cluster.nodes[3] = old | {"incarnation": "9" * 32, "alarms": [alarm], "leader": None}
    returned = threading.Event()

    def first(_request):
        returned.set()
        return httpx.Response(200, json=cluster.nodes[3])

    def then(node):
        def answer(_request):
            returned.wait(10)
            return httpx.Response(200, json=cluster.nodes[node])

        return answer

    cluster.answers("/v1/status", first, method="GET", node=3)
    for node in (1, 2):
        cluster.answers("/v1/status", then(node), method="GET", node=node)
    observed = raftctl("status -o json").data
    assert (observed["reachable"], observed["failure_tolerance"]) == (3, 1)
    assert [row["state"] for row in observed["nodes"]] == ["leader", "follower", "follower", "superseded"]


def recover(cluster, *voters, **status):
    """Make a new cluster of these nodes; the others are empty."""
    cluster.voters = list(voters)
    cluster.lead(voters[0], 10**9)
    for node in cluster.nodes:
        blank = {"cluster_id": "", "bootstrap_state": "blank", "membership": {"nodes": {}}, "leader": None, "term": 0}
        cluster.nodes[node] |= {"cluster_id": "e" * 32, **status} if node in voters else blank


def fixes(raftctl) -> dict[str, str]:
    return {one["rule"]: one["fix"] for one in raftctl("doctor -o json", code=None).data["findings"]}


def test_a_context_follows_a_survivor_that_it_has_never_heard_from(cluster, raftctl):
    cluster.down[3] = httpx.ConnectError("[Errno 111] Connection refused")
    raftctl("kv put key value")
    cluster.down = dict.fromkeys((1, 2), cluster.down[3])
    recover(cluster, 3)
    raftctl("kv put key other")


def test_a_context_follows_a_cluster_that_continues_its_own(cluster, raftctl):
    remember("demo", KnownCluster("c" * 32, "demo", {}))
    recover(cluster, 3, continues={"c" * 32: None})
    assert "now belongs" in raftctl("status").err


def test_the_command_that_follows_a_recovery_polls_members_that_are_no_endpoints(cluster, raftctl):
    endpoints(raftctl, 1)
    raftctl("status")
    recover(cluster, 1, 2, 3)
    assert raftctl("status -o json").data["reachable"] == 3


def test_the_only_copy_of_the_data_is_not_to_be_moved_away(cluster, raftctl):
    remember("demo", KnownCluster("c" * 32, "demo", {}))
    recover(cluster, 3)
    found = fixes(raftctl)
    assert "raftctl context use" in found["one-cluster"]
    assert not [fix for fix in found.values() if "away" in fix or "raftctl init" in fix]


def test_two_clusters_of_one_name_both_hold_writes(cluster, raftctl):
    stray(cluster, 3, name="demo")
    assert "each may hold writes" in fixes(raftctl)["one-cluster"]


@pytest.mark.slow
def test_an_empty_cluster_in_place_of_the_known_one_is_a_problem_until_it_is_accepted(cluster, raftctl):
    raftctl("status")
    for status in cluster.nodes.values():
        status["cluster_id"] = "e" * 32
    assert "began empty" in raftctl("status").err
    assert "raftctl context use demo" in fixes(raftctl)["data-kept"]
    raftctl("context use demo")
    assert "data-kept" not in fixes(raftctl)


def test_a_restored_cluster_has_kept_its_data(cluster, raftctl):
    raftctl("status")
    recover(cluster, 1, 2, 3)
    assert "data-kept" not in fixes(raftctl)


@pytest.mark.parametrize(
    ("term", "address_of", "is_followed"),
    [(TERMS_AHEAD, 2, True), (TERMS_AHEAD, 8, False), (2, 2, False)],
    ids=["restored", "restored on other machines", "formed afresh"],
)
def test_a_restored_cluster_is_known_at_any_node_behind_a_balancer(cluster, term, address_of, is_followed):
    identity, balancer = ClusterIdentity(), url(9)
    identity.learn({balancer: msgspec.json.decode(msgspec.json.encode(cluster.nodes[1]), type=NodeStatus)})
    cluster.moved[2] = cluster.address(address_of)
    cluster.lead(1, term)
    cluster.nodes[2]["cluster_id"] = "d" * 32
    identity.learn({balancer: msgspec.json.decode(msgspec.json.encode(cluster.nodes[2]), type=NodeStatus)})
    assert identity.id == ("d" if is_followed else "c") * 32


def test_a_change_that_a_deposed_leader_never_committed_hides_no_member(cluster, raftctl):
    endpoints(raftctl, 1, 2)
    cluster.lead(None, 4)
    cluster.nodes[2]["membership"]["log_id"] = log_id(60, 4)
    cluster.voters = [1, 2]
    cluster.nodes[1]["membership"] = cluster.membership() | {"log_id": log_id(90, 2)}
    assert raftctl("status -o json", code=None).data["reachable"] == 3


def lose_disk(cluster, node):
    cluster.nodes[node] |= {"cluster_id": "", "bootstrap_state": "blank", "leader": None, "incarnation": "f" * 32}
    cluster.nodes[node]["membership"] = {"configs": [], "nodes": {}}


@pytest.mark.parametrize("context", ["", "-c demo "])
def test_doctor_of_a_member_without_its_disk_advises_no_init(cluster, raftctl, context):
    raftctl("status")
    lose_disk(cluster, 3)
    found = raftctl(f"doctor {context}-e {url(3)} -o json", code=11).data["findings"]
    (fix,) = {one["fix"] for one in found}
    assert fix.endswith(f": raftctl rejoin-node 3 {context}-e {url(1)}")
    assert "has member 3" in found[0]["evidence"]
    assert fix == raftctl(f"init {context}-e {url(3)} -o json", code=5).error["hint"]


def test_a_learner_without_its_disk_is_readmitted(cluster, raftctl):
    cluster.voters, cluster.learners = [1, 2], [3]
    cluster.lead(1)
    raftctl("status")
    lose_disk(cluster, 3)
    assert (
        "raftctl trigger allow-next-revert --to 3"
        in raftctl(f"doctor -e {url(3)} -o json", code=11).data["findings"][0]["fix"]
    )


def test_doctor_of_one_unknown_empty_node_names_the_other_members_first(cluster, raftctl):
    lose_disk(cluster, 3)
    fix = raftctl(f"doctor -e {url(3)} -o json", code=11).data["findings"][0]["fix"]
    assert fix.index("raftctl doctor -e URL") < fix.index(f"raftctl -e {url(3)} init")


def test_a_refusal_for_lack_of_a_cluster_leaves_the_advice_to_doctor(cluster, raftctl):
    lose_disk(cluster, 3)
    assert raftctl(f"transfer-leader -e {url(3)} -o json", code=11).error["hint"] == f"see: raftctl -e {url(3)} doctor"


def test_a_poll_ends_although_a_duplicate_node_does_not_know_the_address_of_a_stranger(cluster, raftctl, clock):
    nodes = {str(node): cluster.address(node) for node in (1, 2)}
    without_3 = cluster.membership() | {"configs": [[1, 2]], "nodes": nodes, "log_id": log_id(9)}
    cluster.nodes[5] = cluster.nodes[2] | {
        "incarnation": "5" * 32,
        "advertised": cluster.address(5),
        "membership": without_3,
    }
    cluster.nodes[3] |= {"cluster": "other", "cluster_id": "d" * 32}
    cluster.down[1] = REFUSED
    cluster.hooks.append(lambda _: clock.sleep(0.02))
    raftctl(f"status -e {url(2)} -e {url(5)}", code=None)
    assert len(cluster.requests) < 30
