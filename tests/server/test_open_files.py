"""After a transfer or a backup, no node keeps a deleted file open, because such a file would still take its space."""

from __future__ import annotations

import pytest

from raft_engine.runtime import snapshot_transfers
from raft_engine.runtime.snapshot_pacing import Pace
from raft_engine.storage.files import Files
from tests.polling import until
from tests.server.node_cluster import Cluster

pytestmark = pytest.mark.slow
VALUE = bytes(range(256)) * 1024
STORAGE = {"the database": {}, "rows": {}, "a stored snapshot": {"snapshots_to_keep": 2}}


async def replace_snapshots(cluster):
    for _ in range(2):
        await cluster.put("a", VALUE)
        for node in cluster.nodes.values():
            await node.raft.trigger.snapshot()
            await node.raft.trigger.purge_log(node.raft.metrics().snapshot.index)


async def assert_all_is_released(cluster):
    await replace_snapshots(cluster)
    await cluster.assert_no_deleted_file_is_open()


@pytest.fixture(params=STORAGE)
async def cluster(request, tmp_path, monkeypatch):
    """A cluster with a purged log, whose leader sends its data in the given form."""
    monkeypatch.setattr(snapshot_transfers, "UNUSED_TIMEOUTS", 10**6)  # an ended transfer must not wait for its expiry
    cluster = Cluster(tmp_path, 3, 0, STORAGE[request.param], snapshot_max_chunk_size_bytes=16384)
    if request.param == "rows":
        prepare = snapshot_transfers.SnapshotTransfers._prepare
        monkeypatch.setattr(
            snapshot_transfers.SnapshotTransfers, "_prepare", lambda self, target, *_: prepare(self, target, "", 0)
        )
    await cluster.start()
    await replace_snapshots(cluster)
    yield cluster
    await cluster.stop()
    await cluster.http.aclose()


async def fall_behind(cluster):
    await cluster.stop(follower := cluster.follower())
    await replace_snapshots(cluster)
    return follower


async def test_a_finished_transfer(cluster):
    await cluster.start(await fall_behind(cluster))
    await assert_all_is_released(cluster)


@pytest.mark.full
async def test_a_rejected_transfer(cluster, monkeypatch):
    follower = await fall_behind(cluster)
    monkeypatch.setattr(Files, "free_bytes", lambda _, path: 1000 if f"n{follower}" in path.parts else 10**10)
    await cluster.start(follower)
    await until(lambda: cluster.nodes[follower].data_dir.snapshots.rejection)
    await cluster.stop(follower)
    monkeypatch.setattr(snapshot_transfers, "UNUSED_TIMEOUTS", 0)  # the leader may have begun another attempt
    await assert_all_is_released(cluster)


@pytest.mark.full
@pytest.mark.parametrize("end", ["the time to resume passes", "the member is removed"])
async def test_an_interrupted_transfer(cluster, monkeypatch, end):
    follower = await fall_behind(cluster)
    withheld, send = [], Pace.send_when_due
    monkeypatch.setattr(Pace, "send_when_due", lambda pace, size, go: withheld.append(go) if size else send(pace, size, go))
    await cluster.start(follower)
    await until(lambda: withheld)
    await cluster.stop(follower)
    if end == "the member is removed":
        await cluster.nodes[cluster.leader()].raft.change_membership(set(cluster.nodes), retain=False)
    else:
        monkeypatch.setattr(snapshot_transfers, "UNUSED_TIMEOUTS", 0)
    await assert_all_is_released(cluster)


@pytest.mark.parametrize("cluster", ["the database", "a stored snapshot"], indirect=True)
@pytest.mark.parametrize("route", ["/v1/backup", "/v1/backup-stream"])
async def test_a_backup(cluster, route):
    leader = cluster.leader()
    backup = (await cluster.ask("POST", leader, route, json={})).raise_for_status().json()
    path = f"/v1/backup/{backup['id']}"
    (await cluster.ask("GET", leader, path, headers={"Range": "bytes=0-99"})).raise_for_status()
    await replace_snapshots(cluster)
    (await cluster.ask("DELETE", leader, path)).raise_for_status()
    await assert_all_is_released(cluster)
