"""A large commit reaches the disk in steps, unless that would delay clients or a stop."""

from __future__ import annotations

import errno
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from itertools import count
from types import SimpleNamespace

import pytest

from raft_engine.errors import StorageFailed
from raft_engine.kv.commands import encode_put
from raft_engine.kv.disk import layer_writer
from raft_engine.kv.disk.disk_store import DiskStore
from raft_engine.storage import gradual_write
from raft_engine.storage.disk_calls import DiskCall, calls_in
from raft_engine.storage.gradual_write import STEP_BYTES, write_gradually
from tests.kv.entries import entry

VALUE = bytes(STEP_BYTES)
LARGE = [entry(index, encode_put(b"%d" % index, VALUE)) for index in range(1, 11)]


@pytest.fixture(autouse=True)
def kind():
    """Only the store on disk has commits."""


@pytest.fixture
def store(tmp_path, monkeypatch):
    monkeypatch.setattr(layer_writer, "IDLE_S", 3600)
    monkeypatch.setattr(gradual_write, "WITHIN_S", 3600)
    with closing(DiskStore(tmp_path / "sm", write_after_s=3600)) as store:
        yield store


@pytest.fixture
def steps(monkeypatch):
    ends, write_behind = [], gradual_write.write_behind
    monkeypatch.setattr(
        gradual_write, "write_behind", lambda descriptor, end: ends.append(end) or write_behind(descriptor, end)
    )
    return ends


@pytest.mark.slow
def test_a_large_commit_is_written_in_steps_before_its_checkpoint(store, steps, monkeypatch):
    database, at_checkpoint = store._writer.now.database, []
    checkpoint = database._checkpoint
    monkeypatch.setattr(database, "_checkpoint", lambda mode: at_checkpoint.append(len(steps)) or checkpoint(mode))
    store.apply(LARGE)
    store.flush()
    assert steps == [STEP_BYTES * number for number in range(1, 11)]
    assert at_checkpoint == [10]


def test_a_small_commit_takes_no_steps(store, steps):
    store.apply(LARGE[:3])
    store.flush()
    assert (steps, store.applied().index) == ([], 3)


@pytest.mark.slow
def test_a_writer_that_has_fallen_behind_takes_no_steps(store, steps, monkeypatch):
    store.apply(LARGE)
    monkeypatch.setattr(layer_writer, "SLOWING_BYTES", STEP_BYTES)
    store.flush()
    assert (steps, store.applied().index) == ([], 10)


def test_a_stop_takes_no_steps(store, steps):
    store.apply(LARGE)
    store.close()
    assert (steps, store.applied().index) == ([], 10)


def test_a_slow_disk_leaves_the_rest_to_the_sync(tmp_path, steps, monkeypatch):
    monkeypatch.setattr(gradual_write, "time", SimpleNamespace(monotonic=count(0, 0.4 * gradual_write.WITHIN_S).__next__))
    with (tmp_path / "file").open("wb", buffering=0) as file:
        file.write(VALUE * 10)
        write_gradually(file.fileno(), lambda: False)
    assert len(steps) == 2


@pytest.mark.slow
@pytest.mark.parametrize("number", [errno.EIO, errno.ENOSPC])
def test_a_failed_step_counts_as_a_failed_sync(store, monkeypatch, number):
    def fail(_descriptor, _end):
        raise OSError(number, "the disk refuses")

    monkeypatch.setattr(gradual_write, "write_behind", fail)
    store.apply(LARGE)
    with pytest.raises(StorageFailed, match=errno.errorcode[number]) as raised:
        store.flush()
    assert not raised.value.may_pass
    assert store.applied().index < 1


@pytest.fixture
def held_back(store, monkeypatch):
    """A database whose write-ahead log has `LARGE`, which counts as long, and has just been released by a view."""
    database = store._writer.now.database
    with closing(database.pinned()):
        store.apply(LARGE)
        store.flush()
    monkeypatch.setattr("raft_engine.kv.sqlite.database._LONG_WAL_BYTES", STEP_BYTES)
    monkeypatch.setattr(gradual_write, "LARGE_STEP_BYTES", 4 * STEP_BYTES)
    assert database.wal.held_back.size > 10 * STEP_BYTES
    return database


def checkpoint(database):
    with ThreadPoolExecutor(1) as thread:  # the main thread may use no hook
        return thread.submit(database.try_empty_wal).result()


@pytest.mark.slow
def test_the_checkpoint_after_a_long_read_writes_both_files_in_steps(held_back, monkeypatch):
    steps = []
    monkeypatch.setattr(gradual_write, "write_behind", lambda descriptor, end: steps.append((descriptor, end // STEP_BYTES)))
    assert checkpoint(held_back)
    assert steps == [(file, end) for file in (held_back.wal.descriptor, held_back._descriptor) for end in (4, 8)]


@pytest.mark.slow
def test_a_failed_step_of_a_checkpoint_keeps_the_write_ahead_log(held_back, monkeypatch):
    def fail_on_database(descriptor, _end):
        if descriptor == held_back._descriptor:
            raise OSError(errno.ENOSPC, "the disk refuses")

    monkeypatch.setattr(gradual_write, "write_behind", fail_on_database)
    with pytest.raises(StorageFailed, match="ENOSPC") as raised:
        checkpoint(held_back)
    assert not raised.value.may_pass
    assert held_back.wal.size() > 10 * STEP_BYTES


@pytest.mark.slow
def test_the_pauses_do_not_count_as_a_hung_disk(store, tmp_path, monkeypatch):
    waited = []

    def step(_descriptor, _end):
        waited.extend(call.waited_ms(1000) for call in calls_in(tmp_path) if call.path)

    monkeypatch.setattr(gradual_write, "write_behind", step)
    store.apply(LARGE)
    store.flush()
    assert waited == [0] * 10


def test_the_progress_of_one_thread_does_not_hide_that_another_hangs(tmp_path, monkeypatch):
    monkeypatch.setattr("raft_engine.storage.disk_calls.PROGRESS_S", 3600)
    call = DiskCall(tmp_path)
    with call:
        call.waited_ms(0)
        other = threading.Thread(target=DiskCall.note_progress)
        other.start()
        other.join()
        assert call.waited_ms(1000) == 1000
