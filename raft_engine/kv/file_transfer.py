"""Sends the database file from a leader, and checks the received file on a follower.

After a complete checkpoint the file holds the whole state, and a read transaction that begins then
keeps the file unchanged: later commits stay in the write-ahead log. If an older view prevents that
checkpoint, or the write-ahead log grows too large meanwhile, a copy of the file is sent. Without
the space for that copy, the transfer goes on until the store revokes its view. The receiver
verifies every page.
Source: sqlite.org/wal.html (2.2, concurrency), security.html (untrusted database files).
"""

from __future__ import annotations

import logging
import os
import threading
from collections.abc import Callable
from concurrent.futures import Future
from contextlib import closing, suppress
from pathlib import Path
from typing import Final
from urllib.parse import quote

import apsw

from raft_engine.common.durable import WRITE_BEHIND_BYTES
from raft_engine.common.pacer import paced
from raft_engine.errors import Damaged, RaftError, SnapshotDeferred, StorageError
from raft_engine.kv.database import Database, Pinned, require_cluster, tables_of
from raft_engine.kv.disk_view import DiskView
from raft_engine.kv.stream import digest_steps
from raft_engine.storage.bulk_space import require_space
from raft_engine.storage.files import Files, disk_errors
from raft_engine.storage.gradual_delete import free
from raft_engine.types.log_id import LogId

COPY_SUFFIX: Final = ".tmp"
_SCHEMA: Final = (
    "SELECT CAST(type || name || tbl_name || coalesce(sql, '') AS BLOB) FROM sqlite_master "
    "WHERE name NOT GLOB 'sqlite_stat[14]' ORDER BY name"
)
"""The statistics of `ANALYZE` are left out of the schema, because they change no result."""

logger = logging.getLogger("raft_engine.kv")


class HeldDatabase:
    """A `HeldState` with the database file as it was when `view` was taken. Several threads may use
    the object.

    Args:
        is_in_file: Whether the checkpoint before `view` was complete, once that is known.
        on_read: Called once, when the transfer no longer needs the view.
        check: Begins a check of the whole database.
    """

    def __init__(
        self,
        database: Database,
        view: DiskView,
        is_in_file: Future[bool],
        files: Files,
        on_read: Callable[[], None],
        check: Callable[[], object],
    ) -> None:
        self._database = database
        self._view = view
        self._is_in_file = is_in_file
        self._files = files
        self._on_read: Callable[[], None] | None = on_read
        self._check = check
        self._lock = threading.Lock()
        self._size = 0
        self._copy: int | None = None
        self._copying: threading.Thread | None = None

    def size(self) -> int:
        try:
            pinned = self._view.pinned
            if self._is_in_file.result():
                self._size = self._database.file_size()
            else:
                with self._view.damage.recording():
                    self._use_copy(lambda path, _descriptor: pinned.copy_to(path))
        except BaseException:
            self.close()
            raise
        return self._size

    def read(self, offset: int, count: int) -> bytes:
        with self._lock:
            try:
                if self._copy is not None:
                    return self._files.pread(self._copy, count, offset)
                data = self._database.read_file(offset, count)
                if not self._view.is_open:  # check after the read, because another thread may revoke the view
                    raise StorageError("the transfer of the database was cancelled", path=str(self._database.path))
            except OSError as error:
                raise StorageError(
                    f"the database cannot be read: {error.strerror}", path=str(self._database.path)
                ) from error
            if offset + count >= self._size:
                self._report_read()
            return data

    def close_rejected(self) -> None:
        """Close the file, which the receiver has found damaged, and let the store look for that damage."""
        self.close()
        with suppress(RaftError):  # the store is closed or has failed
            self._check()

    def let_go(self) -> None:
        """Begin to copy the file, and release the view afterwards. Called by the writing thread."""
        with self._lock:
            if self._copying is None and self._size and self._view.is_open:
                self._copying = threading.Thread(target=self._copy_aside, name="kv-copy", daemon=True)
                self._copying.start()

    def close(self) -> None:
        with self._lock:
            self._view.close()
            copy, self._copy, self._on_read = self._copy, None, None
        if copy is not None:
            with suppress(OSError):  # the file has no name, so nothing is left behind
                free(self._files, copy)

    def _copy_aside(self) -> None:
        try:
            self._use_copy(self._copy_bytes)
        except SnapshotDeferred as error:
            logger.warning(
                "no temporary copy could be made for a slow snapshot transfer, so it keeps reading the live database: %s",
                error,
            )
        except RaftError as error:
            if self._view.is_open:
                logger.warning("a slow snapshot transfer of the database was aborted: %s", error)
            self.close()

    def _copy_bytes(self, _path: Path, descriptor: int) -> None:
        for offset in paced(range(0, self._size, WRITE_BEHIND_BYTES)):
            if not self._view.is_open:
                return
            require_space(self._files, self._database.path.parent, self._size - offset, offset)
            self._files.pwrite(descriptor, self._database.read_file(offset, WRITE_BEHIND_BYTES), offset)
            self._files.write_behind(descriptor)

    def _use_copy(self, fill: Callable[[Path, int], None]) -> None:
        """Continue with an unnamed file that `fill` has written, unless this object was closed
        meanwhile.
        """
        files = self._files
        path = self._database.path.with_name(f"sending-{files.random_bits(32):08x}{COPY_SUFFIX}")
        with disk_errors("copying the state machine", path):
            # Space is needed for the copy, and for what a checkpoint may add to the file.
            require_space(files, path.parent, self._database.file_size() + self._database.wal.held.size)
            descriptor = files.open(path, create=True)
            try:
                fill(path, descriptor)
                with self._lock:
                    if self._view.is_open:
                        self._copy, self._size = descriptor, files.size(descriptor)
                        descriptor = -1
                        self._view.close()
                        self._report_read()
            finally:
                if descriptor >= 0:
                    files.close(descriptor)
                files.unlink(path)

    def _report_read(self) -> None:
        on_read, self._on_read = self._on_read, None
        if on_read is not None:
            on_read()


def check_database(path: Path, last_log_id: LogId, progress: Callable[[float], None], cluster_id: str = "") -> str:
    """Verify every page and row of a file that nothing else has open, and return its digest.

    Args:
        cluster_id: The cluster that the file must belong to, if that is known.

    Raises:
        Damaged: The stored data is corrupt.
        NewerFormat: A later version wrote the data.
        StorageFailed: The disk failed.
    """
    with closing(Pinned(path, f"file:{quote(os.fsencode(path))}?mode=ro&immutable=1")) as pinned:
        if _schema(pinned.connection) != _expected_schema(pinned.meta.format):
            raise Damaged("the database has other tables than those of a key-value store", path=str(path))
        if pinned.last_applied != last_log_id:
            raise Damaged(
                f"the database holds the state after entry {pinned.last_applied}, but entry {last_log_id} was expected",
                path=str(path),
            )
        require_cluster(pinned.meta, cluster_id, path)
        pinned.check_structure()
        steps = digest_steps(pinned)
        try:
            while True:
                next(steps)
                progress(pinned.read_count / max(1, pinned.key_count))
        except StopIteration as end:
            return str(end.value)


def _schema(connection: apsw.Connection) -> list[str]:
    return ["".join(str(row).replace("\\n", "").split()) for row in connection.execute(_SCHEMA)]


def _expected_schema(version: int) -> list[str]:
    with closing(apsw.Connection(":memory:")) as connection:
        for table in tables_of(version):
            connection.execute(table)
        return _schema(connection)
