"""A full disk on which SQLite cannot create its files."""

from __future__ import annotations

import os
from types import SimpleNamespace

import apsw
import pytest

from raft_engine.errors import StorageFailed
from raft_engine.kv.sqlite.connections import raise_translated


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
    disk = {"f_bavail": 10**6, "f_frsize": 4096, "f_files": 100, "f_favail": 50, "f_flag": 0} | facts
    monkeypatch.setattr(os, "statvfs", lambda _path: SimpleNamespace(**disk))
    with pytest.raises(StorageFailed) as failure:
        raise_translated(apsw.exception_for(apsw.SQLITE_CANTOPEN), "opening", tmp_path / "state-1.db")
    assert failure.value.may_pass == is_retried
