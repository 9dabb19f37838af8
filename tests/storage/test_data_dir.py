"""The data directory of a node: its files, its bootstrap, a wipe, and the undoing of a wipe."""

from __future__ import annotations

import os
import random
import shutil
from collections.abc import Callable, Iterator
from contextlib import closing
from pathlib import Path

import msgspec
import pytest

from raft_engine.errors import Damaged, DirectoryLocked, StorageError, StorageFailed, WouldLose, WrongDirectory
from raft_engine.storage.directory.data_dir import DataDir
from raft_engine.testing.storage_cases.given import blanks, log_id, membership, read, stored, write
from raft_engine.types.bootstrap import BootstrapState
from raft_engine.types.entry import EntryKind
from raft_engine.types.hard_state import HardState, Recovery
from raft_engine.types.ids import NodeId
from raft_engine.types.log_id import BEFORE_LOG
from tests.storage.data_dirs import BARRIER, VOTED, assert_as_before, open_dir, remove, started, used
from tests.storage.disks import CountingFiles, FailingFiles, PowerCut, VolatileFiles


@pytest.fixture
def directory(tmp_path):
    with closing(used(tmp_path / "n1")) as directory:
        yield directory


def cut_at_each_call(original: Path, step: Callable[[DataDir], object]) -> Iterator[Path]:
    """Yield a copy of the directory for each disk call of `step`: the power failed at that call."""
    probe = CountingFiles()
    with closing(open_dir(shutil.copytree(original, original.with_name("probe")), probe)) as directory:
        before = probe.calls
        step(directory)
        after = probe.calls
    for fatal in range(before + 1, after + 1):
        path = shutil.copytree(original, original.with_name(f"n{fatal}"))
        files = VolatileFiles(fatal)
        directory = open_dir(path, files)
        with pytest.raises(PowerCut):
            step(directory)
        files.fatal = None
        directory.close()
        files.lose(random.Random(fatal))
        yield path


# --- opening --------------------------------------------------------------------------------------


def test_a_new_directory_is_blank_and_private(tmp_path):
    directory = open_dir(tmp_path / "n1")
    assert directory.identity.bootstrap_state is BootstrapState.BLANK
    assert directory.log.state().last == BEFORE_LOG
    assert directory.log.hard_state() == HardState()
    assert directory.snapshots.newest() is None
    assert (tmp_path / "n1").stat().st_mode & 0o777 == 0o700
    directory.close()
    assert {path.stat().st_mode & 0o077 for path in (tmp_path / "n1").rglob("*")} == {0}


def test_everything_is_there_after_reopening(tmp_path):
    directory = used(tmp_path / "n1")
    identity, state = directory.identity, directory.log.state()
    directory.close()
    directory = open_dir(tmp_path / "n1")
    assert directory.identity == msgspec.structs.replace(identity, boot_count=2)
    assert (directory.log.state(), directory.log.hard_state()) == (state, VOTED)
    assert directory.snapshots.newest().last_log_id == log_id(1, 30)
    directory.close()


def test_a_directory_is_open_once(tmp_path):
    directory = open_dir(tmp_path / "n1")
    with pytest.raises(DirectoryLocked, match=f"process {os.getpid()} "):
        open_dir(tmp_path / "n1")
    directory.close()
    open_dir(tmp_path / "n1").close()


def test_a_directory_that_is_refused_is_not_left_locked(tmp_path):
    open_dir(tmp_path / "n1").close()
    with pytest.raises(WrongDirectory):
        DataDir(tmp_path / "n1", "demo", NodeId(9))
    open_dir(tmp_path / "n1").close()


def test_the_stores_can_be_closed_and_opened_again_under_the_same_lock(directory, tmp_path):
    directory.close_stores()
    with pytest.raises(DirectoryLocked):
        open_dir(tmp_path / "n1")
    directory.open_stores()
    assert directory.log.state().last == log_id(1, 50)
    assert directory.identity.boot_count == 1


def fail_after_closing(store, monkeypatch) -> None:
    close = store.close

    def failing() -> None:
        close()
        raise OSError("closing failed")

    monkeypatch.setattr(store, "close", failing)


@pytest.mark.parametrize("store", ["log", "snapshots"])
def test_the_stores_can_be_opened_again_after_closing_has_failed(directory, monkeypatch, store):
    fail_after_closing(getattr(directory, store), monkeypatch)
    with pytest.raises(OSError, match="closing failed"):
        directory.close_stores()
    directory.close_stores()
    directory.open_stores()
    assert directory.log.state().last == log_id(1, 50)


def test_the_lock_is_released_although_closing_fails(tmp_path, monkeypatch):
    directory = open_dir(tmp_path / "n1")
    fail_after_closing(directory.log, monkeypatch)
    with pytest.raises(OSError, match="closing failed"):
        directory.close()
    open_dir(tmp_path / "n1").close()


