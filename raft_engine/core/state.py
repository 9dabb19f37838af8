"""The state of a node: what is stored, its role, and pending requests.

Invariants (checked by `invariants.check`): purged <= snapshot <= applied <= committed <= last;
flushed <= last; the vote never decreases. The role is derived from vote, candidate and membership,
never stored.
Source: Raft paper figure 2; openraft `raft_state/`.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable
from dataclasses import dataclass, field
from typing import Final, final

import msgspec

from raft_engine.common.texts.wording import voter_sets
from raft_engine.config import Config
from raft_engine.core.candidate import CandidateState
from raft_engine.core.events import ClientWrite
from raft_engine.core.leader import LeaderState
from raft_engine.core.log_ids import LogIdList
from raft_engine.types.damage import Damage, Fitness
from raft_engine.types.hard_state import HardState, Recovery
from raft_engine.types.ids import NOBODY, IoId, LogIndex, Millis, NodeId, PeerId, Term, Ticket
from raft_engine.types.log_id import BEFORE_LOG, LogId
from raft_engine.types.membership import Membership, StoredMembership
from raft_engine.types.messages import Message
from raft_engine.types.metrics import RuntimeFlags, ServerState
from raft_engine.types.outcomes import Expectation, Outcome, Refusal, RefusalCode
from raft_engine.types.snapshot import NO_SNAPSHOT, SnapshotMeta
from raft_engine.types.vote import Vote


class Restored(msgspec.Struct, frozen=True):
    """The stored state at start. `applied` is the last entry in the state machine, from a snapshot
    or by its own storage.

    `memberships` are the memberships in the live log, in order. A run is a series of entries from the
    same leader, and each of `runs` is (first index, term, node id).
    """

    hard_state: HardState = HardState()
    purged: LogId = BEFORE_LOG
    last: LogId = BEFORE_LOG
    runs: tuple[tuple[LogIndex, Term, NodeId], ...] = ()
    memberships: tuple[StoredMembership, ...] = ()
    snapshot: SnapshotMeta = NO_SNAPSHOT
    applied: LogId = BEFORE_LOG
    excluded: str = ""
    """Why this node must not participate, or an empty string if it may."""
    stretches: tuple[tuple[int, int], ...] = ()
    """Consecutive parts of the log, each as its last index and its size in bytes (`LogSizes`)."""
    first_read_id: int = 0
    """Where the read ids of this start begin. It must lie far from the ids of earlier starts, because a leader
    may still answer their requests. It does not come from the core's `random`, which may repeat itself.
    """
    known_committed: LogId = BEFORE_LOG
    """An entry that an earlier run knew to be committed. It may be later than `applied`."""


READ_IDS: Final = 1 << 40
"""A real node begins its read ids at a random number below this."""
SESSIONS_PER_TERM: Final = 1 << 32
_TERMS_IN_SESSIONS: Final = 1 << 30
"""The terms that session numbers tell apart, so that a session fits into a signed number of 64 bits."""

# Actions that wait until the log is durable. Writes of the log are numbered (`RaftState.next_io`),
# and `RaftState.when_flushed` makes an action wait for the newest write.


@final
class SendWhenFlushed(msgspec.Struct, frozen=True):
    """A vote or acknowledgement, which is sent only when it is durable."""

    target: PeerId
    message: Message


class OwnVoteFlushed(msgspec.Struct, frozen=True):
    """The candidate's vote for itself counts from now on."""

    term: Term


class VoteFlushed(msgspec.Struct, frozen=True):
    vote: Vote


@final
class EntriesFlushed(msgspec.Struct, frozen=True):
    upto: int


class PurgeFlushed(msgspec.Struct, frozen=True):
    upto: LogId


class RespondWhenFlushed(msgspec.Struct, frozen=True):
    """The change that a caller requested is durable."""

    ticket: Ticket
    outcome: Outcome


class InstallWhenFlushed(msgspec.Struct, frozen=True):
    """The leader's snapshot may replace the state: its term is durable."""

    meta: SnapshotMeta


FlushAction = (
    SendWhenFlushed | OwnVoteFlushed | VoteFlushed | EntriesFlushed | PurgeFlushed | InstallWhenFlushed | RespondWhenFlushed
)


