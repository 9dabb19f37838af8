"""Commands with many conditions, which the store on disk checks together."""

from __future__ import annotations

import pytest

from raft_engine.errors import Damaged
from raft_engine.kv.commands import Applied, Check, Condition, ConditionFailed, Delete, Put
from raft_engine.kv.disk import disk_store, layer_writer
from raft_engine.kv.disk.disk_store import DiskStore
from tests.kv.entries import Log, contents

KEYS = [b"key%04d" % number for number in range(700)]
DELETIONS = [Delete(key, Condition(revision=1)) for key in KEYS]


@pytest.fixture
def kind(monkeypatch) -> None:
    """Only the disk here. No idle commit writes a layer before it is due."""
    monkeypatch.setattr(layer_writer, "IDLE_S", 3600)


@pytest.fixture
def log(tmp_path):
    log = Log(DiskStore(tmp_path / "sm", write_after_s=3600))
    log.operate(*(Put(key, b"value" * 20) for key in KEYS))
    log.store.flush()
    yield log
    log.store.close()


def test_conditions_that_hold_need_no_single_reads(log, monkeypatch):
    monkeypatch.setattr(log.store, "get", None)
    assert isinstance(log.operate(*DELETIONS), Applied)
    assert contents(log.store) == {}


@pytest.mark.parametrize("is_written", [False, True])
@pytest.mark.parametrize("key", [KEYS[0], KEYS[511], KEYS[512], KEYS[-1]])
@pytest.mark.parametrize(("change", "revision"), [(Log.put, 2), (Log.delete, None)])
def test_one_changed_key_fails_the_command(log, key, change, revision, is_written):
    change(log, key)
    if is_written:
        log.store.flush()
    assert log.operate(*DELETIONS) == ConditionFailed(key, revision)


@pytest.mark.parametrize("check", [Check(KEYS[3], None), Check(KEYS[3], 0), Check(KEYS[3], 2)])
def test_each_of_two_conditions_on_a_key_counts(log, check):
    assert log.operate(*DELETIONS, check) == ConditionFailed(KEYS[3], 1)


def test_a_damaged_page_confirms_nothing(log, tmp_path):
    path = tmp_path / "sm" / "state-1.db"
    log.store.close()
    path.write_bytes(path.read_bytes().replace(b"key0600value", b"key0600walue"))
    log.store = DiskStore(tmp_path / "sm")
    with pytest.raises(Damaged, match="checksum"):
        log.operate(*DELETIONS)


def test_after_a_wait_for_the_disk_the_next_entries_are_applied_in_a_thread(log, monkeypatch):
    monkeypatch.setattr(disk_store, "blocks_read", iter(range(10)).__next__)
    log.operate(*DELETIONS)
    assert log.store.may_take_long()


@pytest.mark.parametrize(("are_active", "is_nearly_full"), [(False, False), (True, False), (False, True)])
def test_bulk_work_waits_for_the_database_only_if_writers_need_the_room(log, monkeypatch, are_active, is_nearly_full):
    log.operate(*DELETIONS)
    if is_nearly_full:
        monkeypatch.setattr(layer_writer, "SLOWING_BYTES", -layer_writer.LAYER_BYTES)
    log.store.yield_to_writers(3600, are_active=are_active)
    assert log.store.applied().index == (2 if are_active or is_nearly_full else 1)