@pytest.mark.slow
def test_a_broken_disk_is_one_clear_error(tmp_path):
    probe = FailingFiles()
    open_dir(tmp_path / "probe", probe).close()
    for fatal in range(1, probe.calls + 1):
        with pytest.raises(StorageFailed, match="EIO"):
            open_dir(tmp_path / f"n{fatal}", FailingFiles(fatal))


@pytest.mark.slow
def test_killed_at_any_call_of_the_first_start_the_next_start_works(tmp_path):
    probe = CountingFiles()
    open_dir(tmp_path / "probe", probe).close()
    for fatal in range(1, probe.calls + 1):
        path = tmp_path / f"n{fatal}"
        files = VolatileFiles(fatal)
        with pytest.raises(PowerCut):
            open_dir(path, files)
        files.lose(random.Random(fatal))
        directory = open_dir(path)
        assert directory.log.state().last == BEFORE_LOG
        directory.close()


# --- what must be there together ------------------------------------------------------------------


@pytest.mark.parametrize(
    ("part", "message"),
    [
        ("log", "the log is missing"),
        ("log/marks", "the log is missing"),
        ("hard_state", "hard state is missing"),
        ("identity.json", "identity.json is missing"),
        ("snapshots", "no snapshot|newest snapshot ends with entry 0"),
        ("log/00000000000000000001.seg", "missing"),
    ],
)
def test_a_node_does_not_go_on_without_what_it_promised_on(part, message, tmp_path):
    used(tmp_path / "n1").close()
    remove(tmp_path / "n1", part)
    with pytest.raises(Damaged, match=message) as caught:
        open_dir(tmp_path / "n1")
    assert "raftctl rejoin-node NODE" in caught.value.hint
    assert ("new incarnation" in caught.value.hint) is (part in {"hard_state", "identity.json"})
    assert "raftctl rejoin-node" in caught.value.hint
    # Nothing was put in the place of what is gone: a second start must not succeed either.
    with pytest.raises(Damaged, match=message):
        open_dir(tmp_path / "n1")


def test_a_directory_emptied_by_hand_is_a_new_node(tmp_path):
    directory = used(tmp_path / "n1")
    incarnation = directory.identity.incarnation
    directory.close()
    for part in list((tmp_path / "n1").iterdir()):
        remove(tmp_path / "n1", part.name)
    directory = open_dir(tmp_path / "n1")
    assert directory.identity.incarnation != incarnation
    assert directory.identity.bootstrap_state is BootstrapState.BLANK
    directory.close()


def test_a_blank_node_without_a_log_is_no_loss(tmp_path):
    open_dir(tmp_path / "n1").close()
    remove(tmp_path / "n1", "log")
    open_dir(tmp_path / "n1").close()


def test_a_log_reset_to_a_snapshot_and_still_empty_is_no_loss(tmp_path):
    directory = used(tmp_path / "n1")
    directory.snapshots.build(log_id(7, 100), stored(1, 1, 1), [b"installed"])
    directory.log.reset(log_id(7, 100))
    directory.close()
    directory = open_dir(tmp_path / "n1")
    assert directory.log.state().last == log_id(7, 100)
    directory.close()


# --- bootstrap ------------------------------------------------------------------------------------


def test_the_first_entry_is_the_first_configuration_and_the_same_on_every_node(tmp_path):
    records = []
    for name in ("n1", "n2"):
        directory = started(tmp_path / name)
        assert directory.ensure_first_entry()
        (first,) = read(directory.log, 1, 1)
        assert (first.term, first.node_id, first.index, first.kind) == (0, 0, 1, EntryKind.MEMBERSHIP)
        assert directory.log.state().memberships[0].membership == membership(1, 2, 3)
        assert directory.identity.log_created
        records.append(first.record)
        directory.close()
    assert records[0] == records[1]


@pytest.mark.parametrize("state", [BootstrapState.BLANK, BootstrapState.PREPARED])
def test_a_node_that_was_not_started_gets_no_first_entry(state, tmp_path):
    directory = started(tmp_path / "n1")
    directory.save_identity(msgspec.structs.replace(directory.identity, bootstrap_state=state))
    assert not directory.ensure_first_entry()
    assert directory.log.state().last == BEFORE_LOG
    directory.close()


def test_the_first_entry_is_written_once(tmp_path):
    directory = started(tmp_path / "n1")
    assert [directory.ensure_first_entry() for _ in range(2)] == [True, False]
    directory.close()
    directory = open_dir(tmp_path / "n1")
    assert not directory.ensure_first_entry()
    assert directory.log.state().last.index == 1
    directory.close()


