"""Checks the safety properties of figure 3 of the Raft paper in every scenario.
After every event:
- the state of the node is possible;
- a term has one leader;
- the committed entry at an index never changes;
- a leader holds every entry that was committed before its term;
- state machines that have applied the same entries are equal.
Source: Raft paper figure 3; etcd has no such check in its `rafttest`.
"""

from __future__ import annotations

from raft_engine.core import invariants
from raft_engine.core.state import RaftState
from raft_engine.types.ids import PeerId, Term
from raft_engine.types.log_id import LogId


class Safety:
    """Records the leaders, committed entries and states of all nodes."""

    def __init__(self) -> None:
        self._leaders: dict[Term, PeerId] = {}
        self._committed: list[LogId] = []
        """From index 1, without a gap. The first node that commits an entry adds it."""
        self._digests: dict[LogId, bytes] = {}

    def check(self, state: RaftState) -> None:
        """Check the state of this node against the records.

        Raises:
            AssertionError: The state contradicts the records.
        """
        invariants.check(state)
        if state.leader is not None:
            self._check_leader(state)
        self._check_committed(state)

    def _check_leader(self, state: RaftState) -> None:
        term = state.term
        me = state.me
        highest_term_with_leader = max(self._leaders, default=0)
        first = self._leaders.setdefault(term, me)
        assert first == me, f"two leaders in term {term}: nodes {first.node_id} and {me.node_id}"
        # A late leader of an old term need not hold the entries of later terms.
        if term > highest_term_with_leader and self._committed:
            last = self._committed[-1]
            held = state.log.has(last) or last.index <= state.log.purged.index
            assert held, f"node {me.node_id} is elected in term {term} without committed entry {last}"

    def _check_committed(self, state: RaftState) -> None:
        """Record the entries that this node is the first to commit. Then compare its committed log with the record."""
        for index in range(len(self._committed) + 1, state.committed + 1):
            log_id = state.log.get(index)
            assert log_id is not None, f"node {state.me.node_id} commits entry {index}, which no node committed before"
            self._committed.append(log_id)
        for index in range(max(state.log.purged.index, 1), state.committed + 1):
            mine = state.log.get(index)
            first = self._committed[index - 1]
            assert mine == first, f"node {state.me.node_id} has committed {mine}, another node {first}"

    def applied(self, upto: LogId, digest: bytes) -> None:
        """Check a state machine against the others.

        Raises:
            AssertionError: The state machine differs from another state machine that has applied
                the same entries.
        """
        first = self._digests.setdefault(upto, digest)
        assert first == digest, f"two state machines differ after {upto}"
