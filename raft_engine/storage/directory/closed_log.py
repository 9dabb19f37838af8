"""Measures and purges the log of a stopped engine, without a free block on the disk.

The log is not opened, because that writes a seal, which may lengthen a segment. The only write goes to the marks,
which are overwritten in place.

The purge ends at the end of a full segment. That entry is durable, because a segment is synced before the next
one begins, and the next header has its id. As in every purge, the marks are durable before a segment is removed,
so a start completes what a crash has interrupted.
"""

from __future__ import annotations

from contextlib import closing
from itertools import pairwise
from pathlib import Path
from typing import NamedTuple

import msgspec

from raft_engine.errors import Damaged
from raft_engine.storage.consistency_check import older_than_point
from raft_engine.storage.directory.data_dir import STATE_MACHINE_DIRECTORY, has_state_files
from raft_engine.storage.directory.state_note import read_note
from raft_engine.storage.directory.wipe_plans import PLAN_NAMES
from raft_engine.storage.files import Files, disk_errors, open_file
from raft_engine.storage.generations import check_generation
from raft_engine.storage.log.checks import (
    MARKS_MAGIC,
    MARKS_NAME,
    LogMarks,
    check_owner,
    check_segment_header,
    check_segment_names,
    load_segment,
    paths_in_log,
    read_segment_header,
    segment_paths,
)
from raft_engine.storage.log.damage_note import load_note
from raft_engine.storage.log.format import Scan
from raft_engine.storage.log.index import SegmentIndex, read_index
from raft_engine.storage.log.removal import remove_segment
from raft_engine.storage.log.segment_log import LOG_DIRECTORY
from raft_engine.storage.log.spare_segment import spare_paths
from raft_engine.storage.log_reading import newest_snapshot, read_marks
from raft_engine.storage.recovery_hints import REBUILD_NODE_HINT
from raft_engine.storage.snapshot_files import SNAPSHOT_DIRECTORY, received_path
from raft_engine.storage.two_slots import TwoSlots
from raft_engine.types.log_id import BEFORE_LOG, LogId
from raft_engine.types.membership import StoredMembership
from raft_engine.types.snapshot import NO_SNAPSHOT, SnapshotMeta


class _Segment(NamedTuple):
    path: Path
    size: int
    last: LogId
    memberships: tuple[StoredMembership, ...]


class ClosedLog(NamedTuple):
    """What the files say about a log that is not open.

    Attributes:
        segments: The segments of the log, oldest first.
        unused_bytes: The size of the spare files, and of the segments whose removal was interrupted.
    """

    marks: LogMarks = LogMarks()
    snapshot: SnapshotMeta = NO_SNAPSHOT
    segments: tuple[_Segment, ...] = ()
    unused_bytes: int = 0

    @property
    def last(self) -> LogId:
        return self.segments[-1].last if self.segments else self.marks.purged

    @property
    def membership(self) -> StoredMembership:
        """The newest configuration."""
        logged = [stored for segment in self.segments for stored in segment.memberships]
        return max([self.snapshot.membership, *logged], key=lambda stored: stored.log_id)

    @property
    def size_bytes(self) -> int:
        return sum(segment.size for segment in self.segments)

    def covered_segments(self, upto: int) -> list[_Segment]:
        """Return the full segments that end neither after `upto` nor after the snapshot."""
        limit = min(upto, self.snapshot.last_log_id.index)
        return [segment for segment in self.segments[:-1] if segment.last.index <= limit]

    def purgeable_bytes(self, upto: int) -> int:
        """Return how much a purge up to this index frees."""
        return self.unused_bytes + sum(segment.size for segment in self.covered_segments(upto))


def read_closed_log(path: Path, files: Files) -> ClosedLog:
    """Describe the log of a data directory. A log that a wipe has begun to move counts as empty.

    Raises:
        Damaged: The node's data is damaged, so the log may be the only good copy, and must not be purged.
        StorageError: A later version wrote the data.
        StorageFailed: The disk failed.
    """
    directory = path / LOG_DIRECTORY
    with disk_errors("reading the log", directory):
        if not files.exists(directory / MARKS_NAME) or any(files.exists(path / name) for name in PLAN_NAMES):
            return ClosedLog()
        check_generation(path, files)
        marks = read_marks(path, files)
        segments = _read_segments(directory, marks, files)
        snapshot, _chunks = newest_snapshot(path, files) or (NO_SNAPSHOT, ())
        _check_state_machine(path, snapshot, files)
        unused = [*spare_paths(directory, files), *_segments_outside(directory, marks, files)]
        return ClosedLog(marks, snapshot, segments, sum(_size(file, files) for file in unused))


