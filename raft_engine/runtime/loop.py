"""The event loop of one engine: passes events to the core in batches, and its commands to the
dispatcher.

Events are collected in a list. One pass over the list (`_run_pass`) reads the clock once and creates
no task or future. Writes that arrive between two passes become one event, and so do reads. Events
caused by the commands of a pass are handled in the same pass. One example is the report that entries
were applied, if the state machine has applied them on the event loop.

A pass starts in one of two ways:

- New input queues a pass, unless one is pending already (`_is_pass_pending`).
- Code that never runs inside a pass, such as a callback of the event loop, may make a pass at once.
  `_post_from_loop` and `write_from_loop` do so only if no pass is pending. `_tick` and `set_damage`
  always do so, because they must not wait.

A queued pass lets the input of several callers gather into a batch. A *single caller*, which waits for each
answer before it sends more, gains nothing from that. So its passes are made at once, which saves turns of the event loop.

An error in the core, the state machine or the disk ends the engine permanently: all waiting callers
get an answer, and nothing is acknowledged afterwards.
Source: openraft `core/raft_core.rs`; etcd `node.go`.
"""

from __future__ import annotations

import contextlib
import logging
from collections.abc import Callable
from typing import Protocol

import msgspec

from raft_engine.config import Config
from raft_engine.core.commands import Command
from raft_engine.core.engine import Engine
from raft_engine.core.events import (
    ClientWrite,
    ClientWritesRequested,
    DamageChanged,
    DiskWaited,
    Event,
    LogIoFlushed,
    MessageReceived,
    PeerConnected,
    PeerLost,
    PeerReplaced,
    PeerRolledBack,
    ReadsRequested,
    ShutdownRequested,
    Ticked,
    WriteRequested,
)
from raft_engine.core.stalling import ran_ms
from raft_engine.errors import Fatal
from raft_engine.kv.disk.disk_store import DiskStore
from raft_engine.runtime.apply_worker import ApplyWorker
from raft_engine.runtime.batching import Batching
from raft_engine.runtime.busy_polling import BusyPolling
from raft_engine.runtime.cross_thread import Home
from raft_engine.runtime.demand_meter import DemandMeter
from raft_engine.runtime.dispatcher import Dispatcher
from raft_engine.runtime.entry_cache import EntryCache
from raft_engine.runtime.fatal_error import as_fatal, failure_alarm, needs_traceback
from raft_engine.runtime.io_threads import IoThreads
from raft_engine.runtime.leader_link import LeaderLink
from raft_engine.runtime.log_worker import LogWorker
from raft_engine.runtime.metrics_watch import MetricsWatch
from raft_engine.runtime.ticker import Ticker, now_ms
from raft_engine.runtime.tickets import NO_TICKET, Done, Tickets, WriteDone
from raft_engine.runtime.waiting_writes import WaitingWrites
from raft_engine.storage.disk_calls import calls_in
from raft_engine.storage.interface import LogStorage, SnapshotStorage, StateMachine, WorksBeside
from raft_engine.storage.recovery_hints import name_node
from raft_engine.storage.snapshot_files import SnapshotFiles
from raft_engine.transport.interface import Transport
from raft_engine.types.counters import Counters
from raft_engine.types.damage import Damage
from raft_engine.types.hints import Hint, run
from raft_engine.types.ids import Incarnation, IoId, Millis, NodeId, PeerId, Term, Ticket
from raft_engine.types.log_id import LogId
from raft_engine.types.membership import StoredMembership
from raft_engine.types.messages import Message
from raft_engine.types.metrics import Alarm, Outline, RaftMetrics, ServerState
from raft_engine.types.outcomes import Expectation, Refusal, RefusalCode

logger = logging.getLogger(__name__)

ROUNDS_PER_PASS = 4
"""The number of rounds in which a pass handles events caused by its own commands. The limit gives
sockets their turn."""


class EngineLike(Protocol):
    """The interface of `core.engine.Engine` that the loop uses."""

    def start(self, now: Millis) -> list[Command]: ...

    def handle(self, event: Event, now: Millis) -> list[Command]: ...

    def metrics(self, now: Millis) -> RaftMetrics: ...

    def outline(self) -> Outline: ...

    @property
    def is_leader(self) -> bool: ...

    @property
    def term(self) -> Term: ...

    @property
    def leader_id(self) -> NodeId | None: ...

    @property
    def unapplied_bytes(self) -> int: ...


