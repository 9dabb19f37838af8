"""Whole nodes, one of whose files hangs."""

from __future__ import annotations

import asyncio
import os
import threading
from pathlib import Path

import pytest

from raft_engine.diagnostics.log_writer import LogWriter
from raft_engine.kv.commands import encode_put
from raft_engine.kv.sqlite.database import Database
from raft_engine.storage.files import Files
from tests.polling import until
from tests.server.node_cluster import Cluster

pytestmark = pytest.mark.slow


@pytest.fixture
def thawed():
    return threading.Event()


@pytest.fixture
async def cluster(tmp_path, monkeypatch, thawed):
    monkeypatch.setattr("raft_engine.lifecycle.last_contact.EVERY_S", 0.5)
    cluster = Cluster(tmp_path, 3, 86400, stall_timeout_ms=800, election_timeout_min_ms=800, election_timeout_max_ms=1200)
    await cluster.start()
    await until(lambda: all(node.cluster_id and node.raft and node.raft.current_leader for node in cluster.nodes.values()))
    await cluster.put("a", b"1")
    yield cluster
    thawed.set()
    await cluster.stop()
    await cluster.http.aclose()


@pytest.fixture
def hang(monkeypatch, thawed):
    """Let a method wait until the disk is thawed, if `when` accepts the arguments."""

    def hang(owner, name, when=lambda *_: True):
        method = getattr(owner, name)

        def hanging(*args):
            if when(*args):
                thawed.wait()
            return method(*args)

        monkeypatch.setattr(owner, name, hanging)

    return hang


def stall_of(node):
    return "".join(alarm.detail for alarm in node.raft.metrics().alarms if alarm.code == "disk_stalled")


@pytest.mark.parametrize("name", ["log", "sm", "snapshots", "audit.jsonl", "contact.json"])
async def test_a_leader_stands_back_until_its_file_answers(cluster, hang, thawed, name):
    sick = cluster.leader()
    node, place = cluster.nodes[sick], str(cluster.files.directory(sick).resolve() / name)
    hang(
        Files, "pwrite", lambda _files, descriptor, *_: str(Path(f"/proc/self/fd/{descriptor}").readlink()).startswith(place)
    )
    hang(Database, "write", lambda database, *_: str(database.path.resolve()).startswith(place))
    node.audit.note("started")
    work = asyncio.gather(
        node.raft.client_write(encode_put(b"b", b"2")), node.raft.trigger.snapshot(wait_s=0), return_exceptions=True
    )
    await until(lambda: stall_of(node) and cluster.leader() not in {None, sick})
    await work
    assert "disk_stalled" in (await cluster.ask("GET", sick, "/v1/status")).text
    assert (await cluster.ask("PUT", cluster.leader(), "/v1/kv/c", content=b"3")).status_code == 200
    for path in ("/v1/kv/c", "/readyz"):
        assert (await cluster.ask("GET", sick, path)).status_code == (503 if name == "log" else 200)
    thawed.set()
    await until(lambda: not stall_of(node))
    assert (await cluster.ask("GET", sick, "/v1/kv/c")).content == b"3"


async def test_a_stalled_node_reads_its_database_in_a_thread(cluster, hang, thawed):
    node, threads = cluster.nodes[1], []
    hang(Database, "get", lambda *_: threads.append(threading.current_thread()))
    hang(Database, "write")
    await cluster.put("b", b"2")
    await until(lambda: stall_of(node) and node.store.is_slow)
    threads.clear()
    assert (await cluster.ask("GET", 1, "/v1/kv/absent?consistency=stale")).status_code == 404
    assert threads
    assert threading.current_thread() not in threads
    thawed.set()
    await until(lambda: not node.store.is_slow)


async def test_log_output_that_hangs_in_a_file_is_a_stall(cluster, hang, thawed, tmp_path):
    hang(LogWriter, "_write_all")
    with (tmp_path / "output").open("wb") as output:
        writer = LogWriter(output.fileno())
        writer.write("a line")
        await until(lambda: all(map(stall_of, cluster.nodes.values())))
        assert "log output" in stall_of(cluster.nodes[1])
        thawed.set()
        writer.flush()
        writer.close()


@pytest.mark.parametrize(("owner", "name"), [(os, "statvfs"), (Database, "file_size")])
async def test_the_status_does_not_wait_for_the_disk(cluster, hang, owner, name):
    hang(owner, name)
    for path in ("/metrics", "/v1/cluster", "/v1/status"):
        reply = await cluster.ask("GET", 1, path)
        assert reply.status_code == 200
    assert reply.json()["free_bytes"] > 0
