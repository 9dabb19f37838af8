"""Loads the block reader of `_blocks.c` into connections of Python's own SQLite, and calls it.

The compiled build has it if the headers of SQLite and zlib were installed. Without it, or where it
cannot be loaded, `read_block` returns None and the caller reads row by row.
Source: sqlite.org/loadext.html, c3ref/auto_extension.html.
"""

from __future__ import annotations

import _sqlite3
import ctypes
import sqlite3
import struct
import threading
from collections.abc import Callable
from contextlib import suppress
from functools import cache
from importlib.util import find_spec
from typing import Final

from raft_engine.kv.blocks import BLOCK_BYTES, BLOCK_ROWS_MAX, Block

_END: Final = struct.Struct("<II")
_registering: Final = threading.Lock()


@cache
def library_path() -> str | None:
    """Return the file of the extension, if this build has it."""
    found = find_spec("raft_engine.kv._blocks")
    return None if found is None else found.origin


def with_extension(connect: Callable[[], sqlite3.Connection]) -> sqlite3.Connection:
    """Return the result of `connect`, with the extension if that is possible."""
    path = library_path()
    if path is None:
        return connect()
    if hasattr(sqlite3.Connection, "load_extension"):
        connection = connect()
        with suppress(sqlite3.Error):
            connection.enable_load_extension(True)
            try:
                connection.load_extension(path)
            finally:
                connection.enable_load_extension(False)
        return connection
    # Python was built without that method, as it is by default. The library behind its module can
    # still be told to initialise an extension in each new connection, for the time of one call.
    try:
        library = ctypes.CDLL(getattr(_sqlite3, "__file__", None))
        register, cancel = library.sqlite3_auto_extension, library.sqlite3_cancel_auto_extension
        entry = ctypes.CDLL(path).sqlite3_blocks_init
    except (OSError, AttributeError):
        return connect()
    with _registering:
        register(entry)
        try:
            return connect()
        finally:
            cancel(entry)


def read_block(connection: sqlite3.Connection, start: bytes, end: bytes | None) -> Block | None:
    """Return the first block of the keys from `start` up to, but not including, `end`.

    Returns:
        A block without rows if there are no such keys. None if the connection lacks the extension,
        or if a row is altered.

    Raises:
        sqlite3.Error: The database cannot be read.
    """
    if library_path() is None:
        return None
    try:
        cursor = connection.execute("SELECT raft_engine_block(?, ?, ?, ?)", (start, end, BLOCK_BYTES, BLOCK_ROWS_MAX))
    except sqlite3.OperationalError as error:
        if "no such function" in str(error):
            return None
        raise
    (found,) = cursor.fetchone()
    if not found:
        return None if found is None else Block(b"", 0, start)
    key_end = len(found) - _END.size
    key_bytes, row_count = _END.unpack_from(found, key_end)
    return Block(found[: key_end - key_bytes], row_count, found[key_end - key_bytes : key_end])
