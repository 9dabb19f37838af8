"""The files of the key-value store on disk, and how one database file replaces another.

The directory contains one file `state-<n>.db` (SQLite adds `-wal` and `-shm`). A snapshot is
restored into `state-<n + 1>.db`, which replaces the old file when it is durable. A file received
from a leader, and the converted copy of a file of format 1 (which has no page checksums), replace the
old file in the same way.
"""

from __future__ import annotations

import os
import re
from collections.abc import Callable
from pathlib import Path
from typing import Final

from raft_engine.common.system.paths import exists
from raft_engine.kv.disk.file_transfer import COPY_SUFFIX
from raft_engine.kv.sqlite.database import Database
from raft_engine.storage.files import Files, disk_errors

BUILDING_NAME: Final = "building.db"
CONVERTING_NAME: Final = "converting.db"
_FILE_PATTERN: Final = re.compile(r"state-(\d+)\.db")
_COMPANIONS: Final = ("-wal", "-shm", "-journal")


class StateFiles:
    """The directory of an open store. Creating this object removes the remains of interrupted work.

    Raises:
        StorageFailed: The disk failed.
    """

    def __init__(self, directory: Path, files: Files, cluster_id: Callable[[], str]) -> None:
        self.directory = directory
        self.files = files
        self._cluster_id = cluster_id
        with disk_errors("opening the state machine", directory):
            self._number = self._prepare_directory()
            self._parent_stat = directory.parent.stat()

    def _prepare_directory(self) -> int:
        """Create the directory if it is missing, and remove the remains of interrupted work.

        Returns:
            The number of the newest complete file, or 1 if there is none.
        """
        if not exists(self.directory):
            self.files.mkdir(self.directory)
        # A killed process may have left file names that are not durable.
        self.files.fsync_dir(self.directory.parent)
        self.files.fsync_dir(self.directory)
        numbers = numbered_files(self.directory)
        newest = max(numbers.values(), default=1)
        unfinished = [self.directory / BUILDING_NAME, self.directory / CONVERTING_NAME]
        replaced = [path for path, number in numbers.items() if number < newest]
        for path in unfinished + replaced:
            self.remove(path)
        for path in self.directory.glob(f"sending-*{COPY_SUFFIX}"):
            self.remove(path)
        return newest

    def _path(self, number: int) -> Path:
        return self.directory / f"state-{number}.db"

    def remove(self, path: Path) -> None:
        """Remove a database file, and the files that SQLite keeps beside it."""
        for each in (path, *(path.with_name(path.name + suffix) for suffix in _COMPANIONS)):
            if exists(each):
                self.files.unlink(each)

    def open_newest(self) -> Database:
        """Open the database that a start would choose, or create an empty one."""
        return Database(self._path(self._number), self.files, self._cluster_id)

    def put_in_place(self, path: Path) -> Database:
        """Rename a complete and durable file so that the next start would choose it, and open that
        file.
        """
        self._number += 1
        with disk_errors("restoring the state machine", self.directory):
            self.files.rename(path, self._path(self._number))
            self.files.fsync_dir(self.directory)
        return self.open_newest()

    def discard(self, replaced: Database) -> None:
        """Close a database that another one has replaced, and remove its file."""
        replaced.close()
        with disk_errors("removing the replaced state machine", self.directory):
            self.remove(replaced.path)  # open views keep their file

    def free_bytes(self) -> int:
        with disk_errors("measuring the free space", self.directory):
            return self.files.free_bytes(self.directory)

    def is_parent_in_place(self) -> bool:
        """Return whether the node's data directory is still the one in which the store was opened."""
        try:
            return os.path.samestat(self.directory.parent.stat(), self._parent_stat)
        except OSError:
            return False


def numbered_files(directory: Path) -> dict[Path, int]:
    """Return the complete database files in a directory, each with its number."""
    return {path: int(found[1]) for path in directory.iterdir() if (found := _FILE_PATTERN.fullmatch(path.name))}
