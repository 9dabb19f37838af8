"""The worst day: two of three machines are gone for good, and the cluster goes on with what is
left.
"""

from __future__ import annotations

import json
from functools import partial

import pytest

from tests.acceptance.cluster import Cluster, Load, Node, missing, wait_until

pytestmark = pytest.mark.full

SHORT_TIMEOUTS = {"RAFTCTL_REQUEST_TIMEOUT": "1s", "RAFTCTL_TIMEOUT": "5s"}
"""A paused node does not answer, however long one waits."""


def lose(cluster: Cluster) -> tuple[Node, list[Node]]:
    """Everything ends at once; return a node that did not lead, and the two others, whose data is
    put out of reach.
    """
    survivor = cluster.followers()[0]
    lost = [node for node in cluster if node is not survivor]
    for node in cluster:
        node.kill()
    for node in lost:
        node.data.rename(node.directory / "data.lost")
    return survivor, lost


def make_plan(cluster: Cluster, survivor: Node, lost: list[Node], *options: str, more: dict | None = None) -> dict:
    """Plan to go on with the survivor alone; return the plan."""
    report = cluster.directory / "report.json"
    report.write_text(cluster.raft_engine("inspect", survivor.data, "-o", "json").stdout)
    given_up = [option for node in lost for option in ("--lost", f"{node.node_id}=burnt")]
    cluster.raftctl("recover", "plan", str(report), *given_up, "--to", "plan.json", *options, more=more)
    return json.loads((cluster.directory / "plan.json").read_text())["plan"]


def follow_plan(cluster: Cluster, survivor: Node) -> None:
    """Make a new cluster out of the survivor, and start it."""
    plan = cluster.directory / "plan.json"
    cluster.raft_engine("new-cluster", "--config", survivor.config, "--plan", plan, "--confirm", cluster.name)
    survivor.start()
    survivor.wait(lambda status: status["state"] == "leader", "the survivor leads alone")


def start_again(node: Node) -> None:
    """An operator starts a lost node with its old data after all."""
    (node.directory / "data.lost").rename(node.data)
    node.start()


def alarms(node: Node) -> set[str]:
    return {alarm["code"] for alarm in node.status()["alarms"]}


def is_superseded(node: Node) -> bool:
    return "superseded" in alarms(node)


def take_writes(nodes: list[Node]) -> bool:
    return any(node.put("old", b"x", timeout="2s").status_code == 200 for node in nodes)


def test_what_the_plan_promises_is_there_and_the_dead_stay_dead(cluster: Cluster):
    cluster.put("config/a", b"1")
    with Load(cluster, "load/") as load:
        load.more(100)
        (cluster.directory / "backups").mkdir()
        before = cluster.raftctl("backup", "save", "backups/", "-o", "json").data["path"]
        cluster.raftctl("kv", "delete", "config/a")
        cluster.raftctl("backup", "restore-keys", before, "--prefix", "config/", "--yes")
        assert [node.read("config/a") for node in cluster] == [b"1"] * 3  # any of them may be the survivor
        load.more(100)
        survivor, lost = lose(cluster)
    plan = make_plan(cluster, survivor, lost)
    follow_plan(cluster, survivor)
    end = plan["survivors"][0]["last"]["index"]
    assert [key for key in missing(load, survivor) if load.revisions[key] <= end] == []

    for node in lost:
        start_again(node)
    for node in lost:
        wait_until(lambda node=node: is_superseded(node), f"node {node.node_id} knows that its cluster was given up")
        assert node.put("late", b"x", timeout="300ms").status_code >= 400
        node.kill()
        node.data.rename(node.directory / "old")
        node.start()

    others = [option for node in lost for option in ("--add", node.member)]
    cluster.raftctl("recover", "finish", "plan.json", *others, "--yes")
    cluster.settled()
    cluster.raftctl("health", "--wait")
    assert "of the old cluster" in cluster.raftctl("backup", "status", code=10).stdout
    saved = cluster.raftctl("backup", "save", "backups/", "--keep", "1", "-o", "json").data
    assert saved["others"] == [{"cluster_id": plan["old_cluster_id"], "backups": 1}]
    saved = cluster.raftctl("backup", "save", "backups/", "--forget", plan["old_cluster_id"], "-o", "json").data
    assert (saved["removed"], saved["others"]) == ([before], [])
    cluster.raftctl("backup", "status")
    with Load(cluster, "later/") as later:
        later.more(20)
    for node in cluster:
        assert [key for key in missing(load, node) if load.revisions[key] <= end] == []
        assert missing(later, node) == []
        assert node.read("config/a") == b"1"
        assert node.read("late") is None
    assert min(later.revisions.values()) > plan["base"]["index"] > max(load.revisions.values())


def test_lost_nodes_that_take_writes_again_stop_when_they_meet_the_new_cluster(cluster: Cluster):
    survivor, lost = lose(cluster)
    end = make_plan(cluster, survivor, lost)["survivors"][0]["last"]["index"]
    for node in lost:
        start_again(node)
    wait_until(lambda: take_writes(lost), "the old cluster writes")
    follow_plan(cluster, survivor)
    wait_until(lambda: all(map(is_superseded, lost)), "both know that their cluster was given up")
    assert not take_writes(lost)
    assert survivor.read("old") is None

    for node in lost:
        node.kill()
        cluster.raft_engine("backup", node.data, cluster.directory / f"n{node.node_id}.raftbackup")
    file = f"n{lost[0].node_id}.raftbackup"
    restored = cluster.raftctl(
        "backup", "restore-keys", file, "--only", "old", "--after", str(end), "--unconfirmed", "--yes"
    )
    assert "restored: 1 key" in restored.stdout
    assert survivor.read("old") == b"x"


def test_lost_nodes_that_never_stopped_raise_an_alarm_everywhere(cluster: Cluster):
    survivor = cluster.followers()[0]
    lost = [node for node in cluster if node is not survivor]
    # A node stores the starts of its peers in the background. Without that record, a peer counts as restarted.
    inspect = partial(cluster.raft_engine, "inspect", survivor.data, "-o", "json", code=None)
    wait_until(lambda: len(inspect().document["identity"]["known_starts"]) == 2, "the survivor knows both starts")
    survivor.kill()
    for node in lost:
        node.pause()
    make_plan(cluster, survivor, lost, "--override", "lost-silent", more=SHORT_TIMEOUTS)
    for node in lost:
        node.resume()
    follow_plan(cluster, survivor)
    wait_until(
        lambda: all("two_clusters" in alarms(node) for node in cluster), "every node says that there are two clusters"
    )
    wait_until(lambda: take_writes(lost), "neither was stopped")


def test_a_member_that_lost_its_disk_is_not_restored_beside_its_cluster(cluster: Cluster):
    cluster.raftctl("backup", "save", "last.raftbackup")
    node = cluster.followers()[0]
    node.kill()
    node.data.rename(node.directory / "data.lost")
    cluster.raft_engine("new-cluster", "--config", node.config, "--from", cluster.directory / "last.raftbackup", code=5)
    node.start()
    refused = cluster.raftctl(
        "-e", node.url, "backup", "restore", "last.raftbackup", "--member", node.member, "--yes", code=5
    )
    assert f"raftctl rejoin-node {node.node_id}" in refused.stderr
