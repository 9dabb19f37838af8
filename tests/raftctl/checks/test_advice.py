"""Is advice a command that works now, and does an error own up to what was changed before it?"""

from __future__ import annotations

import json

import httpx
import pytest

from tests.raftctl.fake_cluster import problem, url
from tests.raftctl.rejoin_cluster import RejoinCluster

pytestmark = pytest.mark.usefixtures("clock")
CLUSTER = RejoinCluster
SURE = "--yes --confirm demo"


def fixes(raftctl, rule):
    return [one["fix"] for one in raftctl("doctor -o json", code=None).data["findings"] if one["rule"] == rule]


def test_two_voters_without_data_can_rejoin_in_turn(raftctl, among_fakes):
    with RejoinCluster(range(1, 6)).serving() as cluster:
        cluster.lose(4)
        cluster.lose(5)
        fix = fixes(raftctl, "life")[0]
        assert fix == "raftctl rejoin-node 4 --override others-healthy"
        raftctl(f"{fix.removeprefix('raftctl ')} --dry-run")


def test_an_override_in_the_hint_of_a_node_stays_beside_a_needed_one(raftctl, among_fakes):
    with RejoinCluster(range(1, 6)).serving() as cluster:
        cluster.nodes[5]["alarms"] = [{"code": "state_damaged"}]
        cluster.nodes[2]["alarms"] = [{"code": "state_differs", "hint": "raftctl rejoin-node 3 --override source-agrees"}]
        assert "raftctl rejoin-node 3 --override source-agrees --override others-healthy" in fixes(raftctl, "alarms")


def test_advice_does_not_repeat_a_rejoin_that_is_permitted_already(cluster, raftctl):
    cluster.lose(3)
    cluster.target(3).update(revert_armed=True)
    cluster._admit = lambda: None
    assert "rejoin-node 3; that command would be refused now: node 3 already has permission" in fixes(raftctl, "life")[0]
    assert "--no-allow" not in fixes(raftctl, "armed")[0]


def test_blank_node_at_another_address_is_given_that_first(cluster, raftctl):
    cluster.lose(3)
    cluster.nodes[3]["advertised"] = {"raft": "127.0.0.1:9303", "management": url(3)}
    assert fixes(raftctl, "life")[0].endswith(f"raftctl member set-address 3=127.0.0.1:9303,{url(3)}")


@pytest.mark.parametrize("then", ["status", "context use demo"])
def test_member_that_lost_its_disk_is_not_made_a_second_cluster(cluster, raftctl, then):
    raftctl("status")
    raftctl(then)
    cluster.lose(3)
    cluster.nodes[3] |= {"cluster_id": "", "membership": {}}
    assert raftctl(f"init -e {url(3)} -o json", code=5).error["rule_ids"] == ["no-living-cluster"]
    assert [] == cluster.mutations


def test_empty_nodes_of_a_known_cluster_are_advised_to_restore(cluster, raftctl):
    raftctl.config.write_text(f'current-context = "demo"\n[contexts.demo]\nendpoints = {json.dumps([url(1)])}\n')
    raftctl("status")
    for status in cluster.nodes.values():
        status |= {
            "bootstrap_state": "blank",
            "cluster_id": "",
            "leader": None,
            "state": "follower",
            "membership": {"nodes": {}},
        }
    assert "restore a backup" in fixes(raftctl, "leader")[0]


@pytest.mark.parametrize(("damaged", "refused"), [(1, {"others-healthy", "snapshot-or-log"}), (2, {"others-healthy"})])
def test_sound_node_is_not_wiped_beside_a_damaged_one(cluster, raftctl, damaged, refused):
    cluster.nodes[damaged]["alarms"] = [{"code": "state_damaged", "detail": "a row is altered", "hint": "", "node": damaged}]
    assert set(raftctl(f"rejoin-node 3 {SURE} -o json", code=5).error["rule_ids"]) == refused
    assert cluster.mutations == []
    raftctl(f"rejoin-node {damaged} --dry-run")


