"""Reads any range of a log while its writer continues.

The writer appends to the *active* segment. Every other segment is *full*, and has an index file. So
`segment.index` is None only for the active segment. It is not a position in the log, unlike `last_index`.

The log need not be in memory. A segment's *table* says where each of its records begins. The tables of
full segments are read from their index files on demand, and the last few are kept. Every record is verified
when it is read.

Rules:
- A reader opens the file itself, so the segment may be removed meanwhile.
- Old and new entries are never mixed: a read that overlaps a truncation, purge or reset starts
  over.
- Damage of a record is noted on disk before it is reported (`damage_note`).
"""

from __future__ import annotations

import threading
from array import array
from bisect import bisect_right
from collections import OrderedDict
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Final, NamedTuple

from raft_engine.errors import Damaged, StorageError
from raft_engine.storage.files import Files, open_file, storage_failed
from raft_engine.storage.log.checks import LogMarks, damaged_log, load_segment
from raft_engine.storage.log.damage_note import note_damage
from raft_engine.storage.log.index import SegmentIndex, read_table, write_index
from raft_engine.storage.log.state import Segment
from raft_engine.storage.log.verification import check_index, verify_segment
from raft_engine.types.entry import Entry, RecordError, decode_record
from raft_engine.types.ids import LogIndex
from raft_engine.types.log_id import BEFORE_LOG

TABLES_MAX: Final = 8
"""The number of tables in memory. Up to this many followers can read different old segments without
reloading a table. The table for 16 MiB of small entries takes 1 MiB.
"""


class _RecordRange(NamedTuple):
    """Consecutive records of one segment.

    Attributes:
        offsets: Where each record begins in the file.
        end: Where the last record ends.
    """

    segment: Segment
    offsets: array[int]
    end: int


