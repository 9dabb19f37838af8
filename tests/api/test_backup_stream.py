"""A backup that is made while it is read: what it holds, what it keeps, and what it releases."""

from __future__ import annotations

import hashlib
import io
from contextlib import closing

import msgspec
import pytest

from raft_engine.api import backup_stream
from raft_engine.api.backup_stream import BackupStream, PartGoneError
from raft_engine.errors import Damaged, StorageError
from raft_engine.kv.disk import open_views
from raft_engine.kv.disk.disk_store import DiskStore, newest_file
from raft_engine.kv.stream import decode_state
from raft_engine.storage.backup_format import BackupReader
from raft_engine.storage.files import Files
from tests.kv.database_files import execute
from tests.kv.entries import Log, contents
from tests.management.wire import until
from tests.storage.golden.make_backup import DESCRIPTION

PART = 300_000


@pytest.fixture
def log(tmp_path, monkeypatch):
    for name, size in (("PART_BYTES", PART), ("AHEAD_BYTES", 2 * PART), ("BEHIND_BYTES", 2 * PART)):
        monkeypatch.setattr(backup_stream, name, size)
    with closing(DiskStore(tmp_path / "sm")) as store:
        log = Log(store)
        for number in range(30):
            log.put(b"%02d" % number, bytes([number]) * 100_000)
        yield log


def begin(store):
    return closing(
        BackupStream(msgspec.structs.replace(DESCRIPTION, last_log_id=store.last_applied), store, store.present_view())
    )


def read_on(stream, data=b""):
    while part := stream.read(len(data), 2**30):
        data += part
    return data


def state_in(data):
    reader = BackupReader(io.BytesIO(data).read, "it")
    return decode_state(reader.chunks(), reader.snapshot.last_log_id).items


@pytest.mark.slow
def test_it_holds_the_state_at_its_beginning(log):
    before = contents(log.store)
    with begin(log.store) as stream:
        first = stream.read(0, PART)
        log.delete(b"29")
        log.store.flush()
        data = read_on(stream, first)
    assert state_in(data) == before
    assert (stream.size_bytes, stream.sha256) == (len(data), hashlib.sha256(data).hexdigest())


def test_only_the_latest_parts_are_kept(log):
    with begin(log.store) as stream:
        with pytest.raises(PartGoneError):
            stream.read(9 * PART, 1)
        data = read_on(stream)
        assert stream.read(len(data) - PART, PART) == data[-PART:]
        with pytest.raises(PartGoneError):
            stream.read(0, 1)


def test_closing_releases_the_view(log):
    with begin(log.store) as stream:
        assert log.store.view_count == 1
    assert log.store.view_count == 0
    with pytest.raises(StorageError, match="closed"):
        stream.read(0, 1)


@pytest.mark.slow
async def test_a_slow_reader_gets_the_rest_from_a_file_and_the_view_is_released(log, monkeypatch):
    with begin(log.store) as stream:
        first = stream.read(0, 1000)
        monkeypatch.setattr(open_views, "HELD_BACK_BYTES_MAX", -1)
        await until(lambda: log.store.view_count == 0)
        assert state_in(read_on(stream, first)) == contents(log.store)


async def test_it_fails_before_it_fills_the_disk(log, monkeypatch):
    monkeypatch.setattr(open_views, "HELD_BACK_BYTES_MIN", 10_000)
    monkeypatch.setattr(Files, "free_bytes", lambda *_: 1_000_000)
    with begin(log.store) as stream:
        first = stream.read(0, 1)
        log.put(b"more", bytes(100_000))
        log.store.flush()
        assert (log.store.view_count, log.store._writer.now.database.wal.size()) == (0, 0)
        with pytest.raises(StorageError, match=r"cancelled.* 0 MiB"):
            read_on(stream, first)
    assert not log.store.damage


def test_an_altered_row_ends_it(log, tmp_path):
    log.store.flush()
    execute(newest_file(tmp_path / "sm"), "UPDATE items SET value = x'00' WHERE key = ?", b"20")
    with begin(log.store) as stream, pytest.raises(Damaged, match="altered"):
        read_on(stream)
