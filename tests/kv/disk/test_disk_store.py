"""The store on disk: what survives, what a crash leaves, and what is reported when the disk or the
file is bad.
"""

from __future__ import annotations

import contextlib
import itertools
import os
import shutil
import signal
import subprocess
import sys
import threading
import weakref
from collections.abc import Callable, Sequence
from pathlib import Path
from queue import Queue
from types import SimpleNamespace

import apsw
import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from raft_engine.common.system.durable import WRITE_BEHIND_BYTES
from raft_engine.errors import Damaged, NewerFormat, Stopped, StorageFailed
from raft_engine.kv import key_window
from raft_engine.kv.commands import Applied, encode_put
from raft_engine.kv.disk import disk_store, layer_writer, listing
from raft_engine.kv.disk.disk_store import DiskStore
from raft_engine.kv.memory_store import MemoryStore
from raft_engine.kv.sqlite import database
from raft_engine.kv.sqlite.connections import raise_translated
from raft_engine.kv.sqlite.tables import Window
from raft_engine.storage.files import NO_SPACE_ADVICE, Files
from raft_engine.store_access.store_reads import prefetch
from raft_engine.types.log_id import BEFORE_LOG
from tests.kv.database_files import execute
from tests.kv.entries import LEADER, STORES, TERM, Log, contents, digest, entry, new_store, nth


@pytest.fixture(autouse=True)
def kind(tmp_path, monkeypatch):
    """Only the disk here. No idle commit writes a layer before it is due."""
    monkeypatch.setattr(layer_writer, "IDLE_S", 3600)
    STORES.kind, STORES.directory = "disk", tmp_path
    yield
    STORES.close()


@pytest.fixture
def open_store(tmp_path):
    """Open (again) the store in one directory; every store is closed at the end."""
    opened: list[DiskStore] = []

    def opener(directory: Path = tmp_path / "sm", **settings) -> DiskStore:
        opened.append(DiskStore(directory, **{"write_after_s": 0.001, **settings}))
        return opened[-1]

    yield opener
    for store in opened:
        store.close()


def state_after(index: int) -> MemoryStore:
    store = MemoryStore()
    store.apply([nth(each) for each in range(1, index + 1)])
    return store


def filled(store: DiskStore, upto: int, batch: int = 3) -> DiskStore:
    for start in range(store.last_applied.index + 1, upto + 1, batch):
        store.apply([nth(index) for index in range(start, min(start + batch, upto + 1))])
        store.flush()
    return store


# --- what survives --------------------------------------------------------------------------------


def test_a_new_store_has_applied_nothing(open_store):
    assert open_store().applied() == BEFORE_LOG


def test_everything_is_there_again_after_closing(open_store):
    before = open_store()
    before.apply([nth(index) for index in range(1, 101)])
    before.close()
    after = open_store()
    assert nth(100).log_id == after.applied() == after.last_applied
    expected = state_after(100)
    assert contents(expected) == contents(after)
    assert digest(expected) == digest(after)
    assert (expected.key_count, expected.data_bytes) == (after.key_count, after.data_bytes)
    assert expected.remembered_count == after.remembered_count


@pytest.mark.slow
def test_only_what_waits_counts_towards_a_full_layer(open_store):
    """Values that were replaced before they were written are gone: they need no room, and nothing
    is written for them.
    """
    store = open_store(write_after_s=3600)
    value = bytes(64 * 1024)
    often = (
        layer_writer.WAITING_BYTES_MAX // len(value) + 2
    )  # were they counted, the last one would wait until some are written
    store.apply([entry(index, encode_put(b"same", value)) for index in range(1, often)])
    for index in range(often, 2 * often):
        store.apply([entry(index, encode_put(b"same", value))])
    assert BEFORE_LOG == store.applied()
    for index in range(2 * often, 3 * often):
        store.apply([entry(index, encode_put(b"key%d" % index, value))])
    assert store.applied().index >= 2 * often


