"""Invariants that hold after every event. The simulator and the tests check them.

Source: Raft paper figure 3; openraft `raft_state/` (`valid.rs`); etcd `tracker/progress.go`.
"""

from __future__ import annotations

from raft_engine.core.leader import LeaderState
from raft_engine.core.progress import Mode, Progress
from raft_engine.core.state import RaftState
from raft_engine.types.ids import PeerId


def check(state: RaftState) -> None:
    """Raise AssertionError if `state` is impossible."""
    assert state.log.purged.index <= state.snapshot.last_log_id.index
    assert state.snapshot.last_log_id.index <= max(state.applied.index, _installing_index(state))
    assert state.applied.index <= state.committed
    assert state.committed <= state.log.last.index
    assert state.flushed <= state.log.last.index
    assert state.apply_submitted <= state.committed
    assert state.vote.term >= state.flushed_vote.term
    assert state.vote.term >= state.log.last.term
    assert state.memberships
    for stored in state.memberships:
        is_purged = stored.log_id.index <= state.log.purged.index
        assert is_purged or state.log.has(stored.log_id), "a configuration has outlived its entry"
    if state.commit_waiters:
        oldest_waiting_index = state.commit_waiters[0][0]
        assert oldest_waiting_index > state.committed, "a caller got no answer to a committed write"
    assert state.handed_over is None or state.leader is None, "a leader holds writes of an earlier transfer"
    if state.leader is not None:
        _check_leader(state)
    if state.candidate is not None:
        assert state.leader is None
        assert state.recovery is None, "a recovering node campaigns"
        assert state.me not in state.excluded, "an excluded node campaigns"
        assert not state.is_blank, "a blank node campaigns"


def _installing_index(state: RaftState) -> int:
    return state.installing.last_log_id.index if state.installing is not None else 0


def _check_leader(state: RaftState) -> None:
    leader = state.leader
    assert leader is not None
    assert leader.vote.term == state.vote.term
    assert state.vote.node_id == state.me.node_id
    assert state.vote.committed
    assert state.known_leader == state.me.node_id
    assert state.me not in leader.progress
    members = state.membership.members() - {state.me}
    assert set(leader.progress) == members
    assert leader.voter_sets == _expected_voter_sets(state, leader)
    if leader.is_settled:  # the engine then does not look for a next step of a membership change
        assert leader.needs_no_membership_step(state.membership, state.me)
    last = state.log.last.index
    for progress in leader.progress.values():
        if progress.mode is Mode.FENCED:
            assert progress.matching == 0
        else:
            assert progress.matching < progress.next
        assert progress.matching <= progress.promised
        assert progress.matching <= last
        assert progress.acked_round <= leader.round, "a target has answered a round that has not begun"


def _expected_voter_sets(state: RaftState, leader: LeaderState) -> list[list[Progress | None]]:
    """Return the `Progress` of each voter in each voter set. The leader has none, and appears as None."""
    voter_sets: list[list[Progress | None]] = []
    for config in state.membership.configs:
        voters = [PeerId(node_id, incarnation) for node_id, incarnation in config.items()]
        voter_sets.append([None if voter == state.me else leader.progress[voter] for voter in voters])
    return voter_sets
