"""The cluster of a scenario: real cores, with everything around them under the control of the file.

Nothing happens by itself. Messages stay in flight until they are delivered, the clock stops until
it is moved, and a slow disk keeps its writes until it is flushed. All events are recorded in
`lines`, in their order.

Source: etcd `rafttest/interaction_env.go`.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable
from copy import copy
from dataclasses import dataclass, field
from functools import partial
from typing import NamedTuple

import msgspec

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
from raft_engine.core.engine import Engine
from raft_engine.core.events import (
    Applied,
    Event,
    LogIoFlushed,
    MessageReceived,
    PeerConnected,
    PeerLost,
    PeerReplaced,
    SnapshotBuilt,
    SnapshotChunkStored,
    SnapshotInstalled,
)
from raft_engine.core.state import READ_IDS
from raft_engine.runtime.log_worker import LogCommand
from raft_engine.testing.sim.disk_image import DiskImage
from raft_engine.types.entry import EntryKind, make_entry
from raft_engine.types.hard_state import HardState
from raft_engine.types.ids import Incarnation, LogIndex, NodeId, PeerId, Term, Ticket
from raft_engine.types.log_id import BEFORE_LOG, LogId
from raft_engine.types.membership import NodeAddress, decode_membership, encode_membership, uniform
from raft_engine.types.messages import (
    AppendRequest,
    AppendResponse,
    Message,
    ReadIndexRequest,
    ReadIndexResponse,
    SnapshotChunk,
    SnapshotChunkResponse,
    TransferRequest,
    VoteRequest,
    VoteResponse,
)
from raft_engine.types.outcomes import (
    BarrierOutcome,
    CommitOutcome,
    Outcome,
    ReadOutcome,
    Refusal,
    TriggerOutcome,
    WriteOutcome,
)
from raft_engine.types.snapshot import SnapshotMeta
from tests.scenarios.machine import Machine, restored_from
from tests.scenarios.safety import Safety

ROUNDS_MAX = 1000
"""If messages are still in flight after this many rounds, they will never stop."""
SNAPSHOT_BYTES = 100
"""The size of every snapshot. With `snapshot_max_chunk_size_bytes=40`, it is sent in three
chunks."""


class _Transfer(NamedTuple):
    """A snapshot that is being received."""

    snapshot_id: str
    stored_bytes: int


@dataclass
class Actor:
    """One node, with its disk and state machine."""

    me: PeerId
    durable: DiskImage = field(default_factory=DiskImage)
    view: DiskImage = field(default_factory=DiskImage)
    """The log as the core sees it: `durable`, and the writes in `writing`."""
    engine: Engine | None = None
    """The core, or None while the node is down."""
    machine: Machine = field(default_factory=Machine)
    snapshot: tuple[SnapshotMeta, Machine] | None = None
    slow_disk: bool = False
    slow_machine: bool = False
    defers_snapshots: bool = False
    ahead: float = 0.0
    """How far the node's clock has jumped, in milliseconds."""
    received: _Transfer | None = None
    writing: deque[LogCommand] = field(default_factory=deque)
    """The writes that are not flushed yet."""
    work: deque[Callable[[], None]] = field(default_factory=deque)
    """The pending work of the state machine."""
    committed: int = 0
    """The last commit index that was printed."""

    @property
    def number(self) -> NodeId:
        return self.me.node_id


@dataclass(frozen=True)
class Flight:
    """A message between two nodes."""

    sender: PeerId
    target: PeerId
    message: Message

    def __str__(self) -> str:
        kind, details = describe(self.message)
        text = f"{kind} {details}" if details else kind
        return f"{self.sender.node_id}->{self.target.node_id} {text}"


