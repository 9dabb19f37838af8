"""Removes purged segments one by one in a separate thread.

Removing a file waits for the journal of the file system, and the disk then frees its blocks. For
all segments of a purge this takes hundreds of milliseconds for each GiB, in which the log's writer
would acknowledge nothing. The log's marks are durable before the removal begins, so the next start
completes what a crash interrupts. `gradual_delete` does the same with a single large file.
"""

from __future__ import annotations

import logging
import threading
from collections import deque
from collections.abc import Iterable
from pathlib import Path

from raft_engine.common.system.pacer import Pacer
from raft_engine.storage.files import Files, unlink_if_present
from raft_engine.storage.log.index import index_path

_logger = logging.getLogger("raft_engine.storage")


def remove_segment(files: Files, path: Path) -> None:
    """Remove a segment and its index.

    Raises:
        OSError: A system call failed.
    """
    files.unlink(path)
    unlink_if_present(files, index_path(path))


class SegmentRemoval:
    """Removes segments for the log's writer. No later segment may have the
    name of a segment that is removed here.

    Args:
        in_background: Whether to remove in the background. With False, everything runs in the caller's
            thread.
    """

    def __init__(self, files: Files, *, in_background: bool) -> None:
        self._files = files
        self._in_background = in_background
        self._waiting: deque[Path] = deque()
        self._gate = threading.Lock()
        self._thread: threading.Thread | None = None
        self._hurry = threading.Event()
        """Set while the writer waits for the removal to end. The thread then works without pauses."""

    def begin(self, paths: Iterable[Path]) -> None:
        """Remove these segments in this order.

        Raises:
            OSError: A removal failed. This is raised only if the work runs in the caller's thread.
        """
        if not self._in_background:
            for path in paths:
                self._remove(path)
            return
        with self._gate:
            self._waiting.extend(paths)
            if self._thread is None and self._waiting:
                self._thread = threading.Thread(target=self._run, name="raft-log-purge", daemon=True)
                self._thread.start()

    def finish(self) -> None:
        """Return when everything is removed."""
        self._hurry.set()
        self.wait(None)
        self._hurry.clear()

    def wait(self, timeout_s: float | None) -> None:
        """Wait until everything is removed at the usual pace. Any thread may call this."""
        with self._gate:
            thread = self._thread
        if thread is not None:
            thread.join(timeout_s)

    def _run(self) -> None:
        pacer = Pacer(self._hurry)
        while True:
            with self._gate:
                if not self._waiting:
                    self._thread = None
                    return
                path = self._waiting.popleft()
            try:
                self._remove(path)
            except OSError as error:
                _logger.warning("%s was purged, but cannot be removed; the next start tries again: %s", path, error)
            pacer.pause()

    def _remove(self, path: Path) -> None:
        """Remove one segment durably. The disk then frees this segment's blocks now, instead of
        freeing the blocks of all segments during a later sync of the log.
        """
        remove_segment(self._files, path)
        self._files.fsync_dir(path.parent)
