"""Chooses the voter that takes over when no operator has named one.

Every follower reports its `Fitness` and its priority in its answers, so the leader has all the facts.

A voter is ready if it is connected, receives entries, is close enough to catch up within an election
timeout, and has not just failed to take over. `common/succession.py` ranks the voters.
"""

from __future__ import annotations

from raft_engine.common.succession import is_prompt, rank
from raft_engine.core.leader import LeaderState
from raft_engine.core.progress import Mode, Progress
from raft_engine.core.state import RaftState
from raft_engine.types.ids import Millis

FAILED_TIMEOUTS = 10
"""For how many longest election timeouts a voter is not ready after it failed to take over."""


def best_successor(state: RaftState, leader: LeaderState, now: Millis) -> Progress | None:
    """Return the voter that should take over, which may not be ready, or None if there is no other voter."""
    newest_voters = state.membership.configs[-1]  # in a joint configuration, the voters after the change
    candidates = [
        target
        for target in leader.progress.values()
        if target.counts and newest_voters.get(target.peer.node_id) == target.peer.incarnation
    ]
    # Connected voters come first. The negated `matching` orders the voters as their lag does.
    return min(
        candidates,
        key=lambda target: (
            not target.connected,
            rank(
                target.peer.node_id,
                is_ready(state, target, now),
                target.fitness,
                lag=-target.matching,
                priority=_priority_in_effect(state, leader, target, now),
            ),
        ),
        default=None,
    )


def _priority_in_effect(state: RaftState, leader: LeaderState, target: Progress, now: Millis) -> int:
    """Return the priority of a voter that is prompt, and 0 for any other."""
    if target.priority == 0:
        return 0
    node_id = target.peer.node_id
    silent_ms = None if target.heard_at is None else now - target.heard_at
    waiting_ms = leader.waits.waiting_ms({node_id: target.matching}, now)[node_id]
    return target.priority if is_prompt(silent_ms, waiting_ms, float(state.config.election_timeout_max_ms)) else 0


def is_ready(state: RaftState, progress: Progress, now: Millis) -> bool:
    """Return whether a voter can be expected to take over within an election timeout."""
    has_failed = now < progress.transfer_failed_at + FAILED_TIMEOUTS * state.config.election_timeout_max_ms
    return progress.connected and keeps_up(state, progress) and not has_failed


def keeps_up(state: RaftState, progress: Progress) -> bool:
    """Return whether a target receives entries, and lacks only a few."""
    lag = state.log.last.index - progress.matching
    return progress.mode is Mode.REPLICATE and lag <= state.config.replication_lag_threshold
