"""The size in bytes of a part of the log."""

from __future__ import annotations

import pytest

from raft_engine.core import log_sizes
from raft_engine.core.log_sizes import STEP_BYTES, LogSizes


def sizes(*ends: int, size: int = 100) -> LogSizes:
    return LogSizes((end, size) for end in ends)


def test_a_total_at_an_index_is_that_at_the_end_of_its_step():
    assert [100, 100, 200, 300, 300] == [sizes(5, 7, 9).total_at(index) for index in (1, 5, 6, 9, 10)]


def test_small_additions_share_a_step():
    log = LogSizes()
    for last in range(1, 1001):
        log.add(last, STEP_BYTES // 10)
    assert 100 == len(log._step_last_indexes)
    assert 1000 * (STEP_BYTES // 10) == log.total


@pytest.mark.parametrize(("bytes_max", "end"), [(1000, 0), (300, 0), (299, 5), (200, 5), (100, 7), (50, 9), (0, 9)])
def test_what_is_beyond_a_bound_ends_with_a_step(bytes_max: int, end: int):
    assert end == sizes(5, 7, 9).end_of_surplus(9, bytes_max)


@pytest.mark.parametrize(
    ("upto", "bytes_max", "end"),
    [(9, 201, 0), (9, 200, 5), (9, 101, 5), (9, 100, 7), (9, 0, 9), (8, 101, 0), (8, 100, 5), (8, 0, 7), (4, 0, 0)],
)
def test_the_certain_surplus_has_no_entry_that_may_be_within_the_bound(upto, bytes_max, end):
    assert end == sizes(5, 7, 9).end_of_certain_surplus(upto, bytes_max)


def test_the_surplus_ends_where_the_entries_asked_about_do():
    assert 8 == sizes(5, 7, 9).end_of_surplus(8, 0)


def test_what_is_purged_is_no_surplus():
    log = sizes(5, 7, 9)
    log.purge(6)
    assert (0, 300) == (log.end_of_surplus(9, 200), log.total)


def test_what_is_truncated_no_longer_counts(monkeypatch):
    monkeypatch.setattr(log_sizes, "STEP_BYTES", 10)
    log = sizes(5, 7, 9)
    log.truncate(8)
    assert 200 == log.total
    log.add(9, 50)
    assert 250 == log.total_at(9)
