"""The SQLite file of the store: its transactions, checkpoints and reads.

Every transaction updates the keys, the remembered results and the applied log id together (`tables.py`),
so the data always matches that log id. The write-ahead log is synced before each checkpoint and not at
each commit (`synchronous=NORMAL`). A power failure may remove the newest transactions, but only as a
whole, and the node's log still has their entries, because that log is purged only after `sync`. Each read
verifies the CRC of its row. Unless the file has the older `UNCHECKED_FORMAT`, each page has a checksum as
well. A read then verifies every page that it passes, so that an absent key is verified too.

After a crash the file may be old, but it must never be torn. That rules out `synchronous=OFF`, and LMDB
with `MDB_NOSYNC`. The store runs each checkpoint itself, because SQLite would not report a failed sync
in an automatic one.

A *checkpoint* moves the *frames* (changed pages) of the write-ahead log into the file. A view (the class `Pinned`) is a
long read transaction. `write_ahead_log.py` verifies the frames that it holds back.

A *remembered* result is that of a command with an idempotency key. These results are numbered, and the *window*
is the range of the numbers that are still kept.

Source: sqlite.org/wal.html, pragma.html#pragma_synchronous; docs/internals/design.md.
"""

from __future__ import annotations

import math
import re
import threading
import time
from collections.abc import Callable, Collection, Iterator, Mapping, Sequence
from contextlib import ExitStack, closing, contextmanager, suppress
from functools import partial
from itertools import chain, islice
from pathlib import Path
from typing import Any, Final, NamedTuple, NoReturn

import apsw

from raft_engine.common.system.cleanup import on_error
from raft_engine.common.system.pacer import ReadPacer
from raft_engine.errors import RaftError, SnapshotDeferred, Stopped, StorageError
from raft_engine.kv.blocks import BLOCK_ROWS_MAX, Block
from raft_engine.kv.sqlite.connections import (
    BUSY_MS,
    ERRORS,
    UNVERIFIED_VFS,
    add_checksums,
    connect,
    damaged_database,
    errno_shows_failed_read,
    raise_translated,
    require_checksums,
)
from raft_engine.kv.sqlite.file_hooks import DATABASE_FILE, LOG_FILE, can_hook, hooked_syncs
from raft_engine.kv.sqlite.read_ahead import BackwardReadAhead
from raft_engine.kv.sqlite.row_checks import quoted
from raft_engine.kv.sqlite.tables import (
    ROWS_PER_STATEMENT,
    UNCHECKED_FORMAT,
    Field,
    Meta,
    Numbered,
    Window,
    checked_item,
    checked_remembered,
    create_tables,
    new_format,
    read_blocks,
    read_meta,
    require_cluster,
    write_items,
    write_meta,
    write_remembered,
)
from raft_engine.kv.sqlite.verifying_vfs import VerifyingVfs
from raft_engine.kv.sqlite.wal_owner import require_own_log, tag_for_commits, write_tags
from raft_engine.kv.sqlite.write_ahead_log import WriteAheadLog
from raft_engine.kv.views import Item, Remembered
from raft_engine.storage.files import Files, disk_errors
from raft_engine.storage.gradual_write import write_before_sync, write_gradually
from raft_engine.storage.spare_descriptors import SPARES
from raft_engine.types.log_id import LogId

