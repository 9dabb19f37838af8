"""List keys in order at one moment, without blocking writers or reads of single keys.

Changes that are not in the database yet are merged with its rows, which are read in one transaction
on a separate connection.
Source: sqlite.org/isolation.html.
"""

from __future__ import annotations

import contextlib
from collections.abc import Iterator, Sequence
from functools import cached_property
from pathlib import Path
from typing import Final, cast

import apsw
import msgspec

from raft_engine.common.ttl_keys import RECORD_PREFIX
from raft_engine.kv.blocks import PAGE_BYTES, Row
from raft_engine.kv.disk.waiting_changes import BEYOND_KEYS, Changes, WaitingChanges
from raft_engine.kv.expiring_rows import ExpiryPage, KeyRange, page_with_expiry
from raft_engine.kv.sqlite.database import Database, LookedUp
from raft_engine.kv.sqlite.tables import ROWS_PER_STATEMENT, open_rows, read_meta, rows_of, size_of
from raft_engine.kv.views import Item
from raft_engine.types.log_id import LogId

_COUNT: Final = "SELECT count(*) FROM items WHERE key >= ? AND key < ?"
_KEYS: Final = "SELECT key FROM items WHERE key >= ? AND key < ? ORDER BY key LIMIT ?"
_KEYS_AMONG: Final = f"SELECT key FROM items WHERE key IN ({', '.join('?' * ROWS_PER_STATEMENT)})"  # noqa: S608 (placeholders only)
_JOINED_KEYS: Final = f"SELECT count(*), sum(length(key)), CAST(group_concat(key, char(10)) AS BLOB) FROM ({_KEYS})"  # noqa: S608 (constants)
_JOINED_SIZES: Final = """SELECT group_concat(hex(key), ' '), group_concat(size, ' ') FROM (
    SELECT key, ifnull(length(key) + length(value), 0) AS size FROM items WHERE key >= ? AND key < ? ORDER BY key LIMIT ?)"""
"""SQLite takes the length of a value from the header of its row, and so skips the further pages of a large value."""

_BatchSize = tuple[int, int]
"""How many keys of a batch the database has, and the bytes of those keys and their values."""


