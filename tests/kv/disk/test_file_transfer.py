"""The database as a snapshot: made durable, sent as a file, checked, installed and scrubbed."""

from __future__ import annotations

import os
import shutil
import threading
from contextlib import closing
from pathlib import Path

import pytest

from raft_engine.errors import Damaged, StorageError, StorageFailed
from raft_engine.kv.commands import BadCommand, Put
from raft_engine.kv.digests import MARK_DATA
from raft_engine.kv.disk import disk_store, file_transfer, layer_writer, open_views, reserved_file
from raft_engine.kv.disk.disk_store import DiskStore
from raft_engine.kv.disk.file_transfer import ArrivingPages, check_database
from raft_engine.kv.sqlite.database import Pinned
from raft_engine.storage.files import Files
from raft_engine.types.entry import EntryKind
from raft_engine.types.log_id import LogId
from tests.kv.database_files import execute
from tests.kv.entries import Log, digest
from tests.polling import wait_until

GOLDEN = Path(__file__).parents[2] / "storage" / "golden"


@pytest.fixture(autouse=True)
def kind() -> None:
    """Only the disk here."""


class Recorded(Files):
    """Records the calls that order changes, and the content of each file when it was synced."""

    def __init__(self) -> None:
        self.calls: list[str] = []
        self.synced: dict[str, bytes] = {}

    def fsync(self, descriptor):
        super().fsync(descriptor)
        self.synced[Path(f"/proc/self/fd/{descriptor}").readlink().name] = self.pread(descriptor, self.size(descriptor), 0)

    def fsync_dir(self, path):
        self.calls.append(f"sync {path.name}")
        super().fsync_dir(path)

    def rename(self, source, target):
        self.calls.append(f"rename to {target.name}")
        super().rename(source, target)

    def unlink(self, path):
        self.calls.append(f"unlink {path.name}")
        super().unlink(path)


@pytest.fixture
def stores(tmp_path):
    made = []

    def make(name, files=None):
        made.append(DiskStore(tmp_path / name, files=files, write_after_s=0.001))
        return Log(made[-1])

    yield make
    for store in made:
        store.close()


def fill(log: Log, value: bytes) -> None:
    log.operate(*[Put(b"key%04d" % number, value * 100) for number in range(500)], idempotency_key=b"fill" + value)
    log.store.flush()


def older_view(log: Log):
    """Return a snapshot that is being read, and so prevents checkpoints."""
    chunks = log.store.snapshot()
    next(chunks)
    return chunks


def saved(held, size: int, path: Path) -> Path:
    path.write_bytes(b"".join(held.read(offset, 30_000) for offset in range(0, size, 30_000)))
    return path


def alter_a_value(path: Path) -> None:
    execute(path, "UPDATE items SET value = x'00' WHERE key = ?", b"key0321")


def test_a_point_survives_a_power_failure_beside_a_view(stores, tmp_path):
    log = stores("sm", files := Recorded())
    fill(log, b"a")
    log.store.make_durable()
    files.synced.clear()
    view = older_view(log)
    log.put(b"newest")
    assert log.store.make_durable() > 50_000
    (tmp_path / "crashed").mkdir()
    shutil.copy(tmp_path / "sm" / "state-1.db", tmp_path / "crashed")
    (tmp_path / "crashed" / "state-1.db-wal").write_bytes(files.synced.get("state-1.db-wal", b""))
    assert stores("crashed").store.applied() == log.store.last_applied
    view.close()


def test_the_first_database_of_a_new_cluster_is_durable(stores, tmp_path):
    log = stores("sm")
    fill(log, b"a")
    (tmp_path / "new").mkdir()
    disk_store.build_first(tmp_path / "new", log.store.snapshot(), log.store.last_applied, files := Recorded())
    assert files.calls == ["sync new"]
    (tmp_path / "crashed").mkdir()
    (tmp_path / "crashed" / "state-1.db").write_bytes(files.synced["state-1.db"])
    assert digest(stores("crashed").store) == digest(log.store)


def test_a_failed_sync_fails_the_point_and_the_store(stores):
    class Failing(Files):
        def fsync(self, descriptor):
            raise OSError(5, "Input/output error")

    log = stores("sm", Failing())
    log.put(b"key")
    for call in (log.store.make_durable, log.store.make_durable, lambda: log.put(b"key")):
        with pytest.raises(StorageFailed, match="EIO"):
            call()


