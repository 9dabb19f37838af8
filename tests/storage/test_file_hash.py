"""The hash with which two nodes compare a whole file: storage/file_hash.py."""

from __future__ import annotations

from cryptography.hazmat.primitives.ciphers.aead import AESGCM

from raft_engine.storage.file_hash import file_hash

CONTENT = bytes(range(251)) * 2500


def hash_of(content):
    return file_hash(lambda offset, count: content[offset : offset + count], len(content))


def test_the_hash_is_the_gmac_that_every_release_must_compute():
    assert hash_of(CONTENT) == AESGCM(b"raft_engine.file").encrypt(bytes(12), b"", CONTENT).hex()


def test_a_changed_a_moved_or_an_added_byte_changes_the_hash():
    variants = [CONTENT, CONTENT[:-1] + b"?", CONTENT[4096:] + CONTENT[:4096], CONTENT + b"\0", CONTENT[:-1]]
    assert len(set(map(hash_of, variants))) == len(variants)
