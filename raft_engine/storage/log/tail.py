"""A fast path for appends to the end of the active segment.

The log lends a `Tail` to the event loop (`SegmentLog.lend_tail`, `runtime/direct_log_worker.py`), which
then appends through it. The writing thread stays in `SegmentLog.append_lent` meanwhile, so the log does
nothing else. That call takes the tail back when the loop has any work other than a plain append.

A plain append must fit before `limit`. It writes the same bytes as `SegmentLog.append`, `sync_unsealed` and `seal`. One
append is in progress at a time, so everything before that append is durable.
"""

from __future__ import annotations

from threading import Lock
from typing import TYPE_CHECKING, Final

from raft_engine.storage.log.seal import checksums_of
from raft_engine.storage.log.state import Segment
from raft_engine.types.entry import Entry, EntryKind
from raft_engine.types.ids import LogIndex
from raft_engine.types.log_id import LogId

if TYPE_CHECKING:
    from raft_engine.storage._appender import Appender

_MEMBERSHIP: Final = int(EntryKind.MEMBERSHIP)


class Tail:
    """The end of a log, which takes plain appends from one thread at a time.

    Args:
        limit: The position in the segment's file beyond which no record may end.
        lock: The lock of the log's readers.
    """

    def __init__(self, segment: Segment, last: LogId, limit: int, lock: Lock) -> None:
        assert segment.descriptor is not None, "only the active segment is written to"
        self._segment = segment
        self._descriptor = segment.descriptor
        self._limit = limit
        self._lock = lock
        self._term = last.term
        self._node_id = last.node_id
        self._last_index: int = last.index
        self._offsets: list[int] = []
        """Where the records of the append in progress begin."""
        self._end = segment.end

    @property
    def last(self) -> LogId:
        """The last durable entry."""
        return LogId(self._term, self._node_id, LogIndex(self._last_index))

    def begin(self, entries: list[Entry], appender: Appender, *, quiet: bool) -> bool:
        """Pass the entries to `appender` if they form a plain append, and return whether they did.

        Args:
            quiet: Do not wake the event loop when the sync has finished.
        """
        assert not self._offsets, "the append before is not durable yet"
        seals = self._segment.seals
        start = self._end
        end = start + seals.size
        index = self._last_index
        offsets: list[int] = []
        parts: list[bytes] = []
        for entry in entries:
            record = entry.record
            offsets.append(end)
            parts.append(record)
            end += len(record)
            index += 1
            fits = end <= self._limit
            continues_term = entry.index == index and entry.term == self._term
            if not fits or not continues_term or entry.kind == _MEMBERSHIP:
                return False

        # A seal states how much of the file was durable when it was written (`seal.py`). One precedes the
        # records, and the appender writes another behind them after the sync. In both cases, everything
        # before the seal is durable.
        records_bytes = end - start - seals.size
        checksums = checksums_of(parts) if seals.covers_batches else b""
        opening_seal = seals.encode(offset=start, durable=start, batch_bytes=records_bytes, checksums=checksums)
        closing_seal = seals.encode(offset=end, durable=end)
        parts.insert(0, opening_seal)
        appender.begin(self._descriptor, start, b"".join(parts), closing_seal, quiet)
        self._offsets = offsets
        self._end = end
        return True

    def note_durable(self) -> None:
        """Show readers the entries of the last append, which is durable."""
        self._lock.acquire()  # in compiled code, `with` takes several times as long
        try:
            self._segment.add(self._offsets, self._end)
        finally:
            self._lock.release()
        self._segment.durable = self._end
        self._last_index += len(self._offsets)
        self._offsets = []
