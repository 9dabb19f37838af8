"""A deletion needs little space, the file shrinks in steps, and damage to its free pages changes no answer."""

from __future__ import annotations

import random
import shutil
from contextlib import closing, suppress
from pathlib import Path

import pytest

from raft_engine.errors import Damaged
from raft_engine.kv.commands import Delete, Put, encode_operations
from raft_engine.kv.disk import layer_writer, state_files
from raft_engine.kv.disk.disk_store import DiskStore
from raft_engine.kv.disk.file_transfer import check_database
from raft_engine.kv.prefix_deletion import next_deletion
from raft_engine.kv.sqlite.database import VACUUM_PAGES, Database
from raft_engine.kv.sqlite.tables import Window
from raft_engine.types.log_id import LogId
from tests.acceptance.mounts import leaving_free, small_disk
from tests.kv.database_files import PAGE_BYTES, alter, execute, flip, free_pages
from tests.kv.entries import Log, entry
from tests.polling import wait_until

APPLIED = LogId(1, 1, 1)
MIB = 1024 * 1024
KEPT = {b"kept%02d" % number: (bytes([number]) * 900, 1) for number in range(20)}


@pytest.fixture(autouse=True)
def kind(monkeypatch) -> None:
    """Only the disk here."""
    monkeypatch.setattr(layer_writer, "IDLE_S", 0.01)


def write(database, changes, vacuum_pages=VACUUM_PAGES):
    database.write(changes, [], APPLIED, Window(), vacuum_pages)


def with_free_pages(directory, count):
    """Return the path of a closed database, in which about `count` free pages precede the rows of `KEPT`."""
    with closing(Database(directory / "state-1.db")) as database:
        write(database, {b"gone": (b"g" * count * PAGE_BYTES, 1)} | KEPT)
        write(database, {b"gone": None}, vacuum_pages=0)
    return database.path


def test_a_commit_removes_a_bounded_number_of_free_pages(tmp_path):
    with closing(Database(with_free_pages(tmp_path, 600))) as database:
        size = database.file_size()
        write(database, {})
        assert size - database.file_size() == VACUUM_PAGES * PAGE_BYTES


def test_no_page_is_moved_while_frames_are_held(tmp_path):
    with closing(Database(with_free_pages(tmp_path, 600))) as database, closing(database.pinned()):
        write(database, {})
        before = database.free_pages
        write(database, {})
        assert database.free_pages == before > 0


def test_lists_do_not_let_the_write_ahead_log_grow_on_a_nearly_full_disk(tmp_path, monkeypatch):
    checkpoint, commit = Database._checkpoint, Database.write
    sizes = []

    def checkpoint_beside_a_list(database, mode):
        with database.list_reader.transaction() as connection:
            connection.execute("SELECT count(*) FROM sqlite_schema").fetchall()
            return checkpoint(database, mode)

    def commit_beside_a_list(database, *arguments):
        sizes.append(database.wal.size())
        with monkeypatch.context() as patch:
            patch.setattr(Database, "_checkpoint", checkpoint_beside_a_list)
            commit(database, *arguments)

    monkeypatch.setattr(layer_writer, "IDLE_S", 3600)
    monkeypatch.setattr(state_files.StateFiles, "free_bytes", lambda _: MIB)
    with closing(DiskStore(tmp_path)) as store:
        monkeypatch.setattr(Database, "write", commit_beside_a_list)
        for key in (b"a", b"b", b"c"):
            Log(store).operate(Put(key, b"value"))
            store.flush()
    assert {*sizes[1:]} == {0}


def test_a_batch_of_puts_is_committed_in_parts_on_a_nearly_full_disk(tmp_path, monkeypatch):
    commit = Database.write
    counts = []

    def count_and_commit(database, changes, *arguments):
        counts.append(len(changes))
        commit(database, changes, *arguments)

    monkeypatch.setattr(state_files.StateFiles, "free_bytes", lambda _: MIB)
    with closing(DiskStore(tmp_path)) as store:
        monkeypatch.setattr(Database, "write", count_and_commit)
        results = store.apply([entry(index, encode_operations([Put(b"%d" % index, b"")])) for index in range(1, 151)])
    assert [result.revision for result in results] == [*range(1, 151)]
    assert sum(counts) == 150
    assert max(counts) <= 2 * store.changes_max


