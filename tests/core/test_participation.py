"""Which processes count: core/participation.py. Every rule that counts nodes must use it."""

from __future__ import annotations

import pytest

from raft_engine.config import Config
from raft_engine.core.commands import Respond, RespondReads, SaveHardState
from raft_engine.core.engine import Engine
from raft_engine.core.events import ElectRequested, PeerConnected, PeerRolledBack, ReadsRequested
from raft_engine.core.state import Restored
from raft_engine.types.hard_state import HardState, Recovery
from raft_engine.types.ids import LogIndex, Term, Ticket
from raft_engine.types.log_id import LogId
from raft_engine.types.membership import StoredMembership
from raft_engine.types.outcomes import RefusalCode
from tests.core.builder import Node, append, ask, at, elected, entry, grant, leader, leads, members, outcomes, peer, vote

WHY = "runs on an older copy of its directory"


def test_what_an_excluded_peer_says_changes_nothing():
    node = Node()
    node.do(PeerRolledBack(peer(2), WHY))
    assert [] == node.hear(2, append(leads(4), at(0, 1), entry(4, 2)))
    assert [] == node.hear(2, ask(9, at(4, 9)))
    assert node.state.term == 0


def test_a_peer_is_heard_again_when_the_process_that_the_cluster_knows_answers():
    node = Node()
    node.do(PeerRolledBack(peer(2), WHY))
    node.do(PeerConnected(peer(2)))
    assert [] != node.hear(2, append(leads(4), at(0, 1), entry(4, 2)))


def test_the_vote_of_a_peer_that_is_excluded_later_elects_no_leader():
    node = Node(voters=5)
    node.do(ElectRequested(node.ticket(), pre_vote=False, wait_ms=1000.0))
    node.flush()
    node.hear(2, grant(1))
    node.do(PeerRolledBack(peer(2), WHY))
    node.hear(3, grant(1))
    assert not node.engine.is_leader
    node.hear(4, grant(1))
    assert node.engine.is_leader


def test_an_excluded_peers_copy_commits_nothing():
    node = leader()
    node.write(b"x")
    node.flush()
    node.do(PeerRolledBack(peer(2), WHY))
    node.accept(2, 3)
    assert node.state.committed == 2
    node.accept(3, 3)
    assert node.state.committed == 3


@pytest.fixture
def excluded() -> Node:
    """Node 1 was informed that it must take no part."""
    node = Node()
    stored = StoredMembership(at(0, 1), members(1, 2, 3))
    hard = HardState(vote(3, 2))
    restored = Restored(
        hard, last=at(3, 2), runs=((LogIndex(1), Term(0), 0), (LogIndex(2), Term(3), 2)), memberships=(stored,), excluded=WHY
    )
    node.engine = Engine(Config(), node.me, restored, lambda: 0.0, node.now)
    return node


def test_an_excluded_node_takes_no_part(excluded):
    assert [] == excluded.hear(2, append(leads(4), at(3, 2), entry(4, 3)))
    assert [] == excluded.hear(2, ask(9, at(4, 9)))
    excluded.tick(5000)
    assert (3, None, None) == (excluded.state.term, excluded.state.candidate, excluded.state.leader)


def test_an_excluded_node_says_why_it_does_nothing(excluded):
    for event, kind in (
        (ElectRequested(Ticket(1), pre_vote=True, wait_ms=10.0), Respond),
        (ReadsRequested([Ticket(2)], False, 10.0), RespondReads),
    ):
        commands = excluded.do(event)
        assert [kind] == [type(command) for command in commands]
        (refusal,) = outcomes(commands)
        assert (RefusalCode.RECOVERING, f"node 1 is excluded: {WHY}") == (refusal.code, refusal.detail)


def test_a_recovery_ends_with_a_committed_entry_of_a_later_term():
    """What it waits for was never committed, and is gone for good."""
    node = Node(log=[1], recovery=Recovery(LogId(Term(1), peer(2).node_id, LogIndex(9)), "a test"), hard=vote(1, 2))
    node.hear(3, append(leads(2, 3), at(1, 2), entry(2, 3, node=3)))
    node.flush()
    assert node.state.recovery is not None
    commands = node.hear(3, append(leads(2, 3), at(2, 3, node=3), committed=3))
    assert node.state.recovery is None
    assert [HardState(leads(2, 3), None)] == [
        command.hard_state for command in commands if isinstance(command, SaveHardState)
    ]


def test_a_recovery_does_not_end_with_a_committed_entry_of_the_same_term():
    node = Node(log=[1], recovery=Recovery(LogId(Term(2), peer(3).node_id, LogIndex(9)), "a test"), hard=vote(1, 2))
    node.hear(3, append(leads(2, 3), at(1, 2), entry(2, 3, node=3), committed=3))
    node.flush()
    assert node.state.recovery is not None


def test_a_leader_hears_nothing_from_a_node_of_its_own_past():
    node = elected()
    node.do(PeerRolledBack(peer(3), WHY))
    node.flush()
    node.accept(3, 2)
    assert node.state.committed == 0
