"""drain, rolling-restart, replace-node: what they do, what they refuse, and what becomes of a run
whose process died.
"""

from __future__ import annotations

import json

import httpx
import pytest

from raftctl.runbook.journal import read_runs
from tests.messages import mentions
from tests.raftctl.fake_cluster import Json, log_id, problem
from tests.raftctl.maintenance_cluster import NEW, OperationsCluster

pytestmark = pytest.mark.usefixtures("clock")
CLUSTER = OperationsCluster
DRAIN = "drain 1 --yes"
RESTART = "rolling-restart --yes"
REPLACE = f"replace-node 3 --with {NEW} --yes --confirm demo"
POINTS = {DRAIN: 52, RESTART: 80, REPLACE: 78}
"""More than a run has; a test says so if they grow."""
EACH_POINT = [(line, point) for line, points in POINTS.items() for point in range(points)]


# -- drain -----------------------------------------------------------------------------------------


@pytest.mark.slow
def test_leadership_does_not_go_to_a_node_that_is_drained_already(cluster, raftctl):
    raftctl("drain 2 --yes")
    assert (3, 3) == (raftctl(f"{DRAIN} -o json").data["handed_to"], cluster.leader)


@pytest.mark.slow
def test_leadership_goes_to_a_drained_node_when_there_is_no_other(cluster, raftctl):
    raftctl("drain 2 --yes")
    raftctl("drain 3 --yes")
    assert raftctl(f"{DRAIN} -o json").data["handed_to"] == cluster.leader != 1


def test_a_repeated_drain_says_that_it_has_changed_nothing(cluster, raftctl):
    assert ["already" in raftctl("drain 2 --yes").out for _ in range(2)] == [False, True]


def test_the_drain_of_a_silent_node_sends_to_a_doctor_that_can_be_called(cluster, raftctl):
    cluster.down[3] = httpx.ReadTimeout("paused")
    hint = raftctl("drain 3 --yes -o json", code=5).error["hint"]
    assert mentions(hint, "restart", "raftctl doctor")
    assert "doctor --node" not in hint


def test_a_node_that_cannot_hand_over_campaigns_again(cluster, raftctl):
    cluster.answers("/v1/trigger/transfer-leader", problem(409, "target_unreachable"))
    raftctl(DRAIN, code=8)
    assert cluster.nodes[1]["runtime_config"]["enable_elect"] is True


@pytest.mark.slow
@pytest.mark.parametrize("code", ["transfer_timed_out", "election_lost"])
def test_a_transfer_that_the_successor_misses_is_repeated(cluster, raftctl, code):
    cluster.answers("/v1/trigger/transfer-leader", problem(409, code))
    raftctl(DRAIN)
    assert cluster.paths.count("/v1/trigger/transfer-leader") == 2


def test_a_node_without_which_there_is_no_quorum_is_not_drained(cluster, raftctl):
    cluster.down[2] = httpx.ConnectError("refused")
    ended = raftctl(f"{DRAIN} -o json", code=5)
    assert {"others-healthy", "quorum-without-target"} <= set(ended.error["rule_ids"])


@pytest.mark.slow
def test_a_learner_is_drained_as_it_neither_leads_nor_campaigns(cluster, raftctl):
    cluster.add_learner()
    raftctl("drain 4 --yes")


# -- rolling-restart -------------------------------------------------------------------------------


@pytest.mark.slow
def test_each_node_is_restarted_once_and_the_leader_last(cluster, raftctl):
    data = raftctl(f"{RESTART} -o json").data
    assert ([2, 3, 1], [2, 3, 1]) == (data["order"], data["restarted"])
    assert [2, 2, 2] == cluster.starts()


@pytest.mark.slow
def test_a_run_of_no_single_node_is_listed_and_shown_without_one(cluster, raftctl):
    raftctl(RESTART)
    (run,) = read_runs()
    assert "None" not in raftctl("runs list").out
    assert raftctl(f"runs show {run.run_id}").out.startswith(f"{run.run_id}: rolling-restart, cluster demo: done\n")


