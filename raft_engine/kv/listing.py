"""Lists a store for a client, who sees the records of raftctl's history only by asking for them."""

from __future__ import annotations

from typing import Final

from raft_engine.common.history_keys import HISTORY_PREFIX, is_history
from raft_engine.kv import scan_revisions
from raft_engine.kv.blocks import Row
from raft_engine.kv.commands import KEY_BYTES_MAX
from raft_engine.kv.expiring_rows import ExpiryPage
from raft_engine.kv.store import KeyValueStore

_LAST_RECORD: Final = HISTORY_PREFIX.ljust(KEY_BYTES_MAX, b"\xff")
_LARGE_PAGE_KEYS: Final = 2000
"""A page of this size has room for other keys beside the records."""


class WithoutHistory:
    """The scans of a store, as if it had no records. The methods are those of `KeyValueStore`, and block.

    The records are neighbours in the order of keys. A page that would begin among them begins after them, and a page
    that runs into them is short.
    """

    def __init__(self, store: KeyValueStore) -> None:
        self._store = store

    def scan(self, prefix: bytes, after: bytes, limit: int) -> tuple[list[Row], bytes | None]:
        rows, following = self._store.scan(prefix, self._start(prefix, after, limit), limit)
        return _other_rows(rows), self._following(prefix, following)

    def scan_with_expiry(self, prefix: bytes, after: bytes, limit: int, *, only_expiring: bool) -> ExpiryPage:
        start = self._start(prefix, after, limit)
        rows, following, ttls = self._store.scan_with_expiry(prefix, start, limit, only_expiring=only_expiring)
        return _other_rows(rows), self._following(prefix, following), ttls

    def scan_keys(self, prefix: bytes, after: bytes, limit: int) -> tuple[list[bytes], bytes | None]:
        keys, following = self._store.scan_keys(prefix, self._start(prefix, after, limit), limit)
        return [key for key in keys if not is_history(key)], self._following(prefix, following)

    def scan_sizes(self, prefix: bytes, after: bytes, limit: int) -> tuple[list[bytes], list[int], bytes | None]:
        keys, sizes, following = self._store.scan_sizes(prefix, self._start(prefix, after, limit), limit)
        size_of = {key: size for key, size in zip(keys, sizes, strict=True) if not is_history(key)}
        return list(size_of), list(size_of.values()), self._following(prefix, following)

    def count_with_prefix(self, prefix: bytes, after: bytes) -> int:
        if is_history(after):
            after = _LAST_RECORD
        count = self._store.count_with_prefix(prefix, after)
        return max(0, count - self._store.count_with_prefix(HISTORY_PREFIX, after))  # a record may be added in between

    def _start(self, prefix: bytes, after: bytes, limit: int = 1) -> bytes:
        """Return the key after which to read, which is past the records if they come next.

        A large first page reads through the records instead, so that a short listing is a single scan.
        """
        if after >= HISTORY_PREFIX:
            return max(after, _LAST_RECORD)
        if limit >= _LARGE_PAGE_KEYS and not after:
            return after
        with scan_revisions.collecting() as revisions:
            next_keys, _ = self._store.scan_keys(prefix, after, 1)
        if not any(map(is_history, next_keys)):
            return after
        for revision in revisions:  # only a look ahead that skips something affects the page
            scan_revisions.note(revision)
        return _LAST_RECORD

    def _following(self, prefix: bytes, following: bytes | None) -> bytes | None:
        """Return the key after which the client continues. It names no record, and is None if only records are left."""
        if following is None:
            return None
        if self._start(prefix, following) == _LAST_RECORD and self._store.scan_keys(prefix, _LAST_RECORD, 1) == ([], None):
            return None
        return HISTORY_PREFIX if is_history(following) else following


Listing = KeyValueStore | WithoutHistory


def listing_of(store: KeyValueStore, prefix: bytes) -> Listing:
    """Return what serves a client's list of the keys with this prefix."""
    includes_history = HISTORY_PREFIX.startswith(prefix) and not is_history(prefix)
    return WithoutHistory(store) if includes_history else store


def _other_rows(rows: list[Row]) -> list[Row]:
    return [row for row in rows if not is_history(row[0])]
