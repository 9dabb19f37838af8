"""A script repeats its one line whatever happened, and reads only fields."""

from __future__ import annotations

import json
import random
import shlex
from pathlib import Path

import httpx
import msgspec
import pytest

from raft_engine.management.routes.table import ENDPOINTS
from raftctl.actions.roles import ROLES
from raftctl.advice import Command
from raftctl.checks.advice import NOT_YET
from raftctl.checks.runs import command_of
from raftctl.client.cluster_client import _READ_THAT_NEEDS
from raftctl.config.file import read_config
from raftctl.runbook.journal import read_runs
from raftctl.runbook.past_runs import PAST_RUNS_KEY, PastRun
from tests.messages import mentions
from tests.raftctl.fake_cluster import REFUSED, problem
from tests.raftctl.killing import the_run
from tests.raftctl.maintenance_cluster import NEW, OperationsCluster
from tests.raftctl.rejoin_cluster import WELL, RejoinCluster

pytestmark = pytest.mark.slow

CLUSTER = RejoinCluster
YES = "--yes --confirm demo"
REJOIN = f"rejoin-node 3 {YES}"
BLANK = f"{REJOIN} --blank"


@pytest.fixture
def colleague(raftctl, killer, tmp_path, monkeypatch):
    """Return raftctl on another machine."""

    def run(line, code=0):
        killer.again()
        with monkeypatch.context() as patch:
            patch.setenv("RAFTCTL_STATE", str(tmp_path / "colleague"))
            return raftctl(line, code=code)

    return run


@pytest.mark.sampled(9)
@pytest.mark.parametrize("point", range(90))
def test_the_same_command_finishes_its_own_dead_run_at_once(cluster, raftctl, killer, point):
    if killer.kills(REJOIN, point) and not any(run.outcome == "done" for run in read_runs()):
        killer.again()
        raftctl(REJOIN)
        assert (cluster.state_of(3), cluster.wipes) == (WELL, 1)
        assert [run for run in read_runs() if run.next_commands] == []


def test_the_repeated_command_is_confirmed_and_rehearsed_like_the_first(cluster, raftctl, killer):
    killer.kills(REJOIN, "after node/wipe")
    killer.again()
    sent = len(cluster.mutations)
    plan = raftctl("rejoin-node 3 --dry-run -o json").data
    assert (plan["run"], plan["steps"][:2]) == (the_run().run_id, ["move the data of node 3 aside", "start node 3"])
    raftctl("rejoin-node 3 --yes", code=2)
    assert len(cluster.mutations) == sent


def test_a_rehearsed_resume_shows_the_rules_that_refuse_it(cluster, raftctl, killer):
    killer.kills(REJOIN, "before node/stop-raft")
    killer.again()
    cluster.down[2] = REFUSED
    plan = raftctl(f"runs resume {the_run().run_id} --dry-run -o json", code=5).data
    assert {"rule": "quorum-stays", "verdict": "fail"}.items() <= plan["rules"][0].items()
    fix = next(one["fix"] for one in raftctl("doctor -o json", code=10).data["findings"] if one["rule"] == "unfinished-runs")
    assert NOT_YET in fix


@pytest.mark.parametrize("verb", ["resume", "abort"])
def test_while_no_node_answers_a_dry_run_shows_the_steps_and_fails_like_the_command(cluster, raftctl, killer, verb):
    killer.kills(REJOIN, "after node/wipe")
    killer.again()
    cluster.down.update(dict.fromkeys((1, 2, 3), REFUSED))
    line = f"runs {verb} {the_run().run_id} --yes"
    assert "cannot check the rules" in raftctl(f"{line} --dry-run", code=4).err
    assert "wipe" in raftctl(f"{line} --dry-run -o json", code=4).data["steps_begun"]
    raftctl(line, code=4)


def test_a_restart_that_left_no_node_stopped_starts_anew_and_closes_the_dead_run(raftctl, killer):
    with OperationsCluster().serving() as cluster:
        killer.kills("rolling-restart --yes", "after node/start-raft")
        killer.again()
        before = cluster.starts()
        raftctl("rolling-restart --yes")
        assert cluster.starts() == [starts + 1 for starts in before]
        assert sorted(run.outcome for run in read_runs()) == ["done", "taken_over"]


@pytest.mark.parametrize("point", ["before node/stop-raft", "before barrier#2", "before node/wipe", "after node/start-raft"])
@pytest.mark.parametrize("then", ["runs resume {run}", REJOIN])
def test_a_run_that_a_colleague_has_finished_is_closed_and_changes_nothing(cluster, raftctl, killer, colleague, point, then):
    killer.kills(REJOIN, point)
    run = the_run().run_id
    other = colleague(f"{REJOIN} --override no-lock -o json").data["run"]
    assert run not in raftctl("status").out
    raftctl("doctor")
    levers = cluster.levers()
    result = raftctl(f"{then.format(run=run)} -o json").data
    assert (result["changed"], cluster.levers(), the_run().outcome) == (False, levers, "finished_elsewhere")
    assert mentions(result["message"], run, "finished", other)
    raftctl(f"runs resume {run}")
    raftctl(f"runs abort {run}", code=5)


