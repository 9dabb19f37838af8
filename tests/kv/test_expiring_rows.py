"""A page says which of its rows expire: raft_engine/kv/expiring_rows.py."""

from __future__ import annotations

import random
from contextlib import closing

import pytest

from raft_engine.common.ttl_keys import record_key
from raft_engine.kv import expiring_rows
from raft_engine.kv.commands import Delete
from raft_engine.kv.disk import listing
from raft_engine.kv.disk.disk_store import DiskStore
from raft_engine.kv.expiry import encode_expiring_put, encode_renewal
from raft_engine.kv.memory_store import MemoryStore
from raft_engine.kv.sqlite import tables
from tests.kv.entries import Log


@pytest.fixture
def log(kind, tmp_path):
    with closing(MemoryStore() if kind == "memory" else DiskStore(tmp_path / "sm", write_after_s=3600)) as store:
        yield Log(store)


def expire(log, key):
    log.operate(Delete(key), Delete(record_key(key)))


@pytest.mark.parametrize("touched", [8, 150], ids=["few records", "many records"])
def test_exactly_the_rows_with_a_ttl_are_named(log, touched, monkeypatch):
    monkeypatch.setattr(expiring_rows, "FEW_RECORDS", 10)
    chance = random.Random(1)
    keys = [b"k%03d" % number for number in range(150)]
    for key in keys:
        log.put(key)
    expected = set()
    for step in range(2 * touched):
        key = chance.choice(keys[:touched])
        expected.discard(key)
        match chance.randrange(4):
            case 0:
                log.put(key)
            case 1:
                expire(log, key)
            case 2 if item := log.store.get(key):
                log.append(encode_renewal(key, item[1], 5000))
                expected.add(key)
            case _:
                log.append(encode_expiring_put(key, b"", 5000))
                expected.add(key)
        if step == touched and log.store.is_on_disk:
            log.store.flush()
    assert expected
    for after, limit in ((b"", 1000), (b"k002", 5), (b"z", 1)):
        rows, following = log.store.scan(b"k", after, limit)
        expiring = [key for key, _, _ in rows if key in expected]
        *page, ttls = log.store.scan_with_expiry(b"k", after, limit)
        assert (*page, list(ttls)) == (rows, following, expiring)

    log.append(encode_expiring_put(b"other", b"", 5000))
    listed = []
    after = b""
    while after is not None:
        rows, after, _ = log.store.scan_with_expiry(b"k", after, touched // 8, only_expiring=True)
        listed += [key for key, _, _ in rows]
    assert listed == sorted(expected)


@pytest.mark.parametrize("kind", ["disk"])
@pytest.mark.parametrize("limit", [5, 1000], ids=["more records than a page", "fewer"])
def test_a_list_of_expiring_keys_reads_no_permanent_value(log, monkeypatch, limit):
    monkeypatch.setattr(expiring_rows, "FEW_RECORDS", 10)
    expiring = [b"k%03d" % number for number in range(0, 90, 2)]
    for key in expiring:
        log.append(encode_expiring_put(key, b"", 5000))
        log.put(key + b"-permanent")
    log.store.flush()
    read = []
    verify = tables.checked_item
    monkeypatch.setattr(tables, "checked_item", lambda key, *row: read.append(key) or verify(key, *row))
    after = b""
    while after is not None:
        after = log.store.scan_with_expiry(b"k", after, limit, only_expiring=True)[1]
    assert [key for key in read if key.startswith(b"k")] == expiring


@pytest.mark.parametrize("kind", ["disk"])
@pytest.mark.parametrize("is_stored", [False, True])
def test_a_key_that_expires_during_the_read_is_still_marked(log, monkeypatch, is_stored):
    log.append(encode_expiring_put(b"k", b"", 5000))
    if is_stored:
        log.store.flush()
    read = listing.Span.rows

    def read_and_expire(span, limit):
        page = read(span, limit)
        expire(log, b"k")
        log.store.flush()
        return page

    monkeypatch.setattr(listing.Span, "rows", read_and_expire)
    assert log.store.scan_with_expiry(b"k", b"", 10) == ([(b"k", b"", 1)], None, {b"k": (5000, 1)})
