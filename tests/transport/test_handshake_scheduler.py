"""The order of TLS handshakes: raft_engine/transport/handshake_scheduler.py. Time is given."""

from __future__ import annotations

import random

import pytest

from raft_engine.transport.handshake_scheduler import FIRST, MOST, SILENT_S, STALLED_S, HandshakeTurns

CROWD = "10.0.0.7"


@pytest.fixture
def turns():
    made = HandshakeTurns()
    for number in range(256):
        made.begin(number, CROWD, 0.0)
    return made


def all_now(turns, now: float = 0.0) -> list:
    """Return the clients that may continue without another one being finished."""
    taken = []
    while (client := turns.take(now)) is not None:
        taken.append(client)
    return taken


def test_the_first_client_is_done_before_the_third_begins(turns):
    assert all_now(turns) == [0, 1]
    turns.proceed(0, CROWD, 0.0)
    assert all_now(turns) == [0]
    turns.end(0, CROWD)
    assert all_now(turns) == [2, 3]


def test_a_node_is_not_delayed_by_the_crowd_of_another_address(turns):
    turns.take(0.0)
    turns.begin("node 2", "10.0.0.2", 0.0)
    assert [turns.take(0.0), turns.take(0.0)] == [1, "node 2"]


def test_handshakes_in_progress_go_first(turns):
    assert turns.take(0.0) == 0
    turns.proceed(0, CROWD, 0.0)
    assert turns.take(0.0) == 0


def test_each_finished_handshake_makes_room_for_one_more(turns):
    in_progress = all_now(turns)
    sizes = []
    while in_progress:
        sizes.append(len(in_progress))
        for client in in_progress:
            turns.end(client, CROWD)
        in_progress = all_now(turns)
    assert sizes[:6] == [FIRST, 4, 8, 16, MOST, MOST]
    assert sum(sizes) == 256


def test_a_silent_address_gets_more_soon_and_a_busy_one_later(turns):
    assert len(all_now(turns)) == FIRST
    assert len(all_now(turns, SILENT_S)) == 2 * FIRST
    busy = HandshakeTurns()
    for number in range(20):
        busy.begin(number, CROWD, 0.0)
    assert len(all_now(busy)) == FIRST
    busy.begin("one more", CROWD, STALLED_S - SILENT_S / 2)
    assert all_now(busy, SILENT_S) == all_now(busy, STALLED_S - SILENT_S / 4) == []
    assert len(all_now(busy, STALLED_S)) == 2 * FIRST


@pytest.mark.slow
def test_everybody_gets_a_turn_whatever_happens():
    """Clients of a few addresses come, continue, stall and leave in any order."""
    for seed in range(50):
        chance = random.Random(seed)
        turns: HandshakeTurns = HandshakeTurns()
        where = {number: f"10.0.0.{chance.randrange(4)}" for number in range(60)}
        arriving, waiting, begun, now = list(where), set(), set(), 0.0
        for _ in range(5000):
            now += chance.choice((0.0, 0.001, SILENT_S, STALLED_S))
            if arriving and chance.random() < 0.5:
                waiting.add(client := arriving.pop())
                turns.begin(client, where[client], now)
            if waiting and chance.random() < 0.1:
                waiting.discard(client := chance.choice(sorted(waiting)))
                turns.end(client, where[client])
            if (client := turns.take(now)) is not None:
                assert client in waiting | begun, seed
                waiting.discard(client)
                begun.add(client)
            if begun and chance.random() < 0.3:
                turns.proceed(client := chance.choice(sorted(begun)), where[client], now)
            if begun and chance.random() < 0.3:
                begun.discard(client := chance.choice(sorted(begun)))
                turns.end(client, where[client])
        assert (arriving, waiting, turns.take(now)) == ([], set(), None), seed
