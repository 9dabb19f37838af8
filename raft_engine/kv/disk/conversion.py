"""Converts a database of format 1 into a new file with page checksums, while the store stays in use.

A copying thread checks the structure of the old file, and then copies its verified rows in the order of
their keys. The store's writing thread passes on each batch of changes (a *layer*) that it commits, and the
changes to keys that are already copied are repeated in the new file. At the end the writing thread
adds the last changes and compares the counts. Nothing uses the new file before it is durable and
renamed, so a crash only leaves a file to delete.
Source: docs/internals/design.md.
"""

from __future__ import annotations

import logging
import threading
import time
from collections import deque
from collections.abc import Mapping
from concurrent.futures import Future
from contextlib import ExitStack, closing, suppress
from itertools import islice
from pathlib import Path
from typing import Final

import msgspec

from raft_engine.common.system.durable import WRITE_BEHIND_BYTES
from raft_engine.common.system.pacer import Pacer
from raft_engine.errors import Damaged, RaftError, SnapshotDeferred
from raft_engine.kv.blocks import BLOCK_ROWS_MAX, LENGTH, Block
from raft_engine.kv.disk.building import Builder
from raft_engine.kv.known_damage import KnownDamage
from raft_engine.kv.sqlite.connections import ERRORS, damaged_database, raise_translated
from raft_engine.kv.sqlite.database import Database, Reader
from raft_engine.kv.sqlite.tables import UNCHECKED_FORMAT, read_blocks
from raft_engine.kv.stream import KeyBlock
from raft_engine.kv.views import Item
from raft_engine.storage.bulk_space import require_space
from raft_engine.storage.files import Files

CONVERTING_NAME: Final = "converting.db"
WAITING_LAYERS_MAX: Final = 16
"""The conversion is cancelled if it is this far behind the writes, as each layer takes memory."""
RETRY_S: Final = 60.0
_decode_block = msgspec.msgpack.Decoder(KeyBlock).decode

logger = logging.getLogger("raft_engine.kv")


class Converter:
    """Begins, completes and repeats the conversion of a store. The writing thread calls its methods.

    Attributes:
        obstacle: Why the last attempt was cancelled or not started. The text is empty while an
            attempt is running.
    """

    def __init__(self, files: Files, damage: KnownDamage) -> None:
        self.obstacle = ""
        self._files = files
        self._damage = damage
        self._attempt: _Attempt | None = None
        self._not_before: dict[Path, float] = {}
        """When the next attempt may begin. It is kept by file, so that an installed snapshot does not inherit the pause."""

    def step(self, database: Database, changes: Mapping[bytes, Item | None]) -> Path | None:
        """Continue the conversion after `changes` were committed. When the conversion is complete,
        return a durable file with the same state.
        """
        if self._attempt is not None and self._attempt.source is not database:
            self.cancel()  # an installed snapshot has replaced the database
        if database.meta.format != UNCHECKED_FORMAT:
            return None
        try:
            if self._damage.reason:
                self.cancel()
            elif self._attempt is not None:
                return self._continue(self._attempt, changes)
            elif time.monotonic() >= self._not_before.get(database.path, 0.0):
                self._begin(database)
        except (RaftError, OSError, *ERRORS) as error:
            self._postpone(error)
        return None

    def _postpone(self, error: BaseException) -> None:
        """Give up the attempt because of `error`. A later step tries again, unless the error is damage."""
        if isinstance(error, Damaged):
            self._damage.record_error(error)
        was_postponed_before = bool(self.obstacle)
        if not was_postponed_before:  # warn only once
            logger.warning("the conversion of the database is postponed: %s", error)
        self.obstacle = str(error)
        self.cancel()

    def _begin(self, database: Database) -> None:
        require_space(self._files, database.path.parent, database.used_bytes())
        self._not_before = {database.path: time.monotonic() + RETRY_S}
        self._attempt = _Attempt(database, self._files)
        self.obstacle = ""

    def _continue(self, attempt: _Attempt, changes: Mapping[bytes, Item | None]) -> Path | None:
        """Pass the changes on, and return the new file if the attempt is complete."""
        # While the attempt checks the old file, commits stay in the write-ahead log. Their checkpoint will need space.
        require_space(self._files, attempt.source.path.parent, attempt.source.wal.held_back.size)
        attempt.follow(changes)
        if not attempt.copied.done():
            return None
        attempt.finish()
        attempt.close()
        self._attempt = None
        return attempt.path

    def cancel(self) -> None:
        """Cancel the running attempt, if there is one, and remove its file."""
        attempt = self._attempt
        self._attempt = None
        if attempt is not None:
            attempt.close()
            with suppress(OSError):  # the next start removes the file
                self._files.unlink(attempt.path)


