"""A member counts only while it makes progress, whether the leader or raftctl measures that."""

from __future__ import annotations

import itertools

import httpx
import pytest

from raft_engine.common.run_record import LOCK_KEY
from raftctl.client.progress import ProgressSampler, await_last_entry
from raftctl.deadline import Deadline
from tests.raftctl.fake_cluster import REFUSED, log_id, problem
from tests.raftctl.maintenance_cluster import OperationsCluster
from tests.raftctl.polls import poll

pytestmark = pytest.mark.usefixtures("clock")

CLUSTER = OperationsCluster
YES = "--yes --confirm demo"


def stall(cluster, *nodes):
    cluster.nodes[1] |= {"waiting_ms": dict.fromkeys(map(str, nodes), 40_000), "stalled_members": nodes}


def findings(raftctl, code):
    return {(one["rule"], one["node"]) for one in raftctl("doctor -o json", code=code).data["findings"]}


def test_stalled_follower_is_not_up(cluster, raftctl):
    stall(cluster, 3)
    assert raftctl("health -o json", code=10).data["failure_tolerance"] == 0
    assert "waiting for 40" in raftctl("status").out
    assert findings(raftctl, 10) == {("lag", 3), ("tolerance", None)}


@pytest.mark.parametrize(("node", "waiting_ms", "tolerance"), [(3, 200, 0), (3, 0, 1), (1, 200, 1)])
def test_follower_that_reports_a_stall_is_not_up_once_an_entry_waits(cluster, raftctl, node, waiting_ms, tolerance):
    cluster.nodes[node]["alarms"] = [{"code": "disk_stalled"}]
    cluster.nodes[1]["waiting_ms"] = {str(node): waiting_ms}
    assert raftctl("health -o json", code=10).data["failure_tolerance"] == tolerance


@pytest.mark.parametrize("nodes", [(1,), (2, 3)])
@pytest.mark.parametrize("command", ["health", "doctor"])
def test_stalled_leader_or_majority_means_no_quorum(cluster, raftctl, nodes, command):
    stall(cluster, *nodes)
    raftctl(command, code=11)


@pytest.mark.parametrize(
    "command", ["rejoin-node 2", "rolling-restart", "drain 2", "member remove 2", "trigger transfer-leader --to 3"]
)
def test_no_plan_relies_on_a_stalled_voter(cluster, raftctl, command):
    stall(cluster, 3)
    raftctl(f"{command} --dry-run", code=5)
    assert cluster.mutations == []


@pytest.mark.parametrize(
    ("node", "command"), [(3, "rejoin-node 3"), (3, "member remove 3"), (1, "rejoin-node 1"), (1, "trigger transfer-leader")]
)
def test_stalled_node_itself_may_be_repaired(cluster, raftctl, node, command):
    stall(cluster, node)
    raftctl(f"{command} --dry-run")


def test_rebuild_on_a_stalled_disk_warns(cluster, raftctl):
    cluster.nodes[3]["alarms"] = [{"code": "disk_stalled"}]
    assert ["identity", "warn"] in [line.split()[:2] for line in raftctl("rejoin-node 3 --dry-run").out.splitlines()]


@pytest.mark.parametrize("command", ["rejoin-node 2", "rolling-restart"])
def test_refusal_names_the_stall_and_points_to_doctor(cluster, raftctl, command):
    stall(cluster, 3)
    cluster.target(3)["state"] = "probe"
    error = raftctl(f"{command} {YES} -o json", code=5).error
    assert "waiting for 40" in str(error["measured"])
    assert "doctor" in error["hint"]


@pytest.mark.parametrize("command", ["health", "doctor"])
def test_a_leader_that_has_lost_contact_with_its_quorum_takes_no_writes(cluster, raftctl, command):
    cluster.nodes[1]["last_quorum_acked_ms_ago"] = 60_000.0
    raftctl(command, code=11)


def test_doctor_reports_a_failed_engine_once(cluster, raftctl):
    cluster.nodes[3].update(state="shutdown", fatal="ENOSPC", alarms=[{"code": "engine_failed", "detail": "ENOSPC"}])
    assert findings(raftctl, 10) == {("engine", 3), ("tolerance", None)}


def test_doctor_suspects_the_mount_of_an_empty_node(cluster, raftctl):
    cluster.nodes[3]["incarnation"] = "f" * 32
    cluster.nodes[3].update(bootstrap_state="blank")
    assert "mounted" in raftctl("doctor", code=10).out


