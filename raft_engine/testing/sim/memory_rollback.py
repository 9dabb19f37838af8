"""Restores the memory and disk of a leader to an earlier moment.

The node continues to lead, but lacks the entries that it has sent since. The machine itself cannot
detect this. Its monotonic clock is set back too, so for a moment the node trusts its old lease, and
lease reads guarantee nothing.

The followers hold entries of the leader's term that the leader does not know. So the leader must
stop at their first answer (`RolledBack`), and fence its directory, so that it stays out of the
cluster after a restart.

The fault is injected only if every other voter holds everything that the leader holds, as for an
older disk image (`may_be_put_back` in `sim/nemesis`). Followers are not tested separately, because a
restored follower is detected in the same way as an older disk.

Before it stops, such a leader may write new entries with the same ids as those that it has forgotten.
So it is exempt from the check of log matching. These entries must never be committed.

Source: docs/internals/design.md, rule 6.
"""

from __future__ import annotations

import copy
import random
from collections.abc import Callable
from typing import Final, NamedTuple

from raft_engine.core.leader import LeaderState
from raft_engine.core.replication import void_session
from raft_engine.testing.sim.cluster import SimCluster
from raft_engine.testing.sim.node import SavedDisk, SimNode, Wiped
from raft_engine.types.ids import Lineage
from raft_engine.types.log_id import LogId

TRIES_MAX: Final = 100
TRY_AGAIN_MS: Final = 3.0
"""The time between two attempts to find a suitable moment for saving, or for restoring."""
_RESTORE_AFTER_MIN_MS: Final = 300
_RESTORE_AFTER_SPREAD_MS: Final = 1500


class _SavedLeader(NamedTuple):
    """A leader's disk and memory at one moment."""

    image: SavedDisk
    leading: LeaderState
    start_number: int
    membership_id: LogId
    clock_ms: float
    lineage: Lineage


def put_leader_back(
    simulation: SimCluster,
    may_be_put_back: Callable[[SimNode], bool],
    serial: int,
    dice: random.Random,
    tries: int = TRIES_MAX,
) -> None:
    """Save the leader's memory and disk. Restore both later if it still leads.

    Args:
        may_be_put_back: Returns whether the cluster can tolerate the fault on a node at this moment.
        serial: The number under which the fault is recorded.
        tries: How often to try again if the leader has pending requests.
    """
    node = simulation.leader()
    if node is None or node.leading is None:
        return
    if not _is_quiet(node, node.leading):
        if tries:
            simulation.at(TRY_AGAIN_MS, lambda: put_leader_back(simulation, may_be_put_back, serial, dice, tries - 1))
        return
    saved = _save(node, node.leading)

    def restore_when_possible(tries_left: int) -> None:
        if node.start_number != saved.start_number or node.leading is None or simulation.chaos.is_over:
            return
        if _has_only_appended(node, saved) and may_be_put_back(node):
            simulation.note_fault(serial, "resumed_memory", node.me, f" forgets {_entries_since(node, saved)} entries")
            _restore(simulation, node, saved)
        elif tries_left:
            simulation.at(TRY_AGAIN_MS, lambda: restore_when_possible(tries_left - 1))

    delay_ms = _RESTORE_AFTER_MIN_MS + dice.random() * _RESTORE_AFTER_SPREAD_MS
    simulation.at(delay_ms, lambda: restore_when_possible(TRIES_MAX))


def _save(node: SimNode, leading: LeaderState) -> _SavedLeader:
    disk = node.disk.copy()
    disk.settle()
    return _SavedLeader(
        image=SavedDisk(disk, node.durable.copy(), unreported=(), me=node.me),
        leading=copy.deepcopy(leading),
        start_number=node.start_number,
        membership_id=node.state.effective.log_id,
        clock_ms=node.clock(),
        lineage=node.handshakes.boots.mine if node.handshakes is not None else (),
    )


def _entries_since(node: SimNode, saved: _SavedLeader) -> int:
    """Return how many entries have become durable on the node since it was saved."""
    return node.durable.last.index - saved.image.durable.last.index


def _has_only_appended(node: SimNode, saved: _SavedLeader) -> bool:
    """Return whether the node has new entries to forget, but still has the saved membership and vote."""
    has_new_entries = _entries_since(node, saved) > 0
    has_same_membership_and_vote = (
        node.state.effective.log_id == saved.membership_id and node.state.vote == saved.leading.vote
    )
    return has_new_entries and has_same_membership_and_vote


def _restore(simulation: SimCluster, node: SimNode, saved: _SavedLeader) -> None:
    """Set the node's disk, clock and leadership back to the saved ones.

    A new process stands in for the resumed one. It gets the saved leadership before its first event.
    """
    simulation.stop(node)
    node.hold(saved.image)  # replaces the disk
    node.set_back_as = node.me
    simulation.record(node, Wiped("rolled_back", saved.image.durable.last), [])
    node.set_clock(node.rate, jump_ms=saved.clock_ms - node.clock())
    simulation.void_leases()
    restored = node.start()
    if restored is None:
        return
    _lead_on(node, saved.leading)
    if node.handshakes is not None:
        node.handshakes.lineage = saved.lineage  # its peers must not see a new start
    node.begin(restored)
    simulation.reconnect_all()


def _is_quiet(node: SimNode, leading: LeaderState) -> bool:
    """Return whether the leader has no write, transfer, change of members or other request in progress.
    The callers of such requests would not exist after the restore.
    """
    has_callers = leading.reads or leading.waiting_reads or leading.held_writes or leading.heartbeats or leading.barriers
    has_pending_write = bool(node.unreported)
    is_changing_members = bool(leading.changes)
    is_transferring = leading.transfer is not None
    return not (has_callers or has_pending_write or is_changing_members or is_transferring)


def _lead_on(node: SimNode, leading: LeaderState) -> None:
    """Let the started process lead with the restored state. Its connections are gone."""
    state = node.state
    state.leader = leading
    state.known_leader = node.node_id
    state.vote = state.flushed_vote = leading.vote
    for progress in leading.progress.values():
        progress.connected = False
        void_session(state, progress)  # the answers to the forgotten requests are gone too
    node.has_rolled_back_memory = True
