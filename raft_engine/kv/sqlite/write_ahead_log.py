"""Verifies the frames that stay in the database's write-ahead log.

A frame is one changed page with a header. The checksum VFS covers only the database file.
SQLite checks the frames of the write-ahead log at a start, but not when it reads them or moves them into
the database file, where an altered page would get a valid checksum. So every commit is moved at once. If a
view prevents that, the frames are held back, and two kinds of CRC are kept in memory:

- Each page has a CRC. With it, a read of a key (`verifying_vfs`) and a commit (`file_hooks`) verify the
  frames that they use.
- A running CRC covers all held-back frames. With it, a checkpoint verifies the frames that it may move, a sync
  verifies those that it has made durable, and a scan verifies at its end those that it may have read.

So a commit reads no more frames beside a long log than beside a short one. SQLite's own checkpoint on closing is
switched off.

Source: sqlite.org/fileformat2.html, section 4; docs/internals/design.md.
"""

from __future__ import annotations

import os
import threading
import time
from array import array
from collections import deque
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Final, NamedTuple
from zlib import crc32

import apsw

from raft_engine.kv.sqlite.connections import damaged_database
from raft_engine.kv.sqlite.file_hooks import can_hook, hooked_reads
from raft_engine.storage.files import Files

HEADER_BYTES: Final = 32
_FRAME_HEADER_BYTES: Final = 24
_FRAMES_PER_READ: Final = 256
_ALTERED: Final = "a frame of the write-ahead log is altered"
_CLOSED: Final = -1
"""The value of `WriteAheadLog.descriptor` after `close`."""


class HeldBack(NamedTuple):
    """The size and the CRC-32 of the part of the log that is held back."""

    size: int = 0
    crc: int = 0


_NOTHING: Final = HeldBack()


