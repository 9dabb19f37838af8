"""Measures what takes the space on the disk of a data directory. It reads only metadata, and needs no running engine."""

from __future__ import annotations

import os
from collections.abc import Iterable, Iterator
from contextlib import suppress
from pathlib import Path
from typing import Final, NamedTuple

from raft_engine.common.system.paths import is_file
from raft_engine.storage.directory.data_dir import STATE_MACHINE_DIRECTORY
from raft_engine.storage.directory.wipe_plans import RETIRED_PATTERN
from raft_engine.storage.disk_space import disk_space
from raft_engine.storage.early_copy_file import EARLY_COPY_GLOB
from raft_engine.storage.files import disk_errors
from raft_engine.storage.log.segment_log import LOG_DIRECTORY
from raft_engine.storage.snapshot_files import SNAPSHOT_DIRECTORY

_BLOCK_BYTES: Final = 512
"""The unit of `st_blocks`."""


class DiskUsage(NamedTuple):
    """The size of a disk or quota, and the allocated bytes of each kind of file. `other_bytes` is the rest of what is in use."""

    disk_bytes: int
    log_bytes: int
    state_bytes: int
    snapshot_bytes: int
    retired_bytes: int
    other_bytes: int


def measure_disk(path: Path) -> DiskUsage:
    """Return the usage of the disk that holds the data directory `path`. A file with several names counts once.

    Raises:
        StorageFailed: The disk failed, or the directory is gone.
    """
    with disk_errors("measuring the data directory", path):
        device = path.stat().st_dev
        counted: set[int] = set()

        def allocated(*paths: Path) -> int:
            blocks = {file.st_ino: file.st_blocks for file in _files_in(paths) if file.st_dev == device}
            new_files = blocks.keys() - counted
            counted.update(new_files)
            return _BLOCK_BYTES * sum(blocks[inode] for inode in new_files)

        log = allocated(path / LOG_DIRECTORY)
        state = allocated(path / STATE_MACHINE_DIRECTORY)
        snapshots = allocated(path / SNAPSHOT_DIRECTORY, *path.glob(EARLY_COPY_GLOB))
        retired = allocated(*(one for one in path.iterdir() if RETIRED_PATTERN.fullmatch(one.name)))
        disk = disk_space(path)
    other = max(0, disk.used_bytes - log - state - snapshots - retired)
    return DiskUsage(disk.total_bytes, log, state, snapshots, retired, other)


def _files_in(paths: Iterable[Path]) -> Iterator[os.stat_result]:
    """Yield each path that is a file, and the files below each other path."""
    for path in paths:
        below = (Path(parent, name) for parent, _subdirectories, names in os.walk(path) for name in names)
        for file in [path] if is_file(path) else below:
            with suppress(FileNotFoundError):  # the engine deletes files meanwhile
                yield file.lstat()
