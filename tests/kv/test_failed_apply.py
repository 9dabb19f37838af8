"""The stored state is exactly the state at the stored log id, wherever `apply` is interrupted."""

from __future__ import annotations

from contextlib import closing
from unittest.mock import patch

import pytest

from raft_engine.errors import Damaged, RaftError, StorageFailed
from raft_engine.kv.commands import Check, Put, encode_delete, encode_operations, encode_put
from raft_engine.kv.digests import MARK_DATA
from raft_engine.kv.disk.disk_store import DiskStore
from raft_engine.kv.memory_store import MemoryStore
from raft_engine.kv.sqlite.database import Database
from raft_engine.types.entry import EntryKind
from tests.kv.entries import contents, entry

FAULTS = {
    "read error": (Database, "recall", StorageFailed("a read failed")),
    "damage": (Database, "recall", Damaged("a page is altered", path="state-1.db")),
    "no memory within an entry": (DiskStore, "_remember", MemoryError()),
    "interrupt within an entry": (DiskStore, "_remember", KeyboardInterrupt()),
}


@pytest.fixture(autouse=True)
def kind() -> None:
    """Only the disk here."""


def log(blank=b""):
    """Entry 2 is refused, but would succeed if it ran again after entry 4."""
    return [
        entry(1, encode_put(b"seat", b"taken")),
        entry(2, encode_operations([Check(b"seat", None), Put(b"ticket", b"sold twice")])),
        entry(3, blank, EntryKind.BLANK),
        entry(4, encode_delete(b"seat")),
        entry(5, encode_put(b"receipt", b"sent", idempotency_key=b"once")),
    ]


def state_after(entries):
    with closing(MemoryStore()) as store:
        store.apply(entries)
        return contents(store)


def interrupt(store, entries, fault):
    owner, method, error = FAULTS[fault]
    store.apply(entries[:1])
    with patch.object(owner, method, side_effect=error), pytest.raises(type(error)):
        store.apply(entries[1:])


@pytest.mark.parametrize("blank", [b"", MARK_DATA])
@pytest.mark.parametrize("fault", FAULTS)
def test_a_restart_after_a_failed_batch_reaches_the_state_of_a_healthy_store(tmp_path, fault, blank):
    entries = log(blank)
    with closing(DiskStore(tmp_path / "sm")) as store:
        interrupt(store, entries, fault)
    with closing(DiskStore(tmp_path / "sm")) as store:
        stored = store.applied().index
        assert contents(store) == state_after(entries[:stored])
        store.apply(entries[stored:])
        assert contents(store) == state_after(entries)


def test_no_snapshot_has_a_part_of_an_entry(tmp_path):
    with closing(DiskStore(tmp_path / "sm")) as store:
        interrupt(store, log(), "no memory within an entry")
        with pytest.raises(RaftError, match="MemoryError"):
            list(store.snapshot())


def test_the_entries_before_damage_can_be_saved(tmp_path):
    with closing(DiskStore(tmp_path / "sm")) as store:
        interrupt(store, log(), "damage")
        with closing(store.intact_view()[0]) as view:
            assert view.last_applied.index == 4
