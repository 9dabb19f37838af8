"""Ties the write-ahead log to its database file.

SQLite applies any intact write-ahead log to the file beside it. The log of another node would mix
that node's pages with ours, and every page would have a valid checksum.

So each commit writes two numbers into the header of page 1: a random *tag* (`user_version`), and the
tag that the file itself has at that moment (`application_id`). The file can only ever hold one of
these two, however much of the log has been moved into it. The tag is drawn anew whenever the file is
opened with an empty log, because a rejoin gives a node an exact copy of the leader's file.

For example, a file with the tag A is opened and draws the tag B. The next commit records B and A. The file
has A until a checkpoint moves page 1 into it, and B afterwards. Any other tag means another file.

Releases before 0.4.0 leave both numbers at zero.

Source: sqlite.org/fileformat2.html, section 1.3; docs/internals/design.md.
"""

from __future__ import annotations

from pathlib import Path
from typing import Final

import apsw

from raft_engine.kv.sqlite.connections import damaged_database
from raft_engine.storage.files import Files

_TAG_OFFSET: Final = 60
_TAG_BITS: Final = 31


def tag_for_commits(connection: apsw.Connection, files: Files, *, has_frames: bool) -> int:
    """Return the tag for the commits of a database that was just opened. `has_frames` is False if its log is empty."""
    return int(connection.pragma("user_version")) if has_frames else files.random_bits(_TAG_BITS)


def write_tags(connection: apsw.Connection, tag: int, files: Files, descriptor: int) -> None:
    """Add the tags to the open transaction. `descriptor` belongs to the database file."""
    connection.execute(f"PRAGMA user_version = {tag}; PRAGMA application_id = {_tag_of_file(files, descriptor)}")


def require_own_log(connection: apsw.Connection, files: Files, descriptor: int, path: Path) -> None:
    """Check that the commits in the write-ahead log were made on this database file.

    Raises:
        Damaged: The commits were made on another file.
    """
    # `_tag_of_file` reads the file alone, whereas the pragmas see page 1 as the log's last commit has left it.
    if _tag_of_file(files, descriptor) not in {connection.pragma("user_version"), connection.pragma("application_id")}:
        raise damaged_database("the write-ahead log belongs to another database file", f"{path}-wal")


def _tag_of_file(files: Files, descriptor: int) -> int:
    return int.from_bytes(files.pread(descriptor, 4, _TAG_OFFSET), "big", signed=True)
