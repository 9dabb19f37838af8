"""What the core does differently when its snapshot is a point."""

from __future__ import annotations

import msgspec
import pytest

from raft_engine.core.commands import BuildSnapshot, SendSnapshotChunk
from raft_engine.core.events import (
    PeerConnected,
    PeerLost,
    PurgeLogRequested,
    ReservationChanged,
    SnapshotBuilt,
    SnapshotOpened,
    Ticked,
)
from raft_engine.core.log_sizes import LogSizes
from raft_engine.core.snapshotting import GROWTH_WAIT_MS, PAUSE_PER_BUILD, POINT_BYTES_PER_MS
from raft_engine.types.outcomes import Expectation
from raft_engine.types.snapshot import SnapshotMeta
from tests.core.builder import Node, leader, members, peer

EAGER = {"max_in_snapshot_log_to_keep": 0, "purge_batch_size": 1}


def point(node: Node, index: int, size_bytes: int = 100) -> SnapshotMeta:
    return SnapshotMeta(node.state.log.at(index), node.state.effective, f"s{index}.point", size_bytes)


def write(node: Node) -> int:
    """Commit and apply one more entry without node 3, and return its index."""
    node.write(b"a")
    node.flush()
    last = node.state.log.last
    if len(node.state.membership.voters()) > 1:
        node.accept(2, last.index)
    node.applied(last, 1)
    return last.index


def asking() -> Node:
    """A leader that has sent node 3 its point."""
    node = leader(config=EAGER)
    node.do(PeerLost(peer(3), "reset"))
    node.do(SnapshotBuilt(point(node, write(node))))
    node.do(PeerConnected(peer(3)))
    assert node.target(3).snapshot.is_point
    return node


def sent(commands) -> list[SnapshotMeta]:
    return [command.meta for command in commands if isinstance(command, SendSnapshotChunk)]


def test_the_opened_state_is_sent_in_place_of_the_point():
    node = asking()
    opened = point(node, write(node))
    assert sent(node.do(SnapshotOpened(peer(3), opened))) == [opened]
    assert node.target(3).next == opened.last_log_id.index + 1


def test_a_state_that_is_older_or_not_awaited_is_not_sent():
    node = asking()
    older = msgspec.structs.replace(node.state.snapshot, last_log_id=node.state.effective.log_id)
    assert sent(node.do(SnapshotOpened(peer(3), older))) == []
    assert sent(node.do(SnapshotOpened(peer(2), node.state.snapshot))) == []


def test_the_entries_after_a_transfer_are_kept_while_its_target_is_connected():
    node = asking()
    in_transfer = node.state.snapshot.last_log_id
    node.do(SnapshotBuilt(point(node, write(node))))
    assert node.state.purge_upto == in_transfer
    node.do(PeerLost(peer(3), "reset"))
    node.do(SnapshotBuilt(point(node, write(node))))
    assert node.state.purge_upto == node.state.applied


def reserving() -> tuple[Node, SnapshotMeta]:
    """A leader that has reserved a state, and has taken a point since."""
    node = leader(config=EAGER | {"max_in_snapshot_log_bytes_to_keep": 1000})
    node.do(PeerLost(peer(3), "reset"))
    reserved = point(node, write(node))
    node.do(ReservationChanged(reserved.last_log_id.index))
    node.do(SnapshotBuilt(point(node, write(node))))
    return node, reserved


def test_a_reserved_state_is_sent_although_a_point_is_newer():
    node, reserved = reserving()
    node.do(PeerConnected(peer(3)))
    assert sent(node.do(SnapshotOpened(peer(3), reserved))) == [reserved]


def test_the_entries_after_a_reserved_state_are_kept_until_it_is_released():
    node, reserved = reserving()
    node.do(Ticked())
    assert node.state.purge_upto == reserved.last_log_id
    node.do(ReservationChanged(0))
    node.do(Ticked())
    assert node.state.purge_upto == node.state.applied


def test_a_reservation_gives_way_to_the_limit_in_bytes():
    node, reserved = reserving()
    later = [write(node) for _ in range(4)]
    node.state.log.sizes = LogSizes((index, 1000) for index in later)
    node.do(SnapshotBuilt(point(node, later[-1], 1)))
    assert node.state.purge_upto > reserved.last_log_id


def test_a_reservation_keeps_nothing_once_an_operator_has_purged_beyond_it():
    node, _ = reserving()
    node.do(PurgeLogRequested(node.ticket(), node.state.applied.index, strict=False, wait_ms=0.0, expect=Expectation()))
    node.do(SnapshotBuilt(point(node, write(node))))
    assert node.state.purge_upto == node.state.applied


def test_the_pause_after_a_point_follows_the_size_of_the_state():
    node = leader()
    node.state.snapshot_begun_at = node.now
    node.do(SnapshotBuilt(point(node, write(node), 1000 * POINT_BYTES_PER_MS)))
    assert node.state.snapshot_pause_until == node.now + 1000 * PAUSE_PER_BUILD


def test_fewer_than_three_voters_replace_their_point_without_many_writes():
    for voters, expected in ((1, True), (2, True), (3, False)):
        node = leader(voters, config={"snapshot_logs_since_last": 5000})
        node.state.snapshot_begun_at = node.now
        node.do(SnapshotBuilt(point(node, write(node))))
        write(node)
        assert (BuildSnapshot() in node.tick(10)) == expected


def with_a_large_point(taken_with, **settings) -> Node:
    """A single voter whose point was taken with this membership, and would be followed by a pause of an hour."""
    node = leader(1, config={"snapshot_logs_since_last": 5000}, **settings)
    node.state.snapshot_begun_at = node.now
    meta = point(node, write(node), 2 * 10**9)
    stored = msgspec.structs.replace(meta.membership, membership=taken_with)
    node.do(SnapshotBuilt(msgspec.structs.replace(meta, membership=stored)))
    write(node)
    return node


def test_a_cluster_that_has_shrunk_builds_its_full_snapshot_at_once():
    node = with_a_large_point(members(1, 2, 3))
    assert BuildSnapshot() in node.tick(10)
    node.do(SnapshotBuilt(None, "the disk is full"))
    write(node)
    node.state.snapshot_pause_until = node.now + 100
    assert BuildSnapshot() not in node.tick(10)


@pytest.mark.slow
def test_a_restored_node_waits_a_moment_for_learners():
    alone, growing = with_a_large_point(members(1)), with_a_large_point(members(1), membership=members(1, learners=[2]))
    assert BuildSnapshot() not in alone.tick(100) + growing.tick(2 * GROWTH_WAIT_MS)
    assert BuildSnapshot() in alone.tick(GROWTH_WAIT_MS)
