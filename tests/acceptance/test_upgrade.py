"""A cluster of the last release is upgraded node by node, and goes back. An older one is stopped as a whole."""

from __future__ import annotations

import shutil
import subprocess
import sys
from pathlib import Path

import pytest

from raft_engine import __version__
from raft_engine.storage.files import Files
from raft_engine.storage.identity import load_identity
from tests.acceptance.cluster import ROOT, Load, missing
from tests.acceptance.contents import assert_equal_contents
from tests.acceptance.releases import LAST_RELEASE, OLDER_RELEASES, RELEASED, old_raftctl, source_of

pytestmark = pytest.mark.slow
FIRST, *BETWEEN = OLDER_RELEASES

PROGRAM = """
import asyncio, sys
from raft_engine import BEFORE_LOG, EntryKind, open_raft

class Counter:
    value = 0

    def applied(self):
        return BEFORE_LOG

    def apply(self, entries):
        return [self.add(entry) for entry in entries]

    def add(self, entry):
        self.value += int(entry.data) if entry.kind == EntryKind.NORMAL else 0
        return self.value

    def snapshot(self):
        return iter([b"%d" % self.value])

    def restore(self, chunks, last_log_id):
        self.value = int(b"".join(chunks))

async def main(directory, address):
    raft = await open_raft(directory, node_id=1, members={1: address}, state_machine=Counter())
    await raft.wait().leader()
    print((await raft.client_write(b"5")).result)
    await raft.trigger.snapshot()
    await raft.shutdown()

asyncio.run(main(*sys.argv[1:]))
"""
"""The example of README 0.1.0, with a line that prints and one that ends it."""


@pytest.fixture
def released(tmp_path) -> Path:
    """The source of the last release."""
    return source_of(RELEASED[LAST_RELEASE], tmp_path)


def begin_with(cluster, source):
    for node in cluster:
        node.source = source
    cluster.begin()


def versions(cluster):
    return {node.status()["version"] for node in cluster}


def wait_until_caught_up(cluster, node):
    """Beside writers the nodes may never be at rest."""
    upto = cluster.leader().status()["committed"]["index"]
    node.wait(lambda status: (status["applied"] or {"index": 0})["index"] >= upto, "it has caught up")


def test_the_last_release_is_upgraded_node_by_node_and_comes_back(make_cluster, released: Path):
    cluster = make_cluster()
    begin_with(cluster, released)
    with Load(cluster, "load/") as load:
        load.more(50)
        for source, version in ((ROOT, __version__), (released, LAST_RELEASE)):
            cluster.raftctl("snapshot", "--all")
            for node in [*cluster.followers(), cluster.leader()]:
                node.terminate()
                # So the last release opens directories with the reports that it does not know.
                assert source == ROOT or load_identity(node.data, Files()).synced
                load.more(25)
                node.source = source
                node.start()
                wait_until_caught_up(cluster, node)
                load.more(25)
                if len(versions(cluster)) > 1:
                    cluster.raftctl("health", "--wait")
            assert versions(cluster) == {version}
            old_raftctl(cluster, released, "kv", "put", "by-an-old-tool", version)
            old_raftctl(cluster, released, "verify", "digest")
    assert [missing(load, node) for node in cluster] == [[], [], []]
    assert_equal_contents(list(cluster))
    cluster.raftctl("health", "--wait")


def assert_named_and_refused(cluster, version):
    """`status` and `doctor` name the nodes of an older release, and the other commands refuse them."""
    named = f"node 1 runs {version}"
    assert [node["status"]["version"] for node in cluster.raftctl("status", "-o", "json").data["nodes"]] == [version] * 3
    assert named in cluster.raftctl("status").stderr
    (finding,) = cluster.raftctl("doctor", "-o", "json", code=10).data["findings"]
    assert (named in finding["evidence"], "upgrade.md#older-releases" in finding["fix"]) == (True, True)
    for line in ("health", "snapshot", "kv put refused value", "kv get refused"):
        assert f"runs {version}" in cluster.raftctl(*line.split(), code=5).stderr


@pytest.mark.parametrize("version", [FIRST, *(pytest.param(version, marks=pytest.mark.full) for version in BETWEEN)])
def test_an_older_cluster_is_stopped_and_started_with_all_its_data(make_cluster, tmp_path: Path, version):
    older, backup = source_of(RELEASED[version], tmp_path), str(tmp_path / "before.raftbackup")
    cluster = make_cluster()
    del cluster.raft["stall_timeout_ms"]  # releases before 0.5 refuse this setting
    for node in cluster:
        cluster.write_config(node)
    begin_with(cluster, older)
    with Load(cluster, "load/") as load:
        load.more(50)
        old_raftctl(cluster, older, "snapshot", "--all")
        load.more(50)
    old_raftctl(cluster, older, "verify", "digest")
    if version != FIRST:
        old_raftctl(cluster, older, "backup", "save", backup)
        cluster.raftctl("backup", "verify", backup)
    assert_named_and_refused(cluster, version)

    for node in cluster:
        node.terminate()
        node.source = ROOT
    cluster.start()
    cluster.raftctl("health", "--wait")
    cluster.raftctl("verify", "digest")
    cluster.put("after", b"the start")
    assert versions(cluster) == {__version__}
    assert [missing(load, node) for node in cluster] == [[], [], []]
    assert {key: int(cluster[1].get(key).headers["etag"].strip('"')) for key in load.revisions} == load.revisions


def test_an_old_program_goes_on_with_its_data(make_cluster, tmp_path: Path):
    address = make_cluster(1)[1].raft_address
    totals = []
    for source in (source_of(RELEASED[FIRST], tmp_path), ROOT, ROOT):
        command = [sys.executable, "-c", PROGRAM, str(tmp_path / "counter"), address]
        done = subprocess.run(command, cwd=source, capture_output=True, text=True, timeout=120, check=False)
        assert done.returncode == 0, done.stderr
        totals.append(done.stdout.split())
    assert totals == [["5"], ["10"], ["15"]]


def test_the_main_commands_work_on_nodes_of_the_last_release(make_cluster, released: Path):
    cluster = make_cluster()
    begin_with(cluster, released)
    leader, confirmed = cluster.leader(), ("--yes", "--confirm", cluster.name, "-o", "json")
    with Load(cluster, "load/") as load:
        load.more(50)
        cluster.raftctl("trigger", "elect", "--force", *confirmed)
        assert cluster.leader() is not leader
        for node in cluster:  # a node purges only what it has applied
            wait_until_caught_up(cluster, node)
        cluster.raftctl("purge-log", "--upto", "40", "--snapshot", "--all", *confirmed)
        assert [node.status()["purged"]["index"] for node in cluster] == [40, 40, 40]
        leader.terminate()
        shutil.rmtree(leader.data)
        leader.source = ROOT
        leader.start()
        cluster.raftctl("rejoin-node", str(leader.node_id), *confirmed, code=10)
    assert [missing(load, node) for node in cluster] == [[], [], []]
