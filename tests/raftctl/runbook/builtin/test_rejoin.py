"""The runbook that rebuilds a node: rules, order, undo, journal. The real thing is in
tests/acceptance/test_rejoin.py.
"""

from __future__ import annotations

import json

import httpx
import pytest

from raftctl.actions.settling import Settling
from raftctl.client.http import Http
from raftctl.keys.engine_client import EngineClient
from raftctl.runbook.journal import read_runs
from raftctl.runbook.steps import catch_up
from tests.messages import mentions
from tests.raftctl.fake_cluster import DIGEST, REFUSED, log_id, problem, url
from tests.raftctl.rejoin_cluster import WELL, RejoinCluster

CLUSTER = RejoinCluster
LINE = "rejoin-node 3 --yes --confirm demo"
ORDER = [
    "/v1/barrier",
    "/v1/node/stop-raft",
    "/v1/barrier",
    "/v1/trigger/allow-next-revert",
    "/v1/node/wipe",
    "/v1/node/start-raft",
    "/v1/barrier",
]


@pytest.mark.slow
def test_a_rebuild_goes_in_order_and_ends_with_equal_digests(cluster, raftctl):
    receipt = raftctl(f"{LINE} -o json").data
    assert ORDER == cluster.levers()
    assert WELL == cluster.state_of(3)
    assert receipt["proof"]["digest"] == DIGEST
    (run,) = read_runs()
    assert (run.outcome, run.broken_at) == ("done", None)


@pytest.mark.slow
def test_the_wipe_names_the_node_the_cluster_and_the_barrier(cluster, raftctl):
    raftctl(LINE)
    body = next(body for _, _, path, body in cluster.mutations if path == "/v1/node/wipe")
    assert (body["confirm_node"], body["confirm_cluster"], body["recover_until"]["index"]) == (3, "demo", 102)


@pytest.mark.parametrize(
    ("rule", "prepare"),
    [
        ("identity", lambda c: c.down.update({3: REFUSED})),
        ("blank-target", lambda c: c.nodes[3].update(incarnation="f" * 32)),
        ("one-leader", lambda c: c.nodes[2].update(leader=2, term=9)),
        ("config-settled", lambda c: c.nodes[1]["membership"].update(committed=False)),
        ("config-settled", lambda c: c.nodes[1]["membership"].update(configs=[[1, 2, 3], [1, 2]])),
        ("others-healthy", lambda c: c.target(2).update(lag=6000)),
        ("others-healthy", lambda c: c.target(2).update(last_ack_ms_ago=5000.0)),
        ("no-other-recovering", lambda c: c.nodes[2].update(recovering={"until": None, "reason": "wiped"})),
        ("no-other-recovering", lambda c: c.nodes[2].update(bootstrap_state="blank")),
        ("no-other-recovering", lambda c: c.target(2).update(revert_armed=True)),
        ("holders-without-target", lambda c: c.down.update({2: REFUSED})),
        ("holders-without-target", lambda c: c.target(2).update(state="unreachable")),
        ("holders-without-target", lambda c: c.target(2).update(state="reverted")),
        ("snapshot-or-log", lambda c: c.nodes[1].update(purged={"term": 2, "node_id": 1, "index": 60})),
        ("space", lambda c: c.nodes[3].update(free_bytes=1000)),
        ("no-lock", lambda c: c.target(3).update(revert_armed=True)),
        ("no-lock", lambda c: c.nodes[3].update(recovering={"until": None, "reason": "wiped"})),
    ],
)
def test_a_rule_that_does_not_hold_refuses_with_its_numbers(cluster: RejoinCluster, raftctl, rule, prepare):
    prepare(cluster)
    error = raftctl(f"{LINE} -o json", code=5).error
    assert rule in error["rule_ids"]
    assert error["measured"][rule]["measured"]
    assert error["measured"][rule]["threshold"]
    assert [] == cluster.mutations
    assert [] == list(read_runs())


@pytest.mark.slow
@pytest.mark.parametrize(
    ("ill", "well"),
    [
        ({"state": "probe", "lag": 41}, {"state": "replicate", "lag": 0}),
        ({"last_ack_ms_ago": 3000.0}, {"last_ack_ms_ago": 9.0}),
    ],
)
def test_a_momentary_problem_is_checked_again(cluster, raftctl, monkeypatch, ill, well):
    cluster.target(2).update(ill)
    monkeypatch.setattr(Settling, "again", lambda *_: cluster.target(2).update(well) is None)
    raftctl(LINE)
    assert ORDER == cluster.levers()


@pytest.mark.parametrize("line", [LINE, "rejoin-node 3 --dry-run", "explain rejoin-node 3"])
def test_what_does_not_pass_by_itself_is_refused_at_once_and_so_is_a_dry_run(cluster, raftctl, monkeypatch, line):
    cluster.target(2)["last_ack_ms_ago"] = 5000.0
    if line == LINE:
        cluster.nodes[3].update(free_bytes=1000)
    monkeypatch.setattr(Settling, "again", lambda *_: pytest.fail("looked again"))
    raftctl(line, code=0 if "explain" in line else 5)


