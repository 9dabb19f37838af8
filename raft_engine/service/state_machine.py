"""Wraps an application's state machine for the engine.

raftctl writes two kinds of entries into an application's log: writes of its own keys, such as the
lock of the runbooks, and requests for a digest. The wrapper, `ServiceMachine`, applies these and hides
them from the application. It also keeps reads apart from `apply`, and moves slow work off the event
loop. `MachineMaker` provides an empty state machine each time that the node starts an engine.
`ServedMachine`, at the end, lists the further hooks that the state machines of the recipes have.

A snapshot consists of the application's chunks. If the cluster holds keys of raftctl, the snapshot
begins with one more chunk: `OPERATOR_KEYS_PREFIX`, followed by those keys. docs/internals/formats.md has the
details.
"""

from __future__ import annotations

import asyncio
import inspect
import logging
from abc import abstractmethod
from annotationlib import Format
from collections.abc import Callable, Collection, Iterable, Iterator, Sequence
from pathlib import Path
from threading import Lock, get_ident
from time import monotonic
from typing import Any, cast

from raft_engine.api.exactly_once import ExactlyOnce, prefixed
from raft_engine.common.system.paths import exists
from raft_engine.common.system.threads import in_thread
from raft_engine.errors import ConfigError, Fatal, SnapshotDeferred
from raft_engine.kv.digests import MARK_DATA
from raft_engine.kv.operator_keys import OPERATOR_KEYS_PREFIX, OperatorKeys, is_operator_entry
from raft_engine.management.control import Application
from raft_engine.service.local_results import LocalResults
from raft_engine.service.no_space import no_space_errors, raise_if_no_space
from raft_engine.storage.directory.data_dir import KEYS_FILE
from raft_engine.storage.files import Files, disk_errors
from raft_engine.storage.interface import DurableStateMachine, NeedsThread, StateMachine, SuppliesDigest
from raft_engine.types.deploys import Needs, SetAside
from raft_engine.types.entry import Entry, EntryKind, make_entry
from raft_engine.types.log_id import BEFORE_LOG, LogId
from raft_engine.types.reply import Reply

MachineSource = StateMachine | Callable[[], StateMachine] | Callable[[Path], StateMachine]
_BLANK = int(EntryKind.BLANK)
SLOW_S = 0.02
"""Work that takes longer than this is moved off the event loop. The limit is less than a heartbeat
interval.
"""
LARGE_BYTES = 64 * 1024
"""A call of a replicated class beyond this size may take longer than `SLOW_S` to decode."""

logger = logging.getLogger("raft_engine.node")


class InThread[T]:
    """A function for `ServiceMachine.look` that may take long, and so does not run on the event loop."""

    def __init__(self, function: Callable[[Any], T]) -> None:
        self._function = function

    def __call__(self, machine: Any) -> T:
        return self._function(machine)


