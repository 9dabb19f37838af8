"""The state of a leader: replication targets, lease, and pending requests.

Source: Raft paper figure 2 (volatile state on leaders); dissertation 3.10, 6.4; openraft
`proposer/leader.rs`.
"""

from __future__ import annotations

from collections import deque
from dataclasses import dataclass, field

from raft_engine.common.entry_waits import EntryWaits
from raft_engine.core.events import ClientWrite
from raft_engine.core.progress import NEVER, Progress
from raft_engine.types.ids import Millis, NodeId, PeerId, Ticket
from raft_engine.types.log_id import LogId
from raft_engine.types.membership import Membership, NodeAddress
from raft_engine.types.vote import Vote


@dataclass(slots=True)
class PendingRead:
    """Reads that wait for a round to be confirmed.

    `number` identifies the reads at the node that serves them. That is this node if `requester` is
    None, and otherwise the follower `requester`.
    """

    number: int
    requester: PeerId | None
    round: int
    index: int


@dataclass(slots=True)
class PendingHeartbeat:
    """A caller that waits for the answers to a heartbeat round."""

    ticket: Ticket
    round: int
    deadline: Millis


@dataclass(slots=True)
class PendingBarrier:
    """A no-op whose replication proves that the cluster can lose the data of the nodes in `exclude`.

    With n voters and a quorum of q, it must be held by n - q + 1 voters outside `exclude`.
    """

    ticket: Ticket
    log_id: LogId
    exclude: frozenset[NodeId]
    deadline: Millis


@dataclass(slots=True)
class PendingChange:
    """A caller that waits until a change is committed and `learners` have caught up."""

    ticket: Ticket
    learners: dict[PeerId, NodeAddress]
    deadline: Millis


@dataclass(slots=True)
class Transfer:
    """Leadership is being transferred to `to`; until `deadline` no write is appended."""

    to: PeerId
    started_at: Millis
    deadline: Millis
    requested: bool = False
    """Whether the target has been asked to campaign. Until then it is catching up."""
    is_named: bool = True
    """Whether an operator chose the target. Otherwise `succession` did."""


@dataclass(slots=True)
class LeaderState:
    """What a node knows only while it leads.

    Invariant: `progress` has exactly the members of the effective configuration other than this node.
    Invariant: `voter_sets` lists that configuration's voters, as the same objects that are in `progress`.
    """

    vote: Vote
    first_index: int
    """Index of this leader's first entry. No request is served before it is committed (dissertation
    6.4)."""
    elected_at: Millis
    next_heartbeat: Millis
    progress: dict[PeerId, Progress] = field(default_factory=dict)
    voter_sets: list[list[Progress | None]] = field(default_factory=list)
    """The voters among which a quorum is counted. None means this node, whose own state holds
    its progress."""
    is_settled: bool = False
    """Whether the membership needs no further step (`membership_change.on_progress`). Invariant:
    true only if `needs_no_membership_step` returns true.
    """
    round: int = 0
    """The number of the newest round of heartbeats. Requests carry the number, and answers repeat it."""
    round_sent_at: dict[int, Millis] = field(default_factory=dict)
    reads: list[PendingRead] = field(default_factory=list)
    """Reads whose round has been sent."""
    waiting_reads: list[tuple[int, PeerId | None]] = field(default_factory=list)
    """Reads that wait for the next round: (number, requester)."""
    heartbeats: list[PendingHeartbeat] = field(default_factory=list)
    barriers: list[PendingBarrier] = field(default_factory=list)
    changes: list[PendingChange] = field(default_factory=list)
    transfer: Transfer | None = None
    lease_given_up: bool = False
    """Whether a node was asked to campaign without regard to leases. That node may campaign at any
    time in this term, so this leader serves no read by lease.
    """
    has_no_successor: bool = False
    """This leader is damaged, and no fitter voter is ready to take over."""
    probe_index: int = 0
    """The index of the last probe, a blank entry that tests whether the other disks work (`stalling`)."""
    probed_at: Millis = NEVER
    removed_at: Millis | None = None
    """When this leader first found that a committed configuration has removed it as a voter."""
    held_writes: list[ClientWrite] = field(default_factory=list)
    """Writes that wait for the end of `transfer`."""
    unapplied: deque[tuple[int, int]] = field(default_factory=deque)
    """(last index, bytes) of each appended batch that is not applied here."""
    unapplied_bytes: int = 0
    waits: EntryWaits = field(default_factory=EntryWaits)
    """Measures how long entries wait for each member. It is sampled again at `next_sample`."""
    next_sample: Millis = 0.0

    def needs_no_membership_step(self, membership: Membership, me: PeerId) -> bool:
        """Return whether `me` is a voter of a single voter set, there are no learners, and no node
        returned as another incarnation.
        """
        plain = not membership.is_joint and not membership.learners and membership.is_voter(me)
        return plain and not any(progress.replaced_by for progress in self.progress.values())