@pytest.mark.slow
def test_a_barrier_that_a_proxy_gave_up_is_not_sent_again_and_again(cluster, raftctl):
    cluster.answers_later("/v1/barrier", *[httpx.Response(503, html="<html>Bad Gateway</html>")] * 9)
    ended = raftctl(f"{LINE} -o json", code=8)
    (run,) = read_runs()
    assert [record["code"] for record in run.records if record["event"] == "step_failed"] == ["unclear_answer"]
    assert "status 503" in ended.error["message"]
    assert 1 == cluster.levers()[1:].count("/v1/barrier")


def test_a_log_that_was_purged_to_its_end_is_reported_as_empty(cluster, raftctl):
    end = log_id(120)
    cluster.nodes[1].update(purged=end, snapshot=end, last_log=end)
    rules = {rule["rule"]: rule for rule in raftctl("rejoin-node 3 --dry-run -o json").data["rules"]}
    assert "snapshot up to 120, no log after 120" == rules["snapshot-or-log"]["measured"]


def test_silence_is_judged_by_the_election_timeout_that_the_leader_reports(cluster, raftctl):
    cluster.target(2)["last_ack_ms_ago"] = 5000.0
    cluster.nodes[1]["election_timeout_max_ms"] = 8000.0
    rules = {rule["rule"]: rule for rule in raftctl("rejoin-node 3 --dry-run -o json").data["rules"]}
    assert rules["others-healthy"]["verdict"] == "ok"
    assert "within 8" in rules["others-healthy"]["threshold"]


def test_a_node_whose_directory_was_taken_away_under_it_is_refused_for_that(cluster, raftctl):
    cluster.nodes[3].update(state="shutdown", fatal="whatever it says", fatal_code="directory_gone")
    error = raftctl(f"{LINE} -o json", code=5).error
    assert ["identity"] == error["rule_ids"]
    assert "moved, removed" in error["measured"]["identity"]["measured"]
    assert "raftctl rejoin-node 3" in error["hint"]
    assert [] == cluster.mutations


def test_a_node_that_does_not_answer_is_to_be_started_as_it_is_or_restarted(cluster, raftctl):
    cluster.down[3] = REFUSED
    hint = raftctl(f"{LINE} -o json", code=5).error["hint"]
    assert hint.startswith("start or restart its process with its old data directory; only if that directory is lost")


def test_a_dry_run_only_reads_and_leaves_no_journal(cluster, raftctl):
    plan = raftctl("rejoin-node 3 --dry-run -o json").data
    assert len(plan["rules"]) == 11
    assert {"GET"} == {method for method, _, _, _ in cluster.requests}
    assert [] == list(read_runs())


@pytest.mark.slow
def test_one_rule_is_overridden_by_its_name_and_only_by_that(cluster, raftctl):
    cluster.target(2)["last_ack_ms_ago"] = 5000.0
    raftctl(f"{LINE} --override space", code=5)
    raftctl(f"{LINE} --override others-healthy")


@pytest.mark.parametrize("rule", ["holders-without-target", "identity", "config-settled", "one-leader"])
def test_a_rule_that_keeps_data_safe_cannot_be_overridden(cluster, raftctl, rule):
    assert "cannot be overridden" in raftctl(f"{LINE} --override {rule}", code=2).err
    assert [] == cluster.mutations


@pytest.mark.slow
@pytest.mark.parametrize(
    ("path", "code"), [("/v1/barrier", "quorum_impossible"), ("/v1/trigger/allow-next-revert", "node_not_found")]
)
def test_a_failure_before_the_wipe_is_undone(cluster, raftctl, path, code):
    cluster.answers_later(path, problem(409, code, "only one of three"))
    error = raftctl(f"{LINE} -o json", code=8).error
    assert "only one of three" in error["message"]
    assert "/v1/node/wipe" not in cluster.paths
    assert cluster.levers()[-1] == "/v1/node/start-raft"
    assert cluster.nodes[3]["state"] == "follower"
    (run,) = read_runs()
    assert run.outcome == "undone"


@pytest.mark.slow
def test_a_failure_after_the_wipe_gives_the_node_its_data_back(cluster, raftctl):
    cluster.answers("/v1/node/start-raft", problem(500, "start_failed", "no such directory"))
    error = raftctl(f"{LINE} -o json", code=8).error
    assert "no such directory" in error["message"]
    assert mentions(error["message"], "rolled back", "node 3", "old data")
    assert WELL == cluster.state_of(3)
    assert {} == cluster.retired[3]
    assert cluster.nodes[3]["last_log"]["index"] >= 100


@pytest.mark.slow
def test_a_catch_up_that_timed_out_and_was_undone_is_not_reported_as_running(cluster, raftctl):
    def restored(request: httpx.Request) -> httpx.Response:
        cluster.restores_for.clear()
        return cluster._act(3, "/v1/node/restore", json.loads(request.content))

    cluster.restores_for[3] = 1000
    cluster.answers("/v1/node/restore", restored)
    error = raftctl(f"{LINE} --timeout 0 -o json", code=8).error
    assert "--timeout allows 0.0 s" in error["message"]
    assert error["hint"] is None


