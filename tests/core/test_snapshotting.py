"""When a snapshot is built, and what changes afterwards."""

from __future__ import annotations

import msgspec
import pytest

from raft_engine.config import Config
from raft_engine.core.commands import BuildSnapshot, PurgeLog
from raft_engine.core.engine import Engine
from raft_engine.core.events import Applied, SnapshotBuilt, SnapshotInstalled, SnapshotRequested, Ticked
from raft_engine.core.log_sizes import LogSizes
from raft_engine.core.snapshotting import PAUSE_PER_BUILD
from raft_engine.core.state import Restored
from raft_engine.types.ids import LogIndex, NodeId, Term
from raft_engine.types.outcomes import Expectation, RefusalCode, TriggerOutcome
from tests.core.builder import Node, at, code_of, meta, outcomes, peer


def snapshot(node: Node, wait_ms: float = 1000.0, **expect):
    return node.do(SnapshotRequested(node.ticket(), wait_ms, Expectation(**expect)))


def node_with(applied: int = 5, last: int = 8, **settings) -> Node:
    return Node(log=[3] * (last - 1), applied=at(3, applied), **settings)


def test_any_node_builds_when_asked():
    assert [BuildSnapshot()] == snapshot(node_with())


def test_the_caller_is_answered_when_the_snapshot_covers_what_was_applied_at_the_call():
    node = node_with()
    snapshot(node)
    outcome = TriggerOutcome(True, True, "snapshot up to 5", {"upto": 5, "size_bytes": 100})
    assert [outcome] == outcomes(node.do(SnapshotBuilt(meta(3, 5))))


def test_nothing_applied_is_nothing_to_snapshot():
    assert RefusalCode.BLANK is code_of(snapshot(Node()))


def test_a_snapshot_that_covers_everything_is_no_change():
    node = node_with(snapshot=meta(3, 5))
    outcome = TriggerOutcome(False, True, "the snapshot up to 5 covers everything applied", {"upto": 5, "size_bytes": 100})
    assert [outcome] == outcomes(snapshot(node))


def test_one_build_at_a_time():
    node = node_with()
    snapshot(node)
    assert [] == snapshot(node)


def test_a_request_that_joins_a_running_build_is_answered_with_it():
    node = node_with()
    snapshot(node)
    snapshot(node)
    assert 2 == len(outcomes(node.do(SnapshotBuilt(meta(3, 5)))))


def test_a_request_for_more_than_the_running_build_starts_another_one():
    node = node_with()
    snapshot(node)
    node.state.committed = node.state.apply_submitted = 7
    node.applied(at(3, 7), 2)
    snapshot(node)
    commands = node.do(SnapshotBuilt(meta(3, 5)))
    assert ([BuildSnapshot()], 1) == (
        [item for item in commands if isinstance(item, BuildSnapshot)],
        len(outcomes(commands)),
    )
    assert [7] == [outcome.effective["upto"] for outcome in outcomes(node.do(SnapshotBuilt(meta(3, 7))))]


def test_a_request_is_built_after_its_wait_has_ended():
    node = node_with()
    node.state.building_snapshot = True
    assert [False] == [outcome.observed for outcome in outcomes(snapshot(node, wait_ms=0.0))]
    assert [BuildSnapshot() in node.do(SnapshotBuilt(meta(3, index))) for index in (4, 5)] == [True, False]


def test_a_failed_build_ends_a_request_to_keep_the_log():
    node = keeping_log(node_with(), wait_ms=0.0)
    assert BuildSnapshot() not in node.do(SnapshotBuilt(None))
    assert purges(node.do(SnapshotBuilt(meta(3, 5))))


def test_a_deferred_build_is_reported():
    node = node_with()
    snapshot(node)
    (refusal,) = outcomes(node.do(SnapshotBuilt(None)))
    assert (RefusalCode.SNAPSHOT_DEFERRED, False) == (refusal.code, node.state.building_snapshot)


