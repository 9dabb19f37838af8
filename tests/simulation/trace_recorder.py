"""Records what a simulated cluster did, as steps of the specification in spec/Core.tla.

    recorder = TraceRecorder(limit=600)
    Simulation(seed=7, watch=recorder.watch).run(20)
    recorder.lines

Each event of a core becomes zero or more lines. The first lines describe the event itself (writes
are durable, a leader's entries came, a vote was requested). The other lines describe what else the
node did (it won an election, committed, appended or purged). The last line of an event has the
node's state after it. This module judges nothing: the model checker TLC decides whether the
specification allows each line (scripts/traces.py).

The recording ends when a node is wiped with its vote kept, or is set back to an older image of its
disk, because the specification covers neither. spec/RejoinKept.tla models the first case.

Source: Cirstea, Kuppe, Merz, "Validating Traces of Distributed Programs Against TLA+
Specifications" (2024); CCF's trace validation (NSDI 2025).
"""

from __future__ import annotations

from collections import deque
from collections.abc import Sequence
from dataclasses import dataclass, field, replace
from itertools import takewhile
from typing import Final

from raft_engine.core.commands import AppendEntries, Command, PurgeLog, SendMessage
from raft_engine.core.events import Event, LogIoFlushed, MessageReceived, SnapshotBuilt, SnapshotInstalled
from raft_engine.core.state import RaftState, Restored, SendWhenFlushed
from raft_engine.runtime.log_worker import LogCommand
from raft_engine.testing.sim.node import Booted, Died, MadeDurable, Notice, SimNode, Wiped
from raft_engine.types.entry import Entry, EntryKind
from raft_engine.types.ids import NOBODY, IoId, NodeId, PeerId, Term
from raft_engine.types.membership import Membership, decode_membership
from raft_engine.types.messages import (
    AppendRequest,
    Message,
    SnapshotChunk,
    VoteRequest,
    VoteResponse,
)
from raft_engine.types.vote import Vote

_SUFFIXES: Final = "abcdefghijklmnopqrstuvwxyz"


@dataclass(frozen=True)
class After:
    """The state of a node after an event, which is also its state before the next event.

    Attributes:
        role: `follower`, `pre` (it asks for pre-votes), `candidate` or `leader`.
        known_to_lead: Whether the node knows that the node it voted for has won the term.
        last, committed, flushed, snapshot, purged: Indexes of the log.
        config: The index of the effective configuration.
        pending: The number of writes that are not durable yet.
    """

    term: int
    voted_for: str
    known_to_lead: bool
    role: str
    last: int
    last_term: int
    committed: int
    flushed: int
    snapshot: int
    purged: int
    config: int
    pending: int = 0


@dataclass(frozen=True)
class Line:
    """One step of one server. `numbers` and the other fields are the arguments of the step; see
    CoreTrace.tla.
    """

    # The `numbers` of each step that has any:
    #   Append                          the leader's term, previous index, previous term, last index, commit index
    #   Chunk, Install                  the leader's term, the snapshot's last index
    #   PreGrant, Grant                 the term, and the term and index of the last entry of the candidate `other`
    #   AdoptTerm                       the new term
    #   Campaign                        the new term, and 1 if a pre-vote was won, or else 0
    #   Flush                           how many writes have become durable
    #   Commit, BuildSnapshot, Purge    the index up to which that is done
    #   Crash                           the index up to which the recovered log is purged
    step: str
    server: str
    numbers: tuple[int, ...] = ()
    other: str = ""
    entries: tuple[tuple[int, Membership | None], ...] = ()
    """(term, configuration) of entries that a leader appends."""
    runs: tuple[tuple[int, int], ...] = ()
    """(first index, term) of the log that a node finds at a restart."""
    after: After | None = None