@pytest.mark.slow
def test_an_undo_that_fails_asks_for_attention_and_can_be_repeated(cluster, raftctl):
    broken = problem(500, "start_failed", "no such directory")
    cluster.answers("/v1/node/start-raft", broken, broken)
    error = raftctl(f"{LINE} -o json", code=9).error
    assert mentions(error["message"], "rollback", "'Stop node 3")
    assert mentions(error["hint"], "rollback", "raftctl runs resume")
    (run,) = read_runs()
    assert run.outcome == "needs_attention"
    ended = raftctl(f"runs resume {run.run_id} -o json", code=8)
    assert ("undone", True) == (ended.error["code"], "no such directory" in ended.error["message"])
    assert mentions(ended.error["message"], "rolled back", "node 3", "old data")
    assert "as requested" not in ended.error["message"]
    assert "" == ended.out
    assert WELL == cluster.state_of(3)
    (run,) = read_runs()
    assert run.outcome == "undone"


@pytest.mark.slow
def test_an_undo_that_was_asked_for_is_no_failure(cluster, raftctl):
    broken = problem(500, "start_failed", "no such directory")
    cluster.answers("/v1/node/start-raft", broken, broken)
    raftctl(LINE, code=9)
    (run,) = read_runs()
    result = raftctl(f"runs abort {run.run_id} -o json").data
    assert ("undone", True) == (result["outcome"], "as requested" in result["message"])
    assert WELL == cluster.state_of(3)


@pytest.mark.slow
def test_a_failure_when_the_node_holds_more_than_the_barrier_goes_forward(cluster, raftctl):
    def grows(_request: httpx.Request) -> httpx.Response:
        for _ in range(200):
            cluster._grow()
        return problem(500, "internal", "a bug of the leader")

    cluster.answers_later("/v1/barrier", lambda request: cluster._act(1, "/v1/barrier", json.loads(request.content)), grows)
    error = raftctl(f"{LINE} -o json", code=9).error
    assert "no_way_back" in [record["event"] for record in next(read_runs()).records]
    (run,) = read_runs()
    assert run.outcome == "needs_attention"
    assert cluster.wipes == 1
    assert cluster.restores == 0
    assert mentions(error["hint"], "'Compare the data with the leader'", f"raftctl runs resume {run.run_id}")
    raftctl(f"runs resume {run.run_id}")
    assert WELL == cluster.state_of(3)


@pytest.mark.slow
@pytest.mark.parametrize("carried_out", [True, False])
@pytest.mark.parametrize("times", [1, 3])
def test_a_wipe_whose_reply_was_lost_is_not_taken_for_undone(cluster, raftctl, carried_out, times):
    def lost(request: httpx.Request) -> httpx.Response:
        if carried_out:
            cluster._act(3, "/v1/node/wipe", json.loads(request.content))
        raise httpx.ReadError("reset")

    cluster.answers("/v1/node/wipe", *[lost] * times)
    raftctl(LINE)
    assert cluster.wipes == 1
    assert WELL == cluster.state_of(3)


@pytest.mark.slow
def test_a_permission_that_went_with_its_leader_is_planned_again_before_the_wipe(cluster, raftctl):
    def moves(request: httpx.Request) -> httpx.Response:
        reply = cluster._act(1, "/v1/trigger/allow-next-revert", json.loads(request.content))
        cluster.elect(2, 3)
        return reply

    cluster.answers("/v1/trigger/allow-next-revert", moves)
    raftctl(LINE)
    again = ["/v1/node/stop-raft", *["/v1/barrier", "/v1/trigger/allow-next-revert"] * 2, "/v1/node/wipe"]
    assert again == cluster.levers()[1:7]
    assert cluster.barriers[2]["log_id"]["node_id"] == 2
    assert WELL == cluster.state_of(3)


@pytest.mark.slow
def test_a_permission_that_went_with_its_leader_is_given_again_while_the_node_is_fenced(cluster, raftctl):
    def moves(_request: httpx.Request) -> httpx.Response:
        cluster.elect(2, 3)
        return cluster._act(3, "/v1/node/start-raft", {})

    cluster.answers("/v1/node/start-raft", moves)
    raftctl(LINE)
    assert [path for path in cluster.levers() if path.endswith("revert")] == ["/v1/trigger/allow-next-revert"] * 2
    assert WELL == cluster.state_of(3)


@pytest.mark.slow
def test_a_node_that_ran_between_its_stop_and_its_wipe_is_not_wiped(cluster, raftctl):
    def restarted(request: httpx.Request) -> httpx.Response:
        cluster._act(3, "/v1/node/start-raft", {})
        cluster._act(3, "/v1/node/stop-raft", {})
        return cluster._act(3, "/v1/node/wipe", json.loads(request.content))

    cluster.answers("/v1/node/wipe", restarted)
    raftctl(LINE, code=8)
    assert cluster.wipes == 0
    assert WELL == cluster.state_of(3)


@pytest.mark.slow
def test_a_node_that_was_started_while_the_wipe_was_on_its_way_is_not_said_to_have_rejoined(cluster, raftctl):
    def lost(_request: httpx.Request) -> httpx.Response:
        cluster._act(3, "/v1/node/start-raft", {})
        raise httpx.ReadError("reset")

    cluster.answers("/v1/node/wipe", lost)
    assert "has rejoined" not in raftctl(LINE, code=8).out
    assert cluster.wipes == 0
    assert WELL == cluster.state_of(3)


