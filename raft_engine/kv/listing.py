"""List keys in order at one moment, without blocking writers or reads of single keys.

Changes that are not in the database yet are merged with its rows, which are read in one transaction
on a separate connection.
Source: sqlite.org/isolation.html.
"""

from __future__ import annotations

import contextlib
from collections.abc import Iterator, Mapping, Sequence
from itertools import chain
from pathlib import Path
from typing import Final, cast

import apsw
import msgspec

from raft_engine.kv.blocks import BLOCK_ROWS_MAX, PAGE_BYTES, Block, Row
from raft_engine.kv.commands import KEY_BYTES_MAX
from raft_engine.kv.database import Database, LookedUp
from raft_engine.kv.extension import library_path
from raft_engine.kv.tables import ROWS_PER_STATEMENT, read_blocks, read_meta, read_rows, size_of
from raft_engine.kv.views import Item
from raft_engine.types.log_id import LogId

_BEYOND_KEYS: Final = b"\xff" * (KEY_BYTES_MAX + 1)
_ARRAY_32: Final = b"\xdd"
"""The first byte of an array in msgpack whose length follows in four bytes."""
_COUNT: Final = "SELECT count(*) FROM items WHERE key >= ? AND key < ?"
_KEYS: Final = "SELECT key FROM items WHERE key >= ? AND key < ? ORDER BY key LIMIT ?"
_JOINED_KEYS: Final = f"SELECT count(*), sum(length(key)), CAST(group_concat(key, char(10)) AS BLOB) FROM ({_KEYS})"  # noqa: S608 (constants)


