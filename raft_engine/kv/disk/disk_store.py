"""The key-value store on disk, for data larger than memory and for starts that replay few entries.

The problem: `apply` runs on the event loop, and every client waits for it. The data, however, must
reach a file, together with the id of the last entry that it contains.

The simple answer is one SQLite transaction for each batch of entries. It fails because the event loop
would wait for the disk and delay its heartbeats, and because every small batch would rewrite several
pages. Moving that transaction into a thread still makes each client wait for a second write, although
its entry is already durable in the log.

So `apply` only changes a layer: a dictionary of changes that are not in the database yet. A thread
writes the layers into the database (`layer_writer.py`), so many entries share one transaction.
After a crash, the changes that were not written are applied again from the log. Only entries that
are durable in the log are applied, so nothing is lost.

Reads search the layers, newest first, then the cache, then the database. A layer is removed from
the list after its commit, so a read finds each change either in a layer or in the database. The writer
keeps the current layers, cache and database together in one `Contents` value, its attribute `now`.

A snapshot or a digest reads a view. Taking a view ends (*freezes*) the current layer. Right after the thread has
committed that layer, it begins a read transaction, which *pins* the view. A snapshot without data needs no view: the
thread only syncs the database at that moment (`make_durable`).

A read of one key normally runs on the event loop too, because its pages are in the kernel's cache. Once a read
has had to wait for the disk, `is_slow` tells callers to use a thread, until `QUICK_READS` reads in a row were fast.

`_gate` is the store's lock, which the writing thread shares. `state_files.py` describes the directory. The two ends of a
rebuild are in `rebuild_source.py` and `received_file.py`.
"""

from __future__ import annotations

import secrets
import threading
import time
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import closing, suppress
from pathlib import Path
from typing import Final, NamedTuple

from raft_engine.common.system.durable import blocks_read
from raft_engine.common.system.paths import is_directory
from raft_engine.common.ttl_keys import RECORD_PREFIX
from raft_engine.errors import Damaged, Panicked, RaftError, Stopped, StorageFailed
from raft_engine.kv import scan_revisions
from raft_engine.kv.commands import Command, Result, WireOperation
from raft_engine.kv.digests import MARK_DATA, Digest
from raft_engine.kv.disk import layer_writer
from raft_engine.kv.disk.building import build_database
from raft_engine.kv.disk.conversion import Converted, convert_if_unchecked
from raft_engine.kv.disk.disk_view import DiskView
from raft_engine.kv.disk.file_transfer import COPY_SUFFIX, HeldDatabase
from raft_engine.kv.disk.layer_writer import WRITE_AFTER_S, Contents, LayerWriter, changes_that_fit
from raft_engine.kv.disk.listing import Span, counts_after, open_span
from raft_engine.kv.disk.open_views import OpenViews
from raft_engine.kv.disk.rebuild_source import RebuildSource
from raft_engine.kv.disk.received_file import CheckedFile, ReceivedFile
from raft_engine.kv.disk.reserved_file import ReservedFile
from raft_engine.kv.disk.salvage import salvage
from raft_engine.kv.disk.state_files import BUILDING_NAME, StateFiles, numbered_files
from raft_engine.kv.disk.waiting_changes import WaitingChanges
from raft_engine.kv.expiring_rows import ExpiryPage
from raft_engine.kv.fingerprints import IS_HASH_SLOW
from raft_engine.kv.plain_puts import keys_to_look_up, update_items
from raft_engine.kv.read_cache import ITEM_BYTES, NOT_CACHED, NotCached
from raft_engine.kv.sqlite.connections import WHEEL_HINT, damaged_database
from raft_engine.kv.sqlite.database import Closed, Database, Pinned
from raft_engine.kv.sqlite.tables import FORMAT, UNCHECKED_FORMAT, Field, Numbered, Window, new_format
from raft_engine.kv.store import MANY_OPERATIONS, KeyValueStore, Row
from raft_engine.kv.stream import STATE_MACHINE, encode_state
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