class _Attempt:
    """One attempt to convert `source`.

    The copying thread executes `_run`, and owns the new file until `copied` is done. The writing thread calls
    `follow` meanwhile, and then `finish` and `close`.

    Attributes:
        copied: A future that is done when the copying thread has ended, normally because it has copied
            all keys or has failed.

    Raises:
        OSError, StorageFailed: The new file cannot be written. The methods raise the same errors.
    """

    def __init__(self, source: Database, files: Files) -> None:
        self.source = source
        self.path: Path = source.path.with_name(CONVERTING_NAME)
        self.copied: Future[None] = Future()
        self._files = files
        self._waiting: deque[Mapping[bytes, Item | None]] = deque()
        """The layers that `source` has committed, and that `_catch_up` has not repeated yet. Oldest first."""
        self._next_key: bytes | None = b""
        """The keys before this key have been copied. None means that all keys have been copied."""
        self._has_begun_copying = False
        """Changes from before the copying need not be repeated, because the copy reads them."""
        self._is_closed = False
        with ExitStack() as opened:
            self._view = opened.enter_context(closing(source.pinned()))
            """Serves only the check of the structure. Each block is copied from the newest state instead."""
            self._descriptor = files.open(self.path, create=True)
            opened.callback(files.close, self._descriptor)
            self._builder = opened.enter_context(closing(Builder(self.path)))
            self._opened = opened.pop_all()
        self._thread = threading.Thread(target=self._run, name="kv-convert", daemon=True)
        self._thread.start()

    def follow(self, changes: Mapping[bytes, Item | None]) -> None:
        """Pass on changes that were committed to `source`.

        Raises:
            SnapshotDeferred: Too many changes are waiting. This error postpones any bulk work, not only a snapshot.
        """
        if changes and self._has_begun_copying:
            self._waiting.append(changes)
        if len(self._waiting) > WAITING_LAYERS_MAX:
            raise SnapshotDeferred("the database format conversion cannot keep up with the writes")

    def finish(self) -> None:
        """Make the new file a durable copy of `source` as it is now, once `copied` is done.

        Raises:
            Damaged: The old file is damaged.
            SnapshotDeferred: The disk has become too full.
        """
        self.copied.result()  # raises the error of the thread, if it has failed
        builder = self._builder
        meta = self.source.meta
        try:
            self._catch_up()
            if (builder.key_count, builder.data_bytes) != (meta.key_count, meta.data_bytes):
                found = f"{builder.key_count} of {meta.key_count} keys, with {builder.data_bytes} of {meta.data_bytes} bytes"
                raise damaged_database(f"the database has {found}", self.source.path)
            builder.window_from = meta.window_from
            self._copy_remembered()
            builder.finish(meta.applied)
        except ERRORS as error:
            raise_translated(error, "converting the state machine", self.path)
        self._files.fsync(self._descriptor)

    def _copy_remembered(self) -> None:
        """Copy the results that the store remembers for idempotency keys."""
        with closing(self.source.pinned()) as pinned:
            remembered = pinned.remembered()
            while rows := list(islice(remembered, BLOCK_ROWS_MAX)):
                self._builder.add_remembered(rows)

    def close(self) -> None:
        """End the thread and close the new file, which the caller renames or removes."""
        self._is_closed = True
        self._view.close()  # interrupts the check of the structure
        self._thread.join()
        self._opened.close()

    def _run(self) -> None:
        """Check and copy the old file in the attempt's own thread, and report the end through `copied`."""
        try:
            with closing(self._view):
                self._view.check_structure()
            self._has_begun_copying = True
            try:
                self._copy()
            except ERRORS as error:
                raise_translated(error, "converting the state machine", self.path)
        except Exception as error:  # noqa: BLE001 (raised by `finish`)
            self.copied.set_exception(error)
        else:
            self.copied.set_result(None)

    def _copy(self) -> None:
        """Copy block after block, and repeat the waiting changes after each, until the end or until `close`."""
        pacer = Pacer()
        unsynced_bytes = 0
        with closing(Reader(self.source)) as reader:
            while self._next_key is not None and not self._is_closed:
                block = self._copy_block(reader, self._next_key)
                if block is None:
                    self._next_key = None
                else:
                    self._next_key = block.last_key + b"\0"  # the smallest possible key after the block
                    unsynced_bytes += len(block.data)
                if unsynced_bytes >= WRITE_BEHIND_BYTES:
                    require_space(self._files, self.path.parent, 0, self._builder.data_bytes)
                    self._files.write_behind(self._descriptor)
                    unsynced_bytes = 0
                self._catch_up()
                pacer.pause()

    def _copy_block(self, reader: Reader, start: bytes) -> Block | None:
        """Copy one block of rows from the key `start` on. Return that block, or None if no row is left."""
        with reader.transaction() as connection:
            block = next(read_blocks(connection, self.source.path, start), None)
        if block is not None:
            without_length_prefix = block.data[LENGTH.size :]
            self._builder.add_items(_decode_block(without_length_prefix).rows)
        return block

    def _catch_up(self) -> None:
        """Repeat the waiting changes to the keys that are already copied. The other keys will
        include their changes when they are read.

        A block may be newer than a waiting change, so a key can get an older value for a moment. Its newer
        change is passed on too, and the changes are repeated in order, so the last one wins.
        """
        next_key = self._next_key
        while self._waiting:
            changes = self._waiting.popleft()
            to_copied_keys = {key: item for key, item in changes.items() if next_key is None or key < next_key}
            self._builder.change(to_copied_keys)
