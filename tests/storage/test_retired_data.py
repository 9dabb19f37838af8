"""Data that a wipe has retired belong to that wipe. Nothing else restores them, whatever an
operator does with the directories.
"""

from __future__ import annotations

import shutil
from contextlib import closing
from datetime import UTC, datetime
from pathlib import Path

import pytest

from raft_engine.errors import Damaged, StorageError, WouldLose
from raft_engine.storage import generations
from raft_engine.storage.directory.data_dir import DataDir
from raft_engine.storage.files import Files
from raft_engine.storage.generations import read_generation
from raft_engine.storage.hard_state import HardStateFile, read_generations
from raft_engine.storage.inspect.report import describe
from raft_engine.testing.storage_cases.given import blanks, log_id, write
from raft_engine.types.hard_state import HardState, Recovery
from raft_engine.types.log_id import BEFORE_LOG, LogId
from tests.storage.data_dirs import BARRIER, VOTED, assert_as_before, open_dir, remove, used
from tests.storage.digests import digest_of
from tests.storage.disks import PowerCut
from tests.storage.golden.make_wiped import CLUSTER, ENDS, LAST, NODE, SECOND, SEGMENT_BYTES, VOTE

LATER = log_id(6, 90)
REJOIN = Recovery(BARRIER, "rejoin")
GOLDEN = Path(__file__).parent / "golden" / "wiped"
GOLDEN_SHA256 = "10a7c6322392920a76cbf23174852a6cf4469f812bbbabd8a60d559238876a81"
FIRST_WIPE, SECOND_WIPE = ENDS


@pytest.fixture
def directory(tmp_path):
    with closing(used(tmp_path / "n1")) as directory:
        yield directory


@pytest.fixture
def retired(directory) -> str:
    return directory.wipe(BARRIER, "rejoin")


def wiped_again(path: Path) -> tuple[str, str]:
    """A node that was wiped, caught up, and was wiped again; return where its data is: of the first
    wipe, and of the second.
    """
    directory = used(path)
    first = directory.wipe(BARRIER, "first")
    directory.open_stores()
    write(directory.log, blanks(1, 70, term=5))
    directory.log.save_hard_state(VOTED)
    directory.log.sync()
    second = directory.wipe(LATER, "second")
    directory.close()
    return first, second


def move(source: Path, target: Path, *names: str) -> Path:
    """What an operator does with mv: what is in the way goes to a directory of its own, which is
    returned.
    """
    aside = target / f"aside-{len(list(target.glob('aside-*')))}"
    aside.mkdir()
    for name in names or [path.name for path in source.iterdir()]:
        if (target / name).exists():
            (target / name).rename(aside / name)
        (source / name).rename(target / name)
    return aside


def problems(path: Path) -> list[str]:
    return [problem["message"] for problem in describe(path)["problems"]]


def directory_state(path: Path) -> tuple[LogId, HardState]:
    with closing(open_dir(path)) as directory:
        return directory.log.state().last, directory.log.hard_state()


# --- with restore ---------------------------------------------------------------------------------


def test_an_older_wipes_data_is_refused_and_the_present_one_is_named(tmp_path):
    first, second = wiped_again(tmp_path / "n1")
    directory = open_dir(tmp_path / "n1")
    with pytest.raises(WouldLose) as refusal:
        directory.restore_retired(first)
    assert first in str(refusal.value)
    assert second in str(refusal.value)
    directory.open_stores()
    assert directory.log.hard_state() == HardState(VOTED.vote, Recovery(LATER, "second"))
    directory.restore_retired(second)
    directory.open_stores()
    assert (directory.log.state().last, directory.log.hard_state()) == (log_id(5, 70), VOTED)
    directory.close()


def test_two_wipes_in_the_same_second_get_different_names(tmp_path, monkeypatch):
    monkeypatch.setattr(Files, "utc_now", lambda _self: datetime(2026, 1, 1, tzinfo=UTC))
    first, second = wiped_again(tmp_path / "n1")
    assert (first, second) == ("retired-20260101T000000Z", "retired-20260101T000000Z-2")
    directory = open_dir(tmp_path / "n1")
    with pytest.raises(WouldLose, match=f"in {second}"):
        directory.restore_retired(first)
    directory.close()


