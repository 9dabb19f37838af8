"""Keeps the open views of the key-value store on disk from filling that disk.

While a view is open, later commits stay in the write-ahead log. When that log grows large, transfers
continue from a copy. When the disk is about to be full, the views are cancelled.

Two things are called *held*. A held frame is a page in the write-ahead log that a reader keeps from being
moved into the database file. A held file is that database file, kept unchanged for a transfer.
"""

from __future__ import annotations

import logging
import threading
import weakref
from typing import Final

from raft_engine.common.limits import BULK_RESERVE_BYTES
from raft_engine.kv.database import Database
from raft_engine.kv.disk_view import DiskView
from raft_engine.kv.file_transfer import HeldDatabase
from raft_engine.kv.reserved_file import ReservedFile
from raft_engine.kv.state_files import StateFiles

HELD_BACK_BYTES_MAX: Final = 256 * 1024 * 1024
"""Open views keep commits in the write-ahead log. When that log reaches this size, the views should
be released. On a disk with little space, the limit is lower.
"""
HELD_BACK_BYTES_MIN: Final = 4 * 1024 * 1024
"""The write-ahead log may reach this size on any disk, however little space is free."""

logger = logging.getLogger("raft_engine.kv")


class OpenViews:
    """The views and held files of a store. They are referenced weakly, so an abandoned view closes itself.

    Args:
        gate: The store's lock. `add` and `add_held_file` are called with it held.
    """

    def __init__(self, gate: threading.Lock, state_files: StateFiles, reserved_file: ReservedFile) -> None:
        self._gate = gate
        self._state_files = state_files
        self._reserved_file = reserved_file
        self._views: weakref.WeakSet[DiskView] = weakref.WeakSet()
        self._held_files: list[weakref.ref[HeldDatabase]] = []

    def add(self, view: DiskView) -> None:
        self._views = weakref.WeakSet([*self._views, view])  # a new set, because `count` takes no lock

    def add_held_file(self, held: HeldDatabase) -> None:
        alive = [reference for reference in self._held_files if reference() is not None]
        self._held_files = [*alive, weakref.ref(held)]

    def count(self) -> int:
        return sum(view.is_open for view in self._views)

    def listed(self) -> list[DiskView]:
        """Return the views that are open. This method takes the store's lock."""
        with self._gate:
            return [view for view in self._views if view.is_open]

    def hold_too_much(self, database: Database) -> bool:
        """Return whether the readers of views should continue from a copy."""
        spare_bytes = self._state_files.free_bytes() - BULK_RESERVE_BYTES
        allowed_bytes = min(max(spare_bytes // 4, HELD_BACK_BYTES_MIN), HELD_BACK_BYTES_MAX)
        return database.wal.held.size > allowed_bytes

    def limit(self, database: Database, *, is_disk_nearly_full: bool) -> None:
        """Release views before the write-ahead log, or the checkpoint that follows, fills the disk.

        The writing thread calls this method after each commit. There are three cases:

        - No frames are held. The log may still take up space, so it is truncated if the disk is nearly full.
        - The disk may lack the space for a checkpoint of the held frames. The views are cancelled, unless
          they hold very little, and a checkpoint is run at once.
        - There is space, but the log has grown too large. Each transfer continues from a copy of its held file.
        """
        self._reserved_file.expire()
        held_bytes = database.wal.held.size
        if not held_bytes:
            if is_disk_nearly_full and database.wal.size():
                _shrink_between_listings(database)
            return
        free_bytes = self._state_files.free_bytes()
        if free_bytes < held_bytes + BULK_RESERVE_BYTES:
            if held_bytes > HELD_BACK_BYTES_MIN:
                self._revoke_all(held_bytes, free_bytes)
            _shrink_between_listings(database)
        elif self._held_files and self.hold_too_much(database):
            self._let_go_of_held_files()

    def _let_go_of_held_files(self) -> None:
        """Release the reserved file, and let each transfer continue from a copy."""
        self._reserved_file.release()
        held_files = [reference() for reference in self._held_files]
        for held_file in held_files:
            if held_file is not None:
                held_file.let_go()

    def _revoke_all(self, held_bytes: int, free_bytes: int) -> None:
        why = f"it holds {held_bytes >> 20} MiB in the write-ahead log, and the disk has {free_bytes >> 20} MiB free"
        for view in self.listed():
            logger.warning("a backup, digest or transfer is cancelled to free disk space: %s", why)
            view.revoke(why)


def _shrink_between_listings(database: Database) -> None:
    """Run a checkpoint and truncate the write-ahead log, while no listing of keys is running.

    A listing is a reader too. It prevents the truncation even if it holds no frame, and a series of
    listings, as in the deletion of a prefix, can keep frames held.
    """
    with database.list_reader.lock:
        database.shrink()