@pytest.mark.slow
def test_a_node_killed_at_any_call_of_its_bootstrap_finishes_it_at_the_next_start(tmp_path):
    (tmp_path / "probe").mkdir()
    probe = CountingFiles()
    directory = started(tmp_path / "probe" / "n", probe)
    before = probe.calls
    directory.ensure_first_entry()
    after = probe.calls
    directory.close()
    for fatal in range(before + 1, after + 1):
        path = tmp_path / f"{fatal}" / "n"
        path.parent.mkdir()
        files = VolatileFiles(fatal)
        directory = started(path, files)
        with pytest.raises(PowerCut):
            directory.ensure_first_entry()
        files.fatal = None
        directory.close()
        files.lose(random.Random(fatal))
        directory = open_dir(path)
        directory.ensure_first_entry()
        assert directory.log.state().last.index == 1, fatal
        assert directory.identity.log_created
        directory.close()


def test_a_log_that_comes_by_replication_is_noted_before_its_first_segment_is_made(tmp_path):
    directory = open_dir(tmp_path / "n1")
    assert not directory.identity.log_created
    write(directory.log, blanks(1, 2))
    assert directory.identity.log_created
    directory.close()
    remove(tmp_path / "n1", "log")
    with pytest.raises(Damaged):
        open_dir(tmp_path / "n1")


def test_a_node_that_got_only_a_snapshot_is_not_blank(tmp_path):
    with closing(open_dir(tmp_path / "n1")) as directory:
        directory.log.reset(log_id(1, 9))
        assert directory.identity.log_created


def test_what_was_promised_for_good_is_not_taken_back_by_an_older_identity(tmp_path):
    directory = open_dir(tmp_path / "n1")
    older = directory.identity
    directory.mark_log_created()
    directory.save_identity(msgspec.structs.replace(older, bootstrap_state=BootstrapState.PREPARED))
    assert directory.identity.log_created
    assert directory.identity.bootstrap_state is BootstrapState.PREPARED
    directory.close()


# --- wiping ---------------------------------------------------------------------------------------


def assert_wiped(directory: DataDir, retired: str) -> None:
    assert directory.log.state().last == BEFORE_LOG
    assert directory.log.hard_state().vote == VOTED.vote
    assert directory.log.hard_state().recovery == Recovery(BARRIER, "rejoin")
    assert directory.snapshots.newest() is None
    assert not directory.state_machine_path.exists()
    assert (directory.path / retired / "sm" / "data").read_text() == "mine"
    assert list((directory.path / retired / "log").glob("*.seg"))
    assert list((directory.path / retired / "snapshots").glob("*.snap"))


def test_a_wipe_keeps_vote_and_incarnation_and_retires_the_rest(tmp_path):
    directory = used(tmp_path / "n1")
    identity = directory.identity
    retired = directory.wipe(BARRIER, "rejoin")
    directory.open_stores()
    assert_wiped(directory, retired)
    assert directory.identity == identity
    directory.close()
    directory = open_dir(tmp_path / "n1")
    assert_wiped(directory, retired)
    directory.close()


def test_a_wiped_node_fills_its_new_log(tmp_path):
    directory = used(tmp_path / "n1")
    directory.wipe(BARRIER, "rejoin")
    directory.open_stores()
    write(directory.log, blanks(1, 5, term=5))
    directory.close()
    directory = open_dir(tmp_path / "n1")
    assert directory.log.state().last == log_id(5, 5)
    directory.close()
    remove(tmp_path / "n1", "log")
    with pytest.raises(Damaged, match="the log is missing"):
        open_dir(tmp_path / "n1")


def test_a_repeated_wipe_changes_nothing(directory):
    retired = directory.wipe(BARRIER, "rejoin")
    assert directory.wipe(BARRIER, "rejoin") == retired
    directory.open_stores()
    assert_wiped(directory, retired)
    assert [path.name for path in directory.path.glob("retired-*")] == [retired]


def test_a_second_wipe_after_data_came_in_retires_it_too(directory):
    first = directory.wipe(BARRIER, "rejoin")
    directory.open_stores()
    write(directory.log, blanks(1, 5))
    second = directory.wipe(log_id(6, 80), "again")
    assert first != second
    directory.open_stores()
    assert directory.log.state().last == BEFORE_LOG
    assert directory.log.hard_state().recovery.until == log_id(6, 80)


def test_a_second_wipe_never_shortens_the_recovery(directory):
    directory.wipe(log_id(6, 80), "first")
    directory.open_stores()
    write(directory.log, blanks(1, 5))
    directory.wipe(BARRIER, "with an older barrier")
    directory.open_stores()
    assert directory.log.hard_state().recovery.until == log_id(6, 80)


def test_a_node_with_a_damaged_log_can_be_wiped(tmp_path):
    used(tmp_path / "n1").close()
    remove(tmp_path / "n1", "log/00000000000000000001.seg")
    with pytest.raises(Damaged):
        open_dir(tmp_path / "n1")
    directory = open_dir(tmp_path / "n1", open_stores=False)
    directory.wipe(BARRIER, "rejoin")
    directory.open_stores()
    assert directory.log.hard_state() == HardState(VOTED.vote, Recovery(BARRIER, "rejoin"))
    directory.close()