def test_a_directory_that_was_given_another_name_is_still_the_wipes(directory, retired):
    (directory.path / retired).rename(directory.path / "before the rejoin")
    assert [item["name"] for item in describe(directory.path)["retired"]] == ["before the rejoin"]
    assert problems(directory.path / "before the rejoin") == []
    assert directory.wipe(BARRIER, "rejoin") == "before the rejoin"
    directory.restore_retired("before the rejoin")
    directory.open_stores()
    assert_as_before(directory)


def test_a_copy_does_not_come_back_once_the_wipe_was_undone(tmp_path):
    directory = used(tmp_path / "n1")
    retired = directory.wipe(BARRIER, "rejoin")
    shutil.copytree(directory.path / retired, directory.path / "copy")
    directory.restore_retired(retired)
    directory.open_stores()
    write(directory.log, blanks(51, 55, term=4))
    with pytest.raises(WouldLose, match="continued"):
        directory.restore_retired("copy")
    directory.wipe(LATER, "again")
    with pytest.raises(WouldLose, match=r"^copy .*last wipe"):
        directory.restore_retired("copy")
    directory.close()
    remove(directory.path, "log")
    shutil.copytree(directory.path / "copy" / "log", directory.path / "log")
    with pytest.raises(Damaged, match="old log"):
        open_dir(directory.path)


def test_an_undo_that_is_repeated_says_that_there_is_nothing_left(directory, retired):
    aside = directory.restore_retired(retired)
    with pytest.raises(StorageError, match="with retired data"):
        directory.restore_retired(retired)
    with pytest.raises(WouldLose, match="continued"):
        directory.restore_retired(aside)
    directory.open_stores()
    assert_as_before(directory)


def test_a_log_without_the_snapshot_that_it_needs_is_not_brought_back(directory, retired, tmp_path):
    (directory.path / retired / "snapshots").rename(tmp_path / "elsewhere")
    with pytest.raises(StorageError, match="earlier entries"):
        directory.restore_retired(retired)
    (tmp_path / "elsewhere").rename(directory.path / retired / "snapshots")
    directory.restore_retired(retired)
    directory.open_stores()
    assert_as_before(directory)


def test_without_the_note_beside_the_data_the_node_goes_on_recovering(directory, retired):
    (directory.path / retired / "retired.json").unlink()
    directory.restore_retired(retired)
    directory.open_stores()
    assert (directory.log.state().last, directory.log.hard_state().recovery) == (log_id(1, 50), REJOIN)


def test_a_marker_that_something_else_set_survives_the_undo(directory, retired):
    directory.open_stores()
    other = HardState(VOTED.vote, Recovery(LATER, "it had acknowledged more"))
    directory.log.save_hard_state(other)
    directory.log.sync()
    directory.restore_retired(retired)
    directory.open_stores()
    assert (directory.log.state().last, directory.log.hard_state()) == (log_id(1, 50), other)


def test_a_wipe_with_a_later_barrier_before_anything_came_is_the_same_wipe(directory, retired):
    """A driver that lost the answer repeats the wipe behind a barrier of its own; the undo must
    still find the data.
    """
    assert directory.wipe(LATER, "rejoin") == retired
    assert directory.stored_hard_state().recovery == Recovery(LATER, "rejoin")
    directory.restore_retired(retired)
    directory.open_stores()
    assert_as_before(directory)


def test_the_way_back_is_given_up_before_the_log_goes_beyond_the_barrier(tmp_path):
    """The marker may still be on the disk then: what is acknowledged from there on is in no retired
    log.
    """
    directory = used(tmp_path / "n1")
    retired = directory.wipe(BARRIER, "rejoin")
    directory.open_stores()
    write(directory.log, blanks(1, 60, term=5))
    assert read_generations(directory.path, Files()).retired
    write(directory.log, blanks(61, 61, term=5))
    assert not read_generations(directory.path, Files()).retired
    directory.close()
    move(directory.path / retired, directory.path)
    with pytest.raises(Damaged, match="old log"):
        open_dir(directory.path)


