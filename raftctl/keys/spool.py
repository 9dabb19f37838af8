"""Keeps the pages of a listing, and the last change of each key, until the listing is complete.

They are in a temporary SQLite database. It gets a file only beyond `_IN_MEMORY_KIB`. That file is private and has no name,
so nothing is left if the process is killed.
"""

from __future__ import annotations

import sqlite3
from collections.abc import Iterable, Iterator
from contextlib import contextmanager
from functools import cached_property
from typing import Any, Final

import msgspec

from raftctl.cluster.models import KeyChange, KeyPage
from raftctl.errors import CtlError

_IN_MEMORY_KIB: Final = 4096
_UNKNOWN_TTL: Final = -1
_SCHEMA: Final = f"""
PRAGMA cache_size = -{_IN_MEMORY_KIB};
PRAGMA journal_mode = OFF;
CREATE TABLE pages(page BLOB);
CREATE TABLE changes(key BLOB PRIMARY KEY, revision INTEGER, ttl_ms INTEGER, value BLOB);
"""
_ADD_CHANGE: Final = """
INSERT INTO changes VALUES (?1, ?2, ?3, ?4) ON CONFLICT (key) DO UPDATE
SET revision = coalesce(?2, revision), ttl_ms = ?3, value = CASE WHEN ?2 IS NULL THEN value ELSE ?4 END
"""

Changed = tuple[bytes, int | None, int | None, bytes | None]
"""A key, its revision, its ttl and its value. A deleted key has no value, and one that was only renewed has no revision."""


class Spool:
    """The pages in their order, and the changes by key. A listing of one page without changes opens no database.

    Raises:
        CtlError: `target_failed` if the temporary file cannot be used.
    """

    def __init__(self) -> None:
        self._first_page: KeyPage | None = None
        self._is_open = False

    @cached_property
    def _database(self) -> sqlite3.Connection:
        database = sqlite3.connect("", check_same_thread=False)  # an iterator may be passed on to another thread
        database.executescript(_SCHEMA)
        self._is_open = True
        return database

    def close(self) -> None:
        if self._is_open:
            self._database.close()

    def add_page(self, page: KeyPage) -> None:
        if self._first_page is None:
            self._first_page = page
            return
        with _reporting():
            self._database.execute("INSERT INTO pages VALUES (?)", [msgspec.msgpack.encode(page)])

    def add_changes(self, changes: Iterable[KeyChange], *, are_ttls_known: bool) -> None:
        rows: list[Changed] = []
        for change in changes:
            ttl_ms = change.ttl_ms if are_ttls_known or change.op != "put" else _UNKNOWN_TTL
            rows.append((change.key_bytes, None if change.op == "renew" else change.revision, ttl_ms, change.value_base64))
        if rows:
            with _reporting():
                self._database.executemany(_ADD_CHANGE, rows)

    def pages(self) -> Iterator[KeyPage]:
        if self._first_page is not None:
            yield self._first_page
        for (encoded,) in self._select("SELECT page FROM pages ORDER BY rowid"):
            yield msgspec.msgpack.decode(encoded, type=KeyPage)

    def changes(self, after: bytes, upto: bytes | None) -> Iterator[Changed]:
        """Yield the changes of a range of keys in order. Without `upto`, the range has no end."""
        if upto is None:
            return self._select("SELECT * FROM changes WHERE key > ? ORDER BY key", after)
        return self._select("SELECT * FROM changes WHERE key > ? AND key <= ? ORDER BY key", after, upto)

    def count_removed(self, upto: bytes, *, only_expiring: bool) -> int:
        """Return how many keys up to this one may have left the listing."""
        query = """
            SELECT count(*) FROM changes
            WHERE key <= ? AND CASE WHEN ? THEN ttl_ms IS NULL ELSE value IS NULL AND revision IS NOT NULL END
        """
        return sum(count for (count,) in self._select(query, upto, only_expiring))

    def next_with_unknown_ttl(self, after: bytes) -> bytes | None:
        query = "SELECT key FROM changes WHERE key > ? AND ttl_ms = ? ORDER BY key LIMIT 1"
        return min((key for (key,) in self._select(query, after, _UNKNOWN_TTL)), default=None)

    def set_ttl(self, key: bytes, ttl_ms: int | None) -> None:
        with _reporting():
            self._database.execute("UPDATE changes SET ttl_ms = ? WHERE key = ?", (ttl_ms, key))

    def _select(self, query: str, *parameters: object) -> Iterator[Any]:
        if self._is_open:
            with _reporting():
                yield from iter(self._database.execute(query, parameters).fetchone, None)


@contextmanager
def _reporting() -> Iterator[None]:
    try:
        yield
    except sqlite3.OperationalError as error:
        message = f"the listed keys cannot be kept in a temporary file: {error}"
        raise CtlError("target_failed", message, hint="set TMPDIR to a writable directory with more space") from error