class Span(msgspec.Struct, frozen=True, dict=True):
    """The keys that begin with `prefix`, from `start` on, as one read transaction sees them.

    Attributes:
        waiting: The changes that the database may still lack.
    """

    connection: apsw.Connection
    path: Path
    start: bytes
    prefix: bytes
    waiting: WaitingChanges

    @cached_property
    def changes(self) -> Changes:
        """The waiting changes to the keys of the span."""
        return self.waiting.between(self.start, self.end)

    @property
    def end(self) -> bytes:
        """The exclusive upper bound of the span. It sorts directly after all keys with the prefix."""
        return self.prefix + BEYOND_KEYS

    def rows(self, limit: int) -> tuple[list[Row], bytes | None]:
        """Return the first rows, and the key after which to continue. That key is None if there are
        no more rows.
        """
        page: list[Row] = []
        size = 0
        with open_rows(self.connection, self.path, self.start, self.end) as stored:
            for row in merged(stored, self.changes) if self.changes else stored:
                if len(page) == limit or size >= PAGE_BYTES:
                    last_key = page[-1][0]
                    return page, last_key
                page.append(row)
                size += len(row[0]) + len(row[1])  # the key and the value
        return page, None

    def rows_with_expiry(self, limit: int, *, only_expiring: bool) -> ExpiryPage:
        """Like `rows`, but also return the ttls of the rows."""
        records = msgspec.structs.replace(self, start=RECORD_PREFIX, prefix=RECORD_PREFIX)
        return page_with_expiry(self.as_range(), records.as_range(), limit, only_expiring=only_expiring)

    def as_range(self) -> KeyRange:
        return KeyRange(self.prefix, self.start, self.rows, self.keys, self.look_up)

    def look_up(self, keys: Sequence[bytes]) -> Iterator[Row]:
        """Yield the rows of some keys of this span, in any order."""
        for key in keys:
            yield from _as_rows(key, self.changes.get(key))
        unchanged = sorted(key for key in keys if key not in self.changes)
        for at in range(0, len(unchanged), ROWS_PER_STATEMENT):
            yield from rows_of(self.connection, self.path, unchanged[at : at + ROWS_PER_STATEMENT])

    def find_absent(self, keys: Sequence[bytes]) -> set[bytes]:
        """Return those keys of this span that do not exist. Only the index is read."""
        changes = self.waiting.merged()
        absent = {key for key in keys if changes.get(key) is None}
        unchanged = sorted(absent - changes.keys())
        for at in range(0, len(unchanged), ROWS_PER_STATEMENT):
            some = unchanged[at : at + ROWS_PER_STATEMENT]
            padding = [None] * (ROWS_PER_STATEMENT - len(some))  # NULL matches nothing
            absent.difference_update(key for (key,) in self.connection.execute(_KEYS_AMONG, [*some, *padding]))
        return absent

    def keys(self, limit: int) -> tuple[list[bytes], bytes | None]:
        """Like `rows`, but read only the keys, from the index. Keys in the index have no CRC.
        Deletions may shorten the page.

        The first `limit` stored keys fix the range of the page, and the changes within that range are then
        applied. With a limit of 2 and the stored keys a, c and e, the range ends at c:

            change          page    continue after
            c is deleted    a       c
            b is added      a, b    b
            d is added      a, c    c
        """
        stored = self._stored_keys(limit + 1)  # the extra key shows whether the database has more
        has_more_stored = len(stored) > limit
        keys = stored[:limit]
        page_end = keys[-1] if has_more_stored else self.end
        page_changes = self.waiting.between(self.start, page_end + b"\0")
        if page_changes:
            unchanged = [key for key in keys if key not in page_changes]
            written = [key for key, item in page_changes.items() if item is not None]
            keys = sorted(unchanged + written)
        if len(keys) > limit:  # new keys have overfilled the page
            return keys[:limit], keys[limit - 1]
        if has_more_stored:
            return keys, page_end
        return keys, None

    def _stored_keys(self, limit: int) -> list[bytes]:
        """Return the first keys in the database.

        SQLite joins the keys into one value, with newlines between them, because each returned row
        would have to wait for the GIL.
        """
        bounds = (self.start, self.end, limit)
        count, key_bytes, joined = self.connection.execute(_JOINED_KEYS, bounds).get
        if not count:
            return []
        keys: list[bytes] = joined.split(b"\n") if joined else []
        # Splitting fails if a key contains a newline, or was altered when SQLite treated it as text.
        separator_bytes = count - 1
        is_split_correctly = len(keys) == count and len(joined) == key_bytes + separator_bytes
        if not is_split_correctly:
            keys = [cast("bytes", key) for (key,) in self.connection.execute(_KEYS, bounds)]
        keys.sort()  # SQLite does not guarantee the order of the joined keys
        return keys

    def sizes(self, limit: int) -> tuple[list[bytes], list[int], bytes | None]:
        """Like `keys`, but also return the size of each key with its value. No value is read."""
        joined_keys, joined_sizes = self.connection.execute(_JOINED_SIZES, (self.start, self.end, limit)).get
        sizes: dict[bytes, int] = {}
        if joined_keys is not None:
            sizes.update(zip(map(bytes.fromhex, joined_keys.split(" ")), map(int, joined_sizes.split(" ")), strict=True))
        following = max(sizes) if len(sizes) == limit else None
        for key, item in self.waiting.between(self.start, self.end if following is None else following + b"\0").items():
            if item is None:
                sizes.pop(key, None)
            else:
                sizes[key] = len(key) + len(item[0])
        keys = sorted(sizes)
        if len(keys) > limit:  # new keys have overfilled the page
            del keys[limit:]
            following = keys[-1]
        return keys, [sizes[key] for key in keys], following

    def count(self) -> int:
        """Return the number of keys."""
        stored: int = self.connection.execute(_COUNT, (self.start, self.end)).get
        added_keys, _added_bytes = _growth(self.changes, _stored_sizes(self.connection, list(self.changes)))
        return stored + added_keys