class SegmentReader:
    """The segments of a log for readers in any thread; `segments` is the writer's own list."""

    def __init__(self, directory: Path, segments: list[Segment], files: Files) -> None:
        self.lock = threading.Lock()
        """Held while segments, their tables and ends change."""
        self.purged = BEFORE_LOG
        self._directory = directory
        self._segments = segments
        self._files = files
        self._removals = 0  # rises when entries are removed, which invalidates reads in progress
        # the full segments whose table is in memory, the least recently used first
        self._tables: OrderedDict[Segment, None] = OrderedDict()

    def read(self, after: LogIndex, upto: LogIndex, bytes_max: int) -> list[Entry]:
        """Return entries `after + 1` … `upto`, fewer if they exceed `bytes_max`, but at least one.

        Raises:
            StorageError: An entry is purged or absent.
            Damaged: Stored data is corrupt.
            StorageFailed: The disk failed.
        """
        while True:
            entries = self._read_once(after, upto, bytes_max)
            if entries is not None:
                return entries

    def verify(self, go_on: Callable[[], bool] = lambda: True) -> None:
        """Read the full segments that were not verified yet, and check that they have not changed.

        Args:
            go_on: called before each segment; returns whether to continue.

        Raises:
            Damaged: The stored data is corrupt.
            StorageFailed: The disk failed.
        """
        with self.lock:
            unverified = [
                (segment, segment.index)
                for segment in self._segments
                if segment.index is not None and not segment.is_verified
            ]
        for segment, segment_index in unverified:
            if not go_on():
                return
            try:
                verify_segment(self._files, segment.path, segment_index)
                segment.is_verified = True
            except (Damaged, OSError) as error:
                if not self._is_still_full(segment, segment_index):
                    continue  # the writer has changed the file meanwhile, so the error proves no damage
                if isinstance(error, OSError):
                    raise storage_failed(error, "verifying the log", self._directory) from error
                note_damage(self._directory, error, self._files)
                raise

    def check_files(self) -> None:
        """Check that every segment still exists, and read each segment that has become shorter.

        Raises:
            Damaged: Entries are missing.
        """
        with self.lock:
            removals_before = self._removals
            last_indexes = [(segment, segment.last_index) for segment in self._segments]
        for segment, last_index in last_indexes:
            try:
                self._check_file(segment, last_index)
            except Damaged as error:
                if self._has_removed_entries_since(removals_before):
                    return
                note_damage(self._directory, error, self._files)
                raise
            except OSError:
                continue  # such an error proves no loss: the process may merely lack a file descriptor

    # --- for the writer ---------------------------------------------------------------------------

    def add(self, segment: Segment) -> None:
        """Make a new segment the active segment. The previous segment is then full."""
        with self.lock:
            if self._segments:
                self._touch(self._segments[-1])
            self._segments.append(segment)

    @contextmanager
    def cutting(self) -> Iterator[None]:
        """Block readers while entries are removed."""
        with self.lock:
            self._removals += 1
            yield

    def reactivate(self, segment: Segment) -> SegmentIndex:
        """Make a full segment the active one, and return its former index.

        Raises:
            Damaged: The stored data is corrupt.
            OSError: A system call failed.
        """
        table = self._load_table(segment)
        with self.lock:
            segment_index = segment.index
            assert segment_index is not None, "a sealed segment has an index"
            segment.index = None
            segment.offsets = table
            self._tables.pop(segment, None)
            return segment_index

    def forget(self, segment: Segment) -> None:
        with self.lock:
            self._tables.pop(segment, None)

    # --- helpers ----------------------------------------------------------------------------------

    def _is_still_full(self, segment: Segment, segment_index: SegmentIndex) -> bool:
        """Return whether the writer has neither reactivated nor removed the segment since it had this index."""
        with self.lock:
            return segment.index is segment_index and segment in self._segments

    def _has_removed_entries_since(self, removals_before: int) -> bool:
        """Return whether the writer has removed entries since `_removals` had this value. If so, an
        error in reading a file does not prove damage.
        """
        with self.lock:
            return self._removals != removals_before

    def _check_file(self, segment: Segment, last_index: int) -> None:
        """Check that a segment's file exists and, if it has shrunk, still holds the entry `last_index`."""
        path = segment.path
        try:
            with open_file(self._files, path, write=False) as descriptor:
                if self._files.size(descriptor) >= segment.size:
                    return
            # Read it as the newest segment, whose end may be incomplete, to learn which entries are left.
            _header, scan = load_segment(self._files.read_whole(path), path, last=None, marks=LogMarks(), is_newest=True)
        except FileNotFoundError:
            raise damaged_log("this log segment was removed", path) from None
        if scan.last.index < last_index:
            raise damaged_log(f"entry {scan.last.index + 1}: the log segment was cut short", path)

    def _read_once(self, after: LogIndex, upto: LogIndex, bytes_max: int) -> list[Entry] | None:
        """Return the entries, or None if entries were removed from the log meanwhile."""
        with self.lock:
            removals_before = self._removals
            log_first = self.purged.index + 1
            log_last = self._segments[-1].last_index if self._segments else 0
        if not log_first <= after + 1 <= upto <= log_last:
            raise StorageError(
                f"entries {after + 1} to {upto} are not in the log ({log_first} to {log_last})", path=str(self._directory)
            )
        entries: list[Entry] = []
        remaining_bytes = bytes_max
        try:
            while after < upto:
                part = self._read_segment(LogIndex(after + 1), upto, remaining_bytes)
                if not part:
                    break  # the entry was removed meanwhile
                if entries and len(part[0].record) > remaining_bytes:
                    break  # only the first entry of the result may exceed `bytes_max`
                entries += part
                after = LogIndex(after + len(part))
                remaining_bytes -= sum(len(entry.record) for entry in part)
        except (Damaged, OSError) as error:
            if self._has_removed_entries_since(removals_before):
                return None
            if isinstance(error, OSError):
                raise storage_failed(error, "reading the log", self._directory) from error
            note_damage(self._directory, error, self._files)
            raise
        with self.lock:
            return entries if self._removals == removals_before else None

    def _read_segment(self, first: LogIndex, upto: LogIndex, bytes_max: int) -> list[Entry]:
        """Return entries of one segment from `first`: at least one, and as many as fit into
        `bytes_max`. Return no entries if the entry `first` was removed meanwhile.
        """
        records = self._find(first, upto, bytes_max)
        if records is None:
            return []
        segment, offsets, end = records
        with open_file(self._files, segment.path, write=False) as descriptor:
            data = self._files.pread(descriptor, end - offsets[0], offsets[0])
        try:
            return _decode(data, offsets, first, segment.path)
        except Damaged:
            with self.lock:
                segment_index = segment.index
            if segment_index is not None:
                # A wrong index makes sound records look damaged. In that case `check_index` raises its
                # own error, which says that a restart repairs the index.
                check_index(self._files, segment.path, segment_index)
            raise

    def _find(self, first: LogIndex, upto: LogIndex, bytes_max: int) -> _RecordRange | None:
        """Return where the requested records lie in the segment with entry `first`, or None if that
        entry was removed meanwhile.
        """
        while True:
            with self.lock:
                number = bisect_right(self._segments, first, key=_first_index) - 1
                if number < 0 or first > self._segments[number].last_index:
                    return None
                segment = self._segments[number]
                if segment.offsets is not None:
                    self._touch(segment)
                    return _range_of(segment, segment.offsets, first, upto, bytes_max)
            # Loading reads from the disk, so it happens without the lock. The segment may be removed
            # meanwhile, so the next pass looks it up again.
            self._load_table(segment)

    def _load_table(self, segment: Segment) -> array[int]:
        """Put a segment's table into `segment.offsets` unless it is there already, and return the table.

        The table is read from the segment's index. If the index is invalid, the table is made from the
        records, and the index is written again.
        """
        with self.lock:
            table = segment.offsets
            segment_index = segment.index
        if table is not None:
            return table
        assert segment_index is not None, "the active segment's table is always in memory"
        table = read_table(self._files, segment.path, segment_index)
        if table is None:
            data = self._files.read_whole(segment.path)
            _, scan = load_segment(data, segment.path, segment_index.header.previous, LogMarks(), is_newest=False)
            table = scan.offsets
            write_index(self._files, segment.path, segment_index, table)
        with self.lock:
            if segment.offsets is None:
                segment.offsets = table
                self._touch(segment)
        return table

    def _touch(self, segment: Segment) -> None:
        """Record that a segment's table was used, and drop the least recently used table. The table
        of the active segment is never dropped. Call this method with the lock held.
        """
        is_active = segment.index is None
        if is_active:
            return
        self._tables[segment] = None
        self._tables.move_to_end(segment)
        while len(self._tables) > TABLES_MAX:
            oldest, _ = self._tables.popitem(last=False)
            oldest.offsets = None


