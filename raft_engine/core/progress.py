"""The replication progress of one target, as its leader knows it.

    PROBE      the last common entry is unknown: one request at a time
    REPLICATE  the last common entry is known: many requests in flight
    SNAPSHOT   entries that it needs are purged: a snapshot is being sent
    FENCED     it lacks acknowledged entries without permission: it counts for no quorum

A session groups requests with their answers. Whenever requests in flight become meaningless
(connection lost, conflict, permission given), a new session begins and answers of older sessions
are ignored.
Source: dissertation 10.2.1; etcd `tracker/progress.go`; openraft `progress/entry/`; docs of the
revert permission.
"""

from __future__ import annotations

import enum
from collections import deque
from dataclasses import dataclass, field
from typing import Final

import msgspec

from raft_engine.config import Config
from raft_engine.types.durations import latest_durations
from raft_engine.types.ids import Millis, PeerId
from raft_engine.types.log_id import BEFORE_LOG, LogId
from raft_engine.types.snapshot import SnapshotMeta

NEVER: Final = float("-inf")


class Mode(enum.Enum):
    """See the module's docstring."""

    PROBE = "probe"
    REPLICATE = "replicate"
    SNAPSHOT = "snapshot"
    FENCED = "reverted"  # the name that the status reports


class Inflight(msgspec.Struct, gc=False):
    """An append request without an answer yet."""

    last_index: int
    sent_at: Millis


