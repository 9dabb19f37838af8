"""A node whose disk does not answer raises an alarm and stands back."""

from __future__ import annotations

import pytest

from raft_engine.core.commands import AppendEntries, RespondReads
from raft_engine.core.events import DiskWaited, ElectRequested, ReadsRequested, Ticked
from raft_engine.types.damage import Fitness
from raft_engine.types.log_id import BEFORE_LOG
from raft_engine.types.messages import AppendResponse
from raft_engine.types.outcomes import ReadOutcome, RefusalCode
from tests.core.builder import append, at, code_of, entry, leader, leads, sent
from tests.core.successors import asked, follower, report

FIT = {2: Fitness.FIT, 3: Fitness.FIT}


def is_stalled(node):
    return "disk_stalled" in [alarm.code for alarm in node.engine.metrics(node.now).alarms]


def lead(node, for_ms, storing, each_step=list):
    """Let time pass until a voter is asked to take over, and return that voter.

    The voters in `storing` store every entry and report that fitness. The others only answer
    heartbeats, as a voter of an earlier release does while its disk hangs.
    """
    for _ in range(for_ms // 50):
        for peer, progress in node.state.leader.progress.items():
            if peer.node_id in storing:
                report(node, peer.node_id, storing[peer.node_id])
            else:
                node.accept(peer.node_id, progress.matching)
        if successors := asked(each_step() + node.tick(50)):
            return successors[0]
    return None


def hung_leader(voters=3):
    node = leader(voters)
    node.write()
    return node


def hung_follower():
    node = follower()
    node.hear(2, append(leads(1), at(0, 1), entry(1, 2)))
    return node


def test_a_leader_whose_log_suddenly_hangs_hands_over_within_a_second():
    node = hung_leader()
    assert lead(node, 550, FIT) is None
    assert (lead(node, 200, FIT), is_stalled(node)) == (2, False)


def test_it_does_not_hand_over_early_to_slow_disks():
    node = hung_leader()
    lead(node, 50, FIT)
    assert lead(node, 1000, {}) is None
    assert lead(node, 1000, FIT) is None


def test_it_does_not_hand_over_early_to_a_drained_voter():
    assert lead(hung_leader(), 2900, dict.fromkeys(FIT, Fitness.DRAINED)) is None


def test_a_leader_whose_log_was_slow_before_hands_over_after_the_timeout():
    node = hung_leader()
    lead(node, 700, {})
    node.flush()
    node.write()
    assert (lead(node, 2900, FIT), is_stalled(node)) == (None, False)
    assert (lead(node, 300, FIT), is_stalled(node)) == (2, True)


def test_its_waiting_writers_are_answered_once_another_node_leads():
    node = hung_leader()
    lead(node, 4000, FIT)
    node.hear(2, append(leads(node.state.term + 1), node.state.log.last))
    assert code_of(node.tick(10)) is RefusalCode.OUTCOME_UNKNOWN


@pytest.mark.parametrize(
    ("voters", "storing"),
    [(1, {}), (2, {2: Fitness.FIT}), (3, {}), (3, {2: Fitness.FIT}), (3, {2: Fitness.STALLED, 3: Fitness.HALTED})],
)
def test_it_keeps_leading_if_no_better_voter_could_be_elected(voters, storing):
    node = hung_leader(voters)
    assert (lead(node, 8000, storing), is_stalled(node)) == (None, True)
    assert any(isinstance(command, AppendEntries) for command in node.write())


@pytest.mark.parametrize(
    ("received", "fitness", "successor"),
    [
        pytest.param(2, Fitness.FIT, 2, id="waits for the disk of the leader"),
        pytest.param(2, Fitness.DRAINED, 2, id="waits and is drained"),
        pytest.param(2, Fitness.STALLED, None, id="reports a stall"),
        pytest.param(3, Fitness.FIT, None, id="does not store what it has received"),
        pytest.param(2, None, None, id="is silent"),
    ],
)
def test_a_lagging_voter_counts_if_only_the_hung_disk_keeps_the_probe_from_it(received, fitness, successor):
    node = leader()
    node.write()
    node.flush()
    node.write()
    mine, stored, last = node.state.leader, node.state.log.at(2), node.state.log.at(received)
    successors = []
    while node.state.log_waited_ms < 8000 and not successors:
        report(node, 2)
        if fitness is not None:
            session = node.target(3).session
            node.hear(3, AppendResponse(mine.vote, session, True, mine.round, True, stored, BEFORE_LOG, last, fitness))
        successors = asked(node.tick(50))
    assert successors == ([successor] if successor else [])


def test_a_drained_voter_takes_over_if_writes_have_stopped():
    assert lead(hung_leader(), 4000, {2: Fitness.STALLED, 3: Fitness.DRAINED}) == 3


@pytest.mark.parametrize(("fitness", "successor"), [(Fitness.FIT, 2), (Fitness.DRAINED, None)])
def test_only_a_fit_voter_takes_over_while_writes_go_on(fitness, successor):
    node = leader()

    def only_a_snapshot_hangs():
        node.flush()
        node.applied(node.state.log.at(node.state.committed), 1)
        return node.do(DiskWaited("snapshots", 3000.0))

    assert lead(node, 4000, {2: fitness, 3: fitness}, only_a_snapshot_hangs) == successor


def test_it_keeps_leading_if_the_others_report_their_stalls_a_moment_later():
    node = leader()

    def the_database_hangs():
        return node.flush() + node.do(DiskWaited("sm", 3000.0))

    assert lead(node, 500, FIT, the_database_hangs) is None
    assert lead(node, 4000, dict.fromkeys(FIT, Fitness.STALLED), the_database_hangs) is None


def test_a_node_returns_by_itself_and_is_not_preferred_for_a_while():
    node = hung_follower()
    node.tick(3100)
    assert [answer.fitness for answer in sent(node.hear(2, append(leads(1), at(0, 1))))] == [Fitness.STALLED]
    node.flush()
    node.tick(3000)
    assert (is_stalled(node), node.state.fitness) == (False, Fitness.DRAINED)
    node.now += 60_000
    node.tick()
    assert node.state.fitness == Fitness.FIT


def test_a_disk_that_answers_every_few_seconds_stays_stalled():
    node = hung_follower()
    node.tick(3100)
    for index in range(2, 5):
        node.flush()
        node.hear(2, append(leads(1), at(1, index), entry(1, index + 1)))
        node.tick(2000)
        assert is_stalled(node)


def is_held_up(node):
    return bool(node.engine.metrics(node.now).held_up_by)


def test_a_log_holds_up_entries_only_while_it_hangs():
    node = hung_follower()
    node.tick(2900)
    assert not is_held_up(node)
    node.tick(200)
    assert is_held_up(node)
    node.flush()
    node.tick(10)
    assert (is_stalled(node), is_held_up(node)) == (True, False)


@pytest.mark.parametrize(
    ("waited_ms", "applies", "answers"),
    [
        pytest.param(3000.0, True, ["served"], id="a stall in the background"),
        pytest.param(3000.0, False, [RefusalCode.RECOVERING], id="a stall that stops the state machine"),
        pytest.param(0.0, False, [], id="a slow command"),
    ],
)
def test_a_read_is_refused_only_if_a_stall_holds_up_its_entries(waited_ms, applies, answers):
    node = leader(1)
    for _ in range(4):
        node.write()
        node.flush()
        if applies:
            node.applied(node.state.log.last, 1)
        node.do(DiskWaited("sm", waited_ms))
        node.tick(1000)
    commands = node.handle(ReadsRequested([node.ticket()], False, 5000.0)) + node.handle(Ticked())
    seen = [command.outcome for command in commands if isinstance(command, RespondReads)]
    assert ["served" if isinstance(one, ReadOutcome) else one.code for one in seen] == answers


def test_a_node_whose_log_hangs_does_not_campaign():
    node = hung_follower()
    node.tick(3100)
    assert sent(node.tick(1000)) == []
    assert code_of(node.do(ElectRequested(node.ticket(), False, 1000.0))) is RefusalCode.RECOVERING


def test_time_in_which_the_process_did_not_run_is_not_counted():
    node = hung_follower()
    for _ in range(10):
        node.now += 10_000
        node.do(Ticked())
    assert not is_stalled(node)


def test_a_log_that_is_always_busy_is_not_stalled():
    node = hung_leader(1)
    for _ in range(5):
        node.write()
        node.flush_first(1)
        node.tick(1000)
    assert not is_stalled(node)