class ServiceMachine:
    """The application's state machine in `inner`, and raftctl's keys in `keys`.

    Both the event loop and threads use the application's state, one at a time, under a lock called the *gate*.
    The loop should neither do slow work nor block on the gate. What may move to a thread depends on what the
    application passed to `open_raft`:

        passed                                  may_use_threads   has_own_loop
        an object                               no                no
        an object with `snapshot_in_thread`     yes               no
        a class or function                     yes               yes

    With `may_use_threads`, `apply` and `snapshot` raise `NeedsThread` on the loop if they foresee a delay.
    They have changed nothing by then, and the engine repeats the call in a thread.

    With `has_own_loop`, a slow batch also sends the next batches to a thread: `may_take_long`, which the engine
    asks before it applies entries, is true while `is_slow`.

    In all three cases, `look` chooses the thread for each read.
    """

    def __init__(
        self,
        inner: StateMachine,
        keys_file: Path,
        results: LocalResults | None = None,
        *,
        has_own_loop: bool = False,
        may_use_threads: bool = False,
        waits_for_space: bool = False,
    ) -> None:
        """Wrap a state machine.

        Args:
            has_own_loop: Whether only the engine uses its event loop. If so, a slow state machine
                is moved to a thread.
            may_use_threads: Whether the application may be called outside the loop's thread. If so, its
                `snapshot` is always called in a thread, and so is an `apply` that may take long.
            waits_for_space: Whether another engine may start after the application has found the disk full.
                That needs consent, because the failed call may have been a sync, or have left data in a buffer.
            results: Receives the result of each entry.
            keys_file: The file for raftctl's keys, if the application stores its own state.
        """
        self.inner = inner
        self._served = inner if isinstance(inner, ServedMachine) else None
        if self._served is not None:
            self._served.raft_prepare()
        self._keys_file = keys_file
        self._results = results
        self._may_use_threads = may_use_threads
        self._waits_for_space = waits_for_space
        self._retries_changes = waits_for_space and has_own_loop
        """An object would carry a half-made change into the next engine, whereas a class or function starts afresh."""
        self._loop_thread_id = get_ident()
        self.keys = OperatorKeys(self._take_content, views_in_thread=may_use_threads)
        self._gate = Lock()
        """Held during each use of the application's state: to apply, read, digest, snapshot or restore it."""
        self._threaded_read = asyncio.Lock()
        """Held while `look` uses a thread. Further reads wait for this lock, so they do not use up
        the engine's threads.
        """
        self._slow_until = 0.0
        self._is_built_in = type(inner).__module__.startswith("raft_engine.recipes.")
        """Whether the state machine is `Shared` itself, which never counts as slow. Its commands are
        short, so a delay means that the machine is busy, and a thread would only add work.
        """
        self.inner_applied = BEFORE_LOG
        """The last entry that the application has applied. `keys.last_applied` catches up once the
        digest request of that entry is recorded.
        """
        self._add_optional_methods(inner, has_own_loop=has_own_loop)

    def _add_optional_methods(self, inner: StateMachine, *, has_own_loop: bool) -> None:
        """Give the wrapper the optional methods that the application has. The engine checks whether they exist.

        With `has_own_loop`, the wrapper always has `may_take_long`, which is then also true while `is_slow`.
        """
        for name in ("watch_failure", "check"):
            method = getattr(inner, name, None)
            if callable(method):
                setattr(self, name, method)

        inner_may_take_long: Callable[[], bool] | None = getattr(inner, "may_take_long", None)
        if has_own_loop and callable(inner_may_take_long):
            self.may_take_long: Callable[[], bool] = lambda: self.is_slow or inner_may_take_long()
        elif has_own_loop:
            self.may_take_long = lambda: self.is_slow
        elif callable(inner_may_take_long):
            self.may_take_long = inner_may_take_long

    @property
    def is_slow(self) -> bool:
        """Whether applying entries has taken long lately.

        After a slow batch, this stays true for a time that grows with the cube of the delay. A delay of
        20 ms may be due to a busy machine, so it counts for a second. A delay of 300 ms on the event loop
        could cause an election, so it counts for about an hour. There is no upper limit, because a
        needless thread costs only speed.
        """
        return monotonic() < self._slow_until

    def applied(self) -> LogId:
        """Return the last entry in the application's stored state, and set the wrapper to that entry.

        If there is such an entry, this also loads raftctl's keys from their file.
        """
        with no_space_errors(may_pass=self._waits_for_space):
            applied = self.inner.applied()
        self.keys.last_applied = self.inner_applied = applied
        if applied != BEFORE_LOG and exists(self._keys_file):
            self.keys.load(self._keys_file.read_bytes(), applied)
        return applied

    def apply(self, entries: Sequence[Entry]) -> Sequence[object]:
        """Apply entries. In place of an entry of raftctl, the application gets a blank entry."""
        raftctl_positions = [at for at, entry in enumerate(entries) if entry.kind == _BLANK and _is_from_raftctl(entry)]
        takes_long = self._served is not None and (
            self._served.raft_is_upgrading() or any(len(entry.record) > LARGE_BYTES for entry in entries)
        )
        # A read that is on its way to a thread may take the gate at any moment.
        may_wait_for_gate = self._threaded_read.locked() or self._gate.locked()
        if takes_long or may_wait_for_gate:
            self._raise_if_on_loop()
        if raftctl_positions:
            results = self._apply_with_raftctl_entries(entries, raftctl_positions)
        else:
            results = self._apply_to_inner(entries)
        self.keys.last_applied = entries[-1].log_id
        if self._results is not None and self._results.are_wanted:
            self._results.note(entries, results)
        return results

    def _apply_with_raftctl_entries(self, entries: Sequence[Entry], positions: list[int]) -> Sequence[object]:
        """Apply a batch in pieces, each of which ends with one of raftctl's entries at `positions`.

        The application gets a blank entry in place of raftctl's, and its result for that entry is replaced.
        """
        self._raise_if_on_loop()  # a digest takes long, and so does writing the file of the keys
        results: list[object] = []
        start = 0
        for at in positions:
            entry = entries[at]
            blank = make_entry(entry.term, entry.node_id, entry.index, EntryKind.BLANK, b"")
            piece = [*entries[start:at], blank]
            if entry.data == MARK_DATA:  # a request for a digest, which covers the state after the piece
                results += self._apply_to_inner(piece)
                self._mark_digest(entry.log_id)
                result_for_raftctl: object = None
            else:  # a write of keys, which must be saved before the application records the piece as applied
                result_for_raftctl = self._apply_key_write(entry)
                results += self._apply_to_inner(piece)
            results[-1] = result_for_raftctl  # in place of the result of `blank`
            start = at + 1
        if start < len(entries):
            results += self._apply_to_inner(entries[start:])
        return results

    def _apply_to_inner(self, entries: Sequence[Entry]) -> Sequence[object]:
        """Let the application apply entries, and note if that was slow."""
        with self._gate:
            begun = monotonic()
            try:
                results = self.inner.apply(entries)
            except Exception as error:
                raise_if_no_space(error, may_pass=self._retries_changes)
                raise
            self.inner_applied = entries[-1].log_id
        took_s = monotonic() - begun
        if took_s > SLOW_S and not self._is_built_in:
            slow_for_s = (took_s / SLOW_S) ** 3  # `is_slow` explains the cube
            self._slow_until = max(self._slow_until, monotonic() + slow_for_s)
        return results

    async def look[T](self, function: Callable[[Any], T]) -> T:
        """Call `function` with the application's state machine while no entry is applied. Return
        its result.

        An `InThread` always runs in a thread. An ordinary function is expected to be as fast as the commands, so it does
        only while `is_slow`, or if it finds the gate taken, because the loop must not block.
        """
        needs_thread = isinstance(function, InThread) or self.is_slow
        if needs_thread or not self._gate.acquire(blocking=False):
            return await self._look_in_thread(function)
        try:
            return function(self.inner)
        finally:
            self._gate.release()

    async def _look_in_thread[T](self, function: Callable[[Any], T]) -> T:
        def locked() -> T:
            with self._gate:
                return function(self.inner)

        await self._threaded_read.acquire()
        work = asyncio.ensure_future(in_thread(locked))
        work.add_done_callback(self._end_threaded_read)
        return await asyncio.shield(work)  # the thread goes on if the caller is cancelled

    def _end_threaded_read(self, work: asyncio.Future[Any]) -> None:
        self._threaded_read.release()
        if not work.cancelled():
            work.exception()  # retrieve it, or asyncio would log it if the caller is gone

    def _raise_if_on_loop(self) -> None:
        """Keep a step that may take long off the event loop, if the state machine may be used in threads.

        Raises:
            NeedsThread: The caller is on the event loop. The engine catches this, and repeats its call
                of `apply` or `snapshot` in a thread.
        """
        if get_ident() == self._loop_thread_id and self._may_use_threads:
            raise NeedsThread

    def _apply_key_write(self, entry: Entry) -> object:
        """Apply a write of raftctl's keys. The keys must be stored before the application records the
        entry as applied.
        """
        result = self.keys.apply_entry(entry)
        self._save_keys()
        return result

    def _save_keys(self) -> None:
        """Write raftctl's keys to their file, if the application stores its own state.

        Such an application does not replay the log after a restart, so the keys would be lost.
        """
        # A state machine without its own storage reports `BEFORE_LOG`, however many entries it has applied.
        stores_own_state = isinstance(self.inner, DurableStateMachine) or self.inner.applied() != BEFORE_LOG
        if stores_own_state:
            with disk_errors("saving the keys of raftctl", self._keys_file):
                Files().replace(self._keys_file, self.keys.to_bytes())

    def _mark_digest(self, log_id: LogId) -> None:
        try:
            self.keys.mark_digest(log_id)
        except SnapshotDeferred:  # a request for this digest will be told that there is no digest
            return
        except Fatal:
            raise
        except Exception as error:  # the state is unchanged, so a failed digest is no reason to stop
            self.keys.known_damage.record_error(error)
            logger.exception("the state machine failed to take the snapshot for the digest at %s", log_id)

    def _take_content(self, parts: dict[str, str]) -> tuple[LogId, Iterator[bytes]]:
        """Return the last applied entry and the application's state, of which `keys` computes a digest."""
        with self._gate:
            return self.inner_applied, _bytes_to_compare(self.inner, parts)

    def snapshot(self) -> Iterator[bytes]:
        self._raise_if_on_loop()
        # Any exception other than an `OSError` only postpones the snapshot.
        with self._gate, no_space_errors(OSError, may_pass=self._retries_changes):
            chunks = self.inner.snapshot()
        if not self.keys.key_count:
            return chunks
        return prefixed(OPERATOR_KEYS_PREFIX + b"".join(self.keys.snapshot()), chunks)

    def restore(self, chunks: Iterable[bytes], last_log_id: LogId) -> None:
        rest = iter(chunks)
        first = next(rest, None)
        if first is not None and first.startswith(OPERATOR_KEYS_PREFIX):
            keys_chunk = first[len(OPERATOR_KEYS_PREFIX) :]
            self.keys.restore(iter([keys_chunk]), last_log_id)
            first = next(rest, None)  # the application's first chunk
        else:
            self.keys.forget(last_log_id)
        self._save_keys()
        with self._gate, no_space_errors(may_pass=self._waits_for_space):  # the next start restores it again
            self.inner.restore(prefixed(first, rest), last_log_id)
            self.keys.known_damage.clear()
            self.inner_applied = last_log_id
        if self._results is not None:
            self._results.skip(last_log_id)


