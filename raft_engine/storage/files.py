"""All calls that access the disk, with one method for each call, and the stores' other inputs from
outside.

Stores access the disk only through this class, so a test can replace it with one that records,
delays, truncates or fails calls. Files are private to their owner and never opened through a
symbolic link.
Source: Pillai et al., "All File Systems Are Not Created Equal" (OSDI 2014).
"""

from __future__ import annotations

import errno
import fcntl
import os
import secrets
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from datetime import UTC, datetime
from pathlib import Path
from typing import Final

from raft_engine.common.system.durable import drop_cache, write_behind
from raft_engine.common.system.forks import close_in_children
from raft_engine.common.system.paths import is_directory
from raft_engine.errors import StorageFailed
from raft_engine.storage.creation_time import created_at
from raft_engine.storage.disk_calls import DiskCall
from raft_engine.storage.disk_space import disk_space
from raft_engine.storage.spare_descriptors import SPARES

FILE_MODE: Final = 0o600
DIRECTORY_MODE: Final = 0o700
ZERO_CHUNK_BYTES: Final = 64 * 1024
"""The number of bytes zeroed in one call. Linux caches a file in units as large as the writes that
filled it (folios), and ext4 visits every block of a unit for each later write and sync."""

_THEN_WAIT: Final = "then start the node again unless it returns by itself"
NO_SPACE_ADVICE: Final = (
    f"free space on this disk, {_THEN_WAIT}; enlarge the disk rather than delete the node's files; "
    "if space is left, check the quota and the inodes (df -i)"
)
DISK_FAILS_ADVICE: Final = "the disk or its driver is failing: check the kernel log, replace the disk, then rejoin the node"
_ADVICE: Final = {
    errno.ENOSPC: NO_SPACE_ADVICE,
    errno.EDQUOT: f"raise the quota or free space, {_THEN_WAIT}",
    errno.EFBIG: "raise the limit on file sizes (LimitFSIZE=, ulimit -f), then start the node again",
    errno.EIO: DISK_FAILS_ADVICE,
    errno.EROFS: "the file system is read-only: check the kernel log, remount it, then start the node again",
    errno.ENOENT: "a file or directory is not where it was: check the data directory's path, links and mounts, then start the node again",
    errno.EMFILE: f"allow the process more open files (LimitNOFILE=, ulimit -n), {_THEN_WAIT}",
    errno.EACCES: "check owner and mode of the data directory, then start the node again",
}
NO_SPACE: Final = (errno.ENOSPC, errno.EDQUOT)
_TRANSIENT: Final = (*NO_SPACE, errno.EIO, errno.EMFILE, errno.ENFILE)
"""The errors that may go away by themselves, so that the node tries to start its engine again."""


class SyncError(OSError):
    """A sync has failed. The kernel may have dropped the data, so a second sync would succeed and prove nothing."""


def _sync(call: Callable[[int], None], descriptor: int) -> None:
    try:
        call(descriptor)
    except OSError as error:
        raise SyncError(*error.args) from error


