"""Simulates a whole cluster on one thread from one seed: the real core and stores, with simulated
disks, clocks and network.

The simulator causes every fault that the core must tolerate (`sim/faults`, `sim/nemesis`).
Operators restore lost nodes (`sim/operators`). Clients write, read and record the answers
(`sim/clients`).
After every event, the guarantees of Raft are checked against the data on the disks
(`sim/invariants`).
At the end, all faults are repaired, and the cluster must make progress.
The same seed gives the same run in any process. All randomness comes from streams derived from the
seed, and no set is iterated unsorted.

    Simulation(seed=7, nodes=3).run(virtual_s=20)

Source: TigerBeetle VOPR, FoundationDB simulation; invariants of Raft paper figure 3.
"""

from __future__ import annotations

from collections.abc import Container
from dataclasses import replace
from typing import Final

from raft_engine.config import Config
from raft_engine.core.commands import Command, Report, SaveHardState
from raft_engine.testing.sim.clients import ClientOperation, Clients, Users
from raft_engine.testing.sim.cluster import SimCluster
from raft_engine.testing.sim.copies import Copies
from raft_engine.testing.sim.failure import ANSWERS, FAULTS, HEALING, SimulationFailed
from raft_engine.testing.sim.faults import CALM, MEMBERSHIP, Faults
from raft_engine.testing.sim.nemesis import Nemesis
from raft_engine.testing.sim.node import Notice, SimNode, Watch
from raft_engine.testing.sim.operators import Operators
from raft_engine.testing.sim_workload import Workload, WorkloadUsers
from raft_engine.types.ids import NodeId
from raft_engine.types.log_id import LogId
from raft_engine.types.membership import NodeAddress, uniform

__all__ = ["CALM", "MEMBERSHIP", "Faults", "Simulation"]

HEAL_MS: Final = 10_000.0
HEALS_MAX: Final = 6
"""The greatest number of periods of `HEAL_MS` in which all nodes must be repaired. A node that was being
restored when the faults stopped needs several.
"""
CATCH_UP_S_MAX: Final = 60
"""The virtual seconds in which all members must then catch up. This is generous, because some settings
allow only one entry in each request and one request at a time.
"""
_WRITES_AFTER_HEALING: Final = 200
_MS_BETWEEN_WRITES: Final = 20