@dataclass
class _Watched:
    """One incarnation of a node, as far as it was recorded."""

    last_seen: After
    """The state after the last event that was recorded."""
    outstanding: deque[IoId] = field(default_factory=deque)
    """The writes that are not durable yet."""
    snapshot_sender_term: int = 0
    """The term of the leader that sent the snapshot which is being received or installed."""

    def count_flushed(self, event: LogIoFlushed) -> int:
        """Return how many of the outstanding writes the event reports as durable."""
        return len(list(takewhile(lambda io_id: io_id <= event.io_id, self.outstanding)))

    def advance(self, state: RaftState, event: Event, commands: list[Command]) -> None:
        """Move past an event, which has left the core in `state`."""
        match event:
            case LogIoFlushed():
                for _ in range(self.count_flushed(event)):
                    self.outstanding.popleft()
            case MessageReceived(sender=sender, message=SnapshotChunk() as chunk):
                # While a snapshot is being installed, a chunk from a later leader must not overwrite its term.
                if _follows(state, self.last_seen, sender, chunk) and state.installing is None:
                    self.snapshot_sender_term = chunk.vote.term
            case _:
                pass
        self.outstanding.extend(command.io_id for command in commands if isinstance(command, LogCommand))
        self.last_seen = replace(after_of(state), pending=len(self.outstanding))


class TraceRecorder:
    """Collects the lines of one simulation. Give its `watch` to the simulation."""

    def __init__(self, limit: int) -> None:
        """Record until there are `limit` lines."""
        self.lines: list[Line] = []
        self.names: dict[PeerId, str] = {}
        self.founders: list[str] = []
        """The names of the nodes that had a log at their first start, that is, the first members."""
        self.first: Membership | None = None
        """The configuration at the start of every founder's log."""
        self.is_over = False
        self._limit = limit
        self._watched: dict[PeerId, _Watched] = {}

    def name(self, peer: PeerId) -> str:
        """Return the name of an incarnation. For example, n3a is the first incarnation of node 3,
        and n3b is the second.
        """
        if peer not in self.names:
            earlier_incarnations = sum(other.node_id == peer.node_id for other in self.names)
            self.names[peer] = f"n{peer.node_id}{_SUFFIXES[earlier_incarnations]}"
        return self.names[peer]

    def watch(self, node: SimNode, notice: Notice, commands: list[Command], now: float) -> None:
        """See `sim/node.Watch`."""
        del now
        if self.is_over or isinstance(notice, Died | MadeDurable):
            return
        if isinstance(notice, Wiped):
            self.is_over = notice.how != "blank"  # the specification covers no other kind of wipe
        elif isinstance(notice, Booted):
            self._booted(node, notice.restored, commands)
        elif node.engine is not None:
            self._handled(node.me, node.state, notice, commands)
        if len(self.lines) >= self._limit:
            self.is_over = True

    # -- starts ------------------------------------------------------------------------------------

    def _booted(self, node: SimNode, restored: Restored, commands: list[Command]) -> None:
        """Record a start. A restart is the step `Crash`, and a first start with a log makes the node a founder."""
        state = node.state
        server = self.name(node.me)
        outstanding = deque(command.io_id for command in commands if isinstance(command, LogCommand))
        after = replace(after_of(state), pending=len(outstanding))
        if node.me in self._watched:
            runs = tuple((first, term) for first, term, _ in restored.runs)
            self.lines.append(Line("Crash", server, (restored.purged.index,), runs=runs, after=after))
        elif restored.last.index:
            self.founders.append(server)
            self.first = state.membership
        self._watched[node.me] = _Watched(after, outstanding)

    # -- events ------------------------------------------------------------------------------------

    def _handled(self, me: PeerId, state: RaftState, event: Event, commands: list[Command]) -> None:
        """Record the lines for an event that the core has handled."""
        watched = self._watched[me]
        before = watched.last_seen
        steps = [
            *self._event_steps(me, state, event, commands, watched),
            *self._further_steps(me, state, before, event, commands),
        ]
        watched.advance(state, event, commands)
        self.lines += _lines_to_record(self.name(me), steps, before, watched.last_seen)

    def _event_steps(
        self, me: PeerId, state: RaftState, event: Event, commands: list[Command], watched: _Watched
    ) -> Sequence[Line]:
        """Return the steps for the event itself. `watched` is the node before the event."""
        server = self.name(me)
        if isinstance(event, LogIoFlushed):
            flushed_writes = watched.count_flushed(event)
            return [Line("Flush", server, (flushed_writes,))] if flushed_writes else []
        if isinstance(event, SnapshotInstalled):
            return [Line("Install", server, (watched.snapshot_sender_term, event.meta.last_log_id.index))]
        if not isinstance(event, MessageReceived):
            return []
        sender, message = event.sender, event.message
        if isinstance(message, VoteRequest) and _is_granted(state, sender, message, commands):
            return [_grant_step(server, self.name(sender), message)]
        if isinstance(message, AppendRequest) and _follows(state, watched.last_seen, sender, message):
            return [_append_step(server, message)]
        if isinstance(message, SnapshotChunk) and _follows(state, watched.last_seen, sender, message):
            return [Line("Chunk", server, (message.vote.term, message.meta.last_log_id.index))]
        return []

    def _further_steps(
        self, me: PeerId, state: RaftState, before: After, event: Event, commands: list[Command]
    ) -> Sequence[Line]:
        """Return the steps that the node took in addition, for example as a leader."""
        server = self.name(me)
        after = after_of(state)
        message = event.message if isinstance(event, MessageReceived) else None
        lines = _election_steps(server, before, after, message)
        is_from_a_leader = isinstance(message, AppendRequest | SnapshotChunk)
        acted_as_leader = "leader" in {before.role, after.role} and not is_from_a_leader
        if acted_as_leader:
            lines += _leader_steps(server, before, after, commands)
        if _steps_down(before, after, message):
            lines.append(Line("StepDown", server))
        if isinstance(event, SnapshotBuilt) and after.snapshot > before.snapshot:
            lines.append(Line("BuildSnapshot", server, (after.snapshot,)))
        if not isinstance(event, SnapshotInstalled):  # the step `Install` includes its own purge
            lines += [Line("Purge", server, (command.upto.index,)) for command in commands if isinstance(command, PurgeLog)]
        return lines