class DurableServiceMachine(ServiceMachine, DurableStateMachine):
    """A `ServiceMachine` for an application that supports checkpoint snapshots. raftctl's keys are
    saved with each change.
    """

    def make_durable(self) -> int:
        assert isinstance(self.inner, DurableStateMachine)
        with no_space_errors(OSError, may_pass=self._retries_changes):
            return self.inner.make_durable()


def _is_from_raftctl(blank: Entry) -> bool:
    """Return whether a blank entry is a write of raftctl's keys, or a request for a digest."""
    return is_operator_entry(blank) or blank.data == MARK_DATA


def _bytes_to_compare(machine: StateMachine, parts: dict[str, str]) -> Iterator[bytes]:
    """Return the bytes that the nodes compare. A supplied digest leaves out the sessions of
    `ExactlyOnce`, because equal results may have different encodings.
    """
    if isinstance(machine, ServedMachine):
        return machine.raft_content(parts)
    without_sessions = machine.inner if isinstance(machine, ExactlyOnce) else machine
    if isinstance(without_sessions, SuppliesDigest):
        return iter([without_sessions.digest()])
    return machine.snapshot()


def is_object(source: MachineSource) -> bool:
    """Return whether `source` is a state machine, as opposed to a class or function that creates one."""
    return not isinstance(source, type) and hasattr(source, "apply")


