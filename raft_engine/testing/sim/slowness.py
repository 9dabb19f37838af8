"""Disks and links that stay slow, and the checks that the cluster only slows down.

One episode happens at a time, and it lasts until its goal is reached. So the end of the slowness cannot
hide a cluster that has only waited. An episode that misses its goal fails the run, unless the run has had
other kinds of faults. These may rightly delay the goal or cause repeated messages, so the episode then just ends.
"""

from __future__ import annotations

import random
from collections.abc import Callable
from itertools import permutations
from typing import Final, NamedTuple

from raft_engine.core.quorum import has_quorum
from raft_engine.testing.sim.cluster import SimCluster
from raft_engine.testing.sim.faults import SLOW_KINDS
from raft_engine.testing.sim.node import SimNode
from raft_engine.testing.sim.wire import Wire

SYNC_MS: Final = (200.0, 600.0)
LATENCIES_MS: Final = (1.0, 40.0, 125.0)
"""The times that a message may take in one direction."""
ELECTION_MS: Final = 10_000.0
"""How long it may take until a new leader has committed an entry."""
ELECTION_WITHOUT_PRE_VOTE_MS: Final = 30_000.0
"""Without pre-votes, each voter may depose new leaders until that voter's backoff has made its rounds long enough."""
ABSENCE_MS: Final = 3000.0
"""How long a follower stays down, so that it falls behind."""
CATCH_UP_MS: Final = 8000.0
"""How long a follower may go without new data while it catches up."""
BYTES_FACTOR: Final = 1.3
"""A follower may be sent this many times the bytes that it needs."""
CHECK_EVERY_MS: Final = 100.0


class _Verdict(NamedTuple):
    """The state of an episode at one moment."""

    is_over: bool
    violation: str | None = None
    """The name of a broken guarantee (see `sim/failure`), a colon, and what has happened instead."""