WRITER_CACHE_KIB: Final = 4 * 1024
_INDEX_BYTES_PER_KEY: Final = 56
"""About what an idempotency key takes in its index. The writer's cache grows to hold that index. These keys are
random, so in a smaller cache each of them would push a changed page out into the write-ahead log.
"""
_READER_CACHE_KIB: Final = 2 * 1024
_VIEW_CACHE_KIB: Final = 4 * 1024
"""The page cache of a view. Each commit adds its new rows in key order, so a scan by key alternates
between pages from different commits. The cache has to hold one page for each of these commits.
"""
_STEPS_PER_PAUSE: Final = 10_000
"""How many pages or instructions SQLite's check handles between two pauses. Each pause needs the GIL."""
_PAGE_BYTES: Final = 4096
_LARGE_ROWS_PER_PAGE: Final = 8
"""SQLite keeps about an eighth of a page of a large row in the table, and the rest in overflow pages."""
VACUUM_PAGES: Final = 256
"""The most pages by which one commit shrinks the file: 1 MiB."""
_CLOSED_DESCRIPTOR: Final = -1
_PAGES_PER_STEP: Final = 1024
_REUSED_WAL_BYTES: Final = 4 * 1024 * 1024
"""A write-ahead log of this size is not truncated after a commit."""
_LONG_WAL_BYTES: Final = 32 * 1024 * 1024
"""The checkpoint of a longer write-ahead log passes both files to the disk in steps."""
_CHECKPOINT_TRIES: Final = 10
_CHECKPOINT_RETRY_S: Final = 0.003
"""The pause before a checkpoint is retried. It is long enough for the read of one key, or of one
page of a listing, to end.
"""
_LONG_KEY_BYTES: Final = 480
"""The index keeps at least this much of a key on its own page, and the rest on an overflow page."""
_SELECT_ITEM: Final = "SELECT value, revision, crc FROM items WHERE key = ?"
_SELECT_NEIGHBOURS: Final = (
    "SELECT key, value, revision, crc FROM items WHERE key < ? ORDER BY key DESC LIMIT 1",
    "SELECT key, value, revision, crc FROM items WHERE key > ? ORDER BY key LIMIT 1",
)
_COMPARED_PER_STATEMENT: Final = 512
_COUNT_MATCHES: Final = (
    f"SELECT count(*) FROM (VALUES {', '.join(['(?, ?)'] * _COMPARED_PER_STATEMENT)}) "  # noqa: S608 (placeholders only)
    "CROSS JOIN items ON key = column1 AND revision = column2"
)
"""Counts how many of the given pairs of key (`column1`) and revision (`column2`) are stored."""
_SELECT_REMEMBERED: Final = "SELECT number, key, fingerprint, result, crc FROM remembered"
_GIVEN_KEYS: Final = f"(VALUES {', '.join(['(?)'] * ROWS_PER_STATEMENT)})"
"""A table of keys in `column1`. A join with it is cheaper than `IN`, which first builds an index."""
_SELECT_ANY_REMEMBERED: Final = f"SELECT 1 FROM {_GIVEN_KEYS} CROSS JOIN remembered ON key = column1 LIMIT 1"  # noqa: S608 (placeholders only)
_SELECT_SMALL_ITEMS: Final = (
    f"SELECT column1, iif(length(value) <= {_PAGE_BYTES}, value, NULL), revision, crc "  # noqa: S608 (as above)
    f"FROM {_GIVEN_KEYS} CROSS JOIN items ON key = column1"
)


class Closed(Stopped):
    """The database is closed, perhaps because another database has replaced it."""


class LookedUp(NamedTuple):
    """What `listing.counts_after` has read from the database, and need not read again before the next commit.

    Attributes:
        applied: The last entry in the database at that time.
        keys: The keys that were looked up.
        sizes: For each batch of these keys, how many of them the database has, and their size.
    """

    applied: LogId | None
    keys: set[bytes]
    sizes: list[tuple[int, int]]


