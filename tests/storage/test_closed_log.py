"""The log of a stopped engine is purged without a free block, unless the node's data is damaged."""

from __future__ import annotations

from contextlib import closing

import pytest

from raft_engine.errors import Damaged
from raft_engine.storage.directory.closed_log import purge_closed_log, read_closed_log
from raft_engine.storage.directory.state_note import Note, write_note
from raft_engine.storage.directory.wipe_plans import WIPE_NAME
from raft_engine.storage.files import Files
from raft_engine.storage.log.index import index_path
from raft_engine.testing.log_scripts import large
from raft_engine.testing.storage_cases.given import log_id, membership_entry, stored, write
from tests.storage.data_dirs import VOTED, open_dir, started

SIZE = 8192
MEMBERS = stored(1, 1, 1, 2, 3)


class NoFreeBlock(Files):
    def open(self, path, *, create=False, write=True):
        assert not create
        return super().open(path, write=write)

    def pwrite(self, descriptor, data, offset):
        assert offset + len(data) <= self.size(descriptor)
        super().pwrite(descriptor, data, offset)


@pytest.fixture
def path(tmp_path):
    """A node whose segments end at the entries 3, 5, 7 and 10, and whose snapshot ends at 6."""
    with closing(started(tmp_path / "node")) as directory:
        directory.ensure_first_entry()
        directory.log.save_hard_state(VOTED)
        write(directory.log, [*large(1, 2, 9, 3000), membership_entry(1, 10, 1, 2)])
        directory.snapshots.build(log_id(1, 6), MEMBERS, [bytes(9000)])
    return directory.path


def segments(path):
    return sorted(path.glob("log/*.seg"))


def alter(file):
    data = bytearray(file.read_bytes())
    data[len(data) // 2] ^= 1
    file.write_bytes(data)


def save_point_without_data(path):
    with closing(open_dir(path)) as directory:
        directory.snapshots.save_point(log_id(1, 7), MEMBERS, 100)


@pytest.mark.parametrize(("upto", "purged", "deleted"), [(2, 0, 0), (3, 3, 1), (4, 3, 1), (99, 5, 2)])
def test_whole_segments_are_deleted_up_to_the_index_and_the_snapshot(path, upto, purged, deleted):
    assert purge_closed_log(path, upto, NoFreeBlock()) == deleted * SIZE
    assert len(segments(path)) == 4 - deleted
    with closing(open_dir(path)) as directory:
        assert (directory.log.state().purged.index, directory.log.state().last.index) == (purged, 10)


def test_spare_files_and_the_rest_of_an_interrupted_purge_are_deleted(path):
    first = segments(path)[0]
    data = first.read_bytes()
    purge_closed_log(path, 99, Files())
    unused = [first, first.with_suffix(".old"), path / "log/spare", path / "log/spare.tmp"]
    for file in unused:
        file.write_bytes(data)
    assert purge_closed_log(path, 99, NoFreeBlock()) == 4 * SIZE
    assert not any(file.exists() for file in unused)


def test_the_newest_segment_stays_although_a_received_snapshot_lies_beyond_it(path):
    with closing(open_dir(path)) as directory:
        directory.snapshots.build(log_id(2, 40), MEMBERS, [b"state"])
    assert purge_closed_log(path, 99, NoFreeBlock()) == 3 * SIZE
    open_dir(path).close()


def test_the_members_are_read_even_without_index_files(path):
    for file in segments(path)[:-1]:
        index_path(file).unlink()
    assert read_closed_log(path, NoFreeBlock()).membership.log_id == log_id(1, 10)


def test_a_log_that_a_wipe_is_moving_is_left_alone(path):
    (path / WIPE_NAME).touch()
    assert purge_closed_log(path, 99, Files()) == 0


DAMAGE = {
    "snapshot": lambda path: alter(next(path.glob("snapshots/*.snap"))),
    "newest segment": lambda path: alter(segments(path)[-1]),
    "missing segment": lambda path: segments(path)[2].unlink(),
    "state machine": lambda path: write_note(path / "sm", Note(reason="a page is altered")),
    "missing state machine": save_point_without_data,
}


@pytest.mark.parametrize("part", DAMAGE)
def test_a_damaged_node_keeps_its_log(path, part):
    DAMAGE[part](path)
    before = {file: file.read_bytes() for file in path.glob("log/*")}
    with pytest.raises(Damaged):
        purge_closed_log(path, 99, Files())
    assert {file: file.read_bytes() for file in path.glob("log/*")} == before