def taken_while_it_led(cluster: OperationsCluster, looks: int, **then: Json) -> None:
    """Node 1 hands over with writes up to 103 in its log and 100 applied; after so many looks it is
    as `then` says.
    """

    def hand_over(request: httpx.Request) -> httpx.Response:
        reply = cluster._transfer_leader(1, json.loads(request.content))
        cluster.nodes[1] |= {"last_log": log_id(103), "applied": log_id(100)}
        cluster.answers("/v1/status", *[look] * looks, method="GET", node=1)
        return reply

    def look(_request: httpx.Request) -> httpx.Response:
        if not cluster.scripted[1, "GET", "/v1/status"]:
            cluster.nodes[1] |= then
        return httpx.Response(200, json=cluster.nodes[1])

    cluster.answers("/v1/trigger/transfer-leader", hand_over, node=1)


@pytest.mark.slow
@pytest.mark.parametrize("then", [{"applied": log_id(103)}, {"last_log": log_id(101), "applied": log_id(101)}])
def test_a_former_leader_is_stopped_when_those_whose_writes_it_took_are_answered(cluster, raftctl, then: dict[str, Json]):
    taken_while_it_led(cluster, 12, **then)
    assert [2, 3, 1] == raftctl(f"{RESTART} -o json").data["restarted"]


@pytest.mark.slow
def test_a_node_is_drained_when_those_whose_writes_it_took_are_answered(cluster, raftctl):
    taken_while_it_led(cluster, 12, applied=log_id(103))
    raftctl(DRAIN)
    assert cluster.nodes[1]["applied"] == log_id(103)


@pytest.mark.slow
def test_a_former_leader_that_does_not_apply_what_it_took_is_not_stopped(cluster, raftctl):
    taken_while_it_led(cluster, 1)
    ended = raftctl(f"{RESTART} --timeout 5s", code=8)
    assert mentions(ended.err, "node 1", "100 of 103")
    assert [1, 2, 2] == cluster.starts()


@pytest.mark.parametrize("drained", [2, 3])
def test_the_plan_of_a_restart_says_if_it_ends_a_drain(cluster, raftctl, drained):
    cluster.nodes[drained]["runtime_config"]["enable_elect"] = False
    assert ("ends the drain" in raftctl("rolling-restart --only 3 --dry-run").out) == (drained == 3)


def test_the_plan_of_a_start_says_that_it_ends_a_drain(cluster, raftctl):
    cluster.nodes[3]["runtime_config"]["enable_elect"] = False
    cluster._stop_raft(3, {})
    assert "ends the drain of node 3" in raftctl("member start 3 --dry-run").out


def test_a_cluster_that_is_not_whole_is_not_restarted(cluster, raftctl):
    cluster.down[3] = httpx.ConnectError("refused")
    assert "all-healthy" in raftctl(f"{RESTART} -o json", code=5).error["rule_ids"]
    assert [1, 1, 1] == cluster.starts()


@pytest.mark.slow
def test_a_node_that_does_not_come_back_holds_the_others_up(cluster, raftctl):
    cluster.target(3)["state"] = "probe"
    cluster.target(3)["lag"] = 5
    assert 5 == raftctl(RESTART, code=None).code
    cluster.target(3)["state"] = "replicate"

    def stays_behind(_request):
        cluster.target(2).update(state="probe", lag=9)
        return cluster._start_raft(2, {})

    cluster.answers("/v1/node/start-raft", stays_behind, node=2)
    ended = raftctl(f"{RESTART} --timeout 5s", code=8)
    assert "node 2 is being compared" in ended.err
    assert [1, 2, 1] == cluster.starts()
    assert cluster.all_run()


@pytest.mark.slow
def test_plan_and_result_say_what_a_restart_of_the_engine_applies(cluster, raftctl):
    steps = " ".join(raftctl("rolling-restart --dry-run -o json").data["steps"])
    assert "restarts only the engine of nodes 2, 3 and 1, which reads node.toml again" in steps
    assert "to upgrade, restart the process with --driver command, ssh, local or manual" in steps
    assert "reloaded:  node.toml of nodes 2, 3 and 1 (the processes were not restarted)" in raftctl(RESTART).out


