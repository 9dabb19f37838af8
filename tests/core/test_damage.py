"""A node with a damaged state machine leaves service, and who takes over from a leader."""

from __future__ import annotations

import pytest

from raft_engine.core.commands import AppendEntries, BuildSnapshot, SendSnapshotChunk
from raft_engine.core.events import (
    DamageChanged,
    MembershipChangeRequested,
    PeerLost,
    PurgeLogRequested,
    ReadsRequested,
    RuntimeFlagsChanged,
    SnapshotRequested,
    TransferLeaderRequested,
)
from raft_engine.types.damage import Damage, Fitness
from raft_engine.types.ids import NOBODY
from raft_engine.types.messages import TransferResponse, VoteRequest
from raft_engine.types.metrics import RuntimeFlags
from raft_engine.types.outcomes import ReadOutcome, RefusalCode
from tests.core.builder import append, ask, at, code_of, elected, entry, leader, leads, outcomes, peer, sent
from tests.core.successors import asked, follower, report


def damage(node, fitness=Fitness.DAMAGED):
    return node.do(DamageChanged(Damage(fitness, "a row is altered")))


def read(node, *, lease=False):
    return node.do(ReadsRequested([node.ticket()], lease, 1000.0))


def led_with(second, third):
    node = leader()
    report(node, 2, second)
    report(node, 3, third)
    return node


def test_a_damaged_follower_serves_no_read_until_it_is_sound():
    node = follower()
    read(node)
    assert code_of(damage(node)) is code_of(read(node)) is RefusalCode.RECOVERING
    assert "a row is altered" in node.engine.metrics(node.now).out_of_service
    node.do(DamageChanged(None))
    assert (outcomes(read(node)), node.engine.metrics(node.now).out_of_service) == ([], "")


def test_it_acknowledges_entries_and_votes():
    node = follower()
    damage(node, Fitness.UNTRUSTED)
    node.hear(2, append(leads(1), at(0, 1), entry(1, 2)))
    [answer] = sent(node.flush())
    assert (answer.matching, answer.fitness) == (at(1, 2), Fitness.UNTRUSTED)
    node.hear(3, ask(2, at(1, 2), transfer=True))
    assert [vote.granted for vote in sent(node.flush())] == [True]


def test_a_drained_follower_reports_that():
    node = follower()
    node.do(RuntimeFlagsChanged(RuntimeFlags(enable_elect=False)))
    assert [answer.fitness for answer in sent(node.hear(2, append(leads(1), at(0, 1))))] == [Fitness.DRAINED]


def test_it_campaigns_after_every_sound_voter():
    node = follower()
    damage(node)
    node.hear(2, append(leads(1), at(0, 1)))
    node.do(PeerLost(peer(2), "reset"))
    assert sent(node.tick(node.state.config.election_timeout_max_ms)) == []
    assert {type(message) for message in sent(node.tick(node.state.config.election_timeout_min_ms))} == {VoteRequest}


@pytest.mark.parametrize(
    ("own", "second", "third", "successors"),
    [
        (Fitness.DAMAGED, Fitness.FIT, Fitness.FIT, [2]),
        (Fitness.DAMAGED, Fitness.DRAINED, Fitness.FIT, [3]),
        (Fitness.DAMAGED, Fitness.DAMAGED, Fitness.DRAINED, [3]),
        (Fitness.DAMAGED, Fitness.DAMAGED, Fitness.HALTED, []),
        (Fitness.HALTED, Fitness.UNTRUSTED, Fitness.DAMAGED, [3]),
        (Fitness.UNTRUSTED, Fitness.HALTED, Fitness.UNTRUSTED, []),
    ],
)
def test_a_damaged_leader_hands_over_to_a_fitter_voter(own, second, third, successors):
    assert asked(damage(led_with(second, third), own)) == successors


def test_it_reports_no_result_of_its_pending_writes_and_appends_no_more():
    node = leader()
    node.write()
    assert code_of(damage(node)) is RefusalCode.OUTCOME_UNKNOWN
    assert node.write() == []
    assert code_of(read(node, lease=True)) is RefusalCode.RECOVERING


def test_a_damaged_node_that_is_elected_hands_over_once_a_voter_has_caught_up():
    node = elected()
    assert asked(damage(node)) == []
    report(node, 3)
    assert asked(node.tick(10)) == [3]


