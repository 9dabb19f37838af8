"""One line rebuilds a node in any state: runbook/rejoin_choice.py."""

from __future__ import annotations

import io

import httpx
import pytest

from raft_engine.storage.recovery_hints import NEW_INCARNATION_HINT, for_node
from raftctl.errors import CtlError
from raftctl.runbook.drivers.command import CommandDriver
from raftctl.runbook.journal import read_runs
from tests.messages import mentions
from tests.raftctl.fake_cluster import REFUSED, log_id, problem
from tests.raftctl.killing import dies, expire
from tests.raftctl.rejoin_cluster import LINE, WELL, RejoinCluster

CLUSTER = RejoinCluster
CHECK_LOG = "/v1/check-log"
STATES = {
    "its data": (lambda _cluster: None, 1, "3"),
    "damaged data": (lambda cluster: cluster.nodes[3].update(alarms=[{"code": "state_damaged"}]), 1, "3"),
    "an empty directory": (lambda cluster: cluster.lose(3), 0, "b"),
    "an older copy": (lambda cluster: cluster.target(3).update(state="reverted"), 0, "b"),
}
"""What the plan says, and then: how the node gets there, its wipes, and its incarnation at the end."""
FAULTS = {
    "log": (CHECK_LOG, lambda _request: httpx.Response(200, json={"problems": ["entry 7: wrong checksum"]})),
    "data": ("/v1/digest", lambda _request: problem(500, "storage_failed")),
}


def unfinished():
    return [run.run_id for run in read_runs() if run.next_commands]


def catch_up(cluster):
    for _ in range(5):
        cluster._time_goes_by()


@pytest.fixture
def is_down(cluster, raftctl, monkeypatch):
    """Stop the process of node 3, which has the driver `command`."""
    node = '[contexts.demo.nodes.3]\ndriver = "command"\nstop = "true"\nstart = "true"\nwipe = "true {recover_until} {expect_boot}"'
    raftctl.config.write_text(f"{raftctl.config.read_text()}\n{node}\n")
    monkeypatch.setattr(CommandDriver, "_run", lambda _driver, verb, more=None: cluster.command(verb, 3, more or {}))
    cluster.command("stop", 3, {})


@pytest.mark.parametrize("state", STATES)
def test_the_plan_names_the_procedure_that_is_carried_out(cluster, raftctl, state):
    prepare, wipes, incarnation = STATES[state]
    prepare(cluster)
    assert f"node 3 has {state}" in raftctl(LINE).err
    assert (cluster.state_of(3), cluster.wipes, cluster.incarnations[3]) == (WELL, wipes, [incarnation * 32])


@pytest.mark.slow
@pytest.mark.parametrize("state", STATES)
def test_a_node_that_is_down_is_started_and_then_rebuilt(cluster, raftctl, is_down, state):
    prepare, wipes, incarnation = STATES[state]
    prepare(cluster)
    raftctl(f"{LINE} -o json")
    assert (cluster.state_of(3), cluster.wipes, cluster.incarnations[3]) == (WELL, wipes, [incarnation * 32])


def test_a_check_that_needs_a_running_node_does_not_prevent_its_start(cluster, raftctl, is_down, monkeypatch):
    def check(_driver):
        if 3 in cluster.down:
            raise CtlError("command_failed", "the container is not running")

    monkeypatch.setattr(CommandDriver, "check", check)
    raftctl(LINE)
    assert (cluster.state_of(3), cluster.wipes) == (WELL, 1)


def test_a_node_is_started_only_by_a_confirmed_plan_whose_rules_hold(cluster, raftctl, clock, is_down):
    raftctl("rejoin-node 3 --dry-run")
    raftctl("rejoin-node 3 --yes", code=2)
    cluster.down[2] = REFUSED
    raftctl(LINE, code=5)
    assert (3 in cluster.down, cluster.mutations) == (True, [])


@pytest.mark.slow
def test_a_person_types_the_name_of_the_cluster_once(cluster, raftctl, is_down, monkeypatch):
    monkeypatch.setattr("sys.stdin", io.StringIO("demo\ny\n"))
    monkeypatch.setattr("sys.stdin.isatty", lambda: True)
    monkeypatch.setattr("sys.stderr.isatty", lambda: True)
    assert (raftctl("rejoin-node 3").err.count("Type the name"), cluster.wipes) == (1, 1)


def test_a_local_node_whose_directory_is_gone_gets_the_commands_to_restart_it(cluster, raftctl):
    for status in cluster.nodes.values():
        status["cluster"] = "dev"
    cluster.nodes[3].update(state="shutdown", fatal="moved", fatal_code="directory_gone")
    commands = raftctl("rejoin-node 3 --yes --confirm dev -o json", code=5).error["hint_commands"]
    assert [" ".join(words[1:]) for words in commands] == ["dev stop 3", "dev start 3", "rejoin-node 3"]


def test_a_node_that_does_not_start_is_refused_with_a_way_forward(cluster, raftctl, is_down, monkeypatch):
    def fail(_driver):
        raise CtlError("command_failed", "exit status 4")

    monkeypatch.setattr(CommandDriver, "start", fail)
    assert "serve --stopped" in raftctl(f"{LINE} -o json", code=5).error["hint"]