@pytest.mark.slow
@pytest.mark.parametrize("beside_a_view", [False, True])
def test_a_held_file_keeps_its_state_while_the_store_goes_on(stores, tmp_path, beside_a_view):
    log = stores("sm")
    fill(log, b"a")
    view = older_view(log) if beside_a_view else None
    fill(log, b"b")
    last, expected = log.store.last_applied, digest(log.store)
    held = log.store.hold_file()
    size = held.size()
    del view
    for value in (b"cc", b"ddd"):
        fill(log, value)
        log.store.make_durable()
    assert check_database(saved(held, size, tmp_path / "sent"), last, print) == expected
    assert log.store.digest_at(last.index).value.result() == expected
    held.close()
    with pytest.raises(StorageError, match="was cancelled"):
        held.read(0, 1)
    wait_until(lambda: log.store.view_count == 0)
    assert not list((tmp_path / "sm").glob("*.tmp"))


def test_a_slow_transfer_continues_from_a_copy(stores, tmp_path, monkeypatch):
    monkeypatch.setattr(open_views, "HELD_BACK_BYTES_MAX", 10_000)
    log = stores("sm")
    fill(log, b"a")
    last, expected = log.store.last_applied, digest(log.store)
    held = log.store.hold_file()
    size, first = held.size(), held.read(0, 30_000)
    fill(log, b"b")
    wait_until(lambda: log.store.view_count == 0)
    wait_until(lambda: log.store.make_durable() and (tmp_path / "sm" / "state-1.db-wal").stat().st_size == 0)
    assert held.read(0, 30_000) == first
    assert check_database(saved(held, size, tmp_path / "sent"), last, print) == expected
    held.close()


@pytest.mark.slow
@pytest.mark.parametrize(("free_mib", "is_sent"), [(33, True), (1, False)])
def test_a_transfer_leaves_the_space_that_the_log_needs(stores, tmp_path, monkeypatch, free_mib, is_sent):
    monkeypatch.setattr(open_views, "HELD_BACK_BYTES_MIN", 10_000)
    log = stores("sm")
    fill(log, b"a")
    with closing(log.store.hold_file()) as held:
        size = held.size()
        monkeypatch.setattr(Files, "free_bytes", lambda *_: free_mib * 2**20)
        fill(log, b"b" * 8)
        wait_until(lambda: log.store.view_count == 0 and log.store._writer.now.database.wal.size() == 0)
        if is_sent:
            assert len(held.read(0, size)) == size
        else:
            with pytest.raises(StorageError, match="was cancelled"):
                held.read(0, size)


def test_another_reader_that_holds_the_write_ahead_log_is_an_alarm(stores, tmp_path, monkeypatch):
    monkeypatch.setattr(disk_store, "ALARM_BYTES", 10_000)
    monkeypatch.setattr(disk_store, "ALARM_AFTER_S", 0)
    monkeypatch.setattr(layer_writer, "IDLE_S", 0.01)
    log = stores("sm")
    with closing(log.store.present_view()):
        fill(log, b"a")
        assert log.store.alarms(1) == ()
        other = Pinned(tmp_path / "sm" / "state-1.db")
    fill(log, b"b")
    assert [alarm.code for alarm in log.store.alarms(1)] == ["wal_held"]
    other.close()
    wait_until(lambda: log.store.alarms(1) == ())


def test_the_end_of_a_long_view_is_no_alarm(stores, monkeypatch):
    monkeypatch.setattr(disk_store, "ALARM_BYTES", 10_000)
    monkeypatch.setattr(disk_store, "ALARM_AFTER_S", 0)
    monkeypatch.setattr(layer_writer, "IDLE_S", 3600)
    log = stores("sm")
    with closing(older_view(log)):
        fill(log, b"a")
    assert log.store._writer.now.database.wal.held_back.size > 10_000
    assert log.store.alarms(1) == ()


def test_a_truncated_write_ahead_log_is_closed_once_while_it_is_empty(stores, tmp_path, monkeypatch):
    """Otherwise ext4 writes out the whole log at the end of the next view, which holds the GIL."""
    log, closed, close = stores("sm"), [], os.close

    def recording_close(descriptor):
        closed.append(os.fstat(descriptor))
        close(descriptor)

    monkeypatch.setattr(os, "close", recording_close)
    fill(log, b"a")
    wal = (tmp_path / "sm" / "state-1.db-wal").stat()
    assert {file.st_size for file in closed if os.path.samestat(file, wal)} == {0}


