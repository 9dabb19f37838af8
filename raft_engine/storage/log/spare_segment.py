"""Prepares the file of the next segment before it is needed.

Overwriting existing blocks does not change the metadata of the file system, so syncing them takes
about half as long as syncing a growing file (6.2k against 3.8k syncs a second where it was
measured; fallocate helps little, as its blocks count as unwritten). There are two sources of such
files:
- A segment that was removed by a purge or a reset is kept and reused as it is, so nothing is written
  twice. It still contains older entries, so its header has a separate format version (see `format`).
- If there is no such segment, as in a log that only grows, a thread fills a new file with zeros in
  pieces. Filling the file in one step would delay the writer's syncs, and other syncs on the disk,
  by tens of milliseconds.
Source: etcd `server/storage/wal/file_pipeline.go`; PostgreSQL and RocksDB recycle their write-ahead
logs.
"""

from __future__ import annotations

import threading
from contextlib import ExitStack
from pathlib import Path
from typing import Final

from raft_engine.common.system.cleanup import on_error
from raft_engine.common.system.pacer import Pacer
from raft_engine.storage.files import Files, open_file, size_or_zero, unlink_if_present
from raft_engine.storage.gradual_delete import unname
from raft_engine.storage.log.seal import BATCH_SEAL_BYTES

NAME: Final = "spare"
_BUILDING_NAME: Final = "spare.tmp"
OLD_SUFFIX: Final = ".old"
OLD_MAX: Final = 4
"""The number of purged segments that are kept, 64 MiB: as many as a busy node fills between two
purges."""
PIECE_BYTES: Final = 1024 * 1024
"""The number of bytes of a new file that are zero-filled and synced at a time."""


def spare_paths(directory: Path, files: Files) -> list[Path]:
    """Return the spare files in a log's directory, including an unfinished one."""
    return [
        directory / name for name in files.names(directory) if name in {NAME, _BUILDING_NAME} or name.endswith(OLD_SUFFIX)
    ]


class SpareSegment:
    """Holds the files for the next segments: purged segments, or one zero-filled file that a
    separate thread prepares. Any thread may call `drop`. Everything else is for the log's writer.

    Attributes:
        lock: Keeps `drop` out. The writer holds it while it calls `keep`. It also holds it while it reads
            `is_reused` for a new header and then calls `take`, so that the header describes the file taken.
        is_dropped: `drop` has deleted the files since the last `take`. The disk is short of space, so the
            log prepares the next file later than usual.
        is_wanted: Whether a file may be prepared before it is needed.
    """

    def __init__(self, directory: Path, size: int, files: Files) -> None:
        self.lock = threading.Lock()
        self.is_dropped = False
        self.is_wanted = True
        self._is_closed = False
        self._is_cancelled = False
        """Set while `drop` waits for the thread, which then leaves its file unfinished."""
        self._files = files
        self._size = size
        self._path = directory / NAME
        self._building = directory / _BUILDING_NAME
        self._thread: threading.Thread | None = None
        self._hurry = threading.Event()
        """Set while the writer waits for the file. The thread then works without pauses, and syncs only at the end."""
        self._old = [directory / name for name in files.names(directory) if name.endswith(OLD_SUFFIX)]
        unlink_if_present(files, self._building)

    @property
    def is_reused(self) -> bool:
        """Whether the next file was a segment before."""
        return bool(self._old)

    def size_bytes(self) -> int:
        """Return the size of the files that `drop` would delete. Any thread may call this."""
        return len(self._old) * self._size + size_or_zero(self._building) + size_or_zero(self._path)

    def keep(self, segment: Path, size: int) -> bool:
        """Rename a segment that was durably removed from the log, to keep its file for reuse.
        Return whether the file was kept. The caller syncs the directory.

        A segment is not kept if it was enlarged for a large record, if `OLD_MAX` segments are
        already kept, or if its name is taken.
        """
        old = segment.with_suffix(OLD_SUFFIX)
        has_usual_size = self._size <= size <= self._size + BATCH_SEAL_BYTES  # the last seal may lie beyond the end
        if len(self._old) >= OLD_MAX or old in self._old or not has_usual_size:
            return False
        self._files.rename(segment, old)
        self._old.append(old)
        return True

    def prepare(self) -> None:
        """Begin to prepare a file, unless a file is ready or is being prepared."""
        if self.is_wanted and not self._old and self._thread is None and not self._files.exists(self._path):
            with self.lock:
                self._hurry.clear()
                self._thread = threading.Thread(target=self._make_quietly, name="raft-log-spare", daemon=True)
                self._thread.start()

    def take(self, target: Path, header: bytes) -> int:
        """Rename the prepared file to `target`, write `header` at its beginning, and return the
        open file. The file is durable when this method returns.
        """
        self.is_dropped = False
        source = self._old.pop(0) if self._old else self._finish_zero_filled_file()
        descriptor = self._files.open(source)
        with on_error(self._files.close, descriptor):
            self._files.pwrite(descriptor, header, 0)
            self._files.fdatasync(descriptor)
            self._files.rename(source, target)
            self._files.fsync_dir(target.parent)
        return descriptor

    def drop(self) -> int:
        """Delete the spare files to make room on a full disk, and return the bytes freed.

        Only the names are removed under the lock. The disk frees the blocks when the files are closed
        afterwards, so the writer does not wait for that.

        Unlike `gradual_delete`, this method does not shorten the files. After a power failure, a shortened
        file could have its name again, and be taken for a whole one.

        Raises:
            OSError: A system call failed.
        """
        size = 0
        with ExitStack() as unnamed, self.lock:  # the lock is released before the files are closed
            if self._is_closed:  # the directory may belong to another log by now
                return 0
            self._cancel_preparation()
            self.is_dropped = True
            for path in filter(self._files.exists, [*self._old, self._path, self._building]):
                descriptor = unname(self._files, path)
                unnamed.callback(self._files.close, descriptor)
                self._old = [other for other in self._old if other != path]
                size += self._files.size(descriptor)
        return size

    def close(self) -> None:
        with self.lock:
            self._is_closed = True
            self._hurry_and_join()

    def _cancel_preparation(self) -> None:
        """Stop the thread after its current piece, so that it uses no more space."""
        self._is_cancelled = True
        self._hurry_and_join()
        self._is_cancelled = False

    def _finish_zero_filled_file(self) -> Path:
        """Return the zero-filled file. Wait for the thread, and write the file here if the thread has not made it."""
        self._hurry_and_join()
        if not self._files.exists(self._path):
            self._make()
        return self._path

    def _hurry_and_join(self) -> None:
        self._hurry.set()
        if self._thread is not None:
            self._thread.join()
            self._thread = None

    def _make_quietly(self) -> None:
        try:
            # On a nearly full disk the state machine needs the space first, for example to delete keys.
            if self._files.free_bytes(self._path.parent) >= 2 * self._size:
                self._make()
        except OSError:
            return  # `take` tries again, and an error there stops the node

    def _make(self) -> None:
        with open_file(self._files, self._building, create=True) as descriptor:
            pacer = Pacer(self._hurry)
            for offset in range(0, self._size, PIECE_BYTES):
                end = min(offset + PIECE_BYTES, self._size)
                self._files.zero(descriptor, offset, end)
                # A writer that waits has no syncs to protect, and on a slow disk it would wait for each of these.
                if end == self._size or not self._hurry.is_set():
                    self._files.fsync(descriptor)
                pacer.pause()
                if self._is_cancelled:
                    return
        self._files.rename(self._building, self._path)
