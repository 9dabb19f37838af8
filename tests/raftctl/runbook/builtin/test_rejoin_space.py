"""A rebuild on a disk that cannot hold the old and the new data."""

from __future__ import annotations

import httpx
import pytest

from raft_engine.common.texts.wording import KEPT_FOR_UNDO
from tests.raftctl.fake_cluster import problem
from tests.raftctl.killing import the_run
from tests.raftctl.rejoin_cluster import LINE, WELL, RejoinCluster

CLUSTER = RejoinCluster
DISCARD = f"{LINE} --discard-old-data"
pytestmark = [pytest.mark.usefixtures("clock"), pytest.mark.slow]


@pytest.fixture(autouse=True)
def more_than_half_full(cluster):
    for status in cluster.nodes.values():
        status["kv"] = {"keys": 1, "bytes": 1, "file_bytes": 10**9}
    cluster.nodes[3]["free_bytes"] = 10**8


@pytest.mark.parametrize("flow", ["replicate", "reverted"])
def test_the_refusal_names_a_command_that_works(cluster, raftctl, flow):
    cluster.target(3)["state"] = flow
    (command,) = raftctl(f"{LINE} -o json", code=5).error["next_commands"]
    raftctl(" ".join(command[1:]) + " --yes --confirm demo")
    assert (cluster.state_of(3), cluster.retired[3]) == (WELL, {})


def test_nothing_is_deleted_if_that_cannot_help(cluster, raftctl):
    cluster.nodes[3]["free_bytes"] = 1000
    assert raftctl(f"{DISCARD} -o json", code=5).error["rule_ids"] == ["space"]


@pytest.mark.parametrize(
    ("part", "kept", "code"),
    [
        ("log_bytes", None, 0),
        ("snapshot_bytes", None, 0),
        ("retired_bytes", KEPT_FOR_UNDO, 0),
        ("retired_bytes", "it may be the only copy", 5),
        ("other_bytes", None, 5),
    ],
)
def test_all_that_the_run_deletes_counts_as_free(cluster, raftctl, part, kept, code):
    cluster.nodes[3] |= {"free_bytes": 1000, "state": "shutdown"}
    space = httpx.Response(200, json={"state_bytes": 10**9, part: 10**8})
    retired = httpx.Response(200, json={"items": [{"name": "retired-1", "size_bytes": 10**8, "kept": kept}]})
    cluster.answers("/v1/node/space", *[space] * 9, method="GET")
    cluster.answers("/v1/node/retired", *[retired] * 9, method="GET")
    raftctl(f"{DISCARD} --dry-run", code=code)


def test_a_failure_after_the_deletion_is_not_rolled_back(cluster, raftctl):
    cluster.answers("/v1/node/start-raft", problem(500, "start_failed"))
    raftctl(DISCARD, code=9)
    assert raftctl(f"runs resume {the_run().run_id} -o json").data["discarded"]
    assert "/v1/node/restore" not in cluster.paths


@pytest.mark.parametrize("point", ["after node/wipe", "before node/remove-retired", "after node/remove-retired"])
def test_only_a_person_finishes_a_killed_run(cluster, raftctl, killer, point):
    assert killer.kills(DISCARD, point)
    killer.again()
    assert raftctl("doctor --fix --yes --confirm demo -o json", code=10).data["fixes"] == []
    raftctl(DISCARD)
    assert (cluster.state_of(3), cluster.retired[3], cluster.wipes) == (WELL, {}, 1)