class EngineLoop:
    """A running engine with its workers. It also receives the reports of the transport
    (`TransportEvents`).
    """

    def __init__(
        self,
        engine: EngineLike,
        *,
        config: Config,
        log: LogStorage,
        snapshots: SnapshotStorage,
        state_machine: StateMachine,
        transport: Transport,
        last_index: int,
        applied: LogId,
        membership: StoredMembership,
        ended: Callable[[], None],
    ) -> None:
        self._engine = engine
        self._core = engine if isinstance(engine, Engine) else None
        """The same engine, or None if a test has replaced it with another class. Compiled code
        calls a known class directly.
        """
        self.config = config
        self.home = Home()
        self._loop = self.home.loop
        self._on_end = ended
        self.leader_link = LeaderLink()

        # The waiting input, and when a pass takes it.
        self._events: list[Event] = []
        self._reads: dict[tuple[bool, Millis], list[Ticket]] = {}
        """The waiting reads, by their parameters (lease, wait)."""
        self._writes = WaitingWrites(
            Batching(config.api_batch_linger_ms / 1000, config.max_append_entries, self._queue_pass)
        )
        self._busy_polling = BusyPolling(config.busy_poll_us, self._loop.call_soon, has_work=lambda: self._is_pass_pending)
        self._is_pass_pending = True
        """Whether a pass will pick up new input, so that the input need not queue one.

        That pass is queued, running, or about to be made. The flag is true at first, because `start` queues
        the first pass. At its end, each pass clears the flag, unless it queues another pass.
        """
        self._receives_from_loop = bool(getattr(transport, "delivers_from_loop", False))
        """Whether the transport delivers messages only from callbacks of the event loop. Another
        transport may deliver a message from within a call of this engine.
        """
        self._must_announce_commit = False
        self._last_batch_was_single = False
        """Whether the last batch had only one write, which suggests a single caller."""

        # The condition of the engine, its callers and its load.
        self._final_metrics: RaftMetrics | None = None
        """The metrics at the end of the engine, or None while it runs."""
        self.is_over = False
        """Every caller was answered, and no request is accepted any more."""
        self._ticker: Ticker | None = None
        self.fatal: Fatal | None = None
        self.damage: Damage | None = None
        self.tickets = Tickets()
        self.counters = Counters()
        self._demand = DemandMeter(self.counters, config.tick_interval_ms)

        # The workers and stores that carry out the commands.
        self._threads = IoThreads(self.fail)
        self._log_worker = LogWorker(log, self._flushed_in_thread, self._failed_in_thread)
        self.counters.log_syncs = self._log_worker.syncs
        cache = EntryCache(last_index)
        self.apply_worker = ApplyWorker(
            state_machine=state_machine,
            snapshots=snapshots,
            log=log,
            cache=cache,
            threads=self._threads,
            post=self.post,
            applied=applied,
            membership=membership,
            counters=self.counters,
        )
        self._directory = snapshots.directory.parent if isinstance(snapshots, SnapshotFiles) else None
        self._is_stalled = False
        self._stores = (log, snapshots, state_machine)
        self._state_machine = state_machine
        self._dispatcher = Dispatcher(
            config=config,
            log=log,
            snapshots=snapshots,
            transport=transport,
            tickets=self.tickets,
            cache=cache,
            log_worker=self._log_worker,
            apply_worker=self.apply_worker,
            threads=self._threads,
            post=self.post,
            counters=self.counters,
        )
        self.watch = MetricsWatch(self._metrics, self.home)

    def start(self) -> None:
        """Start the engine."""
        for store in self._stores:
            if isinstance(store, WorksBeside):  # it has threads of its own, which may fail at any time
                on_failure = self._machine_failed_in_thread if store is self._state_machine else self._failed_in_thread
                store.watch_failure(on_failure)
        try:
            self._dispatcher.dispatch(self._engine.start(now_ms()))
            self._dispatcher.flush()
        except Exception as error:  # noqa: BLE001 (reported as the engine's end)
            self.fail(error)
            return
        self._ticker = Ticker(self.config.tick_interval_ms, lambda: self._engine.is_leader, self._tick)
        self._loop.call_soon(self._run_pass)

    def record_with(self, record: Callable[[str, dict[str, object]], None]) -> None:
        """Pass elections and changes of members to `record`, which must not block."""
        self._dispatcher.record = record

    def set_damage(self, damage: Damage | None) -> None:
        """Tell the core what is wrong with the state machine. The call takes effect at once, so do
        not make it within a pass.
        """
        if damage != self.damage:
            self.damage = damage
            self._events.append(DamageChanged(damage))
            self._run_pass()

    # -- input -------------------------------------------------------------------------------------

    def post(self, event: Event) -> None:
        self._events.append(event)
        if not self._is_pass_pending:
            self._is_pass_pending = True
            self._loop.call_soon(self._run_pass)

    def _post_from_loop(self, event: Event) -> None:
        """Like `post`, for a callback of the event loop. With a single caller, no other event would
        share the pass. So the pass runs at once, which saves a turn of the loop.
        """
        if self._is_pass_pending:
            self.post(event)
            return
        has_several_callers = len(self.tickets) > 1
        if has_several_callers:
            self.post(event)
            return
        self._events.append(event)
        self._is_pass_pending = True
        self._run_pass()

    def write(self, data: bytes, done: WriteDone) -> Ticket:
        """Queue `data` for appending. `done` is called once, after this returns. The caller has
        checked that `data` is bytes.
        """
        waiting = self._writes
        config = self.config
        size_with_write = waiting.size_bytes + len(data)
        # A write that exceeds the limit on its own is accepted if no other write is waiting.
        has_room = size_with_write <= config.max_uncommitted_bytes or not waiting.writes
        ticket = self.tickets.open_write(done, config.api_channel_size) if has_room else NO_TICKET
        if ticket == NO_TICKET:
            self._loop.call_soon(done, self._overloaded(refused_bytes=len(data)))
            return NO_TICKET
        waiting.size_bytes = size_with_write
        waiting.writes.append(ClientWrite(ticket, data))
        if not self._is_pass_pending:
            self._is_pass_pending = True
            self._loop.call_soon(self._run_pass)
        return ticket

    def write_from_loop(self, data: bytes, done: WriteDone) -> Ticket | None:
        """Like `write`, for a callback of the event loop, but `done` may be called before this
        method returns. Return None, and do nothing, if the engine has ended or the state machine is
        damaged.

        The write of a single caller has nothing to wait for, so it is appended at once.
        """
        if self.is_over or self.damage is not None:
            return None
        if self._is_pass_pending:
            return self.write(data, done)
        has_other_callers = len(self.tickets) > 0  # this write has no ticket yet
        is_single_caller = self._last_batch_was_single and not has_other_callers
        if not is_single_caller:
            return self.write(data, done)
        self._is_pass_pending = True  # the pass is made below, so `write` queues none
        ticket = self.write(data, done)
        self._run_pass()
        return ticket

    def read(self, lease: bool, wait_ms: Millis, done: Done) -> Ticket:
        """Queue a read, together with all other reads that have the same parameters. `done` is
        called once, after this method returns.
        """
        ticket = self.tickets.open(done, self.config.api_channel_size)
        if ticket == NO_TICKET:
            self._loop.call_soon(done, self._overloaded())
            return NO_TICKET
        self._reads.setdefault((lease, wait_ms), []).append(ticket)
        if not self._is_pass_pending:
            self._is_pass_pending = True
            self._loop.call_soon(self._run_pass)
        return ticket

    def write_on_conditions(self, data: bytes | None, expect: Expectation, committed: Done, done: WriteDone) -> None:
        """Append `data` after the writes that were submitted earlier, if the state matches
        `expect`. If `data` is None, append a blank entry.

        Both callbacks are called once, after this returns: `committed` with a `CommitOutcome` or a
        `Refusal`.
        """
        if self._is_full():
            self._loop.call_soon(committed, self._overloaded())
            self._loop.call_soon(done, self._overloaded())
            return
        # A pass handles events before waiting writes, so the earlier writes become events to stay ahead of this one.
        for batch in self._batches(self._writes.take_all()):
            self.counters.write_batches += 1
            self.counters.writes += len(batch.writes)
            self.post(batch)
        self.counters.write_batches += 1
        self.counters.writes += 1
        commit_ticket = self.tickets.open(committed)
        write_ticket = self.tickets.open_write(done)
        self.post(WriteRequested(write_ticket, data, expect, commit_ticket))

    def mark(self, marker: bytes, done: WriteDone) -> Ticket:
        """Append a blank entry, which is one without a command, and store `marker` in it as a label.
        `done` is called once, and never before this returns.
        """
        if self._is_full():
            self._loop.call_soon(done, self._overloaded())
            return NO_TICKET
        ticket = self.tickets.open_write(done)
        self.post(WriteRequested(ticket, None, marker=marker))
        return ticket

    def announce_commit(self) -> None:
        """Tell the followers the commit index at the end of this pass, or in a pass of its own."""
        self._must_announce_commit = True
        self._queue_pass()

    def withdraw(self, ticket: Ticket) -> bool:
        """Drop a ticket whose wait is over. Return whether the ticket belongs to a write that was
        not appended. Such a write will never be appended.
        """
        self.tickets.drop(ticket)
        return self._writes.withdraw(ticket)

    def _batches(self, writes: list[ClientWrite]) -> list[ClientWritesRequested]:
        batch_max = self.config.max_append_entries
        if 0 < len(writes) <= batch_max:
            return [ClientWritesRequested(writes)]
        return [ClientWritesRequested(writes[start : start + batch_max]) for start in range(0, len(writes), batch_max)]

    def _queue_pass(self) -> None:
        if not self._is_pass_pending and not self.is_over:
            self._is_pass_pending = True
            self._loop.call_soon(self._run_pass)

    def request(self, event: Callable[[Ticket], Event], done: Done) -> Ticket:
        """Handle a request with its own ticket. `done` is called once, after this returns."""
        if self._is_full():
            self._loop.call_soon(done, self._overloaded())
            return NO_TICKET
        ticket = self.tickets.open(done)
        self.post(event(ticket))
        return ticket

    def message_received(self, sender: PeerId, message: Message) -> None:
        if self._receives_from_loop:
            self._post_from_loop(MessageReceived(sender, message))
        else:
            self.post(MessageReceived(sender, message))

    def peer_connected(self, peer: PeerId) -> None:
        self.leader_link.connected(peer)
        self.post(PeerConnected(peer))

    def peer_lost(self, peer: PeerId, reason: str) -> None:
        self.leader_link.lost(peer, reason, self._engine.term, self._engine.leader_id, now_ms())
        self.post(PeerLost(peer, reason))

    def peer_replaced(self, peer: PeerId, seen: Incarnation) -> None:
        self.post(PeerReplaced(peer, seen))

    def peer_rolled_back(self, peer: PeerId, why: str) -> None:
        self.post(PeerRolledBack(peer, why))

    def _flushed(self, io_id: IoId) -> None:
        """Report a finished sync to the core, and to the meter that notices when clients wait for the disk."""
        self._demand.synced_batches = self.counters.append_batches
        self._post_from_loop(LogIoFlushed(io_id))

    def _tick(self) -> None:
        """Handle the tick at once: after other pending work on a busy loop, a heartbeat would be
        late.
        """
        now = now_ms()
        self._demand.tick(now)
        self._watch_disk(now)
        self._events.append(Ticked())
        self._run_pass()

    def _watch_disk(self, now: Millis) -> None:
        """Tell the core how long each disk call in progress has hung.

        From such waits, the core decides whether this node is stalled. Its latest verdict is passed to the store.
        """
        if self._directory is None or self._core is None:
            return
        for call in calls_in(self._directory):
            since_last_tick_ms = ran_ms(self._core.state, now)
            total_wait_ms = call.waited_ms(since_last_tick_ms)  # adds this time to the wait of the call
            waited_for = str(call.path or "its log output")  # a call without a path writes the process's log output
            self._events.append(DiskWaited(waited_for, total_wait_ms))
        self._tell_store_about_stall(is_stalled=bool(self._core.state.stall))

    def _tell_store_about_stall(self, *, is_stalled: bool) -> None:
        """Tell a key-value store on disk that the node is stalled, or that its stall has just ended."""
        was_stalled = self._is_stalled
        self._is_stalled = is_stalled
        if (was_stalled or is_stalled) and isinstance(self._state_machine, DiskStore):
            self._state_machine.set_stalled(is_stalled)

    def _is_full(self) -> bool:
        return len(self.tickets) >= self.config.api_channel_size

    def _overloaded(self, refused_bytes: int = 0) -> Refusal:
        size_bytes = self._writes.size_bytes + refused_bytes
        waiting = (
            f"{len(self.tickets)} requests are waiting (api_channel_size {self.config.api_channel_size}), "
            f"{size_bytes} bytes of writes not yet appended (max_uncommitted_bytes {self.config.max_uncommitted_bytes})"
        )
        return Refusal(RefusalCode.OVERLOADED, f"{waiting}; nothing was accepted", hint="try again later")

    # -- processing events -------------------------------------------------------------------------

    def _run_pass(self) -> None:
        """Make one pass: handle the waiting events, and start the commands that they cause."""
        if self.is_over:
            return
        now = now_ms()
        try:
            rounds = 0
            has_more_input = True
            while has_more_input and rounds < ROUNDS_PER_PASS:
                now = self._run_round(now)
                has_more_input = self._has_ready_input()
                rounds += 1
            if self._must_announce_commit:
                self._must_announce_commit = False
                self._dispatcher.announce_commit()
            self._dispatcher.flush()
        except Exception as error:  # noqa: BLE001 (reported as the engine's end)
            self.fail(error)
            return
        # Input is left if the rounds ran out, or if `flush` failed to send a message and so added events.
        needs_another_pass = has_more_input or bool(self._events)
        self._is_pass_pending = needs_another_pass
        if needs_another_pass:
            self._loop.call_soon(self._run_pass)
        self._busy_polling.step(now, self.counters.appended_entries, self.tickets.open_writes)
        if self.watch.watchers:
            self.watch.poll(now)

    def _handle(self, event: Event, now: Millis) -> list[Command]:
        return self._engine.handle(event, now) if self._core is None else self._core.handle(event, now)

    def accepted_bytes(self) -> int:
        """Return the running size of the log, which no purge reduces, plus that of the writes that wait for the log."""
        return self._writes.size_bytes + (0 if self._core is None else self._core.state.log.sizes.total)

    def logged_bytes_at(self, index: int) -> int:
        """Return the running size of the log at an entry, to within about 1 MiB."""
        return 0 if self._core is None else self._core.state.log.sizes.total_at(index)

    def _unapplied_bytes(self) -> int:
        return self._engine.unapplied_bytes if self._core is None else self._core.unapplied_bytes

    def _has_ready_input(self) -> bool:
        return bool(self._events or self._reads or (self._writes.writes and self._may_take_writes()))

    def _may_take_writes(self) -> bool:
        """Return False while a batch is still gathering, or too many appended bytes are not yet applied."""
        return self._writes.may_be_taken(self._unapplied_bytes(), self.tickets.open_writes)

    def _run_round(self, now: Millis) -> Millis:
        """Make one round: pass the waiting events to the engine, then the reads, then the writes.

        Returns:
            The time for the rest of the pass. It is `now`, unless a lease read has read the clock again.
        """
        events = self._events
        self._events = []
        for event in events:
            self._dispatcher.before_event(event)
            commands = self._handle(event, now)
            if commands:
                self._dispatcher.dispatch(commands)
        if self._reads:
            reads = self._reads
            self._reads = {}
            self._demand.reads += 1
            for (lease, wait_ms), tickets in reads.items():
                if lease:
                    # The process may have been suspended since the pass began, so a lease is
                    # checked against the current time.
                    now = now_ms()
                self._dispatcher.dispatch(self._handle(ReadsRequested(tickets, lease, wait_ms), now))
        if not self._writes.writes or not self._may_take_writes():
            return now
        for requested in self._batches(self._writes.take(self._unapplied_bytes())):
            self.counters.write_batches += 1
            self.counters.writes += len(requested.writes)
            self._last_batch_was_single = len(requested.writes) == 1
            self._dispatcher.dispatch(self._handle(requested, now))
        return now

    # -- the end of the engine ---------------------------------------------------------------------

    def stop(self, reason: str) -> None:
        """End the engine on request, and answer every waiting caller."""
        if self.is_over:
            return
        try:
            self._dispatcher.dispatch(self._handle(ShutdownRequested(reason), now_ms()))
            # Announce the commit index now. Once this node is gone, the others may have no quorum,
            # and could then not learn it.
            self._dispatcher.announce_commit()
            self._dispatcher.flush()
        except Exception as error:  # noqa: BLE001 (reported as the engine's end)
            self.fail(error)
            return
        self._end(reason)

    def fail(self, error: BaseException) -> None:
        """End the engine because of `error`."""
        if self.is_over:
            return
        name_node(error, self.watch.latest.me.node_id)
        self.fatal = as_fatal(error)
        logger.critical("the engine stops: %s", self.fatal, exc_info=error if needs_traceback(error) else None)
        self._end(str(self.fatal))

    def close(self) -> None:
        """Wait until the threads have ended. Blocks."""
        self._log_worker.stop()
        self._threads.stop()
        self._dispatcher.transfers.close()

    def _end(self, reason: str) -> None:
        self._final_metrics = self._collect_final_metrics()
        self.is_over = True
        self._threads.abandon()
        self.apply_worker.abandon()
        if self._ticker is not None:
            self._ticker.stop()
        self._busy_polling.stop()
        not_taken = Refusal(RefusalCode.SHUTTING_DOWN, f"{reason}; the write was not accepted")
        for write in self._writes.take_all():
            self.tickets.answer(write.ticket, not_taken)
        self.tickets.answer_all(reason)
        self._events.clear()
        self._reads.clear()
        self.watch.current()  # publishes the final metrics, and wakes the watchers
        self._on_end()

    # -- metrics -----------------------------------------------------------------------------------

    @property
    def term_and_leader(self) -> tuple[Term, NodeId | None]:
        final_metrics = self._final_metrics
        if final_metrics is None:
            return self._engine.term, self._engine.leader_id
        return final_metrics.term, final_metrics.leader

    def outline(self) -> Outline | RaftMetrics:
        """Return the few metrics that writes and reads need. In another thread, or after the end, return all metrics."""
        if self._final_metrics is not None or self.home.is_elsewhere:
            return self.watch.current()
        return self._engine.outline()

    def _metrics(self) -> RaftMetrics:
        """Return the core's metrics, with the apply worker's alarms and its progress in restoring a snapshot."""
        if self._final_metrics is not None:
            return self._final_metrics
        metrics = self._engine.metrics(now_ms())
        failure = self.apply_worker.snapshot_failure
        if failure and self.damage is None:
            hint = Hint(
                "the log is kept and grows", run("correct the state machine or its state, then", "raftctl trigger snapshot")
            )
            alarm = Alarm("snapshot_failed", failure, hint)
            metrics = msgspec.structs.replace(metrics, alarms=(*metrics.alarms, alarm))
        if point_alarms := self.apply_worker.points.alarms(metrics.applied):
            metrics = msgspec.structs.replace(metrics, alarms=(*metrics.alarms, *point_alarms))
        restoring = self.apply_worker.restoring
        return metrics if restoring is None else msgspec.structs.replace(metrics, restoring=restoring)

    def _collect_final_metrics(self) -> RaftMetrics:
        try:
            metrics = self._engine.metrics(now_ms())
        except Exception:
            logger.exception("the engine's metrics could not be collected as it stopped, so its status shows earlier values")
            metrics = self.watch.latest
        alarms = metrics.alarms
        fatal: str | None = None
        if self.fatal is not None:
            alarms = (*alarms, failure_alarm(self.fatal))
            fatal = str(self.fatal)
        return msgspec.structs.replace(
            metrics, state=ServerState.SHUTDOWN, leader=None, replication=None, alarms=alarms, fatal=fatal
        )

    # -- callbacks from the threads of the stores --------------------------------------------------

    def _flushed_in_thread(self, io_id: IoId) -> None:
        try:
            self._loop.call_soon_threadsafe(self._flushed, io_id)
        except RuntimeError:  # the event loop is closed: there is no receiver
            return

    def _machine_failed_in_thread(self, error: BaseException) -> None:
        with contextlib.suppress(RuntimeError):  # the event loop is closed
            self._loop.call_soon_threadsafe(self._halt_or_fail, error)

    def _halt_or_fail(self, error: BaseException) -> None:
        """Handle an error of the state machine. Halting only stops the applying of entries, whereas
        failing ends the engine.
        """
        if not self.apply_worker.halt(error):
            self.fail(error)

    def _failed_in_thread(self, error: BaseException) -> None:
        with contextlib.suppress(RuntimeError):  # the event loop is closed
            self._loop.call_soon_threadsafe(self.fail, error)
