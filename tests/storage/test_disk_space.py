"""The free space of a directory counts its quotas."""

from __future__ import annotations

import os
import struct

import pytest

from raft_engine.storage import disk_space as module
from raft_engine.storage.disk_space import DiskSpace, disk_space
from tests.acceptance.mounts import disk_of_kind, set_quota

MIB = 2**20
DISK = DiskSpace(1000 * MIB, 100 * MIB, 900 * MIB)


@pytest.fixture(autouse=True)
def forgotten_mounts(monkeypatch):
    monkeypatch.setattr(module, "_known_quotas", {})


@pytest.fixture
def disk(tmp_path, monkeypatch):
    status = os.statvfs_result((MIB, MIB, 1000, 900, 900, 0, 0, 0, 0, 255))
    monkeypatch.setattr(os, "statvfs", lambda _: status)
    monkeypatch.setattr(module, "_find_qgroup", lambda _: None)
    return tmp_path


def mount_with(disk, monkeypatch, options, owner=1000):
    device = disk.stat().st_dev
    lines = "1 0 0:0 / /other rw - ext4 /dev/a rw,usrquota\n"
    lines += f"2 1 {os.major(device)}:{os.minor(device)} / /srv rw shared:1 - ext4 /dev/b {options}\n"
    (disk / "mountinfo").write_text(lines)
    monkeypatch.setattr(module, "_MOUNTS", disk / "mountinfo")
    monkeypatch.setattr(os, "geteuid", lambda: owner)
    monkeypatch.setattr(os, "getegid", lambda: owner)


def report_quota(monkeypatch, hard_mib, soft_mib, used_mib):
    reply = struct.pack("=3Q48x", hard_mib * 1024, soft_mib * 1024, used_mib * MIB)
    monkeypatch.setattr(module, "_get_quota", lambda *_: reply)


@pytest.mark.parametrize("options", ["rw,usrquota", "rw,grpquota", "rw,usrjquota=aquota.user,jqfmt=vfsv1"])
@pytest.mark.parametrize(
    ("hard_mib", "soft_mib", "used_mib", "free_mib"),
    [(100, 0, 30, 70), (100, 80, 30, 50), (100, 0, 130, 0), (0, 0, 30, 900), (5000, 0, 30, 900)],
)
def test_the_tightest_limit_counts(disk, monkeypatch, options, hard_mib, soft_mib, used_mib, free_mib):
    mount_with(disk, monkeypatch, options)
    report_quota(monkeypatch, hard_mib, soft_mib, used_mib)
    assert disk_space(disk).free_bytes == free_mib * MIB


@pytest.mark.parametrize(
    ("options", "owner"), [("rw", 1000), ("rw,noquota", 1000), ("rw,uqnoenforce", 1000), ("usrquota", 0)]
)
def test_a_limit_that_is_not_enforced_does_not_count(disk, monkeypatch, options, owner):
    mount_with(disk, monkeypatch, options, owner)
    report_quota(monkeypatch, 100, 0, 100)
    assert disk_space(disk) == DISK


def test_a_quota_that_the_kernel_does_not_report_does_not_count(disk, monkeypatch):
    mount_with(disk, monkeypatch, "rw,usrquota", owner=54321)
    assert disk_space(disk) == DISK


def test_unreadable_mounts_mean_no_quota(disk, monkeypatch):
    monkeypatch.setattr(module, "_MOUNTS", disk / "absent")
    assert disk_space(disk) == DISK


@pytest.mark.parametrize("content", [None, "", "many"])
@pytest.mark.parametrize("name", ["limit_flags", "max_referenced", "referenced", "rsv_data"])
def test_an_unreadable_qgroup_does_not_count(disk, monkeypatch, name, content):
    monkeypatch.setattr(module, "_find_qgroup", lambda _: disk)
    for file in ("limit_flags", "referenced", "rsv_data", "rsv_meta_pertrans", "rsv_meta_prealloc"):
        (disk / file).write_text("1\n")
    (disk / "max_referenced").write_text("100\n")
    assert disk_space(disk) == DiskSpace(100, 4, 96)
    (disk / name).unlink()
    if content is not None:
        (disk / name).write_text(content)
    assert disk_space(disk) == DISK


@pytest.mark.full
def test_the_quota_of_a_subvolume_counts_while_it_is_set(tmp_path):
    with disk_of_kind(tmp_path / "disk", "btrfs") as disk:
        assert disk_space(disk).free_bytes > 100 * MIB
        set_quota(disk, "30M")
        (disk / "file").write_bytes(os.urandom(2 * MIB))
        space = disk_space(disk)
        assert (space.total_bytes, space.free_bytes <= 28 * MIB) == (30 * MIB, True)
        set_quota(disk, "none")
        assert disk_space(disk).free_bytes > 100 * MIB
