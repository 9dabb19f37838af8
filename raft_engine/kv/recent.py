"""The latest commands that a store has applied, from which a node tells its clients what has changed.

The *window* holds the record of each entry after the revision `after`, up to the revision `upto`. The records are
those of the log, and are not copied. An entry that changed nothing has an empty record. Nothing is decoded until a
client asks, so a window that nobody reads costs a few list operations for each batch.

Threads: `add` and `reset` are called by the thread that applies entries, and the other methods by any thread.
"""

from __future__ import annotations

from bisect import bisect_left
from collections import deque
from collections.abc import Callable, Collection, Iterator, Sequence
from itertools import accumulate
from threading import Lock
from typing import Final, NamedTuple

from raft_engine.kv.commands import CHECK, Applied, Command, Result, WireOperation, decode_or_raise
from raft_engine.types.entry import HEADER_BYTES, Entry

WINDOW_BYTES: Final = 15 * 1024 * 1024
"""The memory of a window. With the allocator's own waste, a node stays within 16 MiB."""
RECORD_OVERHEAD_BYTES: Final = 64
"""The memory of a record besides its content: the object's header, its alignment, and its place in the list."""
PART_BYTES: Final = 256 * 1024
"""The oldest records are dropped in parts of at least this size."""
READ_ENTRIES: Final = 512
READ_BYTES: Final = 64 * 1024
"""One `read` ends with the record that reaches this size."""

Other = tuple[int, Command | None, Result | None]
"""An entry that is not made of plain puts: its position in the batch, its command if it has one, and its result."""


class Advance(NamedTuple):
    """A step of the window from the revision `after` to `upto`.

    Attributes:
        keys: The keys that were written or deleted, in any groups. None means that the state was replaced.
    """

    after: int
    upto: int
    keys: Sequence[Collection[bytes]] | None


class OutsideWindowError(Exception):
    """The window does not have the changes that follow a revision."""


class ChangeWindow:
    """The records of the latest entries.

    Attributes:
        listener: Called after each advance, in the thread that applies. It must neither block nor raise.
    """

    def __init__(self, revision: int) -> None:
        self.after = self.upto = revision
        self.listener: Callable[[Advance], None] | None = None
        self._lock = Lock()
        self._records: list[bytes] = []
        self._parts: deque[tuple[int, int]] = deque()
        """The last revision and the memory of each complete part, the oldest first."""
        self._parts_bytes = 0
        self._newest_bytes = 0
        """The memory of the records after the last complete part."""

    def add(self, entries: Sequence[Entry], puts: Sequence[Collection[bytes]], others: Sequence[Other]) -> None:
        """Add a batch of consecutive entries that were applied.

        Args:
            puts: The keys of the entries that are made of plain puts.
            others: All other entries.
        """
        after = entries[0].index - 1
        if after != self.upto:  # entries were left out, so the changes before this batch are not complete
            self.reset(after)
        records = [entry.record for entry in entries]
        for position, _command, result in others:
            if not _has_taken_effect(result):
                records[position] = b""
        with self._lock:
            self._records += records
            self.upto = upto = after + len(records)
            self._newest_bytes += sum(map(len, records)) + RECORD_OVERHEAD_BYTES * len(records)
            if self._newest_bytes >= PART_BYTES:
                self._complete_part()
        listener = self.listener
        if listener is not None:
            listener(Advance(after, upto, [*puts, *_keys_of(others)] if others else puts))

    def _complete_part(self) -> None:
        """Begin a new part, and drop old parts to make room for it. The latest batch is always kept."""
        self._parts.append((self.upto, self._newest_bytes))
        self._parts_bytes += self._newest_bytes
        self._newest_bytes = 0
        while self._parts_bytes > WINDOW_BYTES - PART_BYTES and len(self._parts) > 1:
            last, size_bytes = self._parts.popleft()
            del self._records[: last - self.after]
            self.after = last
            self._parts_bytes -= size_bytes

    def reset(self, revision: int) -> None:
        """Empty the window, because the state was replaced by the state at `revision`."""
        with self._lock:
            before = self.upto
            self.after = self.upto = revision
            self._records = []
            self._parts.clear()
            self._parts_bytes = self._newest_bytes = 0
        listener = self.listener
        if listener is not None:
            listener(Advance(before, revision, None))

    def read(self, after: int, upto: int) -> tuple[list[bytes], int]:
        """Return the first records of the revisions from `after` + 1 to `upto`, and their size.

        Raises:
            OutsideWindowError: Some of these revisions have left the window, or have not happened.
        """
        with self._lock:
            if not self.after <= after <= upto <= self.upto:
                raise OutsideWindowError
            start = after - self.after
            records = self._records[start : start + min(upto - after, READ_ENTRIES)]
        sizes_so_far = list(accumulate(map(len, records), initial=0))
        count = min(len(records), bisect_left(sizes_so_far, READ_BYTES))
        return records[:count], sizes_so_far[count]


def changes_in(record: bytes) -> Collection[WireOperation]:
    """Return the puts and deletions of a record that is not empty.

    Of several operations on one key, only the last is returned, because no reader can have seen the others.
    """
    operations = decode_or_raise(record[HEADER_BYTES:]).operations
    return {operation.key: operation for operation in operations if operation.kind != CHECK}.values()


def _has_taken_effect(result: Result | None) -> bool:
    return type(result) is Applied and not result.duplicate


def _keys_of(others: Sequence[Other]) -> Iterator[list[bytes]]:
    for _position, command, result in others:
        if command is not None and _has_taken_effect(result):
            yield [operation.key for operation in command.operations if operation.kind != CHECK]
