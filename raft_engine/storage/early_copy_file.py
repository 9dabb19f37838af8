"""The file of an early copy (`lifecycle/early_copy.py`).

The file lies directly in the data directory, where a wipe leaves it and no store looks for data:

    early-copy.tmp        while it arrives
    early-copy-INDEX.tmp  once it is complete and durable; it holds the state after the entry INDEX

The node reads the complete file back from the disk, and remembers its hash. That read is repeated before the file is used
if the process has restarted since, or if the file system reports a change. The file may be deleted at any time.
"""

from __future__ import annotations

import logging
import re
import threading
from contextlib import suppress
from pathlib import Path
from typing import Final, NamedTuple

from raft_engine.common.limits import EARLY_COPY_RESERVE_BYTES
from raft_engine.common.system.durable import WRITE_BEHIND_BYTES
from raft_engine.common.system.file_stamp import Stamp, stamp_of
from raft_engine.common.texts.quantities import human_bytes
from raft_engine.errors import StorageError
from raft_engine.storage.file_hash import file_hash
from raft_engine.storage.files import Files, open_file
from raft_engine.storage.gradual_delete import free, unname

RESERVE_BYTES = EARLY_COPY_RESERVE_BYTES
EARLY_COPY_GLOB: Final = "early-copy*.tmp"
_ARRIVING_NAME: Final = "early-copy.tmp"
_COMPLETE_PATTERN: Final = re.compile(r"early-copy-(\d+)\.tmp")

logger = logging.getLogger("raft_engine.storage")


class _Reading(NamedTuple):
    """The hash of the file, and the version of the file that was read."""

    file_hash: str
    stamp: Stamp


class EarlyCopyFile:
    """At most one early copy in a data directory. The methods block, except for `give_up`, and any thread may call them.

    Attributes:
        index: The last entry of a complete copy that may be used, or 0.
        stored_bytes: The space that the file takes.
    """

    def __init__(self, directory: Path, files: Files) -> None:
        self.index = 0
        self.stored_bytes = 0
        self._directory = directory
        self._files = files
        self._lock = threading.RLock()
        self._path: Path | None = None
        self._is_wanted = False
        self._unflushed_bytes = 0
        self._reading: _Reading | None = None

    @property
    def known_hash(self) -> str:
        """The hash that this process has last read from the file, or "". This does not block."""
        reading = self._reading
        return "" if reading is None else reading.file_hash

    def find(self) -> None:
        """Take over a complete copy from an earlier process, and delete any other."""
        with self._lock, suppress(OSError):
            for name in self._files.names(self._directory):
                path = self._directory / name
                complete = _COMPLETE_PATTERN.fullmatch(name)
                if complete and self._path is None:
                    self.stored_bytes = path.lstat().st_size
                    self._path = path
                    self._is_wanted = True
                    self.index = int(complete[1])
                elif complete or name == _ARRIVING_NAME:
                    self._files.unlink(path)

    def begin(self, size_bytes: int) -> None:
        """Replace any copy with an empty file.

        Raises:
            StorageError: A copy of this size would leave too little space.
            OSError: A system call failed.
        """
        with self._lock:
            self.discard()
            self.check_space(size_bytes)
            self._path = self._directory / _ARRIVING_NAME
            self._is_wanted = True
            with open_file(self._files, self._path, create=True) as descriptor:
                self._files.cut(descriptor, 0)

    def append(self, data: bytes | memoryview, size_bytes: int) -> None:
        """Add the next part of a copy that will have `size_bytes`.

        Raises:
            StorageError: The copy was discarded, or its rest would leave too little space.
            OSError: A system call failed.
        """
        with self._lock, open_file(self._files, self._wanted_path()) as descriptor:
            self.check_space(size_bytes - self.stored_bytes)
            self._files.pwrite(descriptor, bytes(data), self.stored_bytes)
            self.stored_bytes += len(data)
            self._unflushed_bytes += len(data)
            if self._unflushed_bytes >= WRITE_BEHIND_BYTES:
                self._files.write_behind(descriptor)
                self._files.drop_cache(descriptor)  # the next parts reuse the memory of those that are on the disk
                self._unflushed_bytes = 0

    def finish(self, index: int) -> None:
        """Make the file durable, name it after its last entry, and read it back.

        Raises:
            StorageError: The copy was discarded.
            OSError: A system call failed.
        """
        with self._lock:
            with open_file(self._files, self._wanted_path()) as descriptor:
                self._files.fsync(descriptor)
            complete = self._directory / f"early-copy-{index}.tmp"
            self._files.rename(self._wanted_path(), complete)
            self._path = complete
            self._own_hash()
            self.index = index

    def check_space(self, missing_bytes: int = 0) -> None:
        """Check that the reserve stays free if `missing_bytes` more are written.

        Raises:
            StorageError: Too little space would be left.
            OSError: The directory is gone.
        """
        free_bytes = self._files.free_bytes(self._directory)
        needed = missing_bytes + RESERVE_BYTES
        if free_bytes < needed:
            raise self._error(f"it needs {human_bytes(needed)} of free disk space, and {human_bytes(free_bytes)} are free")

    def move_if_equal(self, wanted_hash: str, to: Path) -> bool:
        """Rename a complete copy if it has this hash, and otherwise delete it. Return whether it was renamed."""
        with self._lock:
            try:
                if not self.index:
                    return False
                if self._own_hash() != wanted_hash:
                    raise self._error("it differs from the leader's file")
                self._files.rename(self._wanted_path(), to)
            except (StorageError, OSError) as error:
                logger.warning("the early copy is not used, so the leader sends its data again: %s", error)
                return False
            else:
                self._path = None
                return True
            finally:
                self.discard()

    def give_up(self) -> None:
        """End a read of the file that is in progress, and refuse further parts. `discard` must follow."""
        self._is_wanted = False
        self.index = 0

    def discard(self) -> None:
        """Delete the copy, if there is one. A file that cannot be deleted is found again by the next process."""
        self.give_up()
        with self._lock:
            self.give_up()  # `finish` may have held the lock
            if self._path is not None:
                try:
                    free(self._files, unname(self._files, self._path))
                except FileNotFoundError:
                    pass
                except OSError as error:
                    logger.warning("the early copy %s cannot be deleted: %s", self._path, error.strerror)
            self._path = None
            self._reading = None
            self.stored_bytes = 0

    def _error(self, why: str) -> StorageError:
        return StorageError(why, path=str(self._directory))

    def _wanted_path(self) -> Path:
        if self._path is None or not self._is_wanted:
            raise self._error("it was discarded")
        return self._path

    def _own_hash(self) -> str:
        """Return the hash of the file, which is read unless this process has read the same version of it."""
        path = self._wanted_path()
        stamp = stamp_of(path)
        if self._reading is None or self._reading.stamp != stamp:
            with open_file(self._files, path, write=False) as descriptor:
                self._files.drop_cache(descriptor)

                def read(offset: int, count: int) -> bytes:
                    self._wanted_path()
                    return self._files.pread(descriptor, count, offset)

                self._reading = _Reading(file_hash(read, self._files.size(descriptor)), stamp)
        return self._reading.file_hash