def _lines_to_record(server: str, steps: list[Line], before: After, after: After) -> list[Line]:
    """Return the steps of one event with the node's state on the last of them, or nothing if the event had no effect."""
    has_changed = after != before
    if not steps:
        # The specification has no step `Nothing`, so TLC reports a change that no step explains.
        return [Line("Nothing", server, after=after)] if has_changed else []
    is_idle = not has_changed and after.pending == 0  # no write waits for the disk
    if _is_heartbeat(steps) and is_idle:
        return []
    return [*steps[:-1], replace(steps[-1], after=after)]


def after_of(state: RaftState) -> After:
    """Return the state of a node, without `pending`."""
    role = "follower"
    if state.leader is not None:
        role = "leader"
    elif state.candidate is not None:
        role = "pre" if state.candidate.pre_vote else "candidate"
    return After(
        term=state.vote.term,
        voted_for=node_name(state.vote.node_id),
        known_to_lead=state.vote.committed,
        role=role,
        last=state.log.last.index,
        last_term=state.log.last.term,
        committed=state.committed,
        flushed=state.flushed,
        snapshot=state.snapshot.last_log_id.index,
        purged=state.log.purged.index,
        config=state.effective.log_id.index,
    )


def node_name(node_id: NodeId) -> str:
    return f"n{node_id}" if node_id != NOBODY else "nobody"


def _entries(entries: Sequence[Entry]) -> tuple[tuple[Term, Membership | None], ...]:
    return tuple(
        (entry.term, decode_membership(entry.data) if entry.kind == EntryKind.MEMBERSHIP else None) for entry in entries
    )


