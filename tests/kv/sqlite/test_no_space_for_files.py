"""A full disk on which SQLite cannot create its files."""

from __future__ import annotations

import os
from types import SimpleNamespace

import apsw
import pytest

from raft_engine.errors import StorageFailed
from raft_engine.kv.sqlite.connections import raise_translated
from raft_engine.storage import disk_space


@pytest.mark.parametrize(
    ("facts", "is_retried"),
    [
        pytest.param({}, False, id="has space"),
        pytest.param({"f_bavail": 5}, True, id="no blocks"),
        pytest.param({"f_favail": 0}, True, id="no inodes"),
        pytest.param({"f_files": 0, "f_favail": 0}, False, id="does not count inodes"),
        pytest.param({"f_bavail": 0, "f_flag": os.ST_RDONLY}, False, id="read-only"),
    ],
)
def test_a_file_that_cannot_be_opened_is_retried_only_on_a_full_disk(tmp_path, monkeypatch, facts, is_retried):
    blocks = {"f_blocks": 10**6, "f_bfree": 10**6, "f_bavail": 10**6, "f_frsize": 4096}
    disk = blocks | {"f_files": 100, "f_favail": 50, "f_flag": 0, "f_fsid": 0} | facts
    monkeypatch.setattr(os, "statvfs", lambda _path: SimpleNamespace(**disk))
    with pytest.raises(StorageFailed) as failure:
        raise_translated(apsw.exception_for(apsw.SQLITE_CANTOPEN), "opening", tmp_path / "state-1.db")
    assert failure.value.may_pass == is_retried


def test_a_file_that_cannot_be_opened_is_retried_at_a_quota(tmp_path, monkeypatch):
    monkeypatch.setattr(disk_space, "_quotas_of", lambda *_: disk_space._Quotas(qgroup=tmp_path, kinds=()))
    monkeypatch.setattr(disk_space, "_subvolume_limits", lambda *_: [disk_space.DiskSpace(10**6, 10**6, 0)])
    with pytest.raises(StorageFailed) as failure:
        raise_translated(apsw.exception_for(apsw.SQLITE_CANTOPEN), "opening", tmp_path / "state-1.db")
    assert failure.value.may_pass
