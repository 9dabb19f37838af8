"""The bundled key-value store: the effect of entries on keys, independent of where the keys are
stored.

A key's revision is the index of the entry that wrote it, so it is the same on every node. All
operations of an entry take effect together: first every condition is checked, then everything is
written. An entry with an idempotency key that was used before changes nothing, and returns the
first result. `key_window.py` says for how long such a key is remembered.

`DiskStore` and `MemoryStore` produce the same snapshots and digests, so a cluster may use both.

Threads: `apply`, `snapshot` and `restore` are called by one thread at a time. `get` may be called
by any thread at any time, and sees each entry completely or not at all. `digest_view` and `apply`
wait for each other, and so do `scan` and `apply` of a store in memory.
Source: dissertation 6.3 (idempotency); etcd `mvcc` (revisions).
"""

from __future__ import annotations

import sys
from abc import ABC, abstractmethod
from bisect import bisect_left
from collections.abc import Callable, Iterable, Iterator, Sequence
from itertools import accumulate
from pathlib import Path
from threading import Lock
from typing import ClassVar, Final

import msgspec

from raft_engine.errors import is_unreadable
from raft_engine.kv import key_window
from raft_engine.kv.blocks import PAGE_BYTES
from raft_engine.kv.commands import (
    ABSENT,
    DELETE,
    PUT,
    Applied,
    BadCommand,
    Command,
    ConditionFailed,
    Result,
    WireOperation,
    decode_command,
)
from raft_engine.kv.digests import MARK_DATA, Digest, Digests
from raft_engine.kv.expiring_rows import ExpiryPage
from raft_engine.kv.fingerprints import IS_HASH_SLOW, fingerprint_of
from raft_engine.kv.known_damage import KnownDamage
from raft_engine.kv.plain_puts import collect_puts
from raft_engine.kv.recent import ChangeWindow, Other
from raft_engine.kv.stream import STATE_MACHINE
from raft_engine.kv.views import Item, Remembered, View
from raft_engine.storage.backup_format import LeftOut
from raft_engine.types.entry import Entry, EntryKind
from raft_engine.types.ids import LogIndex
from raft_engine.types.log_id import BEFORE_LOG, LogId

MANY_OPERATIONS: Final = 128
"""From this number of operations on, a store may check the conditions of a command together."""
LOOK_AHEAD_ENTRIES: Final = 64
"""For this many entries at a time, a store may look up the idempotency keys and the conditions together."""
_NORMAL: Final = int(EntryKind.NORMAL)

Row = tuple[bytes, bytes, int]
"""A key, its value and its revision."""