@pytest.mark.slow
@pytest.mark.parametrize("repeat", [True, False], ids=["and repeated", "and the node started"])
def test_killed_at_any_call_of_a_wipe_it_is_finished_once(repeat, tmp_path):
    used(tmp_path / "original").close()
    begun = 0
    for path in cut_at_each_call(tmp_path / "original", lambda directory: directory.wipe(BARRIER, "rejoin")):
        is_begun = (path / "wipe.json").exists() or any(path.glob("retired-*"))
        directory = open_dir(path)
        if repeat:
            directory.wipe(BARRIER, "rejoin")
            directory.open_stores()
        if repeat or is_begun:
            begun += 1
            (retired,) = [found.name for found in path.glob("retired-*")]
            assert_wiped(directory, retired)
        else:
            assert directory.log.state().last == log_id(1, 50)
        assert not (path / "wipe.json").exists()
        directory.close()
    assert begun > 10


# --- taking a wipe back ---------------------------------------------------------------------------


def test_a_wipe_is_taken_back(directory):
    retired = directory.wipe(BARRIER, "rejoin")
    directory.open_stores()
    write(directory.log, blanks(1, 5))
    aside = directory.restore_retired(retired)
    directory.open_stores()
    assert_as_before(directory)
    assert not (directory.path / retired).exists()
    assert list((directory.path / aside / "log").glob("*.seg"))


def test_a_wipe_during_a_recovery_is_taken_back_to_that_recovery(directory):
    directory.wipe(BARRIER, "first")
    directory.open_stores()
    write(directory.log, blanks(1, 5))
    second = directory.wipe(log_id(6, 80), "second")
    directory.restore_retired(second)
    directory.open_stores()
    assert directory.log.hard_state().recovery == Recovery(BARRIER, "first")
    assert directory.log.state().last == log_id(1, 5)


def test_a_node_that_has_gone_on_past_its_recovery_cannot_go_back(directory):
    retired = directory.wipe(BARRIER, "rejoin")
    directory.open_stores()
    write(directory.log, blanks(1, 60, term=5))
    write(directory.log, blanks(61, 61, term=5))
    with pytest.raises(WouldLose, match="continued"):
        directory.restore_retired(retired)
    directory.open_stores()
    directory.log.save_hard_state(VOTED)  # recovered
    with pytest.raises(WouldLose, match="continued"):
        directory.restore_retired(retired)
    directory.open_stores()
    assert directory.log.state().last == log_id(5, 61)


@pytest.mark.parametrize(
    "name",
    ["retired-../n2", "../retired-1", "retired-1/../../x", "log", "", "retired-", "retired-20200101T000000Z", "retired-1\n"],
)
def test_only_a_retired_directory_is_brought_back(directory, name):
    directory.wipe(BARRIER, "rejoin")
    with pytest.raises(StorageError, match="retired data"):
        directory.restore_retired(name)


def test_a_symbolic_link_is_not_brought_back(directory):
    retired = directory.wipe(BARRIER, "rejoin")
    (directory.path / "retired-1").symlink_to(directory.path / retired)
    with pytest.raises(StorageError, match="retired data"):
        directory.restore_retired("retired-1")


@pytest.mark.full
def test_killed_at_any_call_of_an_undo_it_is_finished_or_had_not_begun(tmp_path):
    directory = used(tmp_path / "original")
    retired = directory.wipe(BARRIER, "rejoin")
    directory.open_stores()
    write(directory.log, blanks(1, 5))
    directory.close()
    outcomes = set()
    for path in cut_at_each_call(tmp_path / "original", lambda directory: directory.restore_retired(retired)):
        directory = open_dir(path)
        is_undone = directory.log.state().last == log_id(1, 50)
        if is_undone:
            assert_as_before(directory)
        else:
            assert directory.log.state().last == log_id(1, 5), path
            assert directory.log.hard_state().recovery == Recovery(BARRIER, "rejoin")
        outcomes.add(is_undone)
        assert not (path / "restore.json").exists()
        directory.close()
    assert outcomes == {True, False}


def test_free_space_is_a_number_of_bytes(tmp_path):
    directory = open_dir(tmp_path / "n1")
    assert 0 < directory.free_bytes() <= shutil.disk_usage(tmp_path).total
    directory.close()


def test_a_directory_that_is_gone_is_not_measured_as_a_full_disk(tmp_path):
    directory = open_dir(tmp_path / "gone" / "n1")
    shutil.rmtree(tmp_path / "gone")
    assert 0 < directory.free_bytes() <= shutil.disk_usage(tmp_path).total
    directory.close()
