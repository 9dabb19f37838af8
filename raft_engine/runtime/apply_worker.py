"""Calls the state machine: applies entries, builds snapshots and installs received snapshots, in
the order of the commands.

The event loop also sends heartbeats, votes and acknowledgements, so no step here may occupy it for
long.
- Entries in memory are applied on the event loop: the common case needs no change of threads. Large
  batches are split into *pieces*, and other work on the loop runs in between; each piece is reported on its own.
- A state machine that may take long (`MayTakeLong`) is called in a thread.
- Entries that are no longer in memory are first read by a thread.

Snapshots:
- A view consists of the chunks that `StateMachine.snapshot` returns.
- A thread saves a point, or writes a full snapshot from a view of the state, while more entries are applied.
- A thread restores a received snapshot. No entries are applied meanwhile.
- Both kinds of work are abandoned when the engine ends, because the next start does not need them.
- A point has no data. So a thread that needs the data, for a follower or a backup, takes a view of
  the present state between two batches of entries.

An error of the state machine ends the engine, because the state may then differ from the state of
other nodes. Two kinds of error do not:
- An error while a snapshot is built only raises an alarm, until a later snapshot succeeds.
- After damage or a failed read, the worker halts if the `DamageListener` agrees.

Source: openraft `core/sm/`; dissertation 5.1.
"""

from __future__ import annotations

import logging
import threading
import time
from collections import deque
from collections.abc import Callable, Iterator, Sequence
from functools import partial
from typing import Final, Protocol

from raft_engine.core.commands import Apply, BuildSnapshot, InstallSnapshot, StoreSnapshotChunk
from raft_engine.core.events import Applied, Event, ReservationChanged, SnapshotBuilt, SnapshotChunkStored, SnapshotInstalled
from raft_engine.errors import Panicked, RaftError, SnapshotDeferred, Stopped, is_unreadable
from raft_engine.runtime.durable_points import Points
from raft_engine.runtime.entry_cache import EntryCache
from raft_engine.runtime.io_threads import IoThreads, off_the_loop
from raft_engine.runtime.state_machine_errors import (
    SnapshotFailed,
    panic_if_machines_own,
    snapshot_errors,
    state_machine_errors,
    with_snapshot_errors,
)
from raft_engine.storage.interface import (
    HeldSnapshot,
    LogStorage,
    MayTakeLong,
    NeedsThread,
    SnapshotStorage,
    StateMachine,
)
from raft_engine.storage.snapshot_files import SnapshotFiles
from raft_engine.types.counters import Counters
from raft_engine.types.entry import Entry, EntryKind
from raft_engine.types.ids import LogIndex
from raft_engine.types.log_id import LogId
from raft_engine.types.membership import StoredMembership, decode_membership
from raft_engine.types.metrics import RestoringMetrics
from raft_engine.types.snapshot import SnapshotMeta

PIECE_ENTRIES = 4096
PIECE_BYTES = 128 * 1024
"""The size of the records applied in one step: about 4 ms of ordinary writes with the bundled state
machine, or 24 ms of the shortest bulk operations. With smaller steps, the writers of one batch would
get their answers at different times, so their next writes would arrive in smaller batches."""
READ_BYTES = 8 * 1024 * 1024
LONG_S = 0.05
"""A step of the state machine that occupies the event loop for this long causes a warning. The
value is the default heartbeat interval.
"""
_MEMBERSHIP: Final = int(EntryKind.MEMBERSHIP)

logger = logging.getLogger(__name__)

StateMachineCommand = Apply | BuildSnapshot | StoreSnapshotChunk | InstallSnapshot


class DamageListener(Protocol):
    """Keeps track of damage to the state machine. Its methods are called on the event loop."""

    def halt_unless_only_voter(self, error: BaseException) -> bool:
        """Record that no more entries can be applied. Return whether the engine should go on voting."""

    def state_replaced(self) -> None:
        """Record that a leader's snapshot has replaced the state."""


