"""A database of format 1 gets page checksums while the store goes on."""

from __future__ import annotations

import errno
import math
import random
import shutil
import threading
from contextlib import closing
from queue import Queue
from unittest.mock import Mock

import pytest

from raft_engine.errors import StorageFailed
from raft_engine.kv.commands import Delete, Put
from raft_engine.kv.disk import conversion, disk_store, layer_writer
from raft_engine.kv.disk.disk_store import DiskStore
from raft_engine.kv.memory_store import MemoryStore
from raft_engine.storage.files import Files
from tests.kv.database_files import alter, execute, without_checksums
from tests.kv.entries import Log, digest
from tests.polling import DEADLINE_S, wait_until

pytestmark = pytest.mark.slow


@pytest.fixture(autouse=True)
def kind(monkeypatch) -> None:
    """Only the disk here."""
    monkeypatch.setattr(layer_writer, "IDLE_S", 0.005)
    monkeypatch.setattr(disk_store, "REMEMBERED_MAX", 3)


@pytest.fixture
def old(tmp_path):
    """The directory of a database of format 1 with free pages, and its digest."""
    with without_checksums(), closing(DiskStore(tmp_path / "sm")) as store:
        log = Log(store)
        for part in range(5):
            log.operate(*[Put(b"%d%03d" % (part, key), bytes(50)) for key in range(1000)], idempotency_key=b"%d" % part)
        store.flush()
        log.operate(*[Delete(b"4%03d" % key) for key in range(1000)])
        return tmp_path / "sm", digest(store)


def converting(directory, files=None):
    return closing(DiskStore(directory, files=files, write_after_s=0.001, converts=True))


def names(directory):
    return sorted(path.name for path in directory.glob("*.db"))


def test_writes_between_all_steps_are_in_the_new_file(old, tmp_path, monkeypatch):
    draw, catch_up, steps = random.Random(1), conversion._Attempt._catch_up, []
    is_open = threading.Event()  # the conversion may begin before `store` is assigned
    shutil.copytree(old[0], tmp_path / "twin")

    def write_and_catch_up(attempt):
        assert is_open.wait(120)
        if not attempt.copied.done():
            keys = {b"%d%03d" % (draw.randrange(6), draw.randrange(1000)) for _ in range(200)}
            steps.append([Put(key, bytes(draw.randrange(90))) if draw.random() < 0.6 else Delete(key) for key in keys])
            Log(store).operate(*steps[-1], idempotency_key=b"step%d" % len(steps))
            store.flush()
        catch_up(attempt)

    monkeypatch.setattr(conversion._Attempt, "_catch_up", write_and_catch_up)
    with converting(old[0]) as store, closing(DiskStore(tmp_path / "twin")) as twin:
        is_open.set()
        wait_until(lambda: store.verifies_absence)
        for number, operations in enumerate([*steps, [Put(b"after", b"")]], 1):
            Log(twin).operate(*operations, idempotency_key=b"step%d" % number)
        Log(store).operate(Put(b"after", b""), idempotency_key=b"step%d" % (len(steps) + 1))
        assert len(steps) > 4
        assert digest(store) == digest(twin)
        assert not twin.verifies_absence
    assert names(old[0]) == ["state-2.db"]


def test_a_crash_at_any_step_leaves_the_whole_state(old, tmp_path):
    directory, expected = old
    images, synced = [], {}

    class Watched(Files):
        def look(self):
            """Keep the directory as a power failure may leave it: a new file has only what was synced."""
            image = {path.name: path.read_bytes() for path in directory.glob("*.db")}
            images.append(image | {name: synced.get("converting.db", b"x" * 4096) for name in image if name != "state-1.db"})

        def fsync(self, descriptor):
            self.look()
            synced["converting.db"] = self.pread(descriptor, self.size(descriptor), 0)

        def rename(self, source, target):
            self.look()
            super().rename(source, target)
            self.look()

        def unlink(self, path):
            super().unlink(path)
            self.look()

    with converting(directory, Watched()) as store:
        wait_until(lambda: store.verifies_absence)
    formats = []
    for number, image in enumerate(images):
        (crashed := tmp_path / f"crashed{number}").mkdir()
        for name, content in image.items():
            (crashed / name).write_bytes(content)
        with closing(DiskStore(crashed)) as store:
            assert (digest(store), len(names(crashed))) == (expected, 1)
            formats.append(store.verifies_absence)
    assert formats == sorted(formats)
    assert set(formats) == {False, True}