def test_a_finished_snapshot_moves_the_cursor_forward_only():
    node = node_with(snapshot=meta(3, 5))
    node.do(SnapshotBuilt(meta(3, 4)))
    assert 5 == node.state.snapshot.last_log_id.index


def test_a_second_build_at_the_same_index_is_harmless():
    node = node_with()
    node.do(SnapshotBuilt(meta(3, 5)))
    node.do(SnapshotBuilt(meta(3, 5)))
    assert meta(3, 5) == node.state.snapshot


def test_every_new_snapshot_lets_the_policy_purge():
    assert [PurgeLog] == [type(command) for command in node_with().do(SnapshotBuilt(meta(3, 5)))]


def keeping_log(node: Node, wait_ms: float = 1000.0) -> Node:
    node.do(SnapshotRequested(node.ticket(), wait_ms, keeps_log=True))
    return node


def purges(commands) -> bool:
    return any(type(command) is PurgeLog for command in commands)


@pytest.mark.parametrize("wait_ms", [0.0, 1000.0])
def test_a_request_keeps_the_log_until_the_next_snapshot(wait_ms):
    node = keeping_log(node_with(), wait_ms)
    assert [purges(node.do(SnapshotBuilt(meta(3, index)))) for index in (5, 5)] == [False, True]


@pytest.mark.parametrize("wait_ms", [0.0, 1000.0])
def test_a_request_during_a_build_keeps_the_log_after_both_builds(wait_ms):
    node = node_with()
    node.state.building_snapshot = True
    keeping_log(node, wait_ms)
    assert [purges(node.do(SnapshotBuilt(meta(3, index)))) for index in (4, 5, 5)] == [False, False, True]


def test_a_request_that_an_installation_answers_keeps_no_later_log():
    node = node_with()
    node.state.installing = meta(3, 6)
    keeping_log(node).do(SnapshotInstalled(meta(3, 6)))
    node.state.committed = node.state.apply_submitted = 8
    node.state.applied = at(3, 8)
    assert purges(node.do(SnapshotBuilt(meta(3, 8))))


def test_a_purge_that_waited_for_a_target_does_not_take_the_kept_log():
    node = keeping_log(node_with())
    node.state.keeps_entries_for_targets = True
    assert not purges([*node.do(SnapshotBuilt(meta(3, 5))), *node.do(Ticked())])


def building_every(entries: int) -> Node:
    """Entries up to 8 are committed and on their way to the state machine."""
    node = node_with(applied=1, config={"snapshot_logs_since_last": entries})
    node.state.committed = node.state.apply_submitted = 8
    return node


def test_the_policy_builds_after_enough_entries():
    node = building_every(4)
    assert [] == node.do(Applied(at(3, 3), [None, None]))
    assert [BuildSnapshot()] == node.do(Applied(at(3, 4), [None]))


BY_BYTES = {"snapshot_logs_since_last": 1000, "snapshot_log_bytes_since_last": 150}


def node_with_sizes(**settings) -> Node:
    """Entries 2 … 8 have 100 bytes each, and 3 more are applied than the snapshot covers, if there
    is one.
    """
    node = node_with(config=BY_BYTES | settings.pop("config", {}), **settings)
    node.state.log.sizes = LogSizes((index, 100) for index in range(2, 9))
    node.state.committed = node.state.apply_submitted = 8
    node.state.snapshot_attempt_log_bytes = node.state.log.sizes.total
    return node


def test_the_policy_builds_after_enough_bytes():
    node = node_with_sizes()
    node.state.log.sizes.add(9, 149)
    assert [] == node.applied(at(3, 6), 1)
    node.state.log.sizes.add(10, 1)
    assert [BuildSnapshot()] == node.applied(at(3, 7), 1)


def test_a_large_snapshot_is_not_written_faster_than_the_log():
    node = node_with_sizes(snapshot=msgspec.structs.replace(meta(3, 5), size_bytes=500))
    node.state.log.sizes.add(9, 499)
    assert [] == node.applied(at(3, 6), 1)
    node.state.log.sizes.add(10, 1)
    assert [BuildSnapshot()] == node.applied(at(3, 7), 1)


