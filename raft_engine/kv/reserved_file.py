"""Keeps the database file as it was at a mark, to send it to a node that is being rebuilt.

A mark is an entry at which every node computes a digest (`digests.py`). Before a rebuild, the leader
reads all of its data at a mark, to compare it with another voter. If it then sent a later state, it
would have to verify and hash that state too. So it sends the state at the mark, and the later entries
from its log. One read then serves to compare the leader's data with the other voter's, verifies the
file, and gives the digest that the rebuilt node must have.

A reservation only saves work. Whenever it is missing or does not fit, the present state is sent.
"""

from __future__ import annotations

import threading
import time
from typing import Final

from raft_engine.kv.database import Database
from raft_engine.kv.file_transfer import HeldDatabase
from raft_engine.types.log_id import LogId

UNUSED_S: Final = 60.0
"""How long the file waits for a transfer after it was read. Meanwhile, commits stay in the write-ahead log."""


class ReservedFile:
    """At most one held file that no transfer uses yet. Thread-safe.

    Attributes:
        is_wanted: Whether the file should be reserved at the next mark.
    """

    def __init__(self) -> None:
        self.is_wanted = False
        self._lock = threading.RLock()
        self._held: HeldDatabase | None = None
        self._unused_since = 0.0

    def keep(self, held: HeldDatabase) -> None:
        """Reserve a file in place of any other, and begin to read it."""
        with self._lock:
            self.release()
            self.is_wanted = False
            self._held = held
            self._unused_since = time.monotonic()
            held.begin_digest()

    def take(self, database: Database, at_least: LogId) -> HeldDatabase | None:
        """Hand over the file, if it is a verified state of `database` that includes the entry `at_least`."""
        with self._lock:
            held = self._held
            if held is None:
                return None
            is_suitable = held.database is database and held.view.last_applied >= at_least
            if not is_suitable:
                return None
            is_ready = held.is_checked and held.view.is_open and held.is_in_file.result()
            if not is_ready:
                return None
            self._held = None
            return held

    def expire(self) -> None:
        """Release a file that has waited too long. Call this regularly."""
        with self._lock:
            if self._held is not None and self._held.is_checking:
                self._unused_since = time.monotonic()
            elif time.monotonic() - self._unused_since >= UNUSED_S:
                self.release()

    def release(self) -> None:
        """End the reservation. The digest of its mark is not affected."""
        with self._lock:
            if self._held is not None:
                self._held.close()
                self._held = None