class Database:
    """An open database, with a connection for the writing thread, and readers that any thread may use.

    Attributes:
        meta: The applied log id and the counts, as of the last commit.
        wal: The write-ahead log. `wal.held_back.size` is 0 unless frames are held back.
        vfs: The file layer (VFS) through which a `Reader` reads while frames are held back.
        list_reader: The reader for listings of keys, which must not delay the reads of single keys.
        looked_up: The cache of `listing.counts_after`. The lock of `list_reader` protects it.
        free_pages: By how many pages the file can shrink.
    """

    def __init__(self, path: Path, files: Files | None = None, cluster_id: Callable[[], str] = str) -> None:
        """Open the file, or create it.

        Args:
            cluster_id: Returns the id of the node's cluster, or "" while it has none. Each write
                records that id. The default, `str`, always returns "".

        Raises:
            Damaged: The file is damaged, or it belongs to another cluster.
            NewerFormat: A later version wrote the file.
            StorageFailed: The disk failed.
        """
        self.path = path
        self._cluster_id = cluster_id
        self._files = files or Files()
        self._descriptor_lock = threading.Lock()
        """Keeps `_descriptor` open while another thread uses it."""
        self.looked_up = LookedUp(applied=None, keys=set(), sizes=[])
        with _translating("opening the state machine", path), ExitStack() as on_failure:
            # 1. Open the file, and check whose it is. The file is created here, because SQLite gives its other files
            # the same mode. The descriptor stays open, because closing it would drop SQLite's locks.
            self._descriptor = self._files.open(path, create=True)
            on_failure.callback(self._files.close, self._descriptor)
            self._writer = writer = on_failure.enter_context(closing(connect(path, WRITER_CACHE_KIB)))
            _create_if_empty(writer)
            self.meta = read_meta(writer, path)
            require_cluster(self.meta, cluster_id(), path)
            require_own_log(writer, self._files, self._descriptor, path)
            _configure_wal(writer)

            # 2. Check the recovery: SQLite has kept the write-ahead log only up to its first invalid frame.
            kept_frames = _count_frames(writer)
            self._tag = tag_for_commits(writer, self._files, has_frames=kept_frames > 0)
            """The random number that ties the write-ahead log to this file (`wal_owner.py`)."""
            self._page_bytes: int = writer.pragma("page_size")
            self._checkpointed_bytes = 0
            """The size of the file after the last checkpoint, rounded up to whole pages."""
            self.wal = on_failure.enter_context(closing(WriteAheadLog(path, self._page_bytes, self._files)))
            has_dropped_commits = self.wal.has_commit_after(kept_frames)
            if has_dropped_commits:
                self._check_recovered()

            # 3. Open the readers.
            self.free_pages = _free_pages(writer)
            self.vfs = VerifyingVfs(self._descriptor, self.wal, has_checksums=self.meta.format != UNCHECKED_FORMAT)
            on_failure.callback(self.vfs.unregister)
            self._reader = on_failure.enter_context(closing(Reader(self, _READER_CACHE_KIB)))
            self.list_reader = on_failure.enter_context(closing(Reader(self)))
            self.try_empty_wal()
            on_failure.pop_all()  # everything stays open until `close`

    def _check_recovered(self) -> None:
        """Check the whole database after SQLite has dropped commits from the write-ahead log.

        After a power failure, the dropped commits were never synced, so no checkpoint has copied them and the
        file is sound. But if a frame was damaged later, a checkpoint may have copied some of their pages. The
        file then mixes two states.
        """
        with closing(self.pinned()) as pinned:
            pinned.check_structure()
            for _verified in chain(pinned.blocks(), pinned.remembered()):
                pass  # reading a row verifies it
        # A revision is the index of an entry. So a row beyond the applied entry comes from a dropped commit.
        if self._writer.execute("SELECT 1 FROM items WHERE revision > ? LIMIT 1", (self.meta.applied.index,)).get:
            message = "the write-ahead log has lost commits that were only partly copied to the database file"
            raise damaged_database(message, self.path)

    def close(self) -> None:
        """Move the write-ahead log into the file if that log is intact, and close the database. May
        be called repeatedly.
        """
        self._reader.close()
        self.list_reader.close()
        if self._descriptor == _CLOSED_DESCRIPTOR:
            return
        with suppress(RaftError):
            self.check_in_place()
            if self.try_empty_wal():
                self._writer.config(apsw.SQLITE_DBCONFIG_NO_CKPT_ON_CLOSE, 0)  # SQLite then removes its other files
        self._writer.close()
        self.vfs.unregister()
        self.wal.close()
        with self._descriptor_lock:
            descriptor = self._descriptor
            self._descriptor = _CLOSED_DESCRIPTOR
        self._files.close(descriptor)

    # --- writing ----------------------------------------------------------------------------------

    def write(
        self,
        changes: Mapping[bytes, Item | None],
        remembered: Sequence[Numbered],
        applied: LogId,
        window: Window,
        vacuum_pages: int = VACUUM_PAGES,
        is_urgent: Callable[[], bool] = lambda: True,
    ) -> None:
        """Write the changes and the applied log id in one transaction. An item of None deletes the key.

        The transaction is then moved from the write-ahead log into the file, unless an open view
        prevents the checkpoint.

        Args:
            remembered: The new results of commands with idempotency keys.
            window: The window of idempotency keys after the entry `applied`.
            vacuum_pages: By at most how many free pages the file shrinks. SQLite fills each of them
                with a page from the end of the file, and that page passes through the write-ahead log.
            is_urgent: While this returns false, a large transaction is passed to the disk gradually.

        Raises:
            StorageFailed, Damaged: The database must not be written again.
        """
        with _translating("writing the state machine", self.path):
            writer = self._writer
            self._limit_vacuum(vacuum_pages)
            index_kib = (window.window_to - window.window_from) * _INDEX_BYTES_PER_KEY // 1024
            writer.pragma("cache_size", -max(WRITER_CACHE_KIB, index_kib))
            # SQLite verifies neither held-back frames nor a page that is cut short. The statements may read
            # either, so both are checked before their result is committed.
            with self.wal.verifying_statements(writer):
                writer.execute("BEGIN IMMEDIATE")
                meta = self._write_rows(changes, remembered, applied, window)
                write_tags(writer, self._tag, self._files, self._descriptor)
            self.check_last_page()
            writer.execute("COMMIT")
            with self.wal.verifying_statements(writer):  # the next commit may use the page that this read caches
                self.free_pages = _free_pages(writer)
            self.meta = meta
            self._checkpoint_after_commit(is_urgent)

    def _limit_vacuum(self, vacuum_pages: int) -> None:
        """Let the next commit give back at most `vacuum_pages` free pages, and none while frames are held back.

        SQLite moves pages during COMMIT, whose reads `write` does not verify, so it could copy a
        damaged frame unnoticed. The file cannot shrink while frames are held back anyway.
        """
        self._writer.autovacuum_pages(lambda *_: 0 if self.wal.held_back.size else vacuum_pages)

    def _write_rows(
        self, changes: Mapping[bytes, Item | None], remembered: Sequence[Numbered], applied: LogId, window: Window
    ) -> Meta:
        """Update the tables in the open transaction, and return the new `Meta`. The arguments are those of `write`."""
        writer = self._writer
        old = self.meta
        added_keys, added_bytes = write_items(writer, changes)
        window_from, window_to, has_long_window = window
        if window_from != old.window_from:
            writer.execute("DELETE FROM remembered WHERE number < ?", (window_from,))
        write_remembered(writer, [numbered for numbered in remembered if numbered.number >= window_from])
        meta = Meta(
            applied=applied,
            key_count=old.key_count + added_keys,
            data_bytes=old.data_bytes + added_bytes,
            window_from=window_from,
            window_to=window_to,
            format=old.format,
            has_long_window=has_long_window,
            cluster_id=self._cluster_id_to_record(),
        )
        write_meta(writer, meta)
        return meta

    def _cluster_id_to_record(self) -> str:
        """Return the cluster id for the next commit. A file of the older format records none."""
        if self.meta.format == UNCHECKED_FORMAT:
            return ""
        return self.meta.cluster_id or self._cluster_id()

    def _checkpoint_after_commit(self, is_urgent: Callable[[], bool]) -> None:
        """Move the commit into the file, and truncate the write-ahead log unless it is large.

        An empty log is safer: it has no frames that could be damaged, or that another program could
        replay without verifying the page checksums. A large log is kept so that its blocks are reused.
        """
        if self.wal.size() < _REUSED_WAL_BYTES:
            self._checkpoint("TRUNCATE")
            return
        write_gradually(self.wal.descriptor, is_urgent, start=self.wal.held_back.size)
        self._checkpoint("PASSIVE")

    def try_empty_wal(self) -> bool:
        """Move the write-ahead log into the file and truncate it, as far as readers allow. Return
        whether the file holds every commit.
        """
        with _translating("checkpointing the state machine", self.path):
            return self._checkpoint("TRUNCATE")

    def empty_wal_with_retries(self) -> bool:
        """Do the same as `try_empty_wal`, but wait a moment for readers."""
        for _ in range(_CHECKPOINT_TRIES):
            if self.try_empty_wal():
                return True
            time.sleep(_CHECKPOINT_RETRY_S)
        return False

    def _checkpoint(self, mode: str) -> bool:
        """Run a checkpoint that waits for no view, and return whether it has moved every frame.

        Args:
            mode: "PASSIVE" only moves the frames. "TRUNCATE" also cuts the write-ahead log to zero bytes.
        """
        if self.meta.format != UNCHECKED_FORMAT:
            require_checksums(self._writer, self.path)
        # A read of a key that began before the commit would block the checkpoint, so wait for its end.
        # Later reads see the commit, so the lock need not be kept.
        with self._reader.lock:
            pass
        self._writer.set_busy_timeout(0)
        with self._short_syncs(), self.wal.verifying_checkpoint(self._writer):
            _busy, frames, moved = self._writer.execute(f"PRAGMA wal_checkpoint({mode})").get
        self._writer.set_busy_timeout(BUSY_MS)
        self._checkpointed_bytes = math.ceil(self.file_size() / self._page_bytes) * self._page_bytes
        is_complete = bool(frames >= 0 and moved == frames)  # both are -1 if the checkpoint could not run
        if is_complete:
            self.wal.release()
        elif frames > 0:
            self.wal.hold(frames, moved)
        return is_complete

    @contextmanager
    def _short_syncs(self) -> Iterator[None]:
        """Leave little to write for the syncs of the checkpoint in a `with` block (`gradual_write.py`)."""
        with ExitStack() as hooks:
            if self.wal.size() > _LONG_WAL_BYTES and can_hook():
                for file, descriptor in ((LOG_FILE, self.wal.descriptor), (DATABASE_FILE, self._descriptor)):
                    hooks.enter_context(hooked_syncs(self._writer, partial(write_before_sync, descriptor), of=file))
            yield

    def sync(self) -> int:
        """Make every commit durable, and return the size of the file.

        A checkpoint alone is not enough: while a view is open, a checkpoint may do nothing.

        Raises:
            StorageFailed, Damaged: The commits may be lost.
        """
        with disk_errors("syncing the state machine", self.path):
            write_before_sync(self.wal.descriptor)
            self._files.fsync(self.wal.descriptor)
            self._files.fsync_dir(self.path.parent)
            self.try_empty_wal()
            self.wal.verify_synced()
            self.check_in_place()
            return self.file_size()

    def drop_cache(self) -> None:
        """Do the same as `sync`, and then drop the database and its write-ahead log from the kernel's cache."""
        self.sync()
        self._files.drop_cache(self._descriptor)
        self._files.drop_cache(self.wal.descriptor)

    def check_in_place(self) -> None:
        """Check that the next start would find the files that are being written.

        Raises:
            Damaged: One of the files was deleted, moved or replaced.
        """
        with _translating("looking for the state machine", self.path):
            for descriptor, path in ((self._descriptor, self.path), (self.wal.descriptor, self.wal.path)):
                if not self._files.is_still_at(descriptor, path):
                    raise damaged_database(f"{path.name} was deleted or replaced while the node ran", path)

    def check_last_page(self) -> None:
        """Check that the file was not cut within a page. Call this after a read whose result has no CRC.

        SQLite fills the rest of such a page with zeros, and the checksum VFS does not verify a short
        read. In the index, those zeros would hide keys.

        A file that a checkpoint is extending may also end within a page for a moment. So the file counts as
        cut only if it is also smaller than after the last checkpoint.

        Raises:
            Damaged: The file was cut.
            OSError: The file's size cannot be read.
        """
        size = self._files.size(self._descriptor)  # `file_size` would wait until a snapshot transfer has finished its read
        ends_within_page = size % self._page_bytes != 0
        if ends_within_page and size < self._checkpointed_bytes:
            raise damaged_database("the database file is cut short", self.path, offset=size)

    # --- reading ----------------------------------------------------------------------------------

    def get(self, key: bytes) -> Item | None:
        """Return the item under a key.

        Raises:
            Damaged: The item, or a page that leads to it, is altered.
            StorageFailed: The disk failed.
            Closed: The database is closed.
        """
        reader = self._reader
        try:
            with reader.lock:
                row = reader.connection().execute(_SELECT_ITEM, (key,)).get
                if row is None:  # no row's CRC can prove an absence, so look for damage that hides a key
                    self.check_last_page()
                    if len(key) >= _LONG_KEY_BYTES:
                        self._check_neighbours(key)
        except (*ERRORS, OSError) as error:
            raise_translated(error, f"reading key {quoted(key)}", self.path)
        if row is None:
            return None
        value, revision, crc = row
        return checked_item(key, value, revision, crc, self.path)

    def confirms_revisions(self, wanted: Sequence[Field]) -> bool:
        """Return whether each key has its revision. After an error the answer is False, and `get` raises that error.

        Args:
            wanted: A flat list: the first key, its revision, the second key, its revision, and so on.
        """
        fields_per_statement = 2 * _COMPARED_PER_STATEMENT
        try:
            with self._reader.lock:
                connection = self._reader.connection()
                for start in range(0, len(wanted), fields_per_statement):
                    fields = wanted[start : start + fields_per_statement]
                    padding = [None] * (fields_per_statement - len(fields))  # NULL matches nothing
                    matching_pairs = connection.execute(_COUNT_MATCHES, [*fields, *padding]).get
                    if 2 * matching_pairs != len(fields):
                        return False
                self.check_last_page()
        except (*ERRORS, OSError, RaftError):
            return False
        return True

    def small_items(self, keys: Collection[bytes]) -> dict[bytes, Item | None]:
        """Return what `get` would return for each key, but leave out long keys and large values.

        After an error the result is empty, and `get` raises that error.
        """
        items: dict[bytes, Item | None] = {key: None for key in keys if len(key) < _LONG_KEY_BYTES}
        try:
            for key, value, revision, crc in self._rows_for_keys(_SELECT_SMALL_ITEMS, list(items)):
                if value is None:
                    del items[key]
                else:
                    items[key] = checked_item(key, value, revision, crc, self.path)
        except (*ERRORS, OSError, RaftError):
            return {}
        return items

    def remembers_none(self, keys: Collection[bytes]) -> bool:
        """Return whether `recall` would find none of the keys. After an error the answer is False."""
        try:
            return not self._rows_for_keys(_SELECT_ANY_REMEMBERED, list(keys))
        except (*ERRORS, OSError, RaftError):
            return False

    def _rows_for_keys(self, query: str, keys: Sequence[bytes]) -> list[Any]:
        """Return the rows of a query that reads `_GIVEN_KEYS`."""
        rows: list[Any] = []
        with self._reader.lock:
            for start in range(0, len(keys), ROWS_PER_STATEMENT):
                some = keys[start : start + ROWS_PER_STATEMENT]
                padding = [None] * (ROWS_PER_STATEMENT - len(some))  # NULL matches nothing
                rows += self._reader.connection().execute(query, [*some, *padding]).fetchall()
            self.check_last_page()
        return rows

    def _check_neighbours(self, key: bytes) -> None:
        """Verify the two keys between which a search has ended.

        A page of zeros has a valid checksum. As an overflow page of the index, such a page would
        mislead the search.
        """
        for query in _SELECT_NEIGHBOURS:
            if row := self._reader.connection().execute(query, (key,)).get:
                neighbour, value, revision, crc = row
                checked_item(neighbour, value, revision, crc, self.path)  # raises if the row is altered

    def file_size(self) -> int:
        """Return the size of the file without its write-ahead log, or 0 if the database is closed.

        Raises:
            OSError: A system call failed.
        """
        with self._descriptor_lock:
            return 0 if self._descriptor == _CLOSED_DESCRIPTOR else self._files.size(self._descriptor)

    def unused_bytes(self) -> int:
        """Return the size of the free pages and of the write-ahead log. Any thread may call this."""
        return self.free_pages * self._page_bytes + self.wal.size()

    def used_bytes(self) -> int:
        """Return the size of the pages that are not free. Called by the writing thread."""
        pragma = self._writer.pragma
        with _translating("measuring the state machine", self.path), self.wal.verifying_statements(self._writer):
            return int((pragma("page_count") - pragma("freelist_count")) * pragma("page_size"))

    def read_file(self, offset: int, count: int) -> bytes:
        """Return bytes of the file.

        Raises:
            OSError: The read failed.
            StorageError: The database is closed.
        """
        with self._descriptor_lock:
            if self._descriptor == _CLOSED_DESCRIPTOR:
                raise StorageError("the database is closed", path=str(self.path))
            return self._files.pread(self._descriptor, count, offset)

    def recall(self, key: bytes) -> Numbered | None:
        """Return the stored result for an idempotency key.

        Raises:
            Damaged, StorageFailed, Closed: For the same reasons as in `get`.
        """
        try:
            with self._reader.lock:
                row = self._reader.connection().execute(f"{_SELECT_REMEMBERED} WHERE key = ?", (key,)).get
                self.check_last_page()
        except (*ERRORS, OSError) as error:
            raise_translated(error, "reading the state machine", self.path)
        return None if row is None else checked_remembered(row, self.path)

    def pinned(self) -> Pinned:
        """Return a view of the database that later writes do not affect. Called by the writing
        thread.
        """
        return Pinned(self.path, wal=self.wal)


