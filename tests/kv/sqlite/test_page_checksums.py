"""No altered byte of the database or of its write-ahead log gives a wrong answer."""

from __future__ import annotations

import os
import random
import shutil
from contextlib import closing, suppress
from queue import Queue

import apsw
import apsw.bestpractice
import pytest

from raft_engine.errors import Damaged, StorageFailed
from raft_engine.kv.commands import Delete, Put
from raft_engine.kv.disk import layer_writer
from raft_engine.kv.disk.disk_store import DiskStore
from raft_engine.kv.disk.file_transfer import check_database
from raft_engine.kv.disk.inspection import describe_state_machine
from raft_engine.kv.sqlite import connections, tables
from raft_engine.kv.sqlite.tables import Window
from tests.kv.database_files import PAGE_BYTES, alter, flip, without_checksums
from tests.kv.entries import Log, digest
from tests.polling import wait_until

KEYS = [b"key%04d" % number for number in range(300)]


@pytest.fixture(autouse=True)
def kind() -> None:
    """Only the disk here."""


@pytest.fixture
def log(tmp_path):
    with closing(DiskStore(tmp_path / "sm", write_after_s=0.001)) as store:
        yield Log(store)


def fill(log, value=b"v"):
    log.operate(*[Put(key, value * 40) for key in KEYS], idempotency_key=b"fill" + value)
    log.store.flush()


def holding(store):
    """Return a view that keeps later commits in the write-ahead log."""
    view = store.present_view()
    assert view.key_count >= 0
    return view


def wrong_answers(store, expected):
    """Return the reads that neither fail nor give what is expected."""
    reads = [(key, store._writer.now.database.get, (key,), expected[key]) for key in KEYS]
    reads += [
        ("keys", store.scan_keys, (b"", b"", 1000), (KEYS, None)),
        ("count", store.count_with_prefix, (b"",), len(KEYS)),
    ]
    wrong = []
    for name, read, arguments, right in reads:
        with suppress(Damaged):
            wrong += [name] * (read(*arguments) != right)
    return wrong


def flips_of_the_file(tmp_path):
    """Yield the wrong answers after each of many flips, and whether the check of a received file finds it."""
    path = tmp_path / "sm" / "state-1.db"
    with closing(DiskStore(path.parent)) as store:
        fill(Log(store))
        expected = {key: store.get(key) for key in KEYS}
    whole, draw = path.read_bytes(), random.Random(1)
    for offset in [16, 18, 20, 28, *draw.sample(range(len(whole)), 60)]:
        shutil.rmtree(path.parent)
        path.parent.mkdir()
        path.write_bytes(whole)
        flip(path, offset, 1 << draw.randrange(8))
        wrong, is_found = [], True
        with suppress(Damaged, StorageFailed):
            is_found = not check_database(path, store.last_applied, lambda _: None)
        with suppress(Damaged, StorageFailed), closing(DiskStore(path.parent)) as damaged:
            wrong = wrong_answers(damaged, expected)
        yield wrong, is_found


@pytest.mark.slow
def test_every_flipped_bit_of_the_file_is_found_and_none_gives_a_wrong_answer(tmp_path):
    assert [each for each in flips_of_the_file(tmp_path) if each != ([], True)] == []


