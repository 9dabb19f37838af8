"""Restarts a leader so that an answer to its earlier process reaches the new one.

Random crashes almost never do that. A follower must still be installing a snapshot when its leader has died,
restarted, won another election and begun to send a snapshot again. The two processes must also have done the
same things, or their counters differ by chance. So an episode takes both processes through the same steps.
"""

from __future__ import annotations

import random
from collections.abc import Callable, Generator, Iterator
from contextlib import ExitStack
from typing import Final

from raft_engine.core.events import ElectRequested, PurgeLogRequested, SnapshotRequested
from raft_engine.core.quorum import has_quorum
from raft_engine.testing.sim.cluster import SimCluster
from raft_engine.testing.sim.copies import Action
from raft_engine.testing.sim.network import both_ways
from raft_engine.testing.sim.node import SimNode
from raft_engine.testing.sim.operators import Operators

STEP_MS: Final = 300.0
"""The time for some writes, for a snapshot or for a purge."""
HEAD_START_MS: Final = (1000.0, 2500.0)
"""How long the first process leads before it sends the snapshot. Its count of rounds grows meanwhile."""
INSTALL_MS: Final = (500.0, 1500.0)
WAIT_MS_MAX: Final = 4000.0
"""An episode is abandoned if one of its steps takes longer, as it may beside other faults."""
CHECK_EVERY_MS: Final = 10.0


class LeaderRestarts:
    """Runs one episode at a time. An episode is a generator that yields how many milliseconds it waits.

    Args:
        test_reads: The fault that ends an episode. It cuts the leader off, and reads from it.
    """

    def __init__(self, simulation: SimCluster, operators: Operators, test_reads: Action) -> None:
        self._simulation = simulation
        self._operators = operators
        self._test_reads = test_reads
        self._is_running = False

    def begin(self, serial: int, dice: random.Random) -> None:
        """Begin an episode, if none is running and the leader can be elected without the chosen follower."""
        simulation = self._simulation
        leader = simulation.leader()
        follower = simulation.any_node(dice)
        if self._is_running or leader is None or follower is leader or not follower.may_crash:
            return
        membership = leader.state.membership
        others = {node.me for node in simulation.nodes.values() if node is not follower and node.may_crash}
        if not membership.is_member(follower.me) or not has_quorum(membership.configs, others):
            return
        simulation.note_fault(serial, "leader_restart", leader.me, " beside ", follower.me)
        self._is_running = True
        self._continue(self._episode(serial, dice, leader, follower))

    def _continue(self, episode: Generator[float]) -> None:
        wait_ms = None if self._simulation.chaos.is_over else next(episode, None)
        if wait_ms is None:
            episode.close()
            self._is_running = False
        else:
            self._simulation.at(wait_ms, lambda: self._continue(episode))

    def _episode(self, serial: int, dice: random.Random, leader: SimNode, follower: SimNode) -> Generator[float]:
        def is_installing() -> bool:
            return follower.engine is not None and follower.state.installing is not None

        follower.install_ms = dice.uniform(*INSTALL_MS)
        try:
            with self._isolated(follower):
                yield from self._purge_what_is_missed(leader)
                if not (yield from self._lead_again(leader)):
                    return
                yield dice.uniform(*HEAD_START_MS)
            if not (yield from self._until(is_installing)):
                return
            with self._isolated(follower):
                if not (yield from self._lead_again(leader)):
                    return
            if (yield from self._until(lambda: not is_installing())):
                self._test_reads(serial, dice)
        finally:
            follower.install_ms = 0.0

    def _isolated(self, node: SimNode) -> ExitStack:
        """Cut all links of `node` until the returned context ends."""
        simulation = self._simulation
        isolation = ExitStack()
        isolation.callback(simulation.at, 0.0, simulation.reconnect_all)
        isolation.callback(simulation.network.close(both_ways(node.node_id, simulation.nodes)))
        return isolation

    def _purge_what_is_missed(self, leader: SimNode) -> Iterator[float]:
        """Let the leader write, and purge those entries."""
        yield STEP_MS
        self._operators.ask(leader, lambda ticket: SnapshotRequested(ticket, STEP_MS))
        yield STEP_MS
        upto = leader.machine.last_applied.index
        self._operators.ask(leader, lambda ticket: PurgeLogRequested(ticket, upto, False, STEP_MS))
        yield STEP_MS

    def _lead_again(self, node: SimNode) -> Generator[float, None, bool]:
        """Kill `node`, start it at once, and let it campaign. Return whether it has won."""
        if not node.may_crash:
            return False
        self._simulation.crash(node, power=False)
        self._simulation.restart(node)
        self._operators.ask(node, lambda ticket: ElectRequested(ticket, pre_vote=False, wait_ms=0.0))
        yield from self._until(lambda: self._simulation.leader() is not None)
        return node.leading is not None

    def _until(self, condition: Callable[[], bool]) -> Generator[float, None, bool]:
        """Wait for `condition`, and return whether it has come true in time."""
        deadline = self._simulation.now + WAIT_MS_MAX
        while not condition() and self._simulation.now < deadline:
            yield CHECK_EVERY_MS
        return condition()