def test_a_repeated_command_is_recognised_after_a_restart(open_store):
    before = Log(open_store())
    before.put(b"k", b"v", None, b"once")
    before.store.close()
    after = Log(open_store())
    assert Applied(TERM, LEADER, 1, duplicate=True) == after.put(b"k", b"v", None, b"once")


def test_what_was_forgotten_stays_forgotten_on_the_disk(open_store, monkeypatch):
    monkeypatch.setattr(key_window, "KEYS_MIN", 3)
    log = Log(open_store())
    for number in range(5):
        log.put(b"k", b"v", None, b"once%d" % number)
        log.store.flush()
    again = log.put(b"k", b"v", None, b"once0")
    assert Applied(TERM, LEADER, 6) == again
    log.store.close()
    after = Log(open_store())
    assert after.store.remembered_count == 3
    assert Applied(TERM, LEADER, 4, duplicate=True) == after.put(b"k", b"v", None, b"once3")


def test_its_files_are_private(open_store, tmp_path):
    filled(open_store(), 10)
    assert {"state-1.db", "state-1.db-wal", "state-1.db-shm"} == {path.name for path in (tmp_path / "sm").iterdir()}
    assert {0o600} == {path.stat().st_mode & 0o777 for path in (tmp_path / "sm").iterdir()}


@pytest.mark.slow
@settings(max_examples=25)
@given(st.lists(st.integers(1, 9), min_size=1, max_size=12))
def test_memory_and_disk_have_the_same_state_however_it_is_batched(batches):
    memory, disk = MemoryStore(), new_store()
    index = 0
    for size in batches:
        entries = [nth(each) for each in range(index + 1, index + size + 1)]
        assert memory.apply(entries) == disk.apply(entries)
        index += size
    assert digest(memory) == digest(disk)
    assert list(memory.snapshot()) == list(disk.snapshot())


# --- crashes --------------------------------------------------------------------------------------

APPLY_FOREVER = """
import sys
from pathlib import Path
from raft_engine.kv.disk.disk_store import DiskStore
from tests.kv.entries import nth
store = DiskStore(Path(sys.argv[1]), write_after_s=float(sys.argv[2]))
index = store.last_applied.index
print(index, flush=True)
while True:
    store.apply([nth(each) for each in range(index + 1, index + 20)])
    index += 19
    if index % 100 < 19:
        print(index, flush=True)
"""


@pytest.mark.full
def test_a_killed_process_leaves_the_state_of_the_index_it_names(open_store, tmp_path):
    """It may be behind what was applied, as the log has the rest; but data and index always belong
    together.
    """
    root = Path(__file__).parents[3]
    for round_number in range(6):
        command = [sys.executable, "-c", APPLY_FOREVER, str(tmp_path / "sm"), "0.001" if round_number % 2 else "0.02"]
        with subprocess.Popen(
            command, cwd=root, stdout=subprocess.PIPE, env={**os.environ, "PYTHONPATH": str(root)}
        ) as process:
            assert process.stdout is not None
            began = int(process.stdout.readline())
            while int(process.stdout.readline()) < began + 200 + 150 * round_number:
                pass
            process.send_signal(signal.SIGKILL)
        store = open_store()
        expected = state_after(store.applied().index)
        assert digest(expected) == digest(store)
        assert (expected.key_count, expected.data_bytes) == (store.key_count, store.data_bytes)
        store.close()


def crashed_copy(source: Path, target: Path, change: Callable[[Path], None]) -> Path:
    """What the disk may hold after a crash: a copy made while the store is open, changed by
    `change(wal)`.
    """
    shutil.rmtree(target, ignore_errors=True)
    target.mkdir()
    for name in ("state-1.db", "state-1.db-wal"):  # the index (-shm) is made anew from these
        shutil.copy(source / name, target / name)
    change(target / "state-1.db-wal")
    return target


def check_is_some_earlier_state(store: DiskStore, newest: int) -> int:
    index = store.applied().index
    assert index <= newest
    assert digest(state_after(index)) == digest(store)
    store.close()
    return index


