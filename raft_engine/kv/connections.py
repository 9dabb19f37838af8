"""Connections to the store's database, with a checksum on each page, and the translation of their errors.

The database is opened only through APSW. Python's `sqlite3` is another copy of SQLite: that copy
would not see the locks of APSW's copy, and would write pages without their checksum.
Source: sqlite.org/cksumvfs.html; decision 23.
"""

from __future__ import annotations

import threading
from contextlib import closing
from functools import cache
from pathlib import Path
from typing import Final, NoReturn

import apsw
import apsw.sqlite_extra

from raft_engine.errors import Damaged, StorageFailed
from raft_engine.kv.extension import load_extension
from raft_engine.storage.files import DISK_FAILS_ADVICE, NO_SPACE_ADVICE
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
_CHECKSUM_BYTES: Final = 8
_STATEMENTS_CACHED: Final = 256
"""The size of the statement cache. Three statements have a separate form for each number of rows up
to 64.
"""
_OF_DAMAGE: Final = (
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
    f"again; otherwise {DISK_FAILS_ADVICE}",
    "SQLITE_READONLY": "check owner, mode and mount of the data directory, then start the node again",
    "SQLITE_CANTOPEN": "check owner and mode of the data directory, then start the node again",
}
"""The advice for an error, by the prefix of the error's name. SQLite reports a write that a quota
refused in the same way as a write that the disk refused.
"""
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
        except (apsw.sqlite_extra.NotAvailable, apsw.ExtensionLoadingError):
            return False
        apsw.set_default_vfs(default)  # the application's own databases keep their default VFS
    return True


def base_vfs() -> str:
    """Return the name of the VFS that reads and writes the store's files."""
    return _CHECKSUM_VFS if has_checksums() else "unix"


def connect(path: Path | str, cache_kib: int, vfs: str = "") -> apsw.Connection:
    """Return a connection to the existing file at `path`. A string is taken as a URI."""
    uri = path if isinstance(path, str) else path.absolute().as_uri()  # APSW takes no name that is not UTF-8
    connection = apsw.Connection(
        uri, apsw.SQLITE_OPEN_READWRITE | apsw.SQLITE_OPEN_URI, vfs or base_vfs(), _STATEMENTS_CACHED
    )
    try:
        # A checkpoint gives each page a valid checksum, even an altered page. So only `Database`
        # runs checkpoints, after it has verified the write-ahead log.
        connection.config(apsw.SQLITE_DBCONFIG_NO_CKPT_ON_CLOSE, 1)
        connection.config(apsw.SQLITE_DBCONFIG_TRUSTED_SCHEMA, 0)  # the file may have come from a peer
        connection.config(apsw.SQLITE_DBCONFIG_WRITABLE_SCHEMA, vfs == UNVERIFIED_VFS)  # skips the check of the file's size
        connection.set_busy_timeout(BUSY_MS)
        connection.pragma("cache_size", -cache_kib)
        load_extension(connection)
    except BaseException:
        connection.close()
        raise
    return connection


def add_checksums(connection: apsw.Connection) -> None:
    """Enable page checksums in a database without tables, and make its file shrink after each deletion."""
    if connection.pragma("journal_mode") == "wal":  # a hook of the application may have set this mode
        connection.pragma("journal_mode", "DELETE")
    connection.reserve_bytes(reserve=_CHECKSUM_BYTES)
    connection.pragma("auto_vacuum", "FULL")
    connection.execute("VACUUM")  # writes the header, from which the VFS learns of the checksums


def require_checksums(connection: apsw.Connection, path: Path) -> None:
    """Check that the connection verifies and writes checksums, which depends on one byte of the header.

    Raises:
        Damaged: That byte is altered.
        StorageFailed: APSW lacks the VFS.
    """
    if not has_checksums():
        message = f"the database has page checksums, which this installation of APSW cannot verify ({path})"
        raise StorageFailed(message, hint=WHEEL_HINT)
    if str(connection.pragma("checksum_verification")) != "1":
        raise Damaged(
            "the database's header is altered: the flag for page checksums is missing", path=str(path), hint=REBUILD_HINT
        )


def raise_translated(error: Exception, doing: str, path: Path) -> NoReturn:
    """Translate an error of SQLite or of the system: `StorageFailed` for the disk, `Damaged` for
    the file.
    """
    code = getattr(error, "extendedresult", -1)
    name = str(apsw.mapping_extended_result_codes.get(code) or apsw.mapping_result_codes.get(code) or type(error).__name__)
    if code == apsw.SQLITE_IOERR_DATA:
        raise Damaged(
            f"{doing}: a page is altered: its checksum does not match", path=str(path), hint=REBUILD_HINT
        ) from error
    if name.startswith(_OF_DAMAGE) or isinstance(error, UnicodeDecodeError):
        raise Damaged(f"{doing}: SQLite reports: {error}", path=str(path), hint=REBUILD_HINT) from error
    advice = next(
        (advice for prefix, advice in _ADVICE.items() if name.startswith(prefix)), "check the disk and the system log"
    )
    raise StorageFailed(f"{doing} failed with {name}: {error} ({path})", error_name=name, hint=advice) from error
