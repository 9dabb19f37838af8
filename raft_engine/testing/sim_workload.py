"""Lets a simulated cluster run your own state machine instead of the bundled key-value store.

    class Counting:
        def new_machine(self):                  # for each start of a node: empty, in memory
            return MyCounter()

        def command(self, number, chance):      # the data of write `number`
            return b"+%d" % chance.randrange(9)

        def content(self, machine):             # equal if, and only if, two states are equal
            return machine.total

    Simulation(seed=7, workload=Counting()).run(virtual_s=20)

The checks are those of the bundled store, except for the meaning of values:
- Every state machine applies the same entries with the same results, and has the same state at the
  same index, also after snapshots.
- Acknowledged writes are kept, in the order of real time.
- Reads are served at an index that is recent enough.
"""

from __future__ import annotations

import random
from typing import Any, Protocol

from raft_engine.core.events import ClientWrite, ClientWritesRequested, ReadsRequested
from raft_engine.storage.interface import StateMachine
from raft_engine.testing.sim.clients import READ_WAIT_MS
from raft_engine.testing.sim.cluster import SimCluster
from raft_engine.testing.sim.node import SimNode
from raft_engine.types.ids import NodeId
from raft_engine.types.log_id import LogId
from raft_engine.types.outcomes import Outcome, ReadOutcome, Refusal, WriteOutcome


class Workload(Protocol):
    """The interface through which a `Simulation` runs a custom state machine."""

    def new_machine(self) -> StateMachine:
        """Return an empty state machine for a starting process, to be filled from snapshot and log."""

    def command(self, number: int, chance: random.Random) -> bytes:
        """Return the data of a client's write.

        Args:
            number: The number of the write.
            chance: The only source of randomness that the method may use.
        """

    def content(self, machine: Any) -> object:
        """Return the whole state of `machine` as a value that can be compared."""


class WorkloadUsers:
    """The clients of a workload. They know the positions of their writes in the log, but not what
    the writes mean.
    """

    def __init__(self, simulation: SimCluster, workload: Workload) -> None:
        self.acknowledged: dict[int, LogId] = {}
        self.reads = 0
        self._simulation = simulation
        self._workload = workload
        self._writing = simulation.chaos.stream("writes")
        self._reading = simulation.chaos.stream("reads")
        self._data: list[bytes] = []
        self._acknowledged_index = 0
        self._presumed_leader = NodeId(1)

    def write(self, node: SimNode | None = None) -> None:
        """Send a write, and check that it is placed after every write that was acknowledged before it was sent."""
        node = node or self._simulation.choose_node(self._presumed_leader, self._writing)
        number = len(self._data)
        acknowledged_before = self._acknowledged_index
        self._data.append(self._workload.command(number, self._writing))
        if node.engine is None:
            return

        def answered(outcome: WriteOutcome | Refusal) -> None:
            if isinstance(outcome, Refusal):
                self._presumed_leader = outcome.leader or self._presumed_leader
                return
            self.acknowledged[number] = outcome.log_id
            self._acknowledged_index = max(self._acknowledged_index, outcome.log_id.index)
            if outcome.log_id.index <= acknowledged_before:
                self._simulation.violated(
                    f"client history: write {number} is at {outcome.log_id}, "
                    f"{acknowledged_before} was acknowledged before it was asked for"
                )

        node.feed(ClientWritesRequested([ClientWrite(node.tickets.open_write(answered), self._data[number])]))

    def read(self, node: SimNode | None = None) -> None:
        """Send a read, and check that it sees every write that was acknowledged before it was sent."""
        node = node or self._simulation.choose_node(self._presumed_leader, self._reading)
        is_lease = self._reading.random() < 0.5
        acknowledged_before = self._acknowledged_index
        asked_at = self._simulation.now

        def answered(outcome: Outcome) -> None:
            if not isinstance(outcome, ReadOutcome) or (is_lease and self._simulation.lease_is_void(asked_at)):
                return
            self.reads += 1
            if outcome.index < acknowledged_before:
                self._simulation.violated(
                    f"client history: a read saw {outcome.index} after {acknowledged_before} was acknowledged"
                )

        node.feed(ReadsRequested([node.tickets.open(answered)], is_lease, READ_WAIT_MS))

    def check(self) -> None:
        """Check that every acknowledged write is in the committed log, at the acknowledged position."""
        committed = self._simulation.committed
        for number, log_id in self.acknowledged.items():
            entry = committed[log_id.index - 1]
            is_there = entry.term == log_id.term and entry.data == self._data[number]
            assert is_there, f"no lost write: write {number} was acknowledged at {log_id}, but the log has {entry} there"
