"""The database as the snapshot, in real nodes: rejoins, damage and other stores."""

from __future__ import annotations

import pytest

from tests.acceptance.cluster import Cluster, Node, wait_until
from tests.acceptance.contents import assert_equal_contents
from tests.kv.database_files import execute

pytestmark = pytest.mark.full


def snapshots(node: Node) -> list[str]:
    return ["point" if path.name.endswith(".point.snap") else "full" for path in (node.data / "snapshots").glob("*.snap")]


def alarms(status) -> list[str]:
    return [alarm["code"] for alarm in status["alarms"]]


def purge(cluster: Cluster) -> None:
    cluster.put("purged", b"up to here")
    cluster.settled()
    for node in cluster:
        upto = node.status()["applied"]["index"]
        node.post("/v1/trigger/snapshot", wait="60s").raise_for_status()
        node.post("/v1/trigger/purge-log", {"upto": upto}, wait="60s").raise_for_status()


def rejoin(cluster: Cluster, node: Node):
    return cluster.raftctl("rejoin-node", str(node.node_id), "--yes", "--confirm", cluster.name, "-o", "json").data


def restart(cluster: Cluster, node: Node, extra: str) -> None:
    node.terminate()
    node.extra = extra
    cluster.write_config(node)
    node.start()


def test_the_scrub_finds_damage_and_a_rejoin_sends_the_leaders_file(lived_in):
    node = lived_in.followers()[0]
    assert [snapshots(each) for each in lived_in] == [["point"]] * 3
    settings = node.extra
    node.terminate()
    [file] = node.data.glob("sm/*.db")
    execute(file, "UPDATE items SET value = x'00' WHERE key = ?", b"config/c")
    node.extra += "[storage]\nscrub_interval_s = 1\n"
    lived_in.write_config(node)
    node.start()
    node.wait(lambda status: "state_damaged" in alarms(status), "the damage is found")
    assert f"raftctl rejoin-node {node.node_id}" in lived_in.raftctl("doctor", code=None).stdout
    receipt = rejoin(lived_in, node)
    status = node.status()
    assert (snapshots(node), receipt["proof"]["index"]) == (["point"], status["snapshot"]["index"])
    assert "state_damaged" not in alarms(status)
    restart(lived_in, node, settings)
    lived_in.settled()
    assert_equal_contents(list(lived_in))


def test_a_node_whose_database_is_older_than_its_point_does_not_start(cluster: Cluster):
    purge(cluster)
    node = cluster.followers()[0]
    node.kill()
    (node.data / "sm").rename(node.directory / "sm.away")
    node.start()
    [alarm] = node.status()["alarms"]
    assert (alarm["code"], "no snapshot has a copy of its data" in alarm["detail"]) == ("cannot_start", True)
    assert not (node.data / "sm").exists()
    rejoin(cluster, node)
    assert_equal_contents(list(cluster))


def test_a_store_moves_to_memory_and_gets_a_full_snapshot(cluster: Cluster):
    purge(cluster)
    node = cluster.followers()[0]
    restart(cluster, node, '[state_machine]\nkind = "memory"\n')
    assert (snapshots(node), node.read("purged")) == (["full"], b"up to here")
    cluster.settled()
    rejoin(cluster, node)
    assert snapshots(node) == ["full"]
    assert_equal_contents(list(cluster))


def test_a_restored_single_voter_builds_a_full_snapshot(lived_in):
    lived_in.raftctl("backup", "save", "now.raftbackup")
    lived_in.lose(1, 2, 3)
    lived_in.nodes = {}
    (node,) = lived_in.start_empty(1)
    lived_in.raftctl("backup", "restore", "now.raftbackup", "--member", lived_in.address(1), "--yes")
    wait_until(lambda: snapshots(node) == ["full"], "it has a second copy")
