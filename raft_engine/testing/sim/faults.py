"""The kinds of faults, their rates, and a record of the faults that occurred.

Every fault has a serial number. Each kind of fault and each link has its own random stream, derived
from the seed, and each occurrence of a scheduled fault has its own random numbers. So leaving one
occurrence out (`without`) changes only its consequences, and all other serials stay the same.

Serials are handed out from *slots*. A slot is a range of `SERIALS_EACH` numbers, and each kind of
scheduled fault and each direction of a link has its own. For example, the first faults of slot 8 have
the serials 8000000, 8000001 and so on. A *scheduled* fault is one that `sim/nemesis` causes at random
times. The faults of a link strike single messages instead (`sim/network`).

Source: TigerBeetle VOPR; "Swarm testing" (Groce et al., ISSTA 2012); delta debugging (Zeller 2002)
is why serials are stable.
"""

from __future__ import annotations

import enum
import random
from collections import Counter
from collections.abc import Callable, Container, Sequence
from dataclasses import dataclass
from typing import Final, NamedTuple

from raft_engine.types.ids import NodeId, PeerId

KINDS: Final = (
    *("drop", "duplicate", "reorder", "delay"),
    *("one_way_partition", "partial_partition", "isolation"),
    *("crash", "crash_at_disk_call", "power_loss"),
    *("torn_write", "bit_rot", "io_error", "no_space", "sync_error", "slow_disk"),
    *("pause", "clock_skew", "clock_jump", "clock_back"),
    *("membership_change", "transfer", "election", "snapshot_and_purge"),
    *("rejoin_planned", "rejoin_blank", "rollback"),
    "reset",
)
"""The common kinds of faults."""
COPY_KINDS: Final = ("copied_directory", "copied_cluster", "clone", "undone_wipe", "suspension", "resumed_memory")
"""What operators do to directories and machines (`sim/copies`)."""
STALL_KINDS: Final = ("disk_hangs", "disk_crawls", "all_disks_crawl", "large_packet_loss")
"""The faults of `sim/stalls`. All of them use the random stream and the slot of the first kind."""
SLOW_KINDS: Final = ("slow_election", "narrow_link")
"""The faults of `sim/slowness`. All of them use the random stream and the slot of the first kind."""
RARE_KINDS: Final = (*COPY_KINDS, "no_descriptors", *STALL_KINDS, *SLOW_KINDS, "leader_restart", "disk_image")
SERIALS_EACH: Final = 1_000_000
_FIRST_LINK_SLOT: Final = 1000
_LINK_SLOTS_PER_SENDER: Final = 64
# The names of streams are part of their seeds, so these values must stay although they differ from their faults.
CONTEST_STREAM: Final = "combined"
COUP_STREAM: Final = "ambush"
_STREAMS: Final = (
    *(kind for kind in KINDS if kind not in {"clock_back", "reset"}),
    CONTEST_STREAM,
    COUP_STREAM,
    "vote_ambush",  # `Faults.ambush`
    "reset",
    *RARE_KINDS,
)
"""The names of the random streams of scheduled faults. A stream's position here decides its slot, so
new streams must come last, or old serials would change. `clock_back` is part of a jump and has no slot.
"""


class Way(enum.StrEnum):
    """How a node has lost its data."""

    PLANNED = "planned, vote kept"
    BLANK = "blank, permitted beforehand"
    BY_HAND = "by hand, without permission"
    OLDER_COPY = "an older copy of its disk"
    COPIED = "a copy of its directory"