def test_the_write_ahead_log_shrinks_when_the_last_view_closes(stores, tmp_path, monkeypatch):
    monkeypatch.setattr(layer_writer, "IDLE_S", 0.01)
    log, wal = stores("sm"), tmp_path / "sm" / "state-1.db-wal"
    view = older_view(log)
    fill(log, b"a")
    assert wal.stat().st_size > 50_000
    view.close()
    wait_until(lambda: wal.stat().st_size == 0)


@pytest.fixture
def sent(stores, tmp_path):
    """The file of a leader, its last entry and its digest."""
    log = stores("leader")
    fill(log, b"a")
    with closing(log.store.hold_file()) as held:
        return saved(held, held.size(), tmp_path / "sent"), log.store.last_applied, digest(log.store)


@pytest.mark.slow
def test_an_installed_file_is_the_state_and_its_digest_is_known(stores, sent):
    path, last, expected = sent
    log = stores("sm")
    log.store.check_file(path, last, print)
    log.store.restore_file(path, last)
    assert log.store.digest_at(last.index).value.result(timeout=0) == expected
    assert (log.store.applied(), digest(log.store)) == (last, expected)
    assert isinstance(log.put(b"key", idempotency_key=b"filla"), BadCommand)


def test_the_name_of_an_installed_file_is_durable_before_the_old_one_goes(stores, sent):
    log = stores("sm", files := Recorded())
    assert files.calls[-1] == "sync sm"
    files.calls.clear()
    log.store.restore_file(*sent[:2])
    assert files.calls == ["rename to state-2.db", "sync sm", "unlink state-1.db"]


@pytest.mark.parametrize(
    ("statement", "message"),
    [
        ("UPDATE items SET value = x'00' WHERE rowid = 7", "is altered"),
        ("DELETE FROM items WHERE rowid = 7", "499 of 500 keys"),
        ("DELETE FROM remembered", "idempotency key 0 is missing"),
        ("CREATE TRIGGER gone AFTER INSERT ON items BEGIN DELETE FROM items; END", "other tables"),
        ("UPDATE meta SET log_index = 9", "applied log id"),
    ],
)
def test_a_changed_file_is_refused(sent, statement, message):
    execute(sent[0], statement)
    with pytest.raises(Damaged, match=message):
        check_database(sent[0], sent[1], print)


def test_a_file_that_is_cut_short_or_of_another_entry_is_refused(sent):
    path, last, _ = sent
    with pytest.raises(Damaged, match="state after"):
        check_database(path, LogId(3, 1, 9), print)
    for size in (path.stat().st_size - 4096, 50):
        os.truncate(path, size)
        with pytest.raises(Damaged):
            check_database(path, last, print)


@pytest.mark.parametrize("path", sorted(GOLDEN.glob("**/state-*.db")), ids=lambda path: path.parts[-3])
def test_the_database_of_every_release_may_be_sent(path):
    with closing(Pinned(path, f"{path.as_uri()}?immutable=1")) as view:
        assert check_database(path, view.last_applied, print)


def test_every_digest_reads_the_file_and_damage_ends_transfers(stores, tmp_path):
    log = stores("sm")
    fill(log, b"a")
    digest(log.store)
    alter_a_value(tmp_path / "sm" / "state-1.db")
    with pytest.raises(Damaged, match="key0321"):
        digest(log.store)
    with pytest.raises(Damaged, match="rejoin-node"):
        log.store.hold_file()


def arrived(data, step):
    pages = ArrivingPages()
    pages.add(0, b"an earlier file")
    for offset in range(0, len(data), step):
        pages.add(offset, data[offset : offset + step])
    return pages.are_intact


@pytest.mark.slow
@pytest.mark.parametrize("step", [1000, 4096, 30_001])
def test_every_page_is_verified_as_it_arrives(sent, step):
    data = sent[0].read_bytes()
    assert arrived(data, step)
    assert not arrived(data[:-1], step)
    for page in range(0, len(data), 4096):
        for at in (page + 16, page + 4095):
            assert not arrived(data[:at] + bytes([data[at] ^ 16]) + data[at + 1 :], step)
        assert not arrived(data[:page] + bytes(4096) + data[page + 4096 :], step)


def test_only_the_page_that_sqlite_never_writes_may_be_zeros(sent, monkeypatch):
    data = sent[0].read_bytes()
    monkeypatch.setattr(file_transfer, "_LOCK_PAGE_AT", len(data))
    assert (arrived(data + bytes(4096), 5000), arrived(data + bytes(8192), 5000)) == (True, False)


