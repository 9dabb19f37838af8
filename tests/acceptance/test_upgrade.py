"""A cluster of each released version is upgraded node by node under load; its tools and programs go
on working.
"""

from __future__ import annotations

import json
import shutil
import subprocess
import sys
from pathlib import Path

import pytest

from tests.acceptance.cluster import ROOT, Load, missing
from tests.acceptance.contents import assert_equal_contents
from tests.acceptance.releases import RELEASED, old_raftctl, source_of
from tests.acceptance.tls_files import Files

pytestmark = pytest.mark.slow
FIRST, *BETWEEN, LAST = RELEASED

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


@pytest.fixture(params=[FIRST])
def released(request, tmp_path) -> Path:
    """The source of a released version."""
    return source_of(RELEASED[request.param], tmp_path)


def wait_until_caught_up(cluster, node):
    """Beside writers the nodes may never be at rest."""
    upto = cluster.leader().status()["committed"]["index"]
    node.wait(lambda status: (status["applied"] or {"index": 0})["index"] >= upto, "it has caught up")


@pytest.mark.parametrize(
    "released",
    [FIRST, *(pytest.param(version, marks=pytest.mark.full) for version in BETWEEN), LAST],
    indirect=True,
)
def test_a_cluster_is_upgraded_node_by_node_and_loses_nothing(make_cluster, released: Path):
    cluster = make_cluster()
    for node in cluster:
        node.source = released
    cluster.begin()
    before = {node.status()["version"] for node in cluster}
    with Load(cluster, "load/") as load:
        load.more(100)
        old_raftctl(cluster, released, "snapshot", "--all")
        for node in [*cluster.followers(), cluster.leader()]:
            node.terminate()
            load.more(50)
            node.source = ROOT
            node.start()
            wait_until_caught_up(cluster, node)
            load.more(50)
            assert cluster.raftctl("nodes", "-o", "json").data
            old_raftctl(cluster, released, "kv", "put", "by-an-old-tool", "value")
    assert before.isdisjoint({node.status()["version"] for node in cluster})
    assert [missing(load, node) for node in cluster] == [[], [], []]
    assert_equal_contents(list(cluster))
    assert json.loads(old_raftctl(cluster, released, "verify", "digest", "-o", "json"))["data"]
    cluster.raftctl("health", "--wait")


def test_a_cluster_is_upgraded_and_moved_to_tls_and_loses_nothing(make_cluster, released: Path):
    """The first upgraded nodes allow TLS beside old ones, which know nothing of it."""
    cluster = make_cluster()
    files = Files(cluster)
    for node in cluster:
        node.source = released
    cluster.begin()
    with Load(cluster, "load/", tls=files.clients) as load:
        load.more(50)
        for node in [*cluster.followers(), cluster.leader()]:
            node.terminate()
            node.source = ROOT
            files.write_one(node, files.old, files.old.file, "allow")
            node.start()
            wait_until_caught_up(cluster, node)
            load.more(50)
        files.until_linked(tls=True)
        for node in cluster:
            node.speak(files.clients)
        leader = cluster.leader().status()
        files.write(files.old, files.old.file)
        files.hang_up(lambda status: status["tls"]["mode"] == "require", "requires TLS")
        load.more(50)
        later = cluster.leader().status()
    assert (leader["leader"], leader["term"]) == (later["leader"], later["term"])
    assert [missing(load, node) for node in cluster] == [[], [], []]


def test_an_old_program_goes_on_with_its_data(make_cluster, released: Path, tmp_path: Path):
    address = make_cluster(1)[1].raft_address
    totals = []
    for source in (released, ROOT, ROOT):
        command = [sys.executable, "-c", PROGRAM, str(tmp_path / "counter"), address]
        done = subprocess.run(command, cwd=source, capture_output=True, text=True, timeout=120, check=False)
        assert done.returncode == 0, done.stderr
        totals.append(done.stdout.split())
    assert totals == [["5"], ["10"], ["15"]]


@pytest.mark.parametrize("released", [LAST], indirect=True)
def test_the_main_commands_work_on_nodes_of_the_last_release(make_cluster, released: Path):
    cluster = make_cluster()
    for node in cluster:
        node.source = released
    cluster.begin()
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
        cluster.raftctl("rejoin-node", str(leader.node_id), *confirmed)
    assert [missing(load, node) for node in cluster] == [[], [], []]
