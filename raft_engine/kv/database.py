"""The SQLite file of the store: tables, transactions, checksums, and the translation of SQLite's
errors.

    items        key, value, revision, CRC-32 of all three
    remembered   number, idempotency key, fingerprint, result (msgpack), CRC-32: recent commands
    meta         one row: format, applied log id, counts, the ends of the window, CRC-32

Every transaction changes all three, so the data always matches the applied log id. The write-ahead
log is synced before each checkpoint and not at each commit (`synchronous=NORMAL`). A power failure
may remove the newest transactions, but only as a whole, and the node's log has their entries:
it is purged only after `sync`.
SQLite does not detect altered pages, so every row carries a checksum that each read verifies.
Source: sqlite.org/wal.html, pragma.html#pragma_synchronous; decision 10.
"""

from __future__ import annotations

import os
import sqlite3
import threading
import time
from collections.abc import Iterator, Mapping, Sequence
from contextlib import closing
from functools import lru_cache
from pathlib import Path
from typing import Final, NoReturn
from zlib import crc32

import msgspec

from raft_engine.common.pacer import Pacer
from raft_engine.errors import Damaged, NewerFormat, StorageError, StorageFailed
from raft_engine.kv.blocks import Block, Row, pack_blocks
from raft_engine.kv.commands import Applied, ConditionFailed
from raft_engine.kv.extension import read_block, with_extension
from raft_engine.kv.views import Item, Remembered
from raft_engine.storage.files import DISK_FAILS_ADVICE, NO_SPACE_ADVICE, Files, storage_failed
from raft_engine.storage.spare_descriptors import SPARES
from raft_engine.types.ids import LogIndex, NodeId, Term
from raft_engine.types.log_id import BEFORE_LOG, LogId

FORMAT: Final = 1
REBUILD_HINT: Final = (
    "rebuild the node from the others: raftctl rejoin-node, after raft-engine serve --stopped if it does not start; "
    "for a single voter, raft-engine inspect shows the steps"
)
Field = bytes | bytearray | int
"""A value bound to a statement: see `bound`."""
_COPIED_BYTES: Final = 4096
ROWS_PER_STATEMENT: Final = 64
"""The interpreter's lock is released once per statement. With many rows in one, the writer waits
for it less often."""
WRITER_CACHE_KIB: Final = 4 * 1024
_READER_CACHE_KIB: Final = 2 * 1024
_VIEW_CACHE_KIB: Final = 4 * 1024
"""Each layer adds its new rows in order, so a scan has one page of every layer in use."""
_FETCH_ROWS: Final = 256
_STEPS_PER_PAUSE: Final = 50_000
_BUSY_S: Final = 10
_CHECKPOINT_TRIES: Final = 10
_CHECKPOINT_RETRY_S: Final = 0.003
"""Enough for the read of a key or of a page of a list to end."""
_ADVICE: Final = {
    "SQLITE_FULL": NO_SPACE_ADVICE,
    "SQLITE_IOERR_READ": DISK_FAILS_ADVICE,
    "SQLITE_IOERR_SHORT_READ": DISK_FAILS_ADVICE,
    "SQLITE_IOERR": "raise the quota or the limit on file sizes (LimitFSIZE=, ulimit -f) if one is reached, then start the node "
    f"again; otherwise {DISK_FAILS_ADVICE}",
    "SQLITE_READONLY": "check owner, mode and mount of the data directory, then start the node again",
    "SQLITE_CANTOPEN": "check owner and mode of the data directory, then start the node again",
}
"""By the prefix of the error's name. SQLite reports a write refused by a quota like one refused by
the disk."""
TABLES: Final = (
    """CREATE TABLE items(
        key BLOB NOT NULL PRIMARY KEY, value BLOB NOT NULL, revision INTEGER NOT NULL, crc INTEGER NOT NULL)""",
    """CREATE TABLE remembered(
        number INTEGER PRIMARY KEY, key BLOB NOT NULL UNIQUE, fingerprint BLOB NOT NULL, result BLOB NOT NULL,
        crc INTEGER NOT NULL)""",
    """CREATE TABLE meta(
        only INTEGER PRIMARY KEY CHECK (only = 1), format INTEGER NOT NULL, term INTEGER NOT NULL, node_id INTEGER NOT NULL,
        log_index INTEGER NOT NULL, key_count INTEGER NOT NULL, data_bytes INTEGER NOT NULL, window_from INTEGER NOT NULL,
        window_to INTEGER NOT NULL, crc INTEGER NOT NULL)""",
)
_SELECT_META: Final = (
    "SELECT format, term, node_id, log_index, key_count, data_bytes, window_from, window_to, crc FROM meta WHERE only = 1"
)
_ROWS_FROM: Final = "SELECT key, value, revision, crc FROM items WHERE key >= ? ORDER BY key"
_ROWS_BETWEEN: Final = "SELECT key, value, revision, crc FROM items WHERE key >= ? AND key < ? ORDER BY key"
_SELECT_REMEMBERED: Final = "SELECT number, key, fingerprint, result, crc FROM remembered"
_encode_result = msgspec.msgpack.Encoder().encode
_decode_result = msgspec.msgpack.Decoder(Applied | ConditionFailed).decode