UNMEASURED = {"waiting_ms": {}, "stalled_members": []}
"""A leader that does not measure progress, like that of etcd."""


def stalled_by_samples(next_poll):
    return ProgressSampler(Deadline(60.0)).observe(next_poll).leader.stalled_members


def test_the_sampler_finds_a_follower_that_stores_nothing():
    assert stalled_by_samples(lambda: poll(own={1: UNMEASURED}, replication={3: {"matching": log_id(99)}})) == (3,)


def test_the_sampler_counts_a_leader_that_is_out_of_service_as_stalled():
    assert stalled_by_samples(lambda: poll(own={1: UNMEASURED | {"out_of_service": "its data is damaged"}})) == (1,)


def test_for_the_sampler_a_follower_that_always_trails_makes_progress():
    indexes = itertools.count(100)

    def next_poll():
        index = next(indexes)
        leader = UNMEASURED | dict.fromkeys(("last_log", "committed", "applied"), log_id(index + 1))
        return poll(own={1: leader}, replication={3: {"matching": log_id(index)}, 2: {"matching": log_id(index)}})

    assert stalled_by_samples(next_poll) == ()


@pytest.mark.slow
@pytest.mark.parametrize("command", ["rejoin-node 2", "rolling-restart --only 2"])
def test_write_before_the_stop_reveals_a_hanging_disk(cluster, raftctl, command):
    def hang(_request):
        if LOCK_KEY in cluster.keys:
            cluster.target(3).update(matching=log_id(99), lag=1)

    cluster.hooks.append(hang)
    assert raftctl(f"{command} {YES}", code=None).code != 0
    assert "/v1/node/stop-raft" not in cluster.paths


@pytest.mark.slow
@pytest.mark.parametrize("verb", ["remove", "demote"])
def test_write_before_a_voter_leaves_reveals_a_hanging_disk(cluster, raftctl, verb):
    def hang(_request):
        if "/v1/barrier" in cluster.paths:
            cluster.target(3).update(matching=log_id(99), lag=1)

    cluster.hooks.append(hang)
    assert raftctl(f"member {verb} 2 {YES} -o json", code=5).error["rule_ids"] == ["quorum-after"]
    assert cluster.paths == ["/v1/barrier"]


def test_no_voter_leaves_if_the_write_before_it_times_out(cluster, raftctl):
    cluster.answers("/v1/barrier", problem(504, "timed_out"))
    assert raftctl(f"member demote 2 {YES} -o json", code=5).error["rule_ids"] == ["quorum-after"]


def test_an_election_does_not_end_the_wait_for_an_entry(cluster, client):
    cluster.target(3)["matching"] = log_id(99)
    first = client.observe()
    cluster.lead(None)
    polls = iter([client.observe()])
    cluster.lead(2, term=3)
    cluster.target(3)["matching"] = log_id(99)
    assert list(await_last_entry(first, lambda: next(polls, None) or client.observe(), 0.3).absences) == [3]


def cannot_reach(node):
    return httpx.Response(200, json={"members": {"1": {"error": None}, str(node): {"error": {"code": "timed_out"}}}})


@pytest.mark.parametrize(("failures", "code", "found"), [(1, 0, set()), (2, 10, {("links", 3)})])
def test_doctor_reports_a_link_between_followers_that_fails_twice(cluster, raftctl, failures, code, found):
    cluster.answers("/v1/cluster", *(cannot_reach(3) for _ in range(failures)), method="GET", node=2)
    assert findings(raftctl, code) == found


def test_doctor_blames_no_link_for_a_node_that_is_down(cluster, raftctl):
    cluster.down[3] = REFUSED
    cluster.answers("/v1/cluster", cannot_reach(3), cannot_reach(3), method="GET", node=2)
    assert ("links", 3) not in findings(raftctl, 10)


@pytest.mark.parametrize(
    ("node", "command"), [(1, "rejoin-node 2"), (2, "rejoin-node 2"), (3, "drain 2"), (3, "transfer-leader --to 3")]
)
def test_no_plan_calls_a_read_error_damage(cluster, raftctl, node, command):
    cluster.nodes[node]["alarms"] = [{"code": "state_unreadable"}]
    words = raftctl(f"{command} --dry-run", code=None).out
    assert "unreadable" in words
    assert " damaged" not in words