class Span(msgspec.Struct, frozen=True):
    """The keys with a prefix from `start` on, in a read transaction, and the newer changes to them."""

    connection: apsw.Connection
    path: Path
    start: bytes
    prefix: bytes
    changes: Mapping[bytes, Item | None]

    @property
    def end(self) -> bytes:
        """A bound above all keys with the prefix, and below every other greater key."""
        return self.prefix + _BEYOND_KEYS

    def rows(self, limit: int) -> tuple[list[Row], bytes | None]:
        """Return the first rows, and the key after which to continue. That key is None if there are
        no more rows.
        """
        rows: Iterator[Row]
        if limit >= 2 * BLOCK_ROWS_MAX and library_path() is not None:  # a block waits for the GIL only once
            blocks = read_blocks(self.connection, self.path, self.start, self.end)
            rows = chain.from_iterable(map(Block.rows, blocks))
        else:
            rows = read_rows(self.connection, self.path, self.start, self.end)
        if self.changes:
            rows = merged(rows, self.changes)
        page: list[Row] = []
        size = 0
        for row in rows:
            if len(page) == limit or size >= PAGE_BYTES:
                return page, page[-1][0]
            page.append(row)
            size += len(row[0]) + len(row[1])
        return page, None

    def packed_rows(self, limit: int) -> tuple[object, bytes | None]:
        """Like `rows`, but for a reply in msgpack. Blocks without a change are not decoded, and the
        page may be short.

        The page consists of whole blocks, and ends before the first block that reaches a changed key. If no
        block qualifies, the result is that of `rows`.
        """
        if limit < 2 * BLOCK_ROWS_MAX:
            return self.rows(limit)
        first_change = min(self.changes, default=self.end)
        parts: list[memoryview] = []
        count = 0
        size = 0
        last_key: bytes | None = None
        has_more = bool(self.changes)  # the changes are left for a later page
        for block in read_blocks(self.connection, self.path, self.start, self.end):
            if block.last_key >= first_change or count + block.row_count > limit or size >= PAGE_BYTES:
                has_more = True
                break
            parts.append(block.rows_data)
            count += block.row_count
            size += len(block.data)
            last_key = block.last_key
        if not count:
            return self.rows(limit)
        page = msgspec.Raw(b"".join([_ARRAY_32, count.to_bytes(4), *parts]))
        return page, (last_key if has_more else None)

    def keys(self, limit: int) -> tuple[list[bytes], bytes | None]:
        """Like `rows`, but read only the keys, from the index. Keys in the index have no CRC.
        Deletions may shorten the page.
        """
        stored = self._stored_keys(limit + 1)
        has_more = len(stored) > limit
        keys = stored[:limit]
        last = keys[-1] if has_more else self.end
        changes = {key: item for key, item in self.changes.items() if key <= last}
        if changes:
            unchanged = [key for key in keys if key not in changes]
            written = [key for key, item in changes.items() if item]
            keys = sorted(unchanged + written)
        if len(keys) > limit:
            return keys[:limit], keys[limit - 1]
        return keys, (last if has_more else None)

    def _stored_keys(self, limit: int) -> list[bytes]:
        """Return the first keys in the database.

        SQLite joins the keys into one value, because each returned row would have to wait for the
        GIL.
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

    def count(self) -> int:
        """Return the number of keys."""
        stored: int = self.connection.execute(_COUNT, (self.start, self.end)).get
        added_keys, _added_bytes = _growth(self.changes, _stored_sizes(self.connection, list(self.changes)))
        return stored + added_keys


def _stored_sizes(connection: apsw.Connection, keys: Sequence[bytes]) -> list[tuple[int, int]]:
    """Return, for each batch of `keys`, how many of them the database has, and their size."""
    return [size_of(connection, keys[at : at + ROWS_PER_STATEMENT]) for at in range(0, len(keys), ROWS_PER_STATEMENT)]


def _growth(changes: Mapping[bytes, Item | None], stored_sizes: Sequence[tuple[int, int]]) -> tuple[int, int]:
    """Return by how many keys and bytes `changes` enlarge the database, which may already contain some of them.

    Args:
        stored_sizes: The result of `_stored_sizes` for the changed keys.
    """
    new_sizes = [len(key) + len(item[0]) for key, item in changes.items() if item is not None]
    old_keys = sum(count for count, _ in stored_sizes)
    old_bytes = sum(size for _, size in stored_sizes)
    return len(new_sizes) - old_keys, sum(new_sizes) - old_bytes


@contextlib.contextmanager
def open_span(
    database: Database, start: bytes, prefix: bytes, changes: Mapping[bytes, Item | None]
) -> Iterator[tuple[LogId, Span]]:
    """Yield the last entry in the database and a span of its keys, both from the same moment.

    Raises:
        Damaged: Stored data is corrupt.
        StorageFailed: The disk failed.
        Closed: The database is closed.
    """
    with database.list_reader.transaction() as connection:
        yield read_meta(connection, database.path).applied, Span(connection, database.path, start, prefix, changes)


def counts_after(database: Database, changes: Mapping[bytes, Item | None]) -> tuple[LogId, int, int]:
    """Return the last entry in the database, and the number and size of the keys after `changes`.

    Every status of a node needs these numbers, and a runbook asks ten times a second. So a changed
    key is looked up only once between two commits.

    Raises:
        Damaged, StorageFailed, Closed: For the same reasons as in `open_span`.
    """
    with database.list_reader.transaction() as connection:
        meta = read_meta(connection, database.path)
        earlier = database.looked_up
        # The earlier sizes are sums over batches, so they are useless if any of their keys is not among the changes.
        is_reusable = earlier.applied == meta.applied and earlier.keys <= changes.keys()
        if not is_reusable:
            earlier = LookedUp(applied=None, keys=set(), sizes=[])
        stored_sizes = earlier.sizes + _stored_sizes(connection, list(changes.keys() - earlier.keys))
        database.looked_up = LookedUp(meta.applied, set(changes), stored_sizes)
    keys, size = _growth(changes, stored_sizes)
    return meta.applied, meta.key_count + keys, meta.data_bytes + size


def changes_from(layers: Sequence[Mapping[bytes, Item | None]], start: bytes, prefix: bytes) -> dict[bytes, Item | None]:
    """Return the changes in `layers` (newest first) to the keys from `start` on that begin with `prefix`."""
    changes: dict[bytes, Item | None] = {}
    for layer in reversed(layers):
        changes.update({key: item for key, item in layer.items() if key >= start and key.startswith(prefix)})
    return changes


def merged(rows: Iterator[Row], changes: Mapping[bytes, Item | None]) -> Iterator[Row]:
    """Yield rows and changes in order. A change replaces the row of its key; a deletion (None)
    removes it.
    """
    waiting = iter(sorted(changes))
    key = next(waiting, None)
    for row in rows:
        while key is not None and key <= row[0]:
            yield from _as_rows(key, changes[key])
            key = next(waiting, None)
        if row[0] not in changes:
            yield row
    while key is not None:
        yield from _as_rows(key, changes[key])
        key = next(waiting, None)


def _as_rows(key: bytes, item: Item | None) -> tuple[Row, ...]:
    return () if item is None else ((key, *item),)
