"""Draws the last steps of a run as a message sequence chart in plain text. Nodes are columns, and
time runs downwards.

       at ms   1       2       3
      3021.4   L------>|       |       append T3.15 after T3.14, leads T3, committed 13; writes T3.15
      3022.0   .       |       |       its process is killed
      3190.2   .       C------>|       asks for the vote in T4, its log ends with T3.15

The mark in a column shows the state of the node: `L` is a leader, `C` a candidate, `|` a follower
or learner, and `.` is down.

A message is drawn when it arrives. Steps that changed nothing (most heartbeats and their answers)
are only counted.
"""

from __future__ import annotations

import textwrap
from collections import deque
from collections.abc import Iterable, Iterator, Sequence
from typing import Final, NamedTuple

from raft_engine.core.commands import Command, ReplicateEntries, SendMessage
from raft_engine.core.events import ClientWritesRequested, LogIoFlushed, MessageReceived, ReadsRequested
from raft_engine.testing.sim import event_text
from raft_engine.testing.sim.faults import Direction, Happened
from raft_engine.testing.sim.node import Notice, SimNode
from raft_engine.types.ids import NodeId
from raft_engine.types.messages import AppendRequest, AppendResponse, Message
from raft_engine.types.metrics import ServerState

WIDTH: Final = 120
ROWS: Final = 50
"""The greatest number of rows in a chart."""
OLD_MS: Final = 100.0
"""The chart shows the age of a message that took longer than this."""
_TIME_WIDTH: Final = 12
_TEXT_MIN: Final = 60
_LANE: Final = 8
"""The greatest width of a lane, which is the column of one node."""
_ROLES: Final = {ServerState.LEADER: "L", ServerState.CANDIDATE: "C"}
_SENT_AWAY: Final = {"answers: not_leader", "answers: no_leader"}
"""The effects of a client's request that was only sent to another node, as `event_text.done` words them.
Such a request gets no row.
"""
_DOWN: Final = "."
_MESSAGE_FAULTS: Final = {
    "drop": "fault: a message is lost",
    "duplicate": "fault: a message is doubled",
    "reorder": "fault: a message is late",
}


class Row(NamedTuple):
    """One step of the chart.

    Attributes:
        node: The node at which the step happens, or None for a fault that is not about one message.
        source: The sender, if the step is a message.
        lost: Whether the message was lost.
        roles: One mark for each node, after the step.
    """

    at_ms: float
    node: NodeId | None
    text: str
    roles: dict[NodeId, str]
    source: NodeId | None = None
    lost: bool = False


class _Standing(NamedTuple):
    """The facts about a running node whose changes the chart shows.

    Attributes:
        pre_vote_term: The term for which the node asks for pre-votes, or 0 if it does not.
    """

    role: ServerState
    term: int
    committed: int
    pre_vote_term: int


class _Sent(NamedTuple):
    """A message that was sent, with its `_key`.

    The key may contain the `id` of the message. `command` keeps the message alive, so that no new object gets that id.
    """

    key: object
    at_ms: float
    command: Command


class Recorder:
    """Watches a run (`Simulation(watch=recorder.watch)`) and keeps its last steps that changed
    something.
    """

    def __init__(self, rows: int = ROWS) -> None:
        self.rows: deque[Row] = deque(maxlen=rows)
        self.skipped: deque[float] = deque(maxlen=100_000)
        """The times of the steps that changed nothing."""
        self._standings: dict[NodeId, _Standing | None] = {}
        """The standing of each node after its last event, or None if the node is down."""
        self._sent: deque[_Sent] = deque(maxlen=2000)

    def watch(self, node: SimNode, event: Notice, commands: Sequence[Command], now: float) -> None:
        """See `sim/node.Watch`."""
        if not self._standings:
            self._standings = dict.fromkeys(node.simulation.nodes)
        before = self._standings.get(node.node_id)
        after = _standing_of(node)
        self._standings[node.node_id] = after
        effects = [*_describe_changes(before, after), *event_text.done(commands)]
        if isinstance(event, MessageReceived):
            source = event.sender.node_id
            cause = self._describe_arrival(source, node.node_id, event.message, now)
        else:
            source = None
            cause = event_text.notice(node, event)
        self._note_sent(node.node_id, commands, now)
        if _deserves_row(event, cause, effects):
            text = "; ".join([part for part in (cause, *effects) if part])
            roles = {node_id: _mark(standing) for node_id, standing in self._standings.items()}
            self.rows.append(Row(now, node.node_id, text, roles, source))
        else:
            self.skipped.append(now)

    def _describe_arrival(self, source: NodeId, target: NodeId, message: Message, now: float) -> str:
        """Return the text of a message, with its age if it took long."""
        key = _key(source, target, message)
        age_ms = next((now - sent.at_ms for sent in self._sent if sent.key == key), 0.0)
        text = event_text.message(message)
        return f"{text} [sent {age_ms:.0f} ms before]" if age_ms > OLD_MS else text

    def _note_sent(self, source: NodeId, commands: Sequence[Command], now: float) -> None:
        """Record the time of each message among `commands`, so that its age is known when it arrives."""
        for command in commands:
            if isinstance(command, SendMessage | ReplicateEntries):
                sent = command.message if isinstance(command, SendMessage) else command
                self._sent.append(_Sent(_key(source, command.target.node_id, sent), now, command))


def _standing_of(node: SimNode) -> _Standing | None:
    if node.engine is None:
        return None
    state = node.state
    candidate = state.candidate
    pre_vote_term = candidate.term if candidate is not None and candidate.pre_vote else 0
    return _Standing(state.server_state(), state.term, state.committed, pre_vote_term)


