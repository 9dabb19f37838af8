"""A database of format 1 gets page checksums when it is opened or installed."""

from __future__ import annotations

import errno
import shutil
from contextlib import closing
from unittest.mock import Mock

import pytest

from raft_engine.errors import StorageFailed
from raft_engine.kv import key_window
from raft_engine.kv.commands import Delete, Put
from raft_engine.kv.disk.disk_store import DiskStore
from raft_engine.kv.memory_store import MemoryStore
from raft_engine.kv.sqlite.database import Pinned
from raft_engine.kv.sqlite.tables import item_crc
from raft_engine.storage.files import Files
from tests.kv.database_files import alter, execute, without_checksums
from tests.kv.entries import Log, digest

pytestmark = pytest.mark.slow


@pytest.fixture(autouse=True)
def kind(monkeypatch) -> None:
    """Only the disk here."""
    monkeypatch.setattr(key_window, "KEYS_MIN", 3)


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


def test_the_converted_store_goes_on_like_one_that_was_not_converted(old, tmp_path):
    shutil.copytree(old[0], tmp_path / "twin")
    with converting(old[0]) as store, closing(DiskStore(tmp_path / "twin")) as twin:
        assert (store.verifies_absence, twin.verifies_absence, names(old[0])) == (True, False, ["state-2.db"])
        assert (digest(store), store.applied(), store.alarms(1)) == (old[1], twin.applied(), ())
        for idempotency_key in (b"4", b"new", b"2"):  # remembered, unknown, and forgotten by then
            for each in (store, twin):
                Log(each).operate(Put(b"after", idempotency_key), idempotency_key=idempotency_key)
            assert digest(store) == digest(twin)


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
        assert store.verifies_absence
    formats = []
    for number, image in enumerate(images):
        (crashed := tmp_path / f"crashed{number}").mkdir()
        for name, content in image.items():
            (crashed / name).write_bytes(content)
        with closing(DiskStore(crashed)) as store:
            assert (digest(store), len(names(crashed))) == (expected, 1)
            formats.append(store.verifies_absence)
        with converting(crashed) as store:
            assert (digest(store), store.verifies_absence) == (expected, True)
    assert formats == sorted(formats)
    assert set(formats) == {False, True}


class Small(Files):
    def free_bytes(self, path):
        return 100_000


class Filling(Files):
    def fsync(self, descriptor):
        raise OSError(errno.ENOSPC, "No space left on device")


@pytest.mark.parametrize(("files", "why"), [(Small(), "0.1 MiB are"), (Filling(), "No space left")])
def test_without_space_the_old_file_serves_until_the_next_start(old, files, why):
    with converting(old[0], files) as store:
        [alarm] = store.alarms(1)
        assert (alarm.code, why in alarm.detail) == ("state_unchecked", True)
        assert (digest(store), store.damage, names(old[0])) == (old[1], "", ["state-1.db"])
    with converting(old[0]) as store:
        assert (digest(store), store.verifies_absence, store.alarms(1)) == (old[1], True, ())


def test_an_old_file_that_a_leader_sends_is_converted(old, tmp_path):
    with converting(old[0], Small()) as store, closing(store.hold_file()) as held:
        (sent := tmp_path / "sent").write_bytes(held.read(0, held.size()))
    with converting(tmp_path / "receiver") as receiver:
        receiver.check_file(sent, store.last_applied, lambda _share: None)
        receiver.restore_file(sent, store.last_applied)
        assert (digest(receiver), receiver.verifies_absence) == (old[1], True)
    assert names(tmp_path / "receiver") == ["state-3.db"]


def test_an_installed_snapshot_ends_the_alarm(old):
    newer = Log(MemoryStore())
    newer.put(b"newer")
    with converting(old[0], Small()) as store:
        store.restore(newer.store.snapshot(), newer.store.last_applied)
        assert store.alarms(1) == ()


def cut_short_with_valid_crc(path):
    key = b"0006"
    with closing(Pinned(path)) as view:
        revision = view.connection.execute("SELECT revision FROM items WHERE key = ?", (key,)).get
    execute(path, "UPDATE items SET value = ?, crc = ? WHERE key = ?", b"", item_crc(key, b"", revision), key)


DAMAGES = {
    "is altered": lambda path: execute(path, "UPDATE items SET revision = 99 WHERE rowid = 7"),
    "3999 of 4000 keys": lambda path: execute(path, "DELETE FROM items WHERE rowid = 7"),
    "215950 of 216000 bytes": cut_short_with_valid_crc,
    "structure": lambda path: alter(path, (int.from_bytes(path.read_bytes()[32:36]) - 1) * 4096 + 8, (2).to_bytes(4)),
}


@pytest.mark.parametrize("message", DAMAGES)
def test_damage_is_recorded_and_gets_no_checksum(old, message):
    DAMAGES[message](old[0] / "state-1.db")
    with converting(old[0]) as store:
        assert (message in store.damage, store.known_damage.is_proven) == (True, True)
    assert names(old[0]) == ["state-1.db"]


def test_damage_in_an_installed_file_is_recorded(old, tmp_path):
    with closing(DiskStore(old[0])) as store:
        last = store.last_applied
    DAMAGES["is altered"](old[0] / "state-1.db")
    with converting(tmp_path / "receiver") as receiver:
        receiver.restore_file(old[0] / "state-1.db", last)
        assert "is altered" in receiver.damage


def test_a_failed_rename_fails_the_opening_and_keeps_the_old_file(old, monkeypatch):
    with monkeypatch.context() as patch:
        patch.setattr(Files, "rename", Mock(side_effect=OSError(errno.EIO, "Input/output error")))
        with pytest.raises(StorageFailed):
            converting(old[0])
    with closing(DiskStore(old[0])) as store:
        assert (digest(store), names(old[0])) == (old[1], ["state-1.db"])
