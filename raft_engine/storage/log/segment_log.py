"""The log on disk: append-only segments, with one write and one sync per batch.

The log consists of these files:

    active segment   The newest segment, which takes the appends.
    full segments    All older segments.
    index files      One for each full segment, so that a start need not decode its records (`index`).
    spare            The file that becomes the next segment (`spare_segment`). It is either filled with
                     zeros, or *reused*: a purged segment that still has its old records.
    marks            A small file that says where the log begins and which segment is active (`checks.LogMarks`).

Inside a segment, a seal stands before each batch and after the last sync (`seal`):

    header | seal | records | seal | records | seal | unused space
                                             ^ end                ^ size

A seal says how many bytes of the file were durable. In a reused file, it also has a checksum of its
batch (`covers_batches`), which tells new records from old ones.

A segment's `end`, `durable` and `size` count bytes of its file, whereas the marks' `durable` is a log index.

Rules:
- After a crash the log is in the state after some prefix of the calls: writes to the hard state and
  to the log wait for each other.
- A segment is synced before the next segment begins, so only the last segment can end with an
  incomplete write.
- The marks durably record the last purged entry, the newest segment, and a truncation in progress.
  They are written before files are removed. So the next start completes an interrupted removal, and
  detects files that are missing for other reasons.
- A start decodes only the records of the active segment. It also verifies the checksums of the newest
  full segments, up to `verified_bytes`, and rebuilds an index file that is missing or damaged.
- After a failed call the content of the disk is unknown, so every later write fails too.
Source: dissertation 11.7.3; etcd `server/storage/wal`; fsyncgate (2018); formats in
`format` and `two_slots`.
"""

from __future__ import annotations

import logging
from bisect import bisect_right
from collections.abc import Callable, Sequence
from contextlib import ExitStack, suppress
from functools import wraps
from itertools import accumulate, pairwise
from pathlib import Path
from typing import Concatenate, Final, NamedTuple
from zlib import crc32

import msgspec

from raft_engine.errors import RaftError, StorageFailed
from raft_engine.storage.disk_calls import DiskCall
from raft_engine.storage.files import Files, disk_errors, storage_failed, unlink_if_present
from raft_engine.storage.hard_state import HardStateFile
from raft_engine.storage.interface import LogState
from raft_engine.storage.log.checks import (
    MARKS_MAGIC,
    MARKS_NAME,
    SEGMENT_SUFFIX,
    LogMarks,
    check_owner,
    check_purge_mark,
    check_segment_header,
    check_segment_names,
    damaged_log,
    decode_marks,
    load_segment,
    paths_in_log,
    read_segment_header,
    segment_paths,
)
from raft_engine.storage.log.damage_note import NOTE_NAME, load_note
from raft_engine.storage.log.format import (
    SEGMENT_HEADER_BYTES,
    Scan,
    SegmentHeader,
    encode_segment_header,
)
from raft_engine.storage.log.index import (
    INDEX_SUFFIX,
    SegmentIndex,
    index_path,
    make_index,
    read_index,
    write_index,
)
from raft_engine.storage.log.index_writer import IndexWriter
from raft_engine.storage.log.outline import Outline, memberships_in
from raft_engine.storage.log.reader import SegmentReader
from raft_engine.storage.log.removal import SegmentRemoval, remove_segment
from raft_engine.storage.log.seal import checksums_of
from raft_engine.storage.log.spare_segment import SpareSegment
from raft_engine.storage.log.state import Segment
from raft_engine.storage.log.verification import Verification, is_unchanged
from raft_engine.storage.two_slots import TwoSlots
from raft_engine.types.entry import Entry
from raft_engine.types.hard_state import HardState
from raft_engine.types.ids import LogIndex
from raft_engine.types.log_id import BEFORE_LOG, LogId
from raft_engine.types.membership import StoredMembership