def purge_closed_log(path: Path, upto: int, files: Files) -> int:
    """Delete the spare files and the `covered_segments`, and return the bytes freed.

    The caller holds the lock of the data directory, and keeps its stores closed.

    Raises:
        StorageError: As for `read_closed_log`, or the snapshot is corrupt. Nothing was deleted.
        StorageFailed: The disk failed.
    """
    log = read_closed_log(path, files)
    if not log.purgeable_bytes(upto):
        return 0
    directory = path / LOG_DIRECTORY
    marks = log.marks
    with disk_errors("purging the log", directory):
        if covered := log.covered_segments(upto):
            _verify_and_sync_snapshot(path, files)
            marks = msgspec.structs.replace(marks, purged=covered[-1].last)
        # The spare files go first, because a file system that copies on write needs a block even for the marks.
        for spare in spare_paths(directory, files):
            files.unlink(spare)
        files.fsync_dir(directory)
        encoded = msgspec.msgpack.encode(marks)
        with closing(TwoSlots(files, directory / MARKS_NAME, MARKS_MAGIC, encoded)) as marks_file:
            marks_file.write(encoded)
            marks_file.sync()
        for segment in _segments_outside(directory, marks, files):
            remove_segment(files, segment)
        files.fsync_dir(directory)
    return log.purgeable_bytes(upto)


def _read_segments(directory: Path, marks: LogMarks, files: Files) -> tuple[_Segment, ...]:
    """Check that the segments form one log. A segment's records are read only if it has no valid index."""
    paths = paths_in_log(segment_paths(directory, files), marks)
    check_segment_names(paths, marks, directory)
    note = load_note(directory, files)
    if note is not None and any(path.name == note.segment for path in paths):
        raise note.error(directory)
    headers = {path: read_segment_header(path, files) for path in paths}
    following = {path: headers[next_path][0] for path, next_path in pairwise(paths)}
    segments: list[_Segment] = []
    for path, (header, size) in headers.items():
        previous = segments[-1].last if segments else None
        check_owner(header, path, marks)
        check_segment_header(header, path, previous)
        index = read_index(files, path, size) if path in following else None
        content: SegmentIndex | Scan
        if index is not None and index.describes(header, size, following[path]):
            content = index
        else:
            _header, content = load_segment(files.read_whole(path), path, previous, marks, is_newest=path not in following)
        segments.append(_Segment(path, size, content.last, tuple(content.memberships)))
    return tuple(segments)


def _check_state_machine(path: Path, snapshot: SnapshotMeta, files: Files) -> None:
    """Refuse a state machine that is known to be damaged, or that has lost the files to which a point refers."""
    directory = path / STATE_MACHINE_DIRECTORY
    note = read_note(directory)
    if damage := note.reason or note.differs:
        raise Damaged(f"the state machine is damaged: {damage}", path=str(directory), hint=REBUILD_NODE_HINT)
    if not snapshot.is_point or has_state_files(path, files):
        return
    if not files.exists(received_path(path / SNAPSHOT_DIRECTORY, snapshot)):
        raise older_than_point(BEFORE_LOG, snapshot.last_log_id, directory)


def _verify_and_sync_snapshot(path: Path, files: Files) -> None:
    """Read the newest snapshot, and sync its name, which a killed process may have left only in the kernel's memory."""
    found = newest_snapshot(path, files)
    if found is None:
        raise Damaged("the snapshot was removed", path=str(path / SNAPSHOT_DIRECTORY))
    snapshot, chunks = found
    if not snapshot.is_point:
        for _verified_chunk in chunks:
            pass
    files.fsync_dir(path / SNAPSHOT_DIRECTORY)


def _segments_outside(directory: Path, marks: LogMarks, files: Files) -> list[Path]:
    """Return the segment files that are no part of a log with these marks, oldest first."""
    on_disk = segment_paths(directory, files)
    return sorted(set(on_disk.values()) - set(paths_in_log(on_disk, marks)))


def _size(path: Path, files: Files) -> int:
    with open_file(files, path, write=False) as descriptor:
        return files.size(descriptor)
