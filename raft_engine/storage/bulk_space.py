"""The disk space that bulk work leaves to the log: a transfer, a backup, a view or a conversion."""

from __future__ import annotations

from pathlib import Path
from typing import Final

from raft_engine.errors import SnapshotDeferred
from raft_engine.storage.files import Files

RESERVE_BYTES: Final = 32 * 1024 * 1024
"""The size of two segments of the log."""


def require_space(files: Files, directory: Path, size_bytes: int) -> None:
    """Check that bulk work may write `size_bytes` more.

    Raises:
        SnapshotDeferred: Less than the reserve would be left.
        OSError: The directory is gone.
    """
    free, needed = files.free_bytes(directory), size_bytes + RESERVE_BYTES
    if free < needed:
        raise SnapshotDeferred(f"it needs {needed / 2**20:.1f} MiB of free disk space, and {free / 2**20:.1f} MiB are free")
