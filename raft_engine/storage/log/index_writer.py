"""Writes the index of a full segment in a separate thread.

The checksum over 16 MiB would take the log's writer longer than the rest of a batch, and no caller
waits for an index. If the index is missing, a start reads the segment instead.
"""

from __future__ import annotations

import logging
import threading
from array import array

import msgspec

from raft_engine.storage.files import Files
from raft_engine.storage.log.index import SegmentIndex, content_crc, write_index
from raft_engine.storage.log.reader import SegmentReader
from raft_engine.storage.log.state import Segment

_logger = logging.getLogger("raft_engine.storage")


class IndexWriter:
    """Writes one index after the other, each in a separate thread. Used only by the log's
    writer.

    Args:
        in_background: Whether to write in the background. With False, everything runs in the caller's
            thread.
    """

    def __init__(self, files: Files, reader: SegmentReader, *, in_background: bool) -> None:
        self._files = files
        self._reader = reader
        self._in_background = in_background
        self._thread: threading.Thread | None = None

    def begin(self, segment: Segment, index: SegmentIndex, descriptor: int, offsets: array[int]) -> None:
        """Begin to write the index of a segment. `descriptor` is the segment's open file, which is
        closed afterwards.
        """
        self.wait()
        if not self._in_background:
            self._write(segment, index, descriptor, offsets)
            return
        self._thread = threading.Thread(
            target=self._write, args=(segment, index, descriptor, offsets), name="raft-log-seal", daemon=True
        )
        self._thread.start()

    def wait(self) -> None:
        """Return when no index is being written. Call this before segments are removed or reopened
        for writing.
        """
        if self._thread is not None:
            self._thread.join()
            self._thread = None

    def _write(self, segment: Segment, index: SegmentIndex, descriptor: int, offsets: array[int]) -> None:
        try:
            whole = msgspec.structs.replace(index, content_crc=content_crc(self._files, descriptor, segment.end))
        except OSError as error:
            _logger.warning(
                "no index was written for %s, so the next start reads the segment instead: %s", segment.path, error
            )
        else:
            with self._reader.lock:
                segment.index = whole
            write_index(self._files, segment.path, whole, offsets)
        finally:
            self._files.close(descriptor)