def test_it_waits_for_space_and_the_old_file_is_sent_meanwhile(old, tmp_path):
    class Small(Files):
        free = 100_000

        def free_bytes(self, path):
            return self.free

    with converting(old[0], files := Small()) as store:
        wait_until(lambda: store.alarms(1))
        [alarm] = store.alarms(1)
        assert (alarm.code, "0.1 MiB are" in alarm.detail) == ("state_unchecked", True)
        assert (digest(store), names(old[0])) == (old[1], ["state-1.db"])
        with closing(store.hold_file()) as held:
            (sent := tmp_path / "sent").write_bytes(held.read(0, held.size()))
        with converting(tmp_path / "receiver", Files()) as receiver:
            receiver.check_file(sent, store.last_applied, lambda _share: None)
            receiver.restore_file(sent, store.last_applied)
            wait_until(lambda: receiver.verifies_absence)
            assert digest(receiver) == old[1]
        files.free = 10**9
        wait_until(lambda: store.verifies_absence)
        assert (digest(store), store.alarms(1)) == (old[1], ())


@pytest.mark.parametrize(
    ("damage", "message"), [("value", "is altered"), ("row", "3999 of 4000 keys"), ("free page", "structure")]
)
def test_damage_gets_no_checksum(old, damage, message):
    path = old[0] / "state-1.db"
    if damage == "free page":
        alter(path, (int.from_bytes(path.read_bytes()[32:36]) - 1) * 4096 + 8, (2).to_bytes(4))
    else:
        execute(path, f"{'DELETE FROM items' if damage == 'row' else 'UPDATE items SET revision = 99'} WHERE rowid = 7")
    with converting(old[0]) as store:
        wait_until(lambda: store.damage)
        assert message in store.damage
    assert names(old[0]) == ["state-1.db"]


def test_an_installed_snapshot_is_not_replaced_by_the_conversion(old, monkeypatch):
    newer, copy, is_open = Log(MemoryStore()), conversion._Attempt._copy, threading.Event()
    for _ in range(20):
        newer.put(b"newer")

    def copy_and_install(attempt):
        copy(attempt)
        assert is_open.wait(120)
        store.restore(newer.store.snapshot(), newer.store.last_applied)

    monkeypatch.setattr(conversion._Attempt, "_copy", copy_and_install)
    with converting(old[0]) as store:
        is_open.set()
        wait_until(lambda: store.verifies_absence and names(old[0]) == ["state-2.db"])
        assert digest(store) == digest(newer.store)


@pytest.mark.parametrize("has_failed", [False, True])
def test_an_installed_file_does_not_wait_for_the_retry_of_the_file_before(old, tmp_path, monkeypatch, has_failed):
    sent, finish, tried = shutil.copy(old[0] / "state-1.db", tmp_path / "sent"), conversion._Attempt.finish, []
    monkeypatch.setattr(conversion, "RETRY_S", math.inf)
    monkeypatch.setattr(layer_writer, "IDLE_S", 3600)  # only `make_durable` continues the conversion

    def fail_in_the_first_file(attempt):
        tried.append(attempt.source.path.name)
        if tried[-1] == "state-1.db":
            raise OSError(errno.ENOSPC, "No space left on device")
        finish(attempt)

    monkeypatch.setattr(conversion._Attempt, "finish", fail_in_the_first_file)
    with converting(old[0]) as store:
        if has_failed:
            wait_until(lambda: store.make_durable() and tried)
        store.make_durable()
        store.flush()
        assert bool(store.alarms(1)) == has_failed
        store.restore_file(sent, store.last_applied)
        store.make_durable()
        store.flush()
        assert names(old[0]) == ["converting.db", "state-2.db"]
        wait_until(lambda: store.make_durable() and store.verifies_absence)
        assert digest(store) == old[1]


def test_a_failed_rename_beside_an_open_view_is_reported(old, monkeypatch):
    monkeypatch.setattr(layer_writer, "IDLE_S", 3600)
    monkeypatch.setattr(Files, "rename", Mock(side_effect=OSError(errno.EIO, "Input/output error")))
    with converting(old[0]) as store:
        store.watch_failure((failures := Queue()).put)
        store.make_durable()
        store.flush()
        store._converter._attempt.copied.result(DEADLINE_S)
        with closing(store.present_view()) as view:
            store._writer._thread.join(DEADLINE_S)
            assert isinstance(failures.get_nowait(), StorageFailed)
            assert sum(block.row_count for block in view.blocks()) == 4000
    with closing(DiskStore(old[0])) as store:
        assert (digest(store), names(old[0])) == (old[1], ["state-1.db"])
