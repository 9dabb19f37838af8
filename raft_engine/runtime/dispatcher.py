"""Passes each command of the core to the component that executes it.

A *notice* is an `AppendRequest` that only tells an idle target the commit index, and wants no answer.
It is held back until the next tick, because a later request usually makes it needless.

A *reader* is a target that has lately asked for a read index. Its clients may be waiting for a change, so it is told
of the first commit after each of its reads, and after each tick, at once.

Entries may be held back too, by the sender of a target that the quorum does not wait for (`replication_linger`).
To *release* them is to send them now.

Source: openraft `core/raft_core.rs` `run_command`; `core/commands.py` defines which commands may be
reordered.
"""

from __future__ import annotations

import logging
from collections.abc import Callable
from typing import Final, assert_never

from raft_engine.config import Config
from raft_engine.core.commands import (
    AppendEntries,
    Apply,
    BuildSnapshot,
    Command,
    InstallSnapshot,
    PurgeLog,
    ReplicateEntries,
    Report,
    ResetLog,
    Respond,
    RespondReads,
    RespondWrites,
    SaveHardState,
    SendMessage,
    SendSnapshotChunk,
    SetPeers,
    StoreSnapshotChunk,
    TruncateLog,
)
from raft_engine.core.events import (
    Event,
    LogIoFlushed,
    MessageReceived,
    PeerConnected,
    PeerLost,
    Ticked,
    TransferLeaderRequested,
)
from raft_engine.runtime.apply_worker import ApplyWorker
from raft_engine.runtime.entry_cache import EntryCache
from raft_engine.runtime.io_threads import IoThreads
from raft_engine.runtime.log_worker import LogCommand, LogWorker
from raft_engine.runtime.peer_sender import PeerSender
from raft_engine.runtime.replication_linger import LingeringSender
from raft_engine.runtime.request_sizing import RequestSizing
from raft_engine.runtime.snapshot_transfers import SnapshotTransfers
from raft_engine.runtime.ticker import now_ms
from raft_engine.runtime.tickets import Tickets
from raft_engine.storage.interface import LogStorage, SnapshotStorage
from raft_engine.transport.interface import Transport
from raft_engine.types.counters import Counters
from raft_engine.types.ids import LogIndex, Millis, PeerId
from raft_engine.types.messages import (
    AppendRequest,
    AppendResponse,
    Message,
    ReadIndexResponse,
    SnapshotChunkResponse,
    TransferRequest,
)

engine_log = logging.getLogger("raft_engine.engine")

READER_MS: Final = 2500.0
"""How long a target counts as a reader. While polls wait for changes on a node, it reads once a second."""

RareCommand = (
    Respond
    | BuildSnapshot
    | StoreSnapshotChunk
    | InstallSnapshot
    | SaveHardState
    | TruncateLog
    | PurgeLog
    | ResetLog
    | SendSnapshotChunk
    | SetPeers
    | Report
)
"""Commands that no ordinary write or read causes."""