class ApplyWorker:
    """Executes the state machine's commands one after the other. Used on the event loop.

    The command in progress stays at the head of `_queue` until it is complete. To wait for a thread, it sets
    `_busy`, and the thread's callback calls `_resume_queue`. Only `BuildSnapshot` leaves the queue as it begins,
    so that entries are applied while the snapshot is written.
    """

    def __init__(
        self,
        *,
        state_machine: StateMachine,
        snapshots: SnapshotStorage,
        log: LogStorage,
        cache: EntryCache,
        threads: IoThreads,
        post: Callable[[Event], None],
        applied: LogId,
        membership: StoredMembership,
        counters: Counters | None = None,
    ) -> None:
        self._counters = counters or Counters()
        self._state_machine = state_machine
        self._may_take_long = state_machine.may_take_long if isinstance(state_machine, MayTakeLong) else _never
        self._warns_if_slow = not isinstance(state_machine, MayTakeLong)
        """Whether to warn if the state machine occupies the event loop for long."""
        self._snapshots = snapshots
        self.points = Points(state_machine, snapshots)
        self._reported_reservation = 0
        self._log = log
        self._cache = cache
        self._threads = threads
        self._post = post
        self._applied = applied
        self._membership = membership
        """The configuration at `applied`, which a snapshot includes."""
        self._state_lock = threading.Lock()
        """Held while the state machine, `_applied` and `_membership` change, and while a view is taken."""
        self._is_partly_applied = False
        """Whether the state may hold a part of the entries after `_applied`, because applying them failed."""
        self._queue: deque[StateMachineCommand] = deque()
        self._read_ahead: list[Entry] = []
        """The next entries to apply, if they had to be read from the log."""
        self._busy = False
        """Whether the queue waits for a thread, or for the next turn of the event loop."""
        self._is_building = False
        """Whether a snapshot is being built. That holds up only an `InstallSnapshot`, and the commands behind it."""
        self._is_abandoned = False
        self.restoring: RestoringMetrics | None = None
        """The progress of the snapshot that is being restored."""
        self.snapshot_failure = ""
        """Why the latest snapshot could not be built, if its build failed."""
        self.damage_listener: DamageListener | None = None
        self._is_halted = False
        """Whether entries are dropped instead of applied. Installing a snapshot ends that."""

    def put(self, command: StateMachineCommand) -> None:
        self._queue.append(command)
        if not self._busy:
            self._run_queue()

    def _run_queue(self) -> None:
        """Execute queued commands until a command has to wait."""
        while self._queue and not self._busy:
            command = self._queue[0]
            match command:
                case Apply() if self._is_halted:
                    self._queue.popleft()
                case Apply():
                    self._apply_next_piece(command)
                case BuildSnapshot() if self._is_halted:  # the state may hold a part of the next entries
                    self._queue.popleft()
                    self._post(SnapshotBuilt(None, "the state machine is halted"))
                case BuildSnapshot():
                    self._begin_build()
                case StoreSnapshotChunk():
                    self._store_chunk(command)
                case InstallSnapshot():
                    if self._is_building:
                        # Wait for the build. Otherwise the older snapshot, finished later, would
                        # replace the received snapshot.
                        return
                    self._install(command.meta)

    def _resume_queue(self) -> None:
        self._busy = False
        self._run_queue()

    def halt(self, error: BaseException) -> bool:
        """Stop applying entries because of an error. Return False if the engine must end instead."""
        listener = self.damage_listener
        if is_unreadable(error) and listener is not None:
            self._is_halted = listener.halt_unless_only_voter(error)
        else:
            self._is_halted = False
        return self._is_halted

    def _halt_or_raise(self, error: RaftError) -> None:
        """Halt if the error allows that. Otherwise raise it, which ends the engine."""
        has_halted = self.halt(error)
        if not has_halted:
            raise error

    def abandon(self) -> None:
        """Abandon snapshots that threads are building or restoring, as the engine ends."""
        self._is_abandoned = True

    def _until_abandoned(self, chunks: Iterator[bytes]) -> Iterator[bytes]:
        """Yield the chunks of a snapshot, in a thread.

        Raises:
            Stopped: The snapshot was abandoned.
        """
        for chunk in chunks:
            self._raise_if_abandoned()
            yield chunk

    def _raise_if_abandoned(self) -> None:
        if self._is_abandoned:
            raise Stopped("the snapshot was cancelled because the engine has stopped")

    # -- applying ----------------------------------------------------------------------------------

    def _apply_next_piece(self, command: Apply) -> None:
        """Apply the next few entries of `command`, or begin to read them from the log.

        The piece is applied on the event loop if possible, and otherwise in a thread. The command stays queued until
        its last piece is applied.
        """
        after = self._applied.index
        assert after >= command.after, f"a gap: applied up to {after}, the next entries begin after {command.after}"
        if after >= command.upto.index:
            # This command was issued before the installation of a snapshot that covers these
            # entries.
            self._queue.popleft()
            return

        upto = min(command.upto.index, after + PIECE_ENTRIES)
        if self._read_ahead:
            piece = _first_piece(self._read_ahead)
            self._read_ahead = self._read_ahead[len(piece) :]
        elif (cached := self._cache.read_piece(after, upto, PIECE_BYTES)) is not None:
            piece, _size_bytes = cached
        else:
            self._read_ahead_in_thread(after, upto)
            return

        # A thread holds the lock while it takes the state for a follower or a backup. The event loop must not wait for it.
        if self._may_take_long() or self._state_lock.locked():
            self._apply_in_thread(piece)
            return
        try:
            results = self._apply_timed(piece) if self._warns_if_slow else self._apply(piece)
        except NeedsThread:  # the state machine has changed nothing, and asks for the same call in a thread
            self._apply_in_thread(piece)
            return
        except RaftError as error:
            self._halt_or_raise(error)
            return

        self._finish_piece(piece, results)
        if self._applied.index < command.upto.index:  # let other work run before the next piece
            self._busy = True
            self._threads.soon(self._resume_queue)

    def _read_ahead_in_thread(self, after: int, upto: int) -> None:
        """Let a thread read entries that are no longer in memory. The command stays queued, and is then tried again."""
        self._busy = True
        on_disk = LogIndex(self._cache.last_uncached(upto))
        self._threads.run(partial(self._log.read, LogIndex(after), on_disk, READ_BYTES), self._on_entries_read)

    def _on_entries_read(self, entries: list[Entry]) -> None:
        self._read_ahead = entries
        self._resume_queue()

    def _apply_in_thread(self, entries: list[Entry]) -> None:
        def apply() -> Sequence[object] | RaftError:
            try:
                return self._apply(entries)
            except RaftError as error:
                return error

        self._busy = True
        self._threads.run(apply, lambda results: self._on_thread_applied(entries, results))

    def _on_thread_applied(self, entries: list[Entry], results: Sequence[object] | RaftError) -> None:
        if isinstance(results, RaftError):
            self._halt_or_raise(results)
        else:
            self._finish_piece(entries, results)
        self._resume_queue()

    def _apply_timed(self, entries: list[Entry]) -> Sequence[object]:
        """Call `_apply`, and log a warning once if it delayed heartbeats."""
        begun = time.monotonic()
        results = self._apply(entries)
        took_s = time.monotonic() - begun
        if took_s >= LONG_S:
            self._warns_if_slow = False
            logger.warning(
                "the state machine blocked the event loop for %.0f ms while applying %s, which delayed heartbeats; if it may take long, "
                "give it a method may_take_long() that returns True: it is then called in a thread",
                took_s * 1000,
                _range_text(entries),
            )
        return results

    def _apply(self, entries: list[Entry]) -> Sequence[object]:
        """Return the state machine's results. Runs on the event loop or in a thread."""
        last = entries[-1]
        with self._state_lock:
            try:
                results = self._state_machine.apply(entries)
                self._note_membership(entries)
                self._applied = LogId(last.term, last.node_id, last.index)
            except Exception as error:
                # `NeedsThread` promises that nothing has changed.
                self._is_partly_applied = not isinstance(error, NeedsThread)
                panic_if_machines_own(error, partial(_applying_text, entries))
                raise  # the error is not the state machine's own, so it is not turned into `Panicked`
        if len(results) != len(entries):
            raise Panicked(
                f"the state machine returned {len(results)} results for {len(entries)} entries, {_range_text(entries)}"
            )
        return results

    def _finish_piece(self, entries: list[Entry], results: Sequence[object]) -> None:
        """Report an applied piece to the core. The `Apply` command leaves the queue with its last piece."""
        command = self._queue[0]
        assert isinstance(command, Apply), command
        if self._applied.index >= command.upto.index:
            self._queue.popleft()
        self._counters.apply_batches += 1
        self._counters.applied_entries += len(entries)
        self._post(Applied(self._applied, list(results)))

    def _note_membership(self, entries: list[Entry]) -> None:
        for entry in entries:
            if entry.kind == _MEMBERSHIP:
                self._membership = StoredMembership(entry.log_id, decode_membership(entry.data))

    # -- snapshots ---------------------------------------------------------------------------------

    def _begin_build(self) -> None:
        """Begin to build a snapshot.

        A point is saved by a thread, while the queue goes on. A full snapshot takes two steps:

        1. A view is taken, on the event loop if possible. No entry may be applied meanwhile.
        2. A thread writes the view, while the queue goes on.

        A step that cannot be done returns a `SnapshotDeferred`, because an exception from a thread would end
        the engine. `_end_build` gets that value or the snapshot.
        """
        self._queue.popleft()
        self._is_building = True
        applied = self._applied
        membership = self._membership
        if self.points.is_enough_for(membership):
            self._threads.run(partial(self._save_point, applied, membership), self._end_build)
            return
        if self._may_take_long():
            self._take_view_in_thread(applied, membership)
            return
        try:
            view = self._take_view(applied)
        except NeedsThread:
            self._take_view_in_thread(applied, membership)
            return
        self._continue_build(applied, membership, view)

    def _take_view_in_thread(self, applied: LogId, membership: StoredMembership) -> None:
        """Hold the queue while a thread takes the view, and then have the view written."""

        def on_view_taken(view: Iterator[bytes] | SnapshotDeferred) -> None:
            self._continue_build(applied, membership, view)
            self._resume_queue()

        self._busy = True
        self._threads.run(partial(self._take_view, applied), on_view_taken)

    def _take_view(self, applied: LogId) -> Iterator[bytes] | SnapshotDeferred:
        """Return a view of the state, or why there is none. Runs on the event loop or in a thread."""
        try:
            with self._state_lock, snapshot_errors(applied):
                return self._state_machine.snapshot()
        except RaftError as error:
            return _deferral_or_raise(error)

    def _continue_build(
        self, applied: LogId, membership: StoredMembership, view: Iterator[bytes] | SnapshotDeferred
    ) -> None:
        """Let a thread write the view as a snapshot. If no view could be taken, end the build."""
        if isinstance(view, SnapshotDeferred):
            self._end_build(view)
        else:
            self._threads.run(partial(self._write_snapshot, applied, membership, view), self._end_build)

    def _write_snapshot(
        self, applied: LogId, membership: StoredMembership, view: Iterator[bytes]
    ) -> SnapshotMeta | SnapshotDeferred:
        """Write a snapshot, in a thread."""
        try:
            return self._snapshots.build(applied, membership, self._until_abandoned(with_snapshot_errors(view, applied)))
        except RaftError as error:
            return _deferral_or_raise(error)

    def _save_point(self, applied: LogId, membership: StoredMembership) -> SnapshotMeta | SnapshotDeferred:
        try:
            with snapshot_errors(applied):
                return self.points.save(applied, membership)
        except RaftError as error:
            return _deferral_or_raise(error)

    def report_reservation(self) -> None:
        """Tell the core if the store has reserved or released a file for a rebuild."""
        index = self.points.reserved_at
        if index != self._reported_reservation:
            self._reported_reservation = index
            self._post(ReservationChanged(index))

    def _end_build(self, outcome: SnapshotMeta | SnapshotDeferred) -> None:
        """End a build. A failure (`SnapshotFailed`) is reported with its reason; any other deferral is not."""
        self._is_building = False
        self.report_reservation()  # a purge follows the build, perhaps before the next tick
        if isinstance(outcome, SnapshotFailed):  # tested first, because it is a subclass of `SnapshotDeferred`
            self.snapshot_failure = str(outcome)
            self._post(SnapshotBuilt(None, self.snapshot_failure))
        elif isinstance(outcome, SnapshotDeferred):
            self._post(SnapshotBuilt(None))
        else:
            self.snapshot_failure = ""
            self._post(SnapshotBuilt(outcome))
        if not self._busy:  # an `InstallSnapshot` may have waited for this build
            self._run_queue()

    def _store_chunk(self, command: StoreSnapshotChunk) -> None:
        self._busy = True
        chunk = command.chunk

        def on_verify_progress(share: float) -> None:
            # After its last chunk, a received file is verified. The metrics show that as part of the restore.
            self._raise_if_abandoned()
            self.restoring = RestoringMetrics(
                chunk.meta.last_log_id, int(share * chunk.meta.size_bytes), chunk.meta.size_bytes
            )

        def on_stored(stored: tuple[int, bool]) -> None:
            self.restoring = None
            self._queue.popleft()
            next_offset, is_complete = stored
            self._post(SnapshotChunkStored(command.sender, chunk.session, chunk.round, chunk.meta, next_offset, is_complete))
            self._resume_queue()

        self._threads.run(partial(self.points.receive, chunk, on_verify_progress), on_stored)

    def _install(self, meta: SnapshotMeta) -> None:
        self._busy = True
        self.restoring = RestoringMetrics(meta.last_log_id, 0, meta.size_bytes)

        def install() -> None:
            self._snapshots.adopt(meta)
            with self._state_lock, state_machine_errors(lambda: f"restoring the snapshot at entry {meta.last_log_id.index}"):
                self.points.restore(meta, self._snapshot_chunks(meta))
                self._applied = meta.last_log_id
                self._membership = meta.membership
                self._is_partly_applied = False

        def on_installed(_: None) -> None:
            self.restoring = None
            self._queue.popleft()
            self._post(SnapshotInstalled(meta))
            self._is_halted = False
            self._read_ahead = []
            if self.damage_listener is not None:
                self.damage_listener.state_replaced()
            self._resume_queue()

        self._threads.run(install, on_installed)

    def _snapshot_chunks(self, meta: SnapshotMeta) -> Iterator[bytes]:
        """Yield the chunks of a snapshot, in a thread, and record the progress."""
        read_bytes = 0
        for chunk in self._until_abandoned(self._snapshots.open(meta)):
            yield chunk
            read_bytes += len(chunk)
            self.restoring = RestoringMetrics(meta.last_log_id, read_bytes, meta.size_bytes)

    # -- the present state, for any thread ---------------------------------------------------------

    def position(self) -> tuple[LogId, StoredMembership] | None:
        """Return the last entry that an ended engine has applied, with its membership, or None if applying has failed."""
        return None if self._is_partly_applied or self._is_halted else (self._applied, self._membership)

    def view(self) -> tuple[LogId, StoredMembership, Iterator[bytes]]:
        """Return the last applied entry, with its membership and state.

        Raises:
            SnapshotDeferred: No snapshot can be taken now.
        """
        with self._state_lock, snapshot_errors(self._applied):
            if self._is_partly_applied:
                raise SnapshotDeferred(f"applying the entries after entry {self._applied.index} has failed")
            chunks = off_the_loop(self._state_machine.snapshot)
            return self._applied, self._membership, self._until_abandoned(with_snapshot_errors(chunks, self._applied))

    def hold_snapshot(self) -> tuple[SnapshotMeta, HeldSnapshot]:
        """Return a full snapshot of the present state, which exists until it is closed. Blocks."""
        assert isinstance(self._snapshots, SnapshotFiles), "only this store has points"
        applied, membership, chunks = self.view()
        return self._snapshots.build_held(applied, membership, chunks)

    def hold_file(self, copy_at: int = 0) -> tuple[SnapshotMeta, HeldSnapshot]:
        """Return the state machine's file, described as a point. `Points.hold_file` explains `copy_at`. Blocks."""
        assert isinstance(self._snapshots, SnapshotFiles), "only this store has points"
        with self._state_lock:
            membership = self._membership
            applied, held = self.points.hold_file(self._applied, membership, copy_at)
        return self._snapshots.new_point(applied, membership, held.size()), held


def _deferral_or_raise(error: RaftError) -> SnapshotDeferred:
    """Return why there is no snapshot. The log still has every entry, so unreadable data does not end the engine.

    Raises:
        RaftError: Any other error.
    """
    if isinstance(error, SnapshotDeferred):
        return error
    if is_unreadable(error):
        return SnapshotFailed(str(error))
    raise error


def _never() -> bool:
    return False


def _first_piece(entries: list[Entry]) -> list[Entry]:
    """Return as many entries as are applied in one step, at least one."""
    free_bytes = PIECE_BYTES
    for count, entry in enumerate(entries):
        free_bytes -= len(entry.record)
        if count > 0 and (free_bytes < 0 or count == PIECE_ENTRIES):
            return entries[:count]
    return entries


def _applying_text(entries: list[Entry]) -> str:
    return f"applying {_range_text(entries)}"


def _range_text(entries: list[Entry]) -> str:
    """Name the entries of a piece. It is not known which of several caused a problem, so the text says "one of them"."""
    first = entries[0].index
    last = entries[-1].index
    return f"entry {first}" if len(entries) == 1 else f"entries {first} to {last}, one of them"
