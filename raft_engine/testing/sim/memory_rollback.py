"""Restores the memory and disk of a leader to an earlier moment.

The node continues to lead, but lacks the entries that it has sent since. The machine itself cannot
detect this. Its monotonic clock is set back too, so for a moment the node trusts its old lease, and
lease reads guarantee nothing.

The followers hold entries of the leader's term that the leader does not know. So the leader must
stop at their first answer (`RolledBack`), and must be excluded.

The limits are the same as for an older disk image (`sim/nemesis`): every other voter holds
everything that the leader held. Followers are not tested separately, because a restored follower is
detected in the same way as an older disk.

Before it stops, such a leader may write new entries with the same ids as those that it has forgotten.
So it is exempt from the check of log matching. These entries must never be committed.

Source: docs/internals/design.md, rule 6.
"""

from __future__ import annotations

import copy
import random
from collections.abc import Callable
from typing import Final

from raft_engine.core.leader import LeaderState
from raft_engine.testing.sim.cluster import SimCluster
from raft_engine.testing.sim.node import SavedDisk, SimNode, Wiped

TRIES_MAX: Final = 100
TRY_AGAIN_MS: Final = 3.0
"""The time between two attempts to find a moment without pending requests."""


def put_leader_back(
    simulation: SimCluster,
    may_be_put_back: Callable[[SimNode], bool],
    serial: int,
    dice: random.Random,
    tries: int = TRIES_MAX,
) -> None:
    """Save the leader's memory and disk. Restore both later if it still leads."""
    node = simulation.leader()
    if node is None or node.leading is None:
        return
    if not _is_quiet(node, node.leading):
        if tries:
            simulation.at(TRY_AGAIN_MS, lambda: put_leader_back(simulation, may_be_put_back, serial, dice, tries - 1))
        return
    disk = node.disk.copy()
    disk.settle()
    image = SavedDisk(disk, node.durable.copy(), (), node.me)
    leading = copy.deepcopy(node.leading)
    start_number = node.start_number
    membership = node.state.effective.log_id
    clock = node.clock()
    lineage = node.handshakes.boots.mine if node.handshakes is not None else ()

    def put_back(tries: int) -> None:
        if node.start_number != start_number or node.leading is None or simulation.chaos.is_over:
            return
        lost = node.durable.last.index - image.durable.last.index
        is_same = node.state.effective.log_id == membership and node.state.vote == leading.vote
        if lost <= 0 or not is_same or not may_be_put_back(node):
            if tries:
                simulation.at(TRY_AGAIN_MS, lambda: put_back(tries - 1))
            return
        simulation.note_fault(serial, "resumed_memory", node.me, f" forgets {lost} entries")
        simulation.stop(node)
        node.hold(image)
        simulation.record(node, Wiped("rolled_back", image.durable.last), [])
        node.set_clock(node.rate, clock - node.clock())
        simulation.void_leases()
        restored = node.start()
        # A new process stands in for the resumed one. It gets the saved leadership before its first event.
        if restored is not None:
            _lead_on(node, leading)
            if node.handshakes is not None:
                node.handshakes.lineage = lineage  # the node continues with the same boot
            node.begin(restored)
            simulation.reconnect_all()

    simulation.at(300 + dice.random() * 1500, lambda: put_back(TRIES_MAX))


def _is_quiet(node: SimNode, leading: LeaderState) -> bool:
    """Return whether the memory contains no waiting request and no write is pending. The callers of
    such requests would not exist after the restore.
    """
    has_callers = leading.reads or leading.waiting_reads or leading.held_writes or leading.heartbeats or leading.barriers
    return leading.transfer is None and not (node.unreported or leading.changes or has_callers)


def _lead_on(node: SimNode, leading: LeaderState) -> None:
    """Let the started process lead with the restored state. Its connections are gone."""
    state = node.state
    state.leader = leading
    state.known_leader = node.node_id
    state.vote = state.flushed_vote = leading.vote
    for progress in leading.progress.values():
        progress.connected = False
    node.is_put_back = True
