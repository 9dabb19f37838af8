"""Sends the database file from a leader, and checks the received file on a follower.

After a complete checkpoint the file holds the whole state. The sender then opens a view, which is a
read transaction. While the view is open, later commits stay in the write-ahead log and the file is
unchanged. So the live file is normally sent. A copy is sent instead in two cases:

- An older view prevents the checkpoint. The copy is made before the transfer.
- The write-ahead log grows too large during the transfer, which then continues from the copy. If the
  disk has no space for the copy, the transfer reads the live file until the store revokes its view.

No file is installed before all of its pages, rows and structure are verified. The receiver verifies
the checksums of the pages as they arrive. That is not enough, because an old or misplaced page has a
valid checksum. So the rows are also read in the order of their keys, and the structure is verified.
This *check* needs a complete file, which the sender has from the start:

- The sender checks the file during a large or slow transfer. If it finishes in time, the receiver need not.
- In a rebuild, the sender has checked the file before the transfer (`reserved_file.py`).
- Otherwise the receiver checks the file after it has arrived.

The ordered read ties each key of the index to its row, so `quick_check` is enough, and the slower
`integrity_check` would add nothing.

Source: sqlite.org/wal.html (2.2, concurrency), security.html (untrusted database files).
"""

from __future__ import annotations

import enum
import logging
import threading
import time
from collections.abc import Callable, Iterator
from concurrent.futures import Future, wait
from contextlib import closing, contextmanager, suppress
from dataclasses import dataclass
from pathlib import Path
from typing import Final

import apsw

from raft_engine.common.system.cleanup import on_error
from raft_engine.common.system.durable import WRITE_BEHIND_BYTES
from raft_engine.common.system.pacer import paced
from raft_engine.errors import Damaged, RaftError, SnapshotDeferred, StorageError
from raft_engine.kv.digests import Digest, digest_steps
from raft_engine.kv.disk.disk_view import DiskView
from raft_engine.kv.sqlite.connections import has_checksums, uri_of
from raft_engine.kv.sqlite.database import Database, Pinned
from raft_engine.kv.sqlite.tables import require_cluster, tables_of
from raft_engine.storage.bulk_space import require_space
from raft_engine.storage.files import Files, disk_errors
from raft_engine.storage.gradual_delete import free
from raft_engine.types.log_id import LogId

COPY_SUFFIX: Final = ".tmp"
LARGE_FILE_BYTES: Final = 256 * 1024 * 1024
SLOW_TRANSFER_S: Final = 1.0
"""A smaller and quicker transfer is over before a check could end, so the check would only slow it down."""
CHECKED_FROM_BYTES: Final = 8 * 1024 * 1024
"""The sender begins its check after this many bytes, so a receiver that lacks space causes no check."""
_WORTH_WAITING_SHARE: Final = 0.5
"""The share of the state that the sender's check must have read for the transfer to wait for that check."""
_WAIT_S: Final = 0.05
_PAGE_SIZE_AT: Final = slice(16, 18)
"""Where the header of a database file has the size of its pages."""
_PAGE_BYTES_MIN: Final = 512
_LOCK_PAGE_AT: Final = 1024**3
"""The offset of the *lock page*. SQLite never writes that page, so it has no checksum."""
_COUNT_INTACT: Final = """
    WITH RECURSIVE pages(at) AS (
        SELECT 0 WHERE :whole_bytes > 0
        UNION ALL SELECT at + :page_bytes FROM pages WHERE at + :page_bytes < :whole_bytes
    )
    SELECT count(*) FROM pages
    WHERE at = :lock_page_at
        OR (verify_checksum(substr(:data, at + 1, :page_bytes)) AND substr(:data, at + :page_bytes - 7, 8) != zeroblob(8))"""
"""Counts the intact pages in the first `whole_bytes` of `data`.

`pages` lists the offsets of these pages. A page is intact if it is the lock page, or if its checksum (its last
8 bytes) is valid and not all zeros. Without the last condition, a page of zeros would count as intact.
`substr` counts from 1, so the page at offset `at` spans `at + 1` to `at + page_bytes`.
"""
_SCHEMA: Final = (
    "SELECT CAST(type || name || tbl_name || coalesce(sql, '') AS BLOB) FROM sqlite_master "
    "WHERE name NOT GLOB 'sqlite_stat[14]' ORDER BY name"
)
"""The statistics of `ANALYZE` are left out of the schema, because they change no result."""

logger = logging.getLogger("raft_engine.kv")