class Reader:
    """Reads the newest state of a database for one caller at a time. The caller must hold `lock`.

    A reader has a direct connection, and a slower one that verifies held-back frames. The second one is opened
    in advance, because opening a file through `VerifyingVfs` holds the GIL.

    Raises:
        Damaged, apsw.Error, OSError: The database cannot be opened.
    """

    def __init__(self, database: Database, cache_kib: int = 1024) -> None:
        self.lock = threading.Lock()
        self._database = database
        # `SPARES` lends its reserved file descriptors, in case the process has none left.
        with SPARES.lent(), ExitStack() as on_failure:
            self._direct = on_failure.enter_context(closing(connect(database.path, cache_kib)))
            self._verifying = on_failure.enter_context(closing(connect(database.path, cache_kib, database.vfs.name)))
            # The first read makes each connection open the write-ahead log and its index.
            read_meta(self._direct, database.path)
            read_meta(self._verifying, database.path)
            on_failure.pop_all()

    def connection(self) -> apsw.Connection:
        """Return a connection. If the write-ahead log has held-back frames, the connection verifies them.

        Raises:
            Closed: The reader is closed.
        """
        if not bool(self._direct):  # a closed connection is false
            raise Closed("the key-value store is closed")
        return self._verifying if self._database.wal.held_back.size else self._direct

    @contextmanager
    def transaction(self) -> Iterator[apsw.Connection]:
        """Yield a connection in a read transaction, with the lock held.

        Raises:
            Damaged, StorageFailed, Closed: For the same reasons as in `Database.get`.
        """
        with self.lock, _translating("reading the state machine", self._database.path):
            connection = self.connection()
            connection.execute("BEGIN")
            try:
                yield connection
                self._database.check_last_page()
            finally:
                if connection.in_transaction:
                    connection.execute("COMMIT")

    def close(self) -> None:
        """Wait for the current caller, then close. May be called repeatedly."""
        with self.lock:
            self._direct.close()
            self._verifying.close()


