"""Runbooks on real etcd whose members are processes of this machine (driver `local`)."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.acceptance.etcd_cluster import CALM, EtcdCluster, needs_etcd, needs_etcdctl

pytestmark = [needs_etcd, needs_etcdctl, pytest.mark.full]


@pytest.fixture(scope="module")
def formed(tmp_path_factory: pytest.TempPathFactory) -> Iterator[EtcdCluster]:
    with EtcdCluster(tmp_path_factory.mktemp("etcd"), options=CALM) as cluster:
        cluster.form()
        yield cluster


@pytest.fixture
def cluster(formed: EtcdCluster) -> EtcdCluster:
    """The cluster of this module, once it has settled after the previous test."""
    formed.wait_until_settled(3)
    return formed


def pids(cluster: EtcdCluster) -> dict[int, int]:
    """The running process of each member, however it was started."""
    found = {}
    for place in Path("/proc").glob("[0-9]*/cmdline"):
        try:
            words = place.read_bytes().decode("utf-8", "replace")
        except OSError:
            continue
        for number in cluster.clients:
            if f"{cluster.folder}/m{number}\0" in words and "raftctl" not in words:
                found[number] = int(place.parent.name)
    return found


@pytest.mark.slow
def test_all_members_are_restarted_the_leader_last(cluster: EtcdCluster):
    leader, before, incarnations = cluster.data("status")["leader"], pids(cluster), cluster.ids()
    receipt = cluster.data("rolling-restart", "--driver", "local", "--yes")
    assert (sorted(receipt["restarted"]), receipt["order"][-1]) == ([1, 2, 3], leader)
    after = pids(cluster)
    assert all(after[number] != before[number] for number in before)
    assert cluster.ids() == incarnations
    status = cluster.data("status")
    assert status["leader"] != leader
    assert [node["name"] for node in status["nodes"]] == ["m1", "m2", "m3"]
    assert "NAME" in cluster.done("nodes")


def test_options_of_the_context_are_taken_up_and_wrong_ones_undone(cluster: EtcdCluster):
    config = cluster.folder / "config.toml"
    before = config.read_text("utf-8")
    urls = " ".join(f"--{name} {url}" for name, url in cluster.urls_of(1).items())
    start = (
        f"{cluster.program} --name m1 --data-dir {cluster.folder}/m1 {urls} {' '.join(CALM)} --pre-vote --snapshot-count 777"
    )

    def restart(driver: str, start: str) -> int:
        text = before.replace('member = "m1"', f'driver = "{driver}"\nstart = "{start}"\nmember = "m1"')
        assert text != before
        config.write_text(text, "utf-8")
        cluster.wait_until_settled(3)  # a rollback waits only until the member listens
        return cluster.raftctl("rolling-restart", "--only", "m1", "--driver", "local", "--yes").returncode

    def words() -> str:
        return Path(f"/proc/{pids(cluster)[1]}/cmdline").read_text("utf-8")

    try:
        assert restart("local", start) == 0
        assert "--pre-vote=true\0--snapshot-count=777\0" in words()
        assert restart("local", f"{start} --no-such-option") == 8
        assert "--snapshot-count=777\0" in words()
        assert restart("command", "ssh root@10.0.0.1 start {initial_cluster}") == 0
    finally:
        config.write_text(before, "utf-8")
    assert cluster.data("status")["failure_tolerance"] == 1


@pytest.mark.slow
def test_only_healthy_clusters_are_restarted(cluster: EtcdCluster):
    before = pids(cluster)
    cluster.raise_alarm(cluster.ids()[3])
    refused = cluster.raftctl("rolling-restart", "--only", "m1", "--driver", "local", "--yes")
    assert (refused.returncode, "no-alarm" in refused.stderr) == (5, True)
    assert pids(cluster) == before
    cluster.done("alarm", "clear", "--yes", "--override", "data-agrees")


@pytest.mark.slow
def test_explain_and_a_missing_command(cluster: EtcdCluster):
    assert "while one node is away" in cluster.done("explain", "rolling-restart")
    assert "data to send to node 2: at least" in cluster.done("explain", "rejoin-node", "m2")
    refused = cluster.raftctl("rejoin-node", "m1", "--driver", "command")
    assert refused.returncode == 3
    assert "contexts.cp.nodes.1.stop" in refused.stderr
    assert "stop = 'ssh root@HOST /usr/local/sbin/etcd-member stop'" in refused.stderr


def test_a_restart_that_was_killed_is_resumed(cluster: EtcdCluster):
    journal = cluster.killed('"stopped_', "rolling-restart", "--driver", "local")
    cluster.done("runs", "resume", journal.stem)
    assert cluster.data("status")["failure_tolerance"] == 1


def test_a_corrupt_member_with_two_peer_urls_is_rebuilt(cluster: EtcdCluster, tmp_path: Path):
    """Its alarm makes etcd refuse every write, also that of the lock."""
    urls = f"{cluster.peers[2]},http://127.0.0.2:{cluster.peers[2].rpartition(':')[2]}"
    old_id = cluster.ids()[2]
    assert cluster.etcdctl("member", "update", old_id, f"--peer-urls={urls}", everywhere=True).returncode == 0
    cluster.raise_alarm(old_id)
    assert cluster.etcdctl("put", "a", "b", everywhere=True).returncode != 0
    backup = tmp_path / "before.db"
    words = ["rejoin-node", "m2", "--driver", "local", "--backup", str(backup), "--yes", "--confirm", "cp"]
    receipt = cluster.data(*words)
    assert (receipt["old_id"], receipt["backup"]) == (old_id, str(backup))
    assert backup.stat().st_size % 512 == 32
    assert urls in cluster.etcdctl("member", "list", everywhere=True).stdout
    assert cluster.etcdctl("put", "a", "b", everywhere=True).returncode == 0
    assert "alarm" not in cluster.done("status")


def test_an_alarm_that_a_removed_member_left_is_seen_and_cleared(cluster: EtcdCluster):
    cluster.raise_alarm("abc")
    assert "of the removed member abc" in cluster.done("status")
    assert "raftctl alarm clear" in cluster.raftctl("doctor").stdout
    cluster.done("alarm", "clear", "--yes")
    cluster.wait_until_settled(3)  # each member reports the alarm until it has applied the change
    assert "alarm" not in cluster.done("status")
