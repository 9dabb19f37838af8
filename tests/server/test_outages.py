"""A node's notes about members that do not answer, and about a missing leader."""

from __future__ import annotations

from types import SimpleNamespace

import pytest

from raft_engine.server.outages import Outages
from raft_engine.types.metrics import RuntimeFlags
from tests.management.fakes import leader_metrics


def notes_of(ages_ms_by_second, election_timeout_ms=300, **flags):
    """Return the notes of a leader whose last answer from node 2 has these ages."""
    notes = []
    outages = Outages(lambda event, member, silent_ms: notes.append((event, member, silent_ms)), election_timeout_ms)
    for second, age_ms in ages_ms_by_second:
        replication = {2: SimpleNamespace(peer=None, last_ack_ms_ago=age_ms)}
        outages.check(leader_metrics(replication=replication, runtime_flags=RuntimeFlags(**flags)), second * 1000)
    return notes


SILENCE = list(enumerate([0, 1000, 2000, 3000, 4000, 5000, 0]))


def test_an_outage_is_noted_once_and_its_end_with_its_length():
    assert notes_of(SILENCE) == [("member_silent", 2, 3000), ("member_back", 2, 6000)]


def test_a_member_that_never_answers_a_new_leader_is_noted():
    assert notes_of(enumerate([None] * 5)) == [("member_silent", 2, 3000)]


@pytest.mark.parametrize("excuse", [{"election_timeout_ms": 10_000}, {"enable_heartbeat": False}, {"enable_tick": False}])
def test_silence_is_no_outage_if_no_answer_was_due(excuse):
    assert notes_of(SILENCE, **excuse) == []


def test_a_leader_that_was_frozen_blames_no_member():
    assert notes_of([(0, 0), (20, 20_000), (21, 0)]) == []


def test_a_loss_of_quorum_is_noted_and_counts_toward_the_outage_of_a_member():
    notes = []
    outages = Outages(lambda event, silent_ms, member=None: notes.append((event, member, silent_ms)), 300)

    def leading(*ages_ms):
        targets = [SimpleNamespace(peer=None, last_ack_ms_ago=age_ms) for age_ms in ages_ms]
        return leader_metrics(replication=dict(enumerate(targets, 2)))

    alone = leader_metrics(leader=None, replication=None)
    for second, metrics in enumerate(
        [leading(0, 0), *[alone] * 20, leading(None, None), *[leading(0, None)] * 9, leading(0, 0)]
    ):
        outages.check(metrics, second * 1000)
    assert notes == [("no_leader", None, 3000), ("member_silent", 3, 23_000), ("member_back", 3, 31_000)]
