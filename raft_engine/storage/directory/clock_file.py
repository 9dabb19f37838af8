"""Keeps the samples of the clock for expiring keys across restarts, in a file of `sm/`.

Wrong samples would end a ttl early, whereas missing samples only prolong it. So the file is never synced, every failure is
ignored, and a start deletes the file unless all of this holds:

- The cluster is the same. After a restore or a recovery, an index may name another entry.
- The directory is no copy. A copy lacks the renewals that came after it, on which their owners rely.
- The log has the last entry that was sampled, or has been purged beyond it in the same term.

A wipe moves the file aside together with the store.
"""

from __future__ import annotations

import logging
from contextlib import suppress
from threading import Lock
from typing import Final

import msgspec

from raft_engine.errors import StorageError
from raft_engine.storage import checksummed_json
from raft_engine.storage.consistency_check import continues
from raft_engine.storage.directory.data_dir import CLOCK_FILE, DataDir
from raft_engine.storage.files import Files, replace_unsynced
from raft_engine.storage.hard_state import FILE_NAME as HARD_STATE_NAME
from raft_engine.storage.identity import Copied
from raft_engine.types.log_id import LogId
from raft_engine.types.unreadable import UNREADABLE

FORMAT: Final = 1

logger = logging.getLogger("raft_engine.storage")


class Owner(msgspec.Struct, frozen=True):
    """The directory that has written the file. A copy has another creation time, and `accept-copy` marks a disk image."""

    cluster_id: str
    hard_state_created_at: str
    accepted_at_boot: int


class SavedClock(msgspec.Struct, frozen=True):
    """The content of the file.

    Attributes:
        last: The last entry that was applied at the newest sample.
        ages: Pairs of an index and the least age in milliseconds of the entries up to it. The oldest comes first.
    """

    owner: Owner
    last: LogId
    ages: list[tuple[int, int]]


def encode_clock(saved: SavedClock) -> bytes:
    return checksummed_json.encode("clock", saved, FORMAT)


def decode_clock(data: bytes) -> SavedClock | None:
    """Return the content of a file, or None if it is torn, damaged or of a later format."""
    with suppress(StorageError, *UNREADABLE):
        return checksummed_json.decode(data, "clock", SavedClock, newest=FORMAT, path=CLOCK_FILE)
    return None


class ClockFile:
    """The file of one engine. Every method blocks."""

    def __init__(self, data_dir: DataDir) -> None:
        self._data_dir = data_dir
        self._path = data_dir.state_machine_path / CLOCK_FILE
        self._files = Files()
        self._saving = Lock()
        self._is_closed = False

    def _owner(self) -> Owner:
        identity = self._data_dir.identity
        created_at = self._files.created_at(self._data_dir.path / HARD_STATE_NAME)
        return Owner(identity.cluster_id, created_at, identity.accepted_at_boot)

    def load(self) -> list[tuple[int, int]]:
        """Return the ages that are valid here. The engine must not have started, or new entries could make the log fit."""
        with suppress(OSError, StorageError):
            saved = decode_clock(self._files.read_whole(self._path))
            if saved is not None and self._fits(saved):
                return saved.ages
            self._files.unlink(self._path)
        return []

    def _fits(self, saved: SavedClock) -> bool:
        if saved.owner != self._owner() or self._data_dir.identity.copied is not Copied.NO:
            return False
        log = self._data_dir.log.state()
        return continues(log, saved.last) and log.purged.term <= saved.last.term

    def save(self, last: LogId, ages: list[tuple[int, int]], *, closes: bool = False) -> None:
        """Replace the file. After a save that `closes`, a late one writes nothing, because a wipe may have followed."""
        with self._saving:
            was_closed, self._is_closed = self._is_closed, self._is_closed or closes
            if was_closed or not ages:
                return
            try:
                self._path.parent.mkdir(mode=0o700, exist_ok=True)  # a store in memory has no other file there
                replace_unsynced(self._files, self._path, encode_clock(SavedClock(self._owner(), last, ages)))
            except (OSError, StorageError) as error:
                logger.debug("the clock for expiring keys could not be saved: %s", error)
