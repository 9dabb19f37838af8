"""The file `log/point`, which lets a node start although its snapshot was deleted.

A state machine on disk still has the data of a lost snapshot. But after a purge, only the snapshot
says who the members were. So a node keeps that description beside its log too, in the format of a
point (a snapshot without data). The start puts the point in the snapshot's place, and checks the
state machine against it.

The file is never synced. So it counts only if its checksum
matches, and if the log continues from its entry.
"""

from __future__ import annotations

from contextlib import suppress
from pathlib import Path
from typing import Final

from raft_engine.errors import StorageError
from raft_engine.storage.consistency_check import continues
from raft_engine.storage.disk_calls import DiskCall
from raft_engine.storage.files import Files, open_file
from raft_engine.storage.interface import LogState
from raft_engine.storage.log.segment_log import LOG_DIRECTORY
from raft_engine.storage.snapshot_format import encode_point, new_point, read_meta
from raft_engine.types.snapshot import SnapshotMeta

POINT_NAME: Final = "point"


def write_spare_point(directory: Path, files: Files, snapshot: SnapshotMeta) -> None:
    """Describe the newest snapshot. A failure is ignored, because a node works without the file."""
    path = directory / LOG_DIRECTORY / POINT_NAME
    data = b"".join(encode_point(new_point(snapshot.last_log_id, snapshot.membership, snapshot.size_bytes, 0)))
    with suppress(OSError), DiskCall(path), open_file(files, path, create=True) as descriptor:
        files.pwrite(descriptor, data, 0)
        files.cut(descriptor, len(data))


def read_spare_point(directory: Path, files: Files, log: LogState) -> SnapshotMeta | None:
    """Return the point, if it is intact and covers all purged entries of this log."""
    path = directory / LOG_DIRECTORY / POINT_NAME
    try:
        data = files.read_whole(path)
        point = read_meta(lambda offset, count: data[offset : offset + count], len(data), str(path))
    except OSError, StorageError:
        return None
    fits = point.last_log_id.index >= log.purged.index and continues(log, point.last_log_id)
    return point if fits and point.is_point else None