def test_an_idle_store_goes_on_shrinking_after_a_restart(tmp_path):
    with_free_pages(tmp_path, 600)
    with closing(DiskStore(tmp_path)) as store:
        wait_until(lambda: store.file_bytes < 20 * PAGE_BYTES, "the file shrinks")
        assert {key: store.get(key) for key in KEPT} == KEPT


def test_a_writer_without_the_bound_removes_all_free_pages(tmp_path):
    """Release 0.4.0 is such a writer, and has no other way to shrink the file."""
    path = with_free_pages(tmp_path, 20)
    digest = check_database(path, APPLIED, print)
    execute(path, "PRAGMA user_version = 1")
    assert (free_pages(path.read_bytes()), check_database(path, APPLIED, print)) == ([], digest)


@pytest.mark.slow
@pytest.mark.parametrize("added", [{}, {b"new": (b"n" * 40_000, 1)}], ids=["vacuum", "reuse"])
@pytest.mark.parametrize("spoil", [flip, lambda path, at: alter(path, at, bytes(PAGE_BYTES))], ids=["flip", "zeros"])
def test_damage_to_a_free_page_is_found_or_has_no_effect(tmp_path, spoil, added):
    original = with_free_pages(tmp_path, 4)
    trunk, *leaves = free_pages(original.read_bytes())
    pointer_map, harmless = PAGE_BYTES, []
    for at in (pointer_map, trunk, *leaves):
        spoil(path := shutil.copy(original, tmp_path / f"{at}.db"), at)
        with suppress(Damaged):
            check_database(path, APPLIED, print)
            harmless.append(at)
        with suppress(*[Damaged] * (at not in harmless)), closing(Database(path)) as database:
            write(database, added)
            assert {key: database.get(key) for key in KEPT | added} == KEPT | added
    assert harmless == leaves != []


@pytest.mark.full
@pytest.mark.parametrize("is_replayed", [False, True])
@pytest.mark.parametrize("value_bytes", [700, 3000, 50_000])
def test_half_of_the_keys_are_deleted_on_a_nearly_full_disk(tmp_path, value_bytes, is_replayed):
    keys = [b"%d/%05d" % (number % 2, number) for number in range(6 * MIB // value_bytes)]
    random.Random(1).shuffle(keys)
    with small_disk(tmp_path / "disk", "32m") as disk:
        with closing(DiskStore(disk / "sm")) as store:
            for start in range(0, len(keys), 20):
                Log(store).operate(*[Put(key, bytes(value_bytes)) for key in keys[start : start + 20]])
                store.flush()  # the rows of one prefix are spread over the file
            size, last = store.file_bytes, store.last_applied.index
        with leaving_free(disk, MIB), closing(DiskStore(disk / "sm")) as store:
            if is_replayed:
                gone = [encode_operations([Delete(key)]) for key in keys if key.startswith(b"0/")]
                store.apply([entry(index, data) for index, data in enumerate(gone, last + 1)])
            while (part := next_deletion(store, b"0/", b"", last, 4096)).data:
                Log(store).append(part.data)
            store.flush()
            assert store.key_count == len(keys) // 2
            wait_until(lambda: store.file_bytes < 0.8 * size, "the file shrinks")


@pytest.mark.skipif(not Path("/proc/self/fd").is_dir(), reason="the open files are read from /proc")
def test_a_large_statement_opens_no_temporary_file(tmp_path):
    def open_files():
        return {str(link.resolve()) for link in Path("/proc/self/fd").iterdir()}

    seen = set()
    with closing(Database(tmp_path / "state-1.db")) as database:
        database._writer.set_commit_hook(lambda: bool(seen.update(open_files())))
        for value in (b"a", b"b"):
            write(database, {b"%d" % number: (value * 3000, 1) for number in range(100)})
    assert str(database.path.resolve()) in seen
    assert [name for name in seen if "etilqs" in name] == []  # the prefix of SQLite's temporary files
