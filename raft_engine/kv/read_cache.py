"""A cache of items read from the database, which saves searching and verifying them again.

The cache has two generations, and items are added to the younger generation. When the younger
generation is full, it replaces the older generation, whose items are dropped unless they were read
again. So frequently read items stay, at the cost of a dictionary lookup. Items are never updated:
after each change of the database a new cache is used.
"""

from __future__ import annotations

from typing import Final

from raft_engine.kv.views import Item

GENERATION_BYTES: Final = 2 * 1024 * 1024
"""The size of one generation. Two generations hold 7,000 values of 256 bytes. A node should need no
more than 80 MiB in total.
"""
ITEM_BYTES: Final = 300
"""The memory that an item takes in addition to its key and value."""


class NotCached:
    """The result of a lookup if the cache does not know the key. It differs from None: a key that does not exist."""


NOT_CACHED: Final = NotCached()


class ReadCache:
    """A thread-safe cache of the database's items. A cached None means that the key does not exist."""

    __slots__ = ("_older", "_size_bytes", "_younger")

    def __init__(self) -> None:
        self._younger: dict[bytes, Item | None] = {}
        self._older: dict[bytes, Item | None] = {}
        self._size_bytes = 0

    def get(self, key: bytes) -> Item | NotCached | None:
        item = self._younger.get(key, NOT_CACHED)
        if item is NOT_CACHED:
            item = self._older.get(key, NOT_CACHED)
            if not isinstance(item, NotCached):
                self.keep(key, item)
        return item

    def keep(self, key: bytes, item: Item | None) -> None:
        self._size_bytes += ITEM_BYTES + len(key) + (len(item[0]) if item is not None else 0)
        self._younger[key] = item
        if self._size_bytes > GENERATION_BYTES:
            # If two threads get here together, some items are dropped and read again.
            self._older = self._younger
            self._younger = {}
            self._size_bytes = 0