class Files:
    """The file system, with one method for each system call, so that tests can replace it.

    Files are private to their owner and never opened through a symbolic link. Every method raises
    the `OSError` of the operating system.
    """

    def reserve_descriptors(self) -> None:
        """Reserve some file descriptors, so that stores work even when the process has run out."""
        SPARES.keep()

    def open(self, path: Path, *, create: bool = False, write: bool = True) -> int:
        """Return a descriptor for a file.

        Args:
            path: The file.
            create: Create it if it does not exist.
            write: Open it for writing as well as reading.
        """
        flags = os.O_CLOEXEC | os.O_NOFOLLOW | (os.O_RDWR if write else os.O_RDONLY)
        if create:
            flags |= os.O_CREAT
        return SPARES.open(path, flags, FILE_MODE)

    def close(self, descriptor: int) -> None:
        """Close `descriptor`."""
        SPARES.close(descriptor)

    def size(self, descriptor: int) -> int:
        """Return the size of the file open as `descriptor`."""
        return os.fstat(descriptor).st_size

    def pread(self, descriptor: int, count: int, offset: int) -> bytes:
        """Return a part of a file.

        Args:
            descriptor: The open file.
            count: The number of bytes. Fewer are returned only at the end of the file.
            offset: The position of the first byte.
        """
        data = os.pread(descriptor, count, offset)
        while len(data) < count:
            more = os.pread(descriptor, count - len(data), offset + len(data))
            if not more:
                break
            data += more
        return data

    def read_whole(self, path: Path) -> bytes:
        """Return the content of the file at `path`."""
        with open_file(self, path, write=False) as descriptor:
            return self.pread(descriptor, self.size(descriptor), 0)

    def pwrite(self, descriptor: int, data: bytes, offset: int) -> None:
        """Write bytes completely, even if the system takes them in parts.

        Args:
            descriptor: The open file.
            data: The bytes.
            offset: The position of the first byte.
        """
        written = os.pwrite(descriptor, data, offset)
        while written < len(data):
            written += os.pwrite(descriptor, memoryview(data)[written:], offset + written)

    def cut(self, descriptor: int, size: int) -> None:
        """Truncate a file.

        Args:
            descriptor: The open file.
            size: Its new size.
        """
        os.ftruncate(descriptor, size)

    def fdatasync(self, descriptor: int) -> None:
        """Make the content of the file open as `descriptor` durable."""
        _sync(os.fdatasync, descriptor)

    def write_behind(self, descriptor: int) -> None:
        """Begin to write the file open as `descriptor` to the disk, so that its sync will be short.

        In a subclass, this method calls `fdatasync`, because the descriptors of a subclass need not
        be real file descriptors.
        """
        if type(self) is Files:
            _sync(write_behind, descriptor)
        else:
            self.fdatasync(descriptor)

    def fsync(self, descriptor: int) -> None:
        """Make the content and the metadata of the file open as `descriptor` durable."""
        _sync(os.fsync, descriptor)

    def drop_cache(self, descriptor: int) -> None:
        """Let the next read of the synced file open as `descriptor` reach the disk.

        In a subclass, this method does nothing, because its descriptors need not be real file descriptors.
        """
        if type(self) is Files:
            drop_cache(descriptor)

    def fsync_dir(self, path: Path) -> None:
        """Make creations, renames and removals in `path` durable."""
        descriptor = SPARES.open(path, os.O_RDONLY | os.O_DIRECTORY | os.O_CLOEXEC)
        try:
            _sync(os.fsync, descriptor)
        finally:
            SPARES.close(descriptor)

    def rename(self, source: Path, target: Path) -> None:
        """Rename a file or directory atomically. `fsync_dir` makes the change durable.

        Args:
            source: The present path.
            target: The new path. A file there is replaced.
        """
        os.rename(source, target)  # noqa: PTH104 (one call per method)

    def unlink(self, path: Path) -> None:
        """Remove the file at `path`."""
        os.unlink(path)  # noqa: PTH108

    def mkdir(self, path: Path) -> None:
        """Create the directory `path`."""
        os.mkdir(path, DIRECTORY_MODE)  # noqa: PTH102

    def make_parents(self, path: Path) -> None:
        """Create the missing parents of `path`."""
        path.parent.mkdir(parents=True, exist_ok=True)

    def rmdir(self, path: Path) -> None:
        """Remove the empty directory `path`."""
        os.rmdir(path)  # noqa: PTH106

    def exists(self, path: Path) -> bool:
        """Return whether `path` exists, also as a broken link."""
        return os.path.lexists(path)

    def is_directory(self, path: Path) -> bool:
        """Return whether `path` is a directory, and not a link to one."""
        return is_directory(path) and not path.is_symlink()

    def names(self, path: Path) -> list[str]:
        """Return the sorted names in the directory `path`; none if it does not exist."""
        try:
            with SPARES.lent(1):
                return sorted(os.listdir(path))  # noqa: PTH208
        except FileNotFoundError:
            return []

    def owner_and_mode(self, path: Path) -> tuple[int, int]:
        """Return the user id and the mode of `path`."""
        status = os.stat(path)  # noqa: PTH116
        return status.st_uid, status.st_mode

    def set_mode(self, path: Path, mode: int) -> None:
        """Change permissions.

        Args:
            path: The file or directory.
            mode: The permission bits.
        """
        os.chmod(path, mode)  # noqa: PTH101

    def created_at(self, path: Path) -> str:
        """Return the creation time of `path`, which differs in a copy, or "" if it is unknown."""
        return created_at(path)

    def free_bytes(self, path: Path) -> int:
        """Return how much an ordinary user can still write in the directory `path`, within its disk and its quotas."""
        return disk_space(path).free_bytes

    def is_still_at(self, descriptor: int, path: Path) -> bool:
        """Return whether an open file has been neither moved nor replaced.

        Args:
            descriptor: The open file.
            path: Where it should be.
        """
        try:
            there = os.lstat(path)
        except FileNotFoundError, NotADirectoryError:
            return False
        return os.path.samestat(os.fstat(descriptor), there)

    def has_name(self, descriptor: int) -> bool:
        """Return whether any hard link still leads to the file open as `descriptor`."""
        return os.fstat(descriptor).st_nlink > 0

    def lock(self, descriptor: int) -> None:
        """Lock the file open as `descriptor` exclusively, without waiting.

        Raises:
            BlockingIOError: The file is locked already.
        """
        fcntl.flock(descriptor, fcntl.LOCK_EX | fcntl.LOCK_NB)
        close_in_children(descriptor)

    def random_bits(self, count: int) -> int:
        """Return a random number of `count` bits, for incarnations, salts and names."""
        return secrets.randbits(count)

    def utc_now(self) -> datetime:
        """Return the time of day, for names that people read."""
        return datetime.now(UTC)

    def zero(self, descriptor: int, since: int, until: int) -> None:
        """Overwrite a range of a file with zeros.

        Args:
            descriptor: The open file.
            since: The position of the first byte.
            until: The position after the last byte.
        """
        zeros = bytes(min(ZERO_CHUNK_BYTES, max(0, until - since)))
        for offset in range(since, until, ZERO_CHUNK_BYTES):
            self.pwrite(descriptor, zeros[: until - offset], offset)

    def replace(self, path: Path, data: bytes) -> None:
        """Replace the content of a file atomically and durably.

        Args:
            path: The file, which need not exist.
            data: Its new content.
        """
        building = path.with_name(path.name + ".tmp")
        with DiskCall(path):
            with open_file(self, building, create=True) as descriptor:
                self.cut(descriptor, 0)
                self.pwrite(descriptor, data, 0)
                self.fsync(descriptor)
            self.rename(building, path)
            self.fsync_dir(path.parent)


