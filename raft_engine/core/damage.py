"""Takes a node out of service while its state machine is known to be damaged.

Rules:
1. The node keeps voting and acknowledging entries, as its log and vote are intact.
2. The node serves no read, accepts no write and reports no result of a write, because all of these
   depend on its state machine (`RaftState.why_out_of_service`). The node sends no snapshot.
3. The node campaigns later than the other voters. It must still campaign, because it may be the
   only voter with the newest entries.
4. While the node leads, it transfers leadership to a fitter voter as soon as such a voter is ready.
5. If no fitter voter is ready, the node serves again as the last resort, provided that its state
   machine detects every wrong answer (`Fitness.DAMAGED`).
Source: etcd's alarm `CORRUPT`; TigerBeetle, "protocol-aware recovery".
"""

from __future__ import annotations

from raft_engine.core.leadership_transfer import begin_transfer
from raft_engine.core.outbox import Outbox
from raft_engine.core.state import RaftState
from raft_engine.core.succession import best_successor, is_ready
from raft_engine.core.unknown_outcomes import answer_writes_after
from raft_engine.types.damage import Damage, Fitness
from raft_engine.types.ids import Millis


def on_damage_changed(state: RaftState, damage: Damage | None, now: Millis, out: Outbox) -> None:
    """Take the node out of service, or return it to service."""
    if damage == state.damage:
        return
    state.damage = damage
    state.update_fitness()
    if damage is None:
        out.report("damage_ended", "this node serves again", state.me.node_id)
        return
    out.report("damage_found", damage.why, state.me.node_id, warning=True)
    hand_over_if_damaged(state, now, out)
    refusal = state.why_out_of_service()
    if refusal is not None:
        answer_writes_after(state, 0, f"{refusal.detail}; the write may still take effect", out)
        for read in state.read_waiters.values():
            out.respond_reads(read.tickets, refusal)
        state.read_waiters.clear()


def hand_over_if_damaged(state: RaftState, now: Millis, out: Outbox) -> None:
    """Begin a transfer from a damaged leader to a fitter voter, or record that no such voter is ready."""
    leader = state.leader
    damage = state.damage
    if leader is None or damage is None or leader.transfer is not None:
        return
    best = best_successor(state, leader, now)
    leader.has_no_successor = True
    # A lower fitness is better. The successor must be fitter than this node and than a halted one.
    if best is not None and is_ready(state, best, now) and best.fitness < min(damage.fitness, Fitness.HALTED):
        leader.has_no_successor = False
        begin_transfer(state, leader, best, now, out, is_named=False)