LOG_DIRECTORY: Final = "log"
SEGMENT_BYTES: Final = 16 * 1024 * 1024
"""16 MiB: filling a segment with zeros takes tens of milliseconds, and a purge frees space in steps
of this size."""
VERIFIED_BYTES: Final = 256 * 1024 * 1024
"""The number of bytes in full segments that a start verifies. Verifying them takes less than half a
second, and covers a log that is purged regularly.
"""
_NO_SEGMENT: Final = LogIndex(0)
"""The marks' `newest` in a log without segments. Otherwise `newest` is the first index of the active segment."""

_logger = logging.getLogger("raft_engine.storage")


class _SegmentFile(NamedTuple):
    """A segment of which only the header has been read."""

    path: Path
    header: SegmentHeader
    size: int


def _fail_stop[**P](method: Callable[Concatenate[SegmentLog, P], None]) -> Callable[Concatenate[SegmentLog, P], None]:
    """After the first failed disk call, raise `StorageFailed` in this and every later write."""
    action = method.__name__.removesuffix("_unsealed")  # errors call `sync_unsealed` a "sync"

    @wraps(method)
    def guarded(self: SegmentLog, /, *args: P.args, **kwargs: P.kwargs) -> None:
        if self.failure is not None:
            raise StorageFailed(str(self.failure), error_name=self.failure.error_name)
        try:
            method(self, *args, **kwargs)
        except StorageFailed as error:
            self.failure = error
            raise
        except OSError as error:
            self.failure = storage_failed(error, f"log {action}", self.directory)
            raise self.failure from error

    return guarded


