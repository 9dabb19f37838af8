"""The state of the segments of an open log.

Only a few numbers of a full segment stay in memory. The positions of its records are read from its
index on demand (`reader`).
"""

from __future__ import annotations

from array import array
from pathlib import Path

from raft_engine.storage.log.format import SEGMENT_HEADER_BYTES, Scan, SegmentHeader
from raft_engine.storage.log.index import UNKNOWN_CRC, SegmentIndex, make_index
from raft_engine.storage.log.outline import Outline
from raft_engine.types.ids import LogIndex


class Segment:
    """One segment. The last segment of a log is active, and all other segments are full.

    `end` is the position of the next batch, and the bytes before `durable` are synced. Only the
    active segment has `descriptor` and `outline`; a reader opens the file itself. `offsets` says
    where each record begins, and is None if that table is not in memory. `is_verified` says whether
    this process has read or written every record of the segment.
    """

    def __init__(self, path: Path, header: SegmentHeader, size: int) -> None:
        self.path = path
        self.header = header
        self.seals = header.seals
        self.size = size
        self.descriptor: int | None = None
        self.offsets: array[int] | None = array("I")
        self.count = 0
        self.end = SEGMENT_HEADER_BYTES
        self.durable = 0
        self.index: SegmentIndex | None = None
        self.is_verified = True
        self.outline = Outline(header.previous.index)

    @classmethod
    def full(cls, path: Path, size: int, index: SegmentIndex, *, is_verified: bool) -> Segment:
        """Return a full segment as described by its index."""
        segment = cls(path, index.header, size)
        segment.offsets = None
        segment.count = index.count
        segment.end = segment.durable = index.end
        segment.index = index
        segment.is_verified = is_verified
        return segment

    @classmethod
    def scanned(cls, path: Path, size: int, header: SegmentHeader, scan: Scan) -> Segment:
        """Return a segment with the records found in its file."""
        segment = cls(path, header, size)
        segment.offsets = scan.offsets
        segment.count = len(scan.offsets)
        segment.end = scan.end
        segment.outline.add_scanned(scan.runs, scan.memberships, scan.last.index)
        return segment

    @property
    def first_index(self) -> LogIndex:
        return self.header.first_index

    @property
    def last_index(self) -> int:
        return self.header.first_index + self.count - 1

    def add(self, offsets: list[int], end: int) -> None:
        assert self.offsets is not None, "records are added to the active segment only"
        self.offsets.fromlist(offsets)
        self.count = len(self.offsets)
        self.end = end

    def cut(self, count: int) -> None:
        """Keep the first `count` records."""
        assert self.offsets is not None, "the table is needed"
        if count < self.count:
            self.end = self.offsets[count]
            del self.offsets[count:]
            self.count = count

    def end_of(self, number: int) -> int:
        """Return where the record with this number ends, counting from 0. A seal after the record is
        included, unless the record is the last one.
        """
        assert self.offsets is not None, "the table is needed"
        return self.offsets[number + 1] if number + 1 < self.count else self.end

    def mark_full(self, following: SegmentHeader) -> SegmentIndex:
        """Mark the segment as full, because the segment `following` has begun. Return the full
        segment's index, without the checksum of its content.
        """
        assert self.offsets is not None, "the active segment's table is in memory"
        outline = self.outline
        content = Scan(
            offsets=self.offsets,
            last=following.previous,
            runs=outline.runs,
            memberships=outline.memberships,
            end=self.end,
            data_end=self.end,
        )
        self.index = make_index(self.header, content, following.salt, UNKNOWN_CRC)
        self.outline = Outline(outline.upto)
        return self.index