@pytest.mark.parametrize("is_damaged", [False, True])
def test_the_end_of_a_file_waits_for_a_check_that_is_nearly_done(stores, monkeypatch, is_damaged):
    def check_structure(_view):
        begun.set()
        may_end.wait()
        if is_damaged:
            raise Damaged("a page is misplaced", path="it")

    begun, may_end, log = threading.Event(), threading.Event(), stores("sm")
    monkeypatch.setattr(file_transfer, "LARGE_FILE_BYTES", 1)
    monkeypatch.setattr(file_transfer, "CHECKED_FROM_BYTES", 1)
    monkeypatch.setattr(Pinned, "check_structure", check_structure)
    fill(log, b"a")
    with closing(log.store.hold_file()) as held:
        size = held.size()
        held.read(0, 100)
        begun.wait()
        waiting = len(held.read(100, size)), held.is_checked
        may_end.set()
        log.store.digest_at(log.store.last_applied.index).value.exception()
        assert waiting == (1, False)
        assert (len(held.read(101, size)), held.is_checked, bool(log.store.damage)) == (
            size - 101,
            not is_damaged,
            is_damaged,
        )


@pytest.mark.parametrize("is_requested", [False, True])
def test_a_transfer_ends_although_a_second_one_of_the_same_state_interrupts_its_check(stores, monkeypatch, is_requested):
    def blocks(pinned):
        for block in all_blocks(pinned):
            if pinned.read_count == pinned.key_count:
                is_nearly_done.set()
                may_go_on.wait(60)
            yield block

    is_nearly_done, may_go_on, all_blocks, log = threading.Event(), threading.Event(), Pinned.blocks, stores("sm")
    monkeypatch.setattr(Pinned, "blocks", blocks)
    fill(log, b"a")
    with closing(log.store.hold_file()) as first, closing(log.store.hold_file()) as second:
        size = first.size()
        first.begin_digest()
        assert is_nearly_done.wait(60)
        if is_requested:
            log.store.digest_at(log.store.last_applied.index)
        second.begin_digest()
        may_go_on.set()
        assert log.store.digest_at(log.store.last_applied.index).value.result() == digest(log.store)
        assert (len(first.read(0, size)), first.is_checked, second.is_checked) == (size, is_requested, True)


def test_a_small_file_is_checked_during_a_slow_transfer(stores, monkeypatch):
    monkeypatch.setattr(file_transfer, "SLOW_TRANSFER_S", 0)
    monkeypatch.setattr(file_transfer, "CHECKED_FROM_BYTES", 1)
    log = stores("sm")
    fill(log, b"a")
    with closing(log.store.hold_file()) as held:
        held.size()
        held.read(0, 100)
        log.store.digest_at(log.store.last_applied.index).value.result()
        assert held.is_checked


def test_a_check_that_has_not_begun_is_left_to_the_receiver(stores):
    log = stores("sm")
    fill(log, b"a")
    with closing(log.store.hold_file()) as held:
        size = held.size()
        assert len(held.read(0, size)) == size
        log.store.digest_at(log.store.last_applied.index).value.result()
        assert not held.is_checked


def test_a_file_that_the_sender_has_checked_must_have_the_right_entry_and_gets_its_own_digest(stores, sent):
    path, last, expected = sent
    log = stores("sm")
    with pytest.raises(Damaged, match="state after"):
        log.store.received_file.accept_verified(path, LogId(3, 1, 9))
    log.store.received_file.accept_verified(path, last)
    log.store.restore_file(path, last)
    log.put(b"later")
    assert log.store.digest_at(last.index).value.result() == expected


# --- a file that is reserved for a rebuild --------------------------------------------------------


def reserve(log: Log) -> LogId:
    """Reserve the file at a new mark, and return that entry when the file has been read."""
    log.store.reserved_file.want_at_next_mark()
    log.append(MARK_DATA, EntryKind.BLANK)
    log.store.digest_at(log.store.last_applied.index).value.exception()
    return log.store.last_applied