@pytest.mark.slow
@pytest.mark.parametrize("node", [1, 3])
def test_a_digest_that_takes_its_time_is_waited_for_at_the_same_mark(cluster, raftctl, clock, node):
    late = problem(504, "timed_out", "the digest is still being computed")
    cluster.answers_later("/v1/digest", *[late] * 7, method="GET", node=node)
    assert DIGEST == raftctl(f"{LINE} -o json").data["proof"]["digest"]
    marks = [body for _, _, path, body in cluster.mutations if path == "/v1/barrier" and body.get("digest")]
    assert 2 == len(marks), "one for the source, and one for the proof"


@pytest.mark.slow
@pytest.mark.parametrize("reading", [True, False])
def test_a_comparison_outlasts_its_limit_only_while_the_node_reads(cluster, raftctl, clock, reading):
    def late(_request):
        clock.now += 45
        return problem(504, "timed_out", measured={"reading": reading})

    cluster.answers("/v1/digest", *[late] * 50, method="GET", node=1)
    assert (raftctl(LINE, code=None).code == 0, cluster.wipes) == (reading, int(reading))


@pytest.mark.slow
@pytest.mark.parametrize(
    ("reader", "gib", "option", "starts_over", "code"),
    [
        (1, 1, "", False, 0),
        (3, 1, "", False, 0),
        (1, 0, "", False, 8),  # so little data is read sooner, so these are other reads
        (2, 1, "", False, 8),
        (3, 1, "--timeout 1m", False, 8),
        (3, 1, "", True, 8),
    ],
)
def test_a_long_read_of_the_snapshot_is_no_stall(cluster, raftctl, clock, reader, gib, option, starts_over, code):
    cluster.restores_for[3] = 180
    moves = cluster._time_goes_by

    def reads_for_an_hour() -> None:
        if cluster.restores:  # the rollback has ended the transfer
            cluster.restores_for[3] = 0
        left = cluster.restores_for[3]
        moves()
        if cluster.restores_for[3] < left:
            clock.now += 20.0
            cluster.nodes[3]["restoring"]["restored_bytes"] = left // 3 % 2 if starts_over else 0
            cluster.nodes[reader].update(reading=True, kv={"keys": 1, "bytes": gib * 2**30})

    cluster._time_goes_by = reads_for_an_hour
    raftctl(f"{LINE} {option}", code=code)


@pytest.mark.slow
def test_unequal_digests_are_14_and_the_node_is_named(cluster, raftctl):
    other = {"index": 101, "digest": "cd" * 32, "algorithm": "xxh3-128"}
    cluster.answers_later("/v1/digest", httpx.Response(200, json=other), method="GET", node=3)
    assert "3" in raftctl(LINE, code=14).err


@pytest.mark.slow
@pytest.mark.parametrize("leaders", ["", "Orders/0123456789ab/snapshot"])
def test_other_bytes_in_a_snapshot_neither_fail_nor_prove_a_rejoin(cluster, raftctl, leaders):
    for node, digest, program in ((1, "ab", leaders), (3, "cd", "Orders/0123456789ab/snapshot")):
        reply = {"index": 101, "digest": digest * 32, "program": program}
        cluster.answers_later("/v1/digest", httpx.Response(200, json=reply), method="GET", node=node)
    out = raftctl(LINE, code=10).out
    assert ("SuppliesDigest" in out, "data equals" in out) == (True, False)


@pytest.mark.slow
@pytest.mark.parametrize("field", ["program", "algorithm"])
def test_a_digest_of_another_kind_finishes_the_run_without_a_proof(cluster, raftctl, field):
    for node, digest in ((1, "ab"), (3, "cd")):
        reply = {"index": 101, "digest": digest * 32, field: f"version {node}"}
        cluster.answers_later("/v1/digest", httpx.Response(200, json=reply), method="GET", node=node)
    done = raftctl(f"{LINE} -o json", code=10)
    assert (done.data["outcome"], done.data["retry"]) == ("done", False)
    assert (done.data["proof"]["equal"], done.data["proof"]["comparable"], len(done.document["warnings"])) == (
        False,
        False,
        1,
    )
    assert "raftctl verify digest" in raftctl(f"runs resume {done.data['run']}", code=10).out
    assert WELL == cluster.state_of(3)


@pytest.mark.parametrize("is_lost", [False, True])
@pytest.mark.parametrize(
    ("leader", "target", "warns"),
    [
        ({"application": "a"}, {"application": "b"}, True),
        ({"application": "a"}, {"application": "a"}, False),
        ({}, {}, False),
    ],
)
def test_the_plan_warns_of_a_comparison_that_may_not_work(cluster, raftctl, leader, target, warns, is_lost):
    cluster.nodes[1] |= leader
    cluster.nodes[3] |= target
    if is_lost:
        cluster.lose(3)
    assert ('"comparable"' in raftctl(f"{LINE} --dry-run -o json").out) == warns


# -- the directory is lost -------------------------------------------------------------------------

UNTIL = '"since":"2026-01-01T00:00:00Z","expires_at":"2999-01-01T00:00:00Z"'
LOCK = (f'{{"run":"r","command":"drain","operator":"o","host":"h","pid":1,"token":"t",{UNTIL}}}'.encode(), 5)
BLANK = "rejoin-node 3 --blank --yes --confirm demo"


