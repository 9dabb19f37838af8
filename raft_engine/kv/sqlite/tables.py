"""The tables of the store's database: their statements, and the checksums of their rows.

    items        key, value, revision, CRC-32 of all three
    remembered   number, idempotency key, fingerprint, result (msgpack), CRC-32: recent commands
    meta         one row: format, applied log id, counts, the ends of the window, CRC-32, cluster id

The results in `remembered` are numbered in the order of their commands. The *window* is the range of the
numbers that are still kept.

Each row has a `crc`:

    items        covers the key and the value, with the revision as its initial value
    remembered   covers the key, the fingerprint and the result, with the number as its initial value
    meta         covers the fields from `format` to `window_to`, as text

In `meta`, the fields `term`, `node_id` and `log_index` identify the last applied entry. They are written in
the same transaction as that entry's effect. `cluster_id` is empty until the first write that knows it.

There are two formats:

- Format 1, which releases up to 0.3.0 write, has neither page checksums nor the cluster id. Its free pages
  stay in the file.
- In format 2, the last 8 bytes of each page are the checksum of SQLite's checksum VFS. Byte 20 of the file,
  which gives the reserved bytes of a page, is therefore 8. Each commit removes up to 256 free pages
  (`auto_vacuum = FULL`).

A store with the long window (`key_window.py`) has the same tables, but stores 3 in place of 1, and 4 in place of 2.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager
from functools import lru_cache
from pathlib import Path
from typing import Any, Final, NamedTuple
from zlib import crc32

import apsw
import msgspec

from raft_engine.errors import NewerFormat
from raft_engine.kv.blocks import Block, Row, pack_blocks
from raft_engine.kv.commands import Applied, ConditionFailed
from raft_engine.kv.sqlite import connections
from raft_engine.kv.sqlite.connections import (
    ERRORS,
    add_checksums,
    damaged_database,
    raise_translated,
    require_checksums,
)
from raft_engine.kv.sqlite.row_checks import altered_item, checked_rows, quoted
from raft_engine.kv.views import Item, Remembered
from raft_engine.types.ids import LogIndex, NodeId, Term
from raft_engine.types.log_id import BEFORE_LOG, LogId

FORMAT: Final = 2
UNCHECKED_FORMAT: Final = 1
"""The format without page checksums."""
NEWEST_FORMAT: Final = 4
"""How `FORMAT` is stored for a store with the long window."""
_LONG_WINDOW_OFFSET: Final = NEWEST_FORMAT - FORMAT
Field = bytes | int
ROWS_PER_STATEMENT: Final = 64
"""The most rows in one statement. The GIL is released once per statement, so with many rows in a
statement the writer waits for the GIL less often.
"""
TABLES: Final = (
    """CREATE TABLE items(
        key BLOB NOT NULL PRIMARY KEY, value BLOB NOT NULL, revision INTEGER NOT NULL, crc INTEGER NOT NULL)""",
    """CREATE TABLE remembered(
        number INTEGER PRIMARY KEY, key BLOB NOT NULL UNIQUE, fingerprint BLOB NOT NULL, result BLOB NOT NULL,
        crc INTEGER NOT NULL)""",
    """CREATE TABLE meta(
        only INTEGER PRIMARY KEY CHECK (only = 1), format INTEGER NOT NULL, term INTEGER NOT NULL, node_id INTEGER NOT NULL,
        log_index INTEGER NOT NULL, key_count INTEGER NOT NULL, data_bytes INTEGER NOT NULL, window_from INTEGER NOT NULL,
        window_to INTEGER NOT NULL, crc INTEGER NOT NULL, cluster_id TEXT NOT NULL)""",
)
_FIELDS_PER_ITEM: Final = 4
_ROWS_OF_KEYS: Final = f"SELECT key, value, revision, crc FROM items WHERE key IN ({', '.join('?' * ROWS_PER_STATEMENT)})"  # noqa: S608 (placeholders only)
_ROWS_FROM: Final = "SELECT key, value, revision, crc FROM items WHERE key >= ? ORDER BY key"
_ROWS_BETWEEN: Final = "SELECT key, value, revision, crc FROM items WHERE key >= ? AND key < ? ORDER BY key"
_encode_result = msgspec.msgpack.Encoder().encode
_decode_result = msgspec.msgpack.Decoder(Applied | ConditionFailed).decode


class Meta(msgspec.Struct, frozen=True):
    """The metadata of the state after the entry `applied`.

    The window of idempotency keys contains the numbers from `window_from` up to, but not including,
    `window_to`.
    """

    applied: LogId = BEFORE_LOG
    key_count: int = 0
    data_bytes: int = 0
    window_from: int = 0
    window_to: int = 0
    format: int = FORMAT
    cluster_id: str = ""
    """The id of the cluster, or an empty string if it is not known."""
    has_long_window: bool = False


class Window(NamedTuple):
    """The fields of `Meta` that describe the window of idempotency keys."""

    window_from: int = 0
    window_to: int = 0
    is_long: bool = False


class Numbered(msgspec.Struct, frozen=True, gc=False):
    """The result of a command with an idempotency key, and its number in the window."""

    number: int
    known: Remembered


def read_blocks(connection: apsw.Connection, path: Path) -> Iterator[Block]:
    """Yield all keys in order, verified. The connection must be in a transaction.

    Raises:
        Damaged: The stored data is corrupt.
        StorageFailed: The disk failed.
    """
    try:
        with open_rows(connection, path) as rows:
            yield from pack_blocks(rows)
    except ERRORS as error:
        raise_translated(error, "reading the state machine", path)


@contextmanager
def open_rows(
    connection: apsw.Connection, path: Path, start: bytes = b"", end: bytes | None = None
) -> Iterator[Iterator[Row]]:
    """Yield the verified keys from `start` up to, but not including, `end`, in order.

    Raises:
        Damaged: A row is altered or out of order.
        apsw.Error, UnicodeDecodeError: SQLite cannot read the database.
    """
    cursor = connection.cursor()
    try:
        stored = cursor.execute(_ROWS_FROM, (start,)) if end is None else cursor.execute(_ROWS_BETWEEN, (start, end))
        yield checked_rows(stored, start, path)
    finally:
        cursor.close(force=True)  # a traceback would keep the cursor, and so the transaction, open


# --- statements -----------------------------------------------------------------------------------


def new_format() -> int:
    """Return the format that new files get."""
    return FORMAT if connections.has_checksums() else UNCHECKED_FORMAT


def tables_of(version: int) -> list[str]:
    """Return the statements that create the tables of a format."""
    if version == UNCHECKED_FORMAT:
        return [table.replace(", cluster_id TEXT NOT NULL", "") for table in TABLES]
    return list(TABLES)


def create_tables(connection: apsw.Connection) -> None:
    """Create the tables of `new_format` in an empty database, in a transaction that stays open."""
    if new_format() == FORMAT:
        add_checksums(connection)
    connection.execute("BEGIN IMMEDIATE")
    for table in tables_of(new_format()):
        connection.execute(table)


def write_items(connection: apsw.Connection, changes: Mapping[bytes, Item | None]) -> tuple[int, int]:
    """Apply changes, and return by how many keys and bytes the data has grown. An item of None
    deletes the key.
    """
    keys = sorted(changes)  # adjacent keys share pages
    added_keys = added_bytes = 0
    for start in range(0, len(keys), ROWS_PER_STATEMENT):
        batch = keys[start : start + ROWS_PER_STATEMENT]
        # Subtract every stored row of the batch here, and add every written row below.
        old_count, old_bytes = size_of(connection, batch)
        added_keys -= old_count
        added_bytes -= old_bytes
        written_fields: list[Field] = []  # the rows, one after another
        deleted_keys: list[Field] = []
        for key in batch:
            item = changes[key]
            if item is None:
                deleted_keys.append(key)
            else:
                value, revision = item
                crc = crc32(value, crc32(key, revision & 0xFFFFFFFF))  # `item_crc`, inlined for speed
                written_fields += (key, value, revision, crc)
                added_keys += 1
                added_bytes += len(key) + len(value)
        if written_fields:
            connection.execute(_upsert(len(written_fields) // _FIELDS_PER_ITEM), written_fields)
        if deleted_keys:
            connection.execute(_delete(len(deleted_keys)), deleted_keys)
    return added_keys, added_bytes


def write_remembered(connection: apsw.Connection, rows: Sequence[Numbered]) -> None:
    for start in range(0, len(rows), ROWS_PER_STATEMENT):
        batch = rows[start : start + ROWS_PER_STATEMENT]
        connection.execute(_remember(len(batch)), [field for row in batch for field in _remembered_row(row)])


@lru_cache(ROWS_PER_STATEMENT)
def _remember(rows: int) -> str:
    return f"INSERT INTO remembered VALUES {', '.join(['(?, ?, ?, ?, ?)'] * rows)}"  # noqa: S608 (placeholders only)


@lru_cache(ROWS_PER_STATEMENT)
def insert(rows: int) -> str:
    return f"INSERT INTO items VALUES {', '.join(['(?, ?, ?, ?)'] * rows)}"  # noqa: S608 (placeholders only)


@lru_cache(ROWS_PER_STATEMENT)
def _upsert(rows: int) -> str:
    changes = "value = excluded.value, revision = excluded.revision, crc = excluded.crc"
    return f"{insert(rows)} ON CONFLICT(key) DO UPDATE SET {changes}"


@lru_cache(ROWS_PER_STATEMENT)
def _delete(rows: int) -> str:
    return f"DELETE FROM items WHERE key IN ({', '.join('?' * rows)})"  # noqa: S608 (placeholders only)


@lru_cache(ROWS_PER_STATEMENT)
def _size(rows: int) -> str:
    places = ", ".join("?" * rows)
    return f"SELECT count(*), coalesce(sum(length(key) + length(value)), 0) FROM items WHERE key IN ({places})"  # noqa: S608 (as above)


def size_of(connection: apsw.Connection, keys: Sequence[bytes]) -> tuple[int, int]:
    """Return how many of `keys` exist, and the size of their keys and values."""
    row: tuple[int, int] = connection.execute(_size(len(keys)), keys).get
    return row


def rows_of(connection: apsw.Connection, path: Path, keys: Sequence[bytes]) -> list[Row]:
    """Return the verified rows of those `keys` that exist. There may be up to `ROWS_PER_STATEMENT` keys."""
    padding = [None] * (ROWS_PER_STATEMENT - len(keys))  # NULL matches nothing
    found: list[Any] = connection.execute(_ROWS_OF_KEYS, [*keys, *padding]).fetchall()
    return [(key, *checked_item(key, value, revision, crc, path)) for key, value, revision, crc in found]


def read_meta(connection: apsw.Connection, path: Path, *, verify: bool = True) -> Meta:
    """Return the database's metadata.

    Args:
        verify: Whether the connection must verify the page checksums of a format that has them.

    Raises:
        Damaged, NewerFormat, StorageFailed, apsw.Error: The database cannot be used.
    """
    row = connection.execute("SELECT * FROM meta WHERE only = 1").get
    if row is None:
        raise damaged_database("the applied log id is missing", path)
    fields = row[1:9]  # from `format` to `window_to`
    crc = row[9] if len(row) > 9 else None
    cluster_id = str(row[10]) if len(row) > 10 else ""  # format 1 lacks this column
    is_intact = all(isinstance(field, int) for field in fields) and crc == _fields_crc(fields)
    if not is_intact:
        raise damaged_database("the row with the applied log id is altered", path)
    version, term, node_id, index, key_count, data_bytes, window_from, window_to = fields
    if version > NEWEST_FORMAT:
        raise NewerFormat(f"the database has format {version}; this program reads up to {NEWEST_FORMAT}", path=str(path))
    if has_long_window := version > FORMAT:
        version -= _LONG_WINDOW_OFFSET
    if version != UNCHECKED_FORMAT and verify:
        require_checksums(connection, path)
    return Meta(
        applied=LogId(Term(term), NodeId(node_id), LogIndex(index)),
        key_count=key_count,
        data_bytes=data_bytes,
        window_from=window_from,
        window_to=window_to,
        format=version,
        cluster_id=cluster_id,
        has_long_window=has_long_window,
    )


def write_meta(connection: apsw.Connection, meta: Meta) -> None:
    covered = [
        meta.format + _LONG_WINDOW_OFFSET if meta.has_long_window else meta.format,
        meta.applied.term,
        meta.applied.node_id,
        meta.applied.index,
        meta.key_count,
        meta.data_bytes,
        meta.window_from,
        meta.window_to,
    ]
    row: list[int | str] = [1, *covered, _fields_crc(covered)]  # 1 is the key of the only row
    if meta.format != UNCHECKED_FORMAT:
        row.append(meta.cluster_id)
    connection.execute(f"REPLACE INTO meta VALUES ({', '.join('?' * len(row))})", row)  # noqa: S608 (placeholders only)


def require_cluster(meta: Meta, cluster_id: str, path: Path) -> None:
    """Check that the database belongs to the node's cluster.

    Raises:
        Damaged: The database and the node both know their cluster id, and the two ids differ.
    """
    if cluster_id and meta.cluster_id not in {"", cluster_id}:
        message = f"the database holds the data of cluster {meta.cluster_id[:8]}, and this node belongs to cluster {cluster_id[:8]}"
        raise damaged_database(message, path)


# --- checksums ------------------------------------------------------------------------------------


def item_crc(key: bytes, value: bytes, revision: int) -> int:
    return crc32(value, crc32(key, revision & 0xFFFFFFFF))


def _fields_crc(fields: Sequence[int]) -> int:
    return crc32(repr(list(fields)).encode())


def checked_item(key: bytes, value: bytes, revision: int, crc: int, path: Path) -> Item:
    """Return the item of a row.

    Raises:
        Damaged: The stored data is corrupt.
    """
    try:
        if crc == item_crc(key, value, revision):
            return value, revision
    except TypeError:
        pass  # a field has another type than was written
    raise altered_item(key, path)


def _remembered_row(numbered: Numbered) -> tuple[int, bytes, bytes, bytes, int]:
    known = numbered.known
    result = _encode_result(known.result)
    crc = item_crc(known.key + known.fingerprint, result, numbered.number)
    return numbered.number, known.key, known.fingerprint, result, crc


def checked_remembered(row: tuple[int, bytes, bytes, bytes, int], path: Path) -> Numbered:
    """Return the result in a row.

    Raises:
        Damaged: The stored data is corrupt.
    """
    number, key, fingerprint, result, crc = row
    try:
        if crc == item_crc(key + fingerprint, result, number):
            return Numbered(number, Remembered(key, fingerprint, _decode_result(result)))
    except TypeError, msgspec.MsgspecError:
        pass
    raise damaged_database(f"idempotency key {quoted(key)} is altered", path)