# --- by hand --------------------------------------------------------------------------------------

MOVED = [(), ("log", "snapshots", "sm"), ("log", "snapshots")]


@pytest.mark.parametrize("parts", MOVED, ids=["everything", "the parts", "without the state machine"])
def test_what_the_present_wipe_put_aside_may_be_moved_back_by_hand(parts, tmp_path):
    directory = used(tmp_path / "n1")
    retired = directory.wipe(BARRIER, "rejoin")
    directory.close()
    aside = move(directory.path / retired, directory.path, *parts)
    assert problems(directory.path) == []
    for _ in range(2):
        assert directory_state(directory.path) == (log_id(1, 50), HardState(VOTED.vote, REJOIN))
    assert not (directory.path / "retired.json").exists()
    aside = move(aside, directory.path)
    assert directory_state(directory.path) == (BEFORE_LOG, HardState(VOTED.vote, REJOIN))
    move(aside, directory.path)
    assert directory_state(directory.path) == (log_id(1, 50), HardState(VOTED.vote, REJOIN))


@pytest.mark.parametrize("writes_done", range(3))
def test_a_crash_while_a_restored_log_is_adopted_loses_no_entry(writes_done, tmp_path, monkeypatch):
    """The node continues with the restored log, and refuses a copy of it after an entry beyond the barrier."""
    directory = used(tmp_path / "n1")
    path, retired = directory.path, directory.wipe(BARRIER, "rejoin")
    directory.close()
    shutil.copytree(path / retired, tmp_path / "copy")
    move(path / retired, path)
    done = []

    def until_the_crash(step):
        def crashing(*arguments, **options):
            if len(done) == writes_done:
                raise PowerCut
            done.append(step(*arguments, **options))

        return crashing

    with monkeypatch.context() as patch:
        for name in ("save_generations", "write_generation"):
            patch.setattr(generations, name, until_the_crash(getattr(generations, name)))
        with pytest.raises(PowerCut):
            open_dir(path)
    assert directory_state(path) == (log_id(1, 50), HardState(VOTED.vote, REJOIN))
    with closing(open_dir(path)) as directory:
        write(directory.log, blanks(51, BARRIER.index + 1, term=5))
    move(tmp_path / "copy", path)
    with pytest.raises(Damaged, match="old log"):
        open_dir(path)


@pytest.mark.parametrize("parts", MOVED, ids=["everything", "the parts", "without the state machine"])
def test_what_an_older_wipe_put_aside_is_refused_when_it_is_moved_back_by_hand(parts, tmp_path):
    path = tmp_path / "n1"
    first, second = wiped_again(path)
    aside = move(path / first, path, *parts)
    expected, original = read_generations(path, Files()).generation, read_generation(path, Files())
    for _ in range(2):
        with pytest.raises(Damaged) as refusal:
            open_dir(path)
        assert expected in str(refusal.value)
        assert original in str(refusal.value)
        assert "rejoin-node" in str(refusal.value)
    assert any("old log" in message for message in problems(path))
    move(aside, path)
    assert directory_state(path)[1].recovery == Recovery(LATER, "second")
    assert (path / second).is_dir()


def test_after_the_node_has_caught_up_nothing_is_moved_back(tmp_path):
    directory = used(tmp_path / "n1")
    retired = directory.wipe(BARRIER, "rejoin")
    directory.open_stores()
    write(directory.log, blanks(1, 60, term=5))
    directory.log.save_hard_state(VOTED)
    directory.log.sync()
    directory.close()
    move(directory.path / retired, directory.path, "log", "snapshots", "sm")
    with pytest.raises(Damaged, match="old log"):
        open_dir(directory.path)


