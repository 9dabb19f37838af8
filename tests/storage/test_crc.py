"""Continuing a CRC without reading the data again."""

import random
import zlib

from hypothesis import given
from hypothesis import strategies as st

from raft_engine.storage.crc import continued_crc

DATA = random.Random(1).randbytes(300_000)


@given(st.integers(0, 2**32 - 1), st.integers(0, len(DATA)))
def test_it_equals_that_of_zlib(first, cut):
    data = DATA[cut:]
    assert continued_crc(first, data, zlib.crc32(data)) == zlib.crc32(data, first)