@pytest.mark.slow
def test_a_node_whose_data_is_elsewhere_is_admitted_only_on_request(cluster, raftctl, clock):
    cluster.lose(3)
    cluster.nodes[3]["alarms"] = [{"code": "data_elsewhere", "detail": "/srv/data holds it", "node": 3}]
    assert raftctl(f"{LINE} -o json", code=5).error["rule_ids"] == ["blank-target"]
    assert raftctl("doctor --fix --yes --confirm demo -o json", code=10).data["fixes"] == []
    assert cluster.mutations == []
    assert "/srv/data" in raftctl(f"{LINE} --blank").err


def test_a_node_whose_vote_is_damaged_is_left_to_a_person(cluster, raftctl, clock):
    cluster._stop_raft(3, {})
    cluster.nodes[3]["alarms"] = [{"code": "cannot_start", "hint": str(for_node(NEW_INCARNATION_HINT, 3)), "node": 3}]
    assert raftctl("doctor --fix --dry-run -o json", code=10).data["fixes"] == []


@pytest.mark.slow
@pytest.mark.parametrize("has_journal", [True, False])
@pytest.mark.parametrize("point", ["before trigger/allow-next-revert", "after trigger/allow-next-revert", "after barrier#2"])
def test_a_killed_admission_is_finished_without_a_wipe(cluster, raftctl, killer, point, has_journal):
    cluster.lose(3)
    assert killer.kills(LINE, point) if has_journal else dies(killer, LINE, point)
    killer.again()
    expire(cluster)
    catch_up(cluster)
    raftctl(LINE)
    assert (cluster.state_of(3), cluster.wipes, unfinished()) == (WELL, 0, [])


@pytest.mark.slow
@pytest.mark.parametrize("point", ["after node/stop-raft", "after node/wipe"])
def test_a_killed_wipe_is_replaced_if_the_disk_is_lost(cluster, raftctl, killer, point):
    assert killer.kills(LINE, point)
    killer.again()
    cluster.lose(3)
    cluster.nodes[3].update(state="follower", recovering=None)
    catch_up(cluster)
    raftctl(LINE)
    assert (cluster.state_of(3), cluster.incarnations[3], unfinished()) == (WELL, ["b" * 32], [])


@pytest.mark.slow
@pytest.mark.parametrize("fault", FAULTS)
@pytest.mark.parametrize("earlier", ["wipe", "admission", "finished by a colleague"])
def test_an_old_run_does_not_answer_for_a_node_that_fails_a_check(
    cluster, raftctl, killer, monkeypatch, tmp_path, earlier, fault
):
    if earlier == "admission":
        cluster.lose(3)
    assert killer.kills(LINE, "before barrier#2" if earlier == "admission" else "after node/start-raft")
    killer.again()
    if earlier == "finished by a colleague":
        with monkeypatch.context() as patch:
            patch.setenv("RAFTCTL_STATE", str(tmp_path / "colleague"))
            raftctl(f"{LINE} --override no-lock")
    catch_up(cluster)
    wipes = cluster.wipes
    cluster.answers(*FAULTS[fault], method="GET", node=3)
    raftctl(LINE)
    assert (cluster.state_of(3), cluster.wipes, unfinished()) == (WELL, wipes + 1, [])


@pytest.mark.slow
@pytest.mark.parametrize("path", [CHECK_LOG, "/v1/digest"])
@pytest.mark.parametrize(("answer", "code"), [(REFUSED, 4), (lambda _request: problem(504, "timed_out"), 7)])
def test_a_rebuilt_node_that_cannot_be_checked_is_not_wiped_again(cluster, raftctl, killer, path, answer, code):
    assert killer.kills(LINE, "after node/start-raft")
    killer.again()
    catch_up(cluster)
    cluster.answers(path, answer, method="GET", node=3)
    raftctl(LINE, code=code)
    raftctl(LINE)
    assert (cluster.state_of(3), cluster.wipes, unfinished()) == (WELL, 1, [])


@pytest.mark.slow
@pytest.mark.parametrize("step", ["catch-up", "prove", "disarm"])
def test_a_resume_checks_the_log_wherever_the_run_was_killed(cluster, raftctl, killer, step):
    raftctl(LINE)
    (run,) = read_runs()
    kept = next(one["seq"] for one in run.records if (one["event"], one.get("step")) == ("step_begun", step))
    run.path.write_bytes(b"".join(run.path.read_bytes().splitlines(keepends=True)[:kept]))
    run.path.with_suffix(".receipt.json").unlink()
    cluster.answers(*FAULTS["log"], method="GET", node=3)
    raftctl(f"runs resume {run.run_id}", code=14)
    assert unfinished() == []


@pytest.mark.slow
def test_a_resume_does_not_reuse_the_digest_of_the_transfer(cluster, raftctl, killer):
    killer.kills(LINE, "after node/start-raft")
    cluster.nodes[3].update(snapshot=log_id(50), purged=log_id(50))
    killer.go_on("resume")
    assert cluster.levers()[-1] == "/v1/barrier"


@pytest.mark.parametrize(("is_empty", "step"), [(False, "first start it"), (True, "restore the data directory")])
def test_the_second_of_two_voters_is_told_how_to_restore_the_quorum(cluster, raftctl, clock, is_down, is_empty, step):
    if is_empty:
        cluster.command("start", 3, {})
        cluster.lose(3)
    cluster.lead(None)
    for node in (1, 2):
        cluster.nodes[node]["membership"].update(configs=[[1, 3]], learners=[2])
    hint = raftctl("rejoin-node 3 --dry-run", code=5).err.partition("hint:")[2]
    assert mentions(hint, "quorum", step, "raftctl recover plan")