class _Checker(enum.Enum):
    """The side of a transfer that checks the file."""

    UNDECIDED = enum.auto()
    SENDER = enum.auto()
    RECEIVER = enum.auto()


@dataclass(eq=False, repr=False)
class HeldDatabase:
    """The database file as it was when `view` was taken, for one transfer. It implements the protocol `HeldState`.

    The transfer calls `size`, then `read` for each part, and then `close`. Meanwhile, the store's writing thread
    may call `switch_to_copy`. Several threads may use the object.

    The sender's check is a background pass over `for_digest`. It reads all rows, which gives the digest of the
    state, and then verifies the structure. If the receiver takes over the check, the pass ends after the rows.

    Attributes:
        view: Keeps the file unchanged while it is sent.
        is_in_file: Whether the checkpoint before `view` was complete, so that the file has the whole state.
        for_digest: A second view of the same state, for the background pass.
        mark: Begins the background pass, and returns its handle.
        check: Makes the store search itself for damage, after the receiver has rejected the file. This search is
            separate from the sender's check.
    """

    database: Database
    view: DiskView
    is_in_file: Future[bool]
    files: Files
    for_digest: DiskView
    mark: Callable[[DiskView], Digest]
    check: Callable[[], object]

    def __post_init__(self) -> None:
        self._digest: Digest | None = None
        """The handle of the pass over `for_digest`, or None until that pass has begun."""
        self._checker = _Checker.UNDECIDED
        self._begun = time.monotonic()
        self._lock = threading.RLock()
        self._size = 0
        """The size of the file that is sent. It is 0 until the method `size` has determined it."""
        self._copy: int | None = None
        """The descriptor of an unnamed copy, which is sent in place of the database file."""
        self._copying: threading.Thread | None = None

    def size(self) -> int:
        """Prepare the file for `read`, and return its size. This must be called first, and may take long.

        It waits for the checkpoint. If the file still lacks commits then, the whole database is copied.
        """
        with on_error(self.close):
            pinned = self.view.pinned
            if self.is_in_file.result():
                self._size = self.database.file_size()
            else:
                with self.view.damage.recording():
                    self._use_copy(lambda path, _descriptor: pinned.copy_to(path))
        return self._size

    def read(self, offset: int, count: int) -> bytes:
        """Return a part of the file, which may be shorter than `count`."""
        is_last_part = offset + count >= self._size
        ready_bytes = self._wait_before_last_part(offset, count) if is_last_part else count
        with self._lock:
            if self._is_digest_due(sent_bytes=offset + ready_bytes):
                self.begin_digest()
            return self._read_copy_or_live_file(offset, ready_bytes)

    def read_unchecked(self, offset: int, count: int) -> bytes:
        """Return a part of the file without regard to the sender's check. This is for an early copy."""
        with self._lock:
            return self._read_copy_or_live_file(offset, count)

    def _read_copy_or_live_file(self, offset: int, count: int) -> bytes:
        """Return a part of the copy if there is one, and otherwise of the database file. The lock must be held."""
        try:
            if self._copy is not None:
                return self.files.pread(self._copy, count, offset)
            data = self.database.read_file(offset, count)
            if not self.view.is_open:  # ask after the read, because another thread may revoke the view
                raise StorageError("the transfer of the database was cancelled", path=str(self.database.path))
        except OSError as error:
            raise StorageError(f"the database cannot be read: {error.strerror}", path=str(self.database.path)) from error
        return data

    def close_rejected(self) -> None:
        """Close the file, which the receiver has found damaged, and let the store look for that damage."""
        self.close()
        with suppress(RaftError):  # the store is closed or has failed
            self.check()

    def close(self) -> None:
        with self._lock:
            self.view.close()
            if self._digest is None:  # a pass that has begun goes on, and closes its view itself
                self.for_digest.close()
            copy = self._copy
            self._copy = None
        if copy is not None:
            with suppress(OSError):  # the file has no name, so nothing is left behind
                free(self.files, copy)

    # --- the sender's check -----------------------------------------------------------------------

    def _is_digest_due(self, sent_bytes: int) -> bool:
        """Return whether the background pass should begin: early in a large or slow transfer, and otherwise at its end."""
        if self._size >= LARGE_FILE_BYTES or time.monotonic() - self._begun >= SLOW_TRANSFER_S:
            return sent_bytes >= min(CHECKED_FROM_BYTES, self._size)
        return sent_bytes >= self._size

    def begin_digest(self) -> None:
        """Begin the pass that computes the digest and checks the file, unless it has begun."""
        with self._lock:
            if self._digest is None and self.for_digest.is_open:
                self._digest = self.mark(self.for_digest)
                self._digest.is_awaited = True

    @property
    def is_checking(self) -> bool:
        """Whether the background pass is running."""
        return self._digest is not None and not self._digest.is_over

    @property
    def is_checked(self) -> bool:
        """Whether all rows and the structure of the file are verified."""
        if self._digest is None:
            return False
        value = self._digest.value
        has_succeeded = value.done() and not value.cancelled() and value.exception() is None
        return has_succeeded and self.for_digest.checks_structure

    @property
    def has_failed_check(self) -> bool:
        """Whether the background pass has ended without verifying the file."""
        return self._digest is not None and self._digest.value.done() and not self.is_checked

    @property
    def checked_digest(self) -> str:
        """The digest of the file's state if `is_checked` holds, and otherwise ""."""
        return self._digest.value.result() if self._digest is not None and self.is_checked else ""

    def _wait_before_last_part(self, offset: int, count: int) -> int:
        """Give the sender's check time to end, if that pays. Return how many of the `count` bytes may be sent now.

        While the transfer waits for the check, it sends one byte every `_WAIT_S`, so that the receiver sees progress.
        """
        if self._checker is _Checker.UNDECIDED:
            self._choose_checker()
        if self._checker is _Checker.RECEIVER or not self.is_checking:
            return count
        assert self._digest is not None, "the check has begun"
        wait([self._digest.value], _WAIT_S)
        unsent_bytes = self._size - offset
        if unsent_bytes > 1 and self.is_checking:
            return 1
        return count

    def _choose_checker(self) -> None:
        if self._would_finish_before_receiver():
            self._checker = _Checker.SENDER
        else:
            self._checker = _Checker.RECEIVER
            self.for_digest.checks_structure = False  # the background pass then only computes the digest

    def _would_finish_before_receiver(self) -> bool:
        """Return whether the sender's check would end before a check that the receiver begins now."""
        if self._digest is None:
            return False
        if self._digest.is_over:
            return True
        return self.for_digest.share_read >= _WORTH_WAITING_SHARE

    # --- sending a copy ---------------------------------------------------------------------------

    def switch_to_copy(self) -> None:
        """Begin to copy the file, and release the view afterwards. Called by the writing thread."""
        with self._lock:
            is_prepared = self._size > 0
            if self._copying is None and is_prepared and self.view.is_open:
                self._copying = threading.Thread(target=self._copy_aside, name="kv-copy", daemon=True)
                self._copying.start()

    def _copy_aside(self) -> None:
        """Let the transfer continue from a copy. Without the space for one, the transfer goes on unchanged."""
        try:
            self._use_copy(self._copy_bytes)
        except SnapshotDeferred as error:
            logger.warning(
                "no temporary copy could be made for a slow snapshot transfer, so it keeps reading the live database: %s",
                error,
            )
        except RaftError as error:
            if self.view.is_open:
                logger.warning("a slow snapshot transfer of the database was aborted: %s", error)
            self.close()

    def _copy_bytes(self, _path: Path, descriptor: int) -> None:
        """Copy the file byte for byte, so that the copy matches the parts that are sent already."""
        for offset in paced(range(0, self._size, WRITE_BEHIND_BYTES)):
            if not self.view.is_open:
                return
            require_space(self.files, self.database.path.parent, self._size - offset, offset)
            self.files.pwrite(descriptor, self.database.read_file(offset, WRITE_BEHIND_BYTES), offset)
            self.files.write_behind(descriptor)

    def _use_copy(self, fill: Callable[[Path, int], None]) -> None:
        """Make a copy, send it in place of the database file from here on, and release the view.

        The copy is unlinked once it is written, so it lasts only as long as its descriptor. If the view was closed
        meanwhile, the copy is discarded.

        Args:
            fill: Writes the copy, given its path and its descriptor.
        """
        files = self.files
        path = self.database.path.with_name(f"sending-{files.random_bits(32):08x}{COPY_SUFFIX}")
        with disk_errors("copying the state machine", path):
            # Space is needed for the copy, and for what a checkpoint may add to the file.
            require_space(files, path.parent, self.database.file_size() + self.database.wal.held_back.size)
            descriptor = files.open(path, create=True)
            is_copy_in_use = False
            try:
                fill(path, descriptor)
                with self._lock:
                    if not self.view.is_open:
                        return
                    self._size = files.size(descriptor)
                    self._copy = descriptor
                    is_copy_in_use = True  # `close` owns the descriptor from here on
                    # Both views prevent checkpoints. The background pass closes `for_digest` when it ends.
                    self.view.close()
                    self.begin_digest()
            finally:
                if not is_copy_in_use:
                    files.close(descriptor)
                files.unlink(path)


