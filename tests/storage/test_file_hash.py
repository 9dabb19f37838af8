"""The hash with which two nodes compare a whole file: storage/file_hash.py."""

from __future__ import annotations

from xxhash import xxh3_128_hexdigest

from raft_engine.storage.file_hash import file_hash

CONTENT = bytes(range(251)) * 5000


def hash_of(content):
    return file_hash(lambda offset, count: content[offset : offset + count], len(content))


def test_the_hash_is_the_xxh3_that_every_release_must_compute():
    assert hash_of(CONTENT) == xxh3_128_hexdigest(CONTENT)


def test_a_changed_a_moved_or_an_added_byte_changes_the_hash():
    variants = [CONTENT, CONTENT[:-1] + b"?", CONTENT[4096:] + CONTENT[:4096], CONTENT + b"\0", CONTENT[:-1]]
    assert len(set(map(hash_of, variants))) == len(variants)