@pytest.mark.slow
def test_a_blank_node_is_admitted_with_its_new_incarnation_and_nothing_is_wiped(cluster: RejoinCluster, raftctl):
    cluster.lose(3)
    receipt = raftctl(f"{BLANK} -o json").data
    assert WELL == cluster.state_of(3)
    assert (["3" * 32], "b" * 32) == (receipt["old_incarnations"], receipt["incarnation"])
    assert receipt["old_lives"] == receipt["old_incarnations"], "the name of 0.1.0"
    assert ["b" * 32] == cluster.incarnations[3]
    assert ["/v1/barrier", "/v1/trigger/allow-next-revert", "/v1/barrier"] == cluster.levers()


@pytest.mark.slow
def test_the_run_ends_when_the_node_has_no_alarm_any_more(cluster: RejoinCluster, raftctl):
    cluster.lose(3)
    cluster.alarm_lasts = 30
    raftctl(BLANK)
    assert [] == cluster.nodes[3]["alarms"]
    raftctl("health")


@pytest.mark.parametrize(
    ("rule", "prepare"),
    [
        ("blank-target", lambda c: c.down.update({3: REFUSED})),
        ("one-leader", lambda c: c.nodes[2].update(leader=2, term=9)),
        ("config-settled", lambda c: c.nodes[1]["membership"].update(committed=False)),
        ("others-healthy", lambda c: c.target(2).update(lag=6000)),
        ("no-other-recovering", lambda c: c.nodes[2].update(bootstrap_state="blank")),
        ("quorum-without-target", lambda c: c.down.update({2: REFUSED})),
        ("quorum-without-target", lambda c: c.target(2).update(state="unreachable")),
        ("quorum-without-target", lambda c: c.target(2).update(state="reverted")),
        ("space", lambda c: c.nodes[3].update(free_bytes=1000)),
        ("no-lock", lambda c: c.keys.update({b"raftctl/lock": LOCK})),
    ],
)
def test_a_rule_of_way_b_that_does_not_hold_refuses_with_its_numbers(cluster: RejoinCluster, raftctl, rule, prepare):
    cluster.lose(3)
    prepare(cluster)
    error = raftctl(f"{BLANK} -o json --dry-run", code=6 if rule == "no-lock" else 5).error
    assert rule in error["rule_ids"]
    assert error["measured"][rule]["measured"]
    assert [] == cluster.mutations


@pytest.mark.parametrize("line", ["rejoin-node 3", "rejoin-node 3 --dry-run", "rolling-restart", "drain 3"])
def test_a_held_lock_is_a_conflict_even_if_its_run_has_stopped_a_node(cluster: RejoinCluster, raftctl, line):
    cluster.keys[b"raftctl/lock"] = LOCK
    cluster.down[2] = REFUSED
    error = raftctl(f"{line} --yes --confirm demo -o json", code=6).error
    assert (error["code"], error["retry"], "no-lock" in error["rule_ids"]) == ("locked", True, True)


@pytest.mark.slow
def test_with_two_voters_no_write_is_tried_while_the_node_is_away(raftctl, among_fakes):
    with RejoinCluster((1, 2)).serving() as cluster:
        raftctl("rejoin-node 2 --yes --confirm demo")
    away = cluster.paths[cluster.paths.index("/v1/node/stop-raft") : cluster.paths.index("/v1/node/start-raft")]
    assert away == ORDER[1:5]


@pytest.mark.slow
def test_with_two_voters_the_undo_starts_the_node_before_it_needs_a_leader(raftctl, clock, among_fakes):
    with RejoinCluster((1, 2)).serving() as cluster:
        cluster.answers("/v1/node/start-raft", problem(500, "start_failed"))
        raftctl("rejoin-node 2 --yes --confirm demo", code=None)
    levers = cluster.levers()
    assert levers[levers.index("/v1/node/restore") + 1] == "/v1/node/start-raft"


def test_with_two_voters_the_other_one_must_campaign(raftctl, among_fakes):
    with RejoinCluster((1, 2)).serving() as cluster:
        cluster.nodes[1]["runtime_config"]["enable_elect"] = False
        error = raftctl("rejoin-node 2 --yes --confirm demo -o json", code=5).error
    assert (error["rule_ids"], error["hint"]) == (["holders-without-target"], "raftctl drain 1 --undo")


def test_stop_that_is_forbidden_leaves_nothing_to_attend_to(cluster, raftctl):
    for path in ("/v1/node/stop-raft", "/v1/node/start-raft"):
        cluster.answers(path, problem(403, "forbidden"))
    raftctl(LINE, code=8)
    assert WELL == cluster.state_of(3)


@pytest.mark.slow
def test_proof_does_not_wait_for_a_node_that_receives_nothing(cluster, raftctl, clock):
    def behind(_request: httpx.Request) -> httpx.Response:
        cluster.nodes[3]["applied"] = log_id(100)
        cluster.target(3)["state"] = "unreachable"
        return problem(504, "timed_out")

    cluster.answers_later("/v1/digest", *[behind] * 6, method="GET", node=3)
    assert "not reach" in raftctl(LINE, code=9).err


