"""SQLite's check of an uncached database finds its pages fetched, and pauses whatever the size of the values."""

from __future__ import annotations

import itertools
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing

import pytest

from raft_engine.common.system.pacer import ReadPacer
from raft_engine.errors import Damaged
from raft_engine.kv.sqlite import database, read_ahead
from raft_engine.kv.sqlite.database import Database, Pinned
from raft_engine.kv.sqlite.file_hooks import DATABASE_FILE, hooked_reads
from raft_engine.kv.sqlite.read_ahead import PART_BYTES
from raft_engine.kv.sqlite.tables import Window
from raft_engine.types.log_id import LogId


@pytest.fixture(autouse=True)
def kind() -> None:
    """Only the disk here."""


@pytest.fixture
def uncached(monkeypatch):
    monkeypatch.setattr(database, "_STEPS_PER_PAUSE", 20)
    monkeypatch.setattr(read_ahead, "blocks_read", itertools.count(step=1_000_000).__next__)


def stored(directory, value_bytes):
    items = {b"%05d" % number: (bytes(value_bytes), 1) for number in range(8_000_000 // value_bytes)}
    with closing(Database(directory / "state-1.db")) as written:
        written.write(items, [], LogId(1, 1, 1), Window())
    return written.path


def reads_of_check(path):
    """Return the size and the offset of each read."""
    reads = []
    with (
        closing(Pinned(path)) as view,
        hooked_reads(view.connection, lambda data, offset: reads.append((len(data), offset)), of=DATABASE_FILE),
        ThreadPoolExecutor(1) as thread,
    ):
        thread.submit(view.check_structure).result()
    return reads


@pytest.mark.slow
@pytest.mark.usefixtures("uncached")
@pytest.mark.parametrize("value_bytes", [1000, 4096])
def test_most_pages_are_fetched_before_they_are_checked_and_none_twice(tmp_path, value_bytes):
    path = stored(tmp_path, value_bytes)
    fetched = []
    unfetched_pages = set()
    for size, offset in reads_of_check(path):
        if size == PART_BYTES:
            fetched.append(offset // PART_BYTES)
        elif offset // PART_BYTES not in fetched:
            unfetched_pages.add(offset)
    assert len(unfetched_pages) * 4096 < path.stat().st_size / 4
    assert len(fetched) == len(set(fetched))


@pytest.mark.slow
@pytest.mark.usefixtures("uncached")
def test_a_fetched_page_is_still_verified(tmp_path):
    path = stored(tmp_path, 4096)
    with path.open("r+b") as file:
        file.seek(4 * PART_BYTES + 2000)
        file.write(b"damage")
    with pytest.raises(Damaged):
        reads_of_check(path)


@pytest.mark.slow
def test_a_cached_database_of_large_values_is_checked_with_pauses_and_without_fetching(tmp_path, monkeypatch):
    path = stored(tmp_path, 1_000_000)
    pauses = []
    monkeypatch.setattr(read_ahead, "blocks_read", lambda: 0)
    monkeypatch.setattr(ReadPacer, "pause", lambda pacer: pauses.append(pacer))  # noqa: PLW0108 (must be a method)
    assert {size for size, _ in reads_of_check(path)} == {4096}
    assert pauses