def test_a_rebuild_that_left_no_record_is_seen_on_the_node(cluster, raftctl, killer, colleague):
    killer.kills(REJOIN, "before barrier#2")
    colleague(f"{REJOIN} --override no-lock")
    del cluster.keys[PAST_RUNS_KEY]
    assert (killer.go_on("resume", code=10).data["changed"], cluster.wipes) == (False, 1)


def test_a_run_that_a_colleague_has_finished_without_a_proof_exits_with_10(cluster, raftctl, killer, colleague):
    killer.kills(REJOIN, "after node/start-raft")
    for node in (1, 3):
        reply = {"index": 101, "digest": str(node) * 64, "algorithm": f"version {node}"}
        cluster.answers("/v1/digest", httpx.Response(200, json=reply), method="GET", node=node)
    colleague(f"{REJOIN} --override no-lock", code=10)
    result = killer.go_on("resume", code=10)
    assert (result.data["changed"], cluster.wipes, "verify digest" in result.out) == (False, 1, True)


def test_a_missing_proof_that_0_10_has_stored_stays_readable():
    stored = Path(__file__).parents[1] / "golden" / "runs-2" / "raftctl-runs"
    [run] = msgspec.json.decode(stored.read_bytes(), type=list[PastRun])
    assert (run.outcome, run.exit_code) == ("done", 10)


def test_a_node_that_is_damaged_since_the_colleague_finished_is_rebuilt(cluster, raftctl, killer, colleague):
    killer.kills(REJOIN, "before barrier#2")
    colleague(f"{REJOIN} --override no-lock")
    cluster.nodes[3]["alarms"] = [{"code": "state_damaged", "detail": "d", "hint": "", "node": 3}]
    raftctl(REJOIN)
    assert cluster.wipes == 2


def test_a_run_that_a_colleague_has_taken_over_is_not_resumed(cluster, raftctl, killer, colleague):
    killer.kills(REJOIN, "before barrier#2")
    cluster.answers("/v1/digest", problem(500, "internal"), method="GET", node=3)
    colleague(f"{REJOIN} --override no-lock", code=9)
    assert "taken over" in killer.go_on("resume", code=5).error["message"]
    assert (the_run().outcome, cluster.wipes) == ("taken_over", 1)


def test_a_replacement_that_a_colleague_has_finished_is_done(raftctl, killer, colleague):
    line = f"replace-node 3 --with {NEW} {YES}"
    with OperationsCluster().serving():
        killer.kills(line, "after membership/learners")
        colleague(f"{line} --override no-lock")
        assert raftctl(f"{line} -o json").data["changed"] is False


@pytest.mark.parametrize("is_repeated", [False, True])
def test_the_context_follows_a_change_of_members_that_an_interrupted_run_has_made(raftctl, killer, is_repeated):
    line = f"replace-node 3 --with {NEW} {YES}"
    with OperationsCluster().serving():
        killer.kills(line, "after membership/voters")
        killer.again()
        raftctl(line) if is_repeated else killer.go_on("resume")
    assert [url[-1] for url in read_config().contexts["demo"].endpoints] == ["1", "2", "4"]


def test_a_blank_rejoin_that_is_done_may_be_repeated_on_any_machine(cluster, raftctl, colleague):
    raftctl(BLANK, code=5)
    cluster.lose(3)
    first = raftctl(f"{BLANK} -o json").data
    sent = len(cluster.mutations)
    again = colleague(f"{BLANK} -o json").data
    assert (first["changed"], again["changed"], again["run"], len(cluster.mutations)) == (True, False, first["run"], sent)


@pytest.mark.parametrize("value", [b"", b"\xff", b"[1]", b'[{"run": 1}]', b"[" * 100_000])
def test_any_other_value_is_no_record_of_past_runs(cluster, raftctl, value):
    cluster.keys[PAST_RUNS_KEY] = (value, 5)
    cluster.lose(3)
    assert raftctl(f"{BLANK} -o json").data["changed"] is True


# -- fields ----------------------------------------------------------------------------------------


def fields(document):
    return document["step"], document["retry"], document["next_commands"]


def test_a_result_has_the_fields_of_a_run(cluster, raftctl):
    receipt = raftctl(f"{REJOIN} -o json").data
    assert (receipt["run"], *fields(receipt)) == (the_run().run_id, None, False, [])


