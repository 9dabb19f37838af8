"""The read cache of the disk store: eviction, and that it never returns a stale item."""

from __future__ import annotations

import pytest

from raft_engine.errors import Stopped
from raft_engine.kv import read_cache
from raft_engine.kv.disk.disk_store import DiskStore
from raft_engine.kv.read_cache import NOT_CACHED, ReadCache
from tests.kv.entries import STORES, Log, new_store

SIZE = read_cache.ITEM_BYTES + len(b"key0") + len(b"value")


@pytest.fixture(autouse=True)
def kind(tmp_path):
    """Only the disk here: the store in memory is a dictionary."""
    STORES.kind, STORES.directory = "disk", tmp_path
    yield
    STORES.close()


# --- the cache by itself --------------------------------------------------------------------------


def test_miss():
    assert NOT_CACHED is ReadCache().get(b"key0")


def test_absent_key_is_cached():
    cache = ReadCache()
    cache.keep(b"key0", None)
    assert cache.get(b"key0") is None


def test_eviction(monkeypatch):
    monkeypatch.setattr(read_cache, "GENERATION_BYTES", 3 * SIZE)

    def holds(number: int) -> bool:
        cache = ReadCache()
        for each in range(9):  # 0 to 3 and 4 to 7 fill a generation, 8 begins another
            cache.keep(b"key%d" % each, (b"value", each))
        return cache.get(b"key%d" % number) is not NOT_CACHED

    assert [4, 5, 6, 7, 8] == [number for number in range(9) if holds(number)]


def test_hit_prevents_eviction(monkeypatch):
    monkeypatch.setattr(read_cache, "GENERATION_BYTES", 3 * SIZE)
    cache = ReadCache()
    for number in range(9):
        cache.keep(b"key%d" % number, (b"value", number))
        assert cache.get(b"key0") == (b"value", 0)


# --- under a store --------------------------------------------------------------------------------


@pytest.fixture
def log():
    """A store whose database holds one key."""
    log = Log(new_store())
    log.put(b"key", b"old")
    log.store.flush()
    return log


def read(log, *keys):
    return [log.store.get(key) for key in keys]


@pytest.mark.parametrize(("key", "item"), [(b"key", (b"old", 1)), (b"other", None)])
def test_read_is_cached(log, key, item):
    assert not log.store.is_cached(key)
    assert read(log, key, key) == [item, item]
    assert log.store.is_cached(key)


def test_put_replaces_cached_item(log):
    assert read(log, b"key") == [(b"old", 1)]
    log.put(b"key", b"new")
    assert read(log, b"key") == [(b"new", 2)]
    log.store.flush()
    assert read(log, b"key") == [(b"new", 2)]


def test_delete_and_create_after_read(log):
    assert read(log, b"key", b"other") == [(b"old", 1), None]
    log.delete(b"key")
    log.put(b"other", b"new")
    log.store.flush()
    assert read(log, b"key", b"other") == [None, (b"new", 3)]


def test_snapshot_keeps_cache(log):
    read(log, b"key")
    list(log.store.snapshot())
    log.store.flush()
    assert log.store.is_cached(b"key")


def test_write_during_read_leaves_no_stale_item(log, monkeypatch):
    def keep_after_write(cache, key, item):
        monkeypatch.undo()
        log.put(b"key", b"new")
        log.store.flush()
        cache.keep(key, item)

    monkeypatch.setattr(ReadCache, "keep", keep_after_write)
    assert read(log, b"key", b"key") == [(b"old", 1), (b"new", 2)]


def test_restore_clears_cache(log, tmp_path):
    other = DiskStore(tmp_path / "other")
    Log(other).put(b"other", b"theirs")
    chunks, last = list(other.snapshot()), other.last_applied
    other.close()
    assert read(log, b"key", b"other") == [(b"old", 1), None]
    log.store.restore(chunks, last)
    assert read(log, b"key", b"other") == [None, (b"theirs", 1)]


def test_read_after_close(log):
    read(log, b"key")
    log.store.close()
    with pytest.raises(Stopped):
        read(log, b"key")
