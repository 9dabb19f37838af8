"""How long entries wait for the members: raft_engine/common/entry_waits.py, as the leader uses it."""

from __future__ import annotations

import pytest

from raft_engine.common.entry_waits import EntryWaits
from raft_engine.core.events import PeerConnected, PeerLost
from tests.core.builder import Node, leader, peer


def writing() -> Node:
    """Return a leader that has appended entry 3, and does not step down."""
    node = leader(config={"stall_timeout_ms": 500, "enable_tick": False})
    node.write()
    return node


def stalled_after(node: Node, millis: float) -> tuple[int, ...]:
    node.tick(millis)
    return node.engine.metrics(node.now).stalled_members


def test_idle_cluster_waits_for_no_member():
    assert stalled_after(leader(config={"stall_timeout_ms": 50}), 100) == ()


def test_followers_are_stalled_although_nothing_is_committed():
    node = writing()
    node.flush()
    assert (stalled_after(node, 490), stalled_after(node, 100)) == ((), (2, 3))


@pytest.mark.parametrize("stores", [False, True])
def test_leader_is_stalled_until_it_has_applied_the_entry(stores):
    node = writing()
    written = node.state.log.last
    if stores:
        node.flush()
    node.accept(2, 3)
    node.accept(3, 3)
    assert stalled_after(node, 600) == (1,)
    node.flush()
    node.applied(written, 1)
    assert stalled_after(node, 0) == ()


def test_restarts_of_a_follower_do_not_restart_its_wait():
    node = writing()
    for _ in range(3):
        node.tick(200)
        node.do(PeerLost(peer(3), "reset"))
        node.do(PeerConnected(peer(3)))
    assert 3 in stalled_after(node, 0)


def test_constant_lag_gives_a_steady_wait():
    waits = EntryWaits()
    for step in range(1000):
        waits.sample({2: step - 100}, step, step * 100.0)
        assert step < 200 or 9000 <= waits.waiting_ms({2: step - 100}, step * 100.0)[2] <= 10_000


def test_long_absence_costs_few_samples():
    waits = EntryWaits()
    for step in range(1, 3000):
        waits.sample({2: 0}, step, step * 200.0)
    assert len(waits._lacking[2]) < 120
