"""Reads the members of a cluster from its snapshot, which etcdutl does not show.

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
_HEADER_BYTES: Final = 16
"""The size of the header of a page, of each element of a page, and of a bucket."""
_BRANCH: Final = 1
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
        members_offset = members_page * page_bytes if members_page else bucket_offset + _HEADER_BYTES
        values = [database[start:end] for _key, (start, end) in _leaves(database, members_offset, page_bytes)]
        return [_member(value) for value in values]
    except (struct.error, KeyError, OverflowError, ValueError):
        return []


def _newest_root(database: bytes | mmap.mmap, page_bytes: int) -> int:
    """Return the root page of the latest transaction. The first two pages each describe one transaction."""
    # At byte 32 of such a page is its root page, and 24 bytes after that field is the id of its transaction.
    metas = [struct.unpack_from("<Q24xQ", database, page + 32) for page in (0, page_bytes)]
    _transaction, root = max((transaction, root) for root, transaction in metas)
    return int(root)


def _member(value: bytes) -> Member:
    stored = msgspec.json.decode(value, type=dict[str, object])
    return msgspec.convert({_FIELDS.get(name, name): field for name, field in stored.items()}, Member)


def _leaves(database: bytes | mmap.mmap, first: int, page_bytes: int) -> Iterator[tuple[bytes, tuple[int, int]]]:
    """Yield each key of the tree that begins at the offset `first`, with the start and end offsets of its value.

    Raises:
        ValueError: The tree has too many elements.
        struct.error: A page lies outside the database.
    """
    pages = [first]  # byte offsets; the loop appends the children of branch pages
    element_count = 0
    for page in pages:
        flags, count = struct.unpack_from("<HH", database, page + 8)
        element_count += count
        if element_count > _ELEMENTS_MAX:
            raise ValueError("too many elements")
        for element in range(page + _HEADER_BYTES, page + _HEADER_BYTES * (count + 1), _HEADER_BYTES):
            if flags & _BRANCH:
                pages.append(struct.unpack_from("<8xQ", database, element)[0] * page_bytes)
            else:
                offset, key_bytes, value_bytes = struct.unpack_from("<4xIII", database, element)
                value = element + offset + key_bytes
                yield database[element + offset : value], (value, value + value_bytes)
