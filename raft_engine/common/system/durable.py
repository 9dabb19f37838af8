"""Waits until files and the names of files are on the disk, and keeps the attributes of replaced files."""

from __future__ import annotations

import ctypes
import errno
import os
import resource
import stat
from collections.abc import Callable
from contextlib import suppress
from functools import cache
from pathlib import Path
from typing import Final

WRITE_BEHIND_BYTES: Final = 2 * 1024 * 1024
"""A growing file is passed to the disk in steps of this size. A sync of the log waits for earlier
writes, which was measured at 3 to 7 ms for 4 MiB and at hundreds of milliseconds for a whole
snapshot.
"""
_WAIT_BEFORE_AND_WRITE: Final = 1 | 2
"""Source: sync_file_range(2)."""
_ACCESS_LIST: Final = "system.posix_acl_access"
_UNSUPPORTED: Final = frozenset({errno.EINVAL, errno.ENOTSUP})
"""The errors with which some network file systems answer a sync that they do not support."""


def sync(descriptor: int) -> None:
    """Wait until the file is on the disk, where the file system supports that.

    Raises:
        OSError: The sync failed.
    """
    try:
        os.fsync(descriptor)
    except OSError as error:
        if error.errno not in _UNSUPPORTED:
            raise


def write_behind(descriptor: int, end: int = 0) -> None:
    """Wait until the data from the previous call is written, and begin to write the rest of a
    growing file to the disk.

    Nothing is durable before `sync`, which then has little left to do. If the system has no such
    call, the file is synced instead.

    Args:
        end: The offset up to which the file is written. With 0, the whole file is written.

    Raises:
        OSError: The write failed.
    """
    sync_file_range = _sync_file_range()
    if sync_file_range is None:
        sync(descriptor)
    elif sync_file_range(descriptor, 0, end, _WAIT_BEFORE_AND_WRITE) != 0:
        number = ctypes.get_errno()
        if number not in {*_UNSUPPORTED, errno.ENOSYS, errno.EPERM, errno.EINTR}:
            raise OSError(number, os.strerror(number))  # a later sync would not report this error again
        sync(descriptor)


@cache
def _sync_file_range() -> Callable[[int, int, int, int], int] | None:
    function = getattr(ctypes.CDLL(None, use_errno=True), "sync_file_range", None)
    if function is not None:
        function.argtypes = (ctypes.c_int, ctypes.c_int64, ctypes.c_int64, ctypes.c_uint)
    return function


def drop_cache(descriptor: int) -> None:
    """Drop the synced parts of a file from the kernel's cache, where the system supports that."""
    if hasattr(os, "posix_fadvise"):
        with suppress(OSError):
            os.posix_fadvise(descriptor, 0, 0, os.POSIX_FADV_DONTNEED)


def sync_directory(path: Path) -> None:
    """Wait until new, renamed and removed names in the directory are on the disk.

    Raises:
        OSError: The directory cannot be opened or synced.
    """
    descriptor = os.open(path, os.O_RDONLY | os.O_DIRECTORY | os.O_CLOEXEC)
    try:
        sync(descriptor)
    finally:
        os.close(descriptor)


def keep_attributes(descriptor: int, target: Path) -> bool:
    """Give an open new file the owner, group, mode and access control list of the file that it will replace.

    Returns:
        False if this user may not give the file that owner. Otherwise True, even if there is no
            regular file to replace.

    Raises:
        OSError: A system call failed.
    """
    try:
        old = target.lstat()
    except FileNotFoundError:
        return True
    if not stat.S_ISREG(old.st_mode):
        return True
    # Two calls, because a user who may not change the owner may still be allowed to change the group.
    with suppress(OSError):
        os.fchown(descriptor, -1, old.st_gid)
    with suppress(OSError):
        os.fchown(descriptor, old.st_uid, -1)
    with suppress(OSError):  # most files have no access control list, and some file systems have no modes
        os.fchmod(descriptor, stat.S_IMODE(old.st_mode) & 0o777)
        if hasattr(os, "setxattr"):  # only Linux has it
            os.setxattr(descriptor, _ACCESS_LIST, os.getxattr(target, _ACCESS_LIST))
    return os.fstat(descriptor).st_uid == old.st_uid


def blocks_read() -> int:
    """Return how many blocks this thread has read from a disk."""
    return resource.getrusage(resource.RUSAGE_THREAD).ru_inblock
