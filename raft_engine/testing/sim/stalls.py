"""Faults under which a node answers but makes no progress, and the check that writes resume.

One such fault happens at a time. Most faults last longer than the check allows, so a cluster that just
waits for the fault to end fails the check.
"""

from __future__ import annotations

import random
from typing import Final

from raft_engine.core.quorum import has_quorum
from raft_engine.testing.sim.clients import Users
from raft_engine.testing.sim.cluster import SimCluster
from raft_engine.testing.sim.faults import STALL_KINDS
from raft_engine.testing.sim.node import SimNode

RESUME_MS: Final = 7000.0
"""How long writes may pause beyond `stall_timeout_ms`."""
CHECK_EVERY_MS: Final = 100.0


class Stalls:
    """Lets a disk hang, lets one or all disks take seconds for each call, or lets a node's links drop large packets."""

    def __init__(self, simulation: SimCluster, clients: Users) -> None:
        self._simulation = simulation
        self._clients = clients
        self._allowed_ms = simulation.config.stall_timeout_ms + RESUME_MS
        self._until = 0.0

    def begin(self, serial: int, dice: random.Random) -> None:
        """Begin a stall, if a node leads, the previous stall has ended, and no link is cut."""
        simulation = self._simulation
        leader = simulation.leader()
        if leader is None or simulation.now < self._until or simulation.network.cut:
            return
        kind = dice.choice(STALL_KINDS)
        # Three stalls in four reach the cap, and so last 10 % longer than writes may pause.
        share_of_allowed = min(1.1, dice.uniform(0.2, 4.0))
        lasts_ms = share_of_allowed * self._allowed_ms
        sick = self._choose_sick_nodes(kind, leader, dice)
        self._until = simulation.now + lasts_ms
        simulation.note_fault(serial, kind, [node.node_id for node in sick], f" for {lasts_ms:.0f} ms")
        for node in sick:
            if kind == "large_packet_loss":
                node.drops_large_until = self._until
            elif kind == "disk_hangs":
                node.stalled_until = self._until
                node.stall_ms = lasts_ms
            else:  # the disk crawls
                node.stalled_until = self._until
                node.stall_ms = dice.uniform(0.5, 1.5) * simulation.config.stall_timeout_ms
        self._check(sick, len(self._clients.acknowledged), simulation.now)

    def _choose_sick_nodes(self, kind: str, leader: SimNode, dice: random.Random) -> list[SimNode]:
        nodes = list(self._simulation.nodes.values())
        if kind == "all_disks_crawl":
            return nodes
        if dice.random() < 0.7:
            return [leader]
        return [dice.choice(nodes)]

    def _check(self, sick: list[SimNode], writes_before: int, since: float) -> None:
        """Until the fault ends, require a write within the allowed time while a healthy majority exists.

        The allowed time counts from `since`, when `writes_before` writes had succeeded.
        """
        simulation = self._simulation
        write_is_required = self._has_healthy_majority(sick) and not simulation.chaos.is_over
        has_new_write = len(self._clients.acknowledged) > writes_before
        if has_new_write or not write_is_required:  # the allowed time begins again
            writes_before = len(self._clients.acknowledged)
            since = simulation.now
        if simulation.now - since > self._allowed_ms:
            simulation.violated(f"progress: no write succeeded for {self._allowed_ms:.0f} ms, despite a healthy majority")
        if simulation.now + CHECK_EVERY_MS < self._until:
            simulation.at(CHECK_EVERY_MS, lambda: self._check(sick, writes_before, since))

    def _has_healthy_majority(self, sick: list[SimNode]) -> bool:
        """Return whether the nodes that run and are not sick form a quorum, in the membership of any of them."""
        nodes = self._simulation.nodes.values()
        healthy = {node.me: node.engine for node in nodes if node.engine is not None and node not in sick}
        return any(has_quorum(engine.state.membership.configs, set(healthy)) for engine in healthy.values())