class Cluster:
    """All nodes of a scenario, the messages between them, and the clock."""

    def __init__(self, config: Config) -> None:
        self.config = config
        self.now = 0.0
        self.actors: dict[int, Actor] = {}
        self.flights: list[Flight] = []
        self.cut: set[tuple[int, int]] = set()
        """The blocked directions of links, as the numbers of the sender and the target."""
        self.lines: list[str] = []
        self._tickets: dict[int, str] = {}
        self.safety = Safety()
        self._snapshots: dict[str, tuple[SnapshotMeta, Machine]] = {}
        """Every snapshot that was built, by id. Chunks carry only filler bytes, so a receiver takes the state from here."""
        self._incarnations = 0
        self._starts = 0
        self._have_peers_changed = False
        """Whether a core has given the command `SetPeers`. `feed` connects the nodes after the event."""

    # -- nodes -------------------------------------------------------------------------------------

    def create(self, voters: int, blank: int = 0) -> None:
        """Create nodes 1 … `voters`, the members of one configuration, and after them `blank` empty
        ones. None of them runs yet.
        """
        for number in range(1, voters + blank + 1):
            self.actors[number] = Actor(self.new_incarnation(number))
        peers = [self.actors[number].me for number in range(1, voters + 1)]
        data = encode_membership(uniform(peers, {peer.node_id: address_of(peer.node_id) for peer in peers}))
        first = make_entry(Term(0), NodeId(0), LogIndex(1), EntryKind.MEMBERSHIP, data)
        for peer in peers:
            self.actors[peer.node_id].durable.entries.append(first)

    def new_incarnation(self, number: int) -> PeerId:
        self._incarnations += 1
        return PeerId(NodeId(number), Incarnation(f"{self._incarnations:06x}".ljust(32, "0")))

    def start(self, actor: Actor) -> None:
        """Start a node with the data on its disk."""
        meta, machine = actor.snapshot or (None, Machine())
        actor.machine = copy(machine)
        stored = restored_from(actor.durable, actor.machine, meta)
        actor.view = actor.durable.copy()  # only now, because `restored_from` may have reset the disk
        self._starts += 1
        restored = msgspec.structs.replace(stored, first_read_id=self._starts * READ_IDS)
        timeout_share = _timeout_share(actor.number)
        actor.engine = Engine(self.config, actor.me, restored, lambda: timeout_share, self.time(actor))
        actor.committed = actor.engine.state.committed
        self._carry_out(actor, actor.engine.start(self.time(actor)))
        self.connect_all()

    def time(self, actor: Actor) -> float:
        """Return the time on this node's clock."""
        return self.now + actor.ahead

    def stop(self, actor: Actor, kept: int = 0) -> None:
        """Stop a node at once. Of the writes that were not flushed, only the first `kept` remain.
        Messages to the node are lost.
        """
        actor.engine = None
        for write in list(actor.writing)[:kept]:
            actor.durable.do(write)
        actor.received = None
        actor.writing.clear()
        actor.work.clear()
        self.flights = [flight for flight in self.flights if flight.target != actor.me]
        for other in self.actors.values():
            self.feed(other, PeerLost(actor.me, "connection reset"))

    def connect_all(self) -> None:
        """Tell every node which of its peers have become reachable."""
        for actor in self.running():
            assert actor.engine is not None
            for peer in sorted(actor.engine.state.membership.members()):
                other = self.actors[peer.node_id]
                if other is actor or other.engine is None or not self.linked(actor.number, other.number):
                    continue
                if other.me != peer:
                    self.feed(actor, PeerReplaced(peer, other.me.incarnation))
                elif peer not in actor.engine.state.connected:
                    self.feed(actor, PeerConnected(peer))

    def linked(self, one: int, other: int) -> bool:
        return (one, other) not in self.cut and (other, one) not in self.cut

    def running(self) -> list[Actor]:
        return [actor for actor in self.actors.values() if actor.engine is not None]

    def ticket(self, label: str) -> Ticket:
        """Return a new ticket. The answer is recorded under its label."""
        number = len(self._tickets) + 1
        self._tickets[number] = label
        return Ticket(number)

    # -- what happens ------------------------------------------------------------------------------

    def feed(self, actor: Actor, event: Event) -> None:
        """Give an event to a running node, and carry out its commands.

        A fast state machine and a fast disk finish their work at once, and feed their completions in nested calls.
        """
        if actor.engine is None:
            return
        self._carry_out(actor, actor.engine.handle(event, self.time(actor)))
        self.safety.check(actor.engine.state)
        if not actor.slow_disk:
            self.flush(actor)
        if self._have_peers_changed:
            self._have_peers_changed = False
            self.connect_all()

    def flush(self, actor: Actor, count: int | None = None) -> bool:
        """Make pending writes durable, or only the first `count`. Return whether there were any."""
        pending_count = len(actor.writing)
        flushed_count = pending_count if count is None else min(count, pending_count)
        writes = [actor.writing.popleft() for _ in range(flushed_count)]
        for write in writes:
            actor.durable.do(write)
        if writes:
            self.feed(actor, LogIoFlushed(writes[-1].io_id))
        return bool(writes)

    def work(self, actor: Actor) -> None:
        """Let the state machine do its pending work."""
        while actor.work:
            task = actor.work.popleft()
            task()

    def deliver(self, flight: Flight) -> None:
        """Deliver a message, or lose it."""
        self.flights.remove(flight)
        target = self.actors[flight.target.node_id]
        is_link_cut = (flight.sender.node_id, flight.target.node_id) in self.cut
        is_for_other_incarnation = target.me != flight.target
        if is_link_cut or target.engine is None or is_for_other_incarnation:
            self.say(f"lost {flight}")
            return
        self.say(f"{flight}")
        self.feed(target, MessageReceived(flight.sender, flight.message))

    def settle(self) -> None:
        """Deliver messages, round by round, until none is in flight. Slow disks and state machines
        stay slow.
        """
        for _ in range(ROUNDS_MAX):
            if not self.flights:
                return
            for flight in list(self.flights):
                if flight in self.flights:  # an earlier delivery may have removed it
                    self.deliver(flight)
        raise AssertionError(f"messages are still in flight after {ROUNDS_MAX} rounds")

    def say(self, line: str) -> None:
        self.lines.append(line)

    # -- commands ----------------------------------------------------------------------------------

    def _carry_out(self, actor: Actor, commands: list[Command]) -> None:
        """Start the commands of a core, record a new commit index, and let a fast state machine work."""
        for command in commands:
            self._start_command(actor, command)
        if actor.engine is not None and actor.engine.state.committed > actor.committed:
            actor.committed = actor.engine.state.committed
            self.say(f"  {actor.number} commits {actor.committed}")
        if not actor.slow_machine:
            self.work(actor)

    def _start_command(self, actor: Actor, command: Command) -> None:
        """Record a report or an answer at once. Queue writes, messages and the work of the state machine."""
        if isinstance(command, LogCommand):
            self._queue_write(actor, command)
        elif isinstance(command, SendMessage):
            self.flights.append(Flight(actor.me, command.target, command.message))
        elif isinstance(command, ReplicateEntries):
            self._replicate(actor, command)
        elif isinstance(command, SendSnapshotChunk):
            self.flights.append(Flight(actor.me, command.target, self._chunk(command)))
        elif isinstance(command, Report):
            self.say(f"  {actor.number} reports {command.event}: {command.detail}")
        elif isinstance(command, Respond):
            self._record_answer(actor, command.ticket, command.outcome)
        elif isinstance(command, RespondReads):
            for ticket in command.tickets:
                self._record_answer(actor, ticket, command.outcome)
        elif isinstance(command, RespondWrites):
            for ticket, log_id, result in command.writes:
                self._record_answer(actor, ticket, WriteOutcome(log_id, result))
        elif isinstance(command, SetPeers):
            self._have_peers_changed = True
        else:
            actor.work.append(partial(self._run_on_machine, actor, command))

    def _queue_write(self, actor: Actor, command: LogCommand) -> None:
        note = " (not durable yet)" if actor.slow_disk else ""
        self.say(f"  {actor.number} {_describe_write(command)}{note}")
        actor.view.do(command)
        actor.writing.append(command)

    def _record_answer(self, actor: Actor, ticket: Ticket, outcome: Outcome) -> None:
        self.say(f"  {actor.number} answers {self._tickets[ticket]}: {describe_outcome(outcome)}")

    def _replicate(self, actor: Actor, command: ReplicateEntries) -> None:
        entries = tuple(actor.view.read(command.prev.index, command.upto))
        request = AppendRequest(
            vote=command.vote,
            session=command.session,
            check=command.check,
            round=command.round,
            prev=command.prev,
            committed=command.committed,
            entries=entries,
        )
        self.flights.append(Flight(actor.me, command.target, request))

    def _run_on_machine(self, actor: Actor, command: Apply | BuildSnapshot | StoreSnapshotChunk | InstallSnapshot) -> None:
        if isinstance(command, Apply):
            self._apply(actor, command)
        elif isinstance(command, BuildSnapshot):
            self._build_snapshot(actor)
        elif isinstance(command, InstallSnapshot):
            self._install_snapshot(actor, command.meta)
        else:
            self._store_chunk(actor, command)

    def _chunk(self, command: SendSnapshotChunk) -> SnapshotChunk:
        meta = command.meta
        offset = command.offset
        size = 1 if command.first_byte_only else self.config.snapshot_max_chunk_size_bytes
        end = min(offset + size, meta.size_bytes)
        data = b"s" * (end - offset)
        done = end == meta.size_bytes
        return SnapshotChunk(command.vote, command.session, command.round, meta, offset, data, done)

    def _store_chunk(self, actor: Actor, command: StoreSnapshotChunk) -> None:
        """Store a chunk as the storage's `receive` does: skip data that exist already, refuse a
        gap.
        """
        chunk = command.chunk
        meta = command.chunk.meta
        stored_bytes = 0
        if actor.received is not None and actor.received.snapshot_id == meta.snapshot_id:
            stored_bytes = actor.received.stored_bytes
        if chunk.offset <= stored_bytes:
            stored_bytes = max(stored_bytes, chunk.offset + len(chunk.data))
        actor.received = _Transfer(meta.snapshot_id, stored_bytes)
        complete = stored_bytes == meta.size_bytes
        stored = SnapshotChunkStored(command.sender, chunk.session, chunk.round, meta, stored_bytes, complete)
        self.feed(actor, stored)

    def _apply(self, actor: Actor, command: Apply) -> None:
        entries = actor.view.read(command.after, command.upto.index)
        assert actor.durable.holds(command.upto), f"node {actor.number} applies {command.upto} before it is durable"
        results: list[object] = [actor.machine.apply(entry) for entry in entries]
        self.say(f"  {actor.number} applies {span(command.after, command.upto.index)}")
        self.safety.applied(actor.machine.last, actor.machine.digest)
        self.feed(actor, Applied(command.upto, results))

    def _build_snapshot(self, actor: Actor) -> None:
        if actor.defers_snapshots:
            self.feed(actor, SnapshotBuilt(None))
            return
        machine = copy(actor.machine)
        meta = SnapshotMeta(machine.last, machine.membership, f"{short(machine.last)} of {actor.number}", SNAPSHOT_BYTES)
        actor.snapshot = self._snapshots[meta.snapshot_id] = (meta, machine)
        self.feed(actor, SnapshotBuilt(meta))

    def _install_snapshot(self, actor: Actor, meta: SnapshotMeta) -> None:
        actor.snapshot = self._snapshots[meta.snapshot_id]
        _, machine = actor.snapshot
        actor.machine = copy(machine)
        actor.received = None
        self.feed(actor, SnapshotInstalled(meta))