ALARM_BYTES: Final = 32 * 1024 * 1024
ALARM_AFTER_S: Final = 10.0
ALARM_BESIDE_VIEWS_S: Final = 900.0
"""An open reader keeps the write-ahead log from shrinking. A log above `ALARM_BYTES` is reported once a
reader in another process has held it for `ALARM_AFTER_S`, or any reader for `ALARM_BESIDE_VIEWS_S`. The
other process is reported sooner because the store cannot stop it before the disk is full.
"""
COUNTED_ITEMS_MAX: Final = 1000
"""The number of keys includes at most this many waiting changes; counting more would take long."""
SLOW_READ_S: Final = 0.005
"""A read that takes longer than this may have waited for the disk. If the page is in memory,
reading a key takes a hundredth of this time.
"""
_BATCH_WAIT_S: Final = 0.1
"""How long a scan that names its revision waits for the end of a batch, which a slow disk may hold up."""
QUICK_READS: Final = 1000
"""After this many fast reads in a row, the disk no longer counts as slow."""
FEW_CHANGES: Final = changes_that_fit(1024**3)
"""With more free space than this, even the largest layer of puts fits into the write-ahead log."""
_PUT_BYTES_MIN: Final = 10
"""About the least that a put of a further key adds to an entry."""
_QUERIED_CONDITIONS_MIN: Final = MANY_OPERATIONS // 2
"""From this number of conditions on, one query checks them together."""
_LOOKED_UP_TOGETHER_MIN: Final = 3
"""For fewer keys, a query for each key is as cheap as one query for all."""


class _Counts(NamedTuple):
    key_count: int
    data_bytes: int


class Footprint(NamedTuple):
    """The contents of the database, the size of the changes that it lacks, and the space that `shrink` can free."""

    key_count: int
    data_bytes: int
    unwritten_bytes: int
    unused_bytes: int


class _Conditions(NamedTuple):
    """The conditions of a command, by whether one query of the database can check them.

    Attributes:
        for_query: The conditions that the query can check, in a flat list: key, revision, key, revision, …
        others: The operations with any other condition.
    """

    for_query: list[Field]
    others: list[WireOperation]


