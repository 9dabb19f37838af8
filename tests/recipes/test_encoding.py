"""The same bytes for equal states, in slices: raft_engine/recipes/values/plain.py."""

from __future__ import annotations

import msgspec
import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from raft_engine.recipes.shared_state import LockState, Waiter
from raft_engine.recipes.values import kinds, plain
from tests.properties import examples

pytestmark = pytest.mark.slow

KEYS = st.text(max_size=3) | st.integers(-5, 300)
LEAVES = st.none() | st.booleans() | st.integers(-(2**63), 2**64 - 1) | st.text(max_size=5) | st.binary(max_size=5)
VALUES = st.recursive(
    LEAVES,
    lambda inner: (
        st.lists(inner, max_size=40)
        | st.dictionaries(st.text(max_size=3), inner, max_size=40)
        | st.dictionaries(st.integers(0, 300), inner, max_size=40)
        | st.sets(st.text(max_size=3), max_size=40)
        | st.sets(KEYS, max_size=40)
        | st.builds(
            LockState,
            st.text(max_size=3),
            *[st.integers(0, 9)] * 3,
            st.tuples(st.builds(Waiter, st.text(max_size=3), st.just(1))),
        )
    ),
    max_leaves=60,
)


@settings(max_examples=examples(60), deadline=None)
@given(state=st.dictionaries(st.text(max_size=5), VALUES, max_size=20))
def test_slices_are_the_same_bytes_as_the_whole(state):
    slice_was, sorted_was = plain.SLICE, kinds.SLICE
    plain.SLICE, kinds.SLICE = 3, 4
    try:
        sliced = b"".join(plain.encode_in_slices(state))
    finally:
        plain.SLICE, kinds.SLICE = slice_was, sorted_was
    assert plain.encode(state) == sliced
    assert msgspec.msgpack.decode(sliced) == msgspec.msgpack.decode(plain.encode(state))


def test_the_order_of_insertion_makes_no_difference():
    words = [f"word {number}" for number in range(12_000)]
    one, two = dict.fromkeys(words, 1), dict.fromkeys(reversed(words), 1)
    assert [*plain.encode_in_slices({"words": one, "set": {*words}})] == [
        *plain.encode_in_slices({"set": {*reversed(words)}, "words": two})
    ]