def _timeout_share(number: int) -> float:
    """Return what a node's core gets in place of a random number below 1, which fixes its election timeout.

    Nodes 1, 2 and 3 get about 0, 1/3 and 2/3, so they time out in this order. All others get almost 1.
    """
    return min(number - 1, 3) / 3.01


def address_of(number: int) -> NodeAddress:
    return NodeAddress(f"n{number}:1", f"http://n{number}:2")


# -- how things are written down -------------------------------------------------------------------


def short(log_id: LogId) -> str:
    """Return term and index. A term has one leader, so the leader's number is not needed."""
    return f"T{log_id.term}.{log_id.index}" if log_id != BEFORE_LOG else "-"


def span(after: int, upto: int) -> str:
    """Return the indexes `after + 1` … `upto` as `[]`, `[4]` or `[4..7]`."""
    if upto <= after:
        return "[]"
    return f"[{after + 1}]" if upto == after + 1 else f"[{after + 1}..{upto}]"


def describe(message: Message) -> tuple[str, str]:
    """Return the kind of a message, by which a scenario selects it, and the rest of its line."""
    if isinstance(message, VoteRequest):
        kind = "PreVote" if message.pre_vote else "Vote"
        transfer = " transfer" if message.leadership_transfer else ""
        return kind, f"T{message.term} last={short(message.last_log_id)}{transfer}"
    if isinstance(message, VoteResponse):
        kind = "PreVote" if message.pre_vote else "Vote"
        if message.granted:
            return f"{kind}Granted", f"T{message.term}"
        return f"{kind}Refused", f"T{message.term} reason={message.reason} its-term={message.vote.term}"
    if isinstance(message, AppendRequest):
        entries = span(message.prev.index, message.prev.index + len(message.entries))
        return "Append", f"T{message.vote.term} prev={short(message.prev)} {entries} commit={message.committed}"
    if isinstance(message, AppendResponse):
        if message.accepted:
            return "Accepted", f"T{message.vote.term} upto={message.matching.index}"
        return "Refused", f"T{message.vote.term} prev={short(message.conflict)} its-last={short(message.last)}"
    if isinstance(message, SnapshotChunk):
        end = message.offset + len(message.data)
        size = message.meta.size_bytes
        part = "" if end - message.offset == size else f" bytes={message.offset}..{end} of {size}"
        return "Snapshot", f"T{message.vote.term} upto={short(message.meta.last_log_id)}{part}"
    if isinstance(message, SnapshotChunkResponse):
        state = f"installed upto={short(message.last_log_id)}" if message.installed else f"has={message.next_offset} bytes"
        return "SnapshotAnswer", f"T{message.vote.term} {state}"
    if isinstance(message, TransferRequest):
        return "TimeoutNow", f"T{message.vote.term} last={short(message.last_log_id)}"
    if isinstance(message, ReadIndexRequest):
        return "ReadIndex?", ""
    if isinstance(message, ReadIndexResponse):
        return "ReadIndex", f"{message.index or 'unknown'}"
    return ("TimeoutNowAccepted", "") if message.accepted else ("TimeoutNowRefused", f"reason={message.reason}")