def _decode(data: bytes, offsets: array[int], first: LogIndex, path: Path) -> list[Entry]:
    """Return the entries whose records begin at `offsets` of the file. `data` begins with the first
    of these records.
    """
    entries: list[Entry] = []
    for index, offset in enumerate(offsets, first):
        try:
            entry = decode_record(data, offset - offsets[0])
        except RecordError as error:
            raise damaged_log(f"entry {index}: {error.reason}", path, offset=offset) from error
        if entry.index != index:
            raise damaged_log(f"expected index {index}, found entry {entry}", path, offset=offset)
        entries.append(entry)
    return entries


def _range_of(segment: Segment, offsets: array[int], first: LogIndex, upto: LogIndex, bytes_max: int) -> _RecordRange:
    """Return the requested records of a segment that fit into `bytes_max`, but at least one."""
    # As in a slice, `start` and the two stops count the segment's records from 0, and a stop is exclusive.
    start = first - segment.first_index
    requested_stop = min(segment.count, upto - segment.first_index + 1)
    offset_limit = offsets[start] + bytes_max
    # Take the requested records that begin within the limit. The search begins after the first record, which is
    # always taken. Only the last of these records can end beyond the limit, and it is then left out.
    stop = bisect_right(offsets, offset_limit, start + 1, requested_stop)
    has_several_records = stop > start + 1
    if has_several_records and segment.end_of(stop - 1) > offset_limit:
        stop -= 1
    return _RecordRange(segment, offsets[start:stop], segment.end_of(stop - 1))


def _first_index(segment: Segment) -> LogIndex:
    return segment.first_index