@pytest.mark.slow
def test_a_write_ahead_log_cut_anywhere_leaves_an_earlier_state(open_store, tmp_path):
    source = open_store()
    view = source.present_view()  # noqa: F841 (keeps the commits in the write-ahead log)
    filled(source, 60)
    size = (tmp_path / "sm" / "state-1.db-wal").stat().st_size
    found = set()
    for length in range(0, size + 1, 1024 * 9 + 512):
        directory = crashed_copy(tmp_path / "sm", tmp_path / "crashed", lambda wal, length=length: os.truncate(wal, length))
        if length < 32:  # not even the header, nor the tables
            continue
        found.add(check_is_some_earlier_state(open_store(directory), source.last_applied.index))
    assert len(found) > 10
    assert max(found) < 60


@pytest.mark.slow
def test_a_torn_write_in_the_write_ahead_log_leaves_an_earlier_state(open_store, tmp_path):
    source = open_store()
    view = source.present_view()  # noqa: F841 (keeps the commits in the write-ahead log)
    filled(source, 60)
    size = (tmp_path / "sm" / "state-1.db-wal").stat().st_size
    found = set()
    for offset in range(40_000, size, 7919 * 3):

        def tear(wal: Path, offset: int = offset) -> None:
            with wal.open("r+b") as file:
                file.seek(offset)
                file.write(b"\xa5" * 512)  # and everything after it stays as it is

        directory = crashed_copy(tmp_path / "sm", tmp_path / "crashed", tear)
        found.add(check_is_some_earlier_state(open_store(directory), source.last_applied.index))
    assert len(found) > 5


# --- restoring ------------------------------------------------------------------------------------


class FailingFiles(Files):
    """Fails the n-th call that changes something."""

    def __init__(self, fail_at: int) -> None:
        self._left = fail_at

    def _count(self) -> None:
        self._left -= 1
        if self._left == 0:
            raise OSError(5, "Input/output error")

    def fsync(self, descriptor: int) -> None:
        self._count()
        super().fsync(descriptor)

    def fsync_dir(self, path: Path) -> None:
        self._count()
        super().fsync_dir(path)

    def rename(self, source: Path, target: Path) -> None:
        self._count()
        super().rename(source, target)

    def unlink(self, path: Path) -> None:
        self._count()
        super().unlink(path)


@pytest.mark.slow
def test_a_restore_that_fails_anywhere_leaves_the_old_state_or_the_new_one(open_store, tmp_path):
    chunks: Sequence[bytes] = list(state_after(90).snapshot())
    outcomes = set()
    for fail_at in range(1, 7):
        directory = tmp_path / f"sm{fail_at}"
        filled(open_store(directory), 40).close()
        store = open_store(directory, files=FailingFiles(2 + fail_at))  # opening syncs twice
        with contextlib.suppress(StorageFailed):
            store.restore(iter(chunks), nth(90).log_id)
        store.close()
        after = open_store(directory)
        assert after.applied().index in {40, 90}
        assert digest(state_after(after.applied().index)) == digest(after)
        assert sum(path.suffix == ".db" for path in directory.iterdir()) == 1
        outcomes.add(after.applied().index)
    assert outcomes == {40, 90}


def test_a_damaged_snapshot_changes_nothing(open_store, tmp_path):
    store = filled(open_store(), 40)
    chunks = list(state_after(90).snapshot())
    with pytest.raises(Damaged):
        store.restore(chunks[:-1], nth(90).log_id)
    assert digest(state_after(40)) == digest(store)
    store.close()
    store = open_store()
    assert store.applied().index == 40
    assert "building.db" not in {path.name for path in (tmp_path / "sm").iterdir()}


@pytest.mark.slow
def test_a_snapshot_begun_before_a_restore_shows_what_was_there(open_store):
    store = filled(open_store(), 40)
    chunks = store.snapshot()
    begin = [next(chunks)]
    store.restore(state_after(90).snapshot(), nth(90).log_id)
    assert list(state_after(40).snapshot()) == begin + list(chunks)
    assert digest(state_after(90)) == digest(store)


# --- bad disks and bad files ----------------------------------------------------------------------