def _mark(standing: _Standing | None) -> str:
    return _DOWN if standing is None else _ROLES.get(standing.role, "|")


def _describe_changes(old: _Standing | None, new: _Standing | None) -> list[str]:
    if old is None or new is None:
        return []
    texts: list[str] = []
    if new.role != old.role or new.term != old.term:
        texts.append(_describe_role_and_term(old.role, new))
    if new.pre_vote_term and new.pre_vote_term != old.pre_vote_term:
        texts.append(f"starts a pre-vote for T{new.pre_vote_term}")
    if new.committed != old.committed:
        texts.append(f"committed is {new.committed}")
    return texts


def _describe_role_and_term(old_role: ServerState, new: _Standing) -> str:
    if new.role is ServerState.LEADER:
        return f"LEADS T{new.term}"
    if new.role is ServerState.CANDIDATE:
        return f"stands for election in T{new.term}"
    if old_role in {ServerState.LEADER, ServerState.CANDIDATE}:
        return f"steps down to T{new.term}"
    return f"is in T{new.term}"


def _key(source: NodeId, target: NodeId, sent: Message | ReplicateEntries) -> object:
    """Return a value that identifies a message both when it is sent and when it arrives.

    The core sends an append as a `ReplicateEntries` command, which arrives as another object. So
    appends are identified by their fields.
    """
    if isinstance(sent, AppendRequest | ReplicateEntries):
        return source, target, sent.vote, sent.session, sent.round, sent.prev.index
    return source, target, id(sent)


def _deserves_row(event: Notice, cause: str, effects: list[str]) -> bool:
    """Return whether a step gets a row. `cause` is the text of the event itself."""
    if isinstance(event, MessageReceived):
        return bool(effects) or not _is_routine(event.message)
    if isinstance(event, LogIoFlushed):
        return bool(effects)
    if isinstance(event, ClientWritesRequested | ReadsRequested):
        return any(effect not in _SENT_AWAY for effect in effects)
    return bool(effects or cause)


def _is_routine(message: Message) -> bool:
    """Return whether a message may be left out if it changes nothing."""
    if isinstance(message, AppendRequest):
        return not message.entries
    return isinstance(message, AppendResponse) and message.accepted


def chart(recorder: Recorder, nodes: Iterable[NodeId], happened: Iterable[Happened] = (), width: int = WIDTH) -> str:
    """Return the recorded steps, and the faults among them, as text with lines of `width`
    columns.
    """
    ids = sorted(nodes)
    steps = list(recorder.rows)
    if not steps:
        return "nothing happened"
    since = steps[0].at_ms
    faults = [_row_of(fault, steps) for fault in happened if fault.at >= since]
    rows = sorted([*steps, *faults], key=lambda row: row.at_ms)
    room_for_lanes = width - _TIME_WIDTH - _TEXT_MIN
    lane_width = max(3, min(_LANE, room_for_lanes // len(ids)))
    lane_titles = "".join(f"{node_id:<{lane_width}}" for node_id in ids).rstrip()
    lines = [f"{'at ms':>10}  {lane_titles}"]
    for row in rows:
        lines += _lines(row, ids, lane_width, width)
    skipped = sum(at >= since for at in recorder.skipped)
    lines.append(f"({skipped} steps that changed nothing are left out: ticks, heartbeats, answers)")
    return "\n".join(lines)


def _row_of(fault: Happened, steps: Sequence[Row]) -> Row:
    """Return a fault as a row, with the roles at that moment."""
    roles = next((row.roles for row in reversed(steps) if row.at_ms <= fault.at), steps[0].roles)
    match fault.parts:
        case [Direction(source, target), *rest]:
            text = "".join(map(str, [_MESSAGE_FAULTS.get(fault.kind, fault.kind), *rest]))
            return Row(fault.at, target, text, roles, source, lost=fault.kind == "drop")
        case _:
            return Row(fault.at, None, f"fault: {event_text.fault(fault)}", roles)


def _lines(row: Row, ids: Sequence[NodeId], lane_width: int, width: int) -> Iterator[str]:
    """Yield the lines of a row. If its text is wrapped, the further lines show only the marks of the nodes."""
    lanes = _lanes(row, ids, lane_width)
    marks = _marks(row, ids, lane_width)
    pieces = textwrap.wrap(row.text, width - _TIME_WIDTH - len(lanes))
    yield f"{row.at_ms:10.1f}  {lanes}{pieces[0]}"
    for piece in pieces[1:]:
        yield f"{'':{_TIME_WIDTH}}{marks}  {piece}"[:width]


def _marks(row: Row, ids: Sequence[NodeId], lane_width: int) -> str:
    """Draw the mark of each node at the left of its lane."""
    return "".join(row.roles.get(node_id, _DOWN).ljust(lane_width) for node_id in ids)


def _lanes(row: Row, ids: Sequence[NodeId], lane_width: int) -> str:
    """Draw the columns: a mark for each node, an arrow for a message, a star for any other
    event.
    """
    cells = list(_marks(row, ids, lane_width))
    if row.node is None:
        return "".join(cells)
    target_column = ids.index(row.node) * lane_width
    if row.source is None or row.source == row.node:
        cells[target_column + 1] = "*"
        return "".join(cells)
    source_column = ids.index(row.source) * lane_width
    left, right = sorted((source_column, target_column))
    cells[left + 1 : right] = "-" * (right - left - 1)
    if row.lost:
        cells[(left + right) // 2] = "x"
    elif target_column > source_column:
        cells[target_column - 1] = ">"
    else:
        cells[target_column + 1] = "<"
    return "".join(cells)
