"""Reads entries and snapshots from a data directory without opening it as a node, with one segment
in memory at a time.

No file is written and no lock is taken.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from contextlib import suppress
from itertools import pairwise
from pathlib import Path
from typing import Final

from raft_engine.errors import Damaged, StorageError
from raft_engine.storage.files import Files, open_file
from raft_engine.storage.log.checks import MARKS_MAGIC, MARKS_NAME, LogMarks, decode_marks, load_segment, segment_paths
from raft_engine.storage.log.format import Scan, SegmentHeader, decode_segment_header, scan_segment
from raft_engine.storage.log.segment_log import LOG_DIRECTORY
from raft_engine.storage.snapshot_files import SNAPSHOT_DIRECTORY, SNAPSHOT_SUFFIX, read_own_meta
from raft_engine.storage.snapshot_format import read_chunks
from raft_engine.storage.two_slots import newest_slot, read_slots
from raft_engine.types.entry import Entry, decode_record
from raft_engine.types.ids import LogIndex
from raft_engine.types.log_id import LogId
from raft_engine.types.snapshot import SnapshotMeta

FIRST: Final = LogIndex(1)
LAST: Final = LogIndex(2**63 - 1)
"""A value for the end of a range, which means "up to the last entry"."""


def read_marks(path: Path, files: Files) -> LogMarks:
    """Return the marks of the log in a data directory.

    Raises:
        Damaged: The stored data is corrupt.
        NewerFormat: A later version wrote the data.
        OSError: A system call failed.
    """
    marks_path = path / LOG_DIRECTORY / MARKS_NAME
    with open_file(files, marks_path, write=False) as descriptor:
        slots = read_slots(files, descriptor, MARKS_MAGIC, str(marks_path))
    return decode_marks(newest_slot(slots, str(marks_path)).value, marks_path)


def last_log_id(path: Path, files: Files) -> LogId:
    """Return the last entry of the log in a data directory, or the last purged entry if the log is
    empty.

    Raises:
        Damaged: The stored data is corrupt.
        NewerFormat: A later version wrote the data.
        OSError: A system call failed.
    """
    marks = read_marks(path, files)
    newest = segment_paths(path / LOG_DIRECTORY, files).get(marks.newest)
    if newest is None:
        return marks.purged
    _header, scan = load_segment(files.read_whole(newest), newest, None, marks, is_newest=True)
    return scan.last


def last_readable(path: Path, files: Files | None = None) -> LogId:
    """Return the last entry before the first damaged entry. If the log has no such entry, return
    the last purged entry.

    Raises:
        Damaged, NewerFormat: The marks are unreadable.
        OSError: A system call failed.
    """
    last = read_marks(path, files or Files()).purged
    with suppress(Damaged):
        for entry in entries_in(path, files=files):
            last = entry.log_id
    return last


def entries_in(path: Path, since: LogIndex = FIRST, upto: LogIndex = LAST, *, files: Files | None = None) -> Iterator[Entry]:
    """Yield the entries from `since` to `upto`, both included, in the log of a data directory.

    Raises:
        Damaged: An entry is damaged, after all entries before it were yielded.
        NewerFormat: A later version wrote the data.
        OSError: A system call failed.
    """
    files = files or Files()
    marks = read_marks(path, files)
    segments = segment_paths(path / LOG_DIRECTORY, files)
    begin = max(since, marks.purged.index + 1)
    previous: LogId | None = None  # the last entry of the segment before, which the next segment must continue
    # `marks.newest` is the first index of the newest segment, so a file that begins later is not part of the log.
    latest_first_index = min(marks.newest, upto)
    for first in _segments_between(segments, begin, latest_first_index):
        segment = segments[first]
        data = files.read_whole(segment)
        header, scan, damaged = _load_until_damage(data, segment, previous, marks, is_newest=first == marks.newest)
        previous = scan.last
        for index, offset in enumerate(scan.offsets, header.first_index):
            if begin <= index <= upto:
                yield decode_record(data, offset)
        if damaged is not None:
            raise damaged


def _load_until_damage(
    data: bytes, segment: Path, previous: LogId | None, marks: LogMarks, *, is_newest: bool
) -> tuple[SegmentHeader, Scan, Damaged | None]:
    """Return a segment's header, its records before the first damaged one, and that record's error if there is one.

    Raises:
        Damaged: The segment as a whole is wrong, so none of its records can be used.
    """
    try:
        header, scan = load_segment(data, segment, previous, marks, is_newest=is_newest)
    except Damaged as error:
        if error.record is None:
            raise
        header, scan = salvaged(data, segment)
        return header, scan, error
    return header, scan, None


def _segments_between(first_indexes: Iterable[LogIndex], begin: int, end: int) -> list[LogIndex]:
    """Return, in order, the first index of each segment that may hold an entry from `begin` to `end`.

    A segment ends where the next one begins, and the last one has no known end.
    """
    firsts = [first for first in sorted(first_indexes) if first <= end]
    return [first for first, next_first in pairwise([*firsts, LAST]) if next_first > begin]


def salvaged(data: bytes, path: Path) -> tuple[SegmentHeader, Scan]:
    """Return the records of a segment before its first damaged record."""
    header = decode_segment_header(data, str(path))
    return header, scan_segment(data, header, str(path))


def newest_snapshot(path: Path, files: Files | None = None) -> tuple[SnapshotMeta, Iterator[bytes]] | None:
    """Return the newest snapshot of a data directory and its chunks, or None if there is no
    snapshot. Each chunk is verified when it is read.

    Raises:
        Damaged: The snapshot is corrupt. Reading the chunks may raise this too.
        NewerFormat: A later version wrote the snapshot.
        OSError: A system call failed.
    """
    files = files or Files()
    found = [_snapshot_in(file, files) for file in _snapshot_files(path, files)]
    return max(found, key=lambda snapshot: snapshot[0].last_log_id, default=None)


def readable_snapshots(path: Path, files: Files) -> Iterator[tuple[SnapshotMeta, Iterator[bytes]]]:
    """Yield each snapshot of a data directory whose header can be read, as `newest_snapshot` returns it."""
    for file in _snapshot_files(path, files):
        with suppress(StorageError, OSError):
            yield _snapshot_in(file, files)


def _snapshot_files(path: Path, files: Files) -> list[Path]:
    directory = path / SNAPSHOT_DIRECTORY
    return [directory / name for name in files.names(directory) if name.endswith(SNAPSHOT_SUFFIX)]


def _snapshot_in(file: Path, files: Files) -> tuple[SnapshotMeta, Iterator[bytes]]:
    with open_file(files, file, write=False) as descriptor:
        meta = read_own_meta(lambda at, count: files.pread(descriptor, count, at), files.size(descriptor), file, files)
    return meta, _chunks(file, files)


def _chunks(file: Path, files: Files) -> Iterator[bytes]:
    with open_file(files, file, write=False) as descriptor:
        yield from read_chunks(lambda at, count: files.pread(descriptor, count, at), files.size(descriptor), str(file))
