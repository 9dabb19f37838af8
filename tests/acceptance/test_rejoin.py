"""Does `raftctl rejoin-node` bring a node back whole, refuse when it cannot be safe, and undo what
it did not finish?
"""

from __future__ import annotations

import json
import shutil

import pytest

from tests.acceptance.cluster import Cluster, Json, Load
from tests.acceptance.rejoining import SURE, assert_nothing_lost, assert_whole, files, fill, rejoin

pytestmark = pytest.mark.full


def test_each_node_is_rebuilt_from_the_others_and_keeps_that_through_a_kill(cluster: Cluster):
    fill(cluster)
    for node in [cluster.leader(), *cluster.followers()]:
        incarnation = node.status()["incarnation"]
        receipt = rejoin(cluster, node).data
        assert receipt["node"] == node.node_id
        assert node.node_id not in receipt["barrier"]["acked_by"]
        assert len(receipt["proof"]["digest"]) == 32
        assert (node.data / receipt["retired_to"]).is_dir()
        assert node.status()["incarnation"] == incarnation
        assert_whole(cluster, node)
    node.kill()
    node.start()
    assert_whole(cluster, node)


@pytest.mark.slow
def test_a_node_is_rebuilt_under_load_and_no_acknowledged_write_is_lost(cluster: Cluster):
    fill(cluster)
    node = cluster.followers()[0]
    with Load(cluster, "load/") as load:
        load.more(50)
        rejoin(cluster, node)
        load.more(50)
    assert_nothing_lost(load, node)


def test_the_learner_of_a_single_voter_is_rebuilt(make_cluster):
    cluster = make_cluster(2)
    cluster.begin()
    (node,) = cluster.followers()
    cluster.raftctl("member", "demote", str(node.node_id), *SURE)
    fill(cluster, 20)
    rejoin(cluster, node)
    assert_whole(cluster, node)


# -- refused: nothing changed ----------------------------------------------------------------------


def node_states(cluster: Cluster) -> list[Json]:
    keys = ("incarnation", "boot_count", "state", "recovering", "last_log", "snapshot", "purged", "term", "membership")
    return [{key: node.status()[key] for key in keys} for node in cluster if node.alive]


@pytest.mark.slow
def test_a_dry_run_measures_every_rule_and_changes_nothing(shared: Cluster):
    fill(shared, 20)
    node = shared.followers()[0]
    runs = shared.directory / "home" / "state" / "raftctl" / "runs"
    before = node_states(shared), [files(each) for each in shared], sorted(runs.glob("*"))
    plan = shared.raftctl("rejoin-node", str(node.node_id), "--dry-run", "-o", "json").data
    assert before == (node_states(shared), [files(each) for each in shared], sorted(runs.glob("*")))
    rules = {rule["rule"]: rule for rule in plan["rules"]}
    assert sorted(rules) == [
        "config-settled",
        "holders-without-target",
        "identity",
        "no-lock",
        "no-other-recovering",
        "not-leader",
        "one-leader",
        "others-healthy",
        "snapshot-or-log",
        "source-agrees",
        "space",
    ]
    assert all(rule["measured"] and rule["threshold"] for rule in rules.values())


def test_it_is_refused_with_rules_and_numbers_when_another_node_is_down(cluster: Cluster):
    fill(cluster, 20)
    node, other = cluster.followers()
    other.kill()
    cluster.leader(among=[each.node_id for each in cluster if each is not other])
    before = node_states(cluster)
    for options in ((), ("--dry-run",), ("--override", "others-healthy")):
        error = rejoin(cluster, node, *options, code=5).error
        assert "holders-without-target" in error["rule_ids"]
        assert "1 of 3" in json.dumps(error) or "1 of 3" in error["message"]
    assert node_states(cluster) == before


# -- a lost directory ------------------------------------------------------------------------------


def test_the_same_line_rebuilds_a_healthy_node_and_then_a_lost_disk(cluster: Cluster):
    fill(cluster)
    node = cluster.followers()[0]
    old_incarnation = node.status()["incarnation"]
    with Load(cluster, "load/") as load:
        load.more(20)
        assert rejoin(cluster, node).data["incarnation"] == old_incarnation
        node.kill()
        shutil.rmtree(node.data)
        node.start()
        cluster.leader(among=[each.node_id for each in cluster if each is not node])
        receipt = rejoin(cluster, node).data
        load.more(20)
    assert receipt["old_lives"] == [old_incarnation]
    assert receipt["incarnation"] == node.status()["incarnation"] != old_incarnation
    assert cluster.leader().status()["membership"]["configs"] == [[1, 2, 3]]
    assert_nothing_lost(load, node)
