"""Tells a dry run whether a file could be written."""

from __future__ import annotations

import errno
import os
import stat
from pathlib import Path

from raft_engine.common.system.paths import is_directory


def check_writable(path: Path, *, replaces: bool = False, makes_directories: bool = False) -> None:
    """Raise the error that creating a file would raise, as far as that is known without writing.

    Call it in place of the write, inside the same handler of errors, so that both refusals are the same.

    Args:
        replaces: The write may replace an existing file.
        makes_directories: The write creates the directories that are missing.

    Raises:
        OSError: The write would fail.
    """
    if not replaces and os.path.lexists(path):
        raise _error(errno.EEXIST, path)
    directory = path.absolute().parent
    if makes_directories:
        if os.path.lexists(directory) and not is_directory(directory):
            raise _error(errno.EEXIST, directory)  # as `mkdir` would
        while not os.path.lexists(directory):
            directory = directory.parent
    if not stat.S_ISDIR(directory.stat().st_mode):
        raise _error(errno.ENOTDIR, directory)
    if not os.access(directory, os.W_OK | os.X_OK):
        is_read_only = os.statvfs(directory).f_flag & os.ST_RDONLY
        raise _error(errno.EROFS if is_read_only else errno.EACCES, directory)


def _error(number: int, path: Path) -> OSError:
    return OSError(number, os.strerror(number), str(path))