def test_damaged_node_leads_only_if_it_is_named(cluster, raftctl):
    cluster.nodes[2]["alarms"] = [{"code": "state_damaged", "detail": "a row is altered", "hint": "", "node": 2}]
    assert "target-whole" in raftctl("transfer-leader --to 2 --dry-run").out
    raftctl("transfer-leader --yes")
    assert cluster.leader == 3


def test_advice_says_what_stands_in_its_way(cluster, raftctl):
    cluster.lose(3)
    cluster.target(2).update(revert_armed=True)
    assert fixes(raftctl, "life") == [
        "raftctl rejoin-node 3; that command would be refused now: node 2 is allowed to rejoin with less data"
    ]


def test_member_that_missed_a_change_can_be_given_an_address(cluster, raftctl):
    cluster.target(3).update(state="unreachable")
    cluster.nodes[3]["membership"] = {**cluster.nodes[3]["membership"], "log_id": None}
    raftctl(f"member set-address 3=127.0.0.1:9303,{url(3)} --dry-run")


def test_only_endpoint_without_data_does_not_hide_its_cluster(cluster, raftctl):
    raftctl.config.write_text(f'current-context = "demo"\n[contexts.demo]\nendpoints = {json.dumps([url(3)])}\n')
    raftctl("status")
    cluster.lose(3)
    cluster.nodes[3] |= {"membership": {"configs": [], "nodes": {}, "log_id": None}, "leader": None, "cluster_id": ""}
    assert fixes(raftctl, "life") == ["raftctl rejoin-node 3"]


@pytest.mark.slow
def test_run_that_is_refused_after_a_transfer_does_not_exit_with_5(cluster, raftctl):
    def spoil(request):
        if cluster.leader != 1:
            cluster.nodes[1]["free_bytes"] = 1

    cluster.hooks.append(spoil)
    assert "nothing was changed" not in raftctl(f"rejoin-node 1 {SURE}", code=8).err


@pytest.mark.slow
def test_transfer_is_repeated_after_a_change_of_the_term(cluster, raftctl):
    cluster.answers("/v1/trigger/transfer-leader", problem(412, "precondition_failed"))
    raftctl(f"rejoin-node 1 {SURE}")
    assert cluster.paths.count("/v1/trigger/transfer-leader") == 2


def test_write_whose_reply_was_lost_is_not_reported_as_refused(cluster, raftctl):
    cluster.answers("/v1/kv/k", httpx.ReadError("reset"), *[problem(409, "recovering")] * 200, method="PUT")
    raftctl("kv put k v --timeout 1s", code=7)


@pytest.mark.parametrize(("cluster_id", "code"), [("c" * 32, 6), ("d" * 32, 0)])
def test_lock_that_came_with_another_clusters_data_blocks_nothing(cluster, raftctl, cluster_id, code):
    stage = {"cluster_id": cluster_id, "what": "drain", "command": "raftctl drain 2", "goal": "", "titles": {}, "nodes": []}
    holder = dict.fromkeys(("run", "command", "operator", "host", "since", "token"), "x")
    holder |= {"pid": 1, "expires_at": "2999-01-01T00:00:00Z", "stage": stage | {"progress": {}}}
    cluster.keys[b"raftctl/lock"] = (json.dumps(holder).encode(), 5)
    raftctl(f"rejoin-node 3 {SURE}", code=code)


@pytest.mark.parametrize("target", [1, 3])
def test_no_node_is_wiped_and_leadership_stays_if_all_are_damaged(cluster, raftctl, target):
    for node, status in cluster.nodes.items():
        status["alarms"] = [{"code": "state_damaged", "detail": "a row is altered", "hint": "", "node": node}]
    refused = raftctl(f"rejoin-node {target} {SURE} --override others-healthy -o json", code=5)
    assert (refused.error["rule_ids"], "not wipe" in refused.out + refused.err) == (["intact-copy", "snapshot-or-log"], True)
    assert cluster.mutations == []