@dataclass(frozen=True)
class Faults:
    """How often faults occur: probabilities for each message, and rates per second of virtual time
    for the whole cluster.
    """

    drop: float = 0.02
    """Messages that are lost."""
    double: float = 0.02
    """Messages that arrive twice."""
    late: float = 0.0
    """Messages that arrive up to two seconds late, so that later messages overtake them."""
    delay_ms_max: float = 20.0
    """The longest ordinary delay of a message."""
    fsync_ms_max: float = 8.0
    """The longest ordinary duration of a sync."""
    crashes_per_s: float = 0.15
    """Killed processes. What they wrote is in the kernel's memory and survives."""
    power_losses_per_s: float = 0.05
    """Any part of the unsynced data survives, torn at sectors."""
    disk_crashes_per_s: float = 0.05
    """The process is killed, or the power fails, at some later disk call."""
    disk_errors_per_s: float = 0.0
    """EIO, ENOSPC or a failed sync. The operator repairs the disk when the node has stopped."""
    slow_disks_per_s: float = 0.0
    """A disk becomes slow for a while."""
    rot_per_s: float = 0.0
    """Corruption: bits of durable data flip. An operator then restores the node."""
    rollbacks_per_s: float = 0.0
    """A machine gets back an older image of its disk."""
    partitions_per_s: float = 0.2
    """Links between nodes are cut for a while."""
    resets_per_s: float = 0.0
    """Connections are reset while both processes run and the link works, for example by a firewall.
    They are reopened at once.
    """
    slow_links_per_s: float = 0.0
    """A link becomes slow for a while."""
    pauses_per_s: float = 0.05
    """A process is paused for a while."""
    skews_per_s: float = 0.0
    """A node's clock runs up to 4 % faster or slower from then on. Leases allow for 10 % between
    two clocks."""
    jumps_per_s: float = 0.0
    """A node's clock jumps ahead by up to a second, and its time of day by up to an hour in either
    direction. Lease reads are not checked while the jump matters."""
    triggers_per_s: float = 1.0
    """An operator calls a trigger."""
    contests_per_s: float = 0.0
    """Two nodes that cannot reach each other start real elections, and some node crashes
    meanwhile."""
    coups_per_s: float = 0.0
    """The leader is cut off while another node campaigns, and clients send requests to both."""
    ambush: float = 0.0
    """How often a node crashes while its vote is being written, and returns before any other node
    has noticed."""
    rejoins_per_s: float = 0.05
    """An operator wipes a node and lets it rejoin."""
    losses_per_s: float = 0.0
    """A data directory is removed by hand. The node gets its permission to return before or after that."""
    changes_per_s: float = 0.0
    """Membership changes. They need some `spares` in the simulation."""
    copies_per_s: float = 0.0
    """The files of a running or stopped node's data directory are copied, and the copy is put in
    its place later."""
    moves_per_s: float = 0.0
    """The whole cluster is killed and continues from copies of its directories."""
    clones_per_s: float = 0.0
    """A second process runs on a copy of a node's directory, at another address."""
    undone_wipes_per_s: float = 0.0
    """An operator undoes the wipe of a node."""
    suspensions_per_s: float = 0.0
    """A machine is suspended for longer than an election takes. Its clock goes on."""
    resumes_per_s: float = 0.0
    """A leader's memory and disk are restored to an earlier state, and the node continues to lead."""
    starvations_per_s: float = 0.0
    """The rest of a process takes all file descriptors for a while."""
    writes_per_s: float = 60.0
    """Writes by clients."""
    reads_per_s: float = 30.0
    """Reads by clients."""
    durable_share: float = 0.0
    """The share of nodes whose key-value store is on disk, so that their snapshots are checkpoints."""
    stalls_per_s: float = 0.0
    """For many seconds, a disk hangs, disks take seconds for each call, or a node's links drop large
    packets. Writes must resume meanwhile, so other faults should be rare.
    """
    slowdowns_per_s: float = 0.0
    """Disks and links stay slow until a dead leader is replaced, or until a follower has caught up. In
    a run without other faults, that must happen in time and without repeated data.
    """
    leader_restarts_per_s: float = 0.0
    """The leader restarts and leads again while a follower installs its snapshot, and is then cut off."""
    images_per_s: float = 0.0
    """A machine gets back an image of its disk that lacks writes which a quorum needed it for. Only in runs with
    this fault do nodes report to each other how far they have come.
    """

    @property
    def exchanges_starts(self) -> bool:
        """Return whether nodes exchange the history of their boots, as they do over TCP.

        They do so only in runs in which directories are copied or memory is restored. In other runs,
        a node on an older image of its disk must be detected by the entries that it lacks.
        """
        copying = self.copies_per_s + self.moves_per_s + self.clones_per_s
        return copying + self.undone_wipes_per_s + self.resumes_per_s + self.images_per_s > 0


