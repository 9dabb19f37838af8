"""The store on disk looks up the idempotency keys and the conditions of a batch together, and no result changes."""

from __future__ import annotations

import random
from contextlib import closing

import pytest

from raft_engine.errors import Damaged
from raft_engine.kv import key_window
from raft_engine.kv.commands import Applied, Condition, encode_delete, encode_put
from raft_engine.kv.disk import disk_store, layer_writer
from raft_engine.kv.disk.disk_store import DiskStore
from raft_engine.kv.memory_store import MemoryStore
from raft_engine.kv.sqlite.database import Database
from tests.kv.entries import digest, entry

KEYS = [b"key%03d" % number for number in range(70)]
ABSENT = Condition(absent=True)
CREATIONS = [encode_put(key, b"value", ABSENT, b"create-" + key) for key in KEYS]


@pytest.fixture
def kind(monkeypatch) -> None:
    """Only the disk here. No idle commit writes a layer before it is due."""
    monkeypatch.setattr(layer_writer, "IDLE_S", 3600)


@pytest.fixture
def store(tmp_path):
    with closing(DiskStore(tmp_path / "sm", write_after_s=3600)) as store:
        yield store


def apply(store, commands):
    return store.apply([entry(index, data) for index, data in enumerate(commands, store.last_applied.index + 1)])


def test_a_batch_of_safe_writes_needs_no_single_reads(store, monkeypatch):
    monkeypatch.setattr(Database, "get", None)
    monkeypatch.setattr(Database, "recall", None)
    apply(store, CREATIONS)
    store.flush()
    updates = [encode_put(key, b"new", Condition(revision), b"update-" + key) for revision, key in enumerate(KEYS, 1)]
    assert {type(result) for result in apply(store, updates)} == {Applied}


@pytest.mark.parametrize("is_written", [False, True])
@pytest.mark.parametrize("repeated", [CREATIONS, CREATIONS[-1:]], ids=["all", "last"])
def test_a_repetition_is_a_duplicate(store, repeated, is_written):
    apply(store, CREATIONS)
    if is_written:
        store.flush()
    assert all(result.duplicate for result in apply(store, repeated))


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(5))
def test_results_and_digest_are_those_of_the_store_in_memory(store, monkeypatch, seed):
    monkeypatch.setattr(key_window, "KEYS_MIN", 100)
    draw = random.Random(seed)
    sent = [b"no command"]

    def command(model):
        if draw.random() < 0.05:
            return draw.choice(sent[-200:])
        key = draw.choice([*KEYS[:30], b"long" * 200])
        _, revision = model.get(key) or (b"", 0)
        guards = draw.choice([None, ABSENT, Condition(revision)]), draw.choice([None, b"%d" % draw.randrange(2000)])
        value = draw.choice([None, b"", b"small", b"large" * 1000])
        sent.append(encode_delete(key, *guards) if value is None else encode_put(key, value, *guards))
        return sent[-1]

    with closing(MemoryStore()) as model:
        for _ in range(20):
            batch = [command(model) for _ in range(draw.choice([1, 10, 20, 80]))]
            assert apply(store, batch) == apply(model, batch)
            if draw.random() < 0.4:
                store.flush()
        assert digest(store) == digest(model)


@pytest.mark.parametrize(("damaged", "idempotency_key"), [(b"key001value", None), (b"create-key001", b"create-")])
def test_damage_stops_the_batch_at_the_entry_that_reads_it(store, tmp_path, damaged, idempotency_key):
    apply(store, CREATIONS[:5])
    store.close()
    path = tmp_path / "sm" / "state-1.db"
    path.write_bytes(path.read_bytes().replace(damaged, damaged.upper()))
    readers = [encode_put(key, b"value", ABSENT, idempotency_key and idempotency_key + key) for key in KEYS[:5]]
    with closing(DiskStore(tmp_path / "sm")) as reopened:
        with pytest.raises(Damaged):
            apply(reopened, [encode_delete(b"other"), *readers])
        assert reopened.last_applied.index == 6


def test_a_snapshot_may_bring_the_keys_that_an_interrupted_batch_found_unused(store, monkeypatch):
    def damaged(_key):
        raise Damaged("a page is altered", path="state-1.db")

    with monkeypatch.context() as patch:
        patch.setattr(store, "_find", damaged)
        with pytest.raises(Damaged):
            apply(store, CREATIONS)
    with closing(MemoryStore()) as leader:
        apply(leader, CREATIONS)
        store.restore(leader.snapshot(), leader.last_applied)
    assert apply(store, CREATIONS[:1])[0].duplicate


def test_after_a_wait_for_the_disk_the_next_entries_are_applied_in_a_thread(store, monkeypatch):
    monkeypatch.setattr(disk_store, "SLOW_READ_S", -1)
    monkeypatch.setattr(disk_store, "blocks_read", lambda: 1)
    apply(store, CREATIONS)
    assert store.may_take_long()