@pytest.mark.slow
@pytest.mark.parametrize(("change", "code"), [("demoted", 0), ("lost again", 8)])
def test_blank_rejoin_ends_whatever_became_of_the_admitted_node(cluster, raftctl, clock, change, code):
    def meanwhile(_request: httpx.Request) -> None:
        if cluster.incarnations[3] == ["b" * 32] and change == "demoted":
            cluster.voters, cluster.learners = [1, 2], [3]
            cluster._configure()
        elif len(cluster.incarnations[3]) == 2 and change == "lost again":
            cluster.nodes[3]["incarnation"] = "d" * 32

    cluster.lose(3)
    cluster.alarm_lasts = 10
    cluster.hooks.append(meanwhile)
    raftctl(BLANK, code=code)


@pytest.mark.slow
def test_other_incarnation_that_runs_in_place_of_the_stopped_one_is_not_stopped(cluster, raftctl):
    def replaced(_request: httpx.Request) -> None:
        if any(b'"protect"' in body and b'"done":["preflight","stop"]' in body for body, _ in cluster.keys.values()):
            cluster.nodes[3] |= {"state": "follower", "incarnation": "b" * 32}

    cluster.hooks.append(replaced)
    raftctl(LINE, code=8)
    assert cluster.levers() == ["/v1/barrier", "/v1/node/stop-raft"]


@pytest.mark.slow
def test_hand_over_waits_until_a_new_leader_has_heard_from_a_voter(cluster, raftctl, clock):
    def probing(_request: httpx.Request) -> httpx.Response:
        targets = {node: target | {"state": "probe"} for node, target in cluster.nodes[3]["replication"].items()}
        return httpx.Response(200, json=cluster.nodes[3] | {"replication": targets})

    def at_first_step(request: httpx.Request) -> None:
        if b'"begun":["transfer"]' in request.content and not cluster.scripted:
            cluster.answers("/v1/status", probing, probing, method="GET", node=3)

    cluster.lead(3)
    cluster.hooks.append(at_first_step)
    raftctl(LINE)
    assert [*map(len, cluster.scripted.values())] == [0]


def test_with_two_voters_way_b_is_refused_and_says_what_is_left(cluster: RejoinCluster, raftctl):
    cluster.voters = [1, 3]
    del cluster.nodes[2], cluster.incarnations[2]
    cluster.lead(1)
    cluster.lose(3)
    error = raftctl(f"{BLANK} -o json", code=5).error
    assert ["quorum-without-target"] == error["rule_ids"]
    assert "as it was when the node stopped" in error["hint"]


@pytest.mark.slow
@pytest.mark.parametrize(
    "copy",
    [
        lambda c: c.target(3).update(state="reverted"),
        lambda c: c.nodes[3].update(alarms=[{"code": "older_copy", "detail": "d", "hint": "h", "node": 3}]),
        lambda c: c.nodes[3].update(incarnation="e" * 32),
    ],
)
@pytest.mark.parametrize("line", [LINE, BLANK])
def test_an_older_copy_is_set_aside_before_the_node_is_admitted(cluster: RejoinCluster, raftctl, copy, line):
    copy(cluster)
    cluster.target(3).update(state="reverted" if cluster.target(3)["state"] == "reverted" else "unreachable")
    cluster.nodes[3].update(leader=None, term=1)
    raftctl(line)
    assert (["b" * 32], 1) == (cluster.incarnations[3], len(cluster.retired[3]))


@pytest.mark.parametrize("is_older_copy", [False, True])
@pytest.mark.parametrize("drained", [2, 3])
def test_the_plan_says_if_the_node_is_drained_again(cluster: RejoinCluster, raftctl, drained, is_older_copy):
    cluster.nodes[drained]["runtime_config"]["enable_elect"] = False
    if is_older_copy:
        cluster.target(3).update(state="reverted")
    assert ("drain node 3 again" in raftctl(f"{LINE} --dry-run").out) == (drained == 3)


@pytest.mark.parametrize("line", [LINE, BLANK])
def test_an_older_copy_is_not_advised_to_start_empty_without_a_quorum_to_admit_it(cluster: RejoinCluster, raftctl, line):
    cluster.nodes[3].update(alarms=[{"code": "older_copy", "detail": "d", "hint": "h", "node": 3}])
    cluster.down[2] = REFUSED
    hint = raftctl(f"{line} -o json", code=5).error["hint"]
    assert (
        "stop node 3 and restore the data directory that it used last; the node can rejoin empty only while a quorum" in hint
    )
    assert "rejoin-node" not in hint


@pytest.mark.slow
def test_a_wiped_node_that_is_fenced_kept_its_vote_and_is_no_older_copy(cluster: RejoinCluster, raftctl, killer):
    killer.kills(LINE, "after node/start-raft")
    killer.again()
    cluster.target(3).update(state="reverted")
    raftctl(LINE)
    assert (["3" * 32], 1) == (cluster.incarnations[3], cluster.wipes)


@pytest.mark.slow
def test_a_fenced_node_that_recovers_in_vain_is_rebuilt_as_advised(cluster: RejoinCluster, raftctl):
    """The node has learned from the leader that its log lacks entries, and the leader sends it none."""
    cluster.target(3).update(state="reverted")
    cluster.nodes[3].update(recovering={"until": log_id(90), "reason": "its log lacks entries that it had acknowledged"})
    findings = raftctl("doctor -o json", code=10).data["findings"]
    assert {one["fix"] for one in findings if one["node"] == 3} == {"raftctl rejoin-node 3"}
    raftctl(LINE)
    assert (["b" * 32], 1) == (cluster.incarnations[3], len(cluster.retired[3]))


