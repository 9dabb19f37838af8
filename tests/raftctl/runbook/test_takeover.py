"""A run whose journal is gone: the cluster says where it is, and the same command finishes it."""

from __future__ import annotations

import itertools
import json
import shutil

import pytest

from raft_engine.common.run_record import LOCK_KEY, decode_holder
from raftctl.output.render import Output
from raftctl.runbook.drivers.command import CommandDriver
from raftctl.runbook.journal import read_runs, runs_path
from raftctl.runbook.lock import TTL_S
from raftctl.session import Session
from tests.messages import advised
from tests.raftctl.fake_cluster import REFUSED, problem
from tests.raftctl.killing import dies, expire
from tests.raftctl.maintenance_cluster import NEW, OperationsCluster
from tests.raftctl.rejoin_cluster import WELL, RejoinCluster

pytestmark = pytest.mark.slow

CLUSTER = RejoinCluster
YES = "--yes --confirm demo"
REJOIN = f"rejoin-node 3 {YES}"
BOOK = """name = "patch"
[parameters.password]
[[steps]]
do = "restart"
nodes = 3
[[steps]]
do = "command"
run = "true {password}"
"""


def is_rebuilt(cluster) -> bool:
    return cluster.state_of(3) == WELL


CASES = {
    "rejoin": (RejoinCluster, "rejoin-node 3", lambda fake: is_rebuilt(fake) and fake.wipes > fake.restores),
    "rejoin-leader": (RejoinCluster, "rejoin-node 1", lambda fake: fake.wipes and not fake.nodes[1]["recovering"]),
    "blank": (RejoinCluster, "rejoin-node 3 --blank", is_rebuilt),
    "replace": (OperationsCluster, f"replace-node 1 --with {NEW}", lambda fake: sorted(fake.voters) == [2, 3, 4]),
    "restart": (OperationsCluster, "rolling-restart", lambda fake: fake.all_run() and min(fake.starts()) > 1),
    "drain": (OperationsCluster, "drain 1", lambda fake: fake.leader != 1),
    "file": (OperationsCluster, "runbook run BOOK --set password=x", lambda fake: fake.all_run() and fake.starts()[2] > 1),
}