def test_a_file_that_a_node_would_refuse_stops_nothing(cluster, raftctl):
    cluster.nodes[3]["alarms"] = [
        {"code": "settings_invalid", "detail": "listne is not a setting", "hint": "", "node": None}
    ]
    error = raftctl(f"{RESTART} -o json", code=5).error
    assert (["settings-valid"], True) == (error["rule_ids"], "node 3: listne is not a setting" in error["message"])
    assert [1, 1, 1] == cluster.starts()


def test_settings_that_a_node_did_not_take_up_hold_the_others_up(cluster, raftctl):
    def keeps_its_settings(_request):
        reply = cluster._start_raft(2, {})
        alarm = {"code": "settings_need_process", "detail": "listen.management changed", "hint": "", "node": None}
        cluster.nodes[2]["alarms"] = [alarm]
        return reply

    cluster.answers("/v1/node/start-raft", keeps_its_settings, node=2)
    ended = raftctl(RESTART, code=8)
    assert mentions(ended.err, "old settings", "node 2: listen.management changed")
    assert "--driver command, ssh, local or manual" in ended.err
    assert [1, 2, 1] == cluster.starts()


# -- replace-node ----------------------------------------------------------------------------------


@pytest.mark.slow
def test_the_context_follows_a_replacement_without_a_further_step(cluster, raftctl):
    assert "context refresh" not in raftctl(REPLACE).out
    assert (":9104" in raftctl.config.read_text(), ":9103" in raftctl.config.read_text()) == (True, False)


@pytest.mark.slow
def test_a_dead_voter_is_replaced(cluster, raftctl):
    cluster.down[3] = httpx.ConnectError("refused")
    raftctl(REPLACE)
    assert [1, 2, 4] == cluster.voters


@pytest.mark.parametrize(
    "fault", [{"leader": None}, {"recovering": {"until": log_id(100)}}, {"membership": {"configs": [[1, 2]]}}]
)
def test_no_rule_of_a_replacement_waits_for_the_old_node(cluster, raftctl, fault):
    cluster.nodes[3] |= fault
    raftctl(f"{REPLACE} --dry-run")


@pytest.mark.parametrize("line", [REPLACE, f"member add {NEW} --yes", f"member add {NEW} --voter --yes"])
@pytest.mark.parametrize(
    ("free_bytes", "code", "verdict"), [(10**9, 0, "ok"), (2 * 10**8 + 1, 0, "warn"), (10**8, 5, "fail")]
)
def test_the_space_of_a_new_node_is_checked(cluster, raftctl, line, free_bytes, code, verdict):
    cluster.nodes[1]["kv"] = {"keys": 0, "bytes": 10**8, "file_bytes": 10**8}
    cluster.nodes[4] |= {"free_bytes": free_bytes, "kv": {"file_bytes": 28672}}
    rules = raftctl(f"{line} --dry-run -o json", code=code).data["rules"]
    assert [one["verdict"] for one in rules if one["rule"] == "space"] == [verdict]


@pytest.mark.slow
def test_an_override_holds_for_every_step_of_an_addition(cluster, raftctl):
    cluster.nodes[1]["kv"] = {"keys": 0, "bytes": 10**8, "file_bytes": 10**8}
    cluster.nodes[4] |= {"free_bytes": 10**8, "kv": {"file_bytes": 28672}}
    raftctl(f"member add {NEW} --voter --yes --override space")
    cluster.sins.remove("3 voters became 4")
    assert cluster.voters == [1, 2, 3, 4]


@pytest.mark.slow
def test_the_leader_is_not_left_to_wait_until_the_new_node_has_caught_up(cluster, raftctl):
    def add(request):
        waits.append(request.url.params.get("wait"))
        return cluster._membership_learners(1, {"id": 4})

    waits = []
    cluster.answers("/v1/membership/learners", add)
    raftctl(REPLACE)
    assert waits == ["200ms"]


