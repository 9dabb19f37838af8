"""Shows a function each read that one connection makes from its write-ahead log, before SQLite uses the bytes.

A VFS in Python (`verifying_vfs.py`) would make the writing thread wait for the GIL at every read and write of
every file. This hook replaces only the method `xRead` of the log's file, and only for the duration of a `with` block.
It relies on two structures of SQLite's public interface, whose layout is fixed.

Source: sqlite.org/c3ref/file.html, io_methods.html, c_fcntl_begin_atomic_write.html (SQLITE_FCNTL_JOURNAL_POINTER).
"""

from __future__ import annotations

import ctypes
import threading
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from functools import cache
from typing import Final

import apsw

_Read: Final = ctypes.CFUNCTYPE(ctypes.c_int, ctypes.c_void_p, ctypes.c_void_p, ctypes.c_int, ctypes.c_int64)
"""The type of `xRead(file, buffer, amount, offset)`. A call of such a function releases the GIL."""


class _Methods(ctypes.Structure):
    """Version 1 of `sqlite3_io_methods`. Later versions append methods that SQLite calls only for a database file."""

    _fields_ = (
        ("version", ctypes.c_int),
        ("close", ctypes.c_void_p),
        ("read", ctypes.c_void_p),
        ("others", ctypes.c_void_p * 10),
    )


class _File(ctypes.Structure):
    """The structure `sqlite3_file`."""

    _fields_ = (("methods", ctypes.c_void_p),)


def can_hook_reads() -> bool:
    """Return whether the calling thread may use `hooked_reads`.

    The main thread may not. A signal's handler could raise an exception as the hook is entered, and SQLite
    would then get an undefined result.
    """
    return threading.current_thread() is not threading.main_thread() and _are_callbacks_allowed()


@cache
def _are_callbacks_allowed() -> bool:
    try:
        _Read(lambda *_: apsw.SQLITE_OK)
    except MemoryError:  # a security policy may forbid the executable memory that a callback needs
        return False
    return True


@contextmanager
def hooked_reads(connection: apsw.Connection, check: Callable[[bytes, int], None], *, once: bool = False) -> Iterator[None]:
    """Call `check` with the bytes and the offset of each read from the log, or with `once` only of the first read.

    If `check` raises an error, the read fails, and the `with` block raises that error. The connection must have
    opened its log, and no other thread may use the connection meanwhile.
    """
    file = _log_file_of(connection)
    original_methods = file.methods
    methods = _Methods.from_buffer_copy(_Methods.from_address(original_methods))
    original_read = _Read(methods.read)
    errors: list[BaseException] = []

    def read(handle: int, buffer: int, amount: int, offset: int) -> int:
        try:
            code: int = original_read(handle, buffer, amount, offset)
            if code in {apsw.SQLITE_OK, apsw.SQLITE_IOERR_SHORT_READ}:  # a short read is padded with zeros
                check(ctypes.string_at(buffer, amount), offset)
                if once:
                    file.methods = original_methods
        except BaseException as error:  # noqa: BLE001 (it cannot pass through SQLite, and is raised below)
            errors.append(error)
            return apsw.SQLITE_IOERR_DATA
        return code

    callback = _Read(read)  # this reference keeps the callback alive
    methods.version = 1
    methods.read = ctypes.cast(callback, ctypes.c_void_p).value
    file.methods = ctypes.addressof(methods)
    try:
        yield
    finally:
        file.methods = original_methods
        if errors:
            raise errors[0]


def _log_file_of(connection: apsw.Connection) -> _File:
    pointer = ctypes.POINTER(_File)()
    connection.file_control("main", apsw.SQLITE_FCNTL_JOURNAL_POINTER, ctypes.addressof(pointer))
    file = pointer.contents
    assert file.methods, "the connection has opened its write-ahead log"
    return file
