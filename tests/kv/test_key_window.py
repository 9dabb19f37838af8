"""Which idempotency keys a store remembers, before and after its first trim."""

from __future__ import annotations

import random
from contextlib import closing

import pytest

from raft_engine.kv import key_window
from raft_engine.kv.commands import Condition, encode_put
from raft_engine.kv.disk.disk_store import DiskStore, newest_file
from raft_engine.kv.disk.inspection import opened_view
from raft_engine.kv.disk.salvage import salvage
from raft_engine.kv.key_window import encode_trim
from raft_engine.kv.memory_store import MemoryStore
from raft_engine.kv.sqlite import connections
from raft_engine.kv.sqlite.database import Pinned
from raft_engine.types.entry import EntryKind
from tests.kv.entries import Log, entry, new_store


@pytest.fixture(autouse=True)
def small_window(monkeypatch):
    monkeypatch.setattr(key_window, "KEYS_MIN", 4)
    monkeypatch.setattr(key_window, "KEYS_MAX", 20)


def write(log, *numbers):
    """Write with these idempotency keys, and return which of them the store knew."""
    return [log.put(b"k", b"v", None, b"%d" % number).duplicate for number in numbers]


def trim(log, young, index=None):
    log.append(encode_trim(log.store.last_applied.index if index is None else index, young), EntryKind.BLANK)


def with_long_window(count, store=None):
    log = Log(store)
    trim(log, 0)
    write(log, *range(count))
    return log


def test_before_a_trim_only_the_latest_keys_are_remembered():
    log = Log()
    write(log, *range(10))
    assert write(log, 6, 5) == [True, False]


def test_after_a_trim_keys_stay_up_to_the_maximum():
    assert write(with_long_window(21), 1, 0) == [True, False]


@pytest.mark.parametrize(("young", "oldest"), [(7, 3), (0, 6)])
def test_a_trim_keeps_the_young_keys_and_the_latest(young, oldest):
    log = with_long_window(10)
    trim(log, young)
    assert write(log, oldest, oldest - 1) == [True, False]


def test_a_late_or_repeated_trim_forgets_no_more():
    log = with_long_window(10)
    decided_at = log.store.last_applied.index
    write(log, 10, 11, 12)
    trim(log, 5, decided_at)
    trim(log, 5, decided_at)
    assert write(log, 5, 4) == [True, False]


@pytest.mark.parametrize(
    ("data", "entry_kind"), [(b"trim-keys", EntryKind.BLANK), (encode_trim(0, 0), EntryKind.NORMAL)], ids=["short", "normal"]
)
def test_another_entry_is_no_trim(data, entry_kind):
    log = Log()
    log.append(data, entry_kind)
    write(log, *range(10))
    assert log.store.remembered_count == 4


@pytest.mark.parametrize("is_long", [False, True])
def test_a_snapshot_replaces_the_kind_of_window(is_long):
    source, target = (with_long_window(2), Log()) if is_long else (Log(), with_long_window(2))
    target.store.restore(source.store.snapshot(), source.store.last_applied)
    write(target, *range(10))
    assert target.store.remembered_count == (10 if is_long else 4)


@pytest.mark.parametrize("has_checksums", [True, False])
def test_the_long_window_outlasts_a_restart_and_a_conversion(tmp_path, monkeypatch, has_checksums):
    with monkeypatch.context() as patch:
        if not has_checksums:
            patch.setattr(connections, "has_checksums", lambda: False)
        with closing(DiskStore(tmp_path / "sm")) as store:
            with_long_window(2, store)
            store.flush()
    with closing(DiskStore(tmp_path / "sm", converts=True)) as store:
        assert write(Log(store), *range(10), 0).count(True) == 3


def test_a_salvaged_database_keeps_the_long_window(tmp_path):
    with closing(DiskStore(tmp_path / "sm")) as store:
        with_long_window(2, store)
        store.flush()
    with opened_view(newest_file(tmp_path / "sm"), verify=False) as view:
        salvage(view, tmp_path / "copy.db")
    with closing(Pinned(tmp_path / "copy.db")) as copy:
        assert copy.has_long_window


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(3))
def test_a_store_that_is_restored_at_any_entry_agrees_with_one_that_applies_them_all(seed):
    draw = random.Random(seed)
    steady, restored = MemoryStore(), new_store()
    for index in range(1, 300):
        if index > 40 and draw.random() < 0.04:
            one = entry(index, encode_trim(index - draw.randint(1, 5), draw.randint(0, 15)), EntryKind.BLANK)
        else:
            condition = draw.choice([None, Condition(absent=True)])
            one = entry(index, encode_put(b"k", b"v", condition, b"%d" % draw.randrange(40)))
        assert steady.apply([one]) == restored.apply([one])
        if draw.random() < 0.03:
            restored.restore(list(restored.snapshot()), restored.last_applied)
    assert b"".join(steady.snapshot()) == b"".join(restored.snapshot())
