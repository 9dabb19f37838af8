"""Do raftctl's exit codes and words agree with what then is the case in a real cluster?"""

from __future__ import annotations

import pytest

from tests.acceptance.cluster import QUICK, Cluster, wait_until
from tests.acceptance.conftest import ClusterMaker

pytestmark = pytest.mark.full


def test_init_forms_a_cluster_once_and_a_second_one_finds_it_done(make_cluster: ClusterMaker):
    cluster = make_cluster(**QUICK)
    cluster.start()
    assert cluster.raftctl("health", code=11).stdout != ""
    attempts = 0

    def initialised() -> bool:
        nonlocal attempts
        attempts += 1
        return cluster.raftctl("init", "--yes", code=None).code in ({0} if attempts == 1 else {0, 6})

    wait_until(initialised, "every member answers in time, or was reported as well")
    cluster.leader()
    assert "already formed" in cluster.raftctl("init", "--yes").stdout
    cluster.raftctl("health", "--wait")


@pytest.mark.slow
def test_the_six_triggers_as_top_level_commands_and_as_a_group(shared: Cluster):
    leader = shared.leader().node_id
    follower = next(node.node_id for node in shared if node.node_id != leader)
    sure = ("--yes", "--confirm", "demo")
    for prefix in ((), ("trigger",)):
        shared.raftctl(*prefix, "heartbeat")
        shared.raftctl(*prefix, "snapshot", "--all")
        assert "1000000" in shared.raftctl(*prefix, "purge-log", "--upto", "1000000", "--yes").stdout
        shared.raftctl(*prefix, "elect", "--pre-vote", "--yes")
        shared.raftctl(*prefix, "allow-next-revert", "--to", str(follower), *sure)
        shared.raftctl(*prefix, "allow-next-revert", "--to", str(follower), "--no-allow", *sure)
    shared.raftctl("transfer-leader", "--to", str(follower), "--yes")
    assert shared.leader().node_id == follower


@pytest.mark.slow
def test_keys_of_the_command_line_are_keys_of_the_cluster(shared: Cluster):
    revision = shared.raftctl("kv", "put", "colour", "green", "-o", "json").data["revision"]
    assert shared.raftctl("kv", "get", "colour").stdout == "green"
    shared.raftctl("kv", "put", "colour", "blue", "--if-revision", str(revision + 1000), code=6)
    shared.raftctl("kv", "put", "colour", "blue", "--if-revision", str(revision))
    assert "colour" in shared.raftctl("kv", "list").stdout
    shared.raftctl("kv", "delete", "colour")
    shared.raftctl("kv", "get", "colour", code=13)


def rules_of_doctor(cluster: Cluster, code: int) -> set[str]:
    return {one["rule"] for one in cluster.raftctl("doctor", "-o", "json", code=code).data["findings"]}


def test_degraded_and_no_quorum_have_their_exit_codes_and_reads_need_no_leader(make_cluster: ClusterMaker):
    cluster = make_cluster()
    cluster.begin()
    cluster.raftctl("health", "--wait")
    first, second = cluster.followers()
    first.kill()
    cluster.leader(among=[node.node_id for node in cluster if node is not first])
    cluster.raftctl("health", code=10)
    count = cluster.raftctl("explain", "heartbeat", "-o", "json").data["quorum"][0]["count"]
    assert (count["up"], count["failure_tolerance"]) == (2, 0)
    assert {"answers", "tolerance"} <= rules_of_doctor(cluster, 10)
    second.kill()
    survivor = next(node for node in cluster if node.alive)
    survivor.wait(lambda status: status["leader"] is None, "no leader")
    cluster.raftctl("health", code=11)
    assert {"leader", "quorum", "answers"} <= rules_of_doctor(cluster, 11)
    election = cluster.raftctl("explain", "elect", "--node", str(survivor.node_id), "-o", "json").data["elections"][0]
    assert [False] * 3 == [chance["can_win"] for chance in election["candidates"]]
    rows = {node["node_id"]: node for node in cluster.raftctl("status", "-o", "json").data["nodes"]}
    assert [rows[node.node_id]["error"] is None for node in (survivor, first, second)] == [True, False, False]
    cluster.raftctl("heartbeat", code=11)
    first.start()
    wait_until(lambda: cluster.raftctl("health", code=None).code == 10, "a quorum again")
