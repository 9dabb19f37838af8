"""`purge-log` brings back real processes whose disks have no free block."""

from __future__ import annotations

import itertools
import os
import subprocess
import sys
from contextlib import ExitStack

import pytest

from raft_engine import Shared
from raft_engine.storage.directory.state_note import read_note
from raft_engine.sync import connect
from tests.acceptance.cluster import CALM, ROOT, Cluster, wait_until
from tests.acceptance.mounts import disk_of_kind, fill_up, set_quota
from tests.acceptance.releases import RELEASED, source_of

pytestmark = pytest.mark.full

VALUE = os.urandom(1_000_000)
COUNT = 52
PURGE = ("purge-log", "--upto", "snapshot", "--yes")
STAYING = ("env", "RAFT_ENGINE_STAY_ON_FULL_DISK=1")


@pytest.fixture
def on_disks(make_cluster):
    """Start a cluster with one node for each given kind of file system."""
    with ExitStack() as stack:

        def begin(*kinds: str, source=ROOT, extra="", **raft: int) -> Cluster:
            cluster = make_cluster(len(kinds), **CALM, **raft)
            for node, kind in zip(cluster, kinds, strict=True):
                node.source = source
                node.extra = extra
                cluster.write_config(node, stack.enter_context(disk_of_kind(node.data, kind)) / "node")
            stack.callback(cluster.end)
            cluster.begin()
            return cluster

        yield begin


def write_and_snapshot(cluster: Cluster) -> None:
    for number in range(COUNT):
        cluster.put(f"k{number}", VALUE)
    cluster.settled()
    for node in cluster:
        node.post("/v1/trigger/snapshot", wait="60s").raise_for_status()
    cluster.put("after", b"the snapshot")


def restart_on_full_disks(cluster: Cluster) -> None:
    for node in cluster:
        node.kill()
    for node in cluster:
        fill_up(node.data)
        node.source = ROOT
        node.launch("--exit-on-failure", before=STAYING)
    for node in cluster:
        node.wait(lambda status: "full_disk" in status, "the engine cannot start")


def assert_all_is_back(cluster: Cluster) -> None:
    cluster.put("again", b"1")
    for node in cluster:
        assert node.read("after") == b"the snapshot"
        assert all(node.read(f"k{number}") == VALUE for number in range(COUNT))


def test_upgraded_nodes_return_without_a_leader_on_each_file_system(on_disks, tmp_path):
    cluster = on_disks("tmpfs", "ext4", "xfs", source=source_of(RELEASED["0.7.0"], tmp_path))
    write_and_snapshot(cluster)
    restart_on_full_disks(cluster)
    cluster.raftctl(*PURGE, "--all", "--endpoint", cluster[1].url)
    assert_all_is_back(cluster)


@pytest.mark.parametrize("kind", ["tmpfs", "ext4", "xfs"])
def test_a_follower_whose_disk_another_program_has_filled_returns(on_disks, kind):
    cluster = on_disks(kind, "tmpfs", "tmpfs", snapshot_logs_since_last=0)  # so no node gives up its log by itself
    write_and_snapshot(cluster)
    node = cluster[1]

    def has_stopped() -> bool:
        fill_up(node.data)
        cluster.put(os.urandom(4).hex(), VALUE)
        return "full_disk" in node.status()

    wait_until(has_stopped, "the engine stops")
    cluster.raftctl(*PURGE, "--node", "1")
    assert node.get("after").is_success
    assert_all_is_back(cluster)


def test_a_node_that_can_free_nothing_returns_with_the_space_that_it_asks_for(on_disks):
    cluster = on_disks("tmpfs")
    cluster.put("key", b"value")
    restart_on_full_disks(cluster)
    assert "64.0 MiB" in cluster.raftctl(*PURGE, "--all", "-o", "json", code=5).error["hint"]
    filler = cluster[1].data / "filler"
    os.truncate(filler, filler.stat().st_size - 64 * 2**20)
    cluster.put("again", b"1")
    assert cluster[1].read("key") == b"value"


def test_a_served_class_returns_after_a_start_on_a_full_disk(on_disks):
    cluster = on_disks("ext4", extra='[state_machine]\nclass = "Shared"\n')
    items = connect(Shared, [cluster[1].url]).dict("items")
    for _ in range(40):
        items.set("key", VALUE)
    cluster.raftctl("snapshot")
    restart_on_full_disks(cluster)
    cluster.raftctl(*PURGE, "--all")
    cluster.leader()
    assert items.get("key") == VALUE