def test_a_voter_that_failed_to_take_over_is_passed_over():
    node = led_with(Fitness.FIT, Fitness.DRAINED)
    damage(node)
    node.hear(2, TransferResponse(node.state.vote, False, "recovering"))
    assert asked(node.tick(10)) == [3]


def test_the_last_resort_serves_until_a_sound_voter_returns():
    node = led_with(Fitness.DAMAGED, Fitness.FIT)
    node.do(PeerLost(peer(3), "reset"))
    damage(node)
    assert any(isinstance(command, AppendEntries) for command in node.write())
    report(node, 3)
    assert asked(node.tick(10)) == [3]
    assert code_of(read(node)) is RefusalCode.RECOVERING


def test_a_single_voter_serves_only_if_its_answers_are_verified():
    node = leader(1)
    damage(node)
    assert [type(outcome) for outcome in outcomes(read(node))] == [ReadOutcome]
    damage(node, Fitness.UNTRUSTED)
    assert (code_of(read(node)), code_of(node.write())) == (RefusalCode.RECOVERING, RefusalCode.NO_LEADER)


@pytest.mark.parametrize("is_damaged", [False, True])
def test_only_a_sound_leader_sends_a_snapshot(is_damaged):
    node = elected()
    node.flush()
    report(node, 2, Fitness.DAMAGED)
    node.applied(node.state.log.last, 2)
    node.snapshot_at(2)
    node.do(PeerLost(peer(3), "reset"))
    node.do(PurgeLogRequested(node.ticket(), 2, False, 0.0))
    if is_damaged:
        damage(node)
    commands = node.lacks(3, 1) + node.tick(100)
    assert node.target(3).snapshot is not None
    assert any(isinstance(command, SendSnapshotChunk) for command in commands) is not is_damaged


@pytest.mark.parametrize(("voters", "builds"), [(1, False), (2, False), (3, True)])
def test_a_damaged_node_that_cannot_be_rejoined_keeps_its_snapshot(voters, builds):
    node = leader(voters, config={"snapshot_logs_since_last": 100})
    damage(node)
    assert (BuildSnapshot() in node.do(SnapshotRequested(node.ticket(), 1000.0))) is builds
    node.state.snapshot_attempt_index = -100
    assert node.state.building_snapshot or BuildSnapshot() not in node.tick(10)


# -- hand-overs that no operator has named ---------------------------------------------------------


@pytest.mark.parametrize(
    ("second", "third", "successor"),
    [(Fitness.DRAINED, Fitness.FIT, 3), (Fitness.FIT, Fitness.DRAINED, 2), (Fitness.DAMAGED, Fitness.DRAINED, 3)],
)
def test_a_removed_leader_hands_over_to_the_fittest_voter(second, third, successor):
    node = leader(config={"removed_leader_step_down_ms": 0})
    commands = node.do(MembershipChangeRequested(node.ticket(), 1000.0, remove_voters=frozenset({1})))
    for _entry in ("joint", "final"):
        node.flush()
        commands += report(node, 2, second) + report(node, 3, third)
    assert asked(commands) == [successor]


def test_a_transfer_without_a_target_avoids_a_drained_voter_unless_it_is_the_only_one():
    node = led_with(Fitness.DRAINED, Fitness.FIT)
    assert asked(node.do(TransferLeaderRequested(node.ticket(), NOBODY, 1000.0))) == [3]
    node.do(PeerLost(peer(3), "reset"))
    assert asked(node.do(TransferLeaderRequested(node.ticket(), NOBODY, 1000.0))) == [2]


def test_the_choice_is_corrected_while_the_target_catches_up():
    node = leader()
    node.write()
    node.do(TransferLeaderRequested(node.ticket(), NOBODY, 1000.0))
    assert (asked(report(node, 2, Fitness.DRAINED)), asked(report(node, 3))) == ([], [3])


def test_an_operator_may_name_a_drained_voter():
    node = led_with(Fitness.DRAINED, Fitness.FIT)
    assert asked(node.do(TransferLeaderRequested(node.ticket(), 2, 1000.0))) == [2]


def test_a_single_voter_has_no_successor():
    node = leader(1)
    assert code_of(node.do(TransferLeaderRequested(node.ticket(), NOBODY, 1000.0))) is RefusalCode.NODE_NOT_FOUND