class Meta(msgspec.Struct, frozen=True):
    """The state after `applied`. The window contains the numbers from `window_from` up to, but not
    including, `window_to`.
    """

    applied: LogId = BEFORE_LOG
    key_count: int = 0
    data_bytes: int = 0
    window_from: int = 0
    window_to: int = 0


class Numbered(msgspec.Struct, frozen=True, gc=False):
    """The result of a command with an idempotency key, and its number in the window."""

    number: int
    known: Remembered


class Database:
    """An open database: a connection for the writing thread, and one that any thread may read
    with.
    """

    def __init__(self, path: Path, files: Files | None = None) -> None:
        """Open the file, or create it.

        May raise Damaged, NewerFormat or StorageFailed.
        """
        self.path = path
        self._reading = threading.Lock()
        self._files = files or Files()
        self._reading_file = threading.Lock()
        try:
            # SQLite gives its other files the mode of this one. Closing any descriptor of the file
            # would drop SQLite's locks, so this one stays open.
            self._descriptor = self._files.open(path, create=True)
        except OSError as error:
            raise_translated(error, "opening the state machine", path)
        try:
            self._connect()
        except BaseException:
            self._files.close(self._descriptor)
            raise

    def _connect(self) -> None:
        path = self.path
        try:
            self._writer = connect(path, WRITER_CACHE_KIB)
        except sqlite3.Error as error:
            raise_translated(error, "opening the state machine", path)
        try:
            self._writer.execute("PRAGMA journal_mode = WAL")
            self._writer.execute("PRAGMA synchronous = NORMAL")
            # SQLite's own checkpoints would ignore a failed sync. Without the limit, the file of
            # the write-ahead log would not shrink, and its size would not show how much of it is in
            # use.
            self._writer.execute("PRAGMA wal_autocheckpoint = 0")
            self._writer.execute("PRAGMA journal_size_limit = 0")
            if not self._writer.execute("SELECT count(*) FROM sqlite_master").fetchone()[0]:
                self._create()
            self.meta = read_meta(self._writer, path)
            self._reader = connect(path, _READER_CACHE_KIB)
            self._reader.execute("PRAGMA query_only = ON")
        except sqlite3.Error as error:
            self._writer.close()
            raise_translated(error, "opening the state machine", path)
        except BaseException:
            self._writer.close()
            raise

    def _create(self) -> None:
        self._writer.execute("BEGIN IMMEDIATE")
        for table in TABLES:
            self._writer.execute(table)
        write_meta(self._writer, Meta())
        self._writer.execute("COMMIT")

    def close(self) -> None:
        """Close both connections. Closing the last one of a file moves the write-ahead log into it.
        May be called repeatedly.
        """
        with self._reading:
            self._reader.close()
        self._writer.close()
        with self._reading_file:
            descriptor, self._descriptor = self._descriptor, -1
        if descriptor >= 0:
            self._files.close(descriptor)

    # --- writing ----------------------------------------------------------------------------------

    def write(
        self,
        changes: Mapping[bytes, Item | None],
        remembered: Sequence[Numbered],
        applied: LogId,
        window: tuple[int, int],
    ) -> None:
        """Write changes (None: delete) and the applied log id in one transaction.

        Raises:
            StorageFailed, Damaged: Nothing was changed.
        """
        try:
            self._writer.execute("BEGIN IMMEDIATE")
            meta = self._write(changes, remembered, applied, window)
            self._writer.execute("COMMIT")
        except sqlite3.Error as error:
            raise_translated(error, "writing the state machine", self.path)
        self.meta = meta

    def _write(
        self,
        changes: Mapping[bytes, Item | None],
        remembered: Sequence[Numbered],
        applied: LogId,
        window: tuple[int, int],
    ) -> Meta:
        keys = sorted(changes)  # adjacent keys share pages
        key_count, data_bytes = self.meta.key_count, self.meta.data_bytes
        for start in range(0, len(keys), ROWS_PER_STATEMENT):
            part = keys[start : start + ROWS_PER_STATEMENT]
            bound_keys = [*map(bytearray, part)]
            old_count, old_bytes = size_of(self._writer, bound_keys)
            key_count -= old_count
            data_bytes -= old_bytes
            rows: list[Field] = []
            gone: list[Field] = []
            for key, bound_key in zip(part, bound_keys, strict=True):
                item = changes[key]
                if item is None:
                    gone.append(bound_key)
                else:
                    value, revision = item
                    crc = crc32(value, crc32(key, revision & 0xFFFFFFFF))  # `item_crc`
                    rows += (bound_key, bound(value), revision, crc)
                    key_count += 1
                    data_bytes += len(key) + len(value)
            if rows:
                self._writer.execute(_upsert(len(rows) // 4), rows)
            if gone:
                self._writer.execute(_delete(len(gone)), gone)
        self._write_window(remembered, window)
        meta = Meta(applied, key_count, data_bytes, *window)
        write_meta(self._writer, meta)
        return meta

    def _write_window(self, remembered: Sequence[Numbered], window: tuple[int, int]) -> None:
        if window[0] != self.meta.window_from:
            self._writer.execute("DELETE FROM remembered WHERE number < ?", (window[0],))
        self._writer.executemany(
            "INSERT INTO remembered VALUES (?, ?, ?, ?, ?)",
            [remembered_row(numbered) for numbered in remembered if numbered.number >= window[0]],
        )

    def checkpoint(self, wal_bytes_max: int) -> None:
        """Move the write-ahead log into the file if it has grown beyond `wal_bytes_max`; readers
        are not blocked.
        """
        if self.wal_bytes() > wal_bytes_max:
            self._checkpoint("PASSIVE")

    def shrink(self) -> bool:
        """Move the write-ahead log into the file and truncate it, as far as readers allow. Return
        whether the file holds every commit.
        """
        return self._checkpoint("TRUNCATE")

    def complete_file(self) -> bool:
        """Do the same as `shrink`, but wait a moment for readers."""
        for _ in range(_CHECKPOINT_TRIES):
            if self.shrink():
                return True
            time.sleep(_CHECKPOINT_RETRY_S)
        return False

    def _checkpoint(self, mode: str) -> bool:
        try:
            self._writer.execute("PRAGMA busy_timeout = 0")
            _busy, frames, moved = self._writer.execute(f"PRAGMA wal_checkpoint({mode})").fetchone()
            self._writer.execute(f"PRAGMA busy_timeout = {_BUSY_S * 1000}")
        except sqlite3.Error as error:
            raise_translated(error, "checkpointing the state machine", self.path)
        return bool(frames == moved >= 0)

    def sync(self) -> int:
        """Make every commit durable, and return the size of the file. May raise StorageFailed.

        A checkpoint alone is not enough: beside a view it may do nothing.
        """
        files, wal = self._files, self.path.with_name(f"{self.path.name}-wal")
        try:
            descriptor = files.open(wal)  # SQLite has no locks on this file
            try:
                files.fsync(descriptor)
            finally:
                files.close(descriptor)
            files.fsync_dir(self.path.parent)
            self.shrink()
            return self.file_size()
        except OSError as error:
            raise storage_failed(error, "syncing the state machine", self.path) from error

    def wal_bytes(self) -> int:
        try:
            return os.stat(f"{self.path}-wal").st_size  # noqa: PTH116 (no path object for a name asked for ten times a second)
        except FileNotFoundError:
            return 0

    # --- reading ----------------------------------------------------------------------------------

    def get(self, key: bytes) -> Item | None:
        """May raise Damaged or StorageFailed. Raise sqlite3.ProgrammingError if the database is
        closed.
        """
        try:
            with self._reading:
                row = self._reader.execute("SELECT value, revision, crc FROM items WHERE key = ?", (key,)).fetchone()
        except sqlite3.ProgrammingError:
            raise
        except sqlite3.Error as error:
            raise_translated(error, "reading the state machine", self.path)
        if row is None:
            return None
        value, revision, crc = row
        return checked_item(key, value, revision, crc, self.path)

    def file_size(self) -> int:
        """Return the size of the file without its write-ahead log. May raise OSError."""
        with self._reading_file:
            return self._files.size(self._descriptor)

    def read_file(self, offset: int, count: int) -> bytes:
        """Return bytes of the file. May raise OSError, or StorageError if it is closed."""
        with self._reading_file:
            if self._descriptor < 0:
                raise StorageError("the database is closed", path=str(self.path))
            return self._files.pread(self._descriptor, count, offset)

    def recall(self, key: bytes) -> Numbered | None:
        """Return the stored result for an idempotency key. Fails as `get`."""
        try:
            with self._reading:
                row = self._reader.execute(f"{_SELECT_REMEMBERED} WHERE key = ?", (key,)).fetchone()
        except sqlite3.Error as error:
            raise_translated(error, "reading the state machine", self.path)
        return None if row is None else _checked_remembered(row, self.path)

    def pinned(self) -> Pinned:
        """Return a view of the database that later writes do not affect. Called by the writing
        thread.
        """
        try:
            return Pinned(self.path)
        except sqlite3.Error as error:
            raise_translated(error, "opening a view of the state machine", self.path)


class Pinned:
    """A read transaction on a connection of its own.

    Args:
        uri: Opened by SQLite instead of `path`, with its options.

    May raise Damaged, NewerFormat or sqlite3.Error.
    """

    def __init__(self, path: Path, uri: str | None = None) -> None:
        self._path = path
        self.read_count = 0
        """The number of keys that `blocks` has yielded."""
        with SPARES.lent():
            self._connection = connect(path if uri is None else uri, _VIEW_CACHE_KIB)
            try:
                self._connection.execute("BEGIN")
                self.meta = read_meta(self._connection, path)
            except BaseException:
                self._connection.close()
                raise

    @property
    def last_applied(self) -> LogId:
        return self.meta.applied

    @property
    def key_count(self) -> int:
        return self.meta.key_count

    @property
    def remembered_count(self) -> int:
        return self.meta.window_to - self.meta.window_from

    def copy_to(self, path: Path) -> None:
        """Copy the pages of this view into an empty file, not durably. May raise Damaged or
        StorageFailed.
        """
        try:
            with closing(connect(path, _VIEW_CACHE_KIB)) as copy:
                copy.execute("PRAGMA journal_mode = OFF")
                copy.execute("PRAGMA synchronous = OFF")
                self._connection.backup(copy)
        except sqlite3.Error as error:
            raise_translated(error, "copying the state machine", self._path)

    def check_structure(self) -> None:
        """Verify every table, every index and the list of free pages, at the pace that clients allow.

        A scan of the rows does not read all of these, and a later write relies on them.

        Raises:
            Damaged: The structure is inconsistent.
            StorageFailed: The disk failed.
        """
        self._connection.set_progress_handler(Pacer().pause, _STEPS_PER_PAUSE)
        try:
            [(finding,)] = self._connection.execute("PRAGMA integrity_check(1)").fetchall()
        except sqlite3.Error as error:
            raise_translated(error, "checking the state machine", self._path)
        finally:
            self._connection.set_progress_handler(None, 0)
        if finding != "ok":
            message = f"its structure is inconsistent: SQLite reports: {finding.splitlines()[-1]}"
            raise Damaged(message, path=str(self._path), hint=REBUILD_HINT)

    def blocks(self) -> Iterator[Block]:
        """Yield the keys in order. May raise Damaged or StorageFailed."""
        count = 0
        for block in read_blocks(self._connection, self._path):
            self.read_count = count = count + block.row_count
            yield block
        if count != self.meta.key_count:
            raise Damaged(f"it has {count} of {self.meta.key_count} keys", path=str(self._path), hint=REBUILD_HINT)

    def remembered(self) -> Iterator[Remembered]:
        """Yield the stored results in order. May raise Damaged or StorageFailed."""
        expected = self.meta.window_from
        cursor = self._connection.cursor()
        try:
            cursor.execute(f"{_SELECT_REMEMBERED} ORDER BY number")
            while rows := cursor.fetchmany(_FETCH_ROWS):
                for row in rows:
                    numbered = _checked_remembered(row, self._path)
                    if numbered.number != expected:
                        break
                    expected += 1
                    yield numbered.known
        except sqlite3.Error as error:
            raise_translated(error, "reading the state machine", self._path)
        except Damaged:
            cursor.close()  # as in `read_rows`
            raise
        if expected != self.meta.window_to:
            raise Damaged(f"idempotency key {expected} is missing", path=str(self._path), hint=REBUILD_HINT)

    def close(self) -> None:
        self._connection.close()


def read_blocks(connection: sqlite3.Connection, path: Path, start: bytes = b"", end: bytes | None = None) -> Iterator[Block]:
    """Yield the verified keys from `start` up to, but not including, `end`, in order.

    The connection must be in a transaction. May raise Damaged or StorageFailed.
    """
    try:
        while (block := read_block(connection, start, end)) is not None:
            if not block.row_count:
                return
            if block.last_key < start:
                raise Damaged("its keys are not in order", path=str(path), hint=REBUILD_HINT)
            yield block
            start = block.last_key + b"\0"
        yield from pack_blocks(read_rows(connection, path, start, end))
    except sqlite3.Error as error:
        raise_translated(error, "reading the state machine", path)


def read_rows(connection: sqlite3.Connection, path: Path, start: bytes = b"", end: bytes | None = None) -> Iterator[Row]:
    """Yield the rows of `read_blocks` one by one. May raise Damaged or sqlite3.Error."""
    cursor = connection.execute(_ROWS_FROM, (start,)) if end is None else connection.execute(_ROWS_BETWEEN, (start, end))
    for key, value, revision, crc in cursor:
        try:
            is_intact = crc == crc32(value, crc32(key, revision & 0xFFFFFFFF))  # `item_crc`
        except TypeError:
            is_intact = False
        if not is_intact:
            cursor.close()  # the traceback would keep it, and with it the transaction
            checked_item(key, value, revision, crc, path)
        yield key, value, revision


# --- statements -----------------------------------------------------------------------------------


def connect(path: Path | str, cache_kib: int) -> sqlite3.Connection:
    """Return a connection to the database at `path`; a string is taken as a URI."""
    is_uri = isinstance(path, str)
    connection = with_extension(
        lambda: sqlite3.connect(path, isolation_level=None, check_same_thread=False, timeout=_BUSY_S, uri=is_uri)
    )
    try:
        connection.execute("PRAGMA trusted_schema = OFF")  # the file may have come from a peer
        connection.execute(f"PRAGMA cache_size = -{cache_kib}")
    except sqlite3.Error:
        connection.close()
        raise
    return connection


def bound(data: bytes) -> Field:
    """Return a key or value in the form that is bound to a statement.

    For `bytes` the sqlite3 module searches an adapter each time. This takes five times as long as
    binding a `bytearray`, and holds the interpreter's lock, which the event loop waits for.
    """
    return bytearray(data) if len(data) < _COPIED_BYTES else data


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


def size_of(connection: sqlite3.Connection, keys: Sequence[Field]) -> tuple[int, int]:
    """Return how many of `keys` exist, and the size of their keys and values."""
    row: tuple[int, int] = connection.execute(_size(len(keys)), keys).fetchone()
    return row


def read_meta(connection: sqlite3.Connection, path: Path) -> Meta:
    """Return the database's metadata. May raise Damaged, NewerFormat or sqlite3.Error."""
    row = connection.execute(_SELECT_META).fetchone()
    if row is None:
        raise Damaged("the applied log id is missing", path=str(path), hint=REBUILD_HINT)
    *fields, crc = row
    if not all(isinstance(field, int) for field in fields) or crc != _fields_crc(fields):
        raise Damaged("the row with the applied log id is altered", path=str(path), hint=REBUILD_HINT)
    version, term, node_id, index, *rest = fields
    if version != FORMAT:
        raise NewerFormat(f"it has format {version}; this program reads {FORMAT}", path=str(path))
    return Meta(LogId(Term(term), NodeId(node_id), LogIndex(index)), *rest)


def write_meta(connection: sqlite3.Connection, meta: Meta) -> None:
    applied = meta.applied
    fields = [
        FORMAT,
        applied.term,
        applied.node_id,
        applied.index,
        meta.key_count,
        meta.data_bytes,
        meta.window_from,
        meta.window_to,
    ]
    connection.execute("REPLACE INTO meta VALUES (1, ?, ?, ?, ?, ?, ?, ?, ?, ?)", (*fields, _fields_crc(fields)))


# --- checksums and errors -------------------------------------------------------------------------


def item_crc(key: bytes, value: bytes, revision: int) -> int:
    return crc32(value, crc32(key, revision & 0xFFFFFFFF))


def _fields_crc(fields: Sequence[int]) -> int:
    return crc32(repr(list(fields)).encode())


def checked_item(key: bytes, value: bytes, revision: int, crc: int, path: Path) -> Item:
    """Return the item of a row. May raise Damaged."""
    try:
        if crc == item_crc(key, value, revision):
            return value, revision
    except TypeError:
        pass  # a field has another type than was written
    raise Damaged(f"the item under key {key!r} is altered", path=str(path), hint=REBUILD_HINT)


def remembered_row(numbered: Numbered) -> tuple[int, bytes, bytes, bytes, int]:
    known = numbered.known
    result = _encode_result(known.result)
    return (
        numbered.number,
        known.key,
        known.fingerprint,
        result,
        item_crc(known.key + known.fingerprint, result, numbered.number),
    )


def _checked_remembered(row: tuple[int, bytes, bytes, bytes, int], path: Path) -> Numbered:
    number, key, fingerprint, result, crc = row
    try:
        if crc == item_crc(key + fingerprint, result, number):
            return Numbered(number, Remembered(key, fingerprint, _decode_result(result)))
    except (TypeError, msgspec.MsgspecError):
        pass
    raise Damaged(f"idempotency key {key!r} is altered", path=str(path), hint=REBUILD_HINT)


def raise_translated(error: Exception, doing: str, path: Path) -> NoReturn:
    """Translate an error of SQLite or of the system: `StorageFailed` for the disk, `Damaged` for
    the file.
    """
    name: str = getattr(error, "sqlite_errorname", "") or type(error).__name__
    if name.startswith(("SQLITE_CORRUPT", "SQLITE_NOTADB", "SQLITE_FORMAT", "SQLITE_ERROR", "SQLITE_CONSTRAINT")):
        raise Damaged(f"{doing}: SQLite reports: {error}", path=str(path), hint=REBUILD_HINT) from error
    advice = next(
        (advice for prefix, advice in _ADVICE.items() if name.startswith(prefix)), "check the disk and the system log"
    )
    raise StorageFailed(f"{doing} failed with {name}: {error} ({path}); hint: {advice}", error_name=name) from error
