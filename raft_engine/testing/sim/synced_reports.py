"""Spreads the simulated members' reports of how far they have come, as `lifecycle/synced_reports` does for real ones.

The reports are exchanged ten times as often, so that faults strike between many of them.
"""

from __future__ import annotations

from typing import Final

from raft_engine.lifecycle.synced_reports import EXCHANGES_PER_SAVE
from raft_engine.testing.sim.copy_confirmation import ConfirmingNode
from raft_engine.types.synced import Synced

EXCHANGE_MS: Final = 200.0


def exchange_reports(node: ConfirmingNode, number: int = 1) -> None:
    """Exchange reports with the leader, and sometimes store them, for as long as the node's process runs."""
    if node.engine is None or node.handshakes is None:
        return
    metrics = node.engine.metrics(node.clock())
    node.handshakes.boots.note_own_progress(metrics)
    if metrics.leader is not None and metrics.leader != node.node_id:
        _exchange(node, node.simulation.nodes[metrics.leader], node.handshakes.boots.synced_by(node.node_id))
    if number % EXCHANGES_PER_SAVE == 0:
        node.handshakes.save_soon()
    node.later(EXCHANGE_MS, lambda: exchange_reports(node, number + 1))


def _exchange(follower: ConfirmingNode, leader: ConfirmingNode, reports: tuple[Synced, ...]) -> None:
    simulation = follower.simulation

    def answer() -> None:
        if leader.engine is None or leader.handshakes is None or leader.confirming is None:
            return
        leader.handshakes.boots.note_synced(reports)
        recollection = leader.confirming.recollect(follower.me)
        simulation.network.send(simulation.faults, leader.node_id, follower.node_id, lambda: receive(recollection.synced))

    def receive(answered: tuple[Synced, ...]) -> None:
        if follower.handshakes is not None:
            follower.handshakes.boots.note_synced(answered)

    simulation.network.send(simulation.faults, follower.node_id, leader.node_id, answer)
