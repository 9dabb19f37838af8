"""The key-value store on disk, for data larger than memory and for starts that replay few entries.

The problem: `apply` runs on the event loop, and every client waits for it. The data, however, must
reach a file, together with the id of the last entry that it contains.

The simple answer is one SQLite transaction for each batch of entries. It fails because the event loop
would wait for the disk and delay its heartbeats, and because every small batch would rewrite several
pages. Moving that transaction into a thread still makes each client wait for a second write, although
its entry is already durable in the log.

So `apply` only changes a layer: a dictionary of changes that are not in the database yet. A thread
writes the layers into the database, each in one transaction together with its last log id, so many
entries share one transaction. After a crash, the changes that were not written are applied again
from the log. Only entries that are durable in the log are applied, so nothing is lost.

The size of the waiting layers is limited. When the thread falls behind, each `apply` waits for as
long as the previous batch takes to write, which slows callers down evenly. At the limit, `apply`
waits until a layer is written.

A commit passes through the write-ahead log, and so needs free space even if it only deletes keys. On
a nearly full disk the layers are therefore smaller. The pages that a deletion frees are returned to
the file system afterwards, in small commits.

Reads search the layers, newest first, then the cache, then the database. A layer is removed from
the list after its commit, so a read finds each change either in a layer or in the database.
A snapshot or digest ends the current layer; the thread opens a view of the database right after
committing that layer, and then continues.

The directory contains one file `state-<n>.db` (SQLite adds `-wal` and `-shm`). A snapshot is
restored into `state-<n + 1>.db`, which replaces the old file when it is durable. A file received
from a leader, and the converted copy of a file of format 1, replace the old file in the same way. A
point (a checkpoint snapshot) syncs the database right after a commit, in the writing thread. An
idle store commits an empty layer every second, so that the work that follows each commit still
runs.

A layer is written every 2 s, or after 6 MiB. If 18 MiB are waiting, the node pauses applying entries.
"""

from __future__ import annotations

import logging
import os
import re
import resource
import secrets
import threading
import time
import weakref
from collections.abc import Callable, Iterable, Iterator, Sequence
from concurrent.futures import Future
from contextlib import closing, suppress
from pathlib import Path
from typing import Any, Final, TypeVar

import msgspec

from raft_engine.common.limits import BULK_RESERVE_BYTES
from raft_engine.errors import Damaged, Panicked, RaftError, Stopped, StorageFailed
from raft_engine.kv.building import build_database
from raft_engine.kv.commands import Command, Result, WireOperation
from raft_engine.kv.connections import WHEEL_HINT, damaged_database
from raft_engine.kv.conversion import CONVERTING_NAME, Converter
from raft_engine.kv.database import VACUUM_PAGES, Closed, Database, Pinned
from raft_engine.kv.digests import MARK_DATA, Digest
from raft_engine.kv.disk_view import DiskView, open_view
from raft_engine.kv.file_transfer import COPY_SUFFIX, HeldDatabase, check_database, check_identity
from raft_engine.kv.listing import Span, changes_from, counts_after, open_span
from raft_engine.kv.plain_puts import update_items
from raft_engine.kv.read_cache import ABSENT, ITEM_BYTES, Absent, ReadCache
from raft_engine.kv.reserved_file import ReservedFile
from raft_engine.kv.salvage import salvage
from raft_engine.kv.store import MANY_OPERATIONS, REMEMBERED_MAX, KeyValueStore, Row
from raft_engine.kv.stream import STATE_MACHINE, encode_state
from raft_engine.kv.tables import FORMAT, UNCHECKED_FORMAT, Field, Numbered, new_format
from raft_engine.kv.views import Item, Remembered, View
from raft_engine.storage.backup_format import LeftOut
from raft_engine.storage.bulk_space import require_space
from raft_engine.storage.disk_calls import DiskCall
from raft_engine.storage.files import Files, disk_errors, storage_failed
from raft_engine.storage.interface import SendsFile
from raft_engine.types.entry import Entry, EntryKind
from raft_engine.types.ids import NodeId
from raft_engine.types.log_id import LogId
from raft_engine.types.metrics import Alarm

T = TypeVar("T")

