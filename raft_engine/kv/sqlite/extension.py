"""Loads the block reader of `_blocks.c` into connections, and calls it.

The compiled build has this extension if the headers of SQLite and zlib were installed. If the
extension is missing or cannot be loaded, `read_block` returns None and the caller reads row by row.
Source: sqlite.org/loadext.html.
"""

from __future__ import annotations

import struct
from contextlib import suppress
from functools import cache
from importlib.util import find_spec
from typing import Final

import apsw

from raft_engine.kv.blocks import BLOCK_BYTES, BLOCK_ROWS_MAX, Block

_END: Final = struct.Struct("<II")
"""The extension returns the block, then its last key, and then these: that key's length and the number of rows."""


@cache
def library_path() -> str | None:
    """Return the file of the extension, if this build has it."""
    found = find_spec("raft_engine.kv._blocks")
    return None if found is None else found.origin


def load_extension(connection: apsw.Connection) -> None:
    """Load the extension into a connection, if that is possible."""
    path = library_path()
    if path is not None:
        connection.config(apsw.SQLITE_DBCONFIG_ENABLE_LOAD_EXTENSION, 1)
        with suppress(apsw.ExtensionLoadingError):
            connection.load_extension(path)
        connection.config(apsw.SQLITE_DBCONFIG_ENABLE_LOAD_EXTENSION, 0)


def read_block(connection: apsw.Connection, start: bytes, end: bytes | None) -> Block | None:
    """Return the first block of the keys from `start` up to, but not including, `end`.

    Returns:
        A block without rows if there are no such keys. None if the connection lacks the extension,
        or if a row is altered or out of order.

    Raises:
        apsw.Error: The database cannot be read.
    """
    if library_path() is None:
        return None
    try:
        reply = connection.execute("SELECT raft_engine_block(?, ?, ?, ?)", (start, end, BLOCK_BYTES, BLOCK_ROWS_MAX)).get
    except apsw.SQLError as error:
        if "no such function" in str(error):
            return None
        raise
    if reply is None:
        return None
    if reply == b"":
        return Block(b"", 0, start)
    key_end = len(reply) - _END.size
    key_bytes, row_count = _END.unpack_from(reply, key_end)
    key_start = key_end - key_bytes
    return Block(data=reply[:key_start], row_count=row_count, last_key=reply[key_start:key_end])
