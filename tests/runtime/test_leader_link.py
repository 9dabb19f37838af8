"""Which failures to connect count as an outage of the link to the leader."""

from __future__ import annotations

import pytest

from raft_engine.runtime.leader_link import LeaderLink
from raft_engine.types.ids import PeerId

LEADER = PeerId(2, "b" * 32)
OTHER = PeerId(3, "c" * 32)


@pytest.fixture
def link():
    """Node 2 leads term 7, and the attempts to connect to it have failed from 1 s to 21 s."""
    link = LeaderLink()
    link.connected(LEADER)
    link.lost(LEADER, "reset", 7, 2, now=1000)
    link.lost(LEADER, "refused", 7, 2, now=21_000)
    return link


def test_an_outage_lasts_from_the_first_failure_to_the_last(link):
    link.lost(OTHER, "other", 7, 2, now=22_000)
    link.connected(OTHER)
    assert (link.outage(7, 2).lasted_ms, link.outage(7, 2).reason) == (20_000, "refused")


def test_a_connection_ends_the_outage(link):
    link.connected(LEADER)
    assert link.outage(7, 2) is None
    link.lost(LEADER, "reset", 7, 2, now=30_000)
    assert link.outage(7, 2).lasted_ms == 0


@pytest.mark.parametrize(("term", "leader"), [(7, None), (8, 2), (8, 3)])
def test_failures_from_before_an_election_do_not_count(link, term, leader):
    assert link.outage(term, leader) is None


def test_the_time_starts_again_after_the_leader_was_silent(link):
    link.lost(LEADER, "refused", 7, None, now=22_000)
    link.lost(LEADER, "refused", 7, 2, now=23_000)
    assert link.outage(7, 2).lasted_ms == 0


def test_an_earlier_incarnation_of_the_leader_does_not_count(link):
    link.connected(LEADER)
    link.lost(PeerId(2, "a" * 32), "refused", 7, 2, now=22_000)
    assert link.outage(7, 2) is None
