"""Keeps the open views of the key-value store on disk from filling that disk.

While a view is open, SQLite cannot move the pages of later commits from the write-ahead log into the database file. Those
pages are held back (`database.wal.held_back`), and the write-ahead log grows. There are two remedies:

- A transfer may send the database file itself, which its view keeps unchanged (a *transfer file*,
  `HeldDatabase`). If too much is held back, the transfer switches to a copy of that file and closes its view.
- If the disk is about to be full, all views are cancelled.
"""

from __future__ import annotations

import logging
import threading
import weakref
from typing import Final

from raft_engine.common.limits import BULK_RESERVE_BYTES
from raft_engine.kv.disk.disk_view import DiskView
from raft_engine.kv.disk.file_transfer import HeldDatabase
from raft_engine.kv.disk.reserved_file import ReservedFile
from raft_engine.kv.disk.state_files import StateFiles
from raft_engine.kv.sqlite.database import Database

HELD_BACK_BYTES_MAX: Final = 256 * 1024 * 1024
"""Open views keep commits in the write-ahead log. When they exceed this size, transfers switch
to a copy. On a disk with little space, the limit is lower.
"""
HELD_BACK_BYTES_MIN: Final = 4 * 1024 * 1024
"""The write-ahead log may reach this size on any disk, however little space is free."""

logger = logging.getLogger("raft_engine.kv")


class OpenViews:
    """The views and transfer files of a store. They are referenced weakly, so an abandoned view closes itself.

    Args:
        gate: The store's lock. The caller of `add` or `add_transfer_file` must have taken it.
    """

    def __init__(self, gate: threading.Lock, state_files: StateFiles, reserved_file: ReservedFile) -> None:
        self._gate = gate
        self._state_files = state_files
        self._reserved_file = reserved_file
        self._views: weakref.WeakSet[DiskView] = weakref.WeakSet()
        self._transfer_files: list[weakref.ref[HeldDatabase]] = []

    def add(self, view: DiskView) -> None:
        self._views = weakref.WeakSet([*self._views, view])  # a new set, because `count` takes no lock

    def add_transfer_file(self, transfer_file: HeldDatabase) -> None:
        alive = [reference for reference in self._transfer_files if reference() is not None]
        self._transfer_files = [*alive, weakref.ref(transfer_file)]

    def count(self) -> int:
        return sum(view.is_open for view in self._views)

    def listed(self) -> list[DiskView]:
        """Return the views that are open. This method takes the store's lock."""
        with self._gate:
            return [view for view in self._views if view.is_open]

    def is_too_much_held_back(self, database: Database) -> bool:
        """Return whether the pages that are held back exceed a quarter of the spare disk space.

        That limit is kept between `HELD_BACK_BYTES_MIN` and `HELD_BACK_BYTES_MAX`.
        """
        spare_bytes = self._state_files.free_bytes() - BULK_RESERVE_BYTES
        allowed_bytes = min(max(spare_bytes // 4, HELD_BACK_BYTES_MIN), HELD_BACK_BYTES_MAX)
        return database.wal.held_back.size > allowed_bytes

    def limit(self, database: Database, *, is_disk_nearly_full: bool) -> None:
        """Keep the write-ahead log, and the checkpoint that follows, from filling the disk.

        The writing thread calls this method after each commit. There are three cases:

        - Nothing is held back. The log may still take up space, so it is truncated if the disk is nearly full.
        - The disk may lack the space for a checkpoint of what is held back. The views are cancelled, unless
          they hold back very little, and a checkpoint is run at once.
        - There is space, but too much is held back. Each transfer switches to a copy of its file.
        """
        self._reserved_file.expire()
        held_back_bytes = database.wal.held_back.size
        if not held_back_bytes:
            if is_disk_nearly_full and database.wal.size():
                _shrink_between_listings(database)
            return
        free_bytes = self._state_files.free_bytes()
        if free_bytes < held_back_bytes + BULK_RESERVE_BYTES:
            if held_back_bytes > HELD_BACK_BYTES_MIN:
                self._cancel_views(held_back_bytes, free_bytes)
            _shrink_between_listings(database)
        elif self._transfer_files and self.is_too_much_held_back(database):
            self._switch_transfers_to_copies()

    def _switch_transfers_to_copies(self) -> None:
        """Give up the reserved file, and let each transfer switch to a copy of its file."""
        self._reserved_file.let_file_change()
        transfer_files = [reference() for reference in self._transfer_files]
        for transfer_file in transfer_files:
            if transfer_file is not None:
                transfer_file.switch_to_copy()

    def _cancel_views(self, held_back_bytes: int, free_bytes: int) -> None:
        why = f"it holds {held_back_bytes >> 20} MiB in the write-ahead log, and the disk has {free_bytes >> 20} MiB free"
        for view in self.listed():
            logger.warning("a backup, digest or transfer is cancelled to free disk space: %s", why)
            view.revoke(why)


def _shrink_between_listings(database: Database) -> None:
    """Run a checkpoint and truncate the write-ahead log, while no listing of keys is running.

    A listing is a reader too. It prevents the truncation even if it holds nothing back, and a series of
    listings, as in the deletion of a prefix, can keep pages held back.
    """
    with database.list_reader.lock:
        database.try_empty_wal()
