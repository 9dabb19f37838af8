"""Checks that the segments of a log match one another and the marks.

If a segment is missing or does not follow the previous segment, or if durable records are altered,
acknowledged entries are lost and the log must not be used.

If a segment and the marks have different log owners, one of the two files comes from another data directory, and the node
does not start. Releases before 0.4 leave the owner at 0, which matches every owner.

Source: protocol-aware recovery (Alagappan et al., FAST 2018).
"""

from __future__ import annotations

from bisect import bisect_right
from itertools import pairwise
from pathlib import Path
from typing import Final

import msgspec

from raft_engine.errors import Damaged
from raft_engine.storage.decoding import decoding
from raft_engine.storage.files import Files, open_file
from raft_engine.storage.interface import LogRun
from raft_engine.storage.log.format import (
    SEGMENT_HEADER_BYTES,
    Problem,
    Scan,
    SegmentHeader,
    decode_segment_header,
    scan_segment,
)
from raft_engine.storage.recovery_hints import REBUILD_NODE_HINT
from raft_engine.types.hints import Hint
from raft_engine.types.ids import LogIndex
from raft_engine.types.log_id import BEFORE_LOG, LogId

MARKS_NAME: Final = "marks"
MARKS_MAGIC: Final = b"RAFTMARK"
SEGMENT_SUFFIX: Final = ".seg"
LOST_HINT: Final = Hint("entries that this node acknowledged are lost", REBUILD_NODE_HINT)


class LogMarks(msgspec.Struct, frozen=True):
    """What the log records about itself outside its segments.

    Attributes:
        purged: The last purged entry.
        newest: The first index of the newest segment, or 0 if there is no segment.
        truncate_after: While a truncation is in progress, the index of the last entry that stays.
        durable: The last entry that was durable when the marks were written, which also happens when
            the log is closed. The seals in a segment (`seal`) say what is durable too. But the last seal
            may share its sector with the last record, so one damaged sector can destroy both.
        owner: The `SegmentHeader.owner` of this log's segments, or 0 if an earlier release wrote the marks.
            The segments of other nodes have the same names and valid checksums, so only this number
            tells them apart.
    """

    purged: LogId = BEFORE_LOG
    newest: LogIndex = LogIndex(0)
    truncate_after: LogIndex | None = None
    durable: LogIndex = LogIndex(0)
    owner: int = 0


def damaged_log(message: str, path: Path | str, *, offset: int | None = None, record: int | None = None) -> Damaged:
    """Return the error for damage by which acknowledged entries are lost."""
    return Damaged(message, path=str(path), offset=offset, hint=LOST_HINT, record=record)


def segment_paths(directory: Path, files: Files) -> dict[LogIndex, Path]:
    """Return the segments in a log directory by their first index."""
    paths = (directory / name for name in files.names(directory) if name.endswith(SEGMENT_SUFFIX))
    return {LogIndex(int(path.stem)): path for path in paths if path.stem.isdecimal()}


def paths_in_log(on_disk: dict[LogIndex, Path], marks: LogMarks) -> list[Path]:
    """Return the segment files that belong to the log, oldest first.

    A crash may have left other files: segments whose entries are all purged, and segments after the
    newest, which a truncation or a reset was about to remove.
    """
    first_indexes = sorted(on_disk)
    # A segment ends just before the next one begins.
    purged = {first for first, next_first in pairwise(first_indexes) if next_first - 1 <= marks.purged.index}
    return [on_disk[first] for first in first_indexes if first <= marks.newest and first not in purged]


def decode_marks(value: bytes, path: Path) -> LogMarks:
    with decoding("the log's marks file", path=str(path), hint=REBUILD_NODE_HINT):
        return msgspec.msgpack.decode(value, type=LogMarks)


def check_segment_names(paths: list[Path], marks: LogMarks, directory: Path) -> None:
    """Check that the first and the newest segment exist.

    Raises:
        Damaged: A segment is missing.
    """
    newest = int(paths[-1].stem) if paths else 0
    if newest != marks.newest:
        found = f"the newest segment found begins with entry {newest}" if paths else "there is none"
        raise damaged_log(f"the log segment that begins with entry {marks.newest} is missing: {found}", directory)
    if paths and int(paths[0].stem) > marks.purged.index + 1:
        raise damaged_log(
            f"log segments are missing: the log must continue after entry {marks.purged.index}, "
            f"but the first segment found begins with entry {int(paths[0].stem)}",
            directory,
        )