def test_an_index_of_the_write_ahead_log_that_cannot_grow_means_a_full_disk(tmp_path):
    with pytest.raises(StorageFailed) as raised:
        raise_translated(apsw.exception_for(apsw.SQLITE_IOERR_SHMSIZE), "opening the database", tmp_path)
    assert str(raised.value.hint) == NO_SPACE_ADVICE


def test_a_full_disk_ends_it_and_what_was_written_before_is_there(open_store):
    store = filled(open_store(), 30)
    store._writer.now.database._writer.execute("PRAGMA max_page_count = 1")
    store.apply([entry(31, encode_put(b"big", bytes(100_000)))])
    with pytest.raises(StorageFailed, match=r"SQLITE_FULL.*state-1.db.*free space"):
        store.flush()
    with pytest.raises(StorageFailed):
        store.apply([nth(32)])
    with pytest.raises(StorageFailed):
        store.snapshot()
    assert store.get(b"big") == (bytes(100_000), 31)
    store.close()
    after = open_store()
    assert digest(state_after(30)) == digest(after)


def test_a_failed_write_is_reported_at_once_although_nothing_more_is_applied(open_store):
    store = open_store()
    reported: Queue[Exception] = Queue()
    store.watch_failure(reported.put)
    store._writer.now.database._writer.execute("PRAGMA max_page_count = 1")
    store.apply([entry(1, encode_put(b"big", bytes(100_000)))])
    assert isinstance(reported.get(), StorageFailed)


def test_a_caller_that_comes_after_a_failure_gets_the_error_as_well(open_store):
    store = open_store()
    store._writer.now.database._writer.execute("PRAGMA max_page_count = 1")
    store.apply([entry(1, encode_put(b"big", bytes(100_000)))])
    with pytest.raises(StorageFailed):
        store.flush()
    reported: list[Exception] = []
    store.watch_failure(reported.append)
    assert [type(error) for error in reported] == [StorageFailed]


def test_a_snapshot_that_waits_for_a_failed_write_fails_too(open_store):
    store = open_store(write_after_s=60)
    store._writer.now.database._writer.execute("PRAGMA max_page_count = 1")
    store.apply([entry(1, encode_put(b"big", bytes(100_000)))])
    with pytest.raises(StorageFailed):
        list(store.snapshot())


def test_an_altered_value_is_noticed_when_it_is_read(open_store, tmp_path):
    filled(open_store(), 40).close()
    path = tmp_path / "sm" / "state-1.db"
    execute(path, "UPDATE items SET value = ? WHERE key = ?", b"value73", b"key17")
    store = open_store()
    [key] = [b"key17"]
    for read in (lambda: store.get(key), lambda: store.scan(b"", b"", 100), lambda: list(store.snapshot())):
        with pytest.raises(Damaged, match=r"key 'key17'.*state-1.db.*raftctl rejoin-node"):
            read()
    assert store.get(b"key16") == contents(state_after(40))[b"key16"]


def test_a_file_that_is_no_database_is_damaged(open_store, tmp_path):
    (tmp_path / "sm").mkdir()
    (tmp_path / "sm" / "state-1.db").write_bytes(b"not a database" * 1000)
    with pytest.raises(Damaged, match=r"file is not a database.*raftctl rejoin-node") as refused:
        open_store()
    held = [each.resolve() for each in Path("/proc/self/fd").iterdir()]
    assert not [each for each in held if each.is_relative_to(tmp_path.resolve())], f"left open by {refused.value!r}"


def test_an_altered_applied_index_is_noticed(open_store, tmp_path):
    filled(open_store(), 10).close()
    execute(tmp_path / "sm" / "state-1.db", "UPDATE meta SET log_index = 11")
    with pytest.raises(Damaged, match="applied log id"):
        open_store()


def test_missing_rows_are_noticed_by_a_snapshot(open_store, tmp_path):
    filled(open_store(), 40).close()
    execute(tmp_path / "sm" / "state-1.db", "DELETE FROM items WHERE key = x'6c617374'")
    with pytest.raises(Damaged, match="has 17 of 18 keys"):
        list(open_store().snapshot())


