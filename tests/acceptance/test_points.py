"""The database as the snapshot, in real nodes: rejoins, damage, other stores and earlier releases."""

from __future__ import annotations

import pytest

from tests.acceptance.cluster import ROOT, Cluster, Load, Node, missing, wait_until
from tests.acceptance.contents import assert_equal_contents
from tests.acceptance.releases import RELEASED, old_raftctl, source_of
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


def lead(cluster: Cluster, node: Node) -> None:
    if cluster.leader() is not node:
        cluster.raftctl("transfer-leader", "--to", str(node.node_id), "--yes")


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
    node.launch()
    wait_until(lambda: not node.alive, "it refuses to start")
    assert "no snapshot has a copy of its data" in node.last_words()
    assert not (node.data / "sm").exists()
    node.start("--stopped")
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


@pytest.mark.parametrize(("version", "kind"), [("0.2.0", "full"), ("0.3.0", "point")])
def test_nodes_of_two_versions_rebuild_each_other_under_load(make_cluster, tmp_path, version, kind):
    released = source_of(RELEASED[version], tmp_path)
    cluster = make_cluster()
    new, other, old = cluster
    old.source = released
    cluster.begin()
    purge(cluster)
    assert [snapshots(node) for node in cluster] == [["point"], ["point"], [kind]]
    with Load(cluster, "load/") as load:
        load.more(50)
        lead(cluster, new)
        rejoin(cluster, old)
        old_raftctl(cluster, released, "rejoin-node", str(other.node_id), "--yes", "--confirm", cluster.name)
        assert (snapshots(old), snapshots(other)) == (["full"], ["point"])
        lead(cluster, old)
        rejoin(cluster, new)
        assert snapshots(new) == ["full"]
        load.more(50)
    assert [missing(load, node) for node in cluster] == [[], [], []]
    old_raftctl(cluster, released, "backup", "save", str(tmp_path / "old.raftbackup"), "--node", str(other.node_id))
    assert_equal_contents(list(cluster))


@pytest.mark.parametrize("version", ["0.2.0", "0.3.0"])
def test_a_node_goes_back_once_it_keeps_full_snapshots(cluster: Cluster, tmp_path, version):
    purge(cluster)
    node = cluster.followers()[0]
    node.terminate()
    node.source = released = source_of(RELEASED[version], tmp_path)
    node.launch()
    wait_until(lambda: not node.alive, "it refuses the point or the database")
    assert ("snapshot format 2 is newer" if version == "0.2.0" else "it has format 2") in node.last_words()
    node.source, node.extra = ROOT, "[storage]\nsnapshots_to_keep = 2\n"
    cluster.write_config(node)
    node.start()
    node.terminate()
    (node.data / "sm").rename(node.directory / "sm.away")
    node.source = released
    node.start()
    assert node.status()["version"] == version
    cluster.settled()
    assert_equal_contents(list(cluster))
    node.source = ROOT
    with Load(cluster, "load/") as load:
        restart(cluster, node, "")
        wait_until(lambda: "converted to format 2" in node.log.read_text(), "its database is converted")
        load.more(50)
    assert missing(load, node) == []