class Pinned:
    """A view of the database: a read transaction on a connection of its own. Any thread may close it.

    Args:
        uri: A URI with options, which SQLite opens instead of `path`.
        wal: The write-ahead log of the open database. A complete read verifies the held-back frames of
            that log.
        verify: False ignores the checksums of pages, so that the intact rows of a damaged page can be read.

    Raises:
        Damaged: The database is damaged. The methods raise this error too.
        NewerFormat: A later version wrote the database.
        StorageFailed: The disk failed. The methods raise this error too.
        SnapshotDeferred: A method found that the view was closed.
    """

    def __init__(self, path: Path, uri: str | None = None, *, wal: WriteAheadLog | None = None, verify: bool = True) -> None:
        self._path = path
        self._wal = wal
        self._held_back_at_start = None if wal is None else wal.held_back
        """The frames that were held back when the view began. The view reads no later frames."""
        self._lock = threading.RLock()
        self._why_closed = ""
        """The reason given to `close`, or "". It is set without the lock, so that a long read sees it and stops."""
        self.read_count = 0
        """The number of keys that `blocks` has yielded."""
        with SPARES.lent(), _translating("opening a view of the state machine", path):
            self.connection = connect(path if uri is None else uri, _VIEW_CACHE_KIB, "" if verify else UNVERIFIED_VFS)
            with on_error(self.connection.close):
                self.connection.execute("BEGIN")
                self.meta = read_meta(self.connection, path, verify=verify)

    @property
    def last_applied(self) -> LogId:
        return self.meta.applied

    @property
    def key_count(self) -> int:
        return self.meta.key_count

    @property
    def remembered_count(self) -> int:
        return self.meta.window_to - self.meta.window_from

    @property
    def has_long_window(self) -> bool:
        return self.meta.has_long_window

    def _verify_frames(self) -> None:
        if self._wal is not None and self._held_back_at_start is not None:
            self._wal.verify(self._held_back_at_start)

    def copy_to(self, path: Path) -> None:
        """Copy the pages of this view into an empty file. The copy is not synced."""
        with self._reading("copying the state machine"), closing(connect(path, _VIEW_CACHE_KIB)) as copy:
            copy.pragma("journal_mode", "OFF")
            copy.pragma("synchronous", "OFF")
            if self.meta.format != UNCHECKED_FORMAT:
                add_checksums(copy)
            pacer = ReadPacer()
            with copy.backup("main", self.connection, "main") as backup:
                while True:
                    is_done = backup.step(_PAGES_PER_STEP)
                    pacer.note_progress()
                    if is_done or self._why_closed:  # for a closed view, `_reading` raises the error
                        break
            self._verify_frames()

    def check_structure(self) -> None:
        """Verify every table and index, and the list of free pages, at the pace that clients allow.

        A scan of the rows (`blocks`) does not read every page, but a later write relies on all pages. Only
        the content of a free page is left out, because SQLite overwrites it without reading it.

        `integrity_check` also compares each index with its table, and takes three times as long as `quick_check`.
        A scan makes the same comparison for `items`. So a file with page checksums gets the slow check only for
        the table `remembered`. The argument 1 ends a check at its first finding.
        """
        has_checksums = self.meta.format != UNCHECKED_FORMAT
        checks = ["quick_check(1)", "integrity_check(remembered)"] if has_checksums else ["integrity_check(1)"]
        pacer = ReadPacer()
        # SQLite does not count overflow pages as steps, so large values need more frequent pauses.
        overflow_pages_per_row = self.meta.data_bytes // max(1, self.meta.key_count) // _PAGE_BYTES
        steps_per_pause = max(1, _STEPS_PER_PAUSE // (1 + overflow_pages_per_row))
        pages_per_pause = steps_per_pause * (1 + _LARGE_ROWS_PER_PAGE * overflow_pages_per_row)

        def pause_or_abort() -> bool:
            """Pause for clients. SQLite aborts its check if the result is true."""
            pacer.pause()
            return bool(self._why_closed)

        def between_steps() -> bool:
            read_ahead.begin_step()
            return pause_or_abort()

        for check in checks:
            with (
                self._reading("checking the state machine"),
                closing(BackwardReadAhead(self.connection, pages_per_pause, pause_or_abort)) as read_ahead,
            ):
                self.connection.set_progress_handler(between_steps, steps_per_pause)
                try:
                    finding = str(self.connection.execute(f"PRAGMA {check}").fetchall()[0][0])
                finally:
                    self.connection.set_progress_handler(None)
            if finding != "ok":
                self._raise_finding(finding)

    def _raise_finding(self, finding: str) -> NoReturn:
        """Raise the error for a finding of SQLite's check, which reports even an unreadable page only as text."""
        doing = "checking the state machine"
        if code := re.search(r"error code=(\d+)", finding):
            raise_translated(apsw.exception_for(int(code[1])), doing, self._path)
        if errno_shows_failed_read():
            raise_translated(apsw.exception_for(apsw.SQLITE_IOERR_READ), doing, self._path)
        message = f"the structure of the database is inconsistent: SQLite reports: {finding.splitlines()[-1]}"
        raise damaged_database(message, self._path)

    def blocks(self) -> Iterator[Block]:
        """Yield the keys in order. The lock is held only while a block is read, so `close` can come in between."""
        count = 0
        unread_blocks = read_blocks(self.connection, self._path)
        while True:
            with self._reading("reading the state machine"):
                block = next(unread_blocks, None)
            if block is None:
                break
            count += block.row_count
            self.read_count = count
            yield block
        with self._reading("reading the state machine"):
            self._verify_frames()
        if count != self.meta.key_count:
            raise damaged_database(f"the database has {count} of {self.meta.key_count} keys", self._path)

    def remembered(self) -> Iterator[Remembered]:
        """Yield the stored results in order, and check that their numbers fill the window without a gap."""
        next_number = self.meta.window_from
        for row in self._remembered_rows():
            numbered = checked_remembered(row, self._path)
            if numbered.number != next_number:
                break
            next_number += 1
            yield numbered.known
        if next_number != self.meta.window_to:
            raise damaged_database(f"idempotency key {next_number} is missing", self._path)

    def _remembered_rows(self) -> Iterator[Any]:
        """Yield the rows in order. The lock is held only while a batch is read, so `close` can come in between."""
        with self._reading("reading the state machine"):
            cursor = self.connection.execute(f"{_SELECT_REMEMBERED} ORDER BY number")
        while True:
            with self._reading("reading the state machine"):
                rows = list(islice(cursor, BLOCK_ROWS_MAX))
            if not rows:
                return
            yield from rows

    def close(self, why: str = "it is closed") -> None:
        """End the transaction when the reader has finished its current step. The reader's next step
        fails with `why`.
        """
        self._why_closed = self._why_closed or why
        with self._lock:
            self.connection.close(force=True)

    @contextmanager
    def _reading(self, doing: str) -> Iterator[None]:
        """Let a `with` block use the connection.

        If the view is closed meanwhile, the read counts as cancelled, because its result proves
        nothing about the data.
        """
        with self._lock, _translating(doing, self._path):
            self._raise_if_cancelled()
            try:
                yield
            finally:
                self._raise_if_cancelled()

    def _raise_if_cancelled(self) -> None:
        if self._why_closed:
            raise SnapshotDeferred(f"reading the key-value store was cancelled: {self._why_closed}")


def _create_if_empty(writer: apsw.Connection) -> None:
    has_tables = writer.execute("SELECT count(*) FROM sqlite_master").get
    if not has_tables:
        create_tables(writer)  # begins the transaction
        write_meta(writer, Meta(format=new_format()))
        writer.execute("COMMIT")


def _configure_wal(writer: apsw.Connection) -> None:
    writer.pragma("journal_mode", "WAL")
    writer.pragma("synchronous", "NORMAL")
    writer.pragma("wal_autocheckpoint", 0)  # SQLite's own checkpoints would ignore a failed sync
    # Without this limit, the size of the write-ahead log's file would not show how much of it is in use.
    writer.pragma("journal_size_limit", 0)


def _count_frames(writer: apsw.Connection) -> int:
    """Return the number of valid frames in the write-ahead log."""
    _busy, frames, _moved = writer.execute("PRAGMA wal_checkpoint(NOOP)").get
    return max(0, int(frames))  # SQLite reports -1 if it has no count


def _free_pages(connection: apsw.Connection) -> int:
    """Return the number of pages by which a file can shrink. A file of format 1 never shrinks."""
    if not connection.pragma("auto_vacuum"):
        return 0
    return int(connection.pragma("freelist_count"))


@contextmanager
def _translating(doing: str, path: Path) -> Iterator[None]:
    try:
        yield
    except (*ERRORS, OSError) as error:
        raise_translated(error, doing, path)
