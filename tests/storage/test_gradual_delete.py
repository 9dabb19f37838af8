"""Deleting large files step by step: raft_engine/storage/gradual_delete.py, and its use for
snapshots.
"""

from __future__ import annotations

import os
from contextlib import closing
from itertools import pairwise

import pytest

from raft_engine.common.system.durable import WRITE_BEHIND_BYTES
from raft_engine.errors import StorageError
from raft_engine.storage import gradual_delete, snapshot_files
from raft_engine.storage.files import Files
from raft_engine.storage.snapshot_files import SnapshotFiles
from raft_engine.storage.stored_snapshot import StoredSnapshot
from raft_engine.testing.storage_cases.given import log_id, stored

STEP = 1000


class Watching(Files):
    """Notes what is cut, synced and left open."""

    def __init__(self) -> None:
        self.cuts: list[int] = []
        self.synced: list[int] = []
        self.opened: set[int] = set()

    def open(self, path, *, create=False, write=True):
        descriptor = super().open(path, create=create, write=write)
        self.opened.add(descriptor)
        return descriptor

    def close(self, descriptor):
        super().close(descriptor)
        self.opened.discard(descriptor)

    def cut(self, descriptor, size):
        if size:
            assert os.fstat(descriptor).st_nlink == 0, "a file that still has a name loses nothing"
            self.cuts.append(size)
        super().cut(descriptor, size)

    def fdatasync(self, descriptor):
        self.synced.append(self.size(descriptor))
        super().fdatasync(descriptor)


@pytest.fixture
def pauses(monkeypatch, pauses):
    """Small steps, and pauses that are only noted."""
    monkeypatch.setattr(gradual_delete, "STEP_BYTES", STEP)
    monkeypatch.setattr(snapshot_files, "STEP_BYTES", STEP)
    return pauses


@pytest.fixture
def files() -> Watching:
    return Watching()


@pytest.fixture
def snapshots(tmp_path, files):
    with closing(SnapshotFiles(tmp_path, files=files)) as snapshots:
        yield snapshots


def build(snapshots: SnapshotFiles, index: int, chunks=(b"a" * 2500,)):
    return snapshots.build(log_id(1, index), stored(1, 1, 1, 2), chunks)


def test_a_file_without_a_name_is_given_back_in_steps_with_rests_between(tmp_path, pauses):
    files, path = Watching(), tmp_path / "large"
    path.write_bytes(bytes(3 * STEP + 1))
    gradual_delete.free(files, gradual_delete.unname(files, path))
    assert [3 * STEP, 2 * STEP, STEP] == files.cuts
    assert len(pauses) == 3
    assert (set(), False) == (files.opened, path.exists())


def test_a_file_with_another_name_stays_whole(tmp_path, pauses):
    """An operator kept a snapshot with `cp -l`."""
    files, path = Watching(), tmp_path / "large"
    path.write_bytes(bytes(3 * STEP + 1))
    (tmp_path / "kept").hardlink_to(path)
    gradual_delete.free(files, gradual_delete.unname(files, path))
    assert (tmp_path / "kept").stat().st_size == 3 * STEP + 1
    assert (set(), [], []) == (files.opened, files.cuts, pauses)


def test_a_name_that_cannot_be_removed_leaves_the_file_whole_and_nothing_open(tmp_path, pauses):
    class Refusing(Watching):
        def unlink(self, path):
            raise PermissionError(str(path))

    files, path = Refusing(), tmp_path / "large"
    path.write_bytes(bytes(3 * STEP))
    with pytest.raises(PermissionError):
        gradual_delete.unname(files, path)
    assert (set(), 3 * STEP, []) == (files.opened, path.stat().st_size, pauses)


def test_a_replaced_snapshot_is_given_back_in_steps(tmp_path, pauses):
    files = Watching()
    snapshots = SnapshotFiles(tmp_path, files=files)
    build(snapshots, 10)
    newest = build(snapshots, 20)
    assert [2 * STEP, STEP] == files.cuts
    assert pauses
    assert [b"a" * 2500] == list(snapshots.open(newest))
    snapshots.close()
    assert set() == files.opened


def test_a_replaced_snapshot_that_is_being_shipped_stays_whole(snapshots, files, pauses):
    old = build(snapshots, 10)
    with closing(StoredSnapshot(snapshots, old)) as transfer:
        first = transfer.read(0, 100)
        build(snapshots, 20)
        assert old.size_bytes == len(first + transfer.read(100, old.size_bytes))
        assert [] == files.cuts + pauses


def test_a_replaced_snapshot_that_is_being_read_stays_whole(snapshots, files, pauses):
    old = build(snapshots, 10, [b"a" * 2500, b"b" * 2500])
    reading = snapshots.open(old)
    assert b"a" * 2500 == next(reading)
    build(snapshots, 20)
    assert [b"b" * 2500] == list(reading)
    assert [] == files.cuts + pauses
    with pytest.raises(StorageError, match="gone"):
        next(snapshots.open(old))


def test_a_start_removes_what_is_too_much_at_once(tmp_path, pauses):
    snapshots = SnapshotFiles(tmp_path, keep=2)
    build(snapshots, 10)
    newest = build(snapshots, 20)
    snapshots.close()
    files = Watching()
    snapshots = SnapshotFiles(tmp_path, files=files)
    assert [newest] == snapshots.kept()
    assert ([], [], set()) == (files.cuts, pauses, files.opened)
    snapshots.close()


def test_a_snapshot_is_synced_in_small_steps_as_it_grows(snapshots, files):
    build(snapshots, 10, [bytes(100_000)] * 60)
    assert files.synced
    assert max(later - earlier for earlier, later in pairwise([0, *files.synced])) <= 2 * WRITE_BEHIND_BYTES


def test_a_held_snapshot_gives_its_space_back_when_the_last_reader_closes_it(snapshots, files, pauses):
    first = build(snapshots, 10)
    held, other = snapshots.hold(first), snapshots.hold(first)
    data = held.read(0, first.size_bytes)
    build(snapshots, 20)
    assert files.cuts == []
    held.close()
    held.close()
    with pytest.raises(StorageError, match="released"):
        held.read(0, 1)
    assert files.cuts == []
    assert other.read(0, first.size_bytes) == data
    other.close()
    assert files.cuts == [2000, 1000]
    assert files.opened == set()


def test_a_held_snapshot_that_is_still_the_newest_loses_nothing(snapshots, files, pauses):
    meta = build(snapshots, 10)
    snapshots.hold(meta).close()
    assert files.cuts == []
    assert list(snapshots.open(meta)) == [b"a" * 2500]


def test_a_snapshot_that_is_gone_cannot_be_held(snapshots):
    first = build(snapshots, 10)
    build(snapshots, 20)
    with pytest.raises(StorageError, match="is gone"):
        snapshots.hold(first)
