"""The creation time of a file, which distinguishes a copy from the original.

A copied file has a new creation time, whatever tool copied it and whatever times that tool sets.
Renaming, remounting, changing owner or mode, a power failure and a new kernel keep the creation
time. An image of the whole disk keeps the creation time too, so only peers can detect such a copy.
Python does not report this time on Linux, so statx(2) is called directly.
"""

from __future__ import annotations

import ctypes
import functools
import os
import struct
from collections.abc import Callable
from pathlib import Path
from typing import Any, Final

_AT_FDCWD: Final = -100
_AT_SYMLINK_NOFOLLOW: Final = 0x100
_STATX_BTIME: Final = 0x800
_STATX_BYTES: Final = 256
_BTIME_AT: Final = 80


def created_at(path: Path) -> str:
    """Return the creation time of the file at `path` in nanoseconds. The result is empty if there
    is no such file, or if the file system does not store that time.
    """
    statx = _statx()
    if statx is None:
        return ""
    buffer = ctypes.create_string_buffer(_STATX_BYTES)
    if statx(_AT_FDCWD, os.fsencode(path), _AT_SYMLINK_NOFOLLOW, _STATX_BTIME, buffer) != 0:
        return ""
    (mask,) = struct.unpack_from("=I", buffer, 0)
    seconds, nanoseconds = struct.unpack_from("=qI", buffer, _BTIME_AT)
    return str(seconds * 1_000_000_000 + nanoseconds) if mask & _STATX_BTIME and seconds else ""


@functools.cache
def _statx() -> Callable[..., Any] | None:
    """Return `statx` of the C library, or None if the library lacks it (musl before 1.2.5, and
    other systems).
    """
    function = getattr(ctypes.CDLL(None), "statx", None)
    return function if callable(function) else None
