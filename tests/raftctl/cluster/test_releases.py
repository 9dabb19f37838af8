"""`status` and `doctor` name a node before 0.9.0, and the other commands refuse it."""

from __future__ import annotations

import httpx
import pytest

from raftctl.cluster.releases import why_too_old
from tests.raftctl.fake_cluster import REFUSED, url
from tests.raftctl.polls import poll

pytestmark = pytest.mark.usefixtures("clock")

NAMED = "node 3 runs 0.8.0"
SECTION = "docs/upgrade.md#older-releases"


@pytest.fixture
def old(cluster):
    cluster.nodes[3]["version"] = "0.8.0"


@pytest.mark.parametrize(
    ("version", "is_too_old"),
    [("0.1.0", True), ("0.8.12+site", True), ("0.9.0", False), ("0.10.0.dev1", False), ("1.0.0", False), ("", False)],
)
def test_versions_are_compared_by_their_numbers(version, is_too_old):
    assert bool(why_too_old(poll(own={3: {"version": version}}).statuses)) == is_too_old


def test_status_shows_all_nodes_and_names_the_old_one(old, raftctl):
    ran = raftctl("status -o json")
    (warning,) = ran.document["warnings"]
    assert (len(ran.data["nodes"]), NAMED in warning) == (3, True)
    assert SECTION in raftctl("status").err


@pytest.mark.parametrize("line", ["doctor", "doctor --fix --yes"])
def test_doctor_reports_only_the_old_node(cluster, old, raftctl, line):
    cluster.target(2)["revert_armed"] = True
    (finding,) = raftctl(f"{line} -o json", code=10).data["findings"]
    assert (finding["rule"], NAMED in finding["evidence"], SECTION in finding["fix"]) == ("versions", True, True)
    assert {path for _, _, path, _ in cluster.requests} == {"/v1/status"}


@pytest.mark.parametrize("command", ["status", "doctor"])
def test_an_overview_of_all_contexts_names_the_old_node(old, raftctl, command):
    (overview,) = raftctl(f"{command} --all-contexts -o json", code=10).data["clusters"]
    assert NAMED in overview["problems"][0]


@pytest.mark.parametrize(
    "line",
    [
        "health",
        "nodes",
        "history",
        "snapshot",
        "purge-log --upto 40 --yes",
        "rejoin-node 2 --yes --confirm demo",
        "rolling-restart --yes --confirm demo",
        "member remove 3 --yes --confirm demo",
        "backup save backup.raftbackup",
        "verify digest",
        "kv put k v --ttl 5s",
        "kv watch k",
        "lock k -- true",
    ],
)
def test_one_old_node_is_refused_before_any_change(cluster, old, raftctl, tmp_path, monkeypatch, line):
    monkeypatch.chdir(tmp_path)
    ran = raftctl(line, code=5)
    assert (NAMED in ran.err, SECTION in ran.err, cluster.mutations) == (True, True, [])


@pytest.mark.parametrize("endpoints", ["", f"-e {url(1)}"])
@pytest.mark.parametrize("line", ["kv get k", "kv put k v", "kv list", "kv delete k --if-revision 3"])
def test_a_command_for_keys_refuses_the_old_node_that_serves_it(cluster, raftctl, line, endpoints):
    raftctl("status")  # the context now knows its cluster, so the command needs no poll
    for status in cluster.nodes.values():
        status["version"] = "0.8.0"
    assert raftctl(f"{line} {endpoints} -o json", code=5).error["code"] == "node_too_old"
    assert cluster.mutations == []


def test_keys_are_served_through_a_proxy_that_hides_the_status(cluster, raftctl):
    cluster.answers("/v1/status", httpx.Response(403), method="GET")
    raftctl(f"kv put k v -e {url(1)}")
    assert b"k" in cluster.keys


def test_an_old_node_cannot_join(cluster, raftctl):
    cluster.nodes[4] = cluster._status(4) | {"version": "0.8.0", "bootstrap_state": "blank", "cluster_id": ""}
    assert raftctl(f"member add {url(4)} --yes -o json", code=5).error["code"] == "node_too_old"
    assert cluster.mutations == []


def test_an_old_node_that_is_stopped_refuses_nothing(cluster, old, raftctl):
    cluster.down[3] = REFUSED
    raftctl("snapshot")


def test_an_old_node_of_another_cluster_refuses_nothing(cluster, old, raftctl):
    cluster.nodes[3] |= {"cluster": "other", "cluster_id": "d" * 32}
    raftctl("nodes")
