"""The disk space that bulk work leaves to the log: a transfer, a backup, a view or a conversion."""

from __future__ import annotations

from pathlib import Path

from raft_engine.common.limits import BULK_RESERVE_BYTES
from raft_engine.errors import SnapshotDeferred
from raft_engine.storage.files import Files


def require_space(files: Files, directory: Path, size_bytes: int, written_bytes: int = 0) -> None:
    """Check that bulk work may write `size_bytes` more, after the `written_bytes` that it has on the disk.

    It must leave as much as it takes in all, but no more than the reserve.

    Raises:
        SnapshotDeferred: Less would be left.
        OSError: The directory is gone.
    """
    free, needed = files.free_bytes(directory), size_bytes + min(size_bytes + written_bytes, BULK_RESERVE_BYTES)
    if free < needed:
        raise SnapshotDeferred(f"it needs {needed / 2**20:.1f} MiB of free disk space, and {free / 2**20:.1f} MiB are free")
