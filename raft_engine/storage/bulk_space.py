"""Keeps disk space free for the log during bulk work: a snapshot transfer, a backup, a long read
of the store (a view), or the conversion of its database to a newer format.

The node follows these rules. This module checks the first. The write-ahead log is that of the key-value
store's database, which grows as long as any read of the database lasts.

- A file for bulk work is written only if 32 MiB stay free, or the size of the file if that is less.
- If the write-ahead log exceeds 256 MiB or a quarter of the remaining space, a transfer or a backup
  continues from a temporary copy, provided that the copy fits.
- If the free space falls below the size of the write-ahead log plus 32 MiB, the node cancels all bulk
  work that reads the store, and empties the write-ahead log.
- A leader that has no space for a full snapshot logs that, and tries again after up to a minute.
- The alarm `wal_held` is raised after one of the node's own reads has lasted 15 minutes. For a read by
  another process, 10 seconds are enough once the write-ahead log has 32 MiB.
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
    free = files.free_bytes(directory)
    needed = size_bytes + min(size_bytes + written_bytes, BULK_RESERVE_BYTES)
    if free < needed:
        sizes = f"it needs {needed / 2**20:.1f} MiB of free disk space, and {free / 2**20:.1f} MiB are free"
        raise SnapshotDeferred(f"{sizes} (free some space on the node's disk, or enlarge it)")
