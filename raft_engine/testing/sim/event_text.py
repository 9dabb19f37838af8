"""Describes the faults, messages, events and commands of a failed run in the terms of the Raft paper.

`T4` stands for term 4, and `T4.17` for entry 17, which is of term 4.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence

from raft_engine.core.commands import (
    AppendEntries,
    Command,
    PurgeLog,
    ResetLog,
    Respond,
    RespondReads,
    RespondWrites,
    SaveHardState,
    TruncateLog,
)
from raft_engine.core.events import (
    AllowNextRevertRequested,
    Applied,
    BarrierRequested,
    ClientWritesRequested,
    ElectRequested,
    MembershipChangeRequested,
    PeerReplaced,
    PurgeLogRequested,
    ReadsRequested,
    SnapshotBuilt,
    SnapshotInstalled,
    SnapshotRequested,
    TransferLeaderRequested,
)
from raft_engine.kv.commands import PUT, decode_command
from raft_engine.kv.commands import Command as KvCommand
from raft_engine.testing.sim.faults import Happened, Part
from raft_engine.testing.sim.node import Booted, Died, MadeDurable, Notice, SimNode, Wiped
from raft_engine.types.entry import Entry
from raft_engine.types.ids import NodeId, PeerId
from raft_engine.types.log_id import LogId
from raft_engine.types.messages import (
    AppendRequest,
    AppendResponse,
    Message,
    ReadIndexRequest,
    ReadIndexResponse,
    SnapshotChunk,
    SnapshotChunkResponse,
    TransferRequest,
    TransferResponse,
    VoteRequest,
    VoteResponse,
)
from raft_engine.types.outcomes import BarrierOutcome, CommitOutcome, Outcome, ReadOutcome, Refusal, WriteOutcome
from raft_engine.types.vote import Vote

_ENDS = {
    "killed": "its process is killed",
    "power": "its power is lost",
    "failed": "its engine stops by itself",
    "stopped": "an operator stops it",
    "crash_at_disk_call": "it dies in the middle of a call to its disk",
}
_WIPES = {
    "kept_vote": "an operator has wiped it, its vote kept; recovering until",
    "blank": "its whole data directory is gone",
    "copied": "a copy of its directory is put in its place; its log ends with",
    "rolled_back": "its disk is set back to an older image; its log ends with",
}


def fault(happened: Happened) -> str:
    """Return a description of a fault, with nodes by number and blocked links as arrows."""
    kind = happened.kind.replace("_", " ")
    details = "".join(map(_part, happened.parts))
    return f"{kind}: {details}"


def _part(part: Part) -> str:
    if isinstance(part, list):
        return ", ".join(_node_or_link(item) for item in part)
    if isinstance(part, PeerId):
        return f"node {part.node_id}"
    return str(part)


def _node_or_link(item: NodeId | tuple[NodeId, NodeId]) -> str:
    if isinstance(item, tuple):
        sender, receiver = item
        return f"{sender}->{receiver}"
    return str(item)


def message(sent: Message) -> str:
    """Return a description of a message."""
    match sent:
        case VoteRequest(term, last, pre_vote):
            return f"asks for {'a pre-vote' if pre_vote else 'the vote'} in T{term}, its log ends with {_id(last)}"
        case VoteResponse(term, pre_vote, granted, vote, last):
            what = f"{'the pre-vote' if pre_vote else 'the vote'} in T{term}"
            return f"grants {what}" if granted else f"refuses {what} ({sent.reason}; is in T{vote.term}, has {_id(last)})"
        case AppendRequest():
            what = f"append {_range(sent.entries)}" if sent.entries else "heartbeat"
            return f"{what} after {_id(sent.prev)}, leads T{sent.vote.term}, committed {sent.committed}"
        case AppendResponse():
            return _append_response(sent)
        case SnapshotChunk():
            upto = sent.offset + len(sent.data)
            return f"snapshot up to {_id(sent.meta.last_log_id)}, bytes {sent.offset} to {upto} of {sent.meta.size_bytes}"
        case SnapshotChunkResponse():
            return "has installed the snapshot" if sent.installed else f"has {sent.next_offset} bytes of the snapshot"
        case TransferRequest(_, last):
            return f"asks it to take over leadership with {_id(last)}"
        case TransferResponse(_, accepted, reason):
            return "takes over" if accepted else f"does not take over ({reason})"
        case ReadIndexRequest():
            return "asks for the index of a read"
        case ReadIndexResponse(_, index, leader):
            return f"reads need index {index}" if index else f"is no leader; node {leader} may be"


def _append_response(sent: AppendResponse) -> str:
    if sent.accepted:
        return f"has up to {_id(sent.matching)} (T{sent.vote.term})"
    if sent.conflict.index:
        return f"lacks {_id(sent.conflict)}, has {_id(sent.last)} (T{sent.vote.term})"
    return f"rejects: is in T{sent.vote.term}"


def notice(node: SimNode, event: Notice) -> str:
    """Return a description of an event. Return "" if the event means nothing by itself. For
    messages, see `message`.
    """
    match event:
        case Booted(restored):
            recovery = restored.hard_state.recovery
            until = "" if recovery is None else f", recovering until {_id(recovery.until)}"
            return f"starts with {_vote(restored.hard_state.vote)}, log up to {_id(restored.last)}{until}"
        case Died(how):
            return _ENDS.get(how, how)
        case Wiped(how, until):
            return _WIPES.get(how, how) + (f" {_id(until)}" if until is not None else "")
        case MadeDurable():
            return f"on its disk now: {_vote(node.durable.hard_state.vote)}, log up to {_id(node.durable.last)}"
        case ClientWritesRequested(writes):
            return "; ".join(f"a client asks to {_write(write.data)}" for write in writes)
        case ReadsRequested(lease=lease):
            return f"a client asks to read by {'lease' if lease else 'read index'}"
        case Applied(upto):
            return f"has applied up to {_id(upto)}"
        case SnapshotBuilt(meta):
            return "" if meta is None else f"has built a snapshot up to {_id(meta.last_log_id)}"
        case SnapshotInstalled(meta):
            return f"its state is the snapshot up to {_id(meta.last_log_id)} now"
        case PeerReplaced(peer):
            return f"notices that node {peer.node_id} returned with a new incarnation"
        case _:
            return _request(event)


def _request(event: Notice) -> str:
    match event:
        case ElectRequested(pre_vote=pre_vote):
            return f"is asked to campaign {'with' if pre_vote else 'without'} pre-vote"
        case TransferLeaderRequested(to=to):
            return f"is asked to hand over leadership to node {to}"
        case SnapshotRequested():
            return "is asked for a snapshot"
        case PurgeLogRequested(upto=upto):
            return f"is asked to purge its log up to {upto}"
        case AllowNextRevertRequested(to=to, allow=allow):
            return f"is told that node {to} {'may' if allow else 'must not'} return with fewer entries"
        case BarrierRequested(exclude=exclude):
            return f"is asked for a barrier without node {', '.join(map(str, sorted(exclude)))}"
        case MembershipChangeRequested():
            return f"is asked for other members: {_members(event)}"
        case _:
            return ""


def _members(event: MembershipChangeRequested) -> str:
    parts = []
    if event.add_learners:
        parts.append(f"learners {sorted(peer.node_id for peer in event.add_learners)} more")
    if event.voters is not None:
        parts.append(f"voters {sorted(event.voters)}")
    return ", ".join(parts)


def done(commands: Sequence[Command]) -> Iterator[str]:
    """Yield descriptions of the important commands. Messages are described where they arrive."""
    for command in commands:
        match command:
            case SaveHardState(_, hard_state):
                yield f"writes {_vote(hard_state.vote)}"
            case AppendEntries(_, entries):
                yield f"writes {_range(entries)}"
            case TruncateLog(_, after):
                yield f"removes the entries after {after}"
            case PurgeLog(_, upto):
                yield f"purges up to {_id(upto)}"
            case ResetLog(_, upto):
                yield f"drops its log, continues after {_id(upto)}"
            case Respond(_, outcome) | RespondReads(_, outcome):
                yield _outcome(outcome)
            case RespondWrites(writes):
                yield f"answers the write of {', '.join(_id(log_id) for _ticket, log_id, _result in writes)}"
            case _:
                pass


def _outcome(outcome: Outcome) -> str:
    match outcome:
        case Refusal(code):
            return f"answers: {code.value}"
        case ReadOutcome(index):
            return f"answers the read as of {index}"
        case WriteOutcome(log_id) | CommitOutcome(log_id):
            return f"answers the write of {_id(log_id)}"
        case BarrierOutcome(log_id):
            return f"answers: barrier {_id(log_id)} holds"
        case _:
            return "answers: done" if outcome.observed else "answers: not seen to be done"


def _write(data: bytes) -> str:
    command = decode_command(data)
    if not isinstance(command, KvCommand):
        return f"write {len(data)} bytes"
    operation = command.operations[0]
    key = operation.key.decode(errors="replace")
    if operation.kind != PUT:
        return f"delete {key}"
    value = (operation.value or b"").decode(errors="replace")
    return f"write {key}={value}"


def _range(entries: Sequence[Entry]) -> str:
    first = entries[0]
    last = entries[-1]
    return _id(first.log_id) if first is last else f"{_id(first.log_id)} to {_id(last.log_id)}"


def _id(log_id: LogId) -> str:
    return f"T{log_id.term}.{log_id.index}" if log_id.index else "nothing"


def _vote(vote: Vote) -> str:
    if not vote.term:
        return "no vote"
    return f"term T{vote.term}" + (f", voted for node {vote.node_id}" if vote.node_id else "")
