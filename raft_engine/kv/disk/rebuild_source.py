"""What the store on disk does for the rebuild of another node: it hashes at a mark, and holds its file for a transfer.

For a transfer, the database file is held: it is checkpointed, and a view keeps it unchanged while it is
verified, hashed and sent (`file_transfer.py`). `reserved_file.py` keeps such a file ahead of time.
"""

from __future__ import annotations

import time
from collections.abc import Callable
from typing import Final

from raft_engine.kv.digests import Digest, Digests
from raft_engine.kv.disk.disk_view import DiskView
from raft_engine.kv.disk.file_transfer import HeldDatabase
from raft_engine.kv.disk.layer_writer import LayerWriter
from raft_engine.kv.disk.open_views import OpenViews
from raft_engine.kv.disk.reserved_file import ReservedFile
from raft_engine.kv.disk.state_files import StateFiles
from raft_engine.kv.known_damage import KnownDamage
from raft_engine.kv.sqlite.database import Database
from raft_engine.types.log_id import LogId

PREPARED_S: Final = 60.0
"""How long `prepare_next_mark` holds. A later mark is not that of the rebuild, whose run may have been killed."""


class RebuildSource:
    """Applies the marks of one store in the way that a rebuild has prepared, and holds its file.

    `apply_mark` and `hold_file_at` need the store's lock.

    Args:
        check: Searches the store for damage. It is called if the receiver rejects a file.
    """

    def __init__(
        self,
        writer: LayerWriter,
        *,
        views: OpenViews,
        state_files: StateFiles,
        reserved_file: ReservedFile,
        digests: Digests,
        damage: KnownDamage,
        check: Callable[[], Digest],
    ) -> None:
        self._writer = writer
        self._views = views
        self._state_files = state_files
        self._reserved_file = reserved_file
        self._digests = digests
        self._damage = damage
        self._check = check
        self._prepared_until = 0.0
        self._is_spared = False

    def prepare_next_mark(self, *, is_spared: bool = False) -> None:
        """Note that the next mark begins a rebuild. With `is_spared`, this node does not read its state there."""
        self._is_spared = is_spared
        self._prepared_until = time.monotonic() + PREPARED_S

    def apply_mark(self, mark: LogId) -> None:
        """Begin the digest of a mark, and reserve the file if that was asked for."""
        is_prepared = time.monotonic() < self._prepared_until
        self._prepared_until = 0.0
        if is_prepared or self._reserved_file.is_wanted:
            # A scrub would delay the rebuild's read. Its view would also prevent the checkpoint, and so the early copy.
            self._writer.after_commit(lambda _database: self._digests.drop_background_reads(before=mark.index))
        if self._reserved_file.is_wanted:
            self._reserved_file.keep(self.hold_file_at(mark))  # starts the digest of the file, which serves as the mark's
        elif is_prepared and self._is_spared:
            # Without a mark, the question of another node's scrub would start a read. This view is never opened.
            self._digests.mark(DiskView(mark, self._damage), "")
        else:
            self._digests.mark(self._writer.view(mark, checks_structure=True)).is_awaited = is_prepared

    def hold_file_at(self, last_applied: LogId) -> HeldDatabase:
        """Have the writing thread checkpoint the state at `last_applied` into the file, and take two views of it."""
        self._reserved_file.release()  # its view would prevent the checkpoint
        # The checkpoint and both views wait for the commit of the same layer, so they show the same state.
        checkpoint = self._writer.after_commit(Database.empty_wal_with_retries)
        hashing_view = self._writer.queue_view(last_applied, checks_structure=True)
        sending_view = self._writer.view(last_applied)  # keeps the file unchanged while it is sent
        held = HeldDatabase(
            database=self._writer.now.database,
            view=sending_view,
            is_in_file=checkpoint,
            files=self._state_files.files,
            for_digest=hashing_view,
            mark=self._digests.mark,  # starts the digest of `hashing_view`
            check=self._check,
        )
        self._views.add_transfer_file(held)
        return held