@pytest.mark.slow
@pytest.mark.parametrize("is_running", [True, False])
def test_a_file_that_is_cut_within_a_page_gives_no_wrong_answer_and_is_not_written(tmp_path, is_running):
    """SQLite pads a short read with zeros, and the checksum VFS does not verify it."""
    path = tmp_path / "sm" / "state-1.db"
    with closing(DiskStore(path.parent)) as store:
        fill(Log(store))
        expected = {key: store.get(key) for key in KEYS}
    whole = path.read_bytes()
    for page in range(1, len(whole) // PAGE_BYTES):
        shutil.rmtree(path.parent)
        path.parent.mkdir()
        size = page * PAGE_BYTES + 1500
        path.write_bytes(whole if is_running else whole[:size])
        with suppress(Damaged), closing(DiskStore(path.parent)) as damaged:
            os.truncate(path, size)
            assert wrong_answers(damaged, expected) == []
            with pytest.raises(Damaged):
                damaged._writer.now.database.write({b"key": (b"v", 9)}, [], damaged.last_applied, Window(0, 1))


@pytest.mark.slow
def test_without_checksums_a_flipped_bit_hides_a_key(tmp_path):
    with without_checksums():
        assert any(wrong for wrong, _ in flips_of_the_file(tmp_path))


def test_a_header_that_turns_the_verification_off_is_damage(log, tmp_path):
    fill(log)
    log.store.close()
    flip(tmp_path / "sm" / "state-1.db", 20, 8)
    with pytest.raises(Damaged, match="flag for page checksums"):
        DiskStore(tmp_path / "sm")


def test_a_page_in_the_place_of_another_is_found(log, tmp_path):
    log.operate(*[Put(b"%04d" % number + bytes(400), b"") for number in range(100)])
    log.store.close()
    path = tmp_path / "sm" / "state-1.db"
    data = path.read_bytes()
    leaves = [at for at in range(0, len(data), PAGE_BYTES) if data[at] == 10 and data[at + 4]]
    one, other = next((a, b) for a in leaves for b in leaves if a < b and data[a + 3 : a + 5] == data[b + 3 : b + 5])
    alter(path, other, data[one : one + PAGE_BYTES])
    with pytest.raises(Damaged, match="not in order"):
        check_database(path, log.store.last_applied, print)


def test_a_page_of_zeros_does_not_hide_a_long_key(log, tmp_path):
    key, path = b"k" * 1020 + b"tail", tmp_path / "sm" / "state-1.db"
    log.put(key)
    log.store.close()
    data = path.read_bytes()
    [page] = [at for at in range(0, len(data), PAGE_BYTES) if data[at] == 0 and b"tail" in data[at : at + PAGE_BYTES]]
    alter(path, page, bytes(PAGE_BYTES))
    with closing(DiskStore(path.parent)) as store, pytest.raises(Damaged):
        store.get(key)


@pytest.mark.slow
def test_no_flipped_bit_of_a_held_frame_gives_a_wrong_answer(log, tmp_path):
    wal, draw, noticed = tmp_path / "sm" / "state-1.db-wal", random.Random(2), 0
    with closing(holding(log.store)):
        fill(log)
        expected = {key: log.store.get(key) for key in KEYS}
        for offset in draw.sample(range(wal.stat().st_size), 30):
            flip(wal, offset)
            for reader in (log.store._writer.now.database._reader, log.store._writer.now.database.list_reader):
                reader.connection().release_memory()
            count = log.store.known_damage.count
            assert wrong_answers(log.store, expected) == []
            noticed += log.store.known_damage.count > count
            flip(wal, offset)
    assert noticed


def test_the_pages_of_the_file_are_verified_beside_held_frames(log, tmp_path):
    fill(log)
    path = tmp_path / "sm" / "state-1.db"
    with closing(holding(log.store)):
        log.put(b"other")
        log.store.flush()
        flip(path, path.read_bytes().index(KEYS[100] + b"v"))
        with pytest.raises(Damaged, match="checksum"):
            log.store.get(KEYS[100])


@pytest.mark.parametrize("then", ["write", "point", "backup", "close"])
def test_an_altered_frame_never_reaches_the_file_or_a_backup(log, tmp_path, then):
    wal = tmp_path / "sm" / "state-1.db-wal"
    with closing(holding(log.store)):
        fill(log)
        log.store.make_durable()
        flip(wal, 32 + 24 + 2000)
        if then == "backup":
            with pytest.raises(Damaged):
                list(log.store.snapshot())
    if then in {"write", "point"}:
        with pytest.raises(Damaged, match="is altered"):
            fill(log, b"w") if then == "write" else log.store.make_durable()
    log.store.close()
    with closing(DiskStore(tmp_path / "sm")) as store:
        assert (store.applied().index, store.scan_keys(b"", b"", 1)[0]) == (0, [])


def test_old_frames_over_a_newer_file_refuse_every_start(log, tmp_path):
    fill(log)
    with closing(holding(log.store)):
        log.put(KEYS[0], b"a" * 40)
        log.store.flush()
        first_commit = log.store._writer.now.database.wal.held_back.size
        log.put(KEYS[-1], b"b" * 40)
        log.store.flush()
        frames = (tmp_path / "sm" / "state-1.db-wal").read_bytes()
    log.store.close()
    (wal := tmp_path / "sm" / "state-1.db-wal").write_bytes(frames)
    flip(wal, first_commit + 100)
    for _ in range(2):
        with pytest.raises(Damaged, match="lost commits"):
            DiskStore(tmp_path / "sm")


@pytest.mark.slow
def test_a_large_database_is_built_with_checksums_and_shrinks(log, tmp_path):
    log.operate(*[Put(key, bytes(20_000)) for key in KEYS])
    with closing(DiskStore(tmp_path / "built", write_after_s=0.001)) as built:
        built.restore(log.store.snapshot(), log.store.last_applied)
        assert digest(built) == digest(log.store)
        assert built.file_bytes > 6_000_000
        Log(built).operate(*map(Delete, KEYS))
        wait_until(lambda: built.make_durable() < 50_000, "the file shrinks")


def crashed_copy(store, target):
    """Copy the files of an open store, as a crash would leave them, with commits in the write-ahead log."""
    with closing(holding(store)):
        fill(Log(store), b"w")
        return shutil.copytree(store._directory, target)


@pytest.mark.slow
@pytest.mark.parametrize("is_rebuilt", [False, True])
def test_the_write_ahead_log_of_another_node_is_refused(tmp_path, is_rebuilt):
    for name in ("ours", "theirs"):
        if is_rebuilt and name == "theirs":  # a rejoin copies the leader's file
            shutil.copytree(tmp_path / "ours", tmp_path / name)
        with closing(DiskStore(tmp_path / name, write_after_s=0.001)) as store:
            fill(Log(store))
            crashed_copy(store, tmp_path / f"{name}-crashed")
    ours = tmp_path / "ours-crashed"
    with closing(DiskStore(shutil.copytree(ours, tmp_path / "intact"))) as store:
        assert store.get(KEYS[0])[0] == b"w" * 40
    shutil.copy(tmp_path / "theirs-crashed/state-1.db-wal", ours)
    (ours / "state-1.db-shm").unlink()
    assert [problem["path"] for problem in describe_state_machine(ours)[1]] == [f"{ours}/state-1.db-wal"]
    with pytest.raises(Damaged, match="another database"):
        DiskStore(ours)


def test_the_first_commit_after_a_start_survives_a_crash_in_the_write_ahead_log(tmp_path):
    with closing(DiskStore(tmp_path / "sm")) as store:
        fill(Log(store))
    with closing(DiskStore(tmp_path / "sm", write_after_s=0.001)) as store:
        crashed = crashed_copy(store, tmp_path / "crashed")
    assert describe_state_machine(crashed)[1] == []
    with closing(DiskStore(crashed)) as store:
        assert store.get(KEYS[0])[0] == b"w" * 40


def test_the_database_of_another_cluster_is_refused(tmp_path):
    cluster_id = ""
    with closing(DiskStore(tmp_path / "sm", cluster_id=lambda: cluster_id)) as store:
        cluster_id = "a" * 32
        Log(store).put(b"key")
    DiskStore(tmp_path / "sm", cluster_id=lambda: cluster_id).close()
    with pytest.raises(Damaged, match=r"aaaaaaaa.*bbbbbbbb"):
        DiskStore(tmp_path / "sm", cluster_id=lambda: "b" * 32)
    with pytest.raises(Damaged, match="cluster aaaaaaaa"):
        check_database(tmp_path / "sm" / "state-1.db", store.last_applied, print, "b" * 32)


def test_without_the_vfs_a_checked_file_is_refused_and_a_new_one_is_reported(log, tmp_path):
    fill(log)
    log.store.close()
    with without_checksums():
        with pytest.raises(StorageFailed, match="--only-binary apsw"):
            DiskStore(tmp_path / "sm")
        with closing(DiskStore(tmp_path / "new", converts=True)) as store:
            assert ([alarm.code for alarm in store.alarms(1)], store.verifies_absence) == (["state_unchecked"], False)
    assert describe_state_machine(tmp_path / "sm")[1] == []


def test_the_store_and_an_application_that_uses_apsw_leave_each_other_alone(tmp_path, monkeypatch):
    monkeypatch.setattr(apsw, "connection_hooks", [apsw.bestpractice.connection_wal, apsw.bestpractice.connection_optimize])
    with closing(DiskStore(tmp_path / "sm")) as store:
        fill(Log(store))
        expected = digest(store)
        store.restore(store.snapshot(), store.last_applied)
    DiskStore(tmp_path / "sm").close()
    assert check_database(tmp_path / "sm" / "state-2.db", store.last_applied, print) == expected
    assert (store._writer.now.database.meta.format, apsw.vfs_names()[0]) == (tables.FORMAT, "unix")
    assert connections.base_vfs() != "unix"


@pytest.mark.parametrize("name", ["state-1.db", "state-1.db-wal"])
def test_no_point_is_taken_of_a_deleted_file(log, tmp_path, name):
    fill(log)
    (tmp_path / "sm" / name).unlink()
    with pytest.raises(Damaged, match=f"{name} was deleted"):
        log.store.make_durable()
    assert not (tmp_path / "sm" / name).exists()


def test_a_snapshot_repairs_a_store_that_can_no_longer_be_written(log, tmp_path):
    fill(log)
    chunks, last = list(log.store.snapshot()), log.store.last_applied
    (tmp_path / "sm" / "state-1.db").unlink()
    with pytest.raises(Damaged):
        fill(log, b"w")
    log.store.restore(chunks, last)
    fill(log, b"x")
    assert (log.store.damage, log.store.applied().index, log.store.get(KEYS[0])) == ("", 2, (b"x" * 40, 2))


def test_a_moved_data_directory_is_left_to_the_watch_of_the_node(tmp_path):
    (tmp_path / "data").mkdir()
    with closing(DiskStore(tmp_path / "data" / "sm")) as store:
        (tmp_path / "data").rename(tmp_path / "moved")
        fill(Log(store))
        assert not store.damage


def test_an_idle_store_notices_that_its_file_is_gone(tmp_path, monkeypatch):
    monkeypatch.setattr(layer_writer, "IDLE_S", 0.01)
    with closing(DiskStore(tmp_path / "sm")) as store:
        store.watch_failure((failures := Queue()).put)
        (tmp_path / "sm" / "state-1.db").rename(tmp_path / "moved")
        assert "was deleted" in str(failures.get(timeout=60))


def test_a_directory_whose_name_is_not_utf_8_is_read_while_frames_are_held(tmp_path):
    with closing(DiskStore(tmp_path / os.fsdecode(b"n\xf6?#%41"), write_after_s=0.001)) as store:
        with closing(holding(store)):
            fill(Log(store))
            assert store.scan_keys(b"", b"", len(KEYS))[0] == KEYS
        assert digest(store)
        assert store.known_damage.reason == ""