def _stored_sizes(connection: apsw.Connection, keys: Sequence[bytes]) -> list[_BatchSize]:
    """Return, for each batch of `keys`, how many of them the database has, and their size."""
    return [size_of(connection, keys[at : at + ROWS_PER_STATEMENT]) for at in range(0, len(keys), ROWS_PER_STATEMENT)]


def _growth(changes: Changes, stored_sizes: Sequence[_BatchSize]) -> tuple[int, int]:
    """Return by how many keys and bytes `changes` enlarge the database, which may already contain some of them.

    Every stored row of a changed key is subtracted, and every new row is added. So a change that is stored
    already counts as zero.

    Args:
        stored_sizes: What the database has of the changed keys.
    """
    new_sizes = [len(key) + len(item[0]) for key, item in changes.items() if item is not None]
    old_keys = sum(count for count, _ in stored_sizes)
    old_bytes = sum(size for _, size in stored_sizes)
    return len(new_sizes) - old_keys, sum(new_sizes) - old_bytes


@contextlib.contextmanager
def open_span(database: Database, start: bytes, prefix: bytes, waiting: WaitingChanges) -> Iterator[tuple[LogId, Span]]:
    """Yield the last entry in the database and a span of its keys, both from the same moment.

    Raises:
        Damaged: Stored data is corrupt.
        StorageFailed: The disk failed.
        Closed: The database is closed.
    """
    with database.list_reader.transaction() as connection:
        yield read_meta(connection, database.path).applied, Span(connection, database.path, start, prefix, waiting)


def counts_after(database: Database, changes: Changes) -> tuple[LogId, int, int]:
    """Return the last entry in the database, and the number and size of the keys after `changes`.

    Every status of a node needs these numbers, and a runbook asks ten times a second. So a changed
    key is looked up only once between two commits.

    Raises:
        Damaged, StorageFailed, Closed: For the same reasons as in `open_span`.
    """
    with database.list_reader.transaction() as connection:
        meta = read_meta(connection, database.path)
        cached = _reusable_lookup(database.looked_up, meta.applied, changes)
        not_looked_up = list(changes.keys() - cached.keys)
        stored_sizes = cached.sizes + _stored_sizes(connection, not_looked_up)
        database.looked_up = LookedUp(meta.applied, set(changes), stored_sizes)
    added_keys, added_bytes = _growth(changes, stored_sizes)
    return meta.applied, meta.key_count + added_keys, meta.data_bytes + added_bytes


def _reusable_lookup(previous: LookedUp, applied: LogId, changes: Changes) -> LookedUp:
    """Return the previous lookup if its sizes still hold, and otherwise an empty one.

    A commit makes the sizes out of date. They are also useless if one of their keys is not among the
    changes, because they are sums over batches, from which a single key cannot be subtracted.
    """
    if previous.applied == applied and previous.keys <= changes.keys():
        return previous
    return LookedUp(applied=None, keys=set(), sizes=[])


def merged(rows: Iterator[Row], changes: Changes) -> Iterator[Row]:
    """Yield rows and changes in order. A change replaces the row of its key; a deletion (None)
    removes it.
    """
    changed_keys = iter(sorted(changes))
    changed_key = next(changed_keys, None)
    for row in rows:
        stored_key = row[0]
        while changed_key is not None and changed_key <= stored_key:
            yield from _as_rows(changed_key, changes[changed_key])
            changed_key = next(changed_keys, None)
        if stored_key not in changes:
            yield row
    while changed_key is not None:  # the changes after the last stored key
        yield from _as_rows(changed_key, changes[changed_key])
        changed_key = next(changed_keys, None)


def _as_rows(key: bytes, item: Item | None) -> tuple[Row, ...]:
    return () if item is None else ((key, *item),)
