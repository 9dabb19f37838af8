"""No command gives up the last intact copy of the data, whenever the damage of the other voters shows."""

from __future__ import annotations

import pytest

from tests.raftctl.fake_cluster import problem
from tests.raftctl.maintenance_cluster import NEW
from tests.raftctl.polls import DAMAGED
from tests.raftctl.rejoin_cluster import LINE, RejoinCluster, assert_as_before

CLUSTER = RejoinCluster
YES = "--yes --confirm demo"
DISCARD = f"{LINE} --discard-old-data --override others-healthy"
pytestmark = [pytest.mark.usefixtures("clock"), pytest.mark.slow]


def damage(cluster, *nodes):
    for node in nodes:
        cluster.nodes[node] |= DAMAGED


def damage_others_after(cluster, path):
    cluster.hooks.append(lambda _request: damage(cluster, 1, 2) if path in cluster.paths else None)


@pytest.mark.parametrize(
    "line",
    [
        DISCARD,
        f"replace-node 3 --with {NEW} --override others-healthy {YES}",
        f"member remove 3 {YES}",
        f"member demote 3 {YES}",
    ],
)
def test_the_only_intact_voter_is_kept_and_the_others_are_to_be_rebuilt(cluster, raftctl, line):
    cluster.lead(3)
    damage(cluster, 1, 2)
    error = raftctl(f"{line} -o json", code=5).error
    assert ("intact-copy" in error["rule_ids"], cluster.mutations) == (True, [])
    advised = "rejoin-node 1 --override others-healthy"
    assert advised in error["hint"]
    raftctl(f"{advised} --dry-run")


@pytest.mark.parametrize("path", ["/v1/barrier", "/v1/node/stop-raft", "/v1/node/wipe"])
def test_damage_that_shows_during_a_rebuild_leaves_the_node_its_data(cluster, raftctl, path):
    damage_others_after(cluster, path)
    code = 5 if path == "/v1/barrier" else 8
    assert "intact-copy" in raftctl(f"{DISCARD} -o json", code=code).error["rule_ids"]
    assert "/v1/node/remove-retired" not in cluster.paths
    assert_as_before(cluster)


def test_the_retired_data_of_an_empty_node_is_not_discarded_beside_damaged_voters(cluster, raftctl):
    cluster.lose(3)
    damage_others_after(cluster, "/v1/barrier")
    assert "intact-copy" in raftctl(f"{DISCARD} -o json", code=5).error["rule_ids"]


def test_retired_data_is_kept_while_every_voter_is_damaged(cluster, raftctl):
    raftctl(LINE)
    damage(cluster, 1, 2, 3)
    assert raftctl(f"retired remove --node 3 {YES} -o json", code=5).error["rule_ids"] == ["intact-copy"]


def test_a_leader_without_a_witness_reads_its_data_before_a_wipe(cluster, raftctl):
    def fail_to_read(_request):
        damage(cluster, 1)
        return problem(500, "storage_failed")

    damage(cluster, 2, 3)
    cluster.answers("/v1/digest", fail_to_read, method="GET", node=1)
    assert "intact-copy" in raftctl(f"{DISCARD} -o json", code=5).error["rule_ids"]
    assert cluster.wipes == 0
