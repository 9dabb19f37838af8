"""Beside a reader, a commit costs what it writes, and uses no altered frame of the write-ahead log."""

from __future__ import annotations

import os
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, contextmanager
from pathlib import Path

import pytest

from raft_engine.errors import Damaged
from raft_engine.kv.sqlite import write_ahead_log
from raft_engine.kv.sqlite.database import Database
from raft_engine.kv.sqlite.tables import Window
from tests.kv.database_files import PAGE_BYTES, flip
from tests.kv.entries import entry

FRAME_BYTES = 24 + PAGE_BYTES
KEYS = [b"key%04d" % number for number in range(1000)]
INDEX_INTERIOR, TABLE_INTERIOR, INDEX_LEAF, TABLE_LEAF = 2, 5, 10, 13
READER = """
import sqlite3, sys
connection = sqlite3.connect(sys.argv[1], uri=True, isolation_level=None)
connection.execute("BEGIN")
print(connection.execute("SELECT count(*) FROM items").fetchall(), flush=True)
sys.stdin.read()
"""
THREAD_IO = Path("/proc/thread-self/io")
counts_bytes = pytest.mark.skipif(not THREAD_IO.exists(), reason="the system does not count the bytes that a thread reads")


@pytest.fixture(autouse=True)
def kind():
    """Only the store on disk has a write-ahead log."""


@pytest.fixture
def database(tmp_path):
    with closing(Database(tmp_path / "state-1.db")) as database:
        yield database


@pytest.fixture(params=["hook", "no hook"])
def with_and_without_hook(request, monkeypatch):
    if request.param == "no hook":
        monkeypatch.setattr(write_ahead_log, "can_hook", lambda: False)


def in_writing_thread(call, *arguments):
    with ThreadPoolExecutor(1) as thread:
        return thread.submit(call, *arguments).result()


def put(database, keys, value_bytes=40):
    index = database.meta.applied.index + 1
    database._writer.release_memory()  # as in a store that is larger than the cache
    database.write(dict.fromkeys(keys, (b"v" * value_bytes, index)), [], entry(index, b"").log_id, Window())


def bytes_read_by(call, *arguments):
    """Return the kernel's count, which includes the reads of SQLite."""

    def counted():
        call(*arguments)
        return int(THREAD_IO.read_text().split()[1])

    return in_writing_thread(counted)


def own_view(database):
    return closing(database.pinned())


@contextmanager
def other_process(database):
    words = [sys.executable, "-c", READER, f"{database.path.as_uri()}?mode=ro"]
    with subprocess.Popen(words, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as reader:
        assert reader.stdout.readline()
        yield


def flip_pages(database, page_type):
    """Alter the count of fragmented bytes, which SQLite tolerates, in each held-back page of this type."""
    data = database.wal.path.read_bytes()
    pages = [at for at in range(32 + 24, len(data), FRAME_BYTES) if data[at] == page_type]
    assert pages
    for at in pages:
        flip(database.wal.path, at + 7)


@counts_bytes
@pytest.mark.slow
@pytest.mark.parametrize("reader", [own_view, other_process])
def test_a_log_of_ten_times_the_size_makes_no_commit_sync_or_retry_read_more(database, reader):
    def work():
        put(database, [b"small"])
        database.sync()
        database.try_empty_wal()

    sizes, reads = [], []
    with reader(database):
        for keys in (KEYS[:20], KEYS[20:240]):
            put(database, keys, 25_000)
            database.sync()
            sizes.append(database.wal.held_back.size)
            reads.append(bytes_read_by(work))
    assert sizes[1] > 10 * sizes[0]
    assert 0 < reads[1] < 2 * reads[0] < sizes[0]
    assert in_writing_thread(database.try_empty_wal)


@counts_bytes
@pytest.mark.slow
def test_readers_that_overlap_make_no_commit_read_more(database):
    older, reads = database.pinned(), []
    for key in KEYS[:30]:
        reads.append(bytes_read_by(put, database, [key], 25_000))
        newer = database.pinned()
        older.close()
        older = newer
    older.close()
    assert database.wal.held_back.size > 30 * 25_000
    assert reads[-1] < 2 * reads[2]


@pytest.mark.usefixtures("with_and_without_hook")
@pytest.mark.parametrize("page_type", [INDEX_INTERIOR, TABLE_INTERIOR, INDEX_LEAF, TABLE_LEAF])
def test_nothing_is_committed_after_an_altered_frame_was_read_or_replaced(database, page_type):
    with own_view(database):
        put(database, KEYS)
        before = database.get(KEYS[0])
        flip_pages(database, page_type)
        with pytest.raises(Damaged, match="frame"):
            in_writing_thread(put, database, KEYS[:1])
        flip_pages(database, page_type)
        assert database.get(KEYS[0]) == before


@pytest.mark.usefixtures("with_and_without_hook")
@pytest.mark.parametrize("reader", [own_view, pytest.param(other_process, marks=pytest.mark.slow)])
def test_an_altered_frame_stops_the_checkpoint_after_the_reader_has_ended(database, reader):
    before = database.read_file(0, 2**20)
    with reader(database):
        put(database, KEYS)
        flip(database.wal.path, database.wal.size() - 100)
    for _ in range(2):
        with pytest.raises(Damaged, match="frame"):
            in_writing_thread(database.try_empty_wal)
    assert database.read_file(0, 2**20) == before


def test_the_frames_that_a_partial_checkpoint_has_left_are_verified_again(database):
    with own_view(database):
        put(database, KEYS)
        newer = database.pinned()
        put(database, KEYS)
    with closing(newer):
        assert not in_writing_thread(database.try_empty_wal)
    flip(database.wal.path, database.wal.size() - 100)
    with pytest.raises(Damaged, match="frame"):
        in_writing_thread(database.try_empty_wal)


def test_a_sync_beside_a_reader_verifies_the_frames_that_it_makes_durable(database):
    with own_view(database):
        put(database, KEYS)
        flip(database.wal.path, database.wal.size() - 100)
        with pytest.raises(Damaged, match="frame"):
            in_writing_thread(database.sync)


def test_a_log_that_is_cut_short_stops_the_commit(database):
    with own_view(database):
        put(database, KEYS)
        os.truncate(database.wal.path, 32)
        with pytest.raises(Damaged, match="frame"):
            in_writing_thread(put, database, KEYS[:1])
