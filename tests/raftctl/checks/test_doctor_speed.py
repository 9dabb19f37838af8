"""What `doctor` says about slow disks and links. Its exit code stays 0."""

from __future__ import annotations

import pytest


@pytest.fixture
def found(cluster, raftctl):
    def found(timeout_ms=150):
        cluster.settings = {node: {"settings": {"raft.election_timeout_min_ms": timeout_ms}} for node in cluster.nodes}
        return [one for one in raftctl("doctor -o json").data["findings"] if one["rule"].startswith("slow-")]

    return found


def set_syncs(cluster, *syncs_ms):
    for node, sync_ms in enumerate(syncs_ms, 1):
        cluster.nodes[node]["sync_ms"] = sync_ms


@pytest.mark.parametrize(("is_drained", "successor"), [(False, 3), (True, 2)])
def test_a_slow_leader_is_advised_to_hand_over_to_the_fastest_voter(cluster, found, is_drained, successor):
    set_syncs(cluster, 100, 99, 2)
    cluster.nodes[3]["runtime_config"]["enable_elect"] = not is_drained
    (finding,) = found()
    assert (finding["rule"], finding["node"]) == ("slow-disk", 1)
    assert f"transfer-leader --to {successor}" in finding["fix"]


@pytest.mark.parametrize(("timeout_ms", "is_advised"), [(150, True), (1800, False)])
def test_longer_timeouts_are_advised_once_if_all_disks_are_slow(cluster, found, timeout_ms, is_advised):
    set_syncs(cluster, 300, 500, 300)
    assert ["election_timeout_min_ms = 1800" in one["fix"] for one in found(timeout_ms)] == [is_advised, False, False]


def test_the_farthest_voter_decides_the_timeouts(cluster, found):
    cluster.target(2)["round_trip_min_ms"] = 80
    cluster.target(3)["round_trip_min_ms"] = 250
    (finding,) = found()
    assert "election_timeout_min_ms = 3000 and election_timeout_max_ms = 6000" in finding["fix"]
    assert found(2500) == []


@pytest.mark.parametrize(
    "target",
    [
        pytest.param({"round_trip_ms": 90, "round_trip_min_ms": 1}, id="busy"),
        pytest.param({"round_trip_min_ms": 900, "state": "snapshot"}, id="catching up"),
    ],
)
def test_a_queue_is_not_taken_for_distance(cluster, found, target):
    cluster.target(3).update(target)
    assert found() == []