class Slowness:
    """Lets a cluster elect on slow disks and long links, or lets a follower catch up over a narrow link."""

    def __init__(self, simulation: SimCluster) -> None:
        self._simulation = simulation
        self._is_running = False

    def begin(self, serial: int, dice: random.Random) -> None:
        """Begin an episode, if none is running, the leader may crash, and the followers that may crash are a quorum."""
        leader = self._simulation.leader()
        if self._is_running or leader is None or not leader.may_crash:
            return
        membership = leader.state.membership
        others = [node for node in self._simulation.nodes.values() if node is not leader and node.may_crash]
        followers = [node for node in others if membership.is_member(node.me)]
        if not has_quorum(membership.configs, {node.me for node in followers}):
            return
        self._is_running = True
        if dice.choice(SLOW_KINDS) == "slow_election":
            self._elect(serial, dice, leader)
        else:
            self._fall_behind(serial, dice, leader, dice.choice(followers))

    def _elect(self, serial: int, dice: random.Random, leader: SimNode) -> None:
        """Slow down disks and links, and kill the leader."""
        simulation = self._simulation
        latency_ms = dice.choice(LATENCIES_MS)
        slow_share = dice.choice([0.0, 0.5, 0.5, 1.0])
        slow_nodes = [node for node in simulation.nodes.values() if dice.random() < slow_share]
        slow_ids = [node.node_id for node in slow_nodes]
        simulation.note_fault(serial, "slow_election", leader.me, f", links of {latency_ms:.0f} ms, slow disks: ", slow_ids)
        for node in slow_nodes:
            node.sync_ms = dice.uniform(*SYNC_MS)
        simulation.network.wires = {direction: Wire(latency_ms) for direction in permutations(simulation.nodes, 2)}
        old_term = leader.state.term
        allowed_ms = ELECTION_MS if simulation.config.enable_pre_vote else ELECTION_WITHOUT_PRE_VOTE_MS
        deadline = simulation.now + allowed_ms
        simulation.crash(leader, power=False)

        def judge() -> _Verdict:
            if simulation.now > deadline:
                violation = f"a leader emerges: no new leader has committed an entry within {allowed_ms:.0f} ms"
                return _Verdict(is_over=True, violation=violation)
            new_leader_has_committed = bool(simulation.committed) and simulation.committed[-1].term > old_term
            return _Verdict(is_over=new_leader_has_committed)

        self._watch(judge, stopped=leader)

    def _fall_behind(self, serial: int, dice: random.Random, leader: SimNode, follower: SimNode) -> None:
        """Stop a follower for a while."""
        simulation = self._simulation
        simulation.note_fault(serial, "narrow_link", follower.me)
        simulation.crash(follower, power=False)
        committed_at_stop = len(simulation.committed)
        simulation.at(ABSENCE_MS, lambda: self._catch_up(dice, leader, follower, committed_at_stop))

    def _catch_up(self, dice: random.Random, leader: SimNode, follower: SimNode, committed_at_stop: int) -> None:
        """Start the follower behind a link that is only a few times as fast as the clients."""
        simulation = self._simulation
        missed_bytes = sum(len(entry.record) for entry in simulation.committed[committed_at_stop:])
        written_bytes_per_ms = max(1.0, missed_bytes / ABSENCE_MS)
        wire = Wire(latency_ms=dice.choice(LATENCIES_MS), bytes_per_ms=written_bytes_per_ms * dice.uniform(2.0, 4.0))
        wire.new_data_at = simulation.now
        simulation.network.wires = {
            (leader.node_id, follower.node_id): wire,
            (follower.node_id, leader.node_id): Wire(wire.latency_ms),
        }
        if dice.random() < 0.3:
            follower.sync_ms = dice.uniform(*SYNC_MS)
        simulation.restart(follower)
        self._watch_catch_up(leader, follower, wire)

    def _watch_catch_up(self, leader: SimNode, follower: SimNode, wire: Wire) -> None:
        """End the episode when the follower has caught up, the leadership has ended, or a check of `wire` fails."""
        simulation = self._simulation
        leadership = leader.leading
        committed_at_start = len(simulation.committed)

        def judge() -> _Verdict:
            if leadership is None or leader.leading is not leadership:
                # Without pre-votes, a follower that waits for a request may depose the leader.
                return _Verdict(is_over=True)
            if follower.me not in leadership.progress:
                return _Verdict(is_over=True)  # the follower was removed from the cluster
            violation = _catch_up_violation(follower, wire, simulation.now)
            if violation is not None:
                return _Verdict(is_over=True, violation=violation)
            progress = leadership.progress[follower.me]
            holds_what_it_missed = progress.matching >= committed_at_start
            is_everything_sent = progress.snapshot is None and progress.next > leader.state.log.last.index
            return _Verdict(is_over=holds_what_it_missed and is_everything_sent)

        self._watch(judge, stopped=follower)

    def _watch(self, judge: Callable[[], _Verdict], stopped: SimNode) -> None:
        """Judge the episode until it is over, or until the time for faults is over. Then end it."""
        simulation = self._simulation
        if simulation.chaos.is_over:
            self._end(stopped)
            return
        verdict = judge()
        if not verdict.is_over:
            simulation.at(CHECK_EVERY_MS, lambda: self._watch(judge, stopped))
            return
        if verdict.violation is not None and not self._has_had_other_faults():
            simulation.violated(verdict.violation)
        self._end(stopped)

    def _has_had_other_faults(self) -> bool:
        return any(fault.kind not in SLOW_KINDS for fault in self._simulation.chaos.happened)

    def _end(self, stopped: SimNode) -> None:
        """Make everything fast again, and start the node that the episode has stopped."""
        simulation = self._simulation
        simulation.network.wires = {}
        for node in simulation.nodes.values():
            node.sync_ms = 0.0
        simulation.restart(stopped)
        self._is_running = False


def _catch_up_violation(follower: SimNode, wire: Wire, now: float) -> str | None:
    """Return the guarantee that the traffic on `wire`, from the leader to `follower`, has broken, or None."""
    if wire.sent_bytes > BYTES_FACTOR * wire.needed_bytes:
        return f"bytes in proportion: {follower.me} was sent {wire.sent_bytes} bytes for {wire.needed_bytes}"
    if now > wire.new_data_at + CATCH_UP_MS:
        return f"a follower catches up: {follower.me} has received nothing new for {CATCH_UP_MS:.0f} ms"
    return None
