"""A node counts keys and bytes by prefix: raft_engine/kv/usage.py and common/key_groups.py."""

from __future__ import annotations

import random
from collections import Counter
from contextlib import closing

import pytest

from raft_engine.common.key_groups import KeyGroup, groups_of
from raft_engine.kv import usage
from raft_engine.kv.commands import Delete
from raft_engine.kv.disk.disk_store import DiskStore
from raft_engine.kv.memory_store import MemoryStore
from tests.kv.entries import Log


@pytest.fixture
def log(kind, tmp_path, monkeypatch):
    monkeypatch.setattr(usage, "STEP_KEYS", 3)
    with closing(MemoryStore() if kind == "memory" else DiskStore(tmp_path / "sm", write_after_s=3600)) as store:
        yield Log(store)


@pytest.mark.parametrize(
    ("prefix", "key", "group"),
    [
        (b"", b"my-app/a/b", b"my-app/"),
        (b"", b"/app/a", b"/app/"),
        (b"", b"user:1/a", b"user:"),
        (b"", b"session-12", b"session-"),
        (b"", b"key012", b"key0"),
        (b"", b"greeting", b"greeting"),
        (b"app", b"app/a/b", b"app/a/"),
        (b"app/", b"app/", b"app/"),
    ],
)
def test_a_group_ends_at_its_separator(prefix, key, group):
    assert groups_of(prefix, [key], [7]) == [KeyGroup(group, 1, 7)]


@pytest.mark.parametrize(("prefix", "limit"), [(b"", 7), (b"a", 1)])
def test_the_pages_count_stored_and_waiting_keys_once(log, prefix, limit):
    chance = random.Random(limit)
    for step in range(200):
        key = bytes(chance.choices(b"aa/-\0\xff", k=chance.randint(1, 3)))
        if chance.random() < 0.3:
            log.operate(Delete(key))
        else:
            log.put(key, bytes(chance.randrange(9)))
        if step == 100 and log.store.is_on_disk:
            log.store.flush()
    expected = Counter()
    for key, value, _ in log.store.scan(prefix, b"", 1000)[0]:
        expected[groups_of(prefix, [key], [0])[0].prefix] += len(key) + len(value)
    counted = Counter()
    after = b""
    while after is not None:
        groups, after = usage.usage_page(log.store, prefix, after, limit)
        assert sum(group.keys for group in groups) <= limit
        for group in groups:
            counted[group.prefix] += group.size_bytes
    assert counted == expected


@pytest.mark.parametrize("bound", ["PAGE_S", "PAGE_BYTES"])
def test_a_page_ends_early_at_its_bounds(log, monkeypatch, bound):
    monkeypatch.setattr(usage, bound, 0)
    for number in range(5):
        log.put(b"a/%d" % number, b"v")
    assert usage.usage_page(log.store, b"", b"", 100) == ([KeyGroup(b"a/", 3, 12)], b"a/2")