def test_a_foreign_log_can_be_wiped_and_does_not_come_back(tmp_path):
    """This is what the refused start recommends."""
    path = tmp_path / "n1"
    first, _second = wiped_again(path)
    move(path / first, path, "log", "snapshots", "sm")
    directory = open_dir(path, open_stores=False)
    retired = directory.wipe(log_id(7, 100), "rejoin")
    with pytest.raises(WouldLose):
        directory.restore_retired(retired)
    directory.open_stores()
    assert directory.log.hard_state() == HardState(VOTED.vote, Recovery(log_id(7, 100), "rejoin"))
    directory.close()


def test_data_that_is_in_place_already_is_reported_as_such(directory, retired):
    move(directory.path / retired, directory.path)
    with pytest.raises(StorageError, match="moved back"):
        directory.restore_retired(retired)


# --- of the version that gave logs no names -------------------------------------------------------


@pytest.fixture
def older(tmp_path: Path) -> Path:
    shutil.copytree(GOLDEN, tmp_path / "node")
    for path in (tmp_path / "node", *(tmp_path / "node").rglob("*")):
        path.chmod(0o700 if path.is_dir() else 0o600)
    return tmp_path / "node"


def open_older(path: Path) -> DataDir:
    return DataDir(path, CLUSTER, NODE, segment_bytes=SEGMENT_BYTES, prepare_ahead=False)


def test_the_golden_directory_is_the_one_that_was_made():
    assert digest_of(GOLDEN) == GOLDEN_SHA256, "a golden directory is never altered: add one for the new version"


def test_an_older_versions_newest_wipe_can_be_undone_and_no_other(older):
    directory = open_older(older)
    assert directory.log.state().last == LAST
    assert directory.log.hard_state() == HardState(VOTE, Recovery(SECOND, "the second wipe"))
    with pytest.raises(WouldLose, match=f"in {SECOND_WIPE}"):
        directory.restore_retired(FIRST_WIPE)
    directory.restore_retired(SECOND_WIPE)
    directory.open_stores()
    assert directory.log.state().last.index == ENDS[SECOND_WIPE]
    assert directory.log.hard_state() == HardState(VOTE)
    directory.close()


def test_an_older_versions_newest_wipe_can_be_undone_by_hand_and_no_other(older):
    open_older(older).close()
    move(older / FIRST_WIPE, older)
    with pytest.raises(Damaged, match="old log"):
        open_older(older)
    shutil.rmtree(older / "log")
    move(older / SECOND_WIPE, older)
    directory = open_older(older)
    assert directory.log.state().last.index == ENDS[SECOND_WIPE]
    assert directory.log.hard_state() == HardState(VOTE, Recovery(SECOND, "the second wipe"))
    directory.close()


def test_an_older_versions_wipe_that_was_interrupted_is_finished(older):
    """Before the log was moved, and after."""
    shutil.copytree(older, older.with_name("before"))
    before = older.with_name("before")
    shutil.rmtree(before / "log")
    move(before / SECOND_WIPE, before)
    (before / SECOND_WIPE).rmdir()
    (older / SECOND_WIPE / "wipe.json").rename(older / "wipe.json")
    for path in (older, before):
        directory = open_older(path)
        assert directory.log.hard_state() == HardState(VOTE, Recovery(SECOND, "the second wipe"))
        directory.restore_retired(SECOND_WIPE)
        directory.open_stores()
        assert directory.log.state().last.index == ENDS[SECOND_WIPE]
        directory.close()


def test_data_of_an_older_version_moved_back_by_hand_before_the_first_start_is_refused(older):
    """The marker is gone, as the node has caught up: its `wipe.json` is of a wipe that was done."""
    hard_state = HardStateFile(older, Files())
    hard_state.save(HardState(VOTE))
    hard_state.sync()
    hard_state.close()
    move(older / SECOND_WIPE, older)
    for _ in range(2):
        with pytest.raises(Damaged, match="old log"):
            open_older(older)