class ArrivingPages:
    """Verifies the page checksums of a database file while the file arrives."""

    def __init__(self) -> None:
        self._page_bytes = 0
        self._verified_bytes = 0
        self._partial_page = b""
        """The beginning of a page whose end has not arrived yet."""
        self._is_doubtful = True
        """Whether any page so far has a wrong checksum, or could not be verified. Also true until a file begins."""

    @property
    def are_intact(self) -> bool:
        """Whether the bytes so far are whole pages with valid checksums, none of them a page of zeros."""
        return not self._is_doubtful and not self._partial_page

    def add(self, offset: int, data: bytes) -> None:
        """Verify the next bytes. Offset 0 begins a new file."""
        if offset == 0:
            self._page_bytes = 0
            self._verified_bytes = 0
            self._partial_page = b""
            self._is_doubtful = not has_checksums()
        expected_offset = self._verified_bytes + len(self._partial_page)
        if offset != expected_offset:
            self._is_doubtful = True
        if not self._is_doubtful:
            self._verify_whole_pages(self._partial_page + data)

    def _verify_whole_pages(self, data: bytes) -> None:
        """Verify the whole pages in `data`, which begins with a page, and keep the rest for the next call."""
        if not self._page_bytes:
            self._page_bytes = max(int.from_bytes(data[_PAGE_SIZE_AT]), _PAGE_BYTES_MIN)
        whole_bytes = len(data) - len(data) % self._page_bytes
        parameters: dict[str, bytes | int] = {
            "data": data,
            "page_bytes": self._page_bytes,
            "whole_bytes": whole_bytes,
            "lock_page_at": _LOCK_PAGE_AT - self._verified_bytes,  # counted from the beginning of `data`
        }
        with closing(apsw.Connection(":memory:")) as connection:
            intact_pages = connection.execute(_COUNT_INTACT, parameters).get
        self._is_doubtful = intact_pages * self._page_bytes != whole_bytes
        self._verified_bytes += whole_bytes
        self._partial_page = data[whole_bytes:]