class WriteAheadLog:
    """The write-ahead log of an open database. Only the writing thread changes it.

    Attributes:
        held_back: The part of the log that is not completely in the database file. This part is empty if
            the database file has every frame.
        held_back_since: When that part began, on the monotonic clock.

    Raises:
        OSError: The log file cannot be opened or read. The methods raise this error too.
    """

    def __init__(self, database: Path, page_bytes: int, files: Files) -> None:
        self.path = database.with_name(f"{database.name}-wal")
        self.held_back = _NOTHING
        self.held_back_since = 0.0
        self._files = files
        self._frame_bytes = _FRAME_HEADER_BYTES + page_bytes
        self._page_crcs = array("L")
        """The CRC of the page in each held-back frame, by the frame's number."""
        self._unmoved: deque[HeldBack] = deque()
        """The value of `held_back` after each commit that no checkpoint has moved, oldest first."""
        self._moved = _NOTHING
        """The beginning of `held_back` that is in the database file."""
        self._synced = _NOTHING
        """The beginning of `held_back` that `verify_synced` has verified."""
        self._lock = threading.Lock()
        self.descriptor = files.open(self.path, create=True)  # SQLite has no locks on the log file

    def hold(self, frames: int, moved: int = 0) -> None:
        """Record the CRCs of the first `frames` frames, as far as they are not known yet.

        The held-back part always begins with the log's header. So its size is also the offset of the first new frame,
        and its CRC is continued over the new frames.

        Args:
            moved: How many of the frames are in the database file.
        """
        size, crc = self.held_back
        if not size:
            self.held_back_since = time.monotonic()
            size = HEADER_BYTES
            crc = crc32(self._read(HEADER_BYTES, 0))
        for first in range(len(self._page_crcs), frames, _FRAMES_PER_READ):
            frame_count = min(_FRAMES_PER_READ, frames - first)
            data = memoryview(self._read(frame_count * self._frame_bytes, offset=size))
            self._page_crcs.extend(self._crcs_of_pages(data))
            size += len(data)
            crc = crc32(data, crc)
        if size > self.held_back.size:
            self.held_back = HeldBack(size, crc)
            self._unmoved.append(self.held_back)
        while self._unmoved and self._unmoved[0].size <= HEADER_BYTES + moved * self._frame_bytes:
            self._moved = self._unmoved.popleft()

    def _crcs_of_pages(self, frames: memoryview) -> list[int]:
        """Return the CRC of the page in each of these consecutive frames."""
        frame_bytes = self._frame_bytes
        starts = range(0, len(frames), frame_bytes)
        return [crc32(frames[start + _FRAME_HEADER_BYTES : start + frame_bytes]) for start in starts]

    def release(self) -> None:
        """Record that every frame is in the database file."""
        self.held_back = self._moved = self._synced = _NOTHING
        self._unmoved.clear()
        self._page_crcs = array("L")
        # After a truncation, ext4 (auto_da_alloc) writes out the whole log file when any descriptor of it
        # is next closed. So close one now, while that costs nothing. Otherwise the end of a long view
        # would do it, with the GIL held, and the node would miss enough heartbeats for an election.
        with suppress(OSError):
            os.close(os.open(self.path, os.O_RDONLY))

    @contextmanager
    def verifying_statements(self, writer: apsw.Connection) -> Iterator[None]:
        """Verify the held-back frames that the statements in a `with` block read.

        Raises:
            Damaged: A frame is altered, so the transaction must not be committed.
        """
        if self.held_back.size and can_hook():
            with hooked_reads(writer, self._require_intact):
                yield
        else:
            yield
            self.verify(self.held_back)

    @contextmanager
    def verifying_checkpoint(self, writer: apsw.Connection) -> Iterator[None]:
        """Verify the held-back frames before the checkpoint in a `with` block moves the first of them.

        Only SQLite knows whether a reader, perhaps in another process, still prevents the checkpoint. Such a
        checkpoint reads no frame, so the verification waits for the first read.

        Raises:
            Damaged: A frame is altered, and the checkpoint has moved nothing.
        """

        def verify_unmoved(first_page: bytes, offset: int) -> None:
            self._require_intact(first_page, offset)
            self.verify(self.held_back, after=self._moved)

        if self.held_back.size and can_hook():
            with hooked_reads(writer, verify_unmoved, once=True):
                yield
        else:
            self.verify(self.held_back, after=self._moved)
            yield

    def verify_synced(self) -> None:
        """Verify the frames that were held back since the last call. A start would drop the commit of an altered one.

        Raises:
            Damaged: One of these frames is altered.
        """
        self.verify(self.held_back, after=self._synced)
        self._synced = self.held_back

    def verify(self, held_back: HeldBack, after: HeldBack = _NOTHING) -> None:
        """Check the CRC of `held_back`, without its beginning `after`. The caller must ensure that no checkpoint
        has reset the log since they were recorded.

        Raises:
            Damaged: That part of the log is altered.
        """
        crc = after.crc
        bytes_per_read = _FRAMES_PER_READ * self._frame_bytes
        for offset in range(after.size, held_back.size, bytes_per_read):
            crc = crc32(self._read(min(bytes_per_read, held_back.size - offset), offset), crc)
        is_closed = self.descriptor == _CLOSED  # `_read` then returns nothing, so a wrong CRC is no sign of damage
        if crc != held_back.crc and not is_closed:
            raise damaged_database(_ALTERED, self.path)

    def _require_intact(self, page: bytes, offset: int) -> None:
        if not self.is_intact(page, offset):
            raise damaged_database(_ALTERED, self.path)

    def is_intact(self, page: bytes, offset: int) -> bool:
        """Return whether bytes that SQLite has read are unaltered. Only the bytes of a held-back page
        are checked.
        """
        crcs = self._page_crcs
        frame, offset_in_frame = divmod(offset - HEADER_BYTES, self._frame_bytes)
        is_page = offset_in_frame == _FRAME_HEADER_BYTES and offset_in_frame + len(page) == self._frame_bytes
        if not (is_page and 0 <= frame < len(crcs)):
            return True
        return crc32(page) == crcs[frame]

    def has_commit_after(self, frames: int) -> bool:
        """Return whether the log has a commit after the first `frames` frames, which are the frames
        that SQLite's recovery has accepted.
        """
        first = HEADER_BYTES + frames * self._frame_bytes
        return any(self._ends_commit(frame_offset) for frame_offset in range(first, self.size(), self._frame_bytes))

    def _ends_commit(self, frame_offset: int) -> bool:
        # The second field of a frame's header, the size of the database, is zero unless the frame ends a commit.
        database_pages = int.from_bytes(self._read(count=4, offset=frame_offset + 4))
        return database_pages != 0

    def size(self) -> int:
        with self._lock:
            return os.fstat(self.descriptor).st_size if self.descriptor != _CLOSED else 0

    def close(self) -> None:
        """Close the log file, after the connections that read it. May be called repeatedly."""
        with self._lock:
            descriptor = self.descriptor
            self.descriptor = _CLOSED
        if descriptor != _CLOSED:
            self._files.close(descriptor)

    def _read(self, count: int, offset: int) -> bytes:
        with self._lock:
            return self._files.pread(self.descriptor, count, offset) if self.descriptor != _CLOSED else b""
