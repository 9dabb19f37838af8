"""Files of another node's log have the same names and valid checksums."""

from __future__ import annotations

import shutil
from contextlib import closing

import msgspec
import pytest

from raft_engine.errors import Damaged
from raft_engine.storage.files import Files
from raft_engine.storage.log.checks import MARKS_MAGIC, read_segment_header
from raft_engine.storage.log_reading import entries_in, read_marks
from raft_engine.storage.two_slots import TwoSlots
from raft_engine.testing.storage_cases.given import blanks, write
from tests.storage.logs import open_log, segments


def filled(directory, upto, since=1):
    with closing(open_log(directory)) as log:
        write(log, blanks(since, upto))
    return directory


@pytest.mark.parametrize("number", [0, -1])
def test_a_segment_of_another_node_is_refused(tmp_path, number):
    own, other = filled(tmp_path / "own", 300), filled(tmp_path / "other", 301)
    assert len(segments(own)) == len(segments(other)) > 1
    shutil.copy(segments(other)[number], segments(own)[number])
    with pytest.raises(Damaged, match="another data directory"):
        open_log(own)
    with pytest.raises(Damaged, match="another data directory"):
        list(entries_in(own))


def test_the_marks_of_a_shorter_log_delete_no_segment(tmp_path):
    own, other = filled(tmp_path / "own", 300), filled(tmp_path / "other", 3)
    before = segments(own)
    shutil.copy(other / "log" / "marks", own / "log")
    with pytest.raises(Damaged, match="another data directory"):
        open_log(own)
    assert segments(own) == before


def test_the_owner_returns_after_an_earlier_release_has_written_the_marks(tmp_path):
    marks = read_marks(filled(tmp_path, 300), Files())
    fields = {name: value for name, value in msgspec.to_builtins(marks).items() if name != "owner"}
    with closing(TwoSlots(Files(), tmp_path / "log" / "marks", MARKS_MAGIC, b"")) as file:
        file.write(msgspec.msgpack.encode(fields))
        file.sync()
    filled(tmp_path, 600, since=301)
    assert {read_segment_header(path, Files())[0].owner for path in segments(tmp_path)} == {marks.owner}
    assert read_marks(tmp_path, Files()).owner == marks.owner != 0