@contextmanager
def _checked_view(path: Path, last_log_id: LogId, cluster_id: str) -> Iterator[Pinned]:
    """Yield a view of a file that nothing else has open, if the file has the right tables, entry and cluster."""
    with closing(Pinned(path, uri_of(path, "mode=ro&immutable=1"))) as pinned:
        if _schema(pinned.connection) != _expected_schema(pinned.meta.format):
            raise Damaged("the database has other tables than those of a key-value store", path=str(path))
        if pinned.last_applied != last_log_id:
            raise Damaged(
                f"the database holds the state after entry {pinned.last_applied}, but entry {last_log_id} was expected",
                path=str(path),
            )
        require_cluster(pinned.meta, cluster_id, path)
        yield pinned


def check_identity(path: Path, last_log_id: LogId, cluster_id: str) -> None:
    """Do the checks of `check_database` that need no complete read."""
    with _checked_view(path, last_log_id, cluster_id):
        pass


def check_database(path: Path, last_log_id: LogId, progress: Callable[[float], None], cluster_id: str = "") -> str:
    """Verify every page and row of a file that nothing else has open, and return its digest.

    Args:
        cluster_id: The cluster that the file must belong to, if that is known.

    Raises:
        Damaged: The stored data is corrupt.
        NewerFormat: A later version wrote the data.
        StorageFailed: The disk failed.
    """
    with _checked_view(path, last_log_id, cluster_id) as pinned:
        pinned.check_structure()
        steps = digest_steps(pinned)
        try:
            while True:
                next(steps)
                progress(pinned.read_count / max(1, pinned.key_count))
        except StopIteration as end:
            return str(end.value)


def _schema(connection: apsw.Connection) -> list[str]:
    """Return the definitions of the tables and indexes without any white space, for a comparison."""
    definitions = []
    for row in connection.execute(_SCHEMA):
        escaped = str(row)  # such as (b'...items(\n  key BLOB...',), which works even if the bytes are not text
        on_one_line = escaped.replace("\\n", "")
        definitions.append("".join(on_one_line.split()))
    return definitions


def _expected_schema(version: int) -> list[str]:
    with closing(apsw.Connection(":memory:")) as connection:
        for table in tables_of(version):
            connection.execute(table)
        return _schema(connection)
