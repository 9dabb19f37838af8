"""Slow answers cause no repeated work: raft_engine/core/retransmission.py."""

from __future__ import annotations

import pytest

from raft_engine.core.events import PeerConnected, PeerLost, PurgeLogRequested, ReadsRequested
from raft_engine.core.log_sizes import STEP_BYTES, LogSizes
from raft_engine.core.progress import Mode
from raft_engine.types.messages import ReadIndexResponse
from tests.core.builder import Node, append, at, leader, leader_with_a_write, leads, mine, outcomes, peer, ranges, sent


def wait(node: Node, for_ms: int, *, is_silent: bool = False) -> list[tuple[int, int, int]]:
    """Return the ranges that are sent while node 3 stores nothing."""
    commands = []
    for _ in range(for_ms // 50):
        commands += node.accept(2, node.state.log.last.index)
        if not is_silent:
            commands += node.accept(3, node.target(3).matching)
        commands += node.tick(50)
    return ranges(commands)


def with_snapshot(entry_bytes: int = 1, sizes: LogSizes | None = None, **config) -> Node:
    """Return a leader with a snapshot up to entry 5. Node 3 has acknowledged entry 2."""
    node = leader(config=config)
    for index in (3, 4, 5):
        node.write(bytes(entry_bytes))
        node.flush()
        node.accept(2, index)
    node.applied(mine(5), 3)
    node.state.log.sizes = sizes or node.state.log.sizes
    node.snapshot_at(5)
    return node


@pytest.mark.parametrize("is_silent", [True, False])
def test_slow_entries_are_sent_once_and_their_answer_counts(is_silent):
    node = leader_with_a_write()
    session = node.target(3).session
    assert wait(node, 1000, is_silent=is_silent) == [(3, 3, 3)] * 3
    node.accept(3, 3, session=session)
    assert node.target(3).matching == 3


def test_the_first_answer_to_a_probe_does_not_repeat_its_other_entries():
    node = leader()
    node.do(PeerLost(peer(3), "reset"))
    node.write(b"a", b"b", b"c")
    node.do(PeerConnected(peer(3)))
    node.accept(3, 2)
    assert ranges(node.lacks(3, 5, mine(2))) == [(3, 2, 5)]
    assert ranges(node.accept(3, 3)) == []


def test_a_purge_waits_for_a_slow_target_but_not_for_a_stalled_one():
    node = with_snapshot()
    wait(node, 2000)
    node.accept(3, 3)
    wait(node, 2000)
    assert node.state.log.purged.index == 0
    wait(node, 1500)
    assert (node.state.log.purged.index, node.target(3).mode) == (5, Mode.SNAPSHOT)


def test_an_operator_does_not_wait_long_for_a_silent_target():
    node = with_snapshot(max_in_snapshot_log_to_keep=100)
    node.do(PurgeLogRequested(node.ticket(), upto=5, strict=False, wait_ms=5000.0))
    wait(node, 350, is_silent=True)
    assert node.state.log.purged.index == 5


def test_entries_are_kept_until_a_target_has_caught_up():
    node = with_snapshot(max_inflight_requests=1)
    assert ranges(node.accept(3, 3)) == [(3, 3, 5)]
    node.accept(3, 5)
    node.tick(10)
    assert node.state.log.purged.index == 5


def test_entries_are_kept_only_within_the_limit_in_bytes():
    node = with_snapshot(STEP_BYTES, max_inflight_requests=1, max_in_snapshot_log_bytes_to_keep=0)
    node.accept(3, 3)
    node.tick(10)
    assert (node.state.log.purged.index, node.target(3).mode) == (5, Mode.SNAPSHOT)


@pytest.mark.parametrize("entries_max", [0, 100])
def test_rounding_purges_no_needed_entries_within_the_limit_in_bytes(entries_max):
    limits = {"max_in_snapshot_log_to_keep": entries_max, "max_in_snapshot_log_bytes_to_keep": 2500}
    node = with_snapshot(1000, max_inflight_requests=1, **limits)
    assert ranges(node.accept(3, 3)) == [(3, 3, 5)]
    node.accept(3, 5)
    node.tick(10)
    assert node.state.log.purged.index == 5


def test_needed_entries_are_kept_if_only_the_size_of_their_whole_segment_is_known():
    after_restart = LogSizes([(5, 64 * STEP_BYTES)])
    node = with_snapshot(sizes=after_restart, max_inflight_requests=1, max_in_snapshot_log_bytes_to_keep=8 * STEP_BYTES)
    assert ranges(node.accept(3, 3)) == [(3, 3, 5)]


def test_a_slow_read_index_serves_the_reads_that_it_was_requested_for():
    node = Node(applied=at(0, 1), config={"enable_elect": False})
    heartbeat = append(leads(1), at(0, 1))
    node.hear(2, heartbeat)
    (first,) = sent(node.do(ReadsRequested([node.ticket()], lease=False, wait_ms=5000.0)))
    node.do(ReadsRequested([node.ticket()], lease=False, wait_ms=5000.0))
    for _ in range(5):
        node.tick(100)
        node.hear(2, heartbeat)
    assert len(outcomes(node.hear(2, ReadIndexResponse(first.request_id, 1, 2)))) == 1