class DiskStore(KeyValueStore, SendsFile):
    """A database with layers of newer changes.

    Attributes:
        source: Serves the rebuild of another node.
        reserved_file: The file that is kept for such a rebuild.
        received_file: Checks the file with which this node is rebuilt.
    """

    is_on_disk = True
    file_format = f"{STATE_MACHINE}/{new_format()}"

    def __init__(
        self,
        directory: Path,
        *,
        files: Files | None = None,
        write_after_s: float = WRITE_AFTER_S,
        cluster_id: Callable[[], str] = lambda: "",
        converts: bool = False,
    ) -> None:
        """Open the store in the directory, or create an empty one.

        Args:
            cluster_id: Returns the id of the node's cluster, or "" while it has none. The database of
                another cluster is refused.
            converts: Whether a database of format 1 is converted when it is opened or installed, which takes a while.

        Raises:
            Damaged: The stored data is corrupt.
            NewerFormat: A later version wrote the data.
            StorageFailed: The disk failed.
        """
        super().__init__()
        self._directory = directory
        self._state_files = StateFiles(directory, files or Files(), cluster_id)
        self._converts = converts
        self.received_file = ReceivedFile(cluster_id)
        self.reserved_file = ReservedFile(lambda: None if self.damage else self._writer.now.database)
        self._views = OpenViews(self._gate, self._state_files, self.reserved_file)
        self._quick_reads = 0
        """The number of reads from the database since one of them last had to wait for the disk."""
        self._per_thread = threading.local()
        """Keeps `blocks_read` for each thread, as of that thread's last call of `_has_waited_for_disk`."""
        self._previous_batch_write_s = 0.0
        """How long the writing thread will need for the last applied batch."""
        self.changes_max = changes_that_fit(self._state_files.free_bytes())
        opened = self._converted(self._state_files.open_newest())
        self._adopt(opened)
        self._writer = LayerWriter(
            self,
            opened.database,
            gate=self._gate,
            state_files=self._state_files,
            views=self._views,
            write_after_s=write_after_s,
        )
        self.source = RebuildSource(
            self._writer,
            views=self._views,
            state_files=self._state_files,
            reserved_file=self.reserved_file,
            digests=self._digests,
            damage=self.known_damage,
            check=self.digest_view,
        )

    def _converted(self, database: Database) -> Converted:
        return convert_if_unchecked(database, self._state_files) if self._converts else Converted(database)

    def _adopt(self, opened: Converted) -> None:
        """Take over the applied entry, the window of idempotency keys, the format and the damage of a database."""
        self.known_damage.clear()
        if isinstance(opened.obstacle, Damaged):
            self.known_damage.record_error(opened.obstacle)
        self._why_unconverted = str(opened.obstacle or "")
        meta = opened.database.meta
        self.last_applied = meta.applied
        self.window_from = meta.window_from
        """The number of the oldest idempotency key that is remembered."""
        self.window_to = meta.window_to
        """The number that the next idempotency key gets."""
        self._has_long_window = meta.has_long_window
        self._unused_idempotency_keys: set[bytes] = set()
        """Some keys that are neither in a layer nor in the database."""
        self.verifies_absence = meta.format != UNCHECKED_FORMAT
        """Whether the database has page checksums, without which damage can hide a key."""

    def watch_failure(self, on_failure: Callable[[RaftError], None]) -> None:
        self._writer.watch_failure(on_failure)

    # --- StateMachine -----------------------------------------------------------------------------

    def applied(self) -> LogId:
        """Return the last entry that is durable. `last_applied` may be ahead of it."""
        return self._writer.durable

    def may_take_long(self) -> bool:
        """Return whether `apply` would hash slowly, would wait for the writing thread or a slow disk, or would fail."""
        writer = self._writer
        return writer.failure is not None or writer.is_beyond(layer_writer.SLOWING_BYTES) or self.is_slow or IS_HASH_SLOW

    def apply(self, entries: Sequence[Entry]) -> list[Result | None]:
        """Apply the entries to the newest layer.

        The engine calls this method on the event loop, or in a thread if `may_take_long` is true.

        If the writing thread has fallen behind, the batch first waits as long as that thread needs to write the
        previous batch. Entries are then applied about as fast as they are written.
        """
        writer = self._writer
        is_disk_slow = self.is_slow
        must_wait_for_writer = writer.failure is not None or writer.is_beyond(layer_writer.SLOWING_BYTES)
        may_wait_for_disk = is_disk_slow or must_wait_for_writer  # this call then runs in a thread
        if must_wait_for_writer:
            writer.wait_for_room(self._previous_batch_write_s)
        layer = writer.now.layers[0]
        bytes_before = layer.size_bytes
        apply = DiskStore._apply_in_small_layers if self.changes_max < FEW_CHANGES else KeyValueStore.apply
        if may_wait_for_disk:
            with DiskCall(self._directory):  # a read that hangs in a thread would otherwise go unnoticed
                results = apply(self, entries)
        else:
            results = apply(self, entries)
        self._previous_batch_write_s = (layer.size_bytes - bytes_before) * writer.write_s_per_byte
        if writer.is_idle or writer.is_full(layer):
            with self._gate:
                writer.wake()
        return results

    def _apply_in_small_layers(self, entries: Sequence[Entry]) -> list[Result | None]:
        """Apply entries on a nearly full disk, and freeze each layer that reaches `changes_max`.

        Each put of a random key adds a page to the write-ahead log, so a megabyte of tiny puts could fill the disk.
        """
        if len(entries) > 1 and sum([len(entry.record) for entry in entries]) > self.changes_max * _PUT_BYTES_MIN:
            half = len(entries) // 2
            return self._apply_in_small_layers(entries[:half]) + self._apply_in_small_layers(entries[half:])
        results = KeyValueStore.apply(self, entries)
        with self._gate:
            if len(self._writer.now.layers[0].items) >= self.changes_max:
                self._writer.freeze_and_wake(self.last_applied)
        return results

    def _apply_other(self, entry: Entry, decoded: Command | None) -> Result | None:
        """Apply an entry that is not made of plain puts.

        A full layer is frozen even within a batch, because one batch may delete any number of keys.
        """
        if decoded is None and _is_mark(entry):
            self.source.apply_mark(entry.log_id)
            return None
        ends_before = self.window_from + self.window_to
        result = super()._apply_other(entry, decoded)
        layer = self._writer.now.layers[0]
        if self._has_long_window:  # a short window has too few pages to fill a disk
            layer.window_changes += self.window_from + self.window_to - ends_before
        if len(layer.items) + layer.window_changes >= self.changes_max:
            self._writer.freeze(entry.log_id)
        return result

    def _fail_batch(self, error: BaseException) -> None:
        """Let the writing thread fail when it reaches the newest layer, which may hold a half-applied entry."""
        failure = error if isinstance(error, RaftError) else Panicked(f"applying entries: {error!r}")
        self._writer.now.layers[0].failure = failure
        self._writer.freeze_and_wake(self.last_applied)

    def yield_to_writers(self, within_s: float, *, are_active: bool) -> None:
        """Wait until the applied entries are in the database, if clients write or the layers are nearly full.

        This paces the deletion of many keys. A deletion takes little room in a layer, but as long to write
        as a put. So a layer full of deletions would keep the writing thread busy for seconds.
        """
        self._writer.catch_up(within_s, only_if_nearly_full=not are_active)

    def snapshot(self) -> Iterator[bytes]:
        with self._gate:
            view = self._view(self.last_applied)
        return encode_state(view)

    def restore(self, chunks: Iterable[bytes], last_log_id: LogId) -> None:
        building = self._directory / BUILDING_NAME
        with disk_errors("restoring the state machine", self._directory):
            self._state_files.remove(building)
            build_database(building, chunks, last_log_id, self._state_files.files)
        self._replace_by(building)

    def _replace_by(self, path: Path, checked: CheckedFile | None = None) -> None:
        """Continue with a complete and durable database, even if damage has stopped the writing thread.

        Damage in the old database is ignored, because the new one repairs it. Any other failure is raised.
        """
        with suppress(Damaged):
            self._writer.check_sound()  # a failed disk raises here, before any file is moved
        replacement = self._converted(self._state_files.put_in_place(path))
        with self._gate:
            with suppress(Damaged):
                self._writer.flush()  # views may still be waiting for the layers of the old database
            old_database = self._writer.now.database
            was_writer_stopped = self._writer.failure is not None
            self._writer.continue_from(replacement.database)
            self._writer.expect_replay()
            self._adopt(replacement)
            self._forget_changes()
        if was_writer_stopped:
            self._writer.restart()
        try:
            if checked is not None:  # before the slow removal, during which another node's scrub would start a read
                self._mark_received(checked)
        finally:
            self._state_files.discard(old_database)

    def flush(self) -> None:
        """Return when everything applied so far is in the database.

        Raises:
            StorageFailed: The disk failed.
            Damaged: The stored data is corrupt.
        """
        with self._gate:
            self._writer.flush()

    def close(self) -> None:
        self._writer.stop()
        self.reserved_file.release()
        self._writer.close_database()
        self._digests.close()

    # --- SendsFile --------------------------------------------------------------------------------

    def make_durable(self) -> int:
        with self._gate:
            synced = self._writer.after_commit(Database.sync)
            self._writer.freeze_and_wake(self.last_applied)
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
            return self.source.hold_file_at(self.last_applied)

    def check_file(self, path: Path, last_log_id: LogId, progress: Callable[[float], None]) -> None:
        self.received_file.check(path, last_log_id, progress)

    def restore_file(self, path: Path, last_log_id: LogId) -> None:
        """Install a received file. If this store has checked the file, add a mark for its state, so that
        the state can be compared with the sender's. The data is read only if its digest is unknown.
        """
        self._replace_by(path, self.received_file.checked_at(last_log_id))

    def _mark_received(self, checked: CheckedFile) -> None:
        with self._gate:
            if checked.digest:
                unread_view = DiskView(checked.last_log_id, self.known_damage)  # only tells the mark its entry
                self._digests.mark(unread_view, checked.digest).is_by_file_hash = checked.is_by_file_hash
            else:
                self._digests.mark(self._view(checked.last_log_id))

    # --- scrubbing --------------------------------------------------------------------------------

    def _view_for_digest(self, last_applied: LogId) -> DiskView:
        return self._writer.view(last_applied, checks_structure=True)

    def drop_cache(self) -> None:
        """Make everything applied so far durable, and let the next digest read it from the disk. Blocks."""
        with self._gate:
            dropped = self._writer.after_commit(Database.drop_cache)
            self._writer.freeze_and_wake(self.last_applied)
        dropped.result()

    def check_stored(self) -> Digest:
        """Start a digest of the whole database, and return it without waiting for its result.

        This works even if the writing thread has failed. The call may wait for the disk.

        Raises:
            Damaged: The database file or its write-ahead log was removed or replaced.
        """
        if self._writer.failure is None:
            return self.digest_view()
        # No thread is left to pin the view. Nothing is committed any more either, so it can be pinned here.
        self._writer.now.database.check_in_place()
        view = DiskView(self._writer.durable, self.known_damage, checks_structure=True)
        view.open(self._writer.now.database)
        return self._digests.of_current_state(self._writer.durable, lambda: view)

    @property
    def damage(self) -> str:
        """The damage that any read or write has found in the database, if there is any."""
        return self.known_damage.reason

    @property
    def file_bytes(self) -> int:
        return self._writer.now.database.file_size()

    def footprint(self) -> Footprint:
        """Return what decides the store's need of disk space, without reading the database."""
        contents = self._writer.now
        meta = contents.database.meta
        unwritten_bytes = sum(layer.size_bytes for layer in contents.layers)
        return Footprint(meta.key_count, meta.data_bytes, unwritten_bytes, contents.database.unused_bytes())

    def shrink(self) -> None:
        """Write the applied entries, truncate the write-ahead log, and begin to give back free pages. Blocks."""
        with self._gate:
            emptied = self._writer.after_commit(Database.try_empty_wal)
            self._writer.freeze_and_wake(self.last_applied)
        emptied.result()

    def alarms(self, node_id: NodeId) -> tuple[Alarm, ...]:
        """Return the alarms for a database without page checksums, and for a write-ahead log that cannot shrink."""
        return tuple(alarm for alarm in (self._unchecked_alarm(node_id), self._wal_alarm(node_id)) if alarm is not None)

    def _unchecked_alarm(self, node_id: NodeId) -> Alarm | None:
        if new_format() != FORMAT:
            why = "APSW lacks SQLite's checksum VFS"
            hint = WHEEL_HINT
        elif self._why_unconverted:
            why = f"its conversion is postponed: {self._why_unconverted}"
            hint = "if the disk of this node is nearly full, free some space, and then restart the node"
        else:
            return None
        detail = f"the database has no page checksums yet, so damage can hide a key without being detected: {why}"
        return Alarm("state_unchecked", detail, hint, node_id)

    def _wal_alarm(self, node_id: NodeId) -> Alarm | None:
        wal = self._writer.now.database.wal
        held_back_bytes = wal.held_back.size
        held_back_s = time.monotonic() - wal.held_back_since
        is_held_back_long = held_back_s > ALARM_BESIDE_VIEWS_S
        is_held_back_by_another_process = self._writer.held_back_by_others_s > ALARM_AFTER_S
        if held_back_bytes <= ALARM_BYTES or not (is_held_back_long or is_held_back_by_another_process):
            return None
        detail = f"the write-ahead log of the database has grown to {held_back_bytes >> 20} MiB: a reader has been open for {held_back_s:.0f} s"
        hint = "stop the reader: a backup, a transfer, or a process such as raft-engine inspect"
        return Alarm("wal_held", detail, hint, node_id)

    # --- reading ----------------------------------------------------------------------------------

    def get(self, key: bytes) -> Item | None:
        # In a layer and in the cache, None means that the key does not exist. `NOT_CACHED` means: look further.
        while True:  # repeated only if a restore replaces the database during the read
            contents = self._writer.now
            for layer in contents.layers:
                item = layer.items.get(key, NOT_CACHED)
                if not isinstance(item, NotCached):
                    return item
            cached = contents.cache.get(key)
            if not isinstance(cached, NotCached):
                return cached
            begun = time.monotonic()
            try:
                stored = contents.database.get(key)
            except Closed:
                self._raise_unless_replaced(contents.database)
                continue
            except RaftError as error:
                self.known_damage.record_error(error)
                raise
            contents.cache.keep(key, stored)
            has_waited = time.monotonic() - begun > SLOW_READ_S and self._has_waited_for_disk()
            if has_waited or self.is_slow:  # a fast read matters only while the disk counts as slow
                self._note_reads(1, has_waited=has_waited)
            return stored

    def _note_reads(self, count: int, *, has_waited: bool) -> None:
        """Update `is_slow` after reads from the database."""
        if has_waited:
            self._quick_reads = 0
            self.is_slow = True
            return
        self._quick_reads += count
        if self._quick_reads >= QUICK_READS:
            self.is_slow = False

    def set_stalled(self, is_stalled: bool) -> None:
        """Keep reads off the event loop while the node's disk is stalled, before the first of them hangs."""
        self.is_slow = is_stalled
        self._quick_reads = 0

    def is_cached(self, key: bytes) -> bool:
        contents = self._writer.now
        return contents.cache.get(key) is not NOT_CACHED or any(key in layer.items for layer in contents.layers)

    def _has_waited_for_disk(self) -> bool:
        """Return whether this thread has read from a disk since the last call.

        A slow read may instead have waited for the GIL or for other reads. In that case, more
        threads would make the delay worse.
        """
        blocks_before: int = getattr(self._per_thread, "blocks_read", 0)
        blocks = blocks_read()
        self._per_thread.blocks_read = blocks
        return blocks > blocks_before

    def find_absent(self, keys: Sequence[bytes]) -> set[bytes]:
        return self._read_span(b"", b"", lambda span: span.find_absent(keys))

    def scan(self, prefix: bytes, after: bytes, limit: int) -> tuple[list[Row], bytes | None]:
        assert limit >= 1
        return self._read_span(prefix, after, lambda span: span.rows(limit))

    def scan_with_expiry(self, prefix: bytes, after: bytes, limit: int, *, only_expiring: bool = False) -> ExpiryPage:
        return self._read_span(
            prefix, after, lambda span: span.rows_with_expiry(limit, only_expiring=only_expiring), RECORD_PREFIX
        )

    def scan_keys(self, prefix: bytes, after: bytes, limit: int) -> tuple[list[bytes], bytes | None]:
        return self._read_span(prefix, after, lambda span: span.keys(limit))

    def scan_sizes(self, prefix: bytes, after: bytes, limit: int) -> tuple[list[bytes], list[int], bytes | None]:
        return self._read_span(prefix, after, lambda span: span.sizes(limit))

    def count_with_prefix(self, prefix: bytes, after: bytes = b"") -> int:
        return self._read_span(prefix, after, Span.count)

    def _read_span[T](self, prefix: bytes, after: bytes, read: Callable[[Span], T], *other_prefixes: bytes) -> T:
        """Call `read` with the stored keys that begin with `prefix` and follow `after`, and their waiting changes.

        The changes are collected first and override the database, so they must not be older than it. Suppose
        that they have k=1 from entry 10, and the writing thread then commits k=2 from entry 11. The read would
        show k=1 beside the other keys of entry 11. So the read starts over if the database is ahead of the
        changes, as it does if a restore replaces the database.

        Args:
            other_prefixes: Further keys whose changes `read` needs.
        """
        start = max(prefix, after + b"\0")  # appending a zero byte gives the smallest key that follows `after`
        while True:
            self._writer.check_open()
            if prefix:
                self._writer.now.layers[0].order.update()  # so that little is left to sort while writes wait
            is_between_batches = scan_revisions.are_collected() and self._gate.acquire(timeout=_BATCH_WAIT_S)
            try:
                changes_upto = self.last_applied  # read before the layers, so that they reach at least this entry
                contents = self._writer.now
                waiting = _waiting_changes(contents, prefix, *other_prefixes)
            finally:
                if is_between_batches:
                    self._gate.release()
            try:
                with (
                    self.known_damage.recording(),
                    open_span(contents.database, start, prefix, waiting) as (stored_upto, span),
                ):
                    if stored_upto > changes_upto:
                        continue  # a commit has overtaken the collected changes
                    scan_revisions.note(changes_upto.index if is_between_batches else None)
                    return read(span)
            except Closed:
                self._raise_unless_replaced(contents.database)

    @property
    def key_count(self) -> int:
        return self._counts().key_count

    @property
    def data_bytes(self) -> int:
        return self._counts().data_bytes

    def _counts(self) -> _Counts:
        """Return the number and the size of the keys.

        Under a heavy load, or if the disk cannot be read, the waiting changes are left out. This
        method must not fail then, because the status of a node must still report the node's
        problems. The count starts over in the same cases as `_read_span`.
        """
        while True:
            changes_upto = self.last_applied  # read before the layers, as in `_read_span`
            contents = self._writer.now
            change_count = sum(len(layer.items) for layer in contents.layers)
            if change_count == 0 or change_count > COUNTED_ITEMS_MAX or self._writer.is_closed:
                return _stored_counts(contents.database)
            changes = _waiting_changes(contents, b"").merged()
            try:
                stored_upto, key_count, data_bytes = counts_after(contents.database, changes)
            except Closed:
                self._raise_unless_replaced(contents.database)
                continue
            except RaftError as error:
                self.known_damage.record_error(error)
                return _stored_counts(contents.database)
            if stored_upto > changes_upto:
                continue  # a commit has overtaken the collected changes
            return _Counts(key_count, data_bytes)

    @property
    def remembered_count(self) -> int:
        return self.window_to - self.window_from

    @property
    def window(self) -> Window:
        return Window(self.window_from, self.window_to, self._has_long_window)

    @property
    def view_count(self) -> int:
        return self._views.count()

    def _raise_unless_replaced(self, database: Database) -> None:
        """Check that a restored database has replaced this closed database.

        Raises:
            Stopped: The store is closed.
        """
        if self._writer.now.database is database:
            raise Stopped("the key-value store is closed")

    # --- storage of the keys ----------------------------------------------------------------------

    def _find(self, key: bytes) -> Item | None:
        return self.get(key)

    def _look_ahead(self, entries: Sequence[Entry]) -> None:
        """Replace a query for each entry by one for all idempotency keys, and one for all conditions.

        Most of a small query's cost is fixed. Whatever these two queries leave open, such as after an error,
        is read by the entry that needs it.
        """
        if len(entries) < _LOOKED_UP_TOGETHER_MIN or not self.verifies_absence:
            return
        contents = self._writer.now
        idempotency_keys, condition_keys = keys_to_look_up(entries)
        for layer in contents.layers:  # a commit that runs meanwhile adds only keys of these layers
            idempotency_keys = idempotency_keys.difference(layer.remembered)
            condition_keys = condition_keys.difference(layer.items)
        if len(idempotency_keys) >= _LOOKED_UP_TOGETHER_MIN and contents.database.remembers_none(idempotency_keys):
            self._unused_idempotency_keys = idempotency_keys
        uncached = [key for key in condition_keys if contents.cache.get(key) is NOT_CACHED]
        if len(uncached) >= _LOOKED_UP_TOGETHER_MIN:
            begun = time.monotonic()
            items = contents.database.small_items(uncached)
            self._note_reads(len(items), has_waited=time.monotonic() - begun > SLOW_READ_S and self._has_waited_for_disk())
            for key, item in items.items():
                contents.cache.keep(key, item)

    def _unconfirmed_operations(self, operations: Sequence[WireOperation]) -> Sequence[WireOperation]:
        """Return the operations whose conditions still have to be checked one by one.

        If many conditions name a revision, one query checks them together. If it confirms all of them, only
        the other conditional operations are returned. Otherwise all operations are returned, and `get` finds
        the condition that fails, or the damage.
        """
        contents = self._writer.now
        conditions = _split_conditions(operations, contents)
        queried_count = len(conditions.for_query) // 2  # a key and a revision for each
        has_page_checksums = self.verifies_absence  # the query reads no values, so it relies on these checksums
        if not has_page_checksums or queried_count < _QUERIED_CONDITIONS_MIN:
            return operations
        blocks_before = blocks_read()
        is_confirmed = contents.database.confirms_revisions(conditions.for_query)
        self._note_reads(queried_count, has_waited=blocks_read() > blocks_before)
        return conditions.others if is_confirmed else operations

    def _change(self, changes: dict[bytes, Item | None]) -> None:
        layer = self._writer.now.layers[0]
        layer.size_bytes += update_items(layer.items, changes)

    def _recall(self, key: bytes) -> Remembered | None:
        if key in self._unused_idempotency_keys:
            return None
        numbered = next((layer.remembered[key] for layer in self._writer.now.layers if key in layer.remembered), None)
        if numbered is None:
            try:
                numbered = self._writer.now.database.recall(key)
            except RaftError as error:
                self.known_damage.record_error(error)
                raise
        if numbered is None or numbered.number < self.window_from:  # an expired result may not be deleted yet
            return None
        return numbered.known

    def _remember(self, known: Remembered) -> None:
        layer = self._writer.now.layers[0]
        self._unused_idempotency_keys.discard(known.key)
        layer.remembered[known.key] = Numbered(self.window_to, known)
        layer.size_bytes += len(known.key) + ITEM_BYTES
        self.window_to += 1

    def _keep_latest(self, count: int) -> None:
        self.window_from = max(self.window_from, self.window_to - count)

    # --- views ------------------------------------------------------------------------------------

    def intact_view(self) -> tuple[View, LeftOut | None]:
        """Copy the intact keys into a temporary database. Return a view of that copy, and what it lacks."""
        with suppress(Damaged, StorageFailed):  # after damage, the database has the entries before the entry that failed
            self.flush()
        path = self._writer.now.database.path
        copy = self._directory / f"sending-{secrets.token_hex(4)}{COPY_SUFFIX}"
        try:
            require_space(self._state_files.files, self._directory, path.stat().st_size)
            with closing(Pinned(path, verify=False)) as damaged:
                gaps = salvage(damaged, copy)
            return Pinned(copy), gaps.left_out
        except OSError as error:
            raise storage_failed(error, "saving the intact keys", copy) from error
        finally:
            self._state_files.remove(copy)  # the view has the file open, and so can still read it

    def spool_directory(self) -> Path | None:
        return self._directory if self._views.is_too_much_held_back(self._writer.now.database) else None

    def _view(self, last_applied: LogId) -> DiskView:
        return self._writer.view(last_applied)


