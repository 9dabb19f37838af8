"""The thread that writes the layers of the key-value store on disk into its database.

A layer is a dictionary of changes that are not in the database yet (`disk_store.py` has the
reasons). Only the newest layer is changed. *Freezing* it fixes its last log id, and begins a new layer.
The thread writes each frozen layer in one transaction, together with that log id. A layer is written
every 2 s, or after 6 MiB. An idle store commits an empty layer every second, so that the work that
follows each commit still runs.

The size of the waiting layers is limited. When the thread falls behind, each `apply` pauses, which
slows callers down evenly. The pause is the time that the thread needs to write the changes of the
previous `apply`. If 18 MiB are waiting, `apply` waits until a layer is written.

In a large store, nearly every random put changes a page of its own, unless the layer is large too.
So such a store multiplies the 2 s and these sizes by a factor, its *scale* (`_scale_for`).

A commit passes through the write-ahead log, and so needs free space even if it only deletes keys. On
a nearly full disk the layers are therefore smaller. The pages that a deletion frees are returned to
the file system afterwards, in small commits (a *vacuum*).

After each commit, a *checkpoint* moves the write-ahead log into the database file. A long read transaction
prevents that, and `database.wal.held_back` is then the part of the log that has to stay. The store's own long reads are
its views.
"""

from __future__ import annotations

import logging
import threading
import time
import weakref
from collections.abc import Callable
from concurrent.futures import Future
from typing import Any, Final, Protocol

import msgspec

from raft_engine.common.limits import BULK_RESERVE_BYTES
from raft_engine.errors import Panicked, RaftError, Stopped
from raft_engine.kv.disk.disk_view import DiskView, open_view
from raft_engine.kv.disk.open_views import OpenViews
from raft_engine.kv.disk.state_files import StateFiles
from raft_engine.kv.disk.waiting_changes import KeyOrder
from raft_engine.kv.known_damage import KnownDamage
from raft_engine.kv.read_cache import ReadCache
from raft_engine.kv.sqlite.database import VACUUM_PAGES, Database
from raft_engine.kv.sqlite.tables import Meta, Numbered, Window
from raft_engine.kv.views import Item
from raft_engine.storage.disk_calls import DiskCall
from raft_engine.types.log_id import LogId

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
"""The scale of a store is its number of keys and idempotency keys divided by this number, between 1 and `SCALE_MAX`."""
SCALE_MAX: Final = 4
REPLAY_S: Final = 10.0
"""For this time after a snapshot is installed, as much may wait as in the largest store. All the entries that were written
during the transfer arrive at once, and the node serves no current read until it has applied them.
"""
SPACE_PER_CHANGE_BYTES: Final = 32 * 1024
"""The free space that a commit should have for each changed key or moved page. A change rewrites up
to about four pages, and the last entry of a layer may double the number of changes.
"""
CHANGES_MIN: Final = 16
"""The number of keys that one commit may change, however little space is free."""
VACUUM_S: Final = 0.2
"""How long the writing thread may go on shrinking the file after a layer."""
IDLE_S: Final = 1.0

logger = logging.getLogger("raft_engine.kv")


class Layer:
    """Changes of consecutive entries that are not in the database yet. Only the newest layer is
    changed.
    """

    __slots__ = (
        "applied",
        "failure",
        "items",
        "jobs",
        "order",
        "remembered",
        "size_bytes",
        "views",
        "window",
        "window_changes",
    )

    def __init__(self) -> None:
        self.items: dict[bytes, Item | None] = {}
        """The changed items by key. None means that the key was deleted."""
        self.order = KeyOrder(self.items)
        self.remembered: dict[bytes, Numbered] = {}
        """The results of the commands that have an idempotency key, by that key."""
        self.window_changes = 0
        """How many keys the layer adds to a long window, or removes from it. Each may rewrite a page of the index."""
        self.size_bytes = 0
        self.applied: LogId | None = None
        """The last entry of the layer. It is set when the layer is frozen, like `window`."""
        self.window = Window()
        """The store's window of idempotency keys after the entry `applied`."""
        self.failure: RaftError | None = None
        """The error that interrupted a batch in this layer. Neither this layer nor a later one is written."""
        self.views: list[weakref.ref[DiskView]] = []
        """Views to open after the commit, if they are still referenced."""
        self.jobs: list[tuple[Callable[[Database], Any], Future[Any]]] = []
        """Calls to make after the commit and before the views are opened, with their results."""


