"""Snapshots that are points: their files, and a node with them in every crash."""

from __future__ import annotations

import logging

import msgspec
import pytest

from raft_engine.errors import Damaged, SnapshotDeferred, StorageError, StorageFailed
from raft_engine.kv.memory_store import MemoryStore
from raft_engine.runtime.durable_points import Points
from raft_engine.runtime.startup_recovery import restore_node
from raft_engine.storage.snapshot_files import SnapshotFiles
from raft_engine.testing.crash_points import DATA, QUICK, explore
from raft_engine.testing.sim.disk import SimDisk, SimFiles
from raft_engine.testing.sim.file_store import encode_file
from raft_engine.testing.storage_cases.given import log_id, stored
from raft_engine.types.messages import SnapshotChunk
from raft_engine.types.vote import Vote
from tests.campaigns.point_scripts import POINT_SCRIPTS, POINT_SUBJECT, StartedNode, restart, snapshot, write
from tests.storage.memory_snapshots import MemorySnapshots


def node_after(*calls) -> StartedNode:
    files = SimFiles(SimDisk())
    files.mkdir(DATA)
    node = StartedNode(files)
    for call in calls:
        node = call.do(node)
    return node


@pytest.mark.slow
@pytest.mark.parametrize(
    "script",
    [
        pytest.param(script, id=script.name, marks=() if script.name == "install a file" else pytest.mark.full)
        for script in POINT_SCRIPTS
    ],
)
def test_a_node_with_points_survives_every_crash(script, caplog):
    caplog.set_level(logging.CRITICAL, "raft_engine")
    assert explore(POINT_SUBJECT, script, QUICK).total


def test_a_point_replaces_a_full_snapshot():
    node = node_after(write(2), snapshot(full=True), write(1), snapshot(), restart())
    [name] = node.files.names(node.snapshots.directory)
    assert name.endswith(".point.snap")
    assert node.snapshots.newest().size_bytes == len(encode_file(node.store))


def test_a_point_never_passes_for_an_empty_state():
    node = node_after(write(2), snapshot())
    with pytest.raises(Damaged, match="is a point"):
        list(node.snapshots.open(node.snapshots.newest()))


def test_a_start_refuses_a_state_older_than_its_point():
    node = node_after(write(2), snapshot())
    old = encode_file(node.store)
    node = snapshot().do(write(2).do(node))
    node.files.replace(DATA / "sm" / "state", old)
    with pytest.raises(Damaged, match=r"entry 2 .* 4\b.*rejoin-node"):
        restart().do(node)


def test_a_store_in_memory_cannot_start_from_a_point():
    node = node_after(write(2), snapshot())
    with pytest.raises(Damaged, match="no snapshot"):
        restore_node(node.log, node.snapshots, MemoryStore())


def test_a_node_that_keeps_copies_replaces_its_point_at_the_start():
    node = node_after(write(2), snapshot(), write(1), restart(keep=2))
    [kept] = node.snapshots.kept()
    assert not kept.is_point
    assert not node.points.are_kept


def test_points_need_both_the_base_class_and_the_bundled_snapshot_store():
    class SameName(MemoryStore):
        def make_durable(self):
            raise AssertionError

    node = node_after()
    assert node.points.are_kept
    assert not Points(SameName(), node.snapshots).are_kept
    assert not Points(node.store, MemorySnapshots()).are_kept


def test_a_single_voter_keeps_a_full_snapshot():
    points = node_after().points
    assert [False, True] == [points.is_enough_for(stored(1, 1, *voters)) for voters in ([1], [1, 2, 3])]


def test_a_damaged_file_replaces_nothing():
    leader, node = node_after(write(5), snapshot()), node_after(write(2), snapshot())
    meta, data, before = leader.snapshots.newest(), encode_file(leader.store), node.snapshots.newest()
    chunk = SnapshotChunk(Vote(1, 1, True), 1, 1, meta, 0, data[:-30] + b"?" + data[-29:], True)
    assert node.points.receive(chunk, print) == (0, False)
    with pytest.raises(StorageError, match="not received"):
        node.snapshots.adopt(meta)
    assert node.snapshots.newest() == before
    assert node.points.receive(msgspec.structs.replace(chunk, data=data), print) == (len(data), True)


def test_a_snapshot_built_for_one_reader_leaves_no_file(tmp_path):
    snapshots = SnapshotFiles(tmp_path)
    meta, held = snapshots.build_held(log_id(1, 9), stored(1, 1, 1), [b"state"])
    assert list(snapshots.directory.iterdir()) == []
    assert MemorySnapshots().receive(meta, 0, held.read(0, meta.size_bytes), done=True) == (meta.size_bytes, True)
    held.close()


def test_a_snapshot_for_one_reader_is_given_up_before_the_disk_is_full():
    files = SimFiles(SimDisk(capacity_bytes=3_000_000))
    files.mkdir(DATA)
    with pytest.raises(SnapshotDeferred, match="disk space"):
        SnapshotFiles(DATA, files=files).build_held(log_id(1, 9), stored(1, 1, 1), [bytes(100_000)] * 25)


def test_a_failed_write_removes_the_partial_file():
    leader, node = node_after(write(5), snapshot()), node_after()
    meta, data = leader.snapshots.newest(), encode_file(leader.store)
    node.snapshots.receive(meta, 0, data[:10], done=False)
    node.files.disk.capacity_bytes = node.files.disk.used_bytes()
    with pytest.raises(StorageFailed, match="ENOSPC"):
        node.snapshots.receive(meta, 10, data[10:], done=True)
    assert node.files.names(node.snapshots.directory) == []