@pytest.mark.parametrize(("code", "retry"), [("storage_failed", True), ("forbidden", False)])
def test_an_undone_run_says_where_it_failed_and_whether_to_retry(cluster, raftctl, code, retry):
    cluster.answers("/v1/node/wipe", problem(409, code))
    error = raftctl(f"{REJOIN} -o json", code=8).error
    assert (error["run"], *fields(error)) == (the_run().run_id, "wipe", retry, [["raftctl", "rejoin-node", "3"]] * retry)


def test_a_run_that_needs_attention_names_the_command_that_continues_it(cluster, raftctl):
    cluster.answers_later("/v1/digest", problem(500, "internal"), problem(500, "internal"), method="GET")
    error = raftctl(f"{REJOIN} -o json", code=9).error
    assert fields(error) == ("prove", True, [["raftctl", "runs", "resume", error["run"]]])


def test_an_interrupted_run_is_named(cluster, raftctl):
    def interrupt(_request):
        raise KeyboardInterrupt

    cluster.answers_later("/v1/barrier", interrupt)
    error = raftctl(f"{REJOIN} -o json", code=130).error
    assert (error["run"], error["step"]) == (the_run().run_id, "protect")


@pytest.mark.parametrize(
    ("down", "line", "code", "retry"),
    [([2], REJOIN, 5, True), ([1, 2, 3], REJOIN, 4, True), ([], BLANK, 5, False), ([], f"rejoin-node 9 {YES}", 13, False)],
)
def test_an_error_before_the_run_says_whether_to_retry(cluster, raftctl, clock, down, line, code, retry):
    cluster.down.update(dict.fromkeys(down, REFUSED))
    error = raftctl(f"{line} -o json", code=code).error
    assert (error["run"], error["step"], error["retry"]) == (None, None, retry)


def test_a_refusal_names_the_run_that_holds_the_lock(cluster, raftctl, killer, colleague):
    killer.kills(REJOIN, "after node/wipe")
    error = colleague(f"{REJOIN} -o json", code=6).error
    assert (error["other_run"], error["retry"]) == (the_run().run_id, True)


@pytest.mark.parametrize("option", ["", "--progress"])
def test_the_log_of_a_killed_job_shows_its_step_on_request(cluster, killer, capsys, option):
    killer.kills(f"{REJOIN} -o json {option}", "before node/wipe")
    out, err = capsys.readouterr()
    steps = [(one["data"]["run"], one["data"]["step"]) for one in map(json.loads, err.splitlines())]
    assert (out, steps[-1:]) == ("", [(the_run().run_id, "wipe")] * bool(option))


def test_the_command_in_the_lock_is_read_as_it_was_written():
    rng = random.Random(1)
    for _ in range(300):
        word = "x" + "".join(rng.choices("a b'\"$=,:/-é", k=rng.randint(0, 8)))
        command = Command(
            rng.choice(("replace-node", "runbook run")),
            rng.choice((3, word)),
            blank=rng.random() < 0.5,
            only=[word] * rng.randint(0, 3),
        )
        assert command_of(str(command)) == command
        noise = "".join(rng.choices(["raftctl", "drain", " ", " ", "'", "--", "--a", "3", "\\"], k=8))
        found = command_of(noise)
        assert isinstance(found, str) or shlex.split(str(found))[0] == "raftctl"


# -- roles -----------------------------------------------------------------------------------------


@pytest.mark.parametrize("option", [YES, "--dry-run"])
@pytest.mark.parametrize(
    ("line", "role"),
    [
        *(
            (line, "admin")
            for line in ("rejoin-node 1", "rolling-restart", "drain 1", "member remove 3", "purge-log --upto 5")
        ),
        ("transfer-leader --to 2", "operate"),
    ],
)
def test_a_role_that_is_too_low_is_refused_before_the_first_change(cluster, raftctl, line, role, option):
    cluster.answers(_READ_THAT_NEEDS[role].partition("?")[0], problem(403, "forbidden"), method="GET", node=1)
    assert raftctl(f"{line} {option} -o json", code=12).error["rule_ids"] == ["role"]
    assert (cluster.mutations, list(read_runs())) == ([], [])


def test_the_roles_of_plans_are_those_of_the_endpoint():
    of_route = {(one.method, one.path): str(one.role) for one in ENDPOINTS}
    assert {role: of_route["GET", path.partition("?")[0]] for role, path in _READ_THAT_NEEDS.items()} == {
        role: role for role in ROLES.values()
    }
    by_name = {
        path.rpartition("/")[2].replace("-", "_"): role
        for (method, path), role in of_route.items()
        if method in {"POST", "PATCH"}
    }
    shared = by_name.keys() & ROLES.keys()
    assert len(shared) > 8
    assert {name: by_name[name] for name in shared} == {name: ROLES[name] for name in shared}
