"""`leader_priority` ranks the successors of a leader, and does nothing else."""

from __future__ import annotations

import msgspec
import pytest

from raft_engine.core.events import Ticked, TransferLeaderRequested
from raft_engine.types.damage import Fitness
from raft_engine.types.ids import NOBODY
from tests.core.builder import Node, append, at, leader, leads, sent
from tests.core.successors import asked, report


def preferring_third(fitness=Fitness.FIT):
    node = leader()
    report(node, 2, priority=1)
    report(node, 3, fitness, priority=2)
    return node


def transfer(node):
    return asked(node.do(TransferLeaderRequested(node.ticket(), NOBODY, 1000.0)))


@pytest.mark.parametrize("priority", [0, 7])
def test_a_follower_sends_its_priority_only_if_it_has_one(priority):
    node = Node(config={"leader_priority": priority})
    (answer,) = sent(node.hear(2, append(leads(1), at(0, 1))) + node.flush())
    assert msgspec.to_builtins(answer).get("priority") == (priority or None)


@pytest.mark.parametrize(("fitness", "successor"), [(Fitness.FIT, 3), (Fitness.DRAINED, 2), (Fitness.DAMAGED, 2)])
def test_the_highest_priority_wins_among_the_fittest(fitness, successor):
    assert transfer(preferring_third(fitness)) == [successor]


def test_a_preferred_voter_may_lack_the_latest_write():
    node = preferring_third()
    node.write()
    report(node, 2, priority=1)
    assert (transfer(node), asked(report(node, 3, priority=2))) == ([], [3])


def test_a_preferred_voter_that_has_fallen_silent_is_passed_over():
    node = preferring_third()
    for _ in range(7):
        node.tick(50)
        report(node, 2, priority=1)
    assert transfer(node) == [2]


def test_a_hung_leader_does_not_wait_for_a_preferred_voter_that_stores_nothing():
    node = leader(5)
    stored = node.target(3).matching
    node.write()
    successors, end = [], node.now + 1000
    while not successors and node.now < end:
        for other in (2, 4, 5):
            report(node, other)
        node.accept(3, stored)
        node.target(3).priority = 2
        successors = asked(node.tick(50))
    assert successors == [2]


def test_a_leader_does_not_hand_over_to_a_preferred_voter_by_itself():
    node = preferring_third()
    for _ in range(100):
        assert asked(report(node, 3, priority=2) + node.tick(50)) == []


def test_a_log_that_hung_too_briefly_for_a_stall_is_reported_for_a_minute():
    node = leader(1)

    def is_reported():
        return node.engine.metrics(node.now).stalled_recently

    node.write()
    node.tick(500)
    assert not is_reported()
    node.tick(200)
    assert is_reported()
    node.flush()
    node.tick(20)
    for later_ms, expected in ((59_000, True), (1000, False)):
        node.now += later_ms
        node.do(Ticked())
        assert is_reported() is expected
