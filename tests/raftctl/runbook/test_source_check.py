"""The rule `source-agrees`: no rebuild copies data that no other voter confirms."""

from __future__ import annotations

import httpx
import pytest

from raftctl.cluster.models import DigestReply
from raftctl.runbook.past_runs import PAST_RUNS_KEY
from raftctl.runbook.steps.source_check import PREPARED_FROM_BYTES, source_agrees
from tests.raftctl.fake_cluster import log_id, problem
from tests.raftctl.rejoin_cluster import BROKEN, LINE, RejoinCluster, assert_as_before, assert_rebuilt

CLUSTER = RejoinCluster
DAMAGE = {"code": "state_damaged", "detail": "a page is damaged", "hint": "", "node": 3}
pytestmark = pytest.mark.usefixtures("clock")


def diverge(cluster, node):
    cluster.answers("/v1/digest", httpx.Response(200, json={"index": 101, "digest": BROKEN}), method="GET", node=node)


@pytest.mark.parametrize(
    ("digests", "verdict"),
    [
        ("a a", "ok"),
        ("a b a", "ok"),
        ("a b", "fail"),
        ("a b b", "fail"),
        ("a b c", "fail"),
        ("a a b b", "fail"),
        ("a a b b b", "fail"),
        ("a", "warn"),
        ("a1 b2", "warn"),
        ("a1 b2 c1", "fail"),
        ("a1 b2 b2", "fail"),
        ("a1 b2 c2", "warn"),
        ("a1 b2 a1", "ok"),
        ("a1 b2 b2 b2 a1", "ok"),
        ("aOrders/0123456789ab/snapshot bOrders/0123456789ab/snapshot", "warn"),
    ],
)
def test_the_source_needs_a_witness_and_must_not_be_outvoted(digests, verdict):
    replies = {node: DigestReply(9, one[0], program=one[1:]) for node, one in enumerate(digests.split(), 1)}
    assert source_agrees(1, replies, target=3)[0].verdict == verdict


@pytest.mark.parametrize(
    ("line", "prepare"),
    [
        (LINE, lambda _c: None),
        (LINE, lambda c: c.nodes[3].update(alarms=[DAMAGE])),
        (LINE, lambda c: c.lose(3)),
        (LINE, lambda c: c.target(3).update(state="reverted")),
        ("replace-node 3 --with 4=127.0.0.1:9004,http://127.0.0.1:9104 --yes --confirm demo", lambda _c: None),
    ],
)
def test_a_leader_that_differs_is_not_copied_and_no_attempt_is_counted(cluster, raftctl, line, prepare):
    prepare(cluster)
    diverge(cluster, 1)
    assert raftctl(f"{line} -o json", code=5).error["rule_ids"] == ["source-agrees"]
    assert (cluster.levers(), PAST_RUNS_KEY in cluster.keys) == (["/v1/barrier"], False)


@pytest.mark.slow
def test_a_person_may_override_the_rule(cluster, raftctl):
    diverge(cluster, 1)
    assert raftctl(f"{LINE} --override source-agrees -o json").data["source_check"]["verdict"] == "overridden"
    assert_rebuilt(cluster)


@pytest.mark.slow
def test_the_target_may_be_the_witness(cluster, raftctl):
    diverge(cluster, 2)
    assert raftctl(f"{LINE} -o json").data["source_check"]["verdict"] == "ok"


@pytest.mark.slow
def test_without_a_witness_the_rebuild_warns(cluster, raftctl):
    cluster.nodes[2]["alarms"] = cluster.nodes[3]["alarms"] = [DAMAGE]
    assert raftctl(f"{LINE} --override others-healthy").err.count("warning: source-agrees") == 1


def test_a_witness_that_cannot_be_asked_does_not_pass_the_rule(cluster, raftctl):
    cluster.answers("/v1/digest", problem(500, "internal"), method="GET", node=2)
    assert raftctl(f"{LINE} -o json", code=5).error["rule_ids"] == ["source-agrees"]


@pytest.mark.slow
@pytest.mark.parametrize("point", ["before node/stop-raft", "after trigger/allow-next-revert", "before node/wipe"])
def test_a_resumed_run_compares_again(cluster, killer, point):
    assert killer.kills(LINE, point)
    diverge(cluster, 1)
    killer.go_on("resume", code=8)
    assert_as_before(cluster)


@pytest.mark.slow
def test_a_new_leader_that_has_not_agreed_is_compared(cluster, raftctl):
    def elect(_request):
        cluster.elect(2, 3)
        diverge(cluster, 2)
        return cluster._stop_raft(3, {})

    diverge(cluster, 2)
    cluster.answers("/v1/node/stop-raft", elect)
    raftctl(LINE, code=8)
    assert cluster.wipes == 0


@pytest.mark.parametrize(
    ("prepare", "sides"),
    [
        (lambda _c: None, {1: "source", 2: "witness", 3: "target"}),
        (lambda c: c.nodes[1].update(purged=None), {1: "source", 2: "witness", 3: "target"}),
        (lambda c: c.nodes[3].update(alarms=[DAMAGE]), {1: "source", 2: "witness", 3: "target"}),
        (lambda c: c.lose(3), {1: "source", 2: "witness"}),
    ],
)
def test_nodes_with_much_data_are_prepared_and_may_refuse_that(cluster, raftctl, prepare, sides):
    cluster.nodes[1].update(kv={"keys": 1, "bytes": PREPARED_FROM_BYTES}, purged=log_id(50), snapshot=log_id(50))
    prepare(cluster)
    diverge(cluster, 1)
    assert raftctl(f"{LINE} -o json", code=5).error["rule_ids"] == ["source-agrees"]
    prepared = [(node, body) for _, node, path, body in cluster.mutations if path == "/v1/digest/prepare"]
    assert {node: body["side"] for node, body in prepared} == sides
    assert cluster.levers()[-1] == "/v1/barrier"