class MachineMaker:
    """Creates a state machine for each engine of a node. If the application passed an object, that
    object is emptied and reused.
    """

    def __init__(
        self, source: MachineSource, directory: Path, results: LocalResults | None = None, *, waits_for_space: bool = False
    ) -> None:
        """Remember how to create the state machine.

        Args:
            results: Receives the result of each entry. None if no engine will use the state
                machine.
            directory: Passed to a class or function that takes an argument. A wipe removes this
                directory with its contents.
            waits_for_space: See `ServiceMachine`.
        """
        self._source: Any = source
        self._directory = directory
        self._waits_for_space = waits_for_space
        self._results = results
        self._was_given_instance = is_object(source)
        self._kept: StateMachine | None = cast("StateMachine", source) if self._was_given_instance else None
        """The object that all engines share because the application holds it: its own object, or a `ServedMachine`."""
        self._empty_snapshot: list[bytes] | None = None
        """A snapshot of that object from before its first engine, or None if none could be taken."""
        self._previous_wrapper: ServiceMachine | None = None
        """The wrapper that was made for the previous engine, or None before the first engine."""

    def make(self) -> ServiceMachine:
        """Return the state machine for an engine that will start.

        Raises:
            ConfigError: The object still has the state of the previous engine and cannot be
                emptied.
        """
        with no_space_errors(may_pass=self._waits_for_space):
            self._previous_wrapper = self._wrapped(self._next_machine())
        return self._previous_wrapper

    def _next_machine(self) -> StateMachine:
        """Return the application's state machine for the next engine, which is a new one unless one is kept."""
        if self._kept is None:
            created: StateMachine = self._source(*self._prepare_arguments())
            if not isinstance(created, ServedMachine):
                return created
            self._kept = created
        self._prepare_kept(self._kept)
        return self._kept

    def _prepare_arguments(self) -> tuple[Path, ...]:
        """Return the arguments for the class or function. If it takes a directory, create that directory."""
        try:
            parameters = inspect.signature(self._source, annotation_format=Format.FORWARDREF).parameters.values()
        except ValueError:  # a class of an extension module has no signature
            return ()
        if not any(_is_required_positional(parameter) for parameter in parameters):
            return ()
        self._directory.mkdir(mode=0o700, exist_ok=True)
        return (self._directory,)

    def _prepare_kept(self, inner: StateMachine) -> None:
        """Make sure that the kept object holds no entries that the new engine will apply again."""
        stores_own_state = inner.applied() != BEFORE_LOG
        if stores_own_state:  # the engine continues after the entry that the object reports
            return
        if self._previous_wrapper is None:  # this is the first engine, so the object is still empty
            self._empty_snapshot = _snapshot_or_none(inner)
            return
        has_applied_entries = self._previous_wrapper.keys.last_applied != BEFORE_LOG
        if has_applied_entries or isinstance(inner, ServedMachine):
            self._restore_empty_state(inner)

    def _restore_empty_state(self, inner: StateMachine) -> None:
        """Restore the state that the object had before its first engine.

        Raises:
            ConfigError: No snapshot of that state could be taken.
        """
        if self._empty_snapshot is None:
            raise ConfigError(
                "the engine cannot start again with the same state machine object, whose snapshot() failed when it was empty; "
                "pass a class or function to open_raft instead of an object"
            )
        inner.restore(iter(self._empty_snapshot), BEFORE_LOG)

    def _wrapped(self, inner: StateMachine) -> ServiceMachine:
        self._directory.mkdir(mode=0o700, exist_ok=True)
        keys_file = self._directory / KEYS_FILE
        wrapper = DurableServiceMachine if isinstance(inner, DurableStateMachine) else ServiceMachine
        if self._results is None:  # no engine will use it, so there is no event loop to protect
            return wrapper(inner, keys_file)
        has_own_loop = not self._was_given_instance  # an object runs on the application's event loop
        may_use_threads = has_own_loop or getattr(inner, "snapshot_in_thread", False)
        return wrapper(
            inner,
            keys_file,
            self._results,
            has_own_loop=has_own_loop,
            may_use_threads=may_use_threads,
            waits_for_space=self._waits_for_space,
        )


