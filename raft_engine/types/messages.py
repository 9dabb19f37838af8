"""The messages between nodes.

Every message travels in an envelope that names the sender and the receiver by id and incarnation. A
message for another incarnation never reaches the core. Appends and snapshot chunks carry the sender's
vote, the replication session and the heartbeat round. Their answers repeat these values, so that late
answers are recognised.

An answer shows that the target still followed the leader after the round of its request began.

Source: Raft paper figure 2, 13; dissertation 3.10, 6.4, 9.6; openraft `raft/message/`; etcd `tracker/`.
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
    """A candidate's request for a vote.

    Attributes:
        pre_vote: The candidate only asks whether the vote would be granted, and nothing is saved.
        leadership_transfer: The leader itself requested this election, so the leader's lease does
            not prevent it.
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
            `mute` means that the node may not vote at all.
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
    """The entries after `prev`, or a heartbeat without entries.

    The entries are not encoded in the message, but follow it as records.

    Attributes:
        check: The target had acknowledged `prev` when this was sent. If the target lacks that
            entry, it has lost a part of its log.
        wants_answer: False if the message only reports the commit index. A target whose log matches
            then does not answer.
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
    """The answer to an append request. It repeats the request's session, check and round.

    Attributes:
        vote: The answering node's own vote. If the request is rejected, the term of this vote is
            above the request's term.
        matching: If the request is accepted, the last entry that is durable on the node.
        conflict: On a conflict, the request's `prev`, which the node lacks.
        last: On a conflict, the node's last log id at or before that index, as a hint where to
            continue.
        fitness: The node's `Fitness` to lead.
        priority: The node's `leader_priority`.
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
    priority: int = 0


class FileProof(msgspec.Struct, frozen=True):
    """What the leader has found in its file: the hash of the bytes (`storage/file_hash.py`), and the digest of the state."""

    file_hash: str
    digest: str


class SnapshotChunk(msgspec.Struct, frozen=True, omit_defaults=True):
    """A part of a snapshot of `meta.size_bytes` bytes, from `offset`.

    The answer reports how much the receiver has, so that an interrupted transfer resumes there. For
    a point (a checkpoint without data), the bytes are those of the state machine's file
    (`runtime/snapshot_transfers.py`).

    Attributes:
        done: Whether this is the last chunk.
        is_checked: In the last chunk of a file, whether the sender has verified the file's rows and
            structure.
        proof: Takes the place of all data, for a receiver that has an early copy of the file.
        first_index: The index of the sender's first entry as the leader of this term, or 0 from 0.9.0.
    """

    vote: Vote
    session: int
    round: int
    meta: SnapshotMeta
    offset: int
    data: bytes
    done: bool
    is_checked: bool = False
    proof: FileProof | None = None
    first_index: int = 0


class SnapshotChunkResponse(msgspec.Struct, frozen=True):
    """The answer to a snapshot chunk.

    Attributes:
        next_offset: How many bytes of this snapshot the receiver has stored.
        installed: Whether the snapshot has replaced the receiver's state.
        takes: The format of the files that the receiver's state machine accepts in place of a full
            snapshot.
        rejected: Why the receiver has discarded this snapshot, if it has.
        copy_at: The last entry of an early copy that the receiver could install, or 0.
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
    copy_at: int = 0


class TransferRequest(msgspec.Struct, frozen=True):
    """The leader asks the receiver to campaign now (TimeoutNow), provided it holds
    `last_log_id`.
    """

    vote: Vote
    last_log_id: LogId


class TransferResponse(msgspec.Struct, frozen=True):
    """The target's answer to a leadership transfer.

    `reason` is empty if the target campaigns. Otherwise `reason` is `log`, `vote`, `blank`,
    `recovering` or `not_voter`.
    """

    vote: Vote
    accepted: bool
    reason: str


class ReadIndexRequest(msgspec.Struct, frozen=True):
    """A follower's request for the read index. A read is linearizable once the follower has applied
    the log up to that index. The follower chooses `request_id`.
    """

    request_id: int


class ReadIndexResponse(msgspec.Struct, frozen=True):
    """The index for a follower's read.

    An index of 0 means that the answering node does not lead. `leader` then names the leader, or is
    0.
    """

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
"""The answers, which are sent over the connection on which the request came."""
