"""The rules of `backup restore`: the nodes are the named ones, are empty, and belong to no running cluster."""

from __future__ import annotations

from pathlib import Path

import pytest

from raft_engine.common.settings.deployment import SHIPPED
from raftctl.checks.restore_rules import member_rules, no_living_cluster, room_for_backup, shares_address
from raftctl.cluster.models import Address, NodeStatus
from raftctl.cluster.signs_of_life import SignsOfLife
from tests.messages import mentions
from tests.raftctl.fake_cluster import FakeCluster, url
from tests.raftctl.polls import cases, commands, named, poll

NEW_ID = "a" * 32
OLD_ID = "c" * 32
MEMBERS = {node: Address(**FakeCluster.address(node)) for node in (1, 2)}


def statuses(first, second):
    """Return the statuses of two empty nodes, with changes."""
    changes = {1: first, 2: second}
    return {node: NodeStatus(**{"cluster": "demo", "node_id": node} | fields) for node, fields in changes.items()}


def rules(first, second):
    return member_rules(MEMBERS, statuses(first, second), NEW_ID, Path("file"))


@pytest.mark.parametrize("first", [{}, {"cluster_id": NEW_ID}])
def test_empty_nodes_and_nodes_of_the_new_cluster_are_accepted(first):
    assert {found.verdict for found in rules(first, {})} == {"ok"}


@pytest.mark.parametrize(
    ("second", "rule", "words"),
    [
        ({"node_id": 7}, "right-nodes", "node 7"),
        ({"cluster_id": OLD_ID}, "all-empty", "node 2"),
        ({"cluster": "billing"}, "same-cluster", "billing"),
    ],
)
def test_a_wrong_node_is_refused_and_named(second, rule, words):
    (found,) = (one for one in rules({}, second) if one.verdict.refuses)
    assert found.rule == rule
    assert words in found.measured


def test_empty_nodes_are_reported_as_empty():
    assert "other data" in named("all-empty", rules({}, {})).measured


@pytest.mark.parametrize(
    ("first_id", "advised"),
    [
        (NEW_ID, [f"new-cluster --config node.toml --join {NEW_ID}"]),
        (OLD_ID, ["backup restore-keys file --all --dry-run", "new-cluster --config node.toml --from file"]),
    ],
)
def test_a_node_with_data_is_sent_to_the_new_cluster_if_that_exists(first_id, advised):
    assert commands(named("all-empty", rules({"cluster_id": first_id}, {"cluster_id": OLD_ID}))) == advised


def test_a_service_gets_the_backup_on_standard_input_and_so_is_confirmed_by_an_option():
    service = {"cluster_id": OLD_ID, "deployment": SHIPPED}
    assert mentions(str(named("all-empty", rules(service, service)).hint), "--from -", "--confirm demo", "< file")


@pytest.mark.parametrize(
    ("first", "second", "verdict"), [(200, 100, "ok"), (199, 100, "fail"), (200, 99, "fail"), (None, None, "ok")]
)
def test_each_node_needs_room_for_the_backup_and_the_first_twice_that(first, second, verdict):
    assert room_for_backup(statuses({"free_bytes": first}, {"free_bytes": second}), 1, 100).verdict == verdict


def test_a_node_that_is_restored_already_needs_no_room():
    assert room_for_backup(statuses({"cluster_id": NEW_ID, "free_bytes": 0}, {}), 1, 100).verdict == "ok"


def test_a_lack_of_room_names_the_node_and_can_be_overridden():
    found = room_for_backup(statuses({}, {"free_bytes": 5}), 1, 100)
    assert found.overridable
    assert mentions(found.measured, "node 2", "5 B")


def living(observed, cluster_id=NEW_ID, node=2):
    """Return the rule for a restore on one node, while the nodes of a poll run."""
    signs = SignsOfLife({url(status.node_id): status for status in observed.statuses})
    return no_living_cluster({node: Address(**FakeCluster.address(node))}, signs, cluster_id, "prod")


@cases(
    "observed, cluster_id, node",
    {
        "nothing runs": (poll(silent=[1, 2, 3]), NEW_ID, 2),
        "the new cluster runs": (poll(), OLD_ID, 2),
        "a cluster without the node runs": (poll(), NEW_ID, 4),
        "a replaced cluster runs": (poll(silent=[2, 3], own={1: {"alarms": [{"code": "superseded"}]}}), NEW_ID, 2),
    },
)
def test_a_node_that_no_other_cluster_counts_on_is_accepted(observed, cluster_id, node):
    found = living(observed, cluster_id, node)
    assert (found.verdict, found.overridable) == ("ok", True)


@pytest.mark.parametrize(("leader", "advised"), [(3, f"rejoin-node 2 -c prod -e {url(3)}"), (None, "recover plan REPORT")])
def test_a_member_of_a_running_cluster_is_sent_back_to_it(leader, advised):
    found = living(poll(leader=leader, silent=[2]))
    assert (found.verdict, found.overridable, commands(found)) == ("fail", False, [advised])
    assert "cccccccc" in found.measured.split()


def test_a_listener_without_a_status_leaves_the_rule_undecided():
    signs = SignsOfLife(unidentified={url(3): "unauthorized"})
    assert no_living_cluster(MEMBERS, signs, NEW_ID, None).verdict == "unknown"


@cases(
    "one, other, is_shared",
    {
        "the raft address": (Address("a:1", "http://a:2"), Address("a:1", "http://b:2"), True),
        "the management address": (Address("a:1", "http://a:2"), Address("b:1", "https://A:2"), True),
        "neither": (Address("a:1", "http://a:2"), Address("b:1", "http://b:2"), False),
        "both are unknown": (Address(), Address(), False),
    },
)
def test_one_common_address_identifies_a_node(one, other, is_shared):
    assert shares_address(one, other) is is_shared
