"""The events that the core handles.

The runtime (or the simulator) passes them to `Engine.handle(event, now)` in the order in which they
happened.

Several events share these fields:

- `ticket` identifies the caller that gets the answer, and `wait_ms` is how long it waits for the effect.
- `expect` is the state that the node must be in. Otherwise the request is refused.
- `session` and `round` are numbers by which a leader matches an answer to what it has sent.

Source: openraft `engine/mod.rs`, `core/notification.rs`.
"""

from __future__ import annotations

from typing import final

import msgspec

from raft_engine.types.damage import Damage
from raft_engine.types.hard_state import HardState
from raft_engine.types.ids import Incarnation, IoId, LogIndex, Millis, NodeId, PeerId, Ticket
from raft_engine.types.log_id import LogId
from raft_engine.types.membership import NodeAddress
from raft_engine.types.messages import Message
from raft_engine.types.metrics import RuntimeFlags
from raft_engine.types.outcomes import NOTHING_EXPECTED, Expectation
from raft_engine.types.snapshot import SnapshotMeta


@final
class Ticked(msgspec.Struct, frozen=True):
    """Time has passed. Sent about five times per heartbeat interval; ignored while `enable_tick` is
    off.
    """


# --- from peers -----------------------------------------------------------------------------------


@final
class MessageReceived(msgspec.Struct, frozen=True):
    """A message for this incarnation. The transport has checked cluster and receiver."""

    sender: PeerId
    message: Message


class PeerConnected(msgspec.Struct, frozen=True):
    """The outgoing connection to `peer` is established, and the other side is that incarnation."""

    peer: PeerId


@final
class PeerLost(msgspec.Struct, frozen=True):
    """The connection to `peer` broke or failed. Messages in flight may be lost. May come
    repeatedly.
    """

    peer: PeerId
    reason: str


class PeerReplaced(msgspec.Struct, frozen=True):
    """Another incarnation answers at the address of `peer`: its node was wiped."""

    peer: PeerId
    seen: Incarnation


class PeerRolledBack(msgspec.Struct, frozen=True):
    """A peer runs on an older copy of its data directory and does not know it.

    The votes and entries that it acknowledged since are lost. The event may come repeatedly.
    """

    peer: PeerId
    why: str


# --- from the log, in the order of the commands ---------------------------------------------------


@final
class LogIoFlushed(msgspec.Struct, frozen=True):
    """Every log command up to `io_id`, inclusive, is durable."""

    io_id: IoId


# --- from the state machine -----------------------------------------------------------------------


@final
class Applied(msgspec.Struct, frozen=True):
    """Entries up to `upto`, inclusive, are applied. `results` has one item per entry of the `Apply`
    command, in order.
    """

    upto: LogId
    results: list[object]


class SnapshotBuilt(msgspec.Struct, frozen=True):
    """A build has ended, and the snapshot `meta` is durable.

    If `meta` is None, no snapshot was built. Then `failure` has the error, or is empty if the state
    machine has deferred the snapshot.
    """

    meta: SnapshotMeta | None
    failure: str = ""


class SnapshotChunkStored(msgspec.Struct, frozen=True):
    """A chunk was stored, or a gap was found. The first `next_offset` bytes of the snapshot are
    stored. `complete` means that all bytes are stored and verified.
    """

    sender: PeerId
    session: int
    round: int
    meta: SnapshotMeta
    next_offset: int
    complete: bool


class SnapshotInstalled(msgspec.Struct, frozen=True):
    """The snapshot has replaced the state machine."""

    meta: SnapshotMeta


class SnapshotOpened(msgspec.Struct, frozen=True):
    """The applied state is ready to be sent to `target` as the snapshot `meta`.

    This happens if the newest snapshot is a point, which has no data of its own that could be sent.
    """

    target: PeerId
    meta: SnapshotMeta


class ReservationChanged(msgspec.Struct, frozen=True):
    """The state after the entry `index` is kept for a node that will be rebuilt. With 0, no state is kept."""

    index: int


class SnapshotSendFailed(msgspec.Struct, frozen=True):
    """The snapshot for `target` could not be read (it was replaced or removed)."""

    target: PeerId
    session: int
    reason: str


class DiskWaited(msgspec.Struct, frozen=True):
    """A thread is waiting for the file or directory `what`. The event is repeated at every tick."""

    what: str
    waited_ms: Millis


class DamageChanged(msgspec.Struct, frozen=True):
    """The state machine is known to be damaged, or is intact again if `damage` is None."""

    damage: Damage | None


# --- from callers ---------------------------------------------------------------------------------


class ClientWrite(msgspec.Struct, frozen=True, gc=False):
    """A write and the ticket of its caller."""

    ticket: Ticket
    data: bytes


@final
class ClientWritesRequested(msgspec.Struct, frozen=True):
    """All writes that arrived since the last batch."""

    writes: list[ClientWrite]


class WriteRequested(msgspec.Struct, frozen=True):
    """One write that is appended only if the state of the leader matches `expect`. If `data` is
    None, the entry is blank and has `marker` as its data.

    `ticket` is answered when the entry is applied, and `commit_ticket` as soon as the entry is
    committed. `commit_ticket` is None if no caller waits for the commit.
    """

    ticket: Ticket
    data: bytes | None
    expect: Expectation = NOTHING_EXPECTED
    commit_ticket: Ticket | None = None
    marker: bytes = b""


