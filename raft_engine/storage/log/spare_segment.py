"""Prepares the file of the next segment before it is needed.

Overwriting existing blocks does not change the metadata of the file system, so syncing them takes
about half as long as syncing a growing file (6.2k against 3.8k syncs a second where it was
measured; fallocate helps little, as its blocks count as unwritten). There are two sources of such
files:
- A segment that was purged or dropped by a reset is kept and reused as it is, so nothing is written
  twice. It still contains older entries, which is why such a segment has a version of its own (see
  `format`).
- If there is no such segment, as in a log that only grows, a thread fills a new file with zeros in
  pieces. Filling the file in one step would delay the writer's syncs, and other syncs on the disk,
  by tens of milliseconds.
Source: etcd `server/storage/wal/file_pipeline.go`; PostgreSQL and RocksDB recycle their write-ahead
logs.
"""

from __future__ import annotations

import threading
from pathlib import Path
from typing import Final

from raft_engine.common.pacer import Pacer
from raft_engine.storage.files import Files, open_file
from raft_engine.storage.log.seal import BATCH_SEAL_BYTES

NAME: Final = "spare"
_BUILDING_NAME: Final = "spare.tmp"
OLD_SUFFIX: Final = ".old"
OLD_MAX: Final = 4
"""The number of purged segments that are kept, 64 MiB: as many as a busy node fills between two
purges."""
PIECE_BYTES: Final = 1024 * 1024
"""The number of bytes of a new file that are zero-filled and synced at a time."""


class SpareSegment:
    """Holds the files for the next segments: purged segments, or one zero-filled file that a
    separate thread prepares. Only the log's writer uses this class.
    """

    def __init__(self, directory: Path, size: int, files: Files) -> None:
        self._files = files
        self._size = size
        self._path = directory / NAME
        self._building = directory / _BUILDING_NAME
        self._thread: threading.Thread | None = None
        self._hurry = threading.Event()
        """Set while the writer waits for the file. The thread then works without pauses."""
        self._old = [directory / name for name in files.names(directory) if name.endswith(OLD_SUFFIX)]
        if files.exists(self._building):
            files.unlink(self._building)

    @property
    def is_reused(self) -> bool:
        """Whether the next file was a segment before."""
        return bool(self._old)

    def keep(self, segment: Path, size: int) -> bool:
        """Rename a segment that was durably removed from the log, to keep its file for reuse.
        Return whether the file was kept. The caller syncs the directory.

        A segment is not kept if it was enlarged for a large record, if `OLD_MAX` segments are
        already kept, or if its name is taken.
        """
        old = segment.with_suffix(OLD_SUFFIX)
        if len(self._old) >= OLD_MAX or old in self._old or not self._size <= size <= self._size + BATCH_SEAL_BYTES:
            return False
        self._files.rename(segment, old)
        self._old.append(old)
        return True

    def prepare(self) -> None:
        """Begin to prepare a file, unless a file is ready or is being prepared."""
        if not self._old and self._thread is None and not self._files.exists(self._path):
            self._hurry.clear()
            self._thread = threading.Thread(target=self._make_quietly, name="raft-log-spare", daemon=True)
            self._thread.start()

    def take(self, target: Path, header: bytes) -> int:
        """Rename the prepared file to `target`, write `header` at its beginning, and return the
        open file. The file is durable when this method returns.
        """
        source = self._old.pop(0) if self._old else self._zeros()
        descriptor = self._files.open(source)
        try:
            self._files.pwrite(descriptor, header, 0)
            self._files.fdatasync(descriptor)
            self._files.rename(source, target)
            self._files.fsync_dir(target.parent)
        except BaseException:
            self._files.close(descriptor)
            raise
        return descriptor

    def close(self) -> None:
        self._wait()

    def _zeros(self) -> Path:
        self._wait()
        if not self._files.exists(self._path):
            self._make()
        return self._path

    def _wait(self) -> None:
        self._hurry.set()
        if self._thread is not None:
            self._thread.join()
            self._thread = None

    def _make_quietly(self) -> None:
        try:
            self._make()
        except OSError:
            return  # `take` tries again, and an error there stops the node

    def _make(self) -> None:
        with open_file(self._files, self._building, create=True) as descriptor:
            pacer = Pacer(self._hurry)
            for since in range(0, self._size, PIECE_BYTES):
                self._files.zero(descriptor, since, min(since + PIECE_BYTES, self._size))
                self._files.fsync(descriptor)
                pacer.pause()
        self._files.rename(self._building, self._path)
