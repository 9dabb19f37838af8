"""A backup of the key-value store that is encoded while it is downloaded, in one pass over a view.

A thread encodes a view of the store a little ahead of the reader. The bytes just behind the reader are kept, so that an
interrupted download can resume:

    dropped | about BEHIND_BYTES | about AHEAD_BYTES | not encoded yet
                                 ^ _reader_at        ^ _encoded_bytes

Normally nothing is written to disk. But an open view makes the database's write-ahead log grow. If
a slow reader lets that log grow too far, the rest of the backup goes into a temporary file, the *spool*,
and the view is released. The earlier bytes stay in memory. If there is no space for that file, the store
revokes the view before the disk is full, and the backup fails.
"""

from __future__ import annotations

import os
import secrets
import tempfile
import threading
from collections import deque
from collections.abc import Iterator
from itertools import chain
from pathlib import Path
from typing import Final, NamedTuple

from raft_engine.common.system.durable import WRITE_BEHIND_BYTES, write_behind
from raft_engine.common.system.pacer import awaited
from raft_engine.errors import Fatal, RaftError, SnapshotDeferred, StorageError
from raft_engine.kv.store import KeyValueStore
from raft_engine.kv.stream import encode_state
from raft_engine.kv.views import View
from raft_engine.storage.backup_format import BackupChecksum, BackupDescription, encode_header
from raft_engine.storage.bulk_space import require_space
from raft_engine.storage.files import Files
from raft_engine.storage.snapshot_format import encode_snapshot, new_snapshot_id
from raft_engine.types.snapshot import SnapshotMeta

PART_BYTES: Final = 4 * 1024 * 1024
"""The most bytes that one read returns."""
AHEAD_BYTES: Final = 3 * PART_BYTES
BEHIND_BYTES: Final = 4 * PART_BYTES
"""How many bytes are kept in memory ahead of and behind the start of the latest read."""
_ASK_STORE_EVERY_S: Final = 0.25
_ROW_BYTES: Final = 10
"""The usual size of the headers of a key."""
_IDEMPOTENCY_KEY_BYTES: Final = 64
"""The usual size of an idempotency key that the store remembers, with its result."""
_NAME: Final = "the backup"


class PartGoneError(StorageError):
    """The requested part of a stream is no longer kept."""


class _Piece(NamedTuple):
    """Encoded bytes, and their position in the backup."""

    offset: int
    data: bytes

    @property
    def end(self) -> int:
        return self.offset + len(self.data)


class _Spool:
    """A temporary file with the bytes of the backup from `begins_at` on. All offsets are positions in the backup."""

    def __init__(self, directory: Path, begins_at: int) -> None:
        self._file = tempfile.TemporaryFile(dir=directory)  # noqa: SIM115 (closed by `close`)
        self._directory = directory
        self._begins_at = begins_at

    def append(self, piece: _Piece) -> None:
        """Append a piece. After every `WRITE_BEHIND_BYTES`, start writing to the disk, and check the free space."""
        self._file.write(piece.data)
        self._file.flush()
        bytes_until_next_check = WRITE_BEHIND_BYTES - piece.offset % WRITE_BEHIND_BYTES
        if len(piece.data) >= bytes_until_next_check:
            write_behind(self._file.fileno())
            require_space(Files(), self._directory, size_bytes=0, written_bytes=piece.offset - self._begins_at)

    def read(self, offset: int, end: int) -> bytes:
        """Return the part of a range that is in this file."""
        if end <= self._begins_at:
            return b""
        begin = max(offset, self._begins_at)
        try:
            return os.pread(self._file.fileno(), end - begin, begin - self._begins_at)
        except OSError as error:
            raise StorageError(f"it cannot be read: {error.strerror}", path=_NAME) from error

    def close(self) -> None:
        self._file.close()