@dataclass(slots=True)
class PurgeWaiter:
    """A caller that asked for a purge up to `requested`, and is answered when the log is purged up to `upto`."""

    ticket: Ticket
    requested: int
    upto: int
    deadline: Millis


@dataclass(slots=True)
class SnapshotWaiter:
    """A caller that waits for a snapshot that covers the index `need`."""

    ticket: Ticket
    need: int
    deadline: Millis


@dataclass(slots=True)
class ElectWaiter:
    ticket: Ticket
    deadline: Millis


@dataclass(slots=True)
class TransferWaiter:
    ticket: Ticket
    to: NodeId
    from_term: Term
    deadline: Millis


@dataclass(slots=True)
class HandedOver:
    """Writes held during a transfer to `to`. They are answered when the new leader is known, or at
    `deadline`.
    """

    to: NodeId
    writes: list[ClientWrite]
    deadline: Millis


@dataclass(slots=True)
class ReadWaiter:
    """Reads of this node that were requested together. `index` is 0 until the leader has returned
    the read index.
    """

    tickets: list[Ticket]
    index: int
    deadline: Millis


@dataclass(slots=True)
class RaftState:
    """The state that all rules read and write."""

    config: Config
    me: PeerId
    random: Callable[[], float]
    """Returns a random number in [0, 1), the only source of randomness in the core."""
    vote: Vote
    flushed_vote: Vote
    """The newest vote that is durable."""
    log: LogIdList
    flushed: int
    """The index of the last entry that is durable on this node."""
    committed: int
    applied: LogId
    apply_submitted: int
    """The index of the last entry that was given to the state machine, which may not have applied it yet."""
    snapshot: SnapshotMeta
    memberships: list[StoredMembership]
    """The configurations, starting with the newest configuration that is known to be committed. The
    last configuration is effective (dissertation 4.1).
    """
    recovery: Recovery | None
    """The entry that this node must hold again after a loss of data, or None (`participation`)."""
    flags: RuntimeFlags = field(default_factory=RuntimeFlags)
    shut_down: bool = False
    committed_before_start: int = 0
    """The log up to this index was committed before this start, although `committed` may still be lower."""

    # -- damage and stalls -------------------------------------------------------------------------

    damage: Damage | None = None
    """What is wrong with the state machine. The rules are in `damage`."""
    stall: str = ""
    """How the disk is stalled, or "" if it is not. The rules are in `stalling`."""
    stalled_at: Millis | None = None
    """When the disk was last seen stalled, or None if that was too long ago to matter."""
    log_waited_ms: Millis = 0.0
    """For how long the log has had pending writes without completing any."""
    flushed_io_at_tick: int = 0
    """The value of `flushed_io` at the last tick. A different value shows that a write has completed since."""
    log_took_ms: Millis = 0.0
    """The value of `log_waited_ms` when the log last completed a write."""
    log_was_slow_at: Millis = float("-inf")
    """When a long wait for the log has last ended (`stalling`, rule 6)."""
    apply_waited_ms: Millis = 0.0
    """For how long committed entries have waited without any of them being applied."""
    applied_at_tick: int = 0
    """The applied index at the last tick."""
    fitness: int = 0
    """The `Fitness` that follows from damage, stalls and `flags`. It is stored because every reply contains it."""

    # -- role and elections ------------------------------------------------------------------------

    leader: LeaderState | None = None
    candidate: CandidateState | None = None
    known_leader: NodeId | None = None
    outgoing_leader: NodeId | None = None
    """The leader that requested the current election in order to transfer its leadership. That
    leader holds requests until the new leader is known. So callers are sent to that leader, instead
    of being refused for lack of a leader.
    """
    promised_to: NodeId | None = None
    promised_until: Millis = 0.0
    """Until this time, this node votes for no candidate except `promised_to`, because that leader
    may serve reads based on this promise. The promise remains valid when this node forgets the
    leader or campaigns. It is not stored, so a node that restarts assumes that it has just made
    one, and `promised_to` is None.
    """
    election_deadline: Millis = 0.0
    vote_io: int = 0
    """The number of the write that stores the newest vote."""
    round_factor: int = 1
    """How many election timeouts a round of votes lasts. The rules are in `election_backoff`."""
    lengthened_term: int = 0
    """The term in which `round_factor` was last doubled."""
    timed_out_term: int = 0
    """The term of this node's last round of votes that has timed out."""
    seen_greater_log: bool = False
    """Whether a voter has refused this node's current round because that voter has more entries."""
    is_removed: bool = False
    """A quorum of the known voters reports that this node is no longer a member."""
    refused_term: int = 0
    """The latest term in which this node refused a candidate that lacks entries. This node's next
    campaign uses a later term, because that candidate has already voted for itself in the refused
    term.
    """
    ticked_at: Millis = 0.0
    woke_at: Millis = float("-inf")
    """When this node last noticed that it had been suspended or starved. Messages that arrived
    meanwhile are still unread."""
    elect_waiter: ElectWaiter | None = None
    transfer_waiter: TransferWaiter | None = None
    led_upto: LogId = BEFORE_LOG
    """The end of the log when this process last stopped leading."""

    # -- peers -------------------------------------------------------------------------------------

    connected: set[PeerId] = field(default_factory=set)
    last_session: int = 0
    """The number of the latest replication session that this node has begun. Each term has its own numbers."""
    excluded: dict[PeerId, str] = field(default_factory=dict)
    """The nodes that count for no quorum, with the reason. This node itself is a key while it must
    not participate. `participation` has the rules, and the code that changes this field.
    """

    # -- writes of the log -------------------------------------------------------------------------

    last_io: int = 0
    """The number of the last write of the log that was issued. Those up to `flushed_io` are durable."""
    flushed_io: int = 0
    pending_io: deque[tuple[int, FlushAction]] = field(default_factory=deque)
    """The waiting actions, by the number of the write that they wait for. The Engine executes an
    action when `flushed_io` reaches that number.
    """

    # -- clients' writes ---------------------------------------------------------------------------

    writes: deque[tuple[int, Ticket]] = field(default_factory=deque)
    """(index, ticket) of writes appended here that are not applied. They are kept when leadership
    is lost, since they may still be committed."""
    commit_waiters: deque[tuple[int, Ticket]] = field(default_factory=deque)
    """(index, ticket) of writes whose callers wait for the commit."""
    handed_over: HandedOver | None = None
    """The writes held by this node when it transferred its leadership, and those that arrive before
    the next leader is known."""

    # -- purging -----------------------------------------------------------------------------------

    purge_upto: LogId = BEFORE_LOG
    """The entry up to which purging is scheduled or done. No entry at or below its index is read
    any more.
    """
    purge_submitted: LogId = BEFORE_LOG
    """The end of the last purge that was given to the log."""
    purged: LogId = BEFORE_LOG
    """Durably purged up to here."""
    keeps_entries_for_targets: bool = False
    """Whether the last purge by policy has left entries for a target (`purging`, rule 4)."""
    keeps_log: bool = False
    """Whether the policy leaves out its purge after the snapshot in progress (`purging`, rule 5)."""
    reserved_at: int = 0
    """The last entry of the state that is kept for a node that will be rebuilt, or 0 (`purging`, rule 4)."""
    purge_waiters: list[PurgeWaiter] = field(default_factory=list)

    # -- snapshots ---------------------------------------------------------------------------------

    building_snapshot: bool = False
    snapshot_attempt_index: int = 0
    """The applied index when the last build of a snapshot began, whether or not it succeeded."""
    snapshot_attempt_log_bytes: int = 0
    """The running size of the log (`LogSizes`) at the entry `snapshot_attempt_index`."""
    snapshot_begun_at: Millis = 0.0
    snapshot_pause_until: Millis = 0.0
    """The policy builds no snapshot before this time (`snapshotting`, rule 4)."""
    snapshot_requested_upto: int = 0
    """The highest index that a request wants a snapshot to cover, even if its caller no longer waits."""
    snapshot_waiters: list[SnapshotWaiter] = field(default_factory=list)
    receiving: SnapshotMeta | None = None
    """The snapshot whose chunk was last passed to the store."""
    installing: SnapshotMeta | None = None
    installing_for: tuple[PeerId, int, int] | None = None
    """(leader, session, round) to answer when the snapshot in `installing` is in place."""

    # -- reads -------------------------------------------------------------------------------------

    read_waiters: dict[int, ReadWaiter] = field(default_factory=dict)
    last_read_id: int = 0
    """The id of the latest read. The ids start after `Restored.first_read_id`."""
    pending_read_request: int = 0
    """The id of the unanswered `ReadIndexRequest`, or 0 if there is none. It is the id of the newest
    read that the request is for.
    """
    read_asked_of: NodeId = NOBODY
    """The node to which the latest `ReadIndexRequest` was sent."""
    read_asked_at: Millis = 0.0
    """When that request was sent."""

    # -- derived -----------------------------------------------------------------------------------

    @property
    def term(self) -> Term:
        return self.vote.term

    @property
    def effective(self) -> StoredMembership:
        return self.memberships[-1]

    @property
    def membership(self) -> Membership:
        return self.memberships[-1].membership

    @property
    def is_blank(self) -> bool:
        """Whether this node belongs to no cluster yet. It then neither votes nor campaigns."""
        return self.membership.is_empty and self.recovery is None

    @property
    def is_voter(self) -> bool:
        return self.membership.is_voter(self.me)

    def server_state(self) -> ServerState:
        """Return the role."""
        if self.shut_down:
            return ServerState.SHUTDOWN
        if self.leader is not None:
            return ServerState.LEADER
        if self.candidate is not None and not self.candidate.pre_vote:
            return ServerState.CANDIDATE
        return ServerState.FOLLOWER if self.is_voter else ServerState.LEARNER

    def members_in_words(self) -> str:
        """Return the membership for a message: `voters 1, 2 and 3 (learners: 4)`."""
        return voter_sets(self.membership.configs, self.membership.learners)

    def committed_membership(self) -> StoredMembership:
        """Return the newest configuration at or below the commit index."""
        committed = [stored for stored in self.memberships if stored.log_id.index <= self.committed]
        return committed[-1] if committed else StoredMembership()

    # -- helpers -----------------------------------------------------------------------------------

    def next_io(self) -> IoId:
        self.last_io += 1
        return IoId(self.last_io)

    def begin_sessions_of_term(self) -> None:
        """Continue with the session numbers that belong to the present term.

        A delayed answer to a snapshot carries the follower's present vote, so only its session shows that it is
        meant for an earlier process. One process leads a term, so no other process uses these numbers.
        """
        self.last_session = (self.term % _TERMS_IN_SESSIONS) * SESSIONS_PER_TERM

    def next_session(self) -> int:
        self.last_session += 1
        return self.last_session

    def when_flushed(self, action: FlushAction) -> None:
        """Execute `action` when every write issued so far is durable."""
        self.pending_io.append((self.last_io, action))

    def hard_state(self) -> HardState:
        return HardState(self.vote, self.recovery)

    def election_timeout(self) -> Millis:
        """Return a random timeout in [min, max) (Raft paper 5.2). A damaged node waits longer."""
        low = self.config.election_timeout_min_ms
        high = self.config.election_timeout_max_ms
        timeout = low + (high - low) * self.random()
        return timeout if self.damage is None else timeout + high

    def stall_holds_up_entries(self) -> bool:
        """Return whether the disk is stalled, and entries have waited a whole timeout to be stored or applied."""
        return bool(self.stall) and max(self.log_waited_ms, self.apply_waited_ms) >= self.config.stall_timeout_ms

    def update_fitness(self) -> None:
        """Set `fitness` after a change of `damage`, `flags` or the stall."""
        was_stalled_recently = self.stalled_at is not None
        if self.stall:
            self.fitness = int(Fitness.STALLED)
        elif self.damage is not None:
            self.fitness = int(self.damage.fitness)
        elif not self.flags.enable_elect or was_stalled_recently:
            self.fitness = int(Fitness.DRAINED)
        else:
            self.fitness = int(Fitness.FIT)

    def why_out_of_service(self) -> Refusal | None:
        """Return the refusal of a node that must not answer from its state machine, or None.

        A leader that no fitter voter can replace serves as the last resort, provided that its state machine
        detects every wrong answer (`Fitness.DAMAGED`; rule 5 in `damage`).
        """
        damage = self.damage
        if damage is None:
            return None
        cannot_hand_over = self.leader is not None and self.leader.has_no_successor
        if damage.fitness is Fitness.DAMAGED and cannot_hand_over:
            return None
        detail = f"node {self.me.node_id} is out of service: {damage.why}"
        return Refusal(RefusalCode.RECOVERING, detail, self.known_leader, hint="ask another node")

    def refuse_not_leader(self) -> Refusal:
        """Return the refusal for a request that only a leader can execute."""
        me = self.me.node_id
        leader = self.known_leader or self.outgoing_leader
        if leader is None or leader == me or self._is_gone(leader):
            return Refusal(RefusalCode.NO_LEADER, f"node {me} knows no leader in term {self.term}")
        if self.known_leader is None:
            detail = f"node {me} does not lead; node {leader} is transferring its leadership (term {self.term})"
        else:
            detail = f"node {me} does not lead; node {leader} does (term {self.term})"
        return Refusal(RefusalCode.NOT_LEADER, detail, leader=leader)

    def _is_gone(self, leader: NodeId) -> bool:
        """Return whether the effective configuration lacks `leader`: no caller should be sent to a
        leader that is being removed.
        """
        return not self.membership.is_empty and not self.membership.names(leader)

    def unexpected(self, expect: Expectation) -> Refusal | None:
        """Return the refusal for the first part of `expect` that does not hold, or None if all parts hold."""
        if expect.term is not None and expect.term != self.term:
            which = "term"
            wrong = f"term is {self.term}, not {expect.term}"
        elif expect.leader is not None and expect.leader != self.known_leader:
            which = "leader"
            wrong = f"leader is {self.known_leader or 'unknown'}, not {expect.leader}"
        elif expect.membership_log_id is not None and expect.membership_log_id != self.effective.log_id:
            which = "membership_log_id"
            wrong = f"membership was set by {self.effective.log_id}, not {expect.membership_log_id}"
        elif expect.last_log_id is not None and expect.last_log_id != self.log.last:
            which = "last_log_id"
            wrong = f"the log ends with {self.log.last}, not {expect.last_log_id}"
        else:
            return None
        return Refusal(
            RefusalCode.PRECONDITION_FAILED,
            f"{wrong}; nothing was changed",
            self.known_leader,
            hint="read the current status, then decide again",
            extra={"expectation": which},
        )


