"""The commands that the core can issue.

Commands start in the order given. Commands of one kind also finish in that order; across kinds,
completions come in any order. The core keeps whatever depends on a completion until the event that
reports the completion. Entries are readable once their `AppendEntries` has started, and durable only
when `LogIoFlushed` reports them. `upto` is inclusive, `after` is exclusive.

The runtime may delay two kinds of message:

- An `AppendRequest` that wants no answer is held until the next tick. It is dropped if a later
  request carries the same information.
- Several `ReplicateEntries` with `may_wait` for the same target are joined into one
  (`runtime/replication_linger.py`).

Source: openraft `engine/command.rs`.
"""

from __future__ import annotations

from typing import final

import msgspec

from raft_engine.types.entry import Entry
from raft_engine.types.hard_state import HardState
from raft_engine.types.ids import IoId, LogIndex, NodeId, PeerId, Ticket
from raft_engine.types.log_id import LogId
from raft_engine.types.membership import NodeAddress
from raft_engine.types.messages import Message, SnapshotChunk
from raft_engine.types.outcomes import Outcome, ReadOutcome, Refusal
from raft_engine.types.snapshot import SnapshotMeta
from raft_engine.types.vote import Vote

# --- log: in order, each completion reported by LogIoFlushed --------------------------------------


class SaveHardState(msgspec.Struct, frozen=True):
    io_id: IoId
    hard_state: HardState


@final
class AppendEntries(msgspec.Struct, frozen=True):
    """Write `entries`, which directly follow the last entry of the log."""

    io_id: IoId
    entries: tuple[Entry, ...]


class TruncateLog(msgspec.Struct, frozen=True):
    """Drop every entry after `after` (exclusive)."""

    io_id: IoId
    after: LogIndex


class PurgeLog(msgspec.Struct, frozen=True):
    """Drop every entry up to `upto` (inclusive)."""

    io_id: IoId
    upto: LogId


class ResetLog(msgspec.Struct, frozen=True):
    """Drop every entry; the log continues after `upto` (an installed snapshot that the log does not
    match).
    """

    io_id: IoId
    upto: LogId


# --- network: no completion is reported, answers arrive as messages -------------------------------


@final
class SendMessage(msgspec.Struct, frozen=True):
    target: PeerId
    message: Message


@final
class ReplicateEntries(msgspec.Struct, frozen=True):
    """Read entries after `prev.index` up to `upto` and send them to `target` as one AppendRequest.

    A range that exceeds the limit in bytes is sent as several requests, in order. They have the same
    `session`, and each has its own `prev`.

    With `upto == prev.index`, the request has no entries, and only asks for an acknowledgement up to
    `prev`. The runtime must first send any entries that it has delayed. Otherwise the target would
    reject a `prev` that it has not received yet.

    Attributes:
        session: The target repeats it in its answer, as it does `check` and `round`.
        check: The target has acknowledged `prev`, so it has lost data if it lacks that entry. Of
            several requests, only the first has this flag.
        may_wait: Faster nodes make the quorum, so the runtime may delay the request.
    """

    target: PeerId
    vote: Vote
    session: int
    check: bool
    round: int
    prev: LogId
    upto: LogIndex
    committed: LogIndex
    may_wait: bool = False


class SendSnapshotChunk(msgspec.Struct, frozen=True):
    """Read the next chunk of the newest snapshot and send it to `target`. If `offset` > 0, the
    chunk comes from the same snapshot as the previous chunks.

    If the answer to a chunk is overdue, `first_byte_only` repeats only the first byte of that chunk.
    This prompts an answer without sending the whole chunk again over a link that may just be slow.
    """

    target: PeerId
    vote: Vote
    session: int
    round: int
    meta: SnapshotMeta
    offset: int
    first_byte_only: bool = False
    first_index: int = 0


class SetPeers(msgspec.Struct, frozen=True):
    """Keep connections to exactly these peers."""

    peers: dict[PeerId, NodeAddress]


# --- state machine: in order ----------------------------------------------------------------------


@final
class Apply(msgspec.Struct, frozen=True):
    """Apply entries after `after` up to `upto`; report `Applied`."""

    after: LogIndex
    upto: LogId


class BuildSnapshot(msgspec.Struct, frozen=True):
    """Build a snapshot of what is applied when this command starts, concurrently with later Apply
    commands.

    Report `SnapshotBuilt`, after the `Applied` of every entry that the snapshot covers.
    """


class StoreSnapshotChunk(msgspec.Struct, frozen=True):
    """Store a received chunk; report `SnapshotChunkStored`."""

    sender: PeerId
    chunk: SnapshotChunk


class InstallSnapshot(msgspec.Struct, frozen=True):
    """Replace the state machine with the received snapshot; report `SnapshotInstalled`."""

    meta: SnapshotMeta


# --- callers --------------------------------------------------------------------------------------


class Respond(msgspec.Struct, frozen=True):
    ticket: Ticket
    outcome: Outcome


@final
class RespondWrites(msgspec.Struct, frozen=True):
    """The answers to the writes of one Apply: (ticket, log id, result)."""

    writes: list[tuple[Ticket, LogId, object]]


@final
class RespondReads(msgspec.Struct, frozen=True):
    """One answer to reads that were requested together."""

    tickets: list[Ticket]
    outcome: ReadOutcome | Refusal


class Report(msgspec.Struct, frozen=True):
    """An event for the operator's log. `event` is a name in snake_case. A report is never issued
    for each entry.

    `facts` is the event's line in the history of the cluster, or None if the event is not recorded
    there.
    """

    event: str
    detail: str
    node: NodeId | None = None
    warning: bool = False
    facts: dict[str, object] | None = None


Command = (
    SaveHardState
    | AppendEntries
    | TruncateLog
    | PurgeLog
    | ResetLog
    | SendMessage
    | ReplicateEntries
    | SendSnapshotChunk
    | SetPeers
    | Apply
    | BuildSnapshot
    | StoreSnapshotChunk
    | InstallSnapshot
    | Respond
    | RespondWrites
    | RespondReads
    | Report
)
