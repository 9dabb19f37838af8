"""Verifies that a full segment has not changed since it was filled, and that its index matches the
records.

A start decodes no old records. It compares the newest 256 MiB of segments with the checksums in their
indexes. The other segments are verified in the background, with at most a tenth of a core, and when a
reader finds damage.
"""

from __future__ import annotations

import logging
import threading
from collections.abc import Callable
from pathlib import Path
from zlib import crc32

from raft_engine.common.system.pacer import Pacer
from raft_engine.errors import Damaged, RaftError
from raft_engine.storage.files import Files, open_file, unlink_if_present
from raft_engine.storage.log.checks import LogMarks, load_segment
from raft_engine.storage.log.index import UNKNOWN_CRC, SegmentIndex, content_crc, index_path, make_index

_logger = logging.getLogger("raft_engine.storage")


class Verification:
    """Verifies once, in a thread, what the start has not read.

    Args:
        verify: The function that does the work. It calls its argument before each segment, and
            continues if that call returns true.
    """

    def __init__(self, verify: Callable[[Callable[[], bool]], None]) -> None:
        self._verify = verify
        self._thread: threading.Thread | None = None
        self._stopping = threading.Event()
        self._on_failure: Callable[[RaftError], None] = _ignore
        self._pacer = Pacer(self._stopping)

    def begin(self, on_failure: Callable[[RaftError], None]) -> None:
        """Begin the verification, unless it has already begun. `on_failure` is called in the thread
        if something is damaged.
        """
        self._on_failure = on_failure
        if self._thread is None:
            self._pacer.begin_step()
            self._thread = threading.Thread(target=self._run, name="raft-log-verify", daemon=True)
            self._thread.start()

    def stop(self) -> None:
        self._stopping.set()
        if self._thread is not None:
            self._thread.join()

    def _run(self) -> None:
        try:
            self._verify(self._may_go_on_after_pause)
        except RaftError as error:
            _logger.critical("the verification of the log failed: %s", error)
            self._on_failure(error)

    def _may_go_on_after_pause(self) -> bool:
        self._pacer.pause()
        return not self._stopping.is_set()


def _ignore(_error: RaftError) -> None:
    """Ignore the error, as there is no callback yet."""


def verify_segment(files: Files, segment: Path, index: SegmentIndex) -> None:
    """Read a whole segment and check that no byte has changed since its index was written.

    Raises:
        Damaged: A record or the index is altered.
        OSError: The disk fails.
    """
    if not is_unchanged(files, segment, index):
        check_index(files, segment, index)


def is_unchanged(files: Files, segment: Path, index: SegmentIndex) -> bool:
    """Read a whole segment and return whether no byte has changed since its index was written.

    Raises:
        OSError: A system call failed.
    """
    with open_file(files, segment, write=False) as descriptor:
        return content_crc(files, descriptor, index.end) == index.content_crc


def check_index(files: Files, segment: Path, index: SegmentIndex) -> None:
    """Check each record of a segment, and check that the index matches the records.

    Raises:
        Damaged: A record or the index is altered. A wrong index is removed.
        OSError: A system call failed.
    """
    data = files.read_whole(segment)
    header, scan = load_segment(data, segment, index.header.previous, LogMarks(), is_newest=False)
    # If the index has no checksum of the content yet, that field is left out of the comparison.
    crc = UNKNOWN_CRC if index.content_crc == UNKNOWN_CRC else crc32(memoryview(data)[: scan.end])
    if make_index(header, scan, index.next_salt, crc) != index:
        unlink_if_present(files, index_path(segment))
        raise Damaged(
            "the records are undamaged, but their index does not match them",
            path=str(index_path(segment)),
            hint="the index was removed: start the node again, which rebuilds it from the records",
        )