def restore(config: Config, me: PeerId, restored: Restored, random: Callable[[], float], now: Millis) -> RaftState:
    """Return the state of a node that starts with what was stored."""
    applied = max(restored.applied, restored.snapshot.last_log_id)
    assert restored.last.index >= applied.index, "the log must not end before what is applied: reset it first"
    memberships = _memberships_since_snapshot(restored)
    vote = restored.hard_state.vote
    state = RaftState(
        config=config,
        me=me,
        random=random,
        vote=vote,
        flushed_vote=vote,
        log=LogIdList(restored.purged, restored.last, restored.runs, restored.stretches),
        flushed=restored.last.index,
        committed=applied.index,
        applied=applied,
        apply_submitted=applied.index,
        snapshot=restored.snapshot,
        memberships=memberships,
        recovery=restored.hard_state.recovery,
        flags=RuntimeFlags(config.enable_tick, config.enable_heartbeat, config.enable_elect, config.enable_pre_vote),
        purge_upto=restored.purged,
        purge_submitted=restored.purged,
        purged=restored.purged,
        snapshot_attempt_index=restored.snapshot.last_log_id.index,
    )
    state.update_fitness()
    if state.log.has(restored.known_committed):
        state.committed_before_start = restored.known_committed.index
    if restored.excluded:
        state.excluded[me] = restored.excluded
    state.snapshot_attempt_log_bytes = state.log.sizes.total_at(state.snapshot_attempt_index)
    state.ticked_at = now
    state.last_read_id = restored.first_read_id
    # A node that has seen a term may have promised a lease to another voter just before it stopped.
    knows_other_voters = any(stored.membership.voters() - {me} for stored in memberships)
    if vote.term > 0 and knows_other_voters:
        state.promised_until = now + config.leader_lease_ms
    is_only_voter = state.is_voter and len(state.membership.voters()) == 1
    state.election_deadline = now if is_only_voter else now + state.election_timeout()
    return state


def _memberships_since_snapshot(restored: Restored) -> list[StoredMembership]:
    """Return the configuration of the snapshot, followed by the later ones in the log."""
    in_snapshot = restored.snapshot.membership
    later = [stored for stored in restored.memberships if stored.log_id.index > in_snapshot.log_id.index]
    return [in_snapshot, *later]