@pytest.mark.slow
def test_a_new_node_that_does_not_catch_up_is_taken_out_again(cluster, raftctl, clock):
    def stays_behind(_request):
        reply = cluster._membership_learners(1, {"id": 4})
        cluster.target(4).update(state="probe", lag=100)
        return reply

    cluster.answers("/v1/membership/learners", stays_behind)
    ended = raftctl(f"{REPLACE} -o json", code=8)
    assert mentions(ended.error["message"], "node 4", "not caught up")
    assert ([1, 2, 3], []) == (cluster.voters, cluster.learners)


@pytest.mark.slow
@pytest.mark.parametrize("line", [REPLACE, f"member add {NEW} --yes"])
def test_a_new_node_that_lacks_a_few_large_entries_has_not_caught_up(cluster, raftctl, clock, line):
    def add(_request):
        cluster._membership_learners(1, {"id": 4})
        cluster.nodes[1]["membership"]["log_id"] = log_id(100)
        return cluster.accepted(1, "add_learner")

    def store_an_entry_a_second(_request):
        if cluster.learners and stored[-1] < 100:
            stored.append(min(100, int(clock.now - begun)))
            cluster.target(4).update(matching=log_id(stored[-1]), lag=100 + stored[-1])  # clients write even faster

    begun, stored = clock.now, [0]
    cluster.answers("/v1/membership/learners", add)
    cluster.hooks.append(store_an_entry_a_second)
    raftctl(line)
    assert stored[-1] == 100


def test_an_address_of_another_member_is_refused(cluster, raftctl):
    line = "replace-node 3 --with 4=127.0.0.1:9202,http://127.0.0.1:9104 --yes --confirm demo -o json"
    assert ["new-address"] == raftctl(line, code=5).error["rule_ids"]


def test_a_voter_is_no_new_node(cluster, raftctl):
    line = "replace-node 3 --with 2=127.0.0.1:9202,http://127.0.0.1:9102 --yes --confirm demo -o json"
    assert ["new-node"] == raftctl(line, code=5).error["rule_ids"]


# -- all of them -----------------------------------------------------------------------------------


@pytest.mark.slow
@pytest.mark.parametrize("line", POINTS)
def test_the_points_cover_a_whole_run(cluster, raftctl, killer, line: str):
    killer.kills(line, None)
    assert POINTS[line] - 12 < killer.count < POINTS[line]


@pytest.mark.slow
@pytest.mark.parametrize("verb", ["resume", "abort"])
@pytest.mark.parametrize(("line", "point"), EACH_POINT)
def test_a_run_that_died_is_finished_or_undone(cluster, killer, line: str, point: int, verb: str):
    is_done = not killer.kills(line, point) or killer.end_with(verb, cluster, "" if line == REPLACE else None) == "done"
    is_drained = is_done and line == DRAIN
    assert cluster.all_run()
    assert cluster.nodes[1]["runtime_config"]["enable_elect"] is not is_drained
    assert ([1, 2, 4] if is_done and line == REPLACE else [1, 2, 3], []) == (cluster.voters, cluster.learners)
    if is_drained:
        assert cluster.leader != 1
    if is_done and line == RESTART:
        assert [2, 2, 2] == cluster.starts()


@pytest.mark.parametrize(("mode", "code"), [(0o600, 0), (0o644, 0), (0o646, 3)])
def test_commands_that_other_users_can_change_are_not_run(cluster, raftctl, mode, code):
    entry = '[contexts.demo.nodes.2]\ndriver = "command"\nstop = "true"\nstart = "true"\n'
    raftctl.config.write_text(raftctl.config.read_text() + entry)
    raftctl.config.chmod(mode)
    ended = raftctl("rolling-restart --only 2 --dry-run", code=code)
    assert (code != 0) == ("chmod go-w" in ended.err)


@pytest.mark.parametrize("line", ["rolling-restart --dry-run", RESTART])
@pytest.mark.usefixtures("cluster")
def test_a_plan_numbers_its_steps_but_not_its_notes(raftctl, line):
    result = raftctl(line)
    text = result.out + result.err
    assert "\n  3. " in text
    assert "\n  4. " not in text
    assert "\n  Note: a failure or Ctrl-C" in text
