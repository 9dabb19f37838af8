"""Faults under which a node answers but makes no progress, and the check that writes resume.

One such fault happens at a time, and it mostly outlasts the time that the check allows. So the end of
the fault cannot hide a cluster that has only waited.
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
        simulation = self._simulation
        leader = self._simulation.leader()
        if leader is None or simulation.now < self._until or simulation.network.cut:
            return
        kind = dice.choice(STALL_KINDS)
        lasts = min(1.1, dice.uniform(0.2, 4.0)) * self._allowed_ms  # mostly just longer than the check allows
        sick = list(simulation.nodes.values())
        if kind != "all_disks_crawl":
            sick = [leader if dice.random() < 0.7 else dice.choice(sick)]
        self._until = simulation.now + lasts
        simulation.note_fault(serial, kind, [node.node_id for node in sick], f" for {lasts:.0f} ms")
        for node in sick:
            if kind == "large_packet_loss":
                node.drops_large_until = self._until
            else:
                node.stalled_until = self._until
                node.stall_ms = (
                    lasts if kind == "disk_hangs" else dice.uniform(0.5, 1.5) * simulation.config.stall_timeout_ms
                )
        self._check(sick, len(self._clients.acknowledged), simulation.now)

    def _check(self, sick: list[SimNode], acknowledged: int, since: float) -> None:
        """Until the fault ends, require a write within the allowed time while a healthy majority exists.

        The allowed time counts from `since`, when `acknowledged` writes had succeeded.
        """
        simulation = self._simulation
        healthy = {
            node.me: node.engine for node in simulation.nodes.values() if node.engine is not None and node not in sick
        }
        has_majority = any(has_quorum(engine.state.membership.configs, set(healthy)) for engine in healthy.values())
        if len(self._clients.acknowledged) > acknowledged or not has_majority or simulation.chaos.is_over:
            acknowledged = len(self._clients.acknowledged)
            since = simulation.now
        if simulation.now - since > self._allowed_ms:
            simulation.violated(f"progress: no write succeeded for {self._allowed_ms:.0f} ms, despite a healthy majority")
        if simulation.now + CHECK_EVERY_MS < self._until:
            simulation.at(CHECK_EVERY_MS, lambda: self._check(sick, acknowledged, since))
