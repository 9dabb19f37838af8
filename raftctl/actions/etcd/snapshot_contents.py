"""Reads the members, the revision, the number of keys and the state of authentication from a snapshot of etcd.

A snapshot is a bbolt database: a file of equally large pages, which form B+ trees. The root tree maps names to
*buckets*, and each bucket is a tree of its own. The bucket `members` has one JSON value for each member. The bucket
`key` has each change since the last compaction. Its keys begin with the revision (u64, big-endian), and end with `t`
for a deletion. Its values are `KeyValue` messages, which begin with the key.

A page of a tree begins with a header, which is followed by its elements. All numbers are little-endian:

    page header      u64 page number, u16 flags, u16 number of elements, u32 overflow pages
    branch element   u32 distance to the key, u32 key size, u64 page number of the child
    leaf element     u32 flags, u32 distance to the key, u32 key size, u32 value size

A distance counts from the start of its element, and a value directly follows its key.

Source: bbolt's internal/common (page.go, meta.go, bucket.go); etcd's server/storage/schema.
"""

from __future__ import annotations

import mmap
import struct
from collections.abc import Iterator
from typing import Final, NamedTuple

import msgspec

from raftctl.client.etcd.messages import Member
from raftctl.client.etcd.protobuf import leading_blob

_FIELDS: Final = {"peerURLs": "peer_urls", "clientURLs": "client_urls", "isLearner": "is_learner"}
"""The fields of a member that have other names in the database."""
_PAGE_HEADER_BYTES: Final = 16
_ELEMENT_BYTES: Final = 16
_BUCKET_HEADER_BYTES: Final = 16
_BRANCH: Final = 1
"""The flag of a page whose elements point to other pages."""
_REVISION_BYTES: Final = 17
"""The length of a stored revision. That of a deletion has one more byte."""
_COMPACTIONS: Final = (b"scheduledCompactRev", b"finishedCompactRev")
_UNREADABLE: Final = (struct.error, KeyError, OverflowError, ValueError)


class KeyCount(NamedTuple):
    """The revision of a database, and the number of keys that exist at that revision."""

    revision: int
    keys: int


def members_in(database: bytes | mmap.mmap) -> list[Member]:
    """Return the members that a bbolt database of etcd lists, or an empty list if they cannot be read."""
    try:
        return [_member(value) for _key, value in _bucket(database, b"members")]
    except _UNREADABLE:
        return []


def lacks_authentication(database: bytes | mmap.mmap) -> bool:
    """Return whether authentication is known to be off in a bbolt database of etcd."""
    try:
        return (b"authEnabled", b"\x01") not in _bucket(database, b"auth")
    except _UNREADABLE:
        return False


def keys_in(database: bytes | mmap.mmap) -> KeyCount | None:
    """Count the keys in a bbolt database of etcd. Return None if they cannot be read."""
    keys: set[bytes] = set()
    try:
        # A compaction may have removed the last change, if that was a deletion.
        revisions = [value for name, value in _bucket(database, b"meta") if name in _COMPACTIONS]
        last_change = b""
        for last_change, value in _bucket(database, b"key"):
            key = leading_blob(value)
            if key is None:  # the change with which a restore raises the revision has no key
                continue
            if len(last_change) > _REVISION_BYTES:
                keys.discard(key)
            else:
                keys.add(key)
    except _UNREADABLE:
        return None
    return KeyCount(max(1, *(int.from_bytes(one[:8]) for one in (*revisions, last_change))), len(keys))


def _bucket(database: bytes | mmap.mmap, name: bytes) -> Iterator[tuple[bytes, bytes]]:
    """Yield the keys and values of a bucket, in order. A damaged database raises one of `_UNREADABLE`."""
    (page_bytes,) = struct.unpack_from("<I", database, 24)  # the page size, in the first meta page
    buckets = dict(_leaves(database, _newest_root(database, page_bytes) * page_bytes, page_bytes))
    bucket_offset, _end = buckets[name]
    # A bucket's header names its root page. A small bucket has 0 there, and its only page follows the header.
    (root_page,) = struct.unpack_from("<Q", database, bucket_offset)
    root_offset = root_page * page_bytes if root_page else bucket_offset + _BUCKET_HEADER_BYTES
    for key, (start, end) in _leaves(database, root_offset, page_bytes):
        yield key, database[start:end]


def _newest_root(database: bytes | mmap.mmap, page_bytes: int) -> int:
    """Return the root page of the latest transaction. The first two pages each describe one transaction."""
    # At byte 32 of such a page is its root page, and 24 bytes after that field is the id of its transaction.
    metas = [struct.unpack_from("<Q24xQ", database, page_offset + 32) for page_offset in (0, page_bytes)]
    _transaction, root = max((transaction, root) for root, transaction in metas)
    return int(root)


def _member(value: bytes) -> Member:
    stored = msgspec.json.decode(value, type=dict[str, object])
    return msgspec.convert({_FIELDS.get(name, name): field for name, field in stored.items()}, Member)


def _leaves(database: bytes | mmap.mmap, root_offset: int, page_bytes: int) -> Iterator[tuple[bytes, tuple[int, int]]]:
    """Yield the keys of the tree that begins at `root_offset` in order, each with the start and end offsets of its value.

    Raises:
        ValueError: The pages form no tree.
        struct.error: A page lies outside the database.
    """
    page_offsets = [root_offset]  # a stack
    seen = set()
    while page_offsets:
        page_offset = page_offsets.pop()
        if page_offset in seen:
            raise ValueError("a page is reached twice")
        seen.add(page_offset)
        flags, element_count = struct.unpack_from("<HH", database, page_offset + 8)
        first = page_offset + _PAGE_HEADER_BYTES
        element_offsets = range(first, first + element_count * _ELEMENT_BYTES, _ELEMENT_BYTES)
        if flags & _BRANCH:
            page_offsets += [struct.unpack_from("<8xQ", database, at)[0] * page_bytes for at in reversed(element_offsets)]
            continue
        for element_offset in element_offsets:
            key_distance, key_bytes, value_bytes = struct.unpack_from("<4xIII", database, element_offset)
            key_offset = element_offset + key_distance
            value_offset = key_offset + key_bytes
            yield database[key_offset:value_offset], (value_offset, value_offset + value_bytes)
