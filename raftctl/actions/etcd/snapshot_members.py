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
        (page_bytes,) = struct.unpack_from("<I", database, 24)
        _transaction, root = max(struct.unpack_from("<Q24xQ", database, at + 32)[::-1] for at in (0, page_bytes))
        bucket, _end = dict(_leaves(database, root * page_bytes, page_bytes))[b"members"]
        (root,) = struct.unpack_from("<Q", database, bucket)
        first = root * page_bytes or bucket + _HEADER_BYTES  # a small bucket stores its only page inline
        values = [database[start:end] for _key, (start, end) in _leaves(database, first, page_bytes)]
        stored = [msgspec.json.decode(value, type=dict[str, object]) for value in values]
        return msgspec.convert([{_FIELDS.get(name, name): one[name] for name in one} for one in stored], list[Member])
    except (struct.error, KeyError, OverflowError, ValueError):
        return []


def _leaves(database: bytes | mmap.mmap, first: int, page_bytes: int) -> Iterator[tuple[bytes, tuple[int, int]]]:
    """Yield each key of a tree, with the start and end offsets of the key's value.

    Raises:
        ValueError: The tree has too many elements.
        struct.error: A page lies outside the database.
    """
    pages = [first]
    seen = 0
    for page in pages:
        flags, count = struct.unpack_from("<HH", database, page + 8)
        if (seen := seen + count) > _ELEMENTS_MAX:
            raise ValueError("too many elements")
        for element in range(page + _HEADER_BYTES, page + _HEADER_BYTES * (count + 1), _HEADER_BYTES):
            if flags & _BRANCH:
                pages.append(struct.unpack_from("<8xQ", database, element)[0] * page_bytes)
            else:
                offset, key_bytes, value_bytes = struct.unpack_from("<4xIII", database, element)
                value = element + offset + key_bytes
                yield database[element + offset : value], (value, value + value_bytes)
