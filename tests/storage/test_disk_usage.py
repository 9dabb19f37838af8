"""What takes the space on the disk of a data directory."""

from __future__ import annotations

import os

import pytest

from raft_engine.errors import StorageFailed
from raft_engine.storage.directory.disk_usage import DiskUsage, measure_disk


def allocate(file, size):
    file.parent.mkdir(parents=True, exist_ok=True)
    file.write_bytes(os.urandom(size))
    return file.stat().st_blocks * 512


def test_each_file_counts_once_for_its_kind(tmp_path, monkeypatch):
    names = ["log/spare", "sm/deep/kv", "snapshots/1.snap", "retired-20260101T000000Z/log/1"]
    sizes = [allocate(tmp_path / name, number * 20_000) for number, name in enumerate(names, 1)]
    sizes[2] += allocate(tmp_path / "early-copy.tmp", 30_000)
    allocate(tmp_path / "core", 9000)
    (tmp_path / "snapshots/1.state").hardlink_to(tmp_path / "sm/deep/kv")
    monkeypatch.setattr(os, "statvfs", lambda _: os.statvfs_result((1, 1, 10**7, 9 * 10**6, 9 * 10**6, 0, 0, 0, 0, 255)))
    assert measure_disk(tmp_path) == DiskUsage(10**7, *sizes, 10**6 - sum(sizes))


def test_a_missing_directory_is_an_error(tmp_path):
    with pytest.raises(StorageFailed):
        measure_disk(tmp_path / "gone")