class Simulation(SimCluster):
    """A cluster on virtual time, with a simulated network, simulated disks and random faults.

    Args:
        seed: The seed of every random choice. The same seed gives the same run.
        nodes: The number of voters.
        config: The engines' settings; by default ones with frequent snapshots.
        faults: How often each fault occurs.
        spares: The number of empty machines that may be added to the cluster.
        workload: The state machine and its clients; by default the key-value store, with a check of
            every answer.
        watch: A function called after each event of a node, with the event and the node's commands.
        without: The serial numbers of faults to leave out.
    """

    def __init__(
        self,
        seed: int,
        nodes: int = 3,
        config: Config | None = None,
        faults: Faults | None = None,
        spares: int = 0,
        *,
        workload: Workload | None = None,
        watch: Watch | None = None,
        without: Container[int] = frozenset(),
    ) -> None:
        config = config or Config(snapshot_logs_since_last=60, max_in_snapshot_log_to_keep=10, max_payload_entries=7)
        super().__init__(seed, config, faults or Faults(), without, workload)
        self.clients: Users = Clients(self) if workload is None else WorkloadUsers(self, workload)
        self.operators = Operators(self)
        self.copies = Copies(self, self.clients, self.operators)
        self.nemesis = Nemesis(self, self.clients, self.operators, self.copies)
        self._watch = watch
        ids = [NodeId(number) for number in range(1, nodes + spares + 1)]
        self.addresses = {node_id: NodeAddress(f"n{node_id}:1", f"http://n{node_id}") for node_id in ids}
        self.nodes = {node_id: SimNode(self, node_id) for node_id in ids}
        for node in self.nodes.values():
            node.slowness = node.dice.random() ** 2  # most nodes are fast, and a few are slow
            node.create_directory()
        founder_ids = ids[:nodes]  # the others are the spares
        founders = [self.nodes[node_id].me for node_id in founder_ids]
        first_membership = uniform(founders, {peer.node_id: self.addresses[peer.node_id] for peer in founders})
        for node_id in founder_ids:
            self.nodes[node_id].bootstrap_directory(first_membership)
        for node in self.nodes.values():
            self.boot(node)

    @property
    def history(self) -> list[ClientOperation]:
        """The operations of the clients, with their answers."""
        assert isinstance(self.clients, Clients), "a custom workload has no history"
        return self.clients.history

    @property
    def acknowledged(self) -> dict[int, LogId]:
        return self.clients.acknowledged

    # -- time --------------------------------------------------------------------------------------

    def run(self, virtual_s: float, *, heal: bool = True) -> None:
        """Run the cluster under faults, checking its guarantees at every step.

        Args:
            virtual_s: The virtual time to run for.
            heal: Afterwards repair all faults and require progress.

        Raises:
            SimulationFailed: A guarantee is broken. The message has the seed and the last steps.
        """
        phase = FAULTS
        try:
            end = self.now + virtual_s * 1000
            self.nemesis.begin()
            self.repeat("times of writes", self.faults.writes_per_s, self.clients.write)
            self.repeat("times of reads", self.faults.reads_per_s, self.clients.read)
            repair_excluded_nodes = self.copies.look
            self.at(0.0, lambda: self.operators.look(repair_excluded_nodes))  # the operators' first regular round
            self.at(0.0, self._dial)
            self._advance(end)
            if heal:
                phase = HEALING
                self._heal()
            phase = ANSWERS
            self.clients.check()
        except Exception as error:
            raise SimulationFailed(error, self.now, phase, self.chaos, list(self.trace)[-60:]) from error

    def _heal(self) -> None:
        """Stop all faults. Writes must succeed, every node must return, and all nodes must
        agree.
        """
        self._end_faults()
        self._wait_for_repairs()
        acknowledged_before = len(self.acknowledged)
        for _ in range(_WRITES_AFTER_HEALING):
            self.clients.write()
            self._advance(self.now + _MS_BETWEEN_WRITES)
        self._wait_for_catch_up()
        assert len(self.acknowledged) > acknowledged_before, "progress: no write succeeded after all faults were healed"
        self._check_healed()

    def _end_faults(self) -> None:
        """Cause no more faults, make the network and the disks fast, and start the nodes that are down."""
        self.chaos.is_over = True
        delay = min(self.faults.delay_ms_max, 20.0)
        fsync = min(self.faults.fsync_ms_max, 8.0)
        self.faults = replace(self.faults, delay_ms_max=delay, fsync_ms_max=fsync)
        self.network.cut.clear()
        self.note("heal", "")
        for node in self.nodes.values():
            node.repair()
            if node.engine is None:
                self.boot(node)
        self.reconnect_all()

    def _wait_for_repairs(self) -> None:
        """Run until the operators have repaired every node, but for at most `HEALS_MAX` periods."""
        self.operators.allow_all()
        for _ in range(HEALS_MAX):
            self._advance(self.now + HEAL_MS)
            self.operators.allow_all()
            if not any(node.broken or node.under_repair or node.takes_no_part for node in self.nodes.values()):
                return

    def _wait_for_catch_up(self) -> None:
        """Run until all members have applied the same entries, but for at most `CATCH_UP_S_MAX`."""
        for _ in range(CATCH_UP_S_MAX):
            self._advance(self.now + 1_000)
            applied_indexes = {node.machine.last_applied.index for node in self._members()}
            if len(applied_indexes) == 1:
                return

    def _members(self) -> list[SimNode]:
        """Return the nodes in the leader's configuration."""
        leader = self.leader()
        peers = leader.state.membership.members() if leader is not None else set()
        return [node for node in self.nodes.values() if node.me in peers]

    def _check_healed(self) -> None:
        """Require a leader, members that are all present and equal, and every acknowledged write."""
        leader = self.leader()
        assert leader is not None, "progress: no leader after all faults were healed"
        membership = leader.state.membership
        assert not membership.is_joint, "progress: a joint configuration was never completed"
        members = self._members()
        applied = {node.machine.last_applied.index for node in members}
        assert len(applied) == 1, f"progress: nodes did not converge: {applied}, {_describe_states(members)}"
        contents = {node.machine.content() for node in members}
        assert len(contents) == 1, "state machine safety: members hold different states"
        missing = [peer for peer in sorted(membership.members()) if self.nodes[peer.node_id].me != peer]
        assert not missing, f"progress: {missing} did not come back"
        for log_id in self.acknowledged.values():
            assert self.committed[log_id.index - 1].term == log_id.term, (
                f"no lost write: acknowledged write {log_id} is gone"
            )

    def record(self, node: SimNode, event: Notice, commands: list[Command]) -> None:
        """Trace the node's reports, let the nemesis strike while a vote is saved, and call the watcher."""
        for command in commands:
            if isinstance(command, Report):
                self.note(command.event, f"{node.me} {command.detail}")
            elif isinstance(command, SaveHardState):
                self.nemesis.ambush(node)
        if self._watch is not None:
            self._watch(node, event, commands, self.now)

    def boot(self, node: SimNode) -> None:
        """Start a process on the node's disk.

        A leader whose memory was put back to an older state may die before it notices that. Its next process
        cannot notice, so the node is fenced first, as an operator would have to do.
        """
        if node.has_rolled_back_memory and self.faults.exchanges_starts:
            self.copies.fence_put_back(node)
        super().boot(node)


def _describe_states(nodes: list[SimNode]) -> str:
    """Return the role of each running node, and for each other node why it does not start."""
    return str({node.me.node_id: node.state.server_state() if node.engine else node.broken for node in nodes})
