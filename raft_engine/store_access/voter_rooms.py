"""What a leader knows of its voters' disks, and the room that a quorum of them has.

A report describes a disk at one entry. The leader subtracts everything that it has accepted after that entry, so no burst
of writes can outrun the reports. A voter that answers entries but gives no report counts as having space.
"""

from __future__ import annotations

import asyncio
import time
from collections.abc import Awaitable, Callable
from dataclasses import dataclass
from typing import Final, NamedTuple

import msgspec

from raft_engine.api.raft import Raft
from raft_engine.core.quorum import has_quorum, highest_agreed
from raft_engine.errors import RaftError
from raft_engine.kv.growth import Growth
from raft_engine.store_access.own_space import OwnSpace, is_answering, is_connected
from raft_engine.store_access.room import ASK_ROOM, UNLIMITED, Room, RoomReport
from raft_engine.types.ids import NodeId, PeerId
from raft_engine.types.membership import NodeAddress
from raft_engine.types.metrics import RaftMetrics, ReplicationMetrics
from raft_engine.types.unreadable import UNREADABLE

Ask = Callable[[NodeId, NodeAddress, int], Awaitable[bytes]]

AMPLE_BYTES: Final = 256 * 1024 * 1024
ASK_S: Final = 0.5
ASK_AMPLE_S = 10.0
"""The time between two questions to a voter, and that time if the voter has room for `AMPLE_BYTES`."""
GRACE_S: Final = 5.0
"""How long a report stays in use while a voter answers entries, but no question."""
ASSUMED_BYTES: Final = 2 * 1024 * 1024
"""The most that a new leader writes without waiting for the first reports."""


class QuorumRoom(NamedTuple):
    """The room of a quorum.

    Attributes:
        does_answer: Whether a quorum answers. If not, `room` is that of all voters, as far as it is known.
        of_voters: The room of each voter that was counted.
    """

    room: Room
    does_answer: bool
    of_voters: dict[NodeId, Room]


@dataclass
class _Voter:
    """What is known of one voter.

    Attributes:
        logged_bytes: The running size of the leader's log at the report's entry.
        is_known: Whether the first question has ended.
    """

    logged_bytes: int
    report: RoomReport | None = None
    is_known: bool = False
    failing_since: float | None = None
    asked_at: float = float("-inf")
    asking: asyncio.Task[None] | None = None