class SegmentLog:
    """A `LogStorage` in a directory. The directory holds `hard_state`, and its subdirectory `log/`
    holds the segments and the marks.
    """

    def __init__(
        self,
        directory: Path,
        *,
        files: Files | None = None,
        segment_bytes: int = SEGMENT_BYTES,
        prepare_ahead: bool = True,
        verified_bytes: int = VERIFIED_BYTES,
        before_first_segment: Callable[[], None] = lambda: None,
        before_membership: Callable[[StoredMembership], None] = lambda _stored: None,
    ) -> None:
        """Open the log, verify the newest segment and as many earlier segments as the budget
        allows, and complete what a crash interrupted.

        Older segments are verified when they are read, and by `verify`.

        Args:
            prepare_ahead: Whether threads prepare the next segment, verify old segments and remove
                purged segments. With False, everything runs in the caller's thread.
            verified_bytes: How many bytes of the full segments are verified now, the newest first.
            before_first_segment: Called before the first segment is created, and when a snapshot
                takes the place of the log. From then on a missing log is a loss.
            before_membership: Called before an entry with a membership is written.

        Raises:
            Damaged: An acknowledged entry may be missing or altered.
            NewerFormat: A later version wrote the data.
            StorageFailed: The disk failed.
        """
        self.directory = directory / LOG_DIRECTORY
        self.failure: StorageFailed | None = None
        self.removed_bytes = 0
        """The total size of the purged segments that were not kept for reuse."""
        self._no_reuse_upto = -1
        """A purged segment that ends at or before this index is not kept for reuse (`free_space`)."""
        self._files = files or Files()
        self._segment_bytes = segment_bytes
        self._prepare_ahead = prepare_ahead
        self._verified_bytes = verified_bytes
        self._before_first_segment = before_first_segment
        self._before_membership = before_membership
        self._marks = LogMarks()
        self._segments: list[Segment] = []
        """The segments, oldest first. `_reader` shares this list, so it is changed only in place."""
        self._reader = SegmentReader(self.directory, self._segments, self._files)
        self._verification = Verification(self._reader.verify)
        self._index_writer = IndexWriter(self._files, self._reader, in_background=prepare_ahead)
        self._removal = SegmentRemoval(self._files, in_background=prepare_ahead)
        self._owes_seal = False
        """Whether the last durable record has no seal after it yet."""
        self._last = BEFORE_LOG
        self._outline = Outline(LogIndex(0))
        """The leaders and memberships of the whole log. The active segment has its own outline, for its index file."""
        with disk_errors("opening the log", self.directory):
            self._open(directory)
        if self._prepare_ahead and not self._segments:
            # After a wipe, prepare the first segment before entries arrive. The work is gradual, so
            # that the syncs of other nodes are not delayed.
            self._spare.prepare()

    # --- reading ----------------------------------------------------------------------------------

    def state(self) -> LogState:
        return LogState(self._marks.purged, self._last, tuple(self._outline.runs), tuple(self._outline.memberships))

    def sizes(self) -> tuple[tuple[int, int], ...]:
        return tuple((segment.last_index, segment.end) for segment in self._segments if segment.count)

    def _file_bytes(self) -> int:
        """Return the size of the segment files, without a disk call. May be called in any thread."""
        return sum(max(segment.size, segment.end) for segment in tuple(self._segments))

    def _spare_bytes(self) -> int:
        """Return the size of the spare files. May be called in any thread."""
        return self._spare.size_bytes()

    def _want_spare(self, *, is_wanted: bool) -> None:
        """Allow or forbid preparing a segment before it is needed. May be called in any thread."""
        self._spare.is_wanted = is_wanted

    def hard_state(self) -> HardState:
        return self._hard_state.value

    def read(self, after: LogIndex, upto: LogIndex, bytes_max: int) -> list[Entry]:
        with DiskCall(self.directory):
            return self._reader.read(after, upto, bytes_max)

    def verify(self) -> None:
        """Verify the full segments that exceeded the budget of the start.

        May be called in any thread at any time.

        Raises:
            Damaged: The stored data is corrupt.
            StorageFailed: The disk failed.
        """
        self._reader.verify()

    def check_files(self) -> None:
        """Check that no segment was removed or cut short. May be called in any thread at any time.

        Raises:
            Damaged: Entries are missing.
        """
        self._reader.check_files()

    def watch_failure(self, on_failure: Callable[[RaftError], None]) -> None:
        """Run `verify` in a thread, and call `on_failure` if something is damaged."""
        if self._prepare_ahead:
            self._verification.begin(on_failure)

    def free_space(self, upto: int, wait_s: float) -> int:
        """Delete the spare files, and return their size in bytes. May be called in any thread at any time.

        Args:
            upto: No segment that ends at or before this index is kept for reuse, even if it is purged later.
            wait_s: How long to wait for the removal of purged segments.

        Raises:
            StorageFailed: A file could not be deleted. The log remains usable.
        """
        self._no_reuse_upto = max(self._no_reuse_upto, upto)
        with disk_errors("deleting the spare files of the log", self.directory):
            size = self._spare.drop()
        self._removal.wait(wait_s)
        return size

    # --- writing (one thread) ---------------------------------------------------------------------

    @_fail_stop
    def append(self, entries: Sequence[Entry]) -> None:
        if not entries:
            return
        assert entries[0].index == self._last.index + 1, f"{entries[0]} does not follow {self._last}"
        assert entries[-1].index == entries[0].index + len(entries) - 1, "entries are not consecutive"
        # If restoring the retired log would lose these entries, the hard state must forbid it before they are written.
        self._hard_state.forbid_restore(entries[-1].index)
        self._hard_state.sync()
        all_memberships = memberships_in(entries)
        for stored in all_memberships:
            self._before_membership(stored)
        while entries:
            segment = self._segment_with_room(len(entries[0].record))
            count = self._write(segment, [entry.record for entry in entries])
            written = entries if count == len(entries) else entries[:count]
            memberships = memberships_in(written) if all_memberships else []
            segment.outline.add(written, memberships)
            self._outline.add(written, memberships)
            self._last = written[-1].log_id
            entries = entries[count:]
        self._prepare_spare_if_due()

    @_fail_stop
    def truncate(self, after: LogIndex) -> None:
        after = max(after, self._marks.purged.index)
        if after >= self._last.index:
            return
        self._sync_all_and_seal()
        self._index_writer.wait()

        # 1. Find the segment with the entry `after`, which becomes the active one.
        segments_with_kept_entries = bisect_right(self._segments, after, key=lambda segment: segment.first_index)
        kept_count = max(1, segments_with_kept_entries)  # the first segment stays, even if it becomes empty
        new_active = self._segments[kept_count - 1]
        new_last = self._id_at(after)
        if new_active is not self._segments[-1]:
            self._reactivate(new_active)

        # 2. Announce the truncation, so that a start can complete it after a crash.
        self._save_marks(newest=new_active.first_index, truncate_after=after, durable=after)

        # 3. Forget the entries in memory.
        with self._reader.cutting():
            removed = self._segments[kept_count:]
            del self._segments[kept_count:]
            old_seal_end = new_active.end + new_active.seals.size
            new_active.cut(after + 1 - new_active.first_index)
        self._last = new_last
        self._outline.forget_after(after)
        new_active.outline.forget_after(after)

        # 4. Erase the entries on disk, and withdraw the announcement.
        self._delete_now(removed)
        file_size = self._files.size(_descriptor_of(new_active))
        self._zero_tail(new_active, min(old_seal_end, file_size))
        self._save_marks(truncate_after=None, durable=after)

    @_fail_stop
    def purge(self, upto: LogId) -> None:
        if upto.index <= self._marks.purged.index:
            return
        if upto.index > self._last.index:
            self._reset(upto)
            return
        self._sync_all_and_seal()
        self._index_writer.wait()
        self._save_marks(purged=upto, durable=self._last.index)
        with self._reader.cutting():
            removed = [segment for segment in self._segments[:-1] if segment.last_index <= upto.index]
            del self._segments[: len(removed)]
        self._reuse_or_delete(removed)
        self._outline.forget_upto(upto.index)

    @_fail_stop
    def reset(self, upto: LogId) -> None:
        self._reset(upto)

    def sign_votes(self, incarnation: str) -> None:
        """Store this incarnation as the owner of every later hard state."""
        self._hard_state.owner = incarnation

    @_fail_stop
    def save_hard_state(self, hard_state: HardState) -> None:
        self._sync_segment_and_seal()
        self._hard_state.save(hard_state)

    @_fail_stop
    def sync(self) -> None:
        self._sync_all_and_seal()

    @_fail_stop
    def sync_unsealed(self) -> None:
        """Make the hard state and the entries durable, like `sync`, but leave the seal to `seal`."""
        self._hard_state.sync()
        self._sync_segment_unsealed()

    @_fail_stop
    def seal(self) -> None:
        """Write the seal that `sync_unsealed` has left out, unless a later write has done so."""
        if self._owes_seal:
            self._write_seal(self._segments[-1])

    def close(self) -> None:
        self._verification.stop()
        self._spare.close()
        self._index_writer.wait()
        self._removal.finish()
        if self.failure is None:
            with suppress(StorageFailed):
                self.seal()
        self._save_end_in_marks()
        self._close_segments()
        self._marks_file.close()
        self._hard_state.close()

    # --- helpers for writing ----------------------------------------------------------------------

    def _sync_all_and_seal(self) -> None:
        """Make the hard state and the active segment durable, and seal the segment."""
        self._hard_state.sync()
        self._sync_segment_and_seal()

    def _sync_segment_and_seal(self) -> None:
        """Make the active segment durable, and seal it."""
        self._sync_segment_unsealed()
        if self._owes_seal:
            self._write_seal(self._segments[-1])

    def _sync_segment_unsealed(self) -> None:
        """Make the active segment durable, and leave the seal to a later call."""
        active = self._segments[-1] if self._segments else None
        if active is not None and active.durable < active.end:
            self._files.fdatasync(_descriptor_of(active))
            active.durable = active.end
            self._owes_seal = True

    def _write_seal(self, segment: Segment) -> None:
        """Write a seal after the last record, which tells a later start that all records were durable.

        The seal of the next batch overwrites it. If the segment becomes full instead, the seal stays,
        so that corruption of the segment's last record can be detected.
        """
        self._files.pwrite(_descriptor_of(segment), segment.seals.encode(segment.end, segment.end), segment.end)
        self._owes_seal = False

    def _segment_with_room(self, record_bytes: int) -> Segment:
        """Return the active segment if the record fits, and otherwise begin a new segment. An empty
        segment accepts one record of any size.
        """
        if not self._segments:
            return self._begin_segment(previous=None)
        active = self._segments[-1]
        record_end = active.end + active.seals.size + record_bytes
        if active.count == 0 or record_end <= active.size:
            return active
        self._sync_segment_and_seal()
        # The seal is written after that sync, so it needs a second sync. In a full segment, a later start
        # would report an incomplete seal as corruption.
        self._files.fdatasync(_descriptor_of(active))
        return self._begin_segment(previous=active)

    def _begin_segment(self, previous: Segment | None) -> Segment:
        """Turn the spare file into the active segment, and return that segment.

        Args:
            previous: The segment that becomes full, if there is one. It must be durable.
        """
        if self._marks.newest == _NO_SEGMENT:
            self._before_first_segment()
        salt = self._files.random_bits(32)
        # A new log uses its first salt as its owner.
        owner = self._known_owner() or salt
        owner_and_salt = owner << 32 | salt  # the header has one field for both
        with self._spare.lock:
            header = SegmentHeader(
                first_index=LogIndex(self._last.index + 1),
                previous=self._last,
                salt=owner_and_salt,
                is_reused=self._spare.is_reused,
            )
            path = self._segment_path(header.first_index)
            descriptor = self._spare.take(path, encode_segment_header(header))
        segment = Segment(path, header, self._files.size(descriptor))
        segment.descriptor = descriptor
        segment.durable = segment.end
        self._save_marks(newest=header.first_index, durable=self._last.index, owner=owner)
        if previous is not None:
            self._begin_index_file(previous, header)
        self._reader.add(segment)  # appends it to `_segments`
        return segment

    def _known_owner(self) -> int:
        """Return the random number that all segments of this log share, or 0 if the log has none yet."""
        if self._marks.owner:
            return self._marks.owner
        # An earlier release drops the owner from the marks, but not from the segments.
        return max((segment.header.owner for segment in self._segments), default=0)

    def _begin_index_file(self, segment: Segment, following: SegmentHeader) -> None:
        """Begin to write the index of a full segment, for later starts."""
        descriptor = _descriptor_of(segment)
        offsets = segment.offsets
        assert offsets is not None, "the active segment's table is in memory"
        segment.descriptor = None
        self._index_writer.begin(segment, segment.mark_full(following), descriptor, offsets)

    def _write(self, segment: Segment, records: list[bytes]) -> int:
        """Write a seal and as many records as fit, at least one, and return the number of these records."""
        # Record `n` lies between `offsets[n]` and `offsets[n + 1]`.
        offsets = list(accumulate(map(len, records), initial=segment.end + segment.seals.size))
        if offsets[-1] > segment.size:
            fitting_count = bisect_right(offsets, segment.size) - 1
            records = records[: max(1, fitting_count)]
        count = len(records)
        batch_bytes = offsets[count] - offsets[0]
        checksums = checksums_of(records) if segment.seals.covers_batches else b""
        seal = segment.seals.encode(segment.end, segment.durable, batch_bytes, checksums)
        self._files.pwrite(_descriptor_of(segment), b"".join((seal, *records)), segment.end)
        self._owes_seal = False
        with self._reader.lock:
            segment.add(offsets[:count], offsets[count])
        return count

    def _prepare_spare_if_due(self) -> None:
        """Prepare the next segment if the active one is full enough. A log that stays small never needs one."""
        active = self._segments[-1]
        early_offset = active.size // 4
        late_offset = active.size - early_offset
        # If `free_space` has dropped the spare, the next write should not take that space again.
        due_offset = late_offset if self._spare.is_dropped else early_offset
        if active.end > due_offset and self._prepare_ahead:
            self._spare.prepare()

    def _reactivate(self, segment: Segment) -> None:
        """Reopen a full segment for writing. The later segments are about to be removed."""
        segment_index = self._reader.reactivate(segment)
        segment.outline.add_scanned(segment_index.runs, segment_index.memberships, segment_index.last.index)
        segment.descriptor = self._files.open(segment.path)
        unlink_if_present(self._files, index_path(segment.path))

    def _reset(self, upto: LogId) -> None:
        """Remove all entries, and let the log continue after `upto`."""
        self._hard_state.forbid_restore(upto.index)
        self._sync_all_and_seal()
        self._index_writer.wait()
        self._save_marks(purged=upto, newest=_NO_SEGMENT, truncate_after=None, durable=upto.index)
        self._before_first_segment()
        with self._reader.cutting():
            removed = self._segments[:]
            self._segments.clear()
        self._last = upto
        # The indexes after `upto` will be written again. A segment with such entries is deleted at once, so that
        # neither its name nor its records can meet the new ones. The other segments are treated as after a purge.
        self._delete_now([segment for segment in removed if segment.last_index > upto.index])
        self._reuse_or_delete([segment for segment in removed if segment.last_index <= upto.index])
        self._outline = Outline(upto.index)

    def _save_marks(self, *, durable: int, **changes: object) -> None:
        """Change fields of the marks, durably. `durable` is the index of an entry that the caller has synced."""
        marks = msgspec.structs.replace(self._marks, durable=LogIndex(durable), **changes)
        self._marks_file.write(msgspec.msgpack.encode(marks))
        self._marks_file.sync()
        self._marks = marks
        self._reader.purged = marks.purged

    def _save_end_in_marks(self) -> None:
        """Store in the marks that the last entry is durable, if it is.

        The last seal says the same, but one damaged sector can destroy both that seal and the last
        record. Without the marks, that would look like an incomplete write.
        """
        if self.failure is not None or not self._segments:
            return
        active = self._segments[-1]
        is_all_durable = active.durable >= active.end
        if is_all_durable and self._last.index > self._marks.durable:
            with suppress(OSError):
                self._save_marks(durable=self._last.index)

    def _delete_now(self, segments: list[Segment]) -> None:
        """Remove files whose names may be used again, newest first, so that a crash leaves no
        gap.
        """
        for segment in reversed(segments):
            remove_segment(self._files, segment.path)
            self._close(segment)
        if segments:
            self._files.fsync_dir(self.directory)

    def _reuse_or_delete(self, segments: list[Segment]) -> None:
        """Keep some of the files for later segments, and remove the other files, newest first."""
        unwanted: list[Path] = []
        for segment in reversed(segments):
            size = max(segment.size, segment.end)
            with self._spare.lock:
                is_kept = segment.last_index > self._no_reuse_upto and self._spare.keep(segment.path, size)
            if is_kept:
                unlink_if_present(self._files, index_path(segment.path))
            else:
                unwanted.append(segment.path)
                self.removed_bytes += size
            self._close(segment)
        if segments:
            self._files.fsync_dir(self.directory)
        self._removal.begin(unwanted)

    def _close(self, segment: Segment) -> None:
        self._reader.forget(segment)
        if segment.descriptor is not None:
            descriptor = segment.descriptor
            segment.descriptor = None
            self._files.close(descriptor)

    def _zero_tail(self, segment: Segment, until: int) -> None:
        """Durably overwrite the bytes from the segment's end to `until` with zeros, and seal the segment."""
        self._files.zero(_descriptor_of(segment), segment.end, until)
        self._files.fdatasync(_descriptor_of(segment))
        segment.durable = segment.end
        self._write_seal(segment)

    def _close_segments(self) -> None:
        with self._reader.cutting():
            segments = self._segments[:]
            self._segments.clear()
        for segment in segments:
            self._close(segment)

    def _segment_path(self, first_index: LogIndex) -> Path:
        return self.directory / f"{first_index:020d}{SEGMENT_SUFFIX}"

    def _id_at(self, index: int) -> LogId:
        if index == self._marks.purged.index:
            return self._marks.purged
        return self.read(LogIndex(index - 1), LogIndex(index), 0)[0].log_id

    # --- opening ----------------------------------------------------------------------------------

    def _open(self, directory: Path) -> None:
        files = self._files
        if not files.exists(directory):
            files.mkdir(directory)
        if not files.exists(self.directory):
            files.mkdir(self.directory)
        with ExitStack() as undo:
            self._hard_state = HardStateFile(directory, files)
            undo.callback(self._hard_state.close)
            segments = segment_paths(self.directory, files)
            marks_path = self.directory / MARKS_NAME
            if segments and not files.exists(marks_path):
                raise damaged_log("the log's marks file is missing, although log segments exist", marks_path)
            self._marks_file = TwoSlots(files, marks_path, MARKS_MAGIC, msgspec.msgpack.encode(LogMarks()))
            undo.callback(self._marks_file.close)
            self._marks = decode_marks(self._marks_file.value, marks_path)
            self._reader.purged = self._marks.purged
            self._spare = SpareSegment(self.directory, self._segment_bytes, files)
            undo.callback(self._close_segments)
            self._load(segments)
            files.fsync_dir(self.directory)
            files.fsync_dir(directory)
            undo.pop_all()

    def _load(self, on_disk: dict[LogIndex, Path]) -> None:
        """Check and load the segments that the marks name. `on_disk` has all segment files, by their first index."""
        marks = self._marks
        paths = paths_in_log(on_disk, marks)
        check_segment_names(paths, marks, self.directory)
        self._refuse_noted_damage(paths)
        segment_files = [_SegmentFile(path, *read_segment_header(path, self._files)) for path in paths]
        for file in segment_files:
            check_owner(file.header, file.path, marks)
        # This must follow the check of the owners: with the marks of another log, it could remove needed segments.
        self._remove_leftovers(on_disk, paths)
        self._last = marks.purged
        self._load_full_segments(segment_files)
        if paths:
            self._load_newest(paths[-1])
        check_purge_mark(marks, self._last, self._outline.runs, self.directory)
        self._outline.forget_upto(marks.purged.index)

    def _refuse_noted_damage(self, paths: list[Path]) -> None:
        """Refuse a log with recorded damage, unless the segment is no longer part of it."""
        note = load_note(self.directory, self._files)
        if note is None:
            return
        if any(path.name == note.segment for path in paths):
            raise note.error(self.directory)
        self._files.unlink(self.directory / NOTE_NAME)

    def _remove_leftovers(self, on_disk: dict[LogIndex, Path], kept: list[Path]) -> None:
        """Remove the segments whose removal a crash interrupted, and the index files that belong to
        no full segment.
        """
        for path in sorted(set(on_disk.values()) - set(kept), reverse=True):
            self._files.unlink(path)
        wanted_indexes = {index_path(path).name for path in kept[:-1]}
        for name in self._files.names(self.directory):
            if name.endswith(INDEX_SUFFIX) and name not in wanted_indexes:
                self._files.unlink(self.directory / name)

    def _load_full_segments(self, segment_files: list[_SegmentFile]) -> None:
        """Add every segment but the last, and verify the newest of them as far as `verified_bytes` allows."""
        # Loading begins with the oldest segment. With five full segments and a budget for two, the last two are verified.
        unloaded_bytes = sum(file.size for file in segment_files[:-1])
        for file, following in pairwise(segment_files):
            rest_fits_budget = unloaded_bytes <= self._verified_bytes
            self._load_full(file, following.header, must_verify=rest_fits_budget)
            unloaded_bytes -= file.size

    def _load_full(self, file: _SegmentFile, following: SegmentHeader, *, must_verify: bool) -> None:
        """Add a full segment from its index file or, without a valid one, from its records.

        Args:
            following: The header of the next segment.
            must_verify: Whether to compare the segment's bytes with the checksum in its index file now.
        """
        check_segment_header(file.header, file.path, self._last_loaded())
        stored = self._read_usable_index(file, following, must_verify=must_verify)
        if stored is None:
            self._add_full(file, self._rebuild_index(file, following), is_verified=True)
        else:
            self._add_full(file, stored, is_verified=must_verify)

    def _add_full(self, file: _SegmentFile, segment_index: SegmentIndex, *, is_verified: bool) -> None:
        self._segments.append(Segment.full(file.path, file.size, segment_index, is_verified=is_verified))
        self._last = segment_index.last
        self._outline.add_scanned(segment_index.runs, segment_index.memberships, self._last.index)

    def _last_loaded(self) -> LogId | None:
        """Return the entry that the next segment must follow, or None if it is the first segment."""
        return self._last if self._segments else None

    def _read_usable_index(self, file: _SegmentFile, following: SegmentHeader, *, must_verify: bool) -> SegmentIndex | None:
        """Return the index of a full segment, or None if it is missing, damaged, or does not match the segment."""
        stored = read_index(self._files, file.path, file.size)
        if stored is None or not stored.describes(file.header, file.size, following):
            return None
        if must_verify and not is_unchanged(self._files, file.path, stored):
            return None
        return stored

    def _rebuild_index(self, file: _SegmentFile, following: SegmentHeader) -> SegmentIndex:
        """Verify every record of a full segment, and write and return its index."""
        data = self._files.read_whole(file.path)
        _, scan = load_segment(data, file.path, self._last_loaded(), self._marks, is_newest=False)
        content_crc = crc32(memoryview(data)[: scan.end])
        segment_index = make_index(file.header, scan, following.salt, content_crc)
        write_index(self._files, file.path, segment_index, scan.offsets)
        return segment_index

    def _load_newest(self, path: Path) -> None:
        data = self._files.read_whole(path)
        header, scan = load_segment(data, path, self._last_loaded(), self._marks, is_newest=True)
        segment = Segment.scanned(path, len(data), header, scan)
        segment.descriptor = self._files.open(path)
        self._segments.append(segment)
        self._last = scan.last
        self._outline.add_scanned(scan.runs, scan.memberships, scan.last.index)
        self._finish_newest(segment, scan, data)

    def _finish_newest(self, segment: Segment, scan: Scan, data: bytes) -> None:
        """Remove what a crash left after the last valid record, and make the rest durable."""
        _warn_of_incomplete_write(segment, scan)
        descriptor = _descriptor_of(segment)
        self._erase_after_last_record(segment, scan)

        # Write again what no seal calls durable, because it may exist only in the kernel's memory.
        # A sync alone is not enough: after a failed sync, the kernel treats those pages as clean.
        durable_end = max(scan.durable, SEGMENT_HEADER_BYTES)
        if durable_end < scan.end:
            self._files.pwrite(descriptor, data[durable_end : scan.end], durable_end)
        self._files.fdatasync(descriptor)
        segment.durable = segment.end
        self._write_seal(segment)
        if self._marks.truncate_after is not None:  # the interrupted truncation is complete
            self._save_marks(truncate_after=None, durable=segment.last_index)
        elif _may_have_cut_batch(segment, scan):
            # Suppose that a batch had the entries 9 to 11, and only 11 was dropped. Then 9 and 10 do not match the
            # checksum in their seal. Unless the marks call them durable, the next start could drop them as stale.
            self._save_marks(durable=segment.last_index)

    def _erase_after_last_record(self, segment: Segment, scan: Scan) -> None:
        """Overwrite with zeros what follows the last valid record. The caller syncs."""
        if self._marks.truncate_after is not None:  # a crash has interrupted a truncation
            self._files.zero(_descriptor_of(segment), scan.end, segment.size)
        elif scan.data_end > scan.end:  # a seal or an incomplete write follows
            self._files.zero(_descriptor_of(segment), scan.end, scan.data_end)


def _warn_of_incomplete_write(segment: Segment, scan: Scan) -> None:
    if scan.problem is None:
        return
    _logger.warning(
        "a write to the log was incomplete: dropped %d bytes after entry %d, which were never acknowledged (%s, byte %d: %s)",
        scan.data_end - scan.end,
        segment.last_index,
        segment.path,
        scan.problem.offset,
        scan.problem.reason,
    )


def _may_have_cut_batch(segment: Segment, scan: Scan) -> bool:
    """Return whether dropping an incomplete write may have left a part of a batch whose seal covers all of it."""
    return scan.problem is not None and segment.seals.covers_batches


def _descriptor_of(segment: Segment) -> int:
    assert segment.descriptor is not None, "only the active segment is written to"
    return segment.descriptor