def _is_required_positional(parameter: inspect.Parameter) -> bool:
    is_positional = parameter.kind in (parameter.POSITIONAL_ONLY, parameter.POSITIONAL_OR_KEYWORD)
    return is_positional and parameter.default is parameter.empty


def _snapshot_or_none(machine: StateMachine) -> list[bytes] | None:
    """Return the chunks of a snapshot, or None if taking it fails."""
    try:
        return list(machine.snapshot())
    except Exception:  # noqa: BLE001 (only needed if the engine starts again, and then it is reported)
        return None


class ServedMachine:
    """The base class of a state machine that makes its own writes and answers other processes
    (`recipes.Replicated`).

    This is a kind of application, whereas `ServiceMachine` is the wrapper around every application.

    These hooks are called only on subclasses, so any other state machine may use the same names for
    its own purposes. The prefixes `raft_` and `_raft_` keep a hook apart from the names that an
    application gives to its commands. The underscore does not mean private: other modules call both kinds.
    Both prefixes exist only because a hook must not be renamed once it is released.
    """

    @abstractmethod
    def opened(self, client: Any) -> None:
        """Take the handle of the engine that runs this state machine."""

    @abstractmethod
    async def announce(self, raft: Any) -> None:
        """Write this node's versions and program to the log. This runs on the engine's loop after
        each start.
        """

    @abstractmethod
    def raft_prepare(self) -> None:
        """Check the state before the first entry.

        Raises:
            TypeError: The state cannot be replicated.
        """

    @abstractmethod
    def raft_content(self, parts: dict[str, str] | None = None) -> Iterator[bytes]:
        """Return the bytes that the digest covers. Another thread reads the iterator while entries are applied.

        Reading the iterator also fills `parts` with the digest of each attribute.
        """

    @abstractmethod
    def raft_program(self) -> str:
        """Return a fingerprint of the class. Digests are comparable only between nodes with the
        same fingerprint.
        """

    @abstractmethod
    def _raft_version(self) -> str:
        """Return `raft_program` together with a fingerprint of the class's source."""

    @abstractmethod
    def _raft_why_log_is_safer(self) -> str:
        """Return why the snapshot just taken may lack effects that a replay would restore, or an empty string."""

    @abstractmethod
    def _raft_set_aside(self, members: Collection[int]) -> SetAside | None:
        """Return the attributes whose changes are discarded at present, or None. Any thread may call this."""

    @abstractmethod
    def _raft_needs(self, members: Collection[int]) -> Needs:
        """Return what this member tells a node that starts with another version. Call this while no entry is applied."""

    @abstractmethod
    async def _raft_check_removal(self, raft: Any) -> None:
        """Stop the engine and raise `ConfigError` if this version of the class cannot run beside the other members."""

    @abstractmethod
    def raft_is_upgrading(self) -> bool:
        """Return whether the next entries may convert the whole state, which takes long."""

    @abstractmethod
    def raft_application(self, raft: Any) -> Application:
        """Return the object that carries out the calls of other processes through the handle `raft`."""

    @abstractmethod
    def _raft_forwarded(self, data: bytes) -> bytes:
        """Return the data to write for a write that another node has forwarded."""

    @abstractmethod
    def raft_query(self, data: bytes, members: Collection[int] = ()) -> Reply:
        """Run an encoded query, inside `raft.read`.

        Raises:
            Rejected: The query is not valid.
        """
