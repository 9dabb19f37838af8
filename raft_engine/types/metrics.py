"""The metrics of a node.

Source: openraft `metrics/raft_metrics.rs`; contract of the management endpoint.
"""

from __future__ import annotations

import enum

import msgspec

from raft_engine.types.hard_state import Recovery
from raft_engine.types.hints import HintStep, keep_steps
from raft_engine.types.ids import Millis, NodeId, PeerId, Term
from raft_engine.types.log_id import BEFORE_LOG, LogId
from raft_engine.types.membership import StoredMembership
from raft_engine.types.vote import NO_VOTE, Vote


class ServerState(enum.StrEnum):
    """The role of a node, derived from vote and membership."""

    LEARNER = "learner"
    FOLLOWER = "follower"
    CANDIDATE = "candidate"
    LEADER = "leader"
    SHUTDOWN = "shutdown"


class ReplicationState(enum.StrEnum):
    """The state of replication to one target."""

    PROBE = "probe"
    REPLICATE = "replicate"
    SNAPSHOT = "snapshot"
    UNREACHABLE = "unreachable"
    FENCED = "reverted"


class ReplicationMetrics(msgspec.Struct, frozen=True):
    """The progress of one member, as the leader sees it.

    Attributes:
        peer: The member.
        matching: The last entry that the member is known to hold.
        lag: The number of entries that the member lacks.
        state: One of `probe`, `replicate`, `snapshot`, `unreachable` and `reverted`.
        last_ack_ms_ago: The age of the member's last answer, or None.
        revert_armed_ms: How long the member's permission to revert still lasts, or None if it has
            none. To revert is to come back with fewer entries than it had acknowledged.
        snapshot_sent_bytes: How much of a snapshot in transfer the member has received.
        snapshot_size_bytes: The size of that snapshot.
        round_trip_ms: The median time in which the member has answered the last 15 heartbeats. It is None
            until five were answered, and while the member is unreachable.
        round_trip_min_ms: The shortest of those times, which load affects least.
    """

    peer: PeerId
    matching: LogId
    lag: int
    state: ReplicationState
    last_ack_ms_ago: Millis | None
    revert_armed_ms: Millis | None
    snapshot_sent_bytes: int = 0
    snapshot_size_bytes: int = 0
    round_trip_ms: Millis | None = None
    round_trip_min_ms: Millis | None = None


class Alarm(msgspec.Struct, frozen=True):
    """A problem that an operator must know about.

    Attributes:
        code: A stable name in snake case, such as `no_quorum`.
        detail: The explanation.
        hint: What to do, or "".
        node: The node concerned, if the alarm names one.
        hint_steps: The hint as steps with argument lists. It is empty if the hint is a single sentence.
    """

    code: str
    detail: str
    hint: str = ""
    node: NodeId | None = None
    hint_steps: tuple[HintStep, ...] = ()

    def __post_init__(self) -> None:
        keep_steps(self, self.hint)


class RuntimeFlags(msgspec.Struct, frozen=True):
    """The timer switches that can change at run time. They never affect a trigger, such as an
    election that an operator requests.

    Attributes:
        enable_tick: All timers of elections and heartbeats.
        enable_heartbeat: The leader's periodic heartbeats.
        enable_elect: Elections after an election timeout.
        enable_pre_vote: The pre-vote before such an election.
    """

    enable_tick: bool = True
    enable_heartbeat: bool = True
    enable_elect: bool = True
    enable_pre_vote: bool = True


class RestoringMetrics(msgspec.Struct, frozen=True):
    """Progress of installing a leader's snapshot into the state machine."""

    snapshot: LogId
    restored_bytes: int
    size_bytes: int


class RaftMetrics(msgspec.Struct, frozen=True):
    """A consistent view of one engine at one moment.

    Attributes:
        me: The id and incarnation of this node.
        state: Its role.
        term: Its current term.
        vote: Its vote in that term.
        leader: The leader that it knows, or None.
        last_log: The last entry of its log.
        committed: The last entry that it holds and knows to be committed. This is not restored from
            disk, and corresponds to both `local_committed` and `cluster_committed` of openraft.
        applied: The last entry applied to the state machine.
        snapshot: The last entry in the newest snapshot.
        purged: The last entry deleted from the log.
        membership: The effective membership, which may not be committed yet.
        committed_membership: The last committed membership.
        recovery: Set while the node catches up after a wipe.
        building_snapshot: Whether a snapshot is being built.
        restoring: The progress of installing a snapshot from the leader, or None.
        transfer_to: The target of a leadership transfer in progress, or None.
        last_quorum_acked_ms_ago: On the leader, the age of the last answer from a quorum.
        replication: On the leader, the progress of each member; otherwise None.
        alarms: The problems that need an operator.
        runtime_flags: The timer switches.
        fatal: The error that stopped the engine, or None.
        out_of_service: Why the node serves no reads or writes although it runs, or "". Its state
            machine is damaged, or is not verified yet.
        snapshot_is_point: Whether the newest snapshot is a point. A point has no copy of the data,
            and only names the last entry that is safely stored in the state machine's own files.
        waiting_ms: On the leader, for each member, how long the oldest entry that it lacks has
            waited. For the leader itself, a committed entry waits until it is applied.
        stalled_members: On the leader, the members whose wait has reached `stall_timeout_ms`, and
            the leader itself while it is out of service.
        held_up_by: A description of the disk stall that keeps this node from storing or applying
            entries, or "".
        stalled_recently: Whether, within the last 20 times `stall_timeout_ms`, this node has waited for
            its disk long enough for a leader to hand over.
    """

    me: PeerId
    state: ServerState
    term: Term = Term(0)
    vote: Vote = NO_VOTE
    leader: NodeId | None = None
    last_log: LogId = BEFORE_LOG
    committed: LogId = BEFORE_LOG
    applied: LogId = BEFORE_LOG
    snapshot: LogId = BEFORE_LOG
    purged: LogId = BEFORE_LOG
    membership: StoredMembership = StoredMembership()
    committed_membership: StoredMembership = StoredMembership()
    recovery: Recovery | None = None
    building_snapshot: bool = False
    restoring: RestoringMetrics | None = None
    transfer_to: NodeId | None = None
    last_quorum_acked_ms_ago: Millis | None = None
    replication: dict[NodeId, ReplicationMetrics] | None = None
    alarms: tuple[Alarm, ...] = ()
    runtime_flags: RuntimeFlags = RuntimeFlags()
    fatal: str | None = None
    out_of_service: str = ""
    snapshot_is_point: bool = False
    waiting_ms: dict[int, Millis] = {}
    stalled_members: tuple[int, ...] = ()
    held_up_by: str = ""
    stalled_recently: bool = False


class Outline(msgspec.Struct, frozen=True, gc=False):
    """The fields of `RaftMetrics` that single writes and reads need. They are cheaper than the complete metrics."""

    leader: NodeId | None
    applied: LogId
    membership: StoredMembership
    out_of_service: str
    recovery: Recovery | None
    is_removed: bool


def is_removed(seen: Outline | RaftMetrics) -> bool:
    """Return whether an engine has learned that its node was removed."""
    return seen.is_removed if isinstance(seen, Outline) else any(alarm.code == "removed" for alarm in seen.alarms)
