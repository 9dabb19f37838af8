"""Waits until files and the names of files are on the disk."""

from __future__ import annotations

import errno
import os
from pathlib import Path
from typing import Final

_UNSUPPORTED: Final = frozenset({errno.EINVAL, errno.ENOTSUP})
"""What some network file systems answer, which write without being asked or cannot say when."""


def sync(descriptor: int) -> None:
    """Wait until the file is on the disk, where the file system supports that. May raise OSError."""
    try:
        os.fsync(descriptor)
    except OSError as error:
        if error.errno not in _UNSUPPORTED:
            raise


def sync_directory(path: Path) -> None:
    """Wait until new, renamed and removed names in the directory are on the disk.

    May raise OSError.
    """
    descriptor = os.open(path, os.O_RDONLY | os.O_DIRECTORY | os.O_CLOEXEC)
    try:
        sync(descriptor)
    finally:
        os.close(descriptor)