def test_a_later_format_is_refused(open_store, tmp_path, monkeypatch):
    monkeypatch.setattr("raft_engine.kv.sqlite.tables.FORMAT", 5)
    monkeypatch.setattr("raft_engine.kv.sqlite.tables.NEWEST_FORMAT", 5)
    open_store().close()
    monkeypatch.undo()
    with pytest.raises(NewerFormat, match=r"format 5\b.*up to 4"):
        open_store()


# --- no caller waits for a list, a slow disk or a busy thread -------------------------------------


def test_entries_are_applied_and_keys_read_while_a_list_is_made(open_store, monkeypatch):
    store = filled(open_store(), 10)
    store.apply([nth(11)])
    made = listing.merged

    def merged(rows, changes):
        store.apply([nth(12)])
        assert store.get(b"key12") is not None
        store.flush()  # the database has more by now than this list shows
        return made(rows, changes)

    monkeypatch.setattr(listing, "merged", merged)
    items, _ = store.scan(b"", b"", 1000)
    assert contents(state_after(11)) == {key: (value, revision) for key, value, revision in items}


def test_a_list_begins_again_when_the_database_went_on_before_it_was_read(open_store, monkeypatch):
    store = filled(open_store(), 10)
    pick = disk_store.WaitingChanges

    def overtaken(*arguments):
        changes = pick(*arguments)
        if store.last_applied.index < 13:
            store.apply([nth(store.last_applied.index + 1)])
            store.flush()
        return changes

    monkeypatch.setattr(disk_store, "WaitingChanges", overtaken)
    items, _ = store.scan(b"", b"", 1000)
    assert contents(state_after(13)) == {key: (value, revision) for key, value, revision in items}


def test_a_page_ends_where_its_values_are_large(open_store, monkeypatch):
    monkeypatch.setattr(listing, "PAGE_BYTES", 1000)
    store = open_store()
    store.apply([entry(index, encode_put(b"%02d" % index, bytes(400))) for index in range(1, 11)])
    items, following = store.scan(b"", b"", 1000)
    assert ([b"01", b"02", b"03"], b"03") == ([key for key, _, _ in items], following)


@pytest.mark.parametrize("waiting", [0, 5, disk_store.COUNTED_ITEMS_MAX])
def test_the_counts_are_those_of_what_is_applied(open_store, waiting):
    store = open_store(write_after_s=3600)
    store.apply([nth(index) for index in range(1, 41)])
    store.flush()
    store.apply([entry(41 + number, encode_put(b"%d" % number, b"v")) for number in range(waiting)])
    expected = state_after(40)
    assert expected.key_count + waiting == store.key_count
    assert expected.data_bytes + sum(len(b"%d" % number) + 1 for number in range(waiting)) == store.data_bytes


def test_the_counts_look_up_a_changed_key_once_between_two_commits(open_store, monkeypatch):
    store, looked_up, size_of = open_store(write_after_s=3600), [], listing.size_of
    monkeypatch.setattr(listing, "size_of", lambda connection, keys: looked_up.extend(keys) or size_of(connection, keys))
    for index in range(1, 61):
        store.apply([nth(index)])
        expected = state_after(index)
        assert (store.key_count, store.data_bytes) == (expected.key_count, expected.data_bytes)
        if index % 20 == 0:
            assert len(looked_up) == len(set(looked_up)) > 0
            store.flush()
            looked_up.clear()


def test_the_counts_forget_their_lookups_after_a_commit_and_for_other_keys(tmp_path):
    with contextlib.closing(database.Database(tmp_path / "state.db")) as stored:
        assert listing.counts_after(stored, {b"a": (b"v", 1)})[1:] == (1, 2)
        stored.write({b"a": (b"v", 1)}, [], nth(1).log_id, Window())
        assert listing.counts_after(stored, {b"a": None, b"b": (b"vv", 2)})[1:] == (1, 3)
        assert listing.counts_after(stored, {b"b": (b"vv", 2)})[1:] == (2, 5)