@pytest.mark.parametrize("stride", [11, pytest.param(1, marks=pytest.mark.full)])
@pytest.mark.parametrize("case", CASES)
def test_the_same_command_finishes_a_run_that_died_at_any_point(raftctl, killer, tmp_path, case, stride):
    kind, line, is_done = CASES[case]
    (tmp_path / "book.toml").write_text(BOOK)
    line = f"{line.replace('BOOK', str(tmp_path / 'book.toml'))} {YES}"
    killer.counts_records = False
    for point in itertools.count(stride // 3, stride):
        with kind().serving() as cluster:
            if case == "blank":
                cluster.lose(3)
            if not dies(killer, line, point):
                break
            expire(cluster)
            if LOCK_KEY in cluster.keys or not is_done(cluster):
                raftctl(line)
            assert is_done(cluster), point
            assert (LOCK_KEY in cluster.keys, cluster.sins) == (False, []), point
    assert point > stride // 3


def test_status_and_doctor_name_a_run_in_place_of_its_steps(cluster, raftctl, killer):
    dies(killer, REJOIN, "after node/wipe")
    cluster.rewrite_lock(operator="alice", host="ci")
    said = "rejoin-node of node 3 is running (alice@ci, step 4 of 8: Move the data of node 3 aside)"
    assert said in " ".join(raftctl("status").out.split())
    assert raftctl("status -o json").data["run"]["step"] == 4
    (finding,) = raftctl("doctor -o json").data["findings"]
    advice = f"there is nothing to do (if the run was killed, doctor reports that within about {TTL_S / 60:g} minutes)"
    assert (finding["evidence"], finding["fix"]) == (f"{said}; node 3 is down; {advice}", None)
    expire(cluster)
    (finding,) = raftctl("doctor -o json", code=10).data["findings"]
    assert (finding["severity"], finding["fix"]) == ("bad", "raftctl rejoin-node 3")
    assert "raftctl rejoin-node 3" in advised(raftctl("rolling-restart --yes -o json", code=5).error)


def test_doctor_says_how_long_a_lock_from_a_wrong_clock_lasts(cluster, raftctl, killer):
    dies(killer, REJOIN, "after node/wipe")
    cluster.rewrite_lock(expires_at="2999-01-01T00:00:00Z")
    (finding,) = raftctl("doctor -o json", code=10).data["findings"]
    assert "2 minutes" not in finding["evidence"]
    assert "wrong clock" in finding["evidence"]
    raftctl(f"{finding['fix'].rpartition(': raftctl ')[2]} {YES}")
    assert is_rebuilt(cluster)


def test_doctor_says_how_to_give_up_a_run_that_cannot_be_repeated(cluster, raftctl, killer):
    dies(killer, REJOIN, "after node/wipe")
    expire(cluster)
    cluster.voters = [1, 2]
    del cluster.nodes[3]
    cluster.lead(1)
    fix = raftctl("doctor -o json", code=10).data["findings"][0]["fix"]
    raftctl(fix.rpartition(": raftctl ")[2])
    raftctl("doctor")


def test_doctor_begins_with_the_stopped_engine_that_a_quorum_lacks(cluster, raftctl, killer):
    dies(killer, REJOIN, "after node/stop-raft")
    expire(cluster)
    cluster.elect(None, 2)
    cluster.down[1] = REFUSED
    fixes = {one["rule"]: one["fix"] for one in raftctl("doctor -o json", code=11).data["findings"]}
    assert next(iter(fixes.values())).startswith("restart the process of node 3 to start its stopped engine; start node 1")
    assert fixes["unfinished-runs"] == "once there is a quorum: raftctl rejoin-node 3"
    assert [] == [fix for fix in fixes.values() if "doctor shows" in fix]


def test_a_stopped_run_does_not_hide_what_to_do_about_a_lost_machine(cluster, raftctl, killer):
    dies(killer, REJOIN, "after node/stop-raft")
    expire(cluster)
    cluster.down[3] = REFUSED
    assert "gone for good" in raftctl("doctor -o json", code=10).data["findings"][0]["fix"]


def test_doctor_does_not_interrupt_a_run_for_a_quorum(cluster, raftctl, killer):
    dies(killer, REJOIN, "after node/stop-raft")
    cluster.elect(None, 2)
    cluster.down[1] = REFUSED
    assert (
        "stopped engine, unless a run is still in progress" in raftctl("doctor -o json", code=11).data["findings"][0]["fix"]
    )


def test_a_fault_beside_the_run_is_reported(cluster, raftctl, killer):
    dies(killer, REJOIN, "after node/wipe")
    cluster.nodes[2]["free_bytes"] = cluster.nodes[3]["free_bytes"] = 0
    assert [one["node"] for one in raftctl("doctor -o json", code=10).data["findings"] if one["rule"] == "disk"] == [2, 3]


def test_a_lock_that_has_not_expired_says_what_to_type(cluster, raftctl, killer):
    dies(killer, REJOIN, "after node/wipe")
    assert raftctl(f"{REJOIN} -o json", code=6).error["hint"].endswith("to expire, then: raftctl rejoin-node 3")
    raftctl(f"{REJOIN} --override no-lock")
    assert is_rebuilt(cluster)


def test_the_plan_names_the_remaining_steps_and_the_wipe_is_not_repeated(cluster, raftctl, killer):
    dies(killer, REJOIN, "after node/wipe")
    expire(cluster)
    assert raftctl("rejoin-node 3 --dry-run -o json").data["steps"][:2] == ["move the data of node 3 aside", "start node 3"]
    assert raftctl(f"{REJOIN} -o json").data["retired_to"]
    assert cluster.wipes == 1


def test_rules_that_the_run_did_not_break_still_refuse(cluster, raftctl, killer):
    dies(killer, REJOIN, "after node/wipe")
    expire(cluster)
    cluster.nodes[2]["recovering"] = cluster.nodes[3]["recovering"]
    assert "no-other-recovering" in raftctl(f"{REJOIN} -o json", code=5).error["rule_ids"]


def test_a_run_that_goes_on_during_the_question_is_left_alone(cluster, raftctl, killer, monkeypatch):
    dies(killer, REJOIN, "after node/wipe")
    expire(cluster)
    monkeypatch.setattr(Session, "confirm", lambda *_: cluster.keys.clear())
    raftctl(REJOIN, code=6)
    assert cluster.nodes[3]["state"] == "shutdown"


def test_a_run_that_needs_attention_is_finished_without_waiting(cluster, raftctl, killer):
    cluster.answers_later("/v1/digest", problem(500, "internal"), problem(500, "internal"), method="GET")
    raftctl(REJOIN, code=9)
    shutil.rmtree(runs_path())
    assert raftctl("status -o json").data["run"]["running"] is False
    raftctl(REJOIN)
    assert raftctl("status -o json").data["run"] is None


def test_an_undo_is_finished_and_says_how_to_start_anew(cluster, raftctl, killer):
    cluster.answers("/v1/node/wipe", problem(409, "refused"))
    assert dies(killer, REJOIN, "before trigger/allow-next-revert#2")
    expire(cluster)
    assert "raftctl rejoin-node 3" in advised(raftctl(f"{REJOIN} -o json", code=8).error)
    assert (is_rebuilt(cluster), cluster.wipes) == (True, 0)


def test_nodes_that_were_restarted_before_are_restarted_again(raftctl, killer):
    with OperationsCluster().serving() as cluster:
        dies(killer, "rolling-restart --yes", "after node/stop-raft#2")
        expire(cluster)
        before = cluster.starts()
        raftctl("rolling-restart --yes")
        assert (cluster.starts(), cluster.sins) == ([starts + 1 for starts in before], [])


@pytest.fixture
def site(raftctl, tmp_path):
    """A second context, `site`, whose nodes have the driver command."""
    endpoints = raftctl.config.read_text().splitlines()[-1]
    entry = 'driver = "command"\nstop = "true"\nwipe = "true"\nstart = "true"\n'
    nodes = "".join(f"[contexts.site.nodes.{node}]\n{entry}" for node in (1, 2, 3))
    raftctl.config.write_text(f"{raftctl.config.read_text()}[contexts.site]\n{endpoints}\n{nodes}")
    (tmp_path / "book.toml").write_text(BOOK)


def dies_with_the_process_down(cluster, killer, monkeypatch, line: str) -> None:
    def stop(*_arguments: object) -> None:
        killer.around("stop", lambda: cluster.down.update({3: REFUSED}))

    monkeypatch.setattr(CommandDriver, "_run", stop)
    assert dies(killer, f"-c site {line} {YES}", "after stop")
    expire(cluster)


@pytest.mark.usefixtures("site")
@pytest.mark.parametrize(
    ("line", "more"),
    [
        ("rolling-restart --only 3", " --driver command"),
        ("rejoin-node 3", " --driver command"),
        ("runbook run BOOK --set password=x", " --set password=VALUE"),
    ],
)
def test_http_does_not_take_over_a_process_that_is_down(cluster, raftctl, killer, monkeypatch, tmp_path, line, more):
    line = line.replace("BOOK", str(tmp_path / "book.toml"))
    dies_with_the_process_down(cluster, killer, monkeypatch, line)
    record = cluster.keys[LOCK_KEY]
    error = raftctl(f"{line} {YES} -o json", code=5).error
    assert error["rule_ids"] == ["same-driver"]
    assert error["hint"].endswith(f"raftctl {line.partition(' --set')[0]}{more}")
    assert cluster.keys[LOCK_KEY] == record


@pytest.mark.usefixtures("site")
def test_a_driver_without_its_commands_does_not_take_over(cluster, raftctl, killer, monkeypatch):
    dies_with_the_process_down(cluster, killer, monkeypatch, "rejoin-node 3")
    record = cluster.keys[LOCK_KEY]
    assert "needs contexts" in raftctl(f"{REJOIN} --driver command -o json", code=3).error["message"]
    assert "raftctl rejoin-node 3 --driver command" in raftctl(f"{REJOIN} --driver local -o json", code=None).error["hint"]
    assert cluster.keys[LOCK_KEY] == record


@pytest.mark.usefixtures("site")
def test_commands_do_not_take_over_an_engine_that_is_stopped_in_its_process(cluster, raftctl, killer):
    dies(killer, REJOIN, "after node/wipe")
    expire(cluster)
    hint = raftctl(f"-c site {REJOIN} -o json", code=5).error["hint"]
    raftctl(f"-c site {hint.rpartition(': raftctl ')[2]} {YES}")
    assert is_rebuilt(cluster)


@pytest.mark.usefixtures("site")
def test_the_plan_names_the_driver_that_will_run_and_warns_of_the_change(raftctl, killer):
    with OperationsCluster().serving() as cluster:
        dies(killer, "rolling-restart --yes", "after node/stop-raft#2")
        expire(cluster)
        plan = raftctl("-c site rolling-restart --dry-run -o json").data
        assert plan["steps"][:3] == [f"restart node {node} (command)" for node in (3, 2, 1)]
        assert [rule["verdict"] for rule in plan["rules"] if rule["rule"] == "same-driver"] == ["warn"]


def test_the_receipt_names_the_driver_that_finished_the_run(cluster, raftctl, killer):
    dies(killer, REJOIN, "after node/wipe")
    stage = json.loads(cluster.keys[LOCK_KEY][0])["stage"]
    stage["progress"]["facts"]["driver"] = "manual"
    cluster.rewrite_lock(stage=stage)
    expire(cluster)
    assert raftctl(f"{REJOIN} -o json").data["driver"] == "http"


def test_the_cluster_knows_of_a_step_when_it_is_printed(cluster, raftctl, monkeypatch):
    known = []

    def note(_output: Output, text: str) -> None:
        if isinstance(text, str) and text.startswith("["):
            known.append(len(decode_holder(cluster.keys[LOCK_KEY][0]).stage.progress.begun))

    monkeypatch.setattr(Output, "note", note)
    raftctl(REJOIN)
    assert known == [*range(1, 9)]


def test_top_names_an_unfinished_run_as_status_does(cluster, raftctl, killer):
    dies(killer, REJOIN, "after node/wipe")
    expire(cluster)
    assert "to finish it: raftctl rejoin-node 3" in " ".join(raftctl("top --count 1").out.split())
    assert raftctl("top --count 1 -o json").data["run"] == raftctl("status -o json").data["run"]


def test_the_cluster_learns_no_parameter_and_no_command(raftctl, killer, tmp_path):
    (tmp_path / "book.toml").write_text(BOOK)
    with OperationsCluster().serving() as cluster:
        dies(killer, f"runbook run {tmp_path}/book.toml --set password=hunter2 --yes", "after node/stop-raft")
        assert b"hunter2" not in cluster.keys[LOCK_KEY][0]
        assert b"true {" not in cluster.keys[LOCK_KEY][0]


def test_a_command_line_in_the_lock_is_not_taken_over(cluster, raftctl, killer):
    dies(killer, REJOIN, "after node/wipe")
    stage = json.loads(cluster.keys[LOCK_KEY][0])["stage"]
    stage["progress"]["facts"]["process_3"] = {"words": ["true"]}
    cluster.rewrite_lock(stage=stage)
    expire(cluster)
    raftctl(REJOIN)
    assert ["process_3" in run.began.facts for run in read_runs()] == [False]


def test_a_run_without_a_quorum_is_finished_on_request(raftctl, killer):
    line = "rolling-restart --yes --override writes-go-on"
    with OperationsCluster().serving() as cluster:
        cluster.voters, cluster.learners = [1, 2], [3]
        cluster.lead(1)
        dies(killer, line, "after node/stop-raft#2")
        assert "--override no-lock" in raftctl(f"{line} -o json", code=6).error["hint"]
        raftctl(f"{line} --override no-lock")
        assert cluster.all_run()


def test_a_run_that_came_with_a_backup_is_not_shown(cluster, raftctl, killer):
    dies(killer, REJOIN, "after node/wipe")
    cluster.rewrite_lock(stage=json.loads(cluster.keys[LOCK_KEY][0])["stage"] | {"cluster_id": "d" * 32})
    assert raftctl("status -o json").data["run"] is None


@pytest.mark.parametrize("value", [b"", b"\xff", b"[" * 100_000, b'{"stage": 1}'])
def test_any_other_value_is_no_run(value):
    assert decode_holder(value).stage is None