CALM: Final = Faults(
    drop=0,
    double=0,
    crashes_per_s=0,
    power_losses_per_s=0,
    disk_crashes_per_s=0,
    partitions_per_s=0,
    pauses_per_s=0,
    triggers_per_s=0,
    rejoins_per_s=0,
)
MEMBERSHIP: Final = Faults(losses_per_s=0.1, changes_per_s=0.5)


@dataclass(frozen=True)
class AllBut:
    """The serials of all faults except the given ones. Leaving out this set keeps only the given faults."""

    kept: frozenset[int]

    def __contains__(self, serial: object) -> bool:
        return serial not in self.kept


class Direction(NamedTuple):
    """The sender and receiver of a message that a fault has struck."""

    sender: NodeId
    receiver: NodeId

    def __str__(self) -> str:
        return f"{self.sender} to {self.receiver}"


Part = str | PeerId | Direction | list[NodeId] | list[tuple[NodeId, NodeId]]
"""A piece of a fault's description: words, a node, a message's direction, several nodes, or blocked links."""


class Happened(NamedTuple):
    """One occurrence of a fault. `at` is in virtual milliseconds."""

    serial: int
    kind: str
    at: float
    parts: Sequence[Part]

    @property
    def detail(self) -> str:
        """The description as the trace has it."""
        return "".join(map(str, self.parts))


class Chaos:
    """Decides whether a fault happens, and counts the faults."""

    def __init__(self, seed: int, without: Container[int], clock: Callable[[], float]) -> None:
        self.seed = seed
        self.without = without
        self.is_over = False
        """All faults are being repaired, and no new ones happen."""
        self.happened: list[Happened] = []
        self.serials: list[int] = []
        """Every fault that was due so far and not left out, in order. Some of them had no
        target."""
        self.left_out: list[int] = []
        """Every fault that was due and left out."""
        self.counted: list[tuple[str, float, float]] = []
        """The kind, the start and the end of each fault, including those that are a part of another fault."""
        self._clock = clock
        self._used_in_slot: Counter[int] = Counter()

    def stream(self, name: str) -> random.Random:
        """Return a new source of random numbers that only `name` uses."""
        return random.Random(f"{self.seed} {name}")  # noqa: S311 (a simulation must be repeatable)

    def due(self, slot: int) -> int | None:
        """Use up the slot's next serial for a fault that is due now, and return it. Return None if the
        fault is left out.
        """
        serial = slot * SERIALS_EACH + self._used_in_slot[slot]
        self._used_in_slot[slot] += 1
        if serial in self.without:
            self.left_out.append(serial)
            return None
        self.serials.append(serial)
        return serial

    def dice(self, serial: int) -> random.Random:
        """Return the random numbers of one occurrence."""
        return self.stream(f"fault {serial}")

    def strikes(self, slot: int, kind: str, *parts: Part) -> bool:
        """Record that a fault is due now. Return whether it happens."""
        serial = self.due(slot)
        if serial is None:
            return False
        self.note(serial, kind, *parts)
        return True

    def note(self, serial: int, kind: str, *parts: Part, lasts_ms: float = 0.0) -> Happened:
        """Record that a fault has happened."""
        self.happened.append(Happened(serial, kind, self._clock(), parts))
        self.count(kind, lasts_ms)
        return self.happened[-1]

    def count(self, kind: str, lasts_ms: float = 0.0) -> None:
        """Count a fault that begins now."""
        self.counted.append((kind, self._clock(), self._clock() + lasts_ms))


def slot_of(stream: str) -> int:
    """Return the slot for the serials of a scheduled fault."""
    return _STREAMS.index(stream) + 1


def link_slot(sender: int, receiver: int) -> int:
    """Return the slot for faults of messages from one node to another."""
    return _FIRST_LINK_SLOT + sender * _LINK_SLOTS_PER_SENDER + receiver


def is_of_a_link(serial: int) -> bool:
    """Return whether the serial belongs to a message fault."""
    return serial // SERIALS_EACH >= _FIRST_LINK_SLOT
