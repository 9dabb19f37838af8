"""Keeps the database file as it was at a mark, to send it to a node that is being rebuilt.

A mark is an entry at which every node computes a digest (`digests.py`). Before a rebuild, the leader
reads all of its data at a mark, to compare it with another voter. If it then sent a later state, it
would have to verify and hash that state too. So it sends the state at the mark, and the later entries
from its log. One read then serves to compare the leader's data with the other voter's, verifies the
file, and gives the digest that the rebuilt node must have.

The node may also fetch the file before its wipe, as an early copy (`lifecycle/early_copy.py`). The leader then
hashes the file's bytes, in a read of its own. That read precedes the read of the rows, so any damage that the hash
covers is found by the check. Once the node has its copy, the hash and the digest suffice, and the file may change.

A reservation only saves work. Whenever it is missing or does not fit, the present state is sent.
"""

from __future__ import annotations

import threading
import time
from collections.abc import Callable
from concurrent.futures import Future
from contextlib import suppress
from typing import Final, NamedTuple

from raft_engine.errors import RaftError, SnapshotDeferred, StorageError
from raft_engine.kv.disk.disk_view import DiskView
from raft_engine.kv.disk.file_transfer import HeldDatabase
from raft_engine.kv.sqlite.database import Database
from raft_engine.storage.file_hash import file_hash
from raft_engine.types.log_id import LogId
from raft_engine.types.messages import FileProof

UNUSED_S: Final = 60.0
"""How long the file waits for a transfer after it was read or renewed. Meanwhile, commits stay in the write-ahead log."""


class _FileHash:
    """The hash and the size of a held file. `value` is "" until the file was read, or if it could not be read."""

    def __init__(self, database: Database, is_in_file: Future[bool]) -> None:
        self._database = database
        self._is_in_file = is_in_file
        self.value = ""
        self.size_bytes = 0

    def compute(self, view: DiskView) -> None:
        """Read the file, which `view` keeps unchanged."""

        def read(offset: int, count: int) -> bytes:
            data = self._database.read_file(offset, count)
            if not view.is_open:  # ask after the read, because another thread may revoke the view
                raise StorageError("the view was cancelled", path=str(self._database.path))
            return data

        with suppress(RaftError, OSError):  # the read of the rows follows, and reports any damage
            if self._is_in_file.result():
                self.size_bytes = self._database.file_size()
                self.value = file_hash(read, self.size_bytes)


class OfferedFile(NamedTuple):
    """A `HeldState` for a target that has an early copy of the file, so that only `proof` is sent."""

    held: HeldDatabase
    size_bytes: int
    proof: FileProof

    def size(self) -> int:
        return self.size_bytes

    def read(self, offset: int, count: int) -> bytes:
        return self.held.read_unchecked(offset, count)

    def close(self) -> None:
        self.held.close()


class ReservedFile:
    """At most one held file that no transfer uses yet. Thread-safe.

    Args:
        sound_database: Returns the store's present database, or None if it is known to be damaged. Only a file
            of that database is handed over.

    Attributes:
        is_wanted: Whether the file should be reserved at the next mark.
        index: The last entry of the file, or 0. The log keeps the later entries. The value stays for `UNUSED_S` after a
            transfer has taken the file, because the core learns of that transfer only later.
    """

    def __init__(self, sound_database: Callable[[], Database | None]) -> None:
        self._sound_database = sound_database
        self.is_wanted = False
        self._is_for_early_copy = False
        self.index = 0
        self._lock = threading.RLock()
        self._held: HeldDatabase | None = None
        self._hash: _FileHash | None = None
        """The hash of `_held`, if that file is for an early copy."""
        self._borrowers = 0
        """How many early copies of `_held` are being sent."""
        self._unused_since = 0.0

    def want_at_next_mark(self, *, for_early_copy: bool = False) -> None:
        """Ask for the file at the next mark. For an early copy, that file is also hashed."""
        self._is_for_early_copy = for_early_copy
        self.is_wanted = True

    def keep(self, held: HeldDatabase) -> None:
        """Reserve a file in place of any other, and begin to read it."""
        with self._lock:
            self.release()
            self.is_wanted = False
            self._held = held
            self.index = held.view.last_applied.index
            self._unused_since = time.monotonic()
            self._borrowers = 0
            self._hash = _FileHash(held.database, held.is_in_file) if self._is_for_early_copy else None
            if self._hash is not None:
                held.for_digest.before_rows = self._hash.compute
            held.begin_digest()

    def lend(self, index: int) -> HeldDatabase:
        """Return the file for an early copy, and keep it reserved. `give_back` must follow.

        Raises:
            SnapshotDeferred: No such file is reserved at the entry `index`.
        """
        with self._lock:
            held = self._held
            if held is None or self._hash is None or held.view.last_applied.index != index or not held.view.is_open:
                raise SnapshotDeferred(f"it keeps no file of entry {index}")
            self._borrowers += 1
            return held

    def give_back(self, held: HeldDatabase) -> None:
        """End the loan of a file. If the transfer had to continue from a temporary copy, delete that copy. Blocks."""
        with self._lock:
            if held is not self._held:
                return
            self._borrowers -= 1
            self._unused_since = time.monotonic()
            is_needless = not self._borrowers and not held.view.is_open
        if is_needless:
            held.close()

    def renew(self, index: int) -> str | None:
        """Keep the file of an early copy for another `UNUSED_S`.

        Returns:
            The hash that `offer` would give, "" while the file is being read, or None if it will not be offered.
        """
        with self._lock:
            held = self._held
            if held is None or self._hash is None or held.database is not self._sound_database() or self.index != index:
                return None
            self._unused_since = time.monotonic()
            if held.checked_digest:
                return self._hash.value or None
            return None if held.has_failed_check else ""

    def offer(self, at_least: LogId, copy_at: int) -> OfferedFile | None:
        """Do the same as `take`, for a target that has an early copy of the state after the entry `copy_at`."""
        with self._lock:
            held = self._suitable(at_least)
            if held is None or held.view.last_applied.index != copy_at:
                return None
            if self._hash is None or not self._hash.value or not held.checked_digest:
                return None
            self._hand_over()
            return OfferedFile(held, self._hash.size_bytes, FileProof(self._hash.value, held.checked_digest))

    def _suitable(self, at_least: LogId) -> HeldDatabase | None:
        held = self._held
        if held is None or held.database is not self._sound_database():
            return None
        return held if held.view.last_applied >= at_least else None

    def take(self, at_least: LogId) -> HeldDatabase | None:
        """Hand over the file, if it is a verified state that includes the entry `at_least`."""
        with self._lock:
            held = self._suitable(at_least)
            if held is None:
                return None
            is_ready = held.is_checked and held.view.is_open and held.is_in_file.result()
            if not is_ready:
                return None
            self._hand_over()
            return held

    def _hand_over(self) -> None:
        self._held = None
        self._unused_since = time.monotonic()

    def expire(self) -> None:
        """Release a file that has waited too long. Call this regularly."""
        with self._lock:
            if self._held is not None and (self._held.is_checking or self._borrowers):
                self._unused_since = time.monotonic()
            elif time.monotonic() - self._unused_since >= UNUSED_S:
                self.release()

    def let_file_change(self) -> None:
        """Stop holding commits back. What an early copy needs is kept, and a file that is being sent stays open."""
        with self._lock:
            if self._hash is None:
                self.release()
            elif self._held is not None and not self._borrowers:
                self._held.close()

    def release(self) -> None:
        """End the reservation. The digest of its mark is not affected."""
        with self._lock:
            self.index = 0
            if self._held is not None:
                self._held.close()
                self._held = None
