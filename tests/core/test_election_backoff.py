"""Rounds of votes on slow disks and long links: raft_engine/core/election_backoff.py."""

from __future__ import annotations

import pytest

from raft_engine.core.events import PeerConnected, PeerLost
from tests.core.builder import Node, append, ask, at, entry, grant, leads, peer, sent


def candidate(me: int = 1) -> Node:
    """Return a node that has just begun its round for term 1."""
    node = Node(me, config={"enable_pre_vote": False})
    for other in {1, 2, 3} - {me}:
        node.do(PeerConnected(peer(other)))
    until_next_round(node)
    return node


def until_next_round(node: Node) -> float:
    """Let time pass until the node begins a round, and return how long that took."""
    node.flush()
    term, begun = node.state.term, node.now
    while node.state.term == term:
        node.tick(10)
    return node.now - begun


def with_late_answers(node: Node, rounds: int) -> list[float]:
    lengths = []
    for _ in range(rounds):
        lengths.append(until_next_round(node))
        node.hear(2, grant(node.state.term - 1))
        node.hear(3, grant(node.state.term - 1))
    return lengths


def test_a_round_waits_for_the_vote_of_its_own_candidate():
    node = candidate()
    node.tick(1000)
    node.flush()
    node.tick(100)
    node.hear(2, grant(1))
    assert node.engine.is_leader


def test_a_voter_does_not_campaign_while_it_writes_its_vote():
    node = Node()
    node.hear(2, ask(1, at(0, 1)))
    assert sent(node.tick(1000)) == []


def test_late_answers_double_the_rounds_up_to_a_bound():
    assert with_late_answers(candidate(), 14)[::2] == [150, 300, 600, 1200, 2400, 4800, 4800]


def test_a_winner_that_is_heard_too_late_doubles_the_wait_after_a_grant():
    node = candidate()
    until_next_round(node)
    node.hear(2, append(leads(1), at(0, 1)))
    node.hear(2, ask(3, at(0, 1)))
    assert until_next_round(node) == 300


def test_rounds_without_answers_stay_short():
    node = candidate()
    assert {until_next_round(node) for _ in range(10)} == {150}


def test_rounds_are_short_again_after_a_leader():
    node = candidate()
    with_late_answers(node, 4)
    term = node.state.term
    node.hear(2, append(leads(term), at(0, 1), entry(term, 2), committed=2))
    assert [until_next_round(node), until_next_round(node)] == [150, 150]


def test_rounds_are_short_again_during_an_outage():
    node = candidate()
    with_late_answers(node, 4)
    node.do(PeerLost(peer(2), "reset"))
    node.do(PeerLost(peer(3), "reset"))
    assert [until_next_round(node), until_next_round(node)] == [600, 150]


def test_long_rounds_prolong_neither_a_lease_nor_the_wait_for_a_heartbeat():
    node = candidate()
    with_late_answers(node, 4)
    node.hear(2, append(leads(node.state.term), at(0, 1)))
    assert node.state.promised_until == node.now + node.state.config.leader_lease_ms
    assert until_next_round(node) == 150


@pytest.mark.parametrize(("rival", "its_last", "length"), [(1, 1, 750), (3, 1, 150), (3, 2, 750), (1, 0, 150)])
def test_one_of_two_rivals_begins_the_next_round(rival, its_last, length):
    node = candidate(2)
    for _ in range(2):
        node.hear(rival, ask(1, at(0, its_last)))
    assert until_next_round(node) == length