class Dispatcher:
    """Passes commands to their workers. Used on the event loop."""

    def __init__(
        self,
        *,
        config: Config,
        log: LogStorage,
        snapshots: SnapshotStorage,
        transport: Transport,
        tickets: Tickets,
        cache: EntryCache,
        log_worker: LogWorker,
        apply_worker: ApplyWorker,
        threads: IoThreads,
        post: Callable[[Event], None],
        counters: Counters | None = None,
        clock: Callable[[], Millis] = now_ms,
    ) -> None:
        self.record: Callable[[str, dict[str, object]], None] | None = None
        """The function that records events for the history of the cluster."""
        self._clock = clock
        self._counters = counters or Counters()
        self._config = config
        self._log = log
        self._transport = transport
        self._tickets = tickets
        self._cache = cache
        self._log_worker = log_worker
        self._apply_worker = apply_worker
        self._threads = threads
        self._post = post
        self._senders: dict[PeerId, LingeringSender] = {}
        self._committed = LogIndex(0)
        """The end of the last `Apply`; the commit index is at least this."""
        self._term = 0
        """The term of the last saved vote. It keeps a sender from announcing a commit for an earlier leadership."""
        self._log_commands: list[LogCommand] = []
        """The commands that the next `flush` passes to the log worker."""
        self._notices: dict[PeerId, AppendRequest] = {}
        """The notice that is held back for each target."""
        self._readers: dict[PeerId, Millis] = {}
        """The time of each reader's last read."""
        self._eager: set[PeerId] = set()
        """The readers that are told of the next commit at once."""
        self._has_news_for_eager = False
        self.transfers = SnapshotTransfers(
            config=config,
            snapshots=snapshots,
            apply_worker=apply_worker,
            transport=transport,
            threads=threads,
            post=post,
            counters=self._counters,
            clock=clock,
        )

    def dispatch(self, commands: list[Command]) -> None:
        for command in commands:
            if type(command) is AppendEntries:
                self._cache.append(command.io_id, command.entries)
                self._log_commands.append(command)
                self._counters.append_batches += 1
                self._counters.appended_entries += len(command.entries)
            elif type(command) is ReplicateEntries:
                self._notices.pop(command.target, None)  # the entries include this information
                self._sender(command.target).replicate(command)
            elif type(command) is SendMessage:
                self._send(command.target, command.message)
            elif type(command) is Apply:
                self._committed = command.upto.index
                self._has_news_for_eager = bool(self._eager)
                self._apply_worker.put(command)
            elif type(command) is RespondWrites:
                self._tickets.answer_writes(command.writes)
            elif type(command) is RespondReads:
                self._tickets.answer_reads(command.tickets, command.outcome)
            else:
                self._dispatch_rare(command)

    def _dispatch_rare(self, command: RareCommand) -> None:
        match command:
            case Respond():
                self._tickets.answer(command.ticket, command.outcome)
            case BuildSnapshot() | StoreSnapshotChunk() | InstallSnapshot():
                self._apply_worker.put(command)
            case SaveHardState():
                self._term = command.hard_state.vote.term
                self._release_entries()
                self._log_commands.append(command)
            case TruncateLog():
                self._restart_senders()
                self._cache.truncate(command.after)
                self._log_commands.append(command)
            case PurgeLog():
                self._cache.purge(command.upto)
                self._apply_worker.points.purged = command.upto
                self._log_commands.append(command)
            case ResetLog():
                self._restart_senders()
                self._cache.reset(command.upto)
                self._log_commands.append(command)
            case SendSnapshotChunk():
                self.transfers.send(command)
            case SetPeers():
                self._release_entries()
                self._senders = {peer: sender for peer, sender in self._senders.items() if peer in command.peers}
                self.transfers.keep_only(command.peers)
                self._notices = {peer: notice for peer, notice in self._notices.items() if peer in command.peers}
                self._transport.set_peers(command.peers)
            case Report():
                self._take_report(command)
            case _:
                assert_never(command)

    def _take_report(self, report: Report) -> None:
        self._counters.reports[report.event] += 1
        _report(report)
        if report.facts is not None and self.record is not None:
            self.record(report.event, report.facts)

    def flush(self) -> None:
        """Start the dispatched work. The network comes first, so that messages travel while this
        node's disk writes.
        """
        if self._has_news_for_eager:
            self._has_news_for_eager = False
            for target in sorted(self._eager):
                self._announce_commit_to(target)
            self._eager.clear()
        self._transport.flush()
        if self._log_commands:
            commands = self._log_commands
            self._log_commands = []
            self._log_worker.put(commands)

    # -- handling events ---------------------------------------------------------------------------

    def before_event(self, event: Event) -> None:
        """Update cached entries and the limits of senders before the core handles `event`.

        A tick also sends the notices that were held back, and a transfer sends the entries that were.
        """
        if type(event) is MessageReceived:
            message = event.message
            if type(message) is AppendResponse and message.accepted and event.sender in self._senders:
                self._senders[event.sender].acknowledged(message.session, message.matching.index)
            elif type(message) is SnapshotChunkResponse:
                self.transfers.answered(event.sender, message)
        elif type(event) is LogIoFlushed:
            self._cache.flushed(event.io_id)
        elif type(event) is PeerLost:
            self.transfers.end_pause(event.peer)
            self._notices.pop(event.peer, None)
            if event.peer in self._senders:
                self._senders[event.peer].restart()
        elif type(event) is Ticked:
            self.send_notices()
            if self._readers:
                self._renew_readers()
            self.transfers.expire()
            self._apply_worker.report_reservation()
        elif type(event) is TransferLeaderRequested:
            self._release_entries()

    # -- sending -----------------------------------------------------------------------------------

    def _send(self, target: PeerId, message: Message) -> None:
        """Send a message, or hold it back if it is a notice."""
        if type(message) is AppendRequest:
            self._notices.pop(target, None)  # this request has a commit index that is at least as new
            if not message.wants_answer:
                self._notices[target] = message
                return
            if target in self._senders:
                self._senders[target].release()  # the target is woken anyway
        elif type(message) in (ReadIndexResponse, TransferRequest):
            # The target must apply the committed entries before it serves reads or takes over.
            self._announce_commit_to(target)
            if type(message) is ReadIndexResponse:
                self._readers[target] = self._clock()
                self._eager.add(target)
        elif type(message) is SnapshotChunkResponse:
            # Add the file format that this node accepts, and its reason if it has rejected the snapshot.
            message = self._apply_worker.points.complete(message)
        self._transport.send(target, message)
        self._counters.messages[type(message)] += 1

    def announce_commit(self) -> None:
        """Send every target the messages that were held back, so that the target can apply all
        committed entries now.
        """
        for target in {**self._senders, **self._notices}:
            self._announce_commit_to(target)

    def _announce_commit_to(self, target: PeerId) -> None:
        """Tell `target` the commit index, with the notice that was held back, or else with a new one from its sender."""
        if target in self._notices:
            self._send_notice(target)
        elif target in self._senders:
            self._senders[target].announce(self._committed, self._term)

    def _renew_readers(self) -> None:
        since = self._clock() - READER_MS
        self._readers = {target: read_at for target, read_at in self._readers.items() if read_at >= since}
        self._eager = set(self._readers)

    def _release_entries(self) -> None:
        """Send the entries that are held back for slower targets (`replication_linger`).

        Such entries normally leave with the next batch. After a new hard state, a change of the peers or
        a transfer, that batch may never come.
        """
        for sender in self._senders.values():
            sender.release()

    def _restart_senders(self) -> None:
        """Discard what the senders still have to send from an earlier leadership.

        They refer to entries by ranges of indexes, and other entries are about to take those indexes.
        """
        for sender in self._senders.values():
            sender.restart()

    def send_notices(self) -> None:
        """Send the notices that no later message has replaced. This method runs on every tick.

        Notices wait this long because, under load, the next entries report the commit index half a millisecond
        later anyway. A notice after each single write would cost all nodes together a twentieth of their CPU time.
        """
        for target in [*self._notices]:
            self._send_notice(target)

    def _send_notice(self, target: PeerId) -> None:
        notice = self._notices.pop(target, None)
        if notice is not None:
            self._transport.send(target, notice)
            self._counters.messages[AppendRequest] += 1

    def _sender(self, target: PeerId) -> LingeringSender:
        sender = self._senders.get(target)
        if sender is None:
            direct = PeerSender(
                target,
                sizing=RequestSizing(self._config.max_payload_bytes, self._config.heartbeat_interval_ms, self._clock),
                cache=self._cache,
                log=self._log,
                threads=self._threads,
                transport=self._transport,
                broken=self._stream_broken,
                counters=self._counters,
            )
            sender = LingeringSender(direct, self._config, self._threads, self._clock)
            self._senders[target] = sender
        return sender

    def _stream_broken(self, target: PeerId, reason: str) -> None:
        """Let the core restart replication to `target`, as after a broken and re-established
        connection.
        """
        engine_log.warning("replication to %s starts over: %s", target, reason)
        self._post(PeerLost(target, reason))
        self._post(PeerConnected(target))


def _report(report: Report) -> None:
    level = logging.WARNING if report.warning else logging.INFO
    about = "" if report.node is None else f" node={report.node}"
    fields = {"event": report.event, "node": report.node, "detail": report.detail}
    engine_log.log(level, "%s%s: %s", report.event, about, report.detail, extra=fields)