class BackupStream:
    """The bytes of a backup file, to be read in order. The class is thread-safe, and every method
    may block.

    Attributes:
        size_bytes: The size of the file. It is an estimate until `sha256` is known.
        sha256: The file's checksum in hexadecimal. It is empty until the last byte is encoded.
    """

    def __init__(self, description: BackupDescription, store: KeyValueStore, view: View) -> None:
        """Begin to encode `view`, which belongs to `store`.

        Raises:
            StorageError, Fatal: The store cannot be read.
        """
        self.description = description
        self.is_closed = False
        self.sha256 = ""
        self.size_bytes = store.data_bytes + view.key_count * _ROW_BYTES + view.remembered_count * _IDEMPOTENCY_KEY_BYTES
        self._store = store
        self._changed = threading.Condition()
        self._pieces: deque[_Piece] = deque()
        """The bytes in memory, oldest first and without gaps."""
        self._encoded_bytes = 0
        """How many bytes have been encoded."""
        self._reader_at = 0
        """The highest offset at which a read has begun."""
        self._spool: _Spool | None = None
        self._failure: RaftError | None = None
        self._thread = threading.Thread(target=self._run, args=(view,), name="kv-backup", daemon=True)
        self._thread.start()

    def read(self, offset: int, count: int) -> bytes:
        """Return `count` bytes from `offset`, but at most `PART_BYTES`. Fewer are returned only at
        the end.

        Raises:
            PartGoneError: `offset` is far behind an earlier read, or beyond what has been encoded.
            StorageError, Fatal: The store cannot be read, or the backup is closed.
        """
        with self._changed:
            was_dropped = bool(self._pieces) and offset < self._pieces[0].offset
            if was_dropped or offset > self._encoded_bytes:
                raise PartGoneError(f"byte {offset} is no longer kept, because a backup must be read in order", path=_NAME)

            end = offset + min(count, PART_BYTES)
            self._reader_at = max(self._reader_at, offset)
            self._changed.notify_all()
            self._changed.wait_for(lambda: self._encoded_bytes >= end or self._has_ended())
            if self._failure is not None:
                raise self._failure
            if self.is_closed:
                raise StorageError("it was closed", path=_NAME)

            from_spool = b"" if self._spool is None else self._spool.read(offset, end)
            data = b"".join([*self._from_memory(offset, end), from_spool])
            expected_bytes = min(end, self._encoded_bytes) - offset
            if len(data) != expected_bytes:  # pieces were dropped while this call was waiting
                raise PartGoneError("another reader has already read past this part of the backup", path=_NAME)
            return data

    def _has_ended(self) -> bool:
        """Return whether it is useless to wait for more bytes."""
        is_complete = bool(self.sha256)
        return is_complete or self._failure is not None or self.is_closed

    def _from_memory(self, offset: int, end: int) -> Iterator[memoryview]:
        """Yield the parts of a range that are in memory."""
        for piece in self._pieces:
            if piece.offset < end and piece.end > offset:
                yield memoryview(piece.data)[max(0, offset - piece.offset) : end - piece.offset]

    def close(self) -> None:
        """Release the view, the memory and the file. May be called repeatedly."""
        with self._changed:
            self.is_closed = True
            self._changed.notify_all()
        self._thread.join()
        with self._changed:
            self._pieces.clear()
            if self._spool is not None:
                self._spool.close()

    # --- the thread -------------------------------------------------------------------------------

    @awaited()
    def _run(self, view: View) -> None:
        try:
            checksum = BackupChecksum()
            for data in self._encode(view):
                checksum.update(data)
                if self._spool is None:
                    self._wait_for_reader_or_open_spool()
                if self.is_closed:
                    return
                self._add(data)
            trailer = checksum.end()
            with self._changed:  # together, so that the reader of the last byte learns that the file has ended
                self._add(trailer)
                self.size_bytes = checksum.size_bytes
                self.sha256 = checksum.sha256
        except Exception as error:  # noqa: BLE001 (raised by the next read)
            with self._changed:
                self._failure = error if isinstance(error, (StorageError, Fatal)) else StorageError(str(error), path=_NAME)
                self._changed.notify_all()
        finally:
            view.close()

    def _encode(self, view: View) -> Iterator[bytes]:
        last = self.description.last_log_id
        meta = SnapshotMeta(last, self.description.membership, new_snapshot_id(last, secrets.randbits(32)))
        return chain([encode_header(self.description)], encode_snapshot(meta, encode_state(view)))

    def _wait_for_reader_or_open_spool(self) -> None:
        """Block while the encoding is far ahead of the reader. If the store wants its view back, open the spool instead."""
        with self._changed:
            while self._encoded_bytes >= self._reader_at + AHEAD_BYTES and not self.is_closed:
                directory = self._store.spool_directory()  # None unless the store wants its view back
                if directory is not None and self._has_space_for_rest(directory):
                    self._spool = _Spool(directory, begins_at=self._encoded_bytes)
                    return
                self._changed.wait(_ASK_STORE_EVERY_S)

    def _has_space_for_rest(self, directory: Path) -> bool:
        try:
            require_space(Files(), directory, self.size_bytes - self._encoded_bytes)
        except SnapshotDeferred:
            return False
        return True

    def _add(self, data: bytes) -> None:
        """Append encoded bytes to the spool or to memory, and wake the reader."""
        piece = _Piece(self._encoded_bytes, data)
        if self._spool is not None:
            self._spool.append(piece)  # before taking the lock, so that a read does not wait for this write
        with self._changed:
            if self._spool is None:
                self._keep_in_memory(piece)
            self._encoded_bytes = piece.end
            self.size_bytes = max(self.size_bytes, piece.end + 1)  # the estimate must show that more follows
            self._changed.notify_all()

    def _keep_in_memory(self, piece: _Piece) -> None:
        """Append a piece, and drop the older ones that end far behind the reader."""
        self._pieces.append(piece)
        keep_from = self._reader_at - BEHIND_BYTES
        while len(self._pieces) > 1 and self._pieces[0].end <= keep_from:
            self._pieces.popleft()