def test_a_directory_that_was_moved_away_is_not_reported_as_present(cluster: RejoinCluster, raftctl):
    cluster.nodes[3].update(state="shutdown", fatal="whatever it says", fatal_code="directory_gone")
    hint = raftctl(f"{BLANK} -o json", code=5).error["hint"]
    assert hint.startswith("restore the data directory of node 3 and restart its process; if it is lost")


@pytest.mark.parametrize("others", [(), (2,)])
def test_a_node_that_may_only_be_stopped_is_not_advised_to_discard_its_directory(cluster: RejoinCluster, raftctl, others):
    cluster.down |= dict.fromkeys((3, *others), REFUSED)
    hint = raftctl(f"{BLANK} -o json", code=5).error["hint"]
    assert hint.startswith("start or restart its process with its old data directory")
    assert ("rejoin-node" in hint) is not bool(others)


def test_without_a_quorum_of_the_others_a_lost_directory_is_put_back(cluster: RejoinCluster, raftctl):
    cluster.lead(None)
    for node in (2, 3):
        cluster.nodes[node].update(incarnation="f" * 32, bootstrap_state="blank")
    hint = raftctl(f"{BLANK} -o json", code=5).error["hint"]
    assert "restore the data directory of node 2 as it was when the node stopped" in hint


@pytest.mark.slow
def test_a_node_that_has_its_data_is_not_readmitted_as_blank(cluster: RejoinCluster, raftctl):
    error = raftctl(f"{BLANK} -o json", code=5).error
    assert ["blank-target"] == error["rule_ids"]
    assert "raftctl rejoin-node 3" in error["hint"]


@pytest.mark.slow
def test_a_permission_of_way_b_that_went_with_its_leader_is_planned_again(cluster: RejoinCluster, raftctl):
    cluster.lose(3)

    def moves(request: httpx.Request) -> httpx.Response:
        reply = cluster._act(1, "/v1/trigger/allow-next-revert", json.loads(request.content))
        cluster.elect(2, 3)
        cluster.target(3)["state"] = "reverted"
        return reply

    cluster.answers("/v1/trigger/allow-next-revert", moves)
    receipt = raftctl(f"{BLANK} -o json").data
    assert 1 == receipt["allowed_again"]
    assert WELL == cluster.state_of(3)


def test_ctrl_c_before_it_is_let_in_takes_the_permission_back(cluster: RejoinCluster, raftctl):
    cluster.lose(3)

    def interrupted(request: httpx.Request) -> httpx.Response:
        cluster._act(1, "/v1/trigger/allow-next-revert", json.loads(request.content))
        raise KeyboardInterrupt

    cluster.answers("/v1/trigger/allow-next-revert", interrupted)
    cluster._admit = lambda: None
    raftctl(BLANK, code=130)
    assert WELL | {"fenced": True} == cluster.state_of(3)


@pytest.mark.slow
def test_a_third_incarnation_is_not_admitted(cluster: RejoinCluster, raftctl, clock):
    cluster.lose(3)
    cluster._admit = lambda: None

    def another(request: httpx.Request) -> httpx.Response:
        cluster.nodes[3]["incarnation"] = "d" * 32
        return cluster._act(1, "/v1/trigger/allow-next-revert", json.loads(request.content))

    cluster.answers("/v1/trigger/allow-next-revert", another)
    error = raftctl(f"{BLANK} -o json", code=8).error
    assert ["blank-target"] == error["rule_ids"]
    assert not cluster.target(3)["revert_armed"]


@pytest.mark.slow
@pytest.mark.parametrize(("line", "loses"), [(LINE, False), (BLANK, True)])
def test_a_node_that_restores_a_large_snapshot_does_not_stand_still(cluster: RejoinCluster, raftctl, clock, line, loses):
    if loses:
        cluster.lose(3)
    cluster.restores_for[3] = 30
    moves = cluster._time_goes_by

    def takes_its_time() -> None:
        moves()
        clock.now += 7.0 if 0 < cluster.restores_for[3] < 30 else 0.0

    cluster._time_goes_by = takes_its_time
    raftctl(f"{line} -o json")
    assert WELL == cluster.state_of(3)
    assert clock.now > 1000 + 2 * catch_up.STALL_S


@pytest.mark.slow
@pytest.mark.parametrize(("line", "failure"), [(LINE, 8), (BLANK, 9)])
@pytest.mark.parametrize(
    ("option", "starts_over", "fails"), [("", False, False), ("--timeout 15m", False, True), ("", True, True)]
)
def test_only_an_explicit_timeout_ends_a_transfer_that_gets_further(
    cluster, raftctl, clock, line, failure, option, starts_over, fails
):
    if line == BLANK:
        cluster.lose(3)
    cluster.restores_for[3] = looks = 300
    moves = cluster._time_goes_by

    def takes_half_an_hour() -> None:
        if cluster.restores:  # the rollback has ended the transfer
            cluster.restores_for[3] = 0
        left = cluster.restores_for[3]
        moves()
        if cluster.restores_for[3] < left:
            clock.now += 6.0
            cluster.nodes[3]["restoring"]["restored_bytes"] = (looks - left) % (11 if starts_over else looks)

    cluster._time_goes_by = takes_half_an_hour
    raftctl(f"{line} {option} -o json", code=failure if fails else 0)