def _is_mark(entry: Entry) -> bool:
    return entry.kind == EntryKind.BLANK and entry.data == MARK_DATA


def _split_conditions(operations: Sequence[WireOperation], contents: Contents) -> _Conditions:
    """Sort the conditions. A query can check one that names a revision, if its key has no waiting change."""
    keys = {operation.key for operation in operations}
    keys_in_layers = {key for layer in contents.layers for key in layer.items.keys() & keys}
    for_query: list[Field] = []
    others: list[WireOperation] = []
    for operation in operations:
        if operation.condition is None:
            continue
        names_revision = operation.condition > 0  # `ABSENT` is negative
        if names_revision and operation.key not in keys_in_layers:
            for_query += (operation.key, operation.condition)
        else:
            others.append(operation)
    return _Conditions(for_query, others)


def _stored_counts(database: Database) -> _Counts:
    """Return the counts of the last commit, which take no read from the disk."""
    return _Counts(database.meta.key_count, database.meta.data_bytes)


def _waiting_changes(contents: Contents, *prefixes: bytes) -> WaitingChanges:
    return WaitingChanges([(layer.items, layer.order) for layer in contents.layers], prefixes)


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
    numbers = numbered_files(directory) if is_directory(directory) else {}
    return max(numbers, key=lambda path: numbers[path], default=None)