def test_a_disk_that_reads_slowly_is_not_waited_for_on_the_event_loop(open_store, monkeypatch):
    store = filled(open_store(), 20)
    clock = itertools.count(step=disk_store.SLOW_READ_S * 2)
    monkeypatch.setattr(disk_store, "time", SimpleNamespace(monotonic=clock.__next__))
    monkeypatch.setattr(disk_store, "blocks_read", itertools.count(1).__next__)
    assert not store.is_slow
    store.get(b"key1")
    assert store.is_slow
    assert store.may_take_long()
    monkeypatch.setattr(disk_store, "time", SimpleNamespace(monotonic=lambda: 0.0))
    for number in range(disk_store.QUICK_READS):
        assert store.is_slow
        store.get(b"absent%d" % number)
    assert not store.is_slow


async def test_after_a_slow_read_only_keys_on_the_disk_are_read_in_a_thread(open_store, monkeypatch):
    store = filled(open_store(write_after_s=3600), 20)
    store.get(b"key1")
    store.apply([entry(21, encode_put(b"new", b"v"))])
    store.is_slow = True
    in_thread = []
    monkeypatch.setattr(store, "get", in_thread.append)
    for key in (b"key1", b"new", b"key2"):
        await prefetch(store, key)
    assert in_thread == [b"key2"]


def test_reads_that_wait_for_the_interpreter_do_not_make_a_disk_slow(open_store, monkeypatch):
    store = filled(open_store(), 20)
    clock = itertools.count(step=disk_store.SLOW_READ_S * 2)
    monkeypatch.setattr(disk_store, "time", SimpleNamespace(monotonic=clock.__next__))
    blocks = iter([8, 8, 8, 16])
    monkeypatch.setattr(disk_store, "blocks_read", blocks.__next__)
    store.get(b"key1")
    assert store.is_slow
    for number in range(2):
        store.get(b"absent%d" % number)
        assert store._quick_reads == number + 1
    store.get(b"key2")
    assert store._quick_reads == 0


def test_a_thread_that_falls_behind_slows_callers_down_and_stops_them_at_the_bound(open_store, monkeypatch):
    for name, size in (("LAYER_BYTES", 1000), ("SLOWING_BYTES", 2000), ("WAITING_BYTES_MAX", 10_000)):
        monkeypatch.setattr(layer_writer, name, size)
    is_free = threading.Event()
    write = database.Database.write
    monkeypatch.setattr(database.Database, "write", lambda *arguments: is_free.wait() and write(*arguments))
    store = open_store()
    index = 0
    # Until the bound is reached, each call returns, though nothing is written.
    while not store._writer.is_beyond(layer_writer.WAITING_BYTES_MAX):
        index += 1
        store.apply([entry(index, encode_put(b"%d" % index, bytes(500)))])
    assert store.may_take_long()
    last = threading.Thread(target=store.apply, args=([entry(index + 1, encode_put(b"last", b""))],))
    last.start()
    assert store.last_applied.index == index
    is_free.set()
    last.join()
    assert store.last_applied.index == index + 1


def test_a_view_does_not_make_a_waiting_caller_wait_for_the_timer(open_store, monkeypatch):
    is_collecting, collect = threading.Event(), layer_writer.LayerWriter._collect

    def wake_late(writer):
        is_collecting.set()
        writer._changed.wait_for(lambda: writer._is_urgent or writer.is_closed)
        monkeypatch.setattr(layer_writer.LayerWriter, "_collect", collect)

    monkeypatch.setattr(layer_writer.LayerWriter, "_collect", wake_late)
    log = Log(open_store(write_after_s=3600))
    log.put(b"before")
    assert is_collecting.wait(60)
    with contextlib.closing(log.store.present_view()):
        log.put(b"after")
        log.store.yield_to_writers(60, are_active=True)
        assert log.store.applied().index == 2


# --- bounds ---------------------------------------------------------------------------------------


