"""Locks a file so that one command at a time edits it, and replaces files without leaving them incomplete."""

from __future__ import annotations

import errno
import fcntl
import os
import threading
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path
from typing import BinaryIO, Final

from raft_engine.common.system.atomic_file import NotDurableError, atomic_file
from raft_engine.common.system.durable import keep_attributes
from raft_engine.common.system.paths import exists
from raftctl.config.warning import warn

_CANNOT_REPLACE: Final = frozenset({errno.EBUSY, errno.EACCES, errno.EPERM, errno.EROFS})
"""The errors of a directory whose files can be overwritten, but not replaced."""
_locked: Final[set[tuple[int, Path]]] = set()
"""The locks that this process holds, each as the id of its thread and the directory."""


@contextmanager
def exclusive(path: str | Path, *, dry_run: bool = False) -> Iterator[None]:
    """Lock a file against other processes and threads that edit it, and wait for them if necessary. Reentrant.

    The lock is on the file's directory, as the file itself is replaced. If the directory cannot be opened,
    the edit goes ahead and reports its own errors. On a file system without locks, a warning is shown.
    A dry run takes no lock, because that would create the directory.
    """
    folder = Path(os.path.realpath(path)).parent
    lock_key = threading.get_ident(), folder
    if dry_run or lock_key in _locked:
        yield
        return
    with ExitStack() as cleanup:
        _locked.add(lock_key)
        cleanup.callback(_locked.discard, lock_key)
        with suppress(OSError):
            folder.mkdir(parents=True, exist_ok=True, mode=0o700)
            handle = os.open(folder, os.O_RDONLY | os.O_DIRECTORY)
            cleanup.callback(os.close, handle)
            _lock_or_warn(handle, folder)
        yield


def _lock_or_warn(handle: int, folder: Path) -> None:
    """Wait for the lock on an open directory. Closing the handle releases it."""
    try:
        fcntl.flock(handle, fcntl.LOCK_EX)
    except OSError as error:
        warn(f"{folder} cannot be locked ({error.strerror}), so a change by another command at the same time may be lost")


def inherit(descriptor: int, target: Path) -> None:
    """Give a new, open file the attributes of the file that it will replace. Warn if the owner cannot be kept."""
    if not keep_attributes(descriptor, target):
        owner = target.stat().st_uid
        warn(f"{target} belonged to user {owner} and now belongs to you; if that user needs it, change it back with chown")


def write_synced(file: BinaryIO, data: bytes) -> None:
    """Write data to an open file, and wait until the data is on disk."""
    file.write(data)
    file.flush()
    os.fsync(file.fileno())


def replace_file(target: Path, data: bytes) -> None:
    """Replace a file atomically and durably, and keep its owner, group and mode.

    A file that cannot be replaced, such as a mount point, is overwritten instead.
    """
    try:
        # If only the sync of the directory fails, the new file is in place, so no error may say that nothing was written.
        with suppress(NotDurableError), atomic_file(target, inherit=inherit) as file:
            file.write(data)
    except OSError as error:
        if error.errno not in _CANNOT_REPLACE or not exists(target):
            raise
        with target.open("wb") as file:
            write_synced(file, data)
