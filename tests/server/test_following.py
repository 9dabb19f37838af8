"""Polls for changes on real nodes, with both kinds of store."""

from __future__ import annotations

import asyncio

import pytest

from raft_engine.kv import recent
from raft_engine.management import watchers
from raft_engine.runtime import apply_worker
from tests.polling import until
from tests.server.node_cluster import Cluster

pytestmark = pytest.mark.slow


@pytest.fixture(params=["disk", "memory"])
async def cluster(tmp_path, request):
    cluster = Cluster(tmp_path, 3, 0)
    for number in (1, 2, 3):
        path = cluster.files.path(number)
        path.write_text(path.read_text() + f'[state_machine]\nkind = "{request.param}"\n')
    await cluster.start()
    assert cluster.nodes[1].store.is_on_disk == (request.param == "disk")
    await cluster.put("first", b"")
    yield cluster
    await cluster.stop()
    await cluster.http.aclose()


async def waiting(cluster, number, path):
    poll = asyncio.create_task(cluster.ask("GET", number, path))
    await until(lambda: cluster.nodes[number].store._change_window.listener or poll.done())
    return poll


async def test_a_client_continues_at_any_node_and_gets_each_change_once(cluster):
    revision = (await cluster.ask("GET", 1, "/v1/changes")).json()["upto_revision"]
    for number in (1, 2, 3):
        poll = await waiting(cluster, number, f"/v1/changes?prefix=app/&after_revision={revision}&wait=10m")
        await cluster.put("other", b"")
        await cluster.put(f"app/{number}", b"")
        body = (await poll).json()
        assert [f"app/{number}"] == [change["key"] for change in body["changes"]]
        revision = body["upto_revision"]


async def test_a_node_that_has_installed_a_snapshot_reports_the_gap(cluster):
    revision = (await cluster.ask("GET", 1, "/v1/changes")).json()["upto_revision"]
    await cluster.stop(follower := cluster.follower())
    await cluster.put("missed", b"")
    for node in cluster.nodes.values():
        await node.raft.trigger.snapshot()
        await node.raft.trigger.purge_log(node.raft.metrics().snapshot.index)
    await cluster.start(follower)
    await cluster.settle()
    path = f"/v1/changes?after_revision={revision}"
    assert 410 == (await cluster.ask("GET", follower, path)).status_code
    assert ["missed"] == [change["key"] for change in (await cluster.ask("GET", cluster.leader(), path)).json()["changes"]]


async def test_a_poll_ends_when_its_node_has_lost_the_others(cluster, monkeypatch):
    alone = cluster.leader()
    poll = await waiting(cluster, alone, "/v1/kv/absent?wait=10m")
    await cluster.stop(*cluster.nodes.keys() - {alone})
    monkeypatch.setattr(watchers, "NO_QUORUM_S", 0.1)
    assert "no_quorum" == (await poll).json()["code"]


async def test_a_poll_ends_when_the_engine_is_stopped_for_a_wipe(cluster):
    poll = await waiting(cluster, follower := cluster.follower(), "/v1/kv/absent?wait=10m")
    await cluster.nodes[follower].stop_raft()
    assert 503 == (await poll).status_code


@pytest.mark.parametrize("what", ["node", "engine"])
async def test_a_quiet_watch_outlives_a_restart_of_each_node(cluster, monkeypatch, what):
    monkeypatch.setattr(recent, "PART_BYTES", 1)
    monkeypatch.setattr(recent, "WINDOW_BYTES", 5000)
    monkeypatch.setattr(apply_worker, "PIECE_BYTES", 1000)  # as with the real sizes, a replayed batch fits in the window
    revision = (await cluster.ask("GET", 1, "/v1/changes")).json()["upto_revision"]
    for number in (1, 2, 3):
        poll = await waiting(cluster, number, f"/v1/changes?prefix=app/&after_revision={revision}&wait=10m")
        for _ in range(4):
            await cluster.put("other", bytes(2000))
        assert 410 == (await cluster.ask("GET", number, f"/v1/changes?after_revision={revision}")).status_code
        if what == "node":
            await cluster.stop(number)
            await cluster.start(number)
        else:
            await cluster.nodes[number].stop_raft()
            await cluster.nodes[number].start_raft()
        await cluster.settle()
        revision = (await poll).raise_for_status().json()["upto_revision"]
    await cluster.put("app/colour", b"")
    for number in (1, 2, 3):
        reply = await cluster.ask("GET", number, f"/v1/changes?after_revision={revision}")
        assert ["app/colour"] == [change["key"] for change in reply.json()["changes"]]
