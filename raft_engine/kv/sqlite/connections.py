"""Connections to the store's database, with a checksum on each page, and the translation of their errors.

The database is opened only through APSW. Python's `sqlite3` is another copy of SQLite: that copy
would not see the locks of APSW's copy, and would write pages without their checksum.

Terms:

- The *checksum VFS* is the SQLite extension that writes and verifies the checksums.
- A database of *format 2* has page checksums, and one of *format 1* has none. A node converts format 1 when
  it opens the file (`conversion.py`). In both formats, each row also has a CRC of its own.
- A *frame* is a changed page in the write-ahead log.

**Free pages.** SQLite shrinks the file by moving pages through the write-ahead log, which needs space.
So a commit removes at most 1 MiB of free pages, and the others wait. The list of free pages has
checksums, and the check of the structure covers it. The content of a free page is not checked, because
no query or write uses it.

**Gaps.** The checksum VFS leaves the following gaps, which were observed with APSW 3.55. `tests/kv` has
a test for each gap.

- At a start, SQLite drops every commit from a damaged frame on. A checkpoint may already have copied some of
  their pages, so the file can mix two states.
  Defence: after a dropped commit, the node checks the whole database, and that no row is newer than the last
  applied entry.
- At a start, SQLite applies any intact write-ahead log, even that of another node.
  Defence: each commit writes tags into page 1 that tie the log to its file (`kv/sqlite/wal_owner.py`). A start and
  `inspect` check them.
- Byte 20 of the header turns verification off.
  Defence: every new connection and every checkpoint checks that `PRAGMA checksum_verification` is on.
- A page of zeros has a valid checksum. SQLite refuses such a page in a tree, and the row's CRC catches it inside
  a value. But on an overflow page of the index, zeros can hide a key of 480 bytes or more from a lookup.
  Defence: if such a key is not found, the rows before and after it are verified.
- A truncated file can make keys seem absent. SQLite pads a short page with zeros, and the VFS does not verify it.
  Defence: the size of the file is checked after each lookup that finds no key, after each listing of keys, and
  before each commit.
- The checksum does not cover a page's position, so a misplaced page passes.
  Defence: every scan verifies the order and the count of the keys.
- SQLite reports a failed read (`EIO`) as corruption.
  Defence: the store tells the two apart by `errno`.
- Loading the VFS makes it APSW's default.
  Defence: the store restores the previous default, and each connection names its VFS. The store also works with
  an application's `connection_hooks`.
- An APSW that was built from source may lack the VFS.
  Defence: the node refuses to open a database of format 2, creates new databases in format 1, and raises the
  alarm `state_unchecked`.

**What remains.** A read does not detect the following damage at once.

- A whole page that is old, or that belongs elsewhere. This is found by the next scrub. A read may be
  wrong until then.
- A frame that changes between SQLite's write and the end of that commit's checkpoint. The frame is in
  the kernel's cache then, so this needs faulty memory or another process. This is found by the row's
  CRC, or the next scrub.
- `state-<n>.db-shm`, the shared memory in which SQLite looks up held-back frames. It is rebuilt at each
  start. This is found by the next scrub.
- Damage to a held-back frame, if the path of the data directory is not UTF-8. Clients normally read held-back frames
  through a VFS in Python that verifies them (`verifying_vfs.py`), but APSW cannot pass such a path to that VFS.
  This is found by the CRC of the row, or the check before the next checkpoint.
- An overflow page of the index that holds only zeros, if a client lists keys without their values, so that
  no row's CRC is verified. This affects keys longer than 1,000 bytes, and is found by the next scrub.
- Any page of a file that still has format 1, unless it holds the row that is read. This is found by the
  conversion's check, or the next scrub.

The alternatives to the checksum VFS cost more. A VFS in Python for all connections would make the
writing thread wait for the GIL at every page. A custom VFS in C would be missing from installations
without a compiler.

Source: sqlite.org/cksumvfs.html; docs/internals/design.md.
"""

from __future__ import annotations

import errno
import os
import threading
from contextlib import closing
from functools import cache
from pathlib import Path
from typing import Final, NoReturn

import apsw
import apsw.sqlite_extra

from raft_engine.common.system.cleanup import on_error
from raft_engine.errors import Damaged, StorageFailed
from raft_engine.storage.disk_space import disk_space
from raft_engine.storage.files import DISK_FAILS_ADVICE, NO_SPACE_ADVICE, SyncError, storage_failed
from raft_engine.storage.recovery_hints import SERVE_STOPPED
from raft_engine.types.hints import Hint, run