def read_segment_header(path: Path, files: Files) -> tuple[SegmentHeader, int]:
    """Return a segment's header and the size of its file.

    Raises:
        Damaged: The stored data is corrupt.
        NewerFormat: A later version wrote the data.
        OSError: A system call failed.
    """
    with open_file(files, path, write=False) as descriptor:
        return decode_segment_header(files.pread(descriptor, SEGMENT_HEADER_BYTES, 0), str(path)), files.size(descriptor)


def check_owner(header: SegmentHeader, path: Path, marks: LogMarks) -> None:
    """Check that a segment and the marks were written for the same log.

    Raises:
        Damaged: One of the two files comes from another data directory.
    """
    are_both_known = header.owner != 0 and marks.owner != 0
    if are_both_known and header.owner != marks.owner:
        message = f"this log segment or {MARKS_NAME} comes from another data directory"
        raise damaged_log(message, path, offset=0)


def check_segment_header(header: SegmentHeader, path: Path, last: LogId | None) -> None:
    """Check that a segment follows the entry `last`. `last` is None for the first segment.

    Raises:
        Damaged: The stored data is corrupt.
    """
    matches_file_name = header.first_index == int(path.stem)
    follows_last = last is None or header.previous == last
    if not matches_file_name or not follows_last:
        raise damaged_log(
            f"a log segment is missing or misplaced: this segment follows {header.previous}, but the previous one ends with {last}",
            path,
            offset=0,
        )


def load_segment(
    data: bytes, path: Path, last: LogId | None, marks: LogMarks, *, is_newest: bool
) -> tuple[SegmentHeader, Scan]:
    """Return a segment's header and records.

    Args:
        last: The last entry of the previous segment, or None for the first segment.

    Raises:
        Damaged: Durable data is altered or missing. An incomplete write at the end of the newest
            segment is not damage.
    """
    header = decode_segment_header(data, str(path))
    check_owner(header, path, marks)
    check_segment_header(header, path, last)
    if is_newest:
        scan = scan_segment(data, header, str(path), upto=marks.truncate_after, durable_upto=marks.durable)
    else:
        scan = scan_segment(data, header, str(path))
    _check_scan(scan, path, marks, is_newest=is_newest)
    return header, scan


def _check_scan(scan: Scan, path: Path, marks: LogMarks, *, is_newest: bool) -> None:
    """Check that the scan of a segment has found every entry that was durable.

    Raises:
        Damaged: A durable entry is altered or missing.
    """
    problem = scan.problem
    # A scan may end without a problem and still be too short, for example if the last records were
    # overwritten with zeros. The marks reveal this, because they name an entry that was durable.
    is_short = is_newest and scan.last.index < marks.durable
    if is_short and problem is None:
        first_missing = LogIndex(scan.last.index + 1)
        problem = Problem("it is missing, although it was synced to disk", scan.end, first_missing, is_rot=True)
    # The only harmless problem is an incomplete write after all durable entries. Only the newest segment can have
    # one, because a segment is synced before the next one begins.
    if problem is not None and (problem.is_rot or is_short or not is_newest):
        raise damaged_log(f"entry {problem.index}: {problem.reason}", path, offset=problem.offset, record=problem.index)


def check_purge_mark(marks: LogMarks, last: LogId, runs: list[LogRun], directory: Path) -> None:
    """Check that the log reaches the last purged entry of the marks, and agrees with its id.

    Args:
        last: The last entry of the log.
        runs: The log's runs, in order. A run is a sequence of entries with the same term and leader.

    Raises:
        Damaged: The stored data is corrupt.
    """
    purged = marks.purged
    if last.index < purged.index:
        raise damaged_log(f"the log ends with {last}, before the purged entry {purged}", directory)
    if last.index == purged.index and last != purged:
        raise damaged_log(f"the log ends with {last}, but the last purged entry was {purged}", directory)
    run_number = bisect_right(runs, purged.index, key=lambda run: run.first_index) - 1
    if run_number < 0:
        return  # the segments no longer hold the purged entry, so there is nothing to compare
    purged_run = runs[run_number]
    if (purged_run.term, purged_run.node_id) != (purged.term, purged.node_id):
        raise damaged_log(f"entry {purged.index} is of term {purged_run.term}, but it was purged as {purged}", directory)
