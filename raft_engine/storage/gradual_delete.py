"""Deletes large files gradually, so that syncs on the same disk are not delayed.

Deleting a file frees all its blocks at once. With `mount -o discard` the system reports hundreds of
MiB of free blocks to the disk, and every sync waits meanwhile: 53 ms for a snapshot of 278 MB,
measured. So the name is removed first, and the file, which only the open descriptor reaches then,
is truncated in steps. After a crash the system frees such a file by itself.
"""

from __future__ import annotations

from pathlib import Path
from typing import Final

from raft_engine.common.system.cleanup import on_error
from raft_engine.common.system.pacer import Pacer, paced
from raft_engine.storage.files import Files

STEP_BYTES: Final = 8 * 1024 * 1024


def unname(files: Files, path: Path) -> int:
    """Remove the name of a file and return a descriptor that keeps its content, for `free`.

    Raises:
        OSError: A system call failed.
    """
    descriptor = files.open(path)
    with on_error(files.close, descriptor):
        files.unlink(path)
    return descriptor


def free(files: Files, descriptor: int) -> None:
    """Truncate an unnamed file in steps, and close it. A file that an operator has linked to
    another name is not truncated. This function blocks.

    Raises:
        OSError: A system call failed.
    """
    try:
        if files.has_name(descriptor):
            return
        for size in paced(reversed(range(STEP_BYTES, files.size(descriptor), STEP_BYTES)), Pacer()):
            files.cut(descriptor, size)
    finally:
        files.close(descriptor)
