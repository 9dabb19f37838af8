"""Reads the members of a cluster from its snapshot, which etcdutl does not show.

A snapshot is a bbolt database: a file of equally large pages, which form B+ trees. The root tree maps names to
*buckets*, and each bucket is a tree of its own. The bucket `members` has one JSON value for each member.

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
from typing import Final

import msgspec

from raftctl.client.etcd.messages import Member

_FIELDS: Final = {"peerURLs": "peer_urls", "clientURLs": "client_urls", "isLearner": "is_learner"}
"""The fields of a member that have other names in the database."""
_PAGE_HEADER_BYTES: Final = 16
_ELEMENT_BYTES: Final = 16
_BUCKET_HEADER_BYTES: Final = 16
_BRANCH: Final = 1
"""The flag of a page whose elements point to other pages."""
_ELEMENTS_MAX: Final = 1000
"""The most elements that are read from a tree of buckets or members. A real tree has about ten."""


def members_in(database: bytes | mmap.mmap) -> list[Member]:
    """Return the members that a bbolt database of etcd lists, or an empty list if they cannot be read."""
    try:
        (page_bytes,) = struct.unpack_from("<I", database, 24)  # the page size, in the first meta page
        root_page = _newest_root(database, page_bytes)
        buckets = dict(_leaves(database, root_page * page_bytes, page_bytes))
        bucket_offset, _end = buckets[b"members"]
        # A bucket's header names its root page. A small bucket has 0 there, and its only page follows the header.
        (members_page,) = struct.unpack_from("<Q", database, bucket_offset)
        members_offset = members_page * page_bytes if members_page else bucket_offset + _BUCKET_HEADER_BYTES
        values = [database[start:end] for _key, (start, end) in _leaves(database, members_offset, page_bytes)]
        return [_member(value) for value in values]
    except (struct.error, KeyError, OverflowError, ValueError):
        return []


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
    """Yield each key of the tree that begins at `root_offset`, with the start and end offsets of its value.

    Raises:
        ValueError: The tree has too many elements.
        struct.error: A page lies outside the database.
    """
    page_offsets = [root_offset]  # the loop appends the children of branch pages
    elements_seen = 0
    for page_offset in page_offsets:
        flags, element_count = struct.unpack_from("<HH", database, page_offset + 8)
        elements_seen += element_count
        if elements_seen > _ELEMENTS_MAX:
            raise ValueError("too many elements")
        first_element_offset = page_offset + _PAGE_HEADER_BYTES
        for position in range(element_count):
            element_offset = first_element_offset + position * _ELEMENT_BYTES
            if flags & _BRANCH:
                (child_page,) = struct.unpack_from("<8xQ", database, element_offset)
                page_offsets.append(child_page * page_bytes)
            else:
                key_distance, key_bytes, value_bytes = struct.unpack_from("<4xIII", database, element_offset)
                key_offset = element_offset + key_distance
                value_offset = key_offset + key_bytes
                yield database[key_offset:value_offset], (value_offset, value_offset + value_bytes)