@pytest.mark.parametrize(
    ("prepare", "reason"),
    [
        (lambda c: c.down.update({3: REFUSED}), "it does not answer; according to the leader: 0 entries behind"),
        (lambda c: c.nodes[3].update(state="shutdown"), "its engine is stopped; 0 entries behind"),
        (lambda c: c.target(3).update(lag=9), "9 entries behind"),
        (lambda c: c.lead(None), "no leader reports on it"),
        (
            lambda c: c.nodes[3].update(alarms=[{"code": "snapshot_rejected", "detail": "no space"}]),
            "it has the alarm snapshot_rejected: no space",
        ),
    ],
)
def test_a_node_that_does_not_catch_up_gives_the_reason_itself(cluster, prepare, reason):
    prepare(cluster)
    client = EngineClient(Http(request_timeout_s=5.0), [url(node) for node in (1, 2, 3)])
    assert reason == catch_up.progress_text(client.observe(), 3)
    client.close()


@pytest.mark.slow
@pytest.mark.parametrize(("verb", "code"), [("resume", 8), ("abort", 0)])
def test_after_an_undo_that_failed_the_hint_says_what_going_on_would_do(cluster, raftctl, verb, code):
    broken = problem(500, "start_failed", "no such directory")
    cluster.answers("/v1/node/start-raft", broken, broken, broken)
    raftctl(LINE, code=9)
    (run,) = read_runs()
    hint = raftctl(f"runs {verb} {run.run_id} -o json", code=9).error["hint"]
    assert f"once the cause is fixed, to finish the rollback: raftctl runs resume {run.run_id}" in hint
    raftctl(f"runs {verb} {run.run_id}", code=code)


# -- what a refusal says ---------------------------------------------------------------------------


def test_numbers_that_the_table_has_shown_are_not_repeated(cluster, raftctl):
    cluster.target(2).update(lag=6000)
    err = raftctl(LINE, code=5).err
    assert err.count("6000 entries behind") == 1
    assert "error: refused to rejoin node 3 of cluster demo: the rule others-healthy failed; nothing was changed\n" in err


def test_an_override_is_offered_only_if_it_is_sufficient(cluster, raftctl):
    cluster.target(2).update(lag=6000)
    assert "--override others-healthy" in raftctl(f"{LINE} -o json", code=5).error["hint"]
    cluster.nodes[2].update(leader=2, term=9)
    assert "--override" not in (raftctl(f"{LINE} -o json", code=5).error["hint"] or "")


def test_a_stopped_engine_is_not_asked_for_the_leader(cluster, raftctl):
    cluster.nodes[2].update(state="shutdown", leader=None, term=1)
    rules = raftctl(f"{LINE} -o json", code=5).error["rule_ids"]
    assert "one-leader" not in rules
    assert "others-healthy" in rules


def test_a_node_without_its_peers_is_reported_plainly(cluster, raftctl):
    cluster.lead(None)
    cluster.down |= {1: REFUSED, 2: REFUSED}
    measured = raftctl(f"{LINE} -o json", code=5).error["measured"]
    assert "nodes 1 and 2 are missing" in measured["one-leader"]["measured"]
    assert "known by no running member" in measured["config-settled"]["measured"]


@pytest.mark.slow
def test_a_rebuilt_node_that_is_elected_is_compared_with_another_voter(cluster, raftctl, monkeypatch):
    time_goes_by = cluster._time_goes_by

    def elected_when_whole():
        time_goes_by()
        if "/v1/node/start-raft" in cluster.levers() and cluster.leader != 3 and not cluster._catching_up:
            cluster.elect(3, 3)

    monkeypatch.setattr(cluster, "_time_goes_by", elected_when_whole)
    proof = raftctl(f"{LINE} -o json").data["proof"]
    assert (proof["leader"], proof["compared_with"]) == (3, 1)


@pytest.mark.parametrize(
    ("leader", "target", "needed"),
    [
        ({}, {"free_bytes": 0}, "364.0 MiB"),
        ({"snapshot_is_point": False}, {"free_bytes": 0}, "464.0 MiB"),
        ({"alarms": [{"code": "state_unchecked", "detail": "not converted"}]}, {"free_bytes": 0}, "364.0 MiB"),
        ({"free_bytes": 2**20}, {}, "32.0 MiB"),
    ],
)
def test_space_check_counts_what_each_end_writes(cluster, raftctl, leader, target, needed):
    kv = {"keys": 1, "bytes": 100 * 2**20, "file_bytes": 300 * 2**20}
    cluster.nodes[1] |= {"kv": kv, "snapshot_is_point": True} | leader
    cluster.nodes[3] |= target
    error = raftctl("rejoin-node 3 --dry-run -o json", code=5).error
    assert error["measured"]["space"]["threshold"] == f"at least {needed}"


def test_space_check_counts_the_store(cluster, raftctl):
    cluster.nodes[1]["kv"] = {"keys": 1, "bytes": 10**12}
    error = raftctl("rejoin-node 3 --dry-run -o json", code=5).error
    assert (["space"], 5) == (error["rule_ids"], error["exit_code"])
    assert "931.4 GiB" in error["measured"]["space"]["threshold"]