def describe_outcome(outcome: Outcome) -> str:
    """Return the answer to a caller as one short line."""
    if isinstance(outcome, WriteOutcome):
        return f"done at {short(outcome.log_id)}"
    if isinstance(outcome, CommitOutcome):
        return f"committed at {short(outcome.log_id)}"
    if isinstance(outcome, ReadOutcome):
        return f"served at index {outcome.index}"
    if isinstance(outcome, BarrierOutcome):
        return f"{short(outcome.log_id)} is held by {list(outcome.acked_by)}"
    if isinstance(outcome, Refusal):
        return f"refused ({outcome.code}): {outcome.detail}"
    assert isinstance(outcome, TriggerOutcome)
    state = "done" if outcome.changed else "unchanged"
    unseen = "" if outcome.observed else ", not seen yet"
    return f"{state}{unseen}: {outcome.detail}"


def describe_hard_state(hard_state: HardState) -> str:
    recovery = f", recovering until {short(hard_state.recovery.until)}" if hard_state.recovery else ""
    return f"{hard_state.vote}{recovery}"


def _describe_write(command: LogCommand) -> str:
    if isinstance(command, SaveHardState):
        return f"saves {describe_hard_state(command.hard_state)}"
    if isinstance(command, AppendEntries):
        return _describe_append(command)
    if isinstance(command, TruncateLog):
        return f"drops what follows {command.after}"
    if isinstance(command, PurgeLog):
        return f"purges up to {command.upto.index}"
    return f"begins its log anew after {short(command.upto)}"


def _describe_append(command: AppendEntries) -> str:
    """Return a text such as `appends [4..7] of T1,T2`, followed by the memberships among the entries."""
    entries = command.entries
    terms = ",".join(f"T{term}" for term in sorted({entry.term for entry in entries}))
    memberships = "".join(f" {decode_membership(entry.data)}" for entry in entries if entry.kind == EntryKind.MEMBERSHIP)
    after = entries[0].index - 1
    return f"appends {span(after, after + len(entries))} of {terms}{memberships}"
