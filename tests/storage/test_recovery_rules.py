"""One test for each rule of what a start does with what it finds: repair, refuse with a recovery
hint, or refuse and leave alone.

What the programs say in each case is tested in tests/acceptance/test_storage_errors.py and
test_storage_damage.py.
"""

from __future__ import annotations

import errno
import logging
import os
import re
import shutil
from pathlib import Path

import pytest

from raft_engine.errors import Damaged, NewerFormat, StorageError, StorageFailed, WrongDirectory
from raft_engine.storage.directory.data_dir import DataDir
from raft_engine.storage.files import Files, storage_failed
from raft_engine.storage.log.format import VERSION
from raft_engine.storage.recovery_hints import NEW_INCARNATION_HINT, REBUILD_NODE_HINT
from raft_engine.storage.two_slots import SLOT_BYTES
from raft_engine.testing.sim.disk import SimDisk, SimFiles
from raft_engine.testing.storage_cases.given import blanks, entry, log_id, read, write
from raft_engine.types.ids import NodeId
from tests.storage.data_dirs import VOTED, open_dir, used
from tests.storage.disks import FailingFiles
from tests.storage.later_versions import later_identity, later_segment, later_slots, later_snapshot, rewrite
from tests.storage.logs import overwrite

SEGMENT = "log/00000000000000000001.seg"


@pytest.fixture
def node(tmp_path: Path) -> Path:
    """A node with a vote, entries, a snapshot and a state machine, stopped in order."""
    used(tmp_path / "n1").close()
    return tmp_path / "n1"


def contents(path: Path) -> dict[str, bytes]:
    return {
        str(file.relative_to(path)): file.read_bytes() for file in path.rglob("*") if file.is_file() and file.name != "lock"
    }


def refusal(path: Path, kind: type[Exception] = Damaged) -> Exception:
    with pytest.raises(kind) as caught:
        open_dir(path)
    return caught.value


# --- a torn tail is cut, and how much is reported -------------------------------------------------


def test_what_was_never_promised_is_cut_and_the_log_line_says_how_much(node: Path, caplog):
    path = max((node / "log").glob("*.seg"))
    overwrite(path, len(path.read_bytes().rstrip(b"\0")), b"\x01" * 77)
    end = len(path.read_bytes().rstrip(b"\0"))
    with caplog.at_level(logging.WARNING, "raft_engine.storage"):
        directory = open_dir(node)
    assert directory.log.state().last == log_id(1, 50)
    (line,) = [record.getMessage() for record in caplog.records]
    found = re.search(r"dropped (\d+) bytes after entry 50, which were never acknowledged \((.*), byte (\d+): ", line)
    assert found is not None
    assert found[2] == str(path)
    assert int(found[3]) + int(found[1]) == end
    directory.close()


# --- a lost promise: no start as a voter ----------------------------------------------------------


def test_a_damaged_entry_names_record_file_offset_and_the_way_back_that_keeps_the_vote(node: Path):
    offset = (node / SEGMENT).read_bytes().index(entry(1, 7).record[:4], 400)
    overwrite(node / SEGMENT, offset + 20, b"\xff")
    error = refusal(node)
    assert error.record is not None
    assert error.path.endswith(SEGMENT)
    assert error.offset is not None
    assert error.hint.endswith(REBUILD_NODE_HINT)
    assert f"entry {error.record}: " in str(error)
    assert f"{node / SEGMENT}, byte {error.offset}" in str(error)


@pytest.mark.parametrize("filling", [b"\0", b"\xa5"])
def test_a_last_sector_that_is_lost_whole_is_known_to_have_been_durable(filling: bytes, node: Path):
    """The last seal is in it as well; the marks say what the log held when the node stopped."""
    path = max((node / "log").glob("*.seg"))
    sector = len(path.read_bytes().rstrip(b"\0")) // 512 * 512
    overwrite(path, sector, filling * 512)
    error = refusal(node)
    assert error.path == str(path)
    assert error.record is not None
    assert error.record <= 50


@pytest.mark.parametrize("name", ["hard_state", "identity.json"])
def test_without_the_vote_the_advice_is_a_new_incarnation(name: str, node: Path):
    overwrite(node / name, 30, b"\xff" * 40)
    overwrite(node / name, min(SLOT_BYTES + 30, (node / name).stat().st_size - 40), b"\xff" * 40)
    error = refusal(node)
    assert error.path.endswith(name)
    assert error.hint == NEW_INCARNATION_HINT


def test_a_refused_start_changes_nothing_but_its_own_count(node: Path):
    overwrite(node / SEGMENT, 300, b"\xff" * 20)
    before = contents(node)
    for _ in range(2):
        refusal(node)
    after = contents(node)
    assert [name for name in before if before[name] != after[name] and not name.startswith("identity")] == []
    assert set(before) == set(after) - {"identity.json.tmp"}


def test_a_damaged_log_leaves_the_vote_to_be_kept(node: Path):
    """The vote is kept: the stores stay closed, the node is wiped, and its vote is there."""
    overwrite(node / SEGMENT, 300, b"\xff" * 20)
    directory = open_dir(node, open_stores=False)
    directory.wipe(log_id(5, 60), "its log was damaged")
    directory.open_stores()
    assert directory.log.hard_state().vote == VOTED.vote
    assert directory.log.hard_state().recovery is not None
    directory.close()


# --- a later version's files are left alone -------------------------------------------------------