def _follows(state: RaftState, before: After, sender: PeerId, message: AppendRequest | SnapshotChunk) -> bool:
    """Return whether the node follows the leader that sent this message (`following._follow`)."""
    accepts_sender_as_leader = state.vote == Vote(message.vote.term, sender.node_id, committed=True)
    is_outdated = message.vote.term < before.term
    return accepts_sender_as_leader and not is_outdated and state.leader is None


def _grant_step(server: str, candidate: str, request: VoteRequest) -> Line:
    step = "PreGrant" if request.pre_vote else "Grant"
    last_log_id = request.last_log_id
    return Line(step, server, (request.term, last_log_id.term, last_log_id.index), candidate)


def _append_step(server: str, request: AppendRequest) -> Line:
    prev = request.prev
    upto = request.entries[-1].index if request.entries else prev.index
    return Line("Append", server, (request.vote.term, prev.index, prev.term, upto, request.committed))


def _leader_steps(server: str, before: After, after: After, commands: list[Command]) -> list[Line]:
    """Return the steps in which a leader committed and appended entries."""
    lines = []
    if after.committed > before.committed:
        lines.append(Line("Commit", server, (after.committed,)))
    batches = [command.entries for command in commands if isinstance(command, AppendEntries)]
    if _has_won(before, after):
        batches = batches[1:]  # the first entry of a leader is part of the `Win` step
    return lines + [Line("Lead", server, entries=_entries(batch)) for batch in batches]


def _has_won(before: After, after: After) -> bool:
    return after.role == "leader" and before.role != "leader"


def _election_steps(server: str, before: After, after: After, message: Message | None) -> list[Line]:
    """Return the steps that changed the vote and the role."""
    lines = []
    if after.term > before.term and after.voted_for == "nobody":
        lines.append(Line("AdoptTerm", server, (after.term,)))
    if after.role == "pre" and before.role != "pre":
        lines.append(Line("PreCampaign", server))
    if after.role == "candidate" and after.term > before.term:
        won_pre_vote = before.role == "pre" and isinstance(message, VoteResponse)
        lines.append(Line("Campaign", server, (after.term, int(won_pre_vote))))
    if _has_won(before, after):
        lines.append(Line("Win", server))
    return lines


def _steps_down(before: After, after: After, message: Message | None) -> bool:
    """Return whether the node gave up a role for a reason that no other step of the event
    covers.
    """
    became_follower = after.role == "follower" and before.role != "follower"
    if not became_follower or after.term > before.term:  # the step that raises the term also ends the role
        return False
    # Two more causes have steps of their own that include giving up the role. The vote afterwards shows them:
    # - The node follows a leader (`Append` or `Chunk`). Its vote is then for a node that is known to lead.
    # - The node grants a vote (`Grant`, see `election._grant_vote`). Its vote is then for a mere candidate.
    follows_leader = isinstance(message, AppendRequest | SnapshotChunk) and after.known_to_lead
    grants_vote = isinstance(message, VoteRequest) and not message.pre_vote and not after.known_to_lead
    return not (follows_leader or grants_vote)


def _is_granted(state: RaftState, candidate: PeerId, request: VoteRequest, commands: list[Command]) -> bool:
    """Return whether the node granted `request`. Its answer is either sent at once, or is the newest
    of the messages that wait until the vote is durable.
    """
    sent = [(command.target, command.message) for command in commands if isinstance(command, SendMessage)]
    waiting = [(action.target, action.message) for _, action in state.pending_io if isinstance(action, SendWhenFlushed)]
    newest_waiting = waiting[-1:]  # the others are from earlier events
    for target, answer in [*sent, *newest_waiting]:
        if target == candidate and isinstance(answer, VoteResponse):
            return answer.granted and (answer.term, answer.pre_vote) == (request.term, request.pre_vote)
    return False


def _is_heartbeat(lines: Sequence[Line]) -> bool:
    """Return whether these lines are a single `Append` without entries, that is, a heartbeat."""
    if [line.step for line in lines] != ["Append"]:
        return False
    _term, prev_index, _prev_term, upto, _committed = lines[0].numbers
    return upto == prev_index
