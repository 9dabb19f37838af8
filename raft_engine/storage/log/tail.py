"""The end of the active segment. The log lends this tail out, so that plain appends skip the log's
other work.

An append is plain if its entries continue the term of the last entry, change no membership, and fit
before `limit`. A plain append writes the same bytes as `SegmentLog.append`, `sync_unsealed` and
`seal`. One append is in progress at a time, so everything before that append is durable.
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
    """The lent end of a log, used by one thread at a time. `lock` is the lock of the log's readers."""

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
        """Pass the entries to `appender` if they form a plain append, and return whether they did."""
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
            if end > self._limit or entry.index != index or entry.term != self._term or entry.kind == _MEMBERSHIP:
                return False
        checksums = checksums_of(parts) if seals.covers_batches else b""
        parts.insert(0, seals.encode(start, start, end - start - seals.size, checksums))
        appender.begin(self._descriptor, start, b"".join(parts), seals.encode(end, end), quiet)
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