WRITE_AFTER_S: Final = 2.0
"""How long changes are collected before they are written. The longer this time, the more changes
affect the same key or page. With this value, random writes to 10,000 keys cost a quarter of what
they cost with layers of 0.1 s or 2 MiB.
"""
LAYER_BYTES: Final = 6 * 1024 * 1024
"""A layer of this size is written at once."""
SLOWING_BYTES: Final = 2 * LAYER_BYTES
"""At this size of the waiting layers, one layer is being written and another layer is full. The
writing thread has then fallen behind.
"""
WAITING_BYTES_MAX: Final = 3 * LAYER_BYTES
WAITING_LAYERS_MAX: Final = 16
KEYS_PER_GROWTH: Final = 250_000
GROWTH_MAX: Final = 4
"""The largest factor by which the time and the sizes above are multiplied.

In a large store, nearly every random put changes a page of its own, unless the layer is large too.
So the factor is the number of keys divided by `KEYS_PER_GROWTH`.
"""
HELD_BACK_BYTES_MAX: Final = 256 * 1024 * 1024
"""Open views keep commits in the write-ahead log. When that log reaches this size, the views should
be released. On a disk with little space, the limit is lower.
"""
HELD_BACK_BYTES_MIN: Final = 4 * 1024 * 1024
"""The write-ahead log may reach this size on any disk, however little space is free."""
ALARM_BYTES: Final = 32 * 1024 * 1024
ALARM_AFTER_S: Final = 10.0
ALARM_BESIDE_VIEWS_S: Final = 900.0
"""A write-ahead log of `ALARM_BYTES` is reported if it has been held for this long. The store's own
views get more time than a reader in another process, because the store cannot stop such a reader
before the disk is full.
"""
SPACE_PER_CHANGE_BYTES: Final = 32 * 1024
"""The free space that a commit should have for each changed key or moved page. A change rewrites up
to about four pages, and the last entry of a layer may double the number of changes.
"""
CHANGES_MIN: Final = 16
VACUUM_S: Final = 0.2
"""How long the writing thread may go on shrinking the file after a layer."""
IDLE_S: Final = 1.0
COUNTED_ITEMS_MAX: Final = 1000
"""The number of keys includes at most this many waiting changes; counting more would take long."""
SLOW_READ_S: Final = 0.005
"""A read that takes longer than this may have waited for the disk. If the page is in memory,
reading a key takes a hundredth of this time.
"""
QUICK_READS: Final = 1000
"""After this many fast reads in a row, the disk no longer counts as slow."""
_FILE_PATTERN: Final = re.compile(r"state-(\d+)\.db")
_BUILDING_NAME: Final = "building.db"
_COMPANIONS: Final = ("-wal", "-shm", "-journal")

logger = logging.getLogger("raft_engine.kv")


def blocks_read() -> int:
    """Return how many blocks this thread has read from disks."""
    return resource.getrusage(resource.RUSAGE_THREAD).ru_inblock


class _Layer:
    """Changes of consecutive entries that are not in the database yet. Only the newest layer is
    changed.
    """

    __slots__ = ("applied", "failure", "items", "jobs", "remembered", "size_bytes", "views", "window")

    def __init__(self) -> None:
        self.items: dict[bytes, Item | None] = {}
        """The changed items by key. None means that the key was deleted."""
        self.remembered: dict[bytes, Numbered] = {}
        self.size_bytes = 0
        self.applied: LogId | None = None
        """The last entry of the layer. Like `window`, this attribute is set when the layer is frozen."""
        self.window = (0, 0)
        self.failure: RaftError | None = None
        """The error that interrupted a batch in this layer. Neither this layer nor a later one is written."""
        self.views: list[weakref.ref[DiskView]] = []
        """Views to open after the commit, if they are still referenced."""
        self.jobs: list[tuple[Callable[[Database], Any], Future[Any]]] = []
        """Calls to make after the commit and before that, with their results."""


class _Now(msgspec.Struct, frozen=True):
    """The current layers, database and cache, which are replaced together. `layers` is never empty,
    and has the newest layer first.

    The cache `read` matches exactly this state of the database. A read that runs during a commit
    stores its result in the cache of the old state.
    """

    layers: tuple[_Layer, ...]
    database: Database
    read: ReadCache


