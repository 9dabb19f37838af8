"""A symbolic link on the way to the store's directory changes nothing."""

from __future__ import annotations

from contextlib import closing

import pytest

from raft_engine.kv.disk.disk_store import DiskStore
from tests.kv.entries import Log, contents


@pytest.fixture(autouse=True)
def kind() -> None:
    """Only the disk here."""


@pytest.mark.parametrize("path", ["data", "data/sm", "data/../raft/sm"])
def test_commits_beside_an_open_view_are_read(tmp_path, path):
    (tmp_path / "lib/raft").mkdir(parents=True)
    (tmp_path / "data").symlink_to("lib/raft")
    with closing(DiskStore(tmp_path / path)) as store, closing(store.present_view()):
        log = Log(store)
        log.put(b"key", idempotency_key=b"once")
        store.flush()
        assert log.put(b"key", idempotency_key=b"once").duplicate
        assert contents(store) == {b"key": store.get(b"key")} == {b"key": (b"v", 1)}