@pytest.mark.parametrize(
    ("pattern", "later", "known"),
    [
        (SEGMENT, later_segment, VERSION),
        ("hard_state", later_slots, 1),
        ("log/marks", later_slots, 1),
        ("identity.json", later_identity, 3),
        ("snapshots/*.snap", later_snapshot, 2),
    ],
    ids=["segment", "hard state", "marks", "identity", "snapshot"],
)
def test_a_later_format_is_refused_by_name_and_left_alone(pattern: str, later, known: int, node: Path):
    file = next(node.glob(pattern))
    rewrite(file, later, known + 1)
    before = contents(node)
    error = refusal(node, NewerFormat)
    assert error.path.endswith(file.name)
    assert f"knows ({known})" in str(error)
    assert "run the version that wrote it" in str(error)
    after = contents(node)
    assert [key for key in before if before[key] != after[key] and key != "identity.json"] == []


def test_a_later_index_is_no_reason_to_refuse_as_it_can_be_made_anew(node: Path):
    directory = open_dir(node)
    write(directory.log, blanks(51, 400))
    directory.close()
    index = min((node / "log").glob("*.idx"))
    whole = index.read_bytes()
    overwrite(index, 8, b"\x02")
    directory = open_dir(node)
    assert read(directory.log, 11, 400)[-1].index == 400
    directory.close()
    assert index.read_bytes() == whole


# --- a disk that refuses --------------------------------------------------------------------------

ADVICE = {
    errno.ENOSPC: "free space on this disk",
    errno.EDQUOT: "raise the quota",
    errno.EIO: "replace the disk, then rejoin the node",
    errno.EROFS: "the file system is read-only",
    errno.EACCES: "check owner and mode",
}


@pytest.mark.parametrize("number", ADVICE, ids=lambda number: errno.errorcode[number])
def test_a_start_on_a_disk_that_refuses_says_which_error_and_what_to_do(number: int, node: Path):
    probe = FailingFiles()
    open_dir(node, probe).close()
    before = contents(node)
    for fatal in range(1, probe.calls + 1):
        with pytest.raises(StorageFailed) as caught:
            open_dir(node, FailingFiles(fatal, number))
        assert f"failed with {errno.errorcode[number]}: {os.strerror(number)}" in str(caught.value)
        assert ADVICE[number] in str(caught.value)
        assert str(node) in str(caught.value)
    assert [key for key in before if before[key] != contents(node)[key] and not key.startswith("identity")] == []
    open_dir(node).close()


def test_a_failed_sync_ends_all_writing_for_good(node: Path):
    files = FailingFiles()
    directory = open_dir(node, files)
    directory.log.append(blanks(51, 51))
    files.fatal = files.calls + 1
    for _ in range(2):
        with pytest.raises(StorageFailed, match="EIO"):
            directory.log.sync()
        files.fatal = None
    with pytest.raises(StorageFailed, match="EIO"):
        write(directory.log, blanks(51, 51))
    directory.close()


# --- directories that are not this node's ---------------------------------------------------------


@pytest.mark.parametrize("number", [errno.EACCES, errno.EINVAL, errno.EROFS, errno.EIO])
def test_a_first_start_below_a_directory_that_cannot_be_synced(number: int):
    """Another user's directory, or a read-only root, is no reason not to start; a disk that fails
    is.
    """
    disk = SimDisk()
    SimFiles(disk).make_parents(Path("/mnt/nodes/n1"))
    disk.settle()

    def before(call: str, path: Path) -> None:
        if call == "fsync_dir" and path == Path("/"):
            raise OSError(number, os.strerror(number), str(path))

    if number == errno.EIO:
        with pytest.raises(StorageFailed, match="EIO"):
            open_dir(Path("/mnt/nodes/n1"), SimFiles(disk, before))
    else:
        open_dir(Path("/mnt/nodes/n1"), SimFiles(disk, before)).close()


def test_swapped_directories_are_named_before_any_change(node: Path, tmp_path: Path):
    other = tmp_path / "n2"
    DataDir(other, "demo", NodeId(2), segment_bytes=8192, prepare_ahead=False).close()
    before = contents(other)
    error = refusal(other, WrongDirectory)
    assert "belongs to node 2 of cluster 'demo', not to node 1 of cluster 'demo'" in str(error)
    assert contents(other) == before


def test_an_older_copy_counts_on_from_where_it_was_under_other_names(node: Path, tmp_path: Path):
    """A peer that heard of the later starts can tell: `transport/rollback_detection`."""
    copy = tmp_path / "copy"
    shutil.copytree(node, copy)
    starts = []
    for path in (node, node, copy):
        directory = open_dir(path)
        starts.append(directory.identity.boot_count)
        directory.close()
    assert starts == [2, 3, 2]


def test_a_lock_names_its_holder(node: Path):
    directory = open_dir(node)
    error = refusal(node, StorageError)
    assert f"process {os.getpid()} " in str(error)
    assert "only one process can use" in str(error)
    directory.close()


def test_a_file_of_the_directory_that_is_a_link_is_not_followed(node: Path, tmp_path: Path):
    (node / "hard_state").rename(tmp_path / "elsewhere")
    (node / "hard_state").symlink_to(tmp_path / "elsewhere")
    with pytest.raises(StorageFailed, match="ELOOP"):
        open_dir(node, Files())


def test_a_data_directory_that_cannot_be_created_has_its_own_hint(tmp_path):
    error = storage_failed(OSError(errno.EACCES, "Permission denied"), "opening the data directory", tmp_path / "none")
    assert "choose another data directory" in str(error)
