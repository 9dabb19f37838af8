"""A purge on request gives back the files that the log keeps for reuse."""

from __future__ import annotations

from concurrent.futures import ThreadPoolExecutor
from contextlib import closing

import pytest

from raft_engine.storage.log.segment_log import SegmentLog
from raft_engine.testing.storage_cases.given import entry, log_id, write

SIZE = 4096


@pytest.fixture
def log(tmp_path):
    """A log of seven full segments with seven entries each, and three entries in the eighth segment."""
    with closing(SegmentLog(tmp_path, segment_bytes=SIZE)) as log:
        append(log, 52)
        yield log


def append(log: SegmentLog, count: int) -> None:
    for _ in range(count):
        write(log, [entry(1, log.state().last.index + 1, b"x" * 490)])


def large_files(log: SegmentLog) -> int:
    return sum(path.name != "marks" and path.stat().st_size >= SIZE for path in log.directory.iterdir())


def test_only_the_active_segment_stays(log):
    log.purge(log_id(1, 52))
    assert (log.free_space(52, 60) + log.removed_bytes, large_files(log)) == (8 * SIZE, 1)


def test_the_next_write_does_not_take_the_space_again(log):
    assert log.free_space(0, 60) == SIZE
    append(log, 1)
    assert log.free_space(0, 60) == 0
    append(log, 3)
    assert log.free_space(0, 60) == SIZE


def test_a_deferred_purge_keeps_no_file_but_a_later_purge_does(log):
    log.free_space(21, 60)
    log.purge(log_id(1, 21))
    assert not [*log.directory.glob("*.old")]
    log.purge(log_id(1, 52))
    assert [*log.directory.glob("*.old")]


def test_a_closed_log_deletes_nothing(tmp_path):
    with closing(SegmentLog(tmp_path, segment_bytes=SIZE)) as log:
        append(log, 3)
    assert (log.free_space(3, 60), large_files(log)) == (0, 2)


@pytest.mark.slow
def test_space_is_freed_beside_the_writer(tmp_path):
    def work() -> None:
        for _ in range(40):
            append(log, 10)
            log.purge(log_id(1, log.state().last.index - 3))

    with closing(SegmentLog(tmp_path, segment_bytes=SIZE)) as log, ThreadPoolExecutor(1) as threads:
        writer = threads.submit(work)
        while not writer.done():
            log.free_space(0, 0)
        writer.result()
    with closing(SegmentLog(tmp_path, segment_bytes=SIZE)) as log:
        assert log.state().last.index == 400