def test_layers_grow_with_the_store(open_store, monkeypatch):
    monkeypatch.setattr(layer_writer, "KEYS_PER_GROWTH", 1)
    monkeypatch.setattr(layer_writer, "SLOWING_BYTES", 1000)
    store = open_store(write_after_s=60)
    store.apply([entry(index, encode_put(b"%d" % index, bytes(200))) for index in range(1, 5)])
    assert store.may_take_long()
    store.flush()
    store.apply([entry(index, encode_put(b"%d" % index, bytes(200))) for index in range(5, 9)])
    assert not store.may_take_long()


@pytest.mark.parametrize(("replay_s", "is_slowed"), [(3600, False), (0, True)])
def test_more_may_wait_for_a_while_after_a_snapshot_is_installed(open_store, monkeypatch, replay_s, is_slowed):
    monkeypatch.setattr(layer_writer, "REPLAY_S", replay_s)
    monkeypatch.setattr(layer_writer, "SLOWING_BYTES", 1000)
    store = open_store(write_after_s=60)
    store.restore(state_after(3).snapshot(), nth(3).log_id)
    filled(store, upto=4)
    store.apply([entry(index, encode_put(b"%d" % index, bytes(200))) for index in range(5, 9)])
    assert store.may_take_long() == is_slowed


@pytest.mark.slow
def test_applying_waits_when_too_much_is_not_written_yet(open_store, monkeypatch):
    store = open_store(write_after_s=60)
    largest = 0
    value = bytes(500_000)
    for index in range(1, 80):
        store.apply([entry(index, encode_put(b"%d" % index, value))])
        largest = max(largest, sum(layer.size_bytes for layer in store._writer.now.layers))
    assert largest <= layer_writer.WAITING_BYTES_MAX + 2 * len(value)
    assert store.key_count == 79


def test_the_write_ahead_log_is_moved_into_the_file_after_each_commit(open_store, tmp_path):
    store = open_store()
    for index in range(1, 20):
        store.apply([entry(index, encode_put(b"%d" % (index % 5), bytes(5000)))])
        store.flush()
    assert (tmp_path / "sm" / "state-1.db-wal").stat().st_size == 0


def test_a_closed_store_still_knows_its_size_and_refuses_the_rest(open_store):
    store = filled(open_store(), 40)
    store.close()
    assert store.key_count == state_after(40).key_count
    for call in (lambda: store.get(b"nowhere"), lambda: store.scan(b"", b"", 1), store.snapshot, store.digest_view):
        with pytest.raises(Stopped, match="closed"):
            call()


@pytest.mark.slow
def test_a_restore_syncs_the_database_in_small_steps(open_store):
    class Measuring(Files):
        def __init__(self) -> None:
            self.sizes: list[int] = []

        def fdatasync(self, descriptor: int) -> None:
            self.sizes.append(self.size(descriptor))
            super().fdatasync(descriptor)

    source = MemoryStore()
    source.apply([entry(index, encode_put(b"key%03d" % index, bytes(100_000))) for index in range(1, 101)])
    files = Measuring()
    open_store(files=files).restore(source.snapshot(), nth(100).log_id)
    assert len(files.sizes) > 100 * 100_000 // (2 * WRITE_BEHIND_BYTES)


def test_a_restore_is_paced(open_store, pauses):
    source = MemoryStore()
    source.apply([entry(index, encode_put(b"key%03d" % index, bytes(300_000))) for index in range(1, 4)])
    chunks = list(source.snapshot())
    pauses.clear()
    open_store().restore(chunks, nth(3).log_id)
    assert len(pauses) == 4


def test_views_can_be_counted_while_another_is_added(open_store, monkeypatch):
    store = filled(open_store(), 3)
    snapshots, items = [store.snapshot()], weakref.WeakSet.__iter__
    intruders = [lambda: snapshots.append(store.snapshot())]

    def interrupted(views):
        for view in items(views):
            if intruders and threading.current_thread() is threading.main_thread():
                intruders.pop()()
            yield view

    monkeypatch.setattr(weakref.WeakSet, "__iter__", interrupted)
    assert (1, 2) == (store.view_count, store.view_count)