@pytest.mark.parametrize("kind", ["tmpfs", "ext4", "xfs"])
def test_damage_that_is_found_on_a_full_disk_stays_refused_after_a_restart(on_disks, kind):
    cluster = on_disks(kind, snapshot_logs_since_last=0)
    node = cluster[1]
    cluster.put("victim", b"intact" * 10_000)
    for _ in range(20):
        cluster.put("key", VALUE)
    cluster.raftctl("snapshot")
    node.terminate()
    database = node.data / "node/sm/state-1.db"
    with database.open("r+b") as file:
        file.seek(file.read().index(b"intact" * 600))
        file.write(b"broken")
    node.start()
    cluster.settled()
    fill_up(node.data)
    assert node.get("victim").is_error
    wait_until(lambda: read_note(database.parent).reason, "the damage is recorded")

    node.kill()
    subprocess.run(["chmod", "-R", "go-rwx", node.data / "node"], check=True)
    fill_up(node.data)
    node.start(before=STAYING)
    segments = {*node.data.glob("node/log/*.seg")}
    assert "is damaged" in node.post("/v1/trigger/purge-log", {"upto": 999}).text
    assert {*node.data.glob("node/log/*.seg")} == segments


APPLICATION = """
import sys
from raft_engine import Member
from raft_engine.sync import open_raft
from tests.service.services import Counter

class Reporting(Counter):
    def __init__(self, directory):
        super().__init__()
        self.report = directory / "report"

    def apply(self, entries):
        results = super().apply(entries)
        if self.value > 52:
            self.report.write_bytes(bytes(2**22))
        return results

directory, address, url = sys.argv[1:]
members, management = {1: Member(address, url)}, url.removeprefix("http://")
raft = open_raft(directory, cluster="demo", node_id=1, members=members, management=management, state_machine=Reporting)
for line in sys.stdin:
    try:
        print(raft.write(b"1".rjust(int(line)), timeout_s=60).result, flush=True)
    except Exception as error:
        print(error, flush=True)
"""


@pytest.mark.parametrize("restarts", [False, True])
@pytest.mark.parametrize("kind", ["tmpfs", "ext4", "xfs"])
def test_an_application_whose_own_write_has_found_no_space_returns(make_cluster, kind, restarts):
    cluster = make_cluster(1)
    node = cluster[1]

    def launch() -> None:
        words = [*STAYING, sys.executable, "-c", APPLICATION, str(node.data / "node"), node.raft_address, node.url]
        pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "text": True}
        node.process = stack.enter_context(subprocess.Popen(words, cwd=ROOT, start_new_session=True, **pipes))
        stack.callback(node.process.kill)
        node.until_up()

    def add_one(size: int = 1) -> str:
        print(size, file=node.process.stdin, flush=True)
        return node.process.stdout.readline().strip()

    with disk_of_kind(node.data, kind), ExitStack() as stack:
        launch()
        for _ in range(COUNT):
            add_one(len(VALUE))
        cluster.raftctl("snapshot")
        fill_up(node.data)
        assert "the state machine failed with ENOSPC" in add_one()
        if restarts:
            node.kill()
            fill_up(node.data)
            launch()
        node.wait(lambda status: "full_disk" in status, "the engine is stopped")
        cluster.raftctl(*PURGE, "--all")
        assert add_one() == str(COUNT + 2)


def test_a_store_at_its_quota_refuses_puts_and_accepts_them_after_deletions(on_disks):
    cluster = on_disks("btrfs")
    node = cluster[1]
    set_quota(node.data, "150M")
    cluster.put("first", b"value")
    engine_starts = node.status()["engine_starts"]
    keys = (f"k{number}" for number in itertools.count())
    written = []

    def is_full() -> bool:
        for key in keys:
            if not (reply := node.put(key, VALUE)).is_success:
                return reply.status_code == 507
            written.append(key)
        return False

    wait_until(is_full, "puts are refused")
    assert (node.read("first"), node.status()["engine_starts"]) == (b"value", engine_starts)
    assert node.status()["free_bytes"] < 100 * 2**20
    for key in written:
        wait_until(lambda key=key: node.client.delete(f"/v1/kv/{key}").is_success, "the key is deleted")
    wait_until(lambda: node.put("again", VALUE).is_success, "puts are accepted")
