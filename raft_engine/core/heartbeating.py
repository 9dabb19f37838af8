"""A heartbeat round that an operator requests.

The caller learns which nodes answered. The round works with automatic heartbeats switched off,
and does not change their schedule.
Source: openraft `raft/trigger.rs` (`heartbeat`), `core/heartbeat/`.
"""

from __future__ import annotations

from raft_engine.common.texts.wording import node_list
from raft_engine.core.events import HeartbeatRequested
from raft_engine.core.leader import LeaderState, PendingHeartbeat
from raft_engine.core.outbox import Outbox
from raft_engine.core.replication import start_round
from raft_engine.core.state import RaftState
from raft_engine.types.ids import Millis
from raft_engine.types.outcomes import TriggerOutcome


def on_heartbeat_requested(state: RaftState, event: HeartbeatRequested, now: Millis, out: Outbox) -> None:
    """Send one heartbeat to every target, and wait for the reachable targets."""
    leader = state.leader
    if leader is None:
        out.respond(event.ticket, state.refuse_not_leader())
        return
    round_ = start_round(state, leader, now, out)
    wait = min(event.wait_ms, state.config.election_timeout_max_ms)
    leader.heartbeats.append(PendingHeartbeat(event.ticket, round_, now + wait))
    answer(state, out)
    expire(state, now, out)


def answer(state: RaftState, out: Outbox) -> None:
    """Respond to the callers whose round every reachable target has answered."""
    leader = state.leader
    if leader is None or not leader.heartbeats:
        return
    waiting = []
    for waiter in leader.heartbeats:
        if all(item.acked_round >= waiter.round or not item.connected for item in leader.progress.values()):
            out.respond(waiter.ticket, _outcome(leader, waiter))
        else:
            waiting.append(waiter)
    leader.heartbeats = waiting


def expire(state: RaftState, now: Millis, out: Outbox) -> None:
    """Respond to the callers whose wait is over, naming the nodes that have answered so far."""
    leader = state.leader
    if leader is None:
        return
    for waiter in [waiter for waiter in leader.heartbeats if now >= waiter.deadline]:
        leader.heartbeats.remove(waiter)
        out.respond(waiter.ticket, _outcome(leader, waiter))


def _outcome(leader: LeaderState, waiter: PendingHeartbeat) -> TriggerOutcome:
    acked = sorted(item.peer.node_id for item in leader.progress.values() if item.acked_round >= waiter.round)
    silent = sorted(item.peer.node_id for item in leader.progress.values() if item.acked_round < waiter.round)
    detail = f"answered by {node_list(acked)}" + (f", not by {node_list(silent)}" if silent else "")
    is_observed = bool(acked) or not silent  # some target has answered, or there is no target
    return TriggerOutcome(
        changed=True, observed=is_observed, detail=detail, effective={"acked_by": acked, "not_acked_by": silent}
    )
