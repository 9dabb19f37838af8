"""Calls a function after each read, or before each sync, that one connection makes on one of its files.

A VFS in Python (`verifying_vfs.py`) would make the writing thread wait for the GIL at every read and write of
every file. A hook replaces only one method of one file, and only for the duration of a `with` block.
It relies on two structures of SQLite's public interface, whose layout is fixed.

Source: sqlite.org/c3ref/file.html, io_methods.html, c_fcntl_begin_atomic_write.html (the two file controls below).
"""

from __future__ import annotations

import ctypes
import threading
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, contextmanager
from functools import cache
from typing import Any, Final

import apsw

LOG_FILE: Final = apsw.SQLITE_FCNTL_JOURNAL_POINTER
DATABASE_FILE: Final = apsw.SQLITE_FCNTL_FILE_POINTER
_Read: Final = ctypes.CFUNCTYPE(ctypes.c_int, ctypes.c_void_p, ctypes.c_void_p, ctypes.c_int, ctypes.c_int64)
"""The type of `xRead(file, buffer, amount, offset)`. A call of such a function releases the GIL."""
_Sync: Final = ctypes.CFUNCTYPE(ctypes.c_int, ctypes.c_void_p, ctypes.c_int)
"""The type of `xSync(file, flags)`."""


class _Methods(ctypes.Structure):
    """Version 3 of `sqlite3_io_methods`. Earlier versions end before the fields of later ones."""

    _fields_ = (
        ("version", ctypes.c_int),
        ("close", ctypes.c_void_p),
        ("read", ctypes.c_void_p),
        ("write", ctypes.c_void_p),
        ("truncate", ctypes.c_void_p),
        ("sync", ctypes.c_void_p),
        ("others", ctypes.c_void_p * 7),
        ("of_version_2", ctypes.c_void_p * 4),
        ("of_version_3", ctypes.c_void_p * 2),
    )


class _File(ctypes.Structure):
    """The structure `sqlite3_file`."""

    _fields_ = (("methods", ctypes.c_void_p),)


def can_hook() -> bool:
    """Return whether the calling thread may use a hook.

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


def hooked_reads(
    connection: apsw.Connection, check: Callable[[bytes, int], None], *, once: bool = False, of: int = LOG_FILE
) -> AbstractContextManager[None]:
    """Call `check` with the bytes and the offset of each read from a file, or with `once` only of the first read.

    If `check` raises an error, the read fails, and the `with` block raises that error. The connection must have
    opened the file, and no other thread may use the connection meanwhile.
    """
    file = _file_of(connection, of)
    original_methods = file.methods
    original_read = _Read(_copy_methods(file).read)

    def read(handle: int, buffer: int, amount: int, offset: int) -> int:
        code: int = original_read(handle, buffer, amount, offset)
        if code in {apsw.SQLITE_OK, apsw.SQLITE_IOERR_SHORT_READ}:  # a short read is padded with zeros
            check(ctypes.string_at(buffer, amount), offset)
            if once:
                file.methods = original_methods
        return code

    return _replaced(file, "read", _Read, read)


def hooked_syncs(connection: apsw.Connection, prepare: Callable[[], None], *, of: int) -> AbstractContextManager[None]:
    """Call `prepare` before each sync of a file. Errors and conditions are as for `hooked_reads`."""
    file = _file_of(connection, of)
    original_sync = _Sync(_copy_methods(file).sync)

    def sync(handle: int, flags: int) -> int:
        prepare()
        return int(original_sync(handle, flags))

    return _replaced(file, "sync", _Sync, sync)


@contextmanager
def _replaced(file: _File, name: str, prototype: Callable[..., Any], method: Callable[..., int]) -> Iterator[None]:
    """Replace a method of the file during a `with` block, which raises the first error of the replacement."""
    errors: list[BaseException] = []

    def call(*arguments: int) -> int:
        try:
            return method(*arguments)
        except BaseException as error:  # noqa: BLE001 (it cannot pass through SQLite, and is raised below)
            errors.append(error)
            return apsw.SQLITE_IOERR_DATA

    original_methods = file.methods
    methods = _copy_methods(file)
    callback = prototype(call)  # this reference keeps the callback alive
    setattr(methods, name, ctypes.cast(callback, ctypes.c_void_p).value)
    file.methods = ctypes.addressof(methods)
    try:
        yield
    finally:
        file.methods = original_methods
        if errors:
            raise errors[0]


def prefetcher(connection: apsw.Connection, size_bytes: int) -> Callable[[int], None]:
    """Return a function that reads so many bytes of the database at an offset, and discards them and any error.

    The function bypasses later hooks, and releases the GIL. It uses SQLite's own descriptor, because closing a second
    one would release the locks of the whole process.
    """
    file = _file_of(connection, DATABASE_FILE)
    read = _Read(_copy_methods(file).read)
    buffer = ctypes.create_string_buffer(size_bytes)

    def prefetch(offset: int) -> None:
        read(ctypes.addressof(file), buffer, size_bytes, offset)

    return prefetch


def _copy_methods(file: _File) -> _Methods:
    methods = _Methods()
    version = min(_Methods.from_address(file.methods).version, 3)
    sizes = {1: _Methods.of_version_2.offset, 2: _Methods.of_version_3.offset, 3: ctypes.sizeof(_Methods)}
    ctypes.memmove(ctypes.addressof(methods), file.methods, sizes[version])
    methods.version = version
    return methods


def _file_of(connection: apsw.Connection, file_control: int) -> _File:
    pointer = ctypes.POINTER(_File)()
    connection.file_control("main", file_control, ctypes.addressof(pointer))
    file = pointer.contents
    assert file.methods, "the connection has opened the file"
    return file
