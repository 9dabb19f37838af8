"""Keeps disk space free for the log during bulk work: a snapshot transfer, a backup, a view or a
conversion.
"""

from __future__ import annotations

from pathlib import Path

from raft_engine.common.limits import BULK_RESERVE_BYTES
from raft_engine.errors import SnapshotDeferred
from raft_engine.storage.files import Files


def require_space(files: Files, directory: Path, size_bytes: int, written_bytes: int = 0) -> None:
    """Check that bulk work may write `size_bytes` more, in addition to the `written_bytes` that it
    has already written.

    The work must leave as much space free as it uses in total, but never has to leave more than the
    reserve.

    Raises:
        SnapshotDeferred: Too little space would be left.
        OSError: The directory is gone.
    """
    free, needed = files.free_bytes(directory), size_bytes + min(size_bytes + written_bytes, BULK_RESERVE_BYTES)
    if free < needed:
        sizes = f"it needs {needed / 2**20:.1f} MiB of free disk space, and {free / 2**20:.1f} MiB are free"
        raise SnapshotDeferred(f"{sizes} (free some space on the node's disk, or enlarge it)")