def test_the_rest_after_a_build_ends_when_the_log_has_twice_the_bytes():
    node = node_with_sizes()
    node.state.snapshot_pause_until = node.now + 1000
    node.state.log.sizes.add(9, 299)
    assert [] == node.applied(at(3, 6), 1)
    node.state.log.sizes.add(10, 1)
    assert [BuildSnapshot()] == node.applied(at(3, 7), 1)


def test_nothing_is_built_of_a_state_that_the_snapshot_covers():
    node = node_with_sizes(snapshot=meta(3, 5))
    node.state.log.sizes.add(9, 10_000)
    assert [] == node.tick()


def test_without_a_policy_bytes_build_nothing_either():
    node = node_with_sizes(config={"snapshot_logs_since_last": 0})
    node.state.log.sizes.add(9, 10_000)
    assert [] == node.applied(at(3, 6), 1)


def test_what_was_written_before_a_restart_counts():
    log = (LogIndex(1), Term(3), NodeId(2))
    restored = Restored(last=at(3, 8), runs=(log,), snapshot=meta(3, 5), applied=at(3, 6), stretches=((5, 900), (8, 150)))
    engine = Engine(Config(**BY_BYTES), peer(1), restored, lambda: 0.0)
    engine.start(0.0)
    assert BuildSnapshot() in engine.handle(Ticked(), 1.0)


def test_the_policy_does_not_try_again_at_once_after_a_put_off():
    node = building_every(4)
    node.do(Applied(at(3, 4), [None] * 3))
    node.do(SnapshotBuilt(None))
    assert [] == node.do(Applied(at(3, 5), [None]))
    assert [BuildSnapshot()] == node.do(Applied(at(3, 8), [None] * 3))


def test_a_threshold_that_is_passed_during_a_build_is_not_lost():
    node = building_every(3)
    assert [BuildSnapshot()] == node.do(Applied(at(3, 4), [None] * 3))
    assert [] == node.do(Applied(at(3, 8), [None] * 4))
    assert BuildSnapshot() in node.do(SnapshotBuilt(meta(3, 4)))


def test_the_policy_rests_after_a_build_as_long_as_it_took_nineteen_times():
    node = building_every(2)
    assert [BuildSnapshot()] == node.do(Applied(at(3, 4), [None] * 3))
    node.now += 10
    node.do(SnapshotBuilt(meta(3, 4)))
    assert [] == node.do(Applied(at(3, 8), [None] * 4))
    assert BuildSnapshot() not in node.tick(10 * PAUSE_PER_BUILD - 1)
    assert BuildSnapshot() in node.tick(1)


def test_an_operator_does_not_wait_for_that_rest():
    node = building_every(2)
    node.do(Applied(at(3, 4), [None] * 3))
    node.now += 10
    node.do(SnapshotBuilt(meta(3, 4)))
    node.do(Applied(at(3, 5), [None]))
    assert BuildSnapshot() in snapshot(node)


def test_zero_means_never():
    node = building_every(0)
    assert [] == node.do(Applied(at(3, 8), [None] * 7))


def test_without_waiting_the_build_is_accepted_and_not_observed():
    (outcome,) = outcomes(snapshot(node_with(), wait_ms=0))
    assert (True, False, {"upto": 5}) == (outcome.changed, outcome.observed, outcome.effective)


def test_a_wait_that_ends_is_reported_and_the_build_continues():
    node = node_with()
    snapshot(node, wait_ms=50)
    (outcome,) = outcomes(node.tick(50))
    assert (False, True) == (outcome.observed, node.state.building_snapshot)


def test_a_snapshot_under_a_wrong_expectation_does_nothing():
    assert RefusalCode.PRECONDITION_FAILED is code_of(snapshot(node_with(), leader=2))


def test_nothing_is_built_while_a_snapshot_is_being_installed():
    node = node_with()
    node.state.installing = meta(3, 20)
    assert [] == [command for command in snapshot(node) if isinstance(command, BuildSnapshot)]