class VoterRooms:
    """The reports that one engine has collected in its present term."""

    def __init__(self, raft: Raft, own: OwnSpace, ask: Ask) -> None:
        self._raft = raft
        self._loop = raft._loop  # noqa: SLF001 (not for applications)
        self._own = own
        self._ask = ask
        self._term = -1
        self._voters: dict[PeerId, _Voter] = {}

    def forget(self) -> None:
        """Drop the reports, and cancel the questions."""
        for voter in self._voters.values():
            if voter.asking is not None:
                voter.asking.cancel()
        self._voters = {}

    def of_quorum(self, growth: Growth = Growth.LASTING, *, guesses: bool = False) -> QuorumRoom:
        """Return the room for a class of writes. With `guesses`, a voter that has yet to report has this node's room."""
        metrics = self._raft.metrics()
        configs = metrics.membership.membership.configs
        voters = self._voters_of(metrics)
        answering = {peer for peer, voter in voters.items() if _does_answer(peer, voter, metrics)}
        does_answer = has_quorum(configs, answering)
        rooms = {
            peer.node_id: self._room(peer, metrics, growth, guesses=guesses)
            for peer in (answering if does_answer else voters)
        }
        by_config = [[rooms.get(node_id, Room(0, 0)) for node_id in config] for config in configs]
        now = highest_agreed([[room.now for room in config] for config in by_config])
        soon = highest_agreed([[room.soon for room in config] for config in by_config])
        return QuorumRoom(Room(int(now), int(soon)), does_answer, rooms)

    def unapplied_bytes(self) -> int:
        """Return about the size of the writes that this node has accepted, but not applied."""
        return self._loop.accepted_bytes() - self._loop.logged_bytes_at(self._raft.metrics().applied.index)

    def _voters_of(self, metrics: RaftMetrics) -> dict[PeerId, _Voter]:
        if metrics.term != self._term:  # another leader may have truncated the log, whose size the reports refer to
            self.forget()
            self._term = metrics.term
        self._voters = {
            peer: self._voters.get(peer) or _Voter(self._loop.accepted_bytes())
            for peer in metrics.membership.membership.voters()
        }
        return self._voters

    def _room(self, peer: PeerId, metrics: RaftMetrics, growth: Growth = Growth.LASTING, *, guesses: bool = False) -> Room:
        voter = self._voters[peer]
        used_bytes = self._loop.accepted_bytes() - voter.logged_bytes
        if voter.report is not None:
            room = voter.report.room_for(growth)
            return Room(room.now - used_bytes, room.soon)
        if voter.is_known and _does_answer(peer, voter, metrics):
            return UNLIMITED
        # The voter's disk is probably like ours. That guess may delay a write, but refuses none.
        own = UNLIMITED if self._own.report is None else self._own.report.room_for(growth)
        assumed_bytes = own.now if guesses else min(own.now, ASSUMED_BYTES)
        return Room(own.now if voter.is_known else assumed_bytes - used_bytes, UNLIMITED.soon)

    def refresh(self, *, is_urgent: bool) -> None:
        """Begin to ask the voters whose reports are due."""
        metrics = self._raft.metrics()
        now = time.monotonic()
        for peer, voter in self._voters_of(metrics).items():
            if peer != metrics.me and _connected_target(peer, metrics) is None:
                self._voters[peer] = _Voter(self._loop.accepted_bytes(), asking=voter.asking)  # it may return with any disk
                continue
            if voter.failing_since is not None:
                interval_s = ASK_S
            elif self._room(peer, metrics).now > AMPLE_BYTES:
                interval_s = ASK_AMPLE_S
            else:
                interval_s = 0.0 if is_urgent else ASK_S
            if now >= voter.asked_at + interval_s and (voter.asking is None or voter.asking.done()):
                voter.asked_at = now
                voter.asking = asyncio.create_task(self._update(peer, voter, metrics), name="raft-room")

    async def _update(self, peer: PeerId, voter: _Voter, metrics: RaftMetrics) -> None:
        try:
            voter.report = await self._report_of(peer, metrics)
        except RaftError:
            if voter.failing_since is None or not _does_answer(peer, voter, self._raft.metrics()):
                voter.failing_since = time.monotonic()
            elif time.monotonic() > voter.failing_since + GRACE_S:
                voter.report = None
        else:
            voter.failing_since = None
            if voter.report is not None:
                voter.logged_bytes = self._loop.logged_bytes_at(voter.report.applied)
        voter.is_known = True

    async def _report_of(self, peer: PeerId, metrics: RaftMetrics) -> RoomReport | None:
        """Return a voter's report, or None if it keeps no reserve.

        Raises:
            RaftError: The voter does not answer.
        """
        if peer == metrics.me:
            return await self._own.fresh_report()
        answer = await self._ask(peer.node_id, metrics.membership.membership.nodes[peer.node_id], ASK_ROOM)
        try:
            return msgspec.json.decode(answer, type=RoomReport)
        except UNREADABLE:
            return None


def _connected_target(peer: PeerId, metrics: RaftMetrics) -> ReplicationMetrics | None:
    target = (metrics.replication or {}).get(peer.node_id)
    return target if target is not None and is_connected(target) else None


def _does_answer(peer: PeerId, voter: _Voter, metrics: RaftMetrics) -> bool:
    if peer == metrics.me:
        return True
    target = _connected_target(peer, metrics)
    # Heartbeats may be rare or switched off, so an answer to the last question counts too.
    return target is not None and (is_answering(target) or voter.failing_since is None)