class KeyValueStore(ABC):
    """A `StateMachine` over byte keys and values.

    Private abstract methods are called with `_gate` held.
    """

    is_on_disk: ClassVar[bool] = False
    """Whether `scan` and the counts may wait for a disk. If so, they block no other caller, and
    should be called in a thread.
    """
    is_slow = False
    """Whether `get` had to wait for a disk recently. If so, call `get` in a thread first, after
    which the item is in memory.
    """

    changes_max = sys.maxsize
    """How many keys one commit should change at most, so that it fits into the free disk space."""

    verifies_absence = True
    """Whether a key that `get` does not find is certainly absent, even on a damaged disk."""

    views_in_thread = False
    """Whether `digest_view` may take long, and is better called in a thread."""

    backup_kind: ClassVar[str] = STATE_MACHINE

    _change_window: ChangeWindow | None = None
    """The latest changes. Only a node that serves them to clients gives its store a window."""

    def __init__(self) -> None:
        self._gate = Lock()
        self.known_damage = KnownDamage()
        self._digests = Digests(self.known_damage)
        self.last_applied = BEFORE_LOG
        self._has_long_window = False
        """Whether the store has applied a trim (`key_window.py`). This is part of the replicated state."""
        self._keys_added = 0
        """How many idempotency keys this object has remembered. Only differences have a meaning."""
        self._restores = 0
        """How often the state of this object was replaced."""
        self._on_bad_command: Callable[[], None] = lambda: None
        """Called before an entry that is not a command is skipped. The node may raise to end its engine."""

    # --- StateMachine -----------------------------------------------------------------------------

    @abstractmethod
    def applied(self) -> LogId:
        """Return the last log id whose effect survives a restart."""

    def may_take_long(self) -> bool:
        """Return whether `apply` would have to wait, or to hash slowly."""
        return IS_HASH_SLOW

    def apply(self, entries: Sequence[Entry]) -> list[Result | None]:
        """Apply entries in order. Return a result for each command, and None for every other
        entry.
        """
        results: list[Result | None] = []
        all_puts: list[dict[bytes, Item | None]] = []
        others: list[Other] = []
        looked_ahead_to = 0
        with self._gate:
            try:
                # Each pass applies a series of plain puts together, and then the one entry that ends the series.
                # Every entry adds one result, so `len(results)` is the position of the next entry.
                while len(results) < len(entries):
                    puts: dict[bytes, Item | None] = {}
                    # This call fills `puts` and extends `results`. It stops at the first other entry, and
                    # returns that entry's command if it had to decode it.
                    next_command = collect_puts(entries, results, puts)
                    if puts:
                        self._change(puts)
                        all_puts.append(puts)
                    next_position = len(results)
                    if next_position == len(entries):
                        break  # the series reached the end of the batch
                    if next_position >= looked_ahead_to:
                        looked_ahead_to = next_position + LOOK_AHEAD_ENTRIES
                        self._look_ahead(entries[next_position:looked_ahead_to])
                    result = self._apply_other(entries[next_position], next_command)
                    results.append(result)
                    others.append((next_position, next_command, result))
            except BaseException as error:
                if results:
                    self.last_applied = entries[len(results) - 1].log_id
                # An entry whose read of the disk fails has changed nothing, so the state is valid, and `intact_view`
                # can save it. Any other error may leave half an entry applied, which must never be stored.
                if not is_unreadable(error):
                    self._fail_batch(error)
                raise
            if entries:
                last = entries[-1]
                self.last_applied = LogId(last.term, last.node_id, last.index)
                if self._change_window is not None:
                    self._change_window.add(entries, all_puts, others)
        return results

    def yield_to_writers(self, within_s: float, *, are_active: bool) -> None:  # noqa: B027 (nothing waits in memory)
        """Wait between two entries of bulk work, so that the work does not make other writers wait.

        Args:
            are_active: Whether other clients are writing now.
        """

    @abstractmethod
    def snapshot(self) -> Iterator[bytes]:
        """Return the current state, one block at a time. May be consumed in any thread,
        concurrently with `apply`.
        """

    @abstractmethod
    def restore(self, chunks: Iterable[bytes], last_log_id: LogId) -> None:
        """Replace the whole state by that of a snapshot. May be called in any thread, concurrently
        with readers.

        Raises:
            NewerFormat, Damaged: The snapshot is unreadable; nothing has changed.
        """

    @abstractmethod
    def close(self) -> None:
        """Release files and threads. The counts remain available, the keys do not."""

    # --- reading ----------------------------------------------------------------------------------

    @abstractmethod
    def get(self, key: bytes) -> Item | None:
        """Return value and revision; None if the key does not exist."""

    def is_cached(self, _key: bytes, /) -> bool:
        """Return whether `get` can answer for this key without the disk, so that `is_slow` does not
        matter.
        """
        return False

    def find_absent(self, keys: Sequence[bytes]) -> set[bytes]:
        """Return those of `keys` that do not exist. No value is read from a disk."""
        return {key for key in keys if self.get(key) is None}

    @abstractmethod
    def scan(self, prefix: bytes, after: bytes, limit: int) -> tuple[list[Row], bytes | None]:
        """Return the first keys that begin with `prefix` and come after `after`, with value and
        revision.

        Args:
            after: The key after which to begin. An empty value begins with the first key.
            limit: The most keys to return, at least 1.

        Returns:
            The items, and the key after which to continue. That key is None if there are no more
            items.
        """

    @abstractmethod
    def scan_with_expiry(self, prefix: bytes, after: bytes, limit: int, *, only_expiring: bool = False) -> ExpiryPage:
        """Like `scan`, but return about 4 MiB of rows, and also the ttls that they have in the same state.

        With `only_expiring`, only values with a record are read, and a page may be empty even if more pages follow.
        """

    def scan_keys(self, prefix: bytes, after: bytes, limit: int) -> tuple[list[bytes], bytes | None]:
        """Like `scan`, but without values and revisions. A page may be short or empty, even if more
        pages follow.
        """
        rows, following = self.scan(prefix, after, limit)
        return [row[0] for row in rows], following

    def scan_sizes(self, prefix: bytes, after: bytes, limit: int) -> tuple[list[bytes], list[int], bytes | None]:
        """Like `scan_keys`, but also return the size of each key with its value."""
        rows, following = self.scan(prefix, after, limit)
        return [row[0] for row in rows], [len(key) + len(value) for key, value, _ in rows], following

    def count_with_prefix(self, prefix: bytes, after: bytes = b"") -> int:
        """Return the number of keys that `scan` would list. It may take long: call it in a thread."""
        count = 0
        following: bytes | None = after
        while following is not None:
            rows, following = self.scan(prefix, following, 1000)
            count += len(rows)
        return count

    @property
    @abstractmethod
    def key_count(self) -> int: ...

    @property
    @abstractmethod
    def data_bytes(self) -> int:
        """The size of all keys and values."""

    @property
    def file_bytes(self) -> int:
        """The size of the database's file without its write-ahead log, or 0 if the store has no file."""
        return 0

    @property
    @abstractmethod
    def remembered_count(self) -> int:
        """The number of known idempotency keys."""

    @property
    @abstractmethod
    def view_count(self) -> int:
        """The number of snapshots and digests in progress."""

    def _result_of_repeat(self, idempotency_key: bytes, data: bytes) -> Result | None:
        """Return the result that a command would get as a repetition, or None if its idempotency key is unknown."""
        with self._gate:
            known = self._recall(idempotency_key)
        return None if known is None else _repeated(known, fingerprint_of(data))

    # --- digests ----------------------------------------------------------------------------------

    def digest_at(self, index: LogIndex) -> Digest | None:
        """Return the digest of the mark at `index`, or None if the store has no such mark yet.

        A `Digest` is a handle whose `value` another thread computes from the view that is taken at a mark.

        This call also requests the computation, even if the entry is not applied yet. A digest that no
        caller requests may be abandoned, and only the last 8 marks are kept.
        """
        return self._digests.ask(index)

    def watch_marks(self, on_mark: Callable[[Digest], None]) -> None:
        """Call `on_mark` with the `Digest` of each mark, without waiting for its `value` to be computed.
        `on_mark` must not block.
        """
        self._digests.on_mark = on_mark

    def report_as_mark(self, digest: Digest) -> None:
        """Pass a digest to the watcher of marks, unless entries were applied since."""
        if self._digests.on_mark is not None and digest.log_id == self.last_applied:
            self._digests.on_mark(digest)

    def _view_for_digest(self, last_applied: LogId) -> View:
        """Return a view whose reader also verifies whatever else the store can check."""
        return self._view(last_applied)

    def digest_view(self) -> Digest:
        """Return the digest of the current state. The digest's `log_id` identifies that state."""
        with self._gate:
            return self._digests.of_current_state(self.last_applied, lambda: self._view_for_digest(self.last_applied))

    def present_view(self) -> View:
        """Return a view of the current state, which the caller must close."""
        with self._gate:
            return self._view(self.last_applied)

    def intact_view(self) -> tuple[View, LeftOut | None]:
        """Return a view of the undamaged keys, and a description of the damaged keys. The view may
        lack the latest entries. This method blocks.
        """
        return self.present_view(), None

    def spool_directory(self) -> Path | None:
        """Return a directory for temporary files if the open views cost too much space, or else None.

        A caller that passes a view on to a slow client should then copy the rest of the view to a file
        in that directory, so that it can close the view early.
        """
        return None

    @abstractmethod
    def _view(self, last_applied: LogId) -> View:
        """Return a view of the current state, after the entry `last_applied`."""

    # --- storage of the keys ----------------------------------------------------------------------

    @abstractmethod
    def _find(self, key: bytes) -> Item | None: ...

    @abstractmethod
    def _change(self, changes: dict[bytes, Item | None]) -> None:
        """Apply changes, atomically for readers in other threads. An item of None deletes the key."""

    @abstractmethod
    def _recall(self, key: bytes) -> Remembered | None:
        """Return the result of the command with this idempotency key."""

    @abstractmethod
    def _remember(self, known: Remembered) -> None:
        """Store a result as the newest one."""

    @abstractmethod
    def _keep_latest(self, count: int) -> None:
        """Forget all results but the latest `count`."""

    # --- applying ---------------------------------------------------------------------------------

    def _forget_changes(self) -> None:
        """Empty the window of changes, after the state was replaced."""
        self._restores += 1
        if self._change_window is not None:
            self._change_window.reset(self.last_applied.index)

    def _fail_batch(self, error: BaseException) -> None:  # noqa: B027 (nothing outlasts a store in memory)
        """Make sure that the state which an interrupted `apply` leaves is never stored."""

    def _look_ahead(self, entries: Sequence[Entry]) -> None:  # noqa: B027 (a store in memory has nothing to fetch)
        """Prepare for the reads that these entries will need. This changes no result."""

    def _apply_other(self, entry: Entry, decoded: Command | None) -> Result | None:
        """Apply an entry that is not made of plain puts."""
        data = entry.data
        if entry.kind == _NORMAL:
            return self._apply_command(decoded or decode_command(data), data, entry)
        if entry.kind == EntryKind.BLANK and data == MARK_DATA:
            self._digests.mark(self._view_for_digest(entry.log_id))
        elif (kept := key_window.kept_by(entry)) is not None:
            self._has_long_window = True
            self._keep_latest(kept)
        return None

    def _apply_command(self, command: Command | BadCommand, data: bytes, entry: Entry) -> Result:
        if isinstance(command, BadCommand):
            self._on_bad_command()
            return command
        key = command.idempotency_key
        if key is None:
            return self._operate(command.operations, entry)
        fingerprint = fingerprint_of(data)
        known = self._recall(key)
        if known is not None:
            return _repeated(known, fingerprint)
        result = self._operate(command.operations, entry)
        self._remember(Remembered(key, fingerprint, result))
        self._keep_latest(key_window.KEYS_MAX if self._has_long_window else key_window.KEYS_MIN)
        self._keys_added += 1
        return result

    def _operate(self, operations: Sequence[WireOperation], entry: Entry) -> Applied | ConditionFailed:
        """Execute all operations, or none if a condition does not hold."""
        failed = self._failed_condition(operations)
        if failed is not None:
            return failed
        self._write(operations, entry.index)
        return Applied(entry.term, entry.node_id, entry.index)

    def _failed_condition(self, operations: Sequence[WireOperation]) -> ConditionFailed | None:
        if len(operations) >= MANY_OPERATIONS:
            operations = self._unconfirmed_operations(operations)
        for operation in operations:
            condition = operation.condition
            if condition is not None:
                item = self._find(operation.key)
                revision = None if item is None else item[1]
                expected = None if condition == ABSENT else condition
                if revision != expected:
                    return ConditionFailed(operation.key, revision)
        return None

    def _unconfirmed_operations(self, operations: Sequence[WireOperation]) -> Sequence[WireOperation]:
        """Return the operations in order, perhaps without those whose conditions are known to hold."""
        return operations

    def _write(self, operations: Sequence[WireOperation], revision: LogIndex) -> None:
        """Execute a command whose conditions hold."""
        changes: dict[bytes, Item | None] = {}
        for operation in operations:
            if operation.kind == PUT:
                changes[operation.key] = (operation.value, revision)
            elif operation.kind == DELETE:
                changes[operation.key] = None
        self._change(changes)


def cut_to_page(rows: list[Row], following: bytes | None) -> tuple[list[Row], bytes | None]:
    """Return the result of a scan, shortened to about 4 MiB."""
    sizes_so_far = list(accumulate(len(key) + len(value) for key, value, _ in rows))
    last_of_page = bisect_left(sizes_so_far, PAGE_BYTES)  # the row with which the page reaches that size
    page_length = last_of_page + 1
    if page_length < len(rows):
        last_key = rows[last_of_page][0]
        return rows[:page_length], last_key
    return rows, following


def _repeated(known: Remembered, fingerprint: bytes) -> Result:
    """Return the stored result of a repeated command. A different command with the same idempotency
    key was never executed, so it gets an error.
    """
    if known.fingerprint != fingerprint:
        return BadCommand("this idempotency key was used with another command; use a new key for each command")
    return msgspec.structs.replace(known.result, duplicate=True)