REBUILD_HINT: Final = Hint(
    run("rebuild the node from the others", "raftctl rejoin-node NODE"),
    run("if the node does not start, first", SERVE_STOPPED),
    "for a single voter, raft-engine inspect shows the steps",
)
WHEEL_HINT: Final = "install APSW from its wheel: pip install --force-reinstall --only-binary apsw apsw"
ERRORS: Final = (apsw.Error, UnicodeDecodeError)
"""The exceptions that a statement may raise. Damage can turn a blob into text that is not UTF-8."""
BUSY_MS: Final = 10_000
UNVERIFIED_VFS: Final = "unix"
"""A VFS name for `connect`. This VFS ignores the checksums of pages, and accepts a truncated file."""
_CHECKSUM_VFS: Final = "cksmvfs"
"""SQLite spells the name of the VFS without the "u" that the name of its extension has."""
_CHECKSUM_BYTES: Final = 8
_STATEMENTS_CACHED: Final = 320
"""The size of the statement cache. The statements that write, delete, measure and remember rows (`tables.py`)
have a separate form for each number of rows up to 64.
"""
_DAMAGE_ERRORS: Final = (
    "SQLITE_CORRUPT",
    "SQLITE_NOTADB",
    "SQLITE_FORMAT",
    "SQLITE_ERROR",
    "SQLITE_CONSTRAINT",
    "SQLITE_TOOBIG",
)
_ADVICE: Final = {
    "SQLITE_FULL": NO_SPACE_ADVICE,
    "SQLITE_IOERR_SHMSIZE": NO_SPACE_ADVICE,  # the index of the write-ahead log could not grow
    "SQLITE_IOERR_READ": DISK_FAILS_ADVICE,
    "SQLITE_IOERR_SHORT_READ": DISK_FAILS_ADVICE,
    "SQLITE_IOERR": "raise the quota or the limit on file sizes (LimitFSIZE=, ulimit -f) if one is reached, then start the node "
    f"again unless it returns by itself; otherwise {DISK_FAILS_ADVICE}",
    "SQLITE_READONLY": "check owner, mode and mount of the data directory, then start the node again",
    "SQLITE_CANTOPEN": "check owner and mode of the data directory, then start the node again",
    "SQLITE_BUSY": "stop the other program that has this database open (fuser names it), then start the node again",
}
"""The advice for an error, by the prefix of the error's name. SQLite reports a write that a quota
refused in the same way as a write that the disk refused.
"""
_PATH_BYTES_MAX: Final = 1016
"""The checksum VFS takes paths of 1,024 bytes, and SQLite reserves 8 of them for a suffix."""
_NEW_FILE_BYTES: Final = 1024 * 1024
"""With less free space, a file system such as XFS may refuse even an empty file."""
_SYSTEM: Final = apsw.VFS("raft-engine-errno", "unix")
"""This VFS opens no file. Its `xGetLastError` returns the `errno` of the calling thread."""
_loading: Final = threading.Lock()


@cache
def has_checksums() -> bool:
    """Load the checksum VFS, and return whether APSW has it. An installation from source may lack
    this VFS.
    """
    with _loading, closing(apsw.Connection(":memory:")) as loader:
        default = apsw.vfs_names()[0]
        try:
            apsw.sqlite_extra.load(loader, "cksumvfs")
        except apsw.sqlite_extra.NotAvailable, apsw.ExtensionLoadingError:
            return False
        apsw.set_default_vfs(default)  # the application's own databases keep their default VFS
    return True


def base_vfs() -> str:
    """Return the name of the VFS that reads and writes the store's files."""
    return _CHECKSUM_VFS if has_checksums() else "unix"


def uri_of(path: Path, options: str = "") -> str:
    """Return the URI of a database, with `options` as its query."""
    # APSW takes no name that is not UTF-8, and a VFS in Python fails on a path with a symbolic link.
    return f"{path.resolve().as_uri()}?{options}"


def connect(path: Path | str, cache_kib: int, vfs: str = "") -> apsw.Connection:
    """Return a connection to the existing file at `path`. A string must come from `uri_of`.

    `vfs` defaults to `base_vfs`. A truncated file is accepted only if the caller passes `UNVERIFIED_VFS`.
    """
    accepts_truncated_file = vfs == UNVERIFIED_VFS
    uri = path if isinstance(path, str) else uri_of(path)
    connection = apsw.Connection(
        uri, apsw.SQLITE_OPEN_READWRITE | apsw.SQLITE_OPEN_URI, vfs or base_vfs(), _STATEMENTS_CACHED
    )
    with on_error(connection.close):
        # A checkpoint gives each page a valid checksum, even an altered page. So only `Database`
        # runs checkpoints, after it has verified the write-ahead log.
        connection.config(apsw.SQLITE_DBCONFIG_NO_CKPT_ON_CLOSE, 1)
        connection.config(apsw.SQLITE_DBCONFIG_TRUSTED_SCHEMA, 0)  # the file may have come from a peer
        connection.config(apsw.SQLITE_DBCONFIG_WRITABLE_SCHEMA, accepts_truncated_file)  # also skips SQLite's size check
        connection.set_busy_timeout(BUSY_MS)
        connection.pragma("cache_size", -cache_kib)
        connection.pragma("temp_store", "MEMORY")  # the journal of a large statement would go to /var/tmp
    return connection


