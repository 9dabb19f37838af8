"""When a voter is fit to lead, and which voter leads next. Node 1 leads."""

from __future__ import annotations

import pytest
from msgspec.structs import replace

from raft_engine.common.limits import LAG_MAX
from raftctl.checks.leader_fitness import best_successor, find_source, why_unfit_to_lead
from raftctl.checks.limits import SPACE_RESERVE_BYTES
from tests.raftctl.fake_cluster import log_id
from tests.raftctl.polls import STOPPED, cases, poll

STORE = {"kv": {"keys": 1, "bytes": 700}}
NOT_HEARD = poll(replication={3: {"last_ack_ms_ago": None}})


@cases(
    "observed, node",
    {
        "a follower": (poll(), 3),
        "the leader": (poll(), 1),
        "there is no leader": (poll(leader=None), 3),
        "its free space is unknown": (poll(own={3: {"free_bytes": None}}), 3),
        "it applies just fast enough": (poll(own={3: {"committed": log_id(100 + LAG_MAX)}}), 3),
        "etcd does not report the last answer": (replace(NOT_HEARD, is_etcd=True), 3),
    },
)
def test_a_voter_without_a_known_fault_is_fit(observed, node):
    assert why_unfit_to_lead(observed, node) == ""


@cases(
    "observed, words",
    {
        "silent": (poll(silent=[3]), "does not answer"),
        "stopped": (poll(own={3: STOPPED}), "is down"),
        "slow to apply": (poll(own={3: {"committed": log_id(101 + LAG_MAX)}}), f"apply {LAG_MAX + 1} entries"),
        "slow to answer": (NOT_HEARD, "slow to answer"),
    },
)
def test_an_unfit_voter_has_its_reason(observed, words):
    assert words in why_unfit_to_lead(observed, 3)


@cases(
    "status, snapshot_bytes",
    {
        "a full snapshot": (STORE, 700),
        "a checkpoint": (STORE | {"snapshot_is_point": True}, 0),
        "no store": ({"kv": None}, 0),
    },
)
def test_a_leader_needs_space_for_its_next_snapshot(status, snapshot_bytes):
    needed = SPACE_RESERVE_BYTES + snapshot_bytes
    polls = [poll(own={3: status | {"free_bytes": free}}) for free in (needed - 1, needed)]
    assert ["disk space" in why_unfit_to_lead(observed, 3) for observed in polls] == [True, False]


@pytest.mark.parametrize(("free", "best"), [(SPACE_RESERVE_BYTES - 1, 3), (SPACE_RESERVE_BYTES, 2), (None, 2)])
def test_a_full_disk_is_worse_than_a_recent_stall(free, best):
    assert best_successor(poll(own={2: {"free_bytes": free}, 3: {"stalled_recently": True}}), [2, 3]) == best


@cases(
    "status, replication, best",
    {
        "prompt": ({}, {}, 3),
        "stalled lately": ({"stalled_recently": True}, {}, 2),
        "slow to answer": ({}, {"last_ack_ms_ago": None}, 2),
    },
)
def test_among_unfit_voters_only_the_priority_of_a_prompt_one_counts(status, replication, best):
    slow = {"sync_ms": 900.0}
    observed = poll(own={2: slow, 3: slow | {"leader_priority": 10} | status}, replication={3: replication})
    assert best_successor(observed, [2, 3]) == best


def test_a_drained_voter_is_preferred_to_one_that_has_not_caught_up():
    observed = poll(own={3: {"runtime_config": {"enable_elect": False}}}, replication={2: {"lag": LAG_MAX + 1}})
    assert best_successor(observed, [2, 3]) == 3


@pytest.mark.parametrize(("observed", "target", "source"), [(poll(), 1, 2), (poll(leader=3), 1, 3), (poll(voters=1), 1, 1)])
def test_the_leader_sends_its_data_unless_it_is_the_target_and_has_a_successor(observed, target, source):
    assert find_source(observed, target).node_id == source