class DiskStore(KeyValueStore, SendsFile):
    """A database with layers of newer changes."""

    is_on_disk = True
    file_format = f"{STATE_MACHINE}/{new_format()}"

    def __init__(
        self,
        directory: Path,
        *,
        files: Files | None = None,
        write_after_s: float = WRITE_AFTER_S,
        cluster_id: Callable[[], str] = str,
        converts: bool = False,
    ) -> None:
        """Open the store in the directory, or create an empty one.

        Args:
            cluster_id: Returns the id of the node's cluster, or "" while it has none. The database of
                another cluster is refused.
            converts: Whether a database of format 1 is converted in the background.

        Raises:
            Damaged: The stored data is corrupt.
            NewerFormat: A later version wrote the data.
            StorageFailed: The disk failed.
        """
        super().__init__()
        self._directory = directory
        self._files = files or Files()
        self._write_after_s = write_after_s
        self._cluster_id = cluster_id
        self._converter = Converter(self._files, self.known_damage) if converts and new_format() == FORMAT else None
        self._replacing = threading.Lock()
        """The lock that a thread holds while it replaces the database file."""
        self._views: weakref.WeakSet[DiskView] = weakref.WeakSet()
        self._held: list[weakref.ref[HeldDatabase]] = []
        self._reserved_file = ReservedFile()
        self._checked: tuple[LogId, str] | None = None
        """The last entry of the file that was checked last, and its digest if that is known."""
        self._failure: RaftError | None = None
        self._on_failure: Callable[[RaftError], None] | None = None
        self._is_closed = False
        self._is_urgent = False
        self._is_idle = False
        self._explained_at = time.monotonic()
        """When a checkpoint last succeeded, or had one of the store's own views in its way."""
        self._held_by_others_s = 0.0
        """For how long checkpoints have failed since then."""
        self._quick_reads = 0
        self._blocks = threading.local()
        self._frozen_bytes = 0
        """The size of all layers but the newest."""
        self._write_s_per_byte = 0.0
        """The writing speed, measured with the last large layer."""
        self._delay_s = 0.0
        """How long the thread will need for the last applied batch."""
        # This condition wakes the writing thread, and the callers that wait for that thread.
        self._changed = threading.Condition(self._gate)
        with disk_errors("opening the state machine", directory):
            number = self._clean_up()
            self._parent = directory.parent.stat()
        self._number = number
        self._fit_to_space()
        database = Database(self._path(number), self._files, cluster_id)
        self._now = _Now((_Layer(),), database, ReadCache())
        self._continue_from(database)
        self._thread = self._start_writer()

    def _start_writer(self) -> threading.Thread:
        thread = threading.Thread(target=self._write_layers, name="kv-writer", daemon=True)
        thread.start()
        return thread

    def _clean_up(self) -> int:
        """Remove the remains of an interrupted restore; return the number of the newest complete
        file.
        """
        if not self._directory.exists():
            self._files.mkdir(self._directory)
        # A killed process may have left file names that are not durable.
        self._files.fsync_dir(self._directory.parent)
        self._files.fsync_dir(self._directory)
        numbers = _numbered_files(self._directory)
        newest = max(numbers.values(), default=1)
        unfinished = [self._directory / _BUILDING_NAME, self._directory / CONVERTING_NAME]
        for path in [*unfinished, *(path for path, number in numbers.items() if number < newest)]:
            self._remove(path)
        for path in self._directory.glob(f"sending-*{COPY_SUFFIX}"):
            self._remove(path)
        return newest

    def _path(self, number: int) -> Path:
        return self._directory / f"state-{number}.db"

    def _remove(self, path: Path) -> None:
        for each in (path, *(path.with_name(path.name + suffix) for suffix in _COMPANIONS)):
            if each.exists():
                self._files.unlink(each)

    def _continue_from(self, database: Database) -> None:
        """Continue from the state in the database."""
        meta = database.meta
        self.last_applied = self._durable = meta.applied
        self._window_from = meta.window_from
        self._window_to = meta.window_to
        self._growth = _growth(meta.key_count)
        self.verifies_absence = meta.format != UNCHECKED_FORMAT

    def watch_failure(self, on_failure: Callable[[RaftError], None]) -> None:
        with self._gate:
            self._on_failure, failure = on_failure, self._failure
        if failure is not None:
            on_failure(failure)

    # --- StateMachine -----------------------------------------------------------------------------

    def applied(self) -> LogId:
        return self._durable

    def may_take_long(self) -> bool:
        """Return whether `apply` would wait for the writing thread or a slow disk, or has
        failed.
        """
        return self._failure is not None or self._is_beyond(SLOWING_BYTES) or self.is_slow

    def apply(self, entries: Sequence[Entry]) -> list[Result | None]:
        may_take_long = self.is_slow
        if self._failure is not None or self._is_beyond(SLOWING_BYTES):
            self._wait_for_writer()
            may_take_long = True
        layer = self._now.layers[0]
        before = layer.size_bytes
        if may_take_long:  # the call runs in a thread, where a read that hangs would go unnoticed
            with DiskCall(self._directory):
                results = KeyValueStore.apply(self, entries)
        else:
            results = KeyValueStore.apply(self, entries)
        self._delay_s = (layer.size_bytes - before) * self._write_s_per_byte
        if self._is_idle or self._is_full(layer):
            with self._gate:
                self._changed.notify_all()
        return results

    def _apply_other(self, entry: Entry, decoded: Command | None) -> Result | None:
        """End the layer within a batch if necessary, because one batch may delete any number of keys."""
        if self._reserved_file.is_wanted and entry.kind == EntryKind.BLANK and entry.data == MARK_DATA:
            self._reserved_file.keep(self._hold_file_at(entry.log_id))
            return None
        result = super()._apply_other(entry, decoded)
        if len(self._now.layers[0].items) >= self.changes_max:
            self._freeze(entry.log_id)
        return result

    def _is_full(self, layer: _Layer) -> bool:
        return layer.size_bytes > self._growth * LAYER_BYTES or len(layer.items) >= self.changes_max

    def _fail_batch(self, error: BaseException) -> None:
        """Let the writing thread fail when it reaches the newest layer."""
        self._now.layers[0].failure = error if isinstance(error, RaftError) else Panicked(f"applying entries: {error!r}")
        self._freeze(self.last_applied)
        self._changed.notify_all()

    def yield_to_writers(self, within_s: float, *, are_active: bool) -> None:
        """Wait until the applied entries are in the database, if clients write or the layers are nearly full.

        A deletion takes little room in a layer, but as long to write as a put. So a layer full of
        deletions would keep the writing thread busy for seconds.
        """
        with self._gate:
            if are_active or self._is_beyond((LAYER_BYTES + SLOWING_BYTES) // 2):
                wanted = self.last_applied
                self._is_urgent = True
                self._changed.notify_all()
                self._changed.wait_for(lambda: self._durable >= wanted or self._failure is not None, within_s)

    def snapshot(self) -> Iterator[bytes]:
        with self._gate:
            view = self._view(self.last_applied)
        return encode_state(view)

    def restore(self, chunks: Iterable[bytes], last_log_id: LogId) -> None:
        building = self._directory / _BUILDING_NAME
        with disk_errors("restoring the state machine", self._directory):
            self._remove(building)
            build_database(building, chunks, last_log_id, self._files)
        self._replace_by(building)

    def _replace_by(self, path: Path) -> None:
        """Continue with a complete and durable database, even if damage has stopped the writing thread."""
        with self._replacing:
            with suppress(Damaged):
                self._check_sound()
            replacement = self._put_in_place(path)
            with self._gate:
                with suppress(Damaged):
                    self._flush()  # also opens the waiting views
                replaced = self._now
                failure = self._failure
                self._failure = None
                self._frozen_bytes = 0
                self._now = _Now((_Layer(),), replacement, ReadCache())
                self._continue_from(replacement)
                self.known_damage.clear()
            if failure is not None:
                self._thread.join()
                self._thread = self._start_writer()
            self._discard(replaced)

    def _put_in_place(self, path: Path) -> Database:
        """Rename a complete and durable file so that the next start would choose it, and open that
        file.
        """
        self._number = number = self._number + 1
        with disk_errors("restoring the state machine", self._directory):
            self._files.rename(path, self._path(number))
            self._files.fsync_dir(self._directory)
        return Database(self._path(number), self._files, self._cluster_id)

    def _discard(self, replaced: _Now) -> None:
        replaced.database.close()
        with disk_errors("removing the replaced state machine", self._directory):
            self._remove(replaced.database.path)  # open views keep their file

    def flush(self) -> None:
        """Return when everything applied so far is in the database.

        Raises:
            StorageFailed: The disk failed.
            Damaged: The stored data is corrupt.
        """
        with self._gate:
            self._flush()

    def _flush(self) -> None:
        self._is_urgent = True
        self._changed.notify_all()
        while not self._is_written() and self._failure is None:
            self._changed.wait()
        self._check_sound()

    def close(self) -> None:
        with self._gate:
            self._is_closed = True
            self._changed.notify_all()
        self._thread.join()
        self._reserved_file.release()
        # a closed store must not serve cached reads
        self._now = msgspec.structs.replace(self._now, read=ReadCache())
        self._now.database.close()
        self._digests.close()

    def _is_written(self) -> bool:
        return len(self._now.layers) == 1 and self.last_applied == self._durable

    def _check_sound(self) -> None:
        if self._failure is not None:
            raise self._failure

    # --- SendsFile --------------------------------------------------------------------------------

    def make_durable(self) -> int:
        with self._gate:
            synced = self._after_commit(Database.sync)
            self._freeze(self.last_applied)
            self._changed.notify_all()
        return synced.result()

    def hold_file(self) -> HeldDatabase:
        """Return the database file for a snapshot transfer.

        While the file is sent, it is verified and its digest is computed like the digest of a mark, so
        that it can be compared with the receiver's digest. A file of format 1 is sent as it is, because
        this disk may have no space for anything else. The receiver verifies its rows, and converts it.

        Raises:
            Damaged: The store is known to be damaged.
        """
        if self.damage:
            raise damaged_database(self.damage, self._directory)
        with self._gate:
            return self._hold_file_at(self.last_applied)

    def _hold_file_at(self, last_applied: LogId) -> HeldDatabase:
        self._reserved_file.release()  # its view would prevent the checkpoint
        is_in_file = self._after_commit(Database.complete_file)
        for_digest = self._add_view(last_applied, checks_structure=True)
        view = self._view(last_applied)
        held = HeldDatabase(
            self._now.database, view, is_in_file, self._files, for_digest, self._digests.mark, self.digest_view
        )
        self._held = [*(reference for reference in self._held if reference() is not None), weakref.ref(held)]
        return held

    def reserve_file_at_next_mark(self) -> None:
        """Keep the state at the next mark for `take_reserved_file`."""
        self._reserved_file.is_wanted = True

    def take_reserved_file(self, at_least: LogId) -> HeldDatabase | None:
        """Return the reserved file for a transfer, if it is verified and includes the entry `at_least`."""
        return None if self.damage else self._reserved_file.take(self._now.database, at_least)

    def postpone_next_digest(self) -> None:
        """Wait for a request before the data is read at the next mark."""
        self._digests.postpone_next()

    def check_file(self, path: Path, last_log_id: LogId, progress: Callable[[float], None]) -> None:
        self._checked = last_log_id, check_database(path, last_log_id, progress, self._cluster_id())

    def accept_verified_file(self, path: Path, last_log_id: LogId) -> None:
        """Take the place of `check_file` for a file that its sender has checked, and whose pages have arrived intact."""
        check_identity(path, last_log_id, self._cluster_id())
        self._checked = last_log_id, ""

    def restore_file(self, path: Path, last_log_id: LogId) -> None:
        self._replace_by(path)
        if self._checked is not None and self._checked[0] == last_log_id:
            with self._gate:
                view = DiskView(last_log_id, self.known_damage) if self._checked[1] else self._view(last_log_id)
                self._digests.mark(view, self._checked[1])

    def _after_commit(self, job: Callable[[Database], T]) -> Future[T]:
        """Let the writing thread call `job` when it has committed the newest layer."""
        self._check_open()
        self._check_sound()
        result: Future[T] = Future()
        self._now.layers[0].jobs.append((job, result))
        return result

    # --- scrubbing --------------------------------------------------------------------------------

    def _view_for_digest(self, last_applied: LogId) -> DiskView:
        return self._view(last_applied, checks_structure=True)

    def check_stored(self) -> Digest:
        """Begin to read the whole database, even if the writing thread has failed. Blocks.

        Raises:
            Damaged: A start would not find the database.
        """
        if self._failure is None:
            return self.digest_view()
        self._now.database.check_in_place()
        view = DiskView(self._durable, self.known_damage, checks_structure=True)
        view.open(self._now.database)
        return self._digests.of_now(self._durable, lambda: view)

    @property
    def damage(self) -> str:
        """The damage that any read or write has found in the database, if there is any."""
        return self.known_damage.reason

    @property
    def file_bytes(self) -> int:
        return self._now.database.file_size()

    def alarms(self, node_id: NodeId) -> tuple[Alarm, ...]:
        """Return the alarms for a database without page checksums, and for a write-ahead log that cannot shrink."""
        found = []
        wal = self._now.database.wal
        unchecked = "the database has no page checksums yet, so damage can hide a key without being detected"
        if new_format() != FORMAT:
            found.append(Alarm("state_unchecked", f"{unchecked}: APSW lacks SQLite's checksum VFS", WHEEL_HINT, node_id))
        elif self._converter is not None and self._converter.obstacle and not self.verifies_absence:
            hint = "if the disk of this node is nearly full, free some space (the conversion is retried automatically)"
            found.append(
                Alarm(
                    "state_unchecked", f"{unchecked}: its conversion is postponed: {self._converter.obstacle}", hint, node_id
                )
            )
        held_bytes = wal.held.size
        held_s = time.monotonic() - wal.held_since
        if held_bytes > ALARM_BYTES and (held_s > ALARM_BESIDE_VIEWS_S or self._held_by_others_s > ALARM_AFTER_S):
            detail = f"the write-ahead log of the database has grown to {held_bytes >> 20} MiB: a reader has been open for {held_s:.0f} s"
            hint = "stop the reader: a backup, a transfer, or a process such as raft-engine inspect"
            found.append(Alarm("wal_held", detail, hint, node_id))
        return tuple(found)

    # --- reading ----------------------------------------------------------------------------------

    def get(self, key: bytes) -> Item | None:
        while True:
            now = self._now
            for layer in now.layers:
                item = layer.items.get(key, ABSENT)
                if not isinstance(item, Absent):
                    return item
            found = now.read.get(key)
            if not isinstance(found, Absent):
                return found
            begun = time.monotonic()
            try:
                found = now.database.get(key)
            except Closed:
                self._check_replaced(now.database)
            except RaftError as error:
                self.known_damage.record_error(error)
                raise
            else:
                now.read.keep(key, found)
                has_waited = time.monotonic() - begun > SLOW_READ_S and self._has_waited_for_disk()
                if has_waited or self.is_slow:
                    self._note_reads(1, has_waited=has_waited)
                return found

    def _note_reads(self, count: int, *, has_waited: bool) -> None:
        """Update `is_slow` after reads from the database."""
        self._quick_reads = 0 if has_waited else self._quick_reads + count
        self.is_slow = has_waited or (self.is_slow and self._quick_reads < QUICK_READS)

    def set_stalled(self, is_stalled: bool) -> None:
        """Keep reads off the event loop while the node's disk is stalled, before the first of them hangs."""
        self.is_slow = is_stalled
        self._quick_reads = 0

    def is_cached(self, key: bytes) -> bool:
        now = self._now
        return now.read.get(key) is not ABSENT or any(key in layer.items for layer in now.layers)

    def _has_waited_for_disk(self) -> bool:
        """Return whether this thread has read from a disk since the last call.

        A slow read may instead have waited for the GIL or for other reads. In that case, more
        threads would make the delay worse.
        """
        blocks = blocks_read()
        before, self._blocks.read = getattr(self._blocks, "read", 0), blocks
        return blocks > before

    def scan(self, prefix: bytes, after: bytes, limit: int) -> tuple[list[Row], bytes | None]:
        assert limit >= 1
        return self._read_span(prefix, after, lambda span: span.rows(limit))

    def scan_packed(self, prefix: bytes, after: bytes, limit: int) -> tuple[object, bytes | None]:
        return self._read_span(prefix, after, lambda span: span.packed_rows(limit))

    def scan_keys(self, prefix: bytes, after: bytes, limit: int) -> tuple[list[bytes], bytes | None]:
        return self._read_span(prefix, after, lambda span: span.keys(limit))

    def count_with_prefix(self, prefix: bytes, after: bytes = b"") -> int:
        return self._read_span(prefix, after, Span.count)

    def _read_span(self, prefix: bytes, after: bytes, read: Callable[[Span], T]) -> T:
        start = max(prefix, after + b"\0")
        while True:
            self._check_open()
            # Read this value first, so that the layers contain at least these entries.
            applied = self.last_applied
            now = self._now
            # The newest layer may be changed concurrently. Copying it is atomic, as its keys are
            # plain bytes.
            changes = changes_from([now.layers[0].items.copy(), *(layer.items for layer in now.layers[1:])], start, prefix)
            try:
                with self.known_damage.recording(), open_span(now.database, start, prefix, changes) as (written, span):
                    # Otherwise, a layer was written meanwhile, and this read saw only a part of
                    # that layer.
                    if written <= applied:
                        return read(span)
            except Closed:
                self._check_replaced(now.database)

    @property
    def key_count(self) -> int:
        return self._counts()[0]

    @property
    def data_bytes(self) -> int:
        return self._counts()[1]

    def _counts(self) -> tuple[int, int]:
        """Return the number and the size of the keys.

        Under a heavy load, or if the disk cannot be read, the waiting changes are left out. This
        method must not fail then, because the status of a node must still report the node's
        problems.
        """
        while True:
            applied = self.last_applied  # read first, as in `scan`
            now = self._now
            waiting = sum(len(layer.items) for layer in now.layers)
            if waiting > COUNTED_ITEMS_MAX or waiting == 0 or self._is_closed:
                return now.database.meta.key_count, now.database.meta.data_bytes
            changes = changes_from([now.layers[0].items.copy(), *(layer.items for layer in now.layers[1:])], b"", b"")
            try:
                written, key_count, data_bytes = counts_after(now.database, changes)
            except Closed:
                self._check_replaced(now.database)
            except RaftError as error:
                self.known_damage.record_error(error)
                return now.database.meta.key_count, now.database.meta.data_bytes
            else:
                if written <= applied:
                    return key_count, data_bytes

    @property
    def remembered_count(self) -> int:
        return self._window_to - self._window_from

    @property
    def view_count(self) -> int:
        return sum(view.is_open for view in self._views)

    def _check_replaced(self, database: Database) -> None:
        """Check that a restored database has replaced this closed database.

        Raises:
            Stopped: The store is closed.
        """
        if self._now.database is database:
            raise Stopped("the key-value store is closed")

    def _check_open(self) -> None:
        if self._is_closed:
            raise Stopped("the key-value store is closed")

    # --- storage of the keys ----------------------------------------------------------------------

    def _find(self, key: bytes) -> Item | None:
        return self.get(key)

    def _in_doubt(self, operations: Sequence[WireOperation]) -> Sequence[WireOperation]:
        """Let SQLite compare the revisions of the keys that have no waiting change.

        The comparison reads no values, and so verifies pages but not rows. It can only confirm that
        all of these conditions hold. After any other outcome, every condition is checked by `get`.
        """
        now = self._now
        keys = {operation.key for operation in operations}
        waiting = {key for layer in now.layers for key in layer.items.keys() & keys}
        stored: list[Field] = []
        others = []
        for operation in operations:
            if operation.condition is None:
                continue
            if operation.condition > 0 and operation.key not in waiting:
                stored += (operation.key, operation.condition)
            else:
                others.append(operation)
        if not self.verifies_absence or len(stored) < MANY_OPERATIONS:
            return operations
        blocks = blocks_read()
        is_confirmed = now.database.confirms_revisions(stored)
        self._note_reads(len(stored) // 2, has_waited=blocks_read() > blocks)
        return others if is_confirmed else operations

    def _change(self, changes: dict[bytes, Item | None]) -> None:
        layer = self._now.layers[0]
        layer.size_bytes += update_items(layer.items, changes)

    def _recall(self, key: bytes) -> Remembered | None:
        found = next((layer.remembered[key] for layer in self._now.layers if key in layer.remembered), None)
        if found is None:
            try:
                found = self._now.database.recall(key)
            except RaftError as error:
                self.known_damage.record_error(error)
                raise
        return found.known if found is not None and found.number >= self._window_from else None

    def _remember(self, known: Remembered) -> None:
        layer = self._now.layers[0]
        layer.remembered[known.key] = Numbered(self._window_to, known)
        layer.size_bytes += len(known.key) + ITEM_BYTES
        self._window_to += 1
        self._window_from = max(self._window_from, self._window_to - REMEMBERED_MAX)

    # --- views ------------------------------------------------------------------------------------

    def intact_view(self) -> tuple[View, LeftOut | None]:
        with suppress(Damaged, StorageFailed):  # after damage, the database has the entries before the entry that failed
            self.flush()
        path = self._now.database.path
        copy = self._directory / f"sending-{secrets.token_hex(4)}{COPY_SUFFIX}"
        try:
            require_space(self._files, self._directory, path.stat().st_size)
            with closing(Pinned(path, verify=False)) as damaged:
                gaps = salvage(damaged, copy)
            return Pinned(copy), gaps.left_out
        except OSError as error:
            raise storage_failed(error, "saving the intact keys", copy) from error
        finally:
            self._remove(copy)  # the view keeps its file

    def spool_directory(self) -> Path | None:
        return self._directory if self._holds_too_much(self._now.database) else None

    def _holds_too_much(self, database: Database) -> bool:
        """Return whether the readers of views should continue from a copy."""
        allowed = max((self._free_bytes() - BULK_RESERVE_BYTES) // 4, HELD_BACK_BYTES_MIN)
        return database.wal.held.size > min(allowed, HELD_BACK_BYTES_MAX)

    def _free_bytes(self) -> int:
        with disk_errors("measuring the free space", self._directory):
            return self._files.free_bytes(self._directory)

    def _fit_to_space(self) -> None:
        self.changes_max = max(CHANGES_MIN, self._free_bytes() // SPACE_PER_CHANGE_BYTES)

    def _limit_views(self, database: Database) -> None:
        """Release views before the write-ahead log, or the checkpoint that follows, fills the disk."""
        self._reserved_file.expire()
        if not (held_bytes := database.wal.held.size):
            is_nearly_full = self.changes_max * SPACE_PER_CHANGE_BYTES < BULK_RESERVE_BYTES
            if is_nearly_full and database.wal.size():
                with database.list_reader.lock:  # a list that holds no frame still prevents the truncation
                    database.shrink()
            return
        if (free := self._free_bytes()) < held_bytes + BULK_RESERVE_BYTES:
            why = f"it holds {held_bytes >> 20} MiB in the write-ahead log, and the disk has {free >> 20} MiB free"
            for view in self._open_views() if held_bytes > HELD_BACK_BYTES_MIN else ():
                logger.warning("a backup, digest or transfer is cancelled to free disk space: %s", why)
                view.revoke(why)
            with database.list_reader.lock:  # a series of lists, as in a deletion, holds frames too
                database.shrink()
        elif self._held and self._holds_too_much(database):
            self._reserved_file.release()
            for held in filter(None, [reference() for reference in self._held]):
                held.let_go()

    def _open_views(self) -> list[DiskView]:
        with self._gate:
            return [view for view in self._views if view.is_open]

    def _view(self, last_applied: LogId, *, checks_structure: bool = False) -> DiskView:
        view = self._add_view(last_applied, checks_structure=checks_structure)
        self._freeze(last_applied)
        self._changed.notify_all()
        return view

    def _add_view(self, last_applied: LogId, *, checks_structure: bool = False) -> DiskView:
        """Return a view that is opened after the newest layer is committed. The caller must freeze
        that layer next.
        """
        self._check_open()
        self._check_sound()
        view = DiskView(last_applied, self.known_damage, checks_structure=checks_structure)
        self._views = weakref.WeakSet([*self._views, view])  # a new set, because `view_count` takes no lock
        self._now.layers[0].views.append(weakref.ref(view))
        return view

    # --- writing ----------------------------------------------------------------------------------

    def _freeze(self, applied: LogId) -> None:
        """End the newest layer with the entry `applied`, and begin a new layer."""
        layer = self._now.layers[0]
        layer.applied = applied
        layer.window = (self._window_from, self._window_to)
        self._frozen_bytes += layer.size_bytes
        self._now = msgspec.structs.replace(self._now, layers=(_Layer(), *self._now.layers))

    def _wait_for_writer(self) -> None:
        """Return when more entries may be applied.

        Raises:
            StorageFailed, Damaged: Writing has failed.
        """
        until = time.monotonic() + self._delay_s
        with self._gate:
            self._changed.notify_all()
            while self._failure is None and self._is_beyond(SLOWING_BYTES):
                left_s = until - time.monotonic()
                if left_s <= 0 and not self._is_beyond(WAITING_BYTES_MAX):
                    break
                self._changed.wait(left_s if left_s > 0 else None)
            self._check_sound()

    def _is_beyond(self, size_bytes: int) -> bool:
        """Return whether waiting layers exceed this size or the maximum number."""
        layers = self._now.layers
        return self._frozen_bytes + layers[0].size_bytes > self._growth * size_bytes or len(layers) > WAITING_LAYERS_MAX

    def _write_layers(self) -> None:
        """The writing thread: write the oldest layer, until the store is closed and no layer is
        left.
        """
        try:
            while (layer := self._next_layer()) is not None:
                with DiskCall(self._directory):
                    self._commit(layer)
        except RaftError as error:
            self._fail(error)
        except Exception as error:  # noqa: BLE001 (raised by the next `apply`)
            self._fail(Panicked(f"writing the state machine: {type(error).__name__}: {error}"))
        finally:
            if self._converter is not None:
                self._converter.cancel()

    def _next_layer(self) -> _Layer | None:
        """Return the oldest layer when it is due, or None if the store is closed and everything is
        written.
        """
        with self._gate:
            while True:
                if len(self._now.layers) > 1:
                    return self._now.layers[-1]
                if self._is_written():
                    self._changed.notify_all()
                    if self._is_closed:
                        return None
                    self._wait_idle()
                else:
                    self._collect()
                    if len(self._now.layers) == 1:
                        self._is_urgent = False
                        self._freeze(self.last_applied)

    def _wait_idle(self) -> None:
        """Wait for changes, or until it is time to commit an empty layer."""
        self._is_idle = True
        is_woken = self._changed.wait(IDLE_S)
        self._is_idle = False
        if not (is_woken or self._is_closed):
            self._freeze(self.last_applied)

    def _collect(self) -> None:
        """Wait until enough changes are collected. A large store waits longer, as long as many
        changes arrive.
        """
        begun = time.monotonic()
        layer = self._now.layers[0]
        periods = 1
        while len(self._now.layers) == 1 and not (self._is_urgent or self._is_closed):
            if self._is_full(layer):
                return
            left = begun + periods * self._write_after_s - time.monotonic()
            if left > 0:
                self._changed.wait(left)
            elif periods < self._growth and layer.size_bytes > periods * LAYER_BYTES // 2:
                periods += 1
            else:
                return

    def _commit(self, layer: _Layer) -> None:
        database = self._now.database
        applied = layer.applied
        assert applied is not None, "only frozen layers are written"
        if layer.failure is not None:
            raise layer.failure
        begun = time.monotonic()
        free_pages = database.free_pages
        if self._is_parent_in_place():  # the loss of a whole data directory has its own error and advice
            database.check_in_place()
            self._fit_to_space()
        vacuum_pages = min(VACUUM_PAGES, self.changes_max - CHANGES_MIN)
        self._write_and_checkpoint(database, layer, applied, vacuum_pages)
        self._limit_views(database)
        for job, result in layer.jobs:
            result.set_result(job(database))
        for reference in layer.views:
            open_view(reference, database)
        if self._converter is not None and (converted := self._converter.step(database, layer.items)) is not None:
            self._continue_converted(converted)
        if layer.size_bytes > LAYER_BYTES // 2:
            self._write_s_per_byte = (time.monotonic() - begun) / layer.size_bytes
        # While a deletion goes on, the pages that a vacuum would move may be the next to be freed.
        if vacuum_pages and database.free_pages <= free_pages and not layer.views:
            self._vacuum(database, applied, layer.window, vacuum_pages)
        with self._gate:
            self._durable = applied
            self._growth = _growth(database.meta.key_count)
            self._frozen_bytes -= layer.size_bytes
            read = ReadCache() if layer.items else self._now.read
            self._now = msgspec.structs.replace(self._now, layers=self._now.layers[:-1], read=read)
            self._changed.notify_all()

    def _write_and_checkpoint(self, database: Database, layer: _Layer, applied: LogId, vacuum_pages: int) -> None:
        begun = time.monotonic()
        has_views = bool(self._open_views())
        if layer.items or layer.remembered or applied != self._durable:
            database.write(
                layer.items, list(layer.remembered.values()), applied, layer.window, vacuum_pages, self._must_hurry
            )
        elif database.wal.size() and not has_views:
            database.shrink()
        if has_views or not database.wal.held.size:
            self._explained_at = time.monotonic()
        self._held_by_others_s = begun - self._explained_at

    def _must_hurry(self) -> bool:
        """Return whether a pause of the writing thread would delay a stop or the applying of entries."""
        return self._is_closed or self._is_beyond(SLOWING_BYTES)

    def _vacuum(self, database: Database, applied: LogId, window: tuple[int, int], pages: int) -> None:
        """Shrink the file by empty commits of `pages` pages each, unless the next layer or a reader is in the way."""
        until = time.monotonic() + VACUUM_S
        while database.free_pages and not database.wal.held.size and time.monotonic() < until:
            if self._is_closed or self._is_full(self._now.layers[0]) or len(self._now.layers) > 2:
                return
            database.write({}, [], applied, window, pages)

    def _is_parent_in_place(self) -> bool:
        try:
            return os.path.samestat(self._directory.parent.stat(), self._parent)
        except OSError:
            return False

    def _continue_converted(self, path: Path) -> None:
        """Continue with a file that has the same state, unless a snapshot is being installed."""
        if not self._replacing.acquire(blocking=False):
            self._remove(path)
            return
        try:
            database = self._put_in_place(path)
            with self._gate:
                replaced = self._now
                self._now = msgspec.structs.replace(replaced, database=database)
                self.verifies_absence = True
            self._discard(replaced)
        finally:
            self._replacing.release()
        logger.info("the database is converted to format %d, which has a checksum on every page", FORMAT)

    def _fail(self, error: RaftError) -> None:
        logger.critical("the state machine can no longer be written: %s", error)
        self.known_damage.record_error(error)
        with self._gate:
            self._failure, on_failure = error, self._on_failure
            self._changed.notify_all()
            views = [reference() for layer in self._now.layers for reference in layer.views]
            waiting = [result for layer in self._now.layers for _, result in layer.jobs if not result.done()]
        for result in waiting:
            result.set_exception(error)
        for view in views:
            if view is not None:
                view.fail(error)
        if on_failure is not None:
            on_failure(error)


def _growth(key_count: int) -> int:
    return min(max(1, round(key_count / KEYS_PER_GROWTH)), GROWTH_MAX)


def _numbered_files(directory: Path) -> dict[Path, int]:
    return {path: int(found[1]) for path in directory.iterdir() if (found := _FILE_PATTERN.fullmatch(path.name))}


def build_first(directory: Path, chunks: Iterable[bytes], last_log_id: LogId, files: Files) -> int:
    """Build a store from a snapshot, and return the store's size. The directory must be empty, and
    must stay unused until this function returns.

    Raises:
        Damaged, NewerFormat, StorageFailed, OSError: For the same reasons as in `build_database`.
    """
    path = directory / "state-1.db"
    build_database(path, chunks, last_log_id, files)
    files.fsync_dir(directory)
    return path.stat().st_size


def newest_file(directory: Path) -> Path | None:
    """Return the current database file in a directory, if there is one."""
    numbers = _numbered_files(directory) if directory.is_dir() else {}
    return max(numbers, key=lambda path: numbers[path], default=None)
