"""The messages between nodes.

Every message travels in an envelope that names sender and receiver by id and incarnation; a message
for another incarnation never reaches the core. Requests carry the sender's vote, the replication
session and the heartbeat round, and answers repeat them, so that late answers are recognised.
Source: Raft paper figure 2, 13; dissertation 3.10, 6.4, 9.6; openraft `raft/message/`; etcd
`tracker/`.
"""

from __future__ import annotations

from typing import final

import msgspec

from raft_engine.types.entry import Entry
from raft_engine.types.ids import LogIndex, NodeId, Term
from raft_engine.types.log_id import LogId
from raft_engine.types.snapshot import SnapshotMeta
from raft_engine.types.vote import Vote


class VoteRequest(msgspec.Struct, frozen=True):
    """A candidate requests a vote. With `pre_vote` it only asks whether the vote would be granted;
    nothing is saved.

    `leadership_transfer`: the leader itself requested this election, so its lease does not prevent
    it.
    """

    term: Term
    last_log_id: LogId
    pre_vote: bool
    leadership_transfer: bool = False


class VoteResponse(msgspec.Struct, frozen=True):
    """The answer to a vote request, whose `term` and `pre_vote` it repeats.

    Attributes:
        vote: The voter's own vote, saved before this was sent.
        reason: Why the vote was refused: `lease`, `log`, `vote`, `term`, `mute` or `removed`.
    """

    term: Term
    pre_vote: bool
    granted: bool
    vote: Vote
    last_log_id: LogId
    reason: str = ""
    leader: NodeId = NodeId(0)


@final
class AppendRequest(msgspec.Struct, frozen=True):
    """Entries after `prev`, or none (a heartbeat). The entries follow the message as records and
    are not encoded in it.

    `check`: the target had acknowledged `prev` when this was sent, so if it lacks this entry it
    lost a part of its log. `wants_answer`: False if the message only reports the commit index; a
    target that agrees does not answer.
    """

    vote: Vote
    session: int
    check: bool
    round: int
    prev: LogId
    committed: LogIndex
    entries: tuple[Entry, ...] = ()
    wants_answer: bool = True


@final
class AppendResponse(msgspec.Struct, frozen=True, omit_defaults=True):
    """The answer to an append request, with its session, check and round, and the node's own
    `vote`.

    If accepted, `matching` is durable there. On a conflict, the target lacks `conflict` (the
    request's `prev`), and `last` is its last log id at or before that index, a hint where to
    continue. If rejected, `vote.term` is above the request's. `fitness` is the node's `Fitness` to lead.
    """

    vote: Vote
    session: int
    check: bool
    round: int
    accepted: bool
    matching: LogId
    conflict: LogId
    last: LogId
    fitness: int = 0


class SnapshotChunk(msgspec.Struct, frozen=True):
    """A part of a snapshot of `meta.size_bytes` bytes, from `offset`.

    The answer reports how much the receiver has, so that an interrupted transfer resumes there. The
    bytes of a point are those of the state machine's file (`runtime/shipments.py`).
    """

    vote: Vote
    session: int
    round: int
    meta: SnapshotMeta
    offset: int
    data: bytes
    done: bool


class SnapshotChunkResponse(msgspec.Struct, frozen=True):
    """The answer to a snapshot chunk.

    Attributes:
        next_offset: How many bytes of this snapshot the receiver has stored.
        installed: Whether the snapshot has replaced its state machine.
        takes: The format of the files that its state machine takes in place of a full snapshot.
        rejected: Why it has discarded this snapshot, if so.
    """

    vote: Vote
    session: int
    round: int
    snapshot_id: str
    next_offset: int
    installed: bool
    last_log_id: LogId
    takes: str = ""
    rejected: str = ""


class TransferRequest(msgspec.Struct, frozen=True):
    """The leader asks the receiver to campaign now (TimeoutNow), provided it holds
    `last_log_id`.
    """

    vote: Vote
    last_log_id: LogId


class TransferResponse(msgspec.Struct, frozen=True):
    """The target's answer to a leadership transfer.

    Its `reason` is empty if it campaigns; otherwise `log`, `vote`, `recovering` or `not_voter`.
    """

    vote: Vote
    accepted: bool
    reason: str


class ReadIndexRequest(msgspec.Struct, frozen=True):
    """A follower requests the read index: a read is linearizable once the follower has applied it.
    `request_id` is chosen by the follower.
    """

    request_id: int


class ReadIndexResponse(msgspec.Struct, frozen=True):
    """The index for a follower's read. With 0, the node does not lead; `leader` does, if not 0."""

    request_id: int
    index: LogIndex
    leader: NodeId


Message = (
    VoteRequest
    | VoteResponse
    | AppendRequest
    | AppendResponse
    | SnapshotChunk
    | SnapshotChunkResponse
    | TransferRequest
    | TransferResponse
    | ReadIndexRequest
    | ReadIndexResponse
)

RESPONSES = (VoteResponse, AppendResponse, SnapshotChunkResponse, TransferResponse, ReadIndexResponse)
"""Answers. They are sent over the connection on which the request came."""
