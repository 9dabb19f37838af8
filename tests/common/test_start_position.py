"""No number is given twice, however often clusters are made out of one state."""

from __future__ import annotations

import pytest
from hypothesis import given
from hypothesis import strategies as st

from raft_engine.common.start_position import (
    COUNTED_SINCE,
    INDEXES_PER_SECOND,
    TERMS_PER_SECOND,
    first_numbers,
)

NOW = COUNTED_SINCE + 60_000_000


def test_an_ordinary_cluster_is_far_behind_the_clock():
    assert first_numbers(5, 18_204, NOW) == (600_000_000, 60_000_000_000_000)


@pytest.mark.slow
@given(
    st.integers(0, 10**6),
    st.integers(0, 10**10),
    st.lists(
        st.tuples(st.integers(1, 10**7), st.integers(0, TERMS_PER_SECOND - 1), st.integers(0, INDEXES_PER_SECOND - 1)),
        max_size=9,
    ),
)
def test_clusters_out_of_one_backup_never_give_the_same_numbers(term, index, runs):
    """Each runs for some seconds at some rate, and then the same backup is restored again."""
    reached = (term, index)
    now = NOW
    for seconds, terms_per_second, indexes_per_second in runs:
        begun = first_numbers(term, index, now)
        assert begun[0] > reached[0]
        assert begun[1] > reached[1]
        reached = (begun[0] + seconds * terms_per_second, begun[1] + seconds * indexes_per_second)
        now += seconds


@given(st.integers(0, 2**40), st.integers(0, 2**52), st.floats(0, NOW))
def test_a_clock_that_is_behind_leaves_room(term, index, now_s):
    first_term, first_index = first_numbers(term, index, now_s)
    assert first_term > term
    assert first_index > index


def test_what_every_json_reader_can_hold_is_not_exceeded_for_long():
    assert first_numbers(1, 1, COUNTED_SINCE + 200 * 366 * 86400)[1] < 2**53
