"""Damage is recorded in one place, whichever read finds it."""

from __future__ import annotations

from contextlib import closing

import pytest

from raft_engine.errors import Damaged
from raft_engine.kv.commands import Condition, Delete, Put
from raft_engine.kv.disk.disk_store import DiskStore
from raft_engine.kv.disk.file_transfer import check_database
from raft_engine.kv.disk.inspection import describe_state_machine
from raft_engine.kv.known_damage import KnownDamage
from tests.kv.database_files import alter, execute, without_checksums
from tests.kv.entries import Log, digest


@pytest.fixture(autouse=True)
def kind() -> None:
    """Only the disk here."""


@pytest.fixture
def path(tmp_path):
    """A database of format 1 with 400 keys and free pages."""
    with without_checksums(), closing(DiskStore(tmp_path / "sm")) as store:
        log = Log(store)
        log.operate(*[Put(b"key%04d" % number, b"v" * 100) for number in range(500)], idempotency_key=b"fill")
        store.flush()
        log.operate(*[Delete(b"key%04d" % number) for number in range(400, 500)])
    return tmp_path / "sm" / "state-1.db"


READS = {
    "get": lambda log: log.store.get(b"key0321"),
    "list": lambda log: log.store.scan(b"", b"", 1000),
    "list with expiry": lambda log: log.store.scan_with_expiry(b"", b"", 1000),
    "snapshot": lambda log: list(log.store.snapshot()),
    "digest": lambda log: digest(log.store),
    "condition": lambda log: log.put(b"key0321", condition=Condition(absent=True)),
}


@pytest.mark.parametrize("read", READS)
def test_every_read_records_damage_and_releases_its_view(path, read):
    execute(path, "UPDATE items SET value = x'00' WHERE key = CAST('key0321' AS BLOB)")
    log = Log(DiskStore(path.parent, write_after_s=0.001))
    with closing(log.store) as store:
        with pytest.raises(Damaged) as kept:
            READS[read](log)
        assert "key0321" in store.damage
        log.put(b"other")
        store.make_durable()
        assert (store.view_count, path.with_name("state-1.db-wal").stat().st_size) == (0, 0), kept


def test_a_free_page_that_is_in_use_is_found_by_every_check(path):
    trunk = int.from_bytes(path.read_bytes()[32:36])
    alter(path, (trunk - 1) * 4096 + 8, (2).to_bytes(4))
    assert "structure" in describe_state_machine(path.parent)[1][0]["message"]
    with closing(DiskStore(path.parent)) as store:
        with pytest.raises(Damaged, match="structure"):
            digest(store)
        assert "structure" in store.damage
    with pytest.raises(Damaged, match="structure"):
        check_database(path, store.last_applied, print)


def test_a_check_does_not_clear_what_was_found_meanwhile():
    damage, seen = KnownDamage(), []
    damage.watch(lambda: seen.append(damage.reason))
    damage.record("first")
    begun = damage.count
    damage.record("second")
    damage.clear(begun)
    assert seen == ["first"]
    damage.clear(damage.count)
    assert seen == ["first", ""]
