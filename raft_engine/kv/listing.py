"""List keys in order at one moment, without blocking writers or reads of single keys.

Changes that are not in the database yet are merged with its rows, which are read in one transaction
on a separate connection.
Source: sqlite.org/isolation.html.
"""

from __future__ import annotations

import contextlib
import sqlite3
import threading
from collections.abc import Iterator, Mapping, Sequence
from pathlib import Path
from typing import Final

from raft_engine.kv.database import ROWS_PER_STATEMENT, checked_item, connect, raise_translated, read_meta, size_of
from raft_engine.kv.views import Item
from raft_engine.types.log_id import LogId

Row = tuple[bytes, bytes, int]
"""A key, its value and its revision."""

_CACHE_KIB: Final = 1024
_FROM: Final = "SELECT key, value, revision, crc FROM items WHERE key >= ? ORDER BY key"
_AFTER: Final = "SELECT key, value, revision, crc FROM items WHERE key > ? ORDER BY key"


class Lister:
    """Reads one database, for one caller at a time."""

    def __init__(self, path: Path) -> None:
        self._path = path
        self._connection: sqlite3.Connection | None = None
        self._is_closed = False
        self._lock = threading.Lock()

    @contextlib.contextmanager
    def rows(self, start: bytes, *, inclusive: bool) -> Iterator[tuple[LogId, Iterator[Row]]]:
        """Yield the last entry in the database and its rows from `start`, both from the same
        moment.

        Raises:
            Damaged: Stored data is corrupt.
            StorageFailed: The disk failed.
            sqlite3.ProgrammingError: It is closed.
        """
        with self._transaction() as connection:
            cursor = connection.execute(_FROM if inclusive else _AFTER, (bytearray(start),))
            yield read_meta(connection, self._path).applied, self._checked(cursor)
            cursor.close()

    def counts_after(self, changes: Mapping[bytes, Item | None]) -> tuple[LogId, int, int]:
        """Return the last entry in the database, and number and size of the keys after `changes`.

        The database may already contain some of the changes. Fails as `rows`.
        """
        keys = [*map(bytearray, changes)]
        with self._transaction() as connection:
            meta = read_meta(connection, self._path)
            key_count, data_bytes = meta.key_count, meta.data_bytes
            for start in range(0, len(keys), ROWS_PER_STATEMENT):
                old_count, old_bytes = size_of(connection, keys[start : start + ROWS_PER_STATEMENT])
                key_count -= old_count
                data_bytes -= old_bytes
        for key, item in changes.items():
            if item is not None:
                key_count += 1
                data_bytes += len(key) + len(item[0])
        return meta.applied, key_count, data_bytes

    @contextlib.contextmanager
    def _transaction(self) -> Iterator[sqlite3.Connection]:
        with self._lock:
            if self._is_closed:
                raise sqlite3.ProgrammingError("it is closed")
            try:
                if self._connection is None:
                    self._connection = connect(self._path, _CACHE_KIB)
                self._connection.execute("BEGIN")
                try:
                    yield self._connection
                finally:
                    self._connection.execute("COMMIT")
            except sqlite3.Error as error:
                raise_translated(error, "reading the state machine", self._path)

    def _checked(self, cursor: sqlite3.Cursor) -> Iterator[Row]:
        for key, value, revision, crc in cursor:
            yield key, *checked_item(key, value, revision, crc, self._path)

    def close(self) -> None:
        """Wait for the current caller, then close. May be called repeatedly."""
        with self._lock:
            self._is_closed = True
            if self._connection is not None:
                self._connection.close()


def changes_from(layers: Sequence[Mapping[bytes, Item | None]], start: bytes, prefix: bytes) -> dict[bytes, Item | None]:
    """Return the changes in `layers` (newest first) from `start`, at least those that begin with
    `prefix`.
    """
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
        while key is not None and key < row[0]:
            yield from _as_rows(key, changes[key])
            key = next(waiting, None)
        if key == row[0]:
            yield from _as_rows(row[0], changes[row[0]])
            key = next(waiting, None)
        else:
            yield row
    while key is not None:
        yield from _as_rows(key, changes[key])
        key = next(waiting, None)


def _as_rows(key: bytes, item: Item | None) -> tuple[Row, ...]:
    return () if item is None else ((key, *item),)