class Contents(msgspec.Struct, frozen=True):
    """The current layers, database and cache, which are replaced together. `layers` is never empty,
    and has the newest layer first.

    The `cache` matches exactly this state of the database. A read that runs during a commit
    stores its result in the cache of the old state.
    """

    layers: tuple[Layer, ...]
    database: Database
    cache: ReadCache


class Store(Protocol):
    """What the writer uses of its store. It sets `changes_max`, and reads the rest.

    Attributes:
        changes_max: The number of changed keys or moved pages for which one commit has enough free space.
    """

    last_applied: LogId
    known_damage: KnownDamage
    changes_max: int

    @property
    def window(self) -> Window: ...


class LayerWriter:
    """Owns the layers of a store, and writes them in a thread, oldest first.

    The store changes the newest layer itself, with `gate` held. It may read the attributes below at
    any time, and never sets them.

    Args:
        gate: The store's lock.

    Attributes:
        now: The current `Contents`. `now.layers[0]` takes the changes, and `now.layers[-1]` is written next.
        durable: The last entry that is in the database.
        failure: The error that has ended the thread.
        is_idle: Whether the thread has nothing to write, and must be woken after a change.
        write_s_per_byte: The writing speed, measured with the last large layer.
        held_back_by_others_s: For how long an *outside reader* has prevented checkpoints, or 0 if none
            does. That is any reader other than the store's own views, such as `raft-engine inspect`.
            The store raises the alarm `wal_held` from this value.
    """

    def __init__(
        self,
        store: Store,
        database: Database,
        *,
        gate: threading.Lock,
        state_files: StateFiles,
        views: OpenViews,
        write_after_s: float,
    ) -> None:
        self._store = store
        self._gate = gate
        self._state_files = state_files
        self._views = views
        self._write_after_s = write_after_s
        self._changed = threading.Condition(gate)
        """Wakes the thread, and the callers that wait for the thread."""
        self._on_failure: Callable[[RaftError], None] | None = None
        self._is_urgent = False
        """Whether a caller waits for the newest layer, so that it is written without collecting more changes."""
        self._last_unblocked_at = time.monotonic()
        """When the thread last finished a layer without finding an outside reader in its way."""
        self._replays_until: float | None = None
        self.is_closed = False
        self.is_idle = False
        self.write_s_per_byte = 0.0
        self.held_back_by_others_s = 0.0
        self.continue_from(database)  # sets `now`, `durable`, `failure`, `_frozen_bytes` and `_scale`
        self._thread = self._start_thread()

    # --- calls that need no lock ------------------------------------------------------------------

    def is_beyond(self, unscaled_bytes: int) -> bool:
        """Return whether the waiting layers exceed this size times the store's scale, or are too many."""
        layers = self.now.layers
        waiting_bytes = self._frozen_bytes + layers[0].size_bytes
        scale = self._scale if self._replays_until is None else SCALE_MAX
        return waiting_bytes > scale * unscaled_bytes or len(layers) > WAITING_LAYERS_MAX

    def is_full(self, layer: Layer) -> bool:
        """Return whether the layer should be written at once."""
        return layer.size_bytes > self._scale * LAYER_BYTES or len(layer.items) >= self._store.changes_max

    def check_open(self) -> None:
        if self.is_closed:
            raise Stopped("the key-value store is closed")

    def check_sound(self) -> None:
        if self.failure is not None:
            raise self.failure

    # --- calls with the store's lock held ---------------------------------------------------------

    def continue_from(self, database: Database) -> None:
        """Continue with this database and an empty layer. If the thread had failed, call `restart` next."""
        self.failure: RaftError | None = None
        self._frozen_bytes = 0
        """The size of all layers but the newest."""
        self.now = Contents((Layer(),), database, ReadCache())
        self.durable = database.meta.applied
        self._scale = _scale_for(database.meta)

    def expect_replay(self) -> None:
        """Let more layers wait, until the first commit after `REPLAY_S`."""
        self._replays_until = time.monotonic() + REPLAY_S

    def freeze(self, applied: LogId) -> None:
        """End the newest layer with the entry `applied`, and begin a new layer."""
        layer = self.now.layers[0]
        layer.applied = applied
        layer.window = self._store.window
        self._frozen_bytes += layer.size_bytes
        self.now = msgspec.structs.replace(self.now, layers=(Layer(), *self.now.layers))

    def wake(self) -> None:
        """Let the thread look at the layers again."""
        self._changed.notify_all()

    def freeze_and_wake(self, applied: LogId) -> None:
        """End the newest layer with the entry `applied`, and let the thread commit it."""
        self.freeze(applied)
        self.wake()

    def view(self, applied: LogId, *, checks_structure: bool = False) -> DiskView:
        """End the newest layer with the entry `applied`, and return a view that is pinned after its commit."""
        view = self.queue_view(applied, checks_structure=checks_structure)
        self.freeze_and_wake(applied)
        return view

    def queue_view(self, applied: LogId, *, checks_structure: bool = False) -> DiskView:
        """Do the same as `view`, but leave it to the caller to freeze the layer next."""
        self.check_open()
        self.check_sound()
        view = DiskView(applied, self._store.known_damage, checks_structure=checks_structure)
        self._views.add(view)
        self.now.layers[0].views.append(weakref.ref(view))
        return view

    def after_commit[T](self, job: Callable[[Database], T]) -> Future[T]:
        """Let the thread call `job` when it has committed the newest layer."""
        self.check_open()
        self.check_sound()
        result: Future[T] = Future()
        self.now.layers[0].jobs.append((job, result))
        return result

    def flush(self) -> None:
        """Return when everything applied so far is in the database.

        Raises:
            StorageFailed, Damaged: Writing has failed.
        """
        self._is_urgent = True
        self._changed.notify_all()
        while not self._is_written() and self.failure is None:
            self._changed.wait()
        self.check_sound()

    # --- calls that take the store's lock ---------------------------------------------------------

    def watch_failure(self, on_failure: Callable[[RaftError], None]) -> None:
        """Call `on_failure` when the thread fails, or at once if it has failed."""
        with self._gate:
            self._on_failure = on_failure
            failure = self.failure
        if failure is not None:
            on_failure(failure)

    def wait_for_room(self, delay_s: float) -> None:
        """Return when more entries may be applied, which depends on the size of the waiting layers.

        - Up to `SLOWING_BYTES`: at once.
        - Up to `WAITING_BYTES_MAX`: after `delay_s`, or earlier if the thread catches up.
        - Beyond that: only after the thread has written enough, however long that takes.

        Raises:
            StorageFailed, Damaged: Writing has failed.
        """
        until = time.monotonic() + delay_s
        with self._gate:
            self._changed.notify_all()
            while self.failure is None and self.is_beyond(SLOWING_BYTES):
                left_s = until - time.monotonic()
                if left_s > 0:
                    self._changed.wait(left_s)
                elif self.is_beyond(WAITING_BYTES_MAX):
                    self._changed.wait()
                else:
                    break
            self.check_sound()

    def catch_up(self, within_s: float, *, only_if_nearly_full: bool) -> None:
        """Write the applied entries at once, and wait at most `within_s` for them.

        With `only_if_nearly_full`, do so only if the layers approach the size at which `apply` is slowed down.
        """
        with self._gate:
            nearly_slowing_bytes = (LAYER_BYTES + SLOWING_BYTES) // 2
            if only_if_nearly_full and not self.is_beyond(nearly_slowing_bytes):
                return
            wanted = self._store.last_applied
            self._is_urgent = True
            self._changed.notify_all()
            self._changed.wait_for(lambda: self.durable >= wanted or self.failure is not None, within_s)

    def restart(self) -> None:
        """Replace a thread that has failed."""
        self._thread.join()
        self._thread = self._start_thread()

    def stop(self) -> None:
        """Return when the thread has written the remaining layers, or has failed."""
        with self._gate:
            self.is_closed = True
            self._changed.notify_all()
        self._thread.join()

    def close_database(self) -> None:
        """Close the database after `stop`, and drop the cache, which must not serve reads any more."""
        self.now = msgspec.structs.replace(self.now, cache=ReadCache())
        self.now.database.close()

    # --- the thread -------------------------------------------------------------------------------

    def _start_thread(self) -> threading.Thread:
        thread = threading.Thread(target=self._write_layers, name="kv-writer", daemon=True)
        thread.start()
        return thread

    def _write_layers(self) -> None:
        """Write the oldest layer, until the store is closed and no layer is left."""
        try:
            while (layer := self._next_layer()) is not None:
                with DiskCall(self._state_files.directory):
                    self._commit(layer)
        except RaftError as error:
            self._fail(error)
        except Exception as error:  # noqa: BLE001 (raised by the next `apply`)
            self._fail(Panicked(f"writing the state machine: {type(error).__name__}: {error}"))

    def _next_layer(self) -> Layer | None:
        """Wait for a frozen layer and return the oldest one, or None if the store is closed and everything is written."""
        with self._gate:
            while not self._has_frozen_layer():
                if self._is_written():
                    self._changed.notify_all()  # `flush` waits for this state
                    if self.is_closed:
                        return None
                    self._wait_or_freeze_empty()
                else:
                    self._freeze_when_due()
            return self.now.layers[-1]

    def _has_frozen_layer(self) -> bool:
        return len(self.now.layers) > 1

    def _is_written(self) -> bool:
        return not self._has_frozen_layer() and self._store.last_applied == self.durable

    def _wait_or_freeze_empty(self) -> None:
        """Wait for changes. If none come within `IDLE_S`, freeze the empty layer, so that it is committed."""
        self.is_idle = True
        is_woken = self._changed.wait(IDLE_S)
        self.is_idle = False
        if not (is_woken or self.is_closed):
            self.freeze(self._store.last_applied)

    def _freeze_when_due(self) -> None:
        """Freeze the newest layer when it is due, unless another thread freezes it meanwhile."""
        self._collect()
        if not self._has_frozen_layer():
            self._is_urgent = False
            self.freeze(self._store.last_applied)

    def _collect(self) -> None:
        """Let the newest layer collect changes for one period of `write_after_s`, unless it is due earlier.

        A large store collects for up to `_scale` periods, as long as each period fills half a layer.
        With a scale of 3, for example, the layer ends after 2 s if it has at most 3 MiB, after 4 s if it has at
        most 6 MiB, and otherwise after 6 s.
        """
        begun = time.monotonic()
        layer = self.now.layers[0]
        periods = 1
        while not self._is_due_early(layer):
            left_s = begun + periods * self._write_after_s - time.monotonic()
            if left_s > 0:
                self._changed.wait(left_s)
            elif self._deserves_another_period(layer, periods):
                periods += 1
            else:
                return

    def _is_due_early(self, layer: Layer) -> bool:
        """Return whether the layer must stop collecting changes, even if its period is not over."""
        return self._has_frozen_layer() or self._is_urgent or self.is_closed or self.is_full(layer)

    def _deserves_another_period(self, layer: Layer, periods_elapsed: int) -> bool:
        """Return whether the scale allows a further period, and the layer has grown by half a layer per period."""
        if periods_elapsed >= self._scale:
            return False
        return layer.size_bytes > periods_elapsed * LAYER_BYTES // 2

    def _commit(self, layer: Layer) -> None:
        """Write a layer, and do all the work that waits for its commit."""
        database = self.now.database
        applied = layer.applied
        assert applied is not None, "only frozen layers are written"
        if layer.failure is not None:
            raise layer.failure
        begun = time.monotonic()
        free_pages_before = database.free_pages

        # The free disk space limits both the size of later layers and the pages that a vacuum may move.
        if self._state_files.is_parent_in_place():  # the node itself reports a data directory that is gone
            database.check_in_place()
            self._store.changes_max = changes_that_fit(self._state_files.free_bytes())
        changes_max = self._store.changes_max
        vacuum_pages = _pages_to_vacuum(changes_max)
        self._write_and_checkpoint(database, layer, applied, vacuum_pages)

        # The database holds exactly the state after `applied`, which is what the jobs and new views must see.
        self._views.limit(database, is_disk_nearly_full=_is_disk_nearly_full(changes_max))
        _serve_waiters(layer, database)
        self._record_speed(layer, begun)

        if vacuum_pages and _is_vacuum_useful(layer, freed_pages=database.free_pages - free_pages_before):
            self._vacuum(database, applied, layer.window, vacuum_pages)
        self._drop_written(layer, applied, database)

    def _record_speed(self, layer: Layer, begun: float) -> None:
        """Set `write_s_per_byte` from the time since `begun`, if the layer is large."""
        if layer.size_bytes > LAYER_BYTES // 2:
            self.write_s_per_byte = (time.monotonic() - begun) / layer.size_bytes

    def _drop_written(self, layer: Layer, applied: LogId, database: Database) -> None:
        """Remove the oldest layer, whose changes are in the database now."""
        with self._gate:
            self.durable = applied
            self._scale = _scale_for(database.meta)
            if self._replays_until is not None and time.monotonic() >= self._replays_until:
                self._replays_until = None
            self._frozen_bytes -= layer.size_bytes
            cache = ReadCache() if layer.items else self.now.cache
            self.now = msgspec.structs.replace(self.now, layers=self.now.layers[:-1], cache=cache)
            self._changed.notify_all()

    def _write_and_checkpoint(self, database: Database, layer: Layer, applied: LogId, vacuum_pages: int) -> None:
        """Write a layer, or retry the checkpoint if the layer is empty."""
        begun = time.monotonic()
        has_views = bool(self._views.listed())
        has_changes = bool(layer.items or layer.remembered) or applied != self.durable
        if has_changes:
            database.write(
                layer.items, list(layer.remembered.values()), applied, layer.window, vacuum_pages, self._must_hurry
            )
        elif database.wal.size() and not has_views:
            database.try_empty_wal()
        self._time_outside_reader(database, begun, had_own_views=has_views)

    def _time_outside_reader(self, database: Database, begun: float, *, had_own_views: bool) -> None:
        """Update `held_back_by_others_s` after the write that started at `begun`.

        SQLite does not say which reader has prevented a checkpoint. So an outside reader is blamed only if the
        store had no view of its own.
        """
        is_blocked_from_outside = database.wal.held_back.size > 0 and not had_own_views
        if is_blocked_from_outside:
            self.held_back_by_others_s = begun - self._last_unblocked_at
        else:
            self._last_unblocked_at = time.monotonic()
            self.held_back_by_others_s = 0.0

    def _must_hurry(self) -> bool:
        """Return whether a pause of the thread would delay a stop or the applying of entries."""
        return self.is_closed or self.is_beyond(SLOWING_BYTES)

    def _vacuum(self, database: Database, applied: LogId, window: Window, pages: int) -> None:
        """Shrink the file by empty commits of `pages` pages each, unless the next layer or a reader is in the way."""
        until = time.monotonic() + VACUUM_S
        while database.free_pages and not database.wal.held_back.size and time.monotonic() < until:
            # Two layers are normal here: the newest one, and the one that was just written.
            is_next_layer_due = self.is_full(self.now.layers[0]) or len(self.now.layers) > 2
            if self.is_closed or is_next_layer_due:
                return
            database.write({}, [], applied, window, pages)

    def _fail(self, error: RaftError) -> None:
        logger.critical("the state machine can no longer be written: %s", error)
        self._store.known_damage.record_error(error)
        with self._gate:
            self.failure = error
            on_failure = self._on_failure
            self._changed.notify_all()
            views = [reference() for layer in self.now.layers for reference in layer.views]
            unfinished_jobs = [result for layer in self.now.layers for _, result in layer.jobs if not result.done()]
        for result in unfinished_jobs:
            result.set_exception(error)
        for view in views:
            if view is not None:
                view.fail(error)
        if on_failure is not None:
            on_failure(error)