@final
class ReadsRequested(msgspec.Struct, frozen=True):
    """All reads of one kind that arrived since the last batch.

    With `lease`, the lease of the leader is enough. Otherwise a round of heartbeats confirms the
    leader (read index).
    """

    tickets: list[Ticket]
    lease: bool
    wait_ms: Millis


class ElectRequested(msgspec.Struct, frozen=True):
    ticket: Ticket
    pre_vote: bool
    wait_ms: Millis
    expect: Expectation = NOTHING_EXPECTED


class HeartbeatRequested(msgspec.Struct, frozen=True):
    ticket: Ticket
    wait_ms: Millis
    expect: Expectation = NOTHING_EXPECTED


class SnapshotRequested(msgspec.Struct, frozen=True):
    """A request for a snapshot. `is_lost` means that the snapshot store has lost the newest
    snapshot, so one is built even if nothing was applied since. With `keeps_log`, no purge by policy follows.
    """

    ticket: Ticket
    wait_ms: Millis
    expect: Expectation = NOTHING_EXPECTED
    is_lost: bool = False
    keeps_log: bool = False


class PurgeLogRequested(msgspec.Struct, frozen=True):
    """A request to purge the log up to and including `upto`. If the snapshot ends earlier, the
    purge stops there, unless `strict` is set, in which case the request is refused.
    """

    ticket: Ticket
    upto: LogIndex
    strict: bool
    wait_ms: Millis
    expect: Expectation = NOTHING_EXPECTED


@final
class TransferLeaderRequested(msgspec.Struct, frozen=True):
    """A request to transfer leadership. If `to` is `NOBODY`, the leader chooses the target."""

    ticket: Ticket
    to: NodeId
    wait_ms: Millis
    expect: Expectation = NOTHING_EXPECTED


class StepDownRequested(msgspec.Struct, frozen=True):
    """Make the leader step down, provided that a committed configuration has removed it."""

    ticket: Ticket
    expect: Expectation = NOTHING_EXPECTED


class AllowNextRevertRequested(msgspec.Struct, frozen=True):
    """A request to give or withdraw the permission to revert.

    With a `ttl_ms` of 0, the permission is valid until it is used or withdrawn, or leadership is
    lost.
    """

    ticket: Ticket
    to: NodeId
    allow: bool
    ttl_ms: Millis
    expect: Expectation = NOTHING_EXPECTED


class BarrierRequested(msgspec.Struct, frozen=True):
    """Append a no-op and answer when enough voters outside `exclude` hold it. `marker` is stored in
    the entry's data.
    """

    ticket: Ticket
    exclude: frozenset[NodeId]
    wait_ms: Millis
    marker: bytes = b""
    expect: Expectation = NOTHING_EXPECTED


class MembershipChangeRequested(msgspec.Struct, frozen=True):
    """One change of the members: add learners, set addresses, change voters, remove members.

    `voters` is the wanted set, or None to keep the current set. `add_voters` and `remove_voters`
    are relative to that set, so that two operators may change voters at once. A new voter must be a
    learner, or be listed in `add_learners`. With `retain`, removed voters become learners.
    `remove_members` removes both voters and learners. With `blocking`, the answer comes when added
    learners have caught up. `level` raises the cluster's level, and never lowers it.
    """

    ticket: Ticket
    wait_ms: Millis
    voters: frozenset[NodeId] | None = None
    retain: bool = False
    add_learners: dict[PeerId, NodeAddress] = msgspec.field(default_factory=dict)
    remove_learners: frozenset[NodeId] = frozenset()
    blocking: bool = True
    add_voters: frozenset[NodeId] = frozenset()
    remove_voters: frozenset[NodeId] = frozenset()
    remove_members: frozenset[NodeId] = frozenset()
    set_addresses: dict[NodeId, NodeAddress] = msgspec.field(default_factory=dict)
    expect: Expectation = NOTHING_EXPECTED
    level: int = 0


class Excluded(msgspec.Struct, frozen=True):
    """This node runs on an older copy of its data directory: it must not participate."""

    why: str


class CopyConfirmed(msgspec.Struct, frozen=True):
    """The other voters have confirmed what a copied directory must contain (`copy_confirmation`):
    the node participates with this hard state.
    """

    ticket: Ticket
    hard_state: HardState


class RuntimeFlagsChanged(msgspec.Struct, frozen=True):
    flags: RuntimeFlags


class ShutdownRequested(msgspec.Struct, frozen=True):
    """Answer every open ticket; no command follows."""

    reason: str


LocalEvent = (
    Ticked
    | PeerConnected
    | PeerLost
    | PeerReplaced
    | PeerRolledBack
    | LogIoFlushed
    | Applied
    | SnapshotBuilt
    | SnapshotChunkStored
    | SnapshotInstalled
    | SnapshotOpened
    | ReservationChanged
    | SnapshotSendFailed
    | DamageChanged
    | DiskWaited
    | ClientWritesRequested
    | WriteRequested
    | ReadsRequested
    | ElectRequested
    | HeartbeatRequested
    | SnapshotRequested
    | PurgeLogRequested
    | TransferLeaderRequested
    | StepDownRequested
    | AllowNextRevertRequested
    | BarrierRequested
    | MembershipChangeRequested
    | Excluded
    | CopyConfirmed
    | RuntimeFlagsChanged
    | ShutdownRequested
)
"""Every event but a peer's message: those of the workers, the connections, the clock and the callers."""

Event = MessageReceived | LocalEvent