@pytest.mark.parametrize("is_requested", [False, True])
def test_a_reservation_ends_the_read_of_an_earlier_mark_unless_a_caller_waits_for_it(stores, monkeypatch, is_requested):
    is_reading, may_go_on = threading.Event(), threading.Event()
    monkeypatch.setattr(Pinned, "check_structure", lambda _: is_reading.set() or may_go_on.wait(60))
    log = stores("sm")
    fill(log, b"a")
    log.append(MARK_DATA, EntryKind.BLANK)
    requested = log.store.digest_at(log.store.last_applied.index) if is_requested else None
    assert is_reading.wait(60)
    fill(log, b"b")
    log.store.reserved_file.want_at_next_mark(for_early_copy=True)
    log.append(MARK_DATA, EntryKind.BLANK)
    is_in_file = log.store.reserved_file.lend(log.store.last_applied.index).is_in_file.result()
    may_go_on.set()
    assert is_in_file == (not is_requested)
    assert log.store.digest_at(log.store.last_applied.index).value.result() == digest(log.store)
    assert requested is None or len(requested.value.result()) == 32
    assert not log.store.damage


@pytest.mark.parametrize("is_awaited", [False, True], ids=["scrub", "operator"])
def test_a_reservation_ends_the_scrub_of_an_idle_log(stores, monkeypatch, is_awaited):
    is_reading, may_go_on = threading.Event(), threading.Event()
    monkeypatch.setattr(Pinned, "check_structure", lambda _: is_reading.set() or may_go_on.wait(60))
    log = stores("sm")
    fill(log, b"a")
    unmarked = log.store.digest_view()
    unmarked.is_awaited = is_awaited
    assert is_reading.wait(60)
    fill(log, b"b")
    log.store.reserved_file.want_at_next_mark(for_early_copy=True)
    log.append(MARK_DATA, EntryKind.BLANK)
    is_in_file = log.store.reserved_file.lend(log.store.last_applied.index).is_in_file.result()
    may_go_on.set()
    assert is_in_file == unmarked.value.cancelled() == (not is_awaited)
    assert log.store.digest_at(log.store.last_applied.index).value.result() == digest(log.store)
    assert not log.store.damage


def test_the_read_of_a_witness_ends_the_scrub_of_an_idle_log(stores, monkeypatch):
    is_reading, may_go_on = threading.Event(), threading.Event()
    monkeypatch.setattr(Pinned, "check_structure", lambda _: is_reading.set() or may_go_on.wait(60))
    log = stores("sm")
    fill(log, b"a")
    scrub = log.store.digest_view()
    assert is_reading.wait(60)
    log.store.source.prepare_next_mark()
    log.append(MARK_DATA, EntryKind.BLANK)
    log.store.make_durable()
    may_go_on.set()
    assert scrub.value.cancelled()
    assert log.store.digest_at(log.store.last_applied.index).value.exception() is None


def test_a_reserved_file_has_the_verified_state_at_its_mark_and_is_taken_once(stores, tmp_path):
    log = stores("sm")
    reserve(log)
    fill(log, b"a")
    expected, mark = digest(log.store), reserve(log)
    fill(log, b"b")
    log.append(MARK_DATA, EntryKind.BLANK)
    assert log.store.reserved_file.take(log.store.last_applied) is None
    with closing(log.store.reserved_file.take(mark)) as held:
        assert check_database(saved(held, held.size(), tmp_path / "sent"), mark, print) == expected
        assert held.is_checked
        assert log.store.reserved_file.take(mark) is None
    assert log.store.digest_at(mark.index).value.result() == expected


def test_a_reserved_file_is_not_sent_after_damage_was_found(stores, tmp_path):
    log = stores("sm")
    fill(log, b"a")
    mark = reserve(log)
    log.store.known_damage.record_error(Damaged("a page is altered", path="it"))
    assert log.store.reserved_file.take(mark) is None


def test_a_reserved_file_is_not_sent_after_the_database_was_replaced(stores, sent):
    log = stores("sm")
    mark = reserve(log)
    log.store.restore_file(*sent[:2])
    assert log.store.reserved_file.take(mark) is None


@pytest.mark.parametrize(("module", "limit"), [(reserved_file, "UNUSED_S"), (open_views, "HELD_BACK_BYTES_MAX")])
def test_an_unused_reservation_ends_at_a_limit(stores, monkeypatch, module, limit):
    log = stores("sm")
    mark = reserve(log)
    monkeypatch.setattr(module, limit, 0)
    fill(log, b"a")
    assert (log.store.view_count, log.store.reserved_file.take(mark)) == (0, None)


def test_a_reservation_does_not_force_another_transfer_to_copy_the_file(stores):
    log = stores("sm")
    reserve(log)
    fill(log, b"a")
    with closing(log.store.hold_file()) as held:
        assert held.is_in_file.result()