def _serve_waiters(layer: Layer, database: Database) -> None:
    """Run the jobs and open the views that have waited for the layer's commit."""
    for job, result in layer.jobs:
        result.set_result(job(database))
    for reference in layer.views:
        open_view(reference, database)


def _is_vacuum_useful(written: Layer, *, freed_pages: int) -> bool:
    """Return whether to shrink the file right after the commit of a layer, which has freed this many pages."""
    if freed_pages > 0:
        return False  # a deletion is under way, and may free the very pages that a vacuum would move
    return not written.views  # a new view prevents checkpoints, so the file could not shrink


def _scale_for(meta: Meta) -> int:
    """Return the factor by which a store of this size multiplies a layer's time and sizes."""
    key_count = meta.key_count + meta.window_to - meta.window_from
    return min(max(1, round(key_count / KEYS_PER_GROWTH)), SCALE_MAX)


def changes_that_fit(free_bytes: int) -> int:
    """Return how many keys one commit should change at most, with this much free space."""
    return max(CHANGES_MIN, free_bytes // SPACE_PER_CHANGE_BYTES)


def _is_disk_nearly_full(changes_max: int) -> bool:
    """Return whether this result of `changes_that_fit` shows that less than the reserve is free."""
    return changes_max * SPACE_PER_CHANGE_BYTES < BULK_RESERVE_BYTES


def _pages_to_vacuum(changes_max: int) -> int:
    """Return how many pages one commit may move in order to shrink the file.

    Moving a page needs as much space as changing a key. `changes_max` is at least `CHANGES_MIN` even on a
    full disk, so only the part above that minimum is spent on moving pages.
    """
    return min(VACUUM_PAGES, changes_max - CHANGES_MIN)