def storage_failed(error: OSError, doing: str, path: Path) -> StorageFailed:
    """Return the exception for a failed disk call: the operation, the path, the name of the error,
    and the remedy.
    """
    name = errno.errorcode.get(error.errno or 0, "OSError")
    advice = _ADVICE.get(error.errno or 0, "check the disk and the system log, then start the node again")
    if name == "EACCES" and doing == "opening the data directory" and not os.path.lexists(path):
        advice = "this user cannot create it: choose another data directory, or create it with this user as its owner"
    message = f"{doing} failed with {name}: {error.strerror or error} ({error.filename or path})"
    may_pass = error.errno in _TRANSIENT and not isinstance(error, SyncError)
    return StorageFailed(message, error_name=name, hint=advice, may_pass=may_pass)


@contextmanager
def disk_errors(doing: str, path: Path) -> Iterator[None]:
    """Translate an `OSError` of the block with `storage_failed`."""
    try:
        yield
    except OSError as error:
        raise storage_failed(error, doing, path) from error


@contextmanager
def open_file(files: Files, path: Path, **options: bool) -> Iterator[int]:
    """Yield a descriptor that is closed after the block. `options` are those of `Files.open`."""
    descriptor = files.open(path, **options)
    try:
        yield descriptor
    finally:
        files.close(descriptor)


def size_or_zero(path: Path) -> int:
    """Return the size of a file on a real disk, or 0 if the file does not exist."""
    try:
        return path.stat().st_size
    except FileNotFoundError:
        return 0


def unlink_if_present(files: Files, path: Path) -> None:
    if files.exists(path):
        files.unlink(path)


def replace_unsynced(files: Files, path: Path, data: bytes) -> None:
    """Replace the content of a file atomically. After a loss of power, the file may be old or empty."""
    building = path.with_name(f"{path.name}.tmp")
    with DiskCall(path):
        with open_file(files, building, create=True) as descriptor:
            files.cut(descriptor, 0)
            files.pwrite(descriptor, data, 0)
        files.rename(building, path)


def make_directory(directory: Path, files: Files) -> None:
    """Create a directory unless it exists, and make its name durable."""
    if not files.exists(directory):
        files.mkdir(directory)
    files.fsync_dir(directory.parent)  # a killed process may have left the name unsynced


def sync_directories(files: Files, *directories: Path) -> None:
    """Make the names in these directories durable. A directory that does not exist is skipped."""
    for directory in directories:
        if files.exists(directory):
            files.fsync_dir(directory)