@dataclass(slots=True)
class Progress:
    """The replication progress of one target. Invariant: matching < next; matching <= promised.

    `matching` is the last entry that is durable on the target and counted. `promised` is the
    highest index that the target ever acknowledged to this leader. If the target turns out to lack
    an entry at or below `promised`, it has lost a part of its log.
    """

    peer: PeerId
    session: int
    next: int
    """The index of the next entry to send."""
    sent_upto: int = 0
    """The highest index that this leader may have sent to the target. It begins at the end of the leader's log.
    The target cannot hold a later entry of this term, unless the leader has lost data (`replication`, rule 5).
    """
    mode: Mode = Mode.PROBE
    matching: int = 0
    promised: int = 0
    connected: bool = False
    failure: str = ""
    """Why the connection has last failed, or "" after a new connection."""
    inflight: deque[Inflight] = field(default_factory=deque)
    committed_sent: int = 0
    """The highest commit index that was sent to the target."""
    acked_round: int = 0
    acked_at: Millis = NEVER
    """When the newest answered round was sent. The target still followed this leader after that time, so the
    leader's lease is measured from it.
    """
    heard_at: Millis | None = None
    """When the target's last answer arrived, or None before its first answer."""
    round_trips_ms: deque[Millis] = field(default_factory=latest_durations)
    """How long the latest heartbeats took until their answers, which wait for no disk."""
    advanced_at: Millis = NEVER
    """When `matching` last rose."""
    asked_at: Millis = NEVER
    """When the target was last asked about overdue entries (`retransmission`)."""
    armed_until: Millis | None = None
    """When the permission to revert expires, or None if there is no permission."""
    armed_upto: int = 0
    """The value of `promised` when the permission to revert was given. The permission does not
    cover the loss of later entries.
    """
    awaits_answer: bool = False
    """Whether the target is newly connected. It gets no entries before it has reported the end of its log."""
    is_spare: bool = False
    """Whether the quorum was reached without the target's last acknowledgement."""
    replaced_by: str = ""
    """The incarnation that answers at the target's address instead of the target, or ""."""
    is_only_replaced: bool = False
    """Whether the target is fenced only because another incarnation answered in its place."""
    rolled_back: str = ""
    """Why the target is known to run on an older copy of its data directory, or ""."""
    snapshot: SnapshotMeta | None = None
    """The snapshot that is being sent. The target has its first `snapshot_offset` bytes."""
    snapshot_offset: int = 0
    snapshot_sent_at: Millis | None = None
    has_repeated_byte: bool = False
    """Whether the byte at `snapshot_offset` was sent again (`retransmission`)."""
    fitness: int = 0
    """How well the target could serve as the leader, by its last answer: a value of `types.damage.Fitness`."""
    priority: int = 0
    """The target's `leader_priority`, by its last answer."""
    received: LogId = BEFORE_LOG
    """The end of the log in the target's last answer. It may not be durable."""
    transfer_failed_at: Millis = NEVER
    """When a transfer of the leadership to the target last failed."""

    @property
    def counts(self) -> bool:
        """Whether the target's answers count for a quorum."""
        return self.mode is not Mode.FENCED

    def is_armed(self, now: Millis) -> bool:
        """Return whether the target may return with less than it acknowledged.

        The permission ends when it expires, or when the target acknowledges an entry after `armed_upto`.
        """
        return self.armed_until is not None and now < self.armed_until and self.promised <= self.armed_upto

    def is_advancing(self, config: Config, now: Millis) -> bool:
        """Return whether the target stores the entries in flight, however slowly."""
        if self.mode is not Mode.REPLICATE or not self.inflight:
            return False
        return now < max(self.inflight[0].sent_at, self.advanced_at) + config.stall_timeout_ms

    def has_room(self, inflight_max: int) -> bool:
        """Return whether another append request may be sent before the next answer."""
        if self.mode is Mode.PROBE:
            return not self.inflight
        return self.mode is Mode.REPLICATE and len(self.inflight) < inflight_max

    def sent(self, last_index: int, now: Millis) -> None:
        """Record a request that ends at `last_index`."""
        self.inflight.append(Inflight(last_index, now))
        self.sent_upto = max(self.sent_upto, last_index)
        if self.mode is Mode.REPLICATE:
            self.next = last_index + 1

    def accept(self, matching: int) -> bool:
        """Record that the target holds every entry up to `matching`. Return whether `matching`
        rose.
        """
        while self.inflight and self.inflight[0].last_index <= matching:
            self.inflight.popleft()
        # A probe asks whether the logs agree at `next - 1`. A lower `matching`, as from a heartbeat, leaves that open.
        if self.mode is Mode.PROBE and matching >= self.next - 1:
            self.mode = Mode.REPLICATE
            if self.inflight:  # the rest of the probe's entries is on its way
                self.next = self.inflight[-1].last_index + 1
        is_news = matching > self.matching
        if is_news:
            self.matching = matching
        self.promised = max(self.promised, matching)
        self.next = max(self.next, matching + 1)
        return is_news

    def probe(self, session: int, next_index: int) -> None:
        """Begin a session that searches for the last common entry."""
        self.session = session
        self._enter(Mode.PROBE)
        self.next = max(next_index, self.matching + 1)

    def begin_snapshot(self, session: int, meta: SnapshotMeta) -> None:
        """Begin a session that sends a snapshot."""
        self.session = session
        self._enter(Mode.SNAPSHOT)
        self.snapshot = meta
        self.snapshot_offset = 0
        self.sent_upto = max(self.sent_upto, meta.last_log_id.index)
        self.next = max(meta.last_log_id.index, self.matching) + 1

    def fence(self, session: int) -> None:
        """Fence the target, which has lost entries without permission. It then counts for no quorum."""
        self.session = session
        self._enter(Mode.FENCED)
        self.matching = 0

    def forget(self, session: int) -> None:
        """Reset the progress after a permitted revert: discard every acknowledgement and probe the log."""
        self.matching = 0
        self.promised = 0
        self.armed_until = None
        self.armed_upto = 0
        self.probe(session, self.next)

    def _enter(self, mode: Mode) -> None:
        self.mode = mode
        self.is_only_replaced = False
        self.is_spare = False
        self.inflight.clear()
        self.snapshot = None
        self.snapshot_sent_at = None

    def __str__(self) -> str:
        return f"{self.peer} {self.mode.value} matching={self.matching} next={self.next} inflight={len(self.inflight)}"