def add_checksums(connection: apsw.Connection) -> None:
    """Enable page checksums in a database without tables, and allow its file to shrink."""
    if connection.pragma("journal_mode") == "wal":  # a hook of the application may have set this mode
        connection.pragma("journal_mode", "DELETE")
    connection.reserve_bytes(reserve=_CHECKSUM_BYTES)
    connection.pragma("auto_vacuum", "FULL")
    connection.execute("VACUUM")  # writes the header, from which the VFS learns of the checksums


def require_checksums(connection: apsw.Connection, path: Path) -> None:
    """Check that the connection verifies and writes checksums, which depends on one byte of the header.

    A connection through `VerifyingVfs` verifies the checksums whatever that byte is.

    Raises:
        Damaged: That byte is altered.
        StorageFailed: APSW lacks the VFS.
    """
    if not has_checksums():
        message = f"the database has page checksums, which this installation of APSW cannot verify ({path})"
        raise StorageFailed(message, hint=WHEEL_HINT)
    if connection.open_vfs == _CHECKSUM_VFS and str(connection.pragma("checksum_verification")) != "1":
        raise damaged_database("the database's header is altered: the flag for page checksums is missing", path)


def damaged_database(message: str, path: Path | str, *, offset: int | None = None) -> Damaged:
    """Return the error for damage of the database, with the advice to rebuild the node."""
    return Damaged(message, path=str(path), offset=offset, hint=REBUILD_HINT)


def raise_translated(error: Exception, doing: str, path: Path) -> NoReturn:
    """Translate an error of SQLite or of the system: `StorageFailed` for the disk, `Damaged` for
    the file.
    """
    code = getattr(error, "extendedresult", -1)
    name = _name_of(code) or type(error).__name__
    if is_failed_read(error):
        message = f"{doing} failed with EIO: the disk did not return the data ({path})"
        raise StorageFailed(message, error_name="SQLITE_IOERR_READ", hint=DISK_FAILS_ADVICE) from error
    if isinstance(error, OSError):
        raise storage_failed(error, doing, path) from error
    if code in {apsw.SQLITE_IOERR_WRITE, apsw.SQLITE_IOERR_SHMSIZE} and _SYSTEM.xGetLastError()[0] == errno.EDQUOT:
        raise storage_failed(OSError(errno.EDQUOT, os.strerror(errno.EDQUOT)), doing, path) from error
    if code == apsw.SQLITE_IOERR_DATA:
        raise damaged_database(f"{doing}: a page is altered: its checksum does not match", path) from error
    if name.startswith(_DAMAGE_ERRORS) or isinstance(error, UnicodeDecodeError):
        raise damaged_database(f"{doing}: SQLite reports: {error}", path) from error
    if name.startswith("SQLITE_CANTOPEN") and _is_too_full_for_a_file(path.parent):
        message = f"{doing} failed with {name}: the disk has no space for a new file ({path})"
        raise StorageFailed(message, error_name="SQLITE_FULL", hint=NO_SPACE_ADVICE) from error
    raise StorageFailed(
        f"{doing} failed with {name}: {error} ({path})", error_name=name, hint=_advice(name, path)
    ) from error


def _name_of(code: int) -> str:
    """Return SQLite's name of a result code, or "" if the code is unknown."""
    return str(apsw.mapping_extended_result_codes.get(code) or apsw.mapping_result_codes.get(code, ""))


def _advice(error_name: str, path: Path) -> str:
    if error_name.startswith("SQLITE_CANTOPEN") and len(bytes(path.resolve())) > _PATH_BYTES_MAX:
        return f"move the data directory: SQLite opens no file whose path is longer than {_PATH_BYTES_MAX} bytes"
    for prefix, advice in _ADVICE.items():
        if error_name.startswith(prefix):
            return advice
    return "check the disk and the system log"


def _is_too_full_for_a_file(directory: Path) -> bool:
    """Return whether a lack of blocks or inodes explains why SQLite, which reports no reason, could not create a file."""
    try:
        disk = os.statvfs(directory)
        lacks_blocks = disk_space(directory).free_bytes < _NEW_FILE_BYTES
    except OSError:
        return False
    lacks_inodes = disk.f_files > 0 and disk.f_favail == 0
    is_read_only = bool(disk.f_flag & os.ST_RDONLY)
    return (lacks_inodes or lacks_blocks) and not is_read_only


def is_failed_read(error: Exception) -> bool:
    """Return whether the disk has failed a read, which proves nothing about the stored bytes.

    A statement reports EIO as SQLITE_CORRUPT, with the same message as for damage. Only the
    thread's `errno` tells the two apart, so the error must be translated before another call fails.
    """
    if isinstance(error, SyncError):  # it may have lost data, so it must not be retried as a read is
        return False
    if isinstance(error, apsw.CorruptError):
        return errno_shows_failed_read()
    return getattr(error, "extendedresult", 0) == apsw.SQLITE_IOERR_CORRUPTFS or getattr(error, "errno", 0) == errno.EIO


def errno_shows_failed_read() -> bool:
    """Return whether the last system call that failed in this thread reported an error of the disk."""
    return _SYSTEM.xGetLastError()[0] in {errno.EIO, errno.ENXIO}
