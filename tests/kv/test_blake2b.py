"""The plain Python BLAKE2b against the standard library's."""

from __future__ import annotations

import hashlib

import pytest
from hypothesis import given
from hypothesis import strategies as st

from raft_engine.kv.blake2b import blake2b
from raft_engine.kv.fingerprints import IS_HASH_SLOW, fingerprint_of


@given(st.binary(max_size=600), st.integers(1, 64))
def test_the_digest_is_that_of_hashlib(data: bytes, digest_bytes: int):
    assert blake2b(data, digest_bytes) == hashlib.blake2b(data, digest_size=digest_bytes).digest()


@pytest.mark.parametrize("size", [0, 127, 128, 129, 256, 1000])
def test_the_edges_of_blocks(size: int):
    data = (bytes(range(251)) * 4)[:size]
    assert blake2b(data, 16) == hashlib.blake2b(data, digest_size=16).digest() == fingerprint_of(data)


def test_an_ordinary_python_uses_its_own_hash():
    assert not IS_HASH_SLOW
