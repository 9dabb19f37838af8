"""The results of requests. A request that did nothing is never reported as a success.

Source: openraft `errors/`, `raft/trigger.rs`; contract of the management endpoint, section 2.
"""

from __future__ import annotations

import enum

import msgspec

from raft_engine.types.hints import HintStep, keep_steps
from raft_engine.types.ids import LogIndex, NodeId
from raft_engine.types.log_id import LogId


class RefusalCode(enum.StrEnum):
    """The reason why a request was refused. The values are stable, so scripts may match on them."""

    NOT_LEADER = "not_leader"
    NO_LEADER = "no_leader"
    NO_QUORUM = "no_quorum"
    NOT_VOTER = "not_voter"
    IS_LEADER = "is_leader"
    NODE_NOT_FOUND = "node_not_found"
    TARGET_LAGGING = "target_lagging"
    TARGET_UNREACHABLE = "target_unreachable"
    TARGET_REFUSED = "target_refused"
    TRANSFER_IN_PROGRESS = "transfer_in_progress"
    TRANSFER_TIMED_OUT = "transfer_timed_out"
    ELECTION_LOST = "election_lost"
    PRE_VOTE_REFUSED = "pre_vote_refused"
    RECOVERING = "recovering"
    BLANK = "blank"
    NO_SNAPSHOT = "no_snapshot"
    BEYOND_SNAPSHOT = "beyond_snapshot"
    SNAPSHOT_DEFERRED = "snapshot_deferred"
    QUORUM_IMPOSSIBLE = "quorum_impossible"
    LEADERSHIP_LOST = "leadership_lost"
    CHANGE_IN_PROGRESS = "change_in_progress"
    LEARNER_NOT_FOUND = "learner_not_found"
    EMPTY_MEMBERSHIP = "empty_membership"
    ALREADY_INITIALIZED = "already_initialized"
    PRECONDITION_FAILED = "precondition_failed"
    OUTCOME_UNKNOWN = "outcome_unknown"
    """The entry was accepted, but it is not known whether it was committed."""
    OVERLOADED = "overloaded"
    TIMED_OUT = "timed_out"
    SHUTTING_DOWN = "shutting_down"
    NO_SPACE = "no_space"
    """A write of keys would use the disk reserve. Only a node's endpoint refuses for this reason."""


class Refusal(msgspec.Struct, frozen=True):
    """The answer to a request that was refused, or whose result is unknown.

    Attributes:
        code: The reason.
        detail: An explanation for people.
        leader: The leader's id, if known.
        hint: What to do, or "".
        extra: Further facts, which depend on the code.
        hint_steps: The hint as steps with argument lists. It is empty if the hint is a single sentence.
    """

    code: RefusalCode
    detail: str
    leader: NodeId | None = None
    hint: str = ""
    extra: dict[str, object] = msgspec.field(default_factory=dict)
    hint_steps: tuple[HintStep, ...] = ()

    def __post_init__(self) -> None:
        keep_steps(self, self.hint)  # fills `hint_steps`, although the struct is frozen


class WriteOutcome(msgspec.Struct, frozen=True, gc=False):
    """The result of a write that is durable on a quorum and applied on this node.

    Attributes:
        log_id: The id of its entry.
        result: What the state machine returned for it.
    """

    log_id: LogId
    result: object


class CommitOutcome(msgspec.Struct, frozen=True):
    """The entry is durable on a quorum, so it will be applied. It may not be applied yet."""

    log_id: LogId


class ReadOutcome(msgspec.Struct, frozen=True):
    """A read of the state machine is now linearizable, and reflects at least `index`."""

    index: LogIndex


class TriggerOutcome(msgspec.Struct, frozen=True):
    """The result of a trigger or a membership change.

    Attributes:
        changed: False if the requested state existed already.
        observed: False if the request was accepted, but its effect was not seen in time.
        detail: A description for people.
        effective: What was actually done, such as the index up to which the log was purged.
    """

    changed: bool
    observed: bool
    detail: str = ""
    effective: dict[str, object] = msgspec.field(default_factory=dict)


class BarrierOutcome(msgspec.Struct, frozen=True):
    """The result of `Raft.barrier`.

    Attributes:
        log_id: The id of the blank entry.
        acked_by: The nodes that have it on disk, none of them excluded.
    """

    log_id: LogId
    acked_by: tuple[NodeId, ...]


class Expectation(msgspec.Struct, frozen=True):
    """The state that a request requires. If the actual state differs, the request is refused
    without any effect.

    A field that is None is not compared.

    Attributes:
        term: The node's current term.
        leader: The id of the leader.
        membership_log_id: The entry of the effective membership.
        last_log_id: The last entry of the log.
    """

    term: int | None = None
    leader: NodeId | None = None
    membership_log_id: LogId | None = None
    last_log_id: LogId | None = None


NOTHING_EXPECTED = Expectation()

Outcome = WriteOutcome | CommitOutcome | ReadOutcome | TriggerOutcome | BarrierOutcome | Refusal
