"""doctor --fix: what it carries out, and where it stops."""

from __future__ import annotations

import itertools
import json
import shutil

import httpx
import pytest

from raft_engine.common.run_record import LOCK_KEY
from raftctl.commands.observe import doctor
from raftctl.runbook.journal import runs_path
from raftctl.runbook.past_runs import PAST_RUNS_KEY
from tests.raftctl.fake_cluster import REFUSED, problem
from tests.raftctl.rejoin_cluster import WELL, RejoinCluster

FIX = "doctor --fix --yes --confirm demo -o json"
pytestmark = [pytest.mark.usefixtures("clock"), pytest.mark.slow]


class Cluster(RejoinCluster):
    def damage(self, node, code="state_damaged"):
        hint = f"rebuild this node from the others: raftctl rejoin-node {node}"
        self.nodes[node]["alarms"] = [{"code": code, "detail": "a page is damaged", "hint": hint, "node": node}]

    def _wipe(self, node, body):
        self.nodes[node]["alarms"] = []
        return super()._wipe(node, body)


CLUSTER = Cluster
FAULTS = {
    "member start 3": lambda cluster: cluster._stop_raft(3, {}),
    "rejoin-node 3": lambda cluster: cluster.damage(3),
    "trigger allow-next-revert --to 3 --no-allow": lambda cluster: cluster.target(3).update(revert_armed=True),
}


def commands(result):
    return [fix["command"].removeprefix("raftctl ") for fix in result.data["fixes"]]


@pytest.mark.parametrize("command", FAULTS)
def test_a_fault_is_listed_by_a_dry_run_and_then_fixed(cluster, raftctl, command):
    FAULTS[command](cluster)
    assert commands(raftctl("doctor --fix --dry-run -o json", code=10)) == [command]
    assert cluster.mutations == []
    result = raftctl(FIX)
    assert (commands(result), result.data["stopped"], result.err) == ([command], [], "")
    assert cluster.state_of(3) == WELL


@pytest.mark.parametrize("fault", [lambda c: c.lose(3), lambda c: c.target(3).update(state="reverted")])
def test_an_empty_directory_or_an_older_copy_is_rebuilt(cluster, raftctl, fault):
    fault(cluster)
    assert commands(raftctl("doctor --fix --dry-run -o json", code=10)) == ["rejoin-node 3"]
    assert commands(raftctl(FIX)) == ["rejoin-node 3"]


@pytest.mark.parametrize(("reason", "fixes"), [("its data directory was copied", ["rejoin-node 3"]), ("wiped", [])])
def test_a_recovering_node_that_lost_entries_is_rebuilt_only_if_it_is_a_copy(cluster, raftctl, reason, fixes):
    cluster.target(3).update(state="reverted")
    cluster.nodes[3]["recovering"] = {"until": cluster.nodes[3]["last_log"], "reason": reason}
    assert commands(raftctl("doctor --fix --dry-run -o json", code=10)) == fixes


def test_a_healthy_cluster_is_left_alone(cluster, raftctl):
    assert "Nothing needs a fix." in raftctl("doctor --fix").out
    assert cluster.mutations == []


def test_each_fix_needs_the_confirmation_of_its_command(cluster, raftctl):
    cluster.damage(3)
    (fix,) = raftctl("doctor --fix --yes -o json", code=10).data["fixes"]
    assert (fix["exit_code"], cluster.mutations) == (2, [])


def test_the_audit_log_gets_the_finding_as_the_reason(cluster, raftctl):
    cluster._stop_raft(3, {})
    raftctl(FIX)
    assert ["engine" in headers["x-raft-reason"] for headers in cluster.headers if "x-raft-reason" in headers] == [True]


@pytest.mark.parametrize("has_journal", [True, False])
def test_a_dead_run_is_finished(cluster, raftctl, killer, has_journal):
    killer.kills("rejoin-node 3 --yes --confirm demo", "after node/wipe")
    killer.again()
    if not has_journal:
        shutil.rmtree(runs_path())
        assert commands(raftctl(FIX)) == []  # it may be at work
        cluster.rewrite_lock(expires_at="2020-01-01T00:00:00Z")
    raftctl(FIX)
    assert (cluster.state_of(3), cluster.wipes) == (WELL, 1)


@pytest.mark.parametrize(
    "command",
    [
        "runbook run x.toml",
        "replace-node 3 --with x",
        "rejoin-node 3 --override no-lock",
        "rejoin-node 3 --endpoint x",
        "rejoin-node 3 --driver manual",
        "drain 3 --undo",
        "rolling-restart --reboot",
    ],
)
def test_no_other_command_is_taken_from_the_lock(cluster, raftctl, killer, command):
    killer.kills("rejoin-node 3 --yes --confirm demo", "after node/wipe")
    killer.again()
    shutil.rmtree(runs_path())
    stage = json.loads(cluster.keys[LOCK_KEY][0])["stage"] | {"command": f"raftctl {command}"}
    cluster.rewrite_lock(expires_at="2020-01-01T00:00:00Z", stage=stage)
    assert commands(raftctl(FIX, code=10)) == []


def test_a_drain_is_not_undone(cluster, raftctl):
    raftctl("drain 3 --yes")
    assert commands(raftctl(FIX)) == []


def no_quorum(cluster, _raftctl):
    cluster._stop_raft(3, {})
    cluster.down[2] = REFUSED


def failed_before(cluster, raftctl):
    cluster.damage(3)
    cluster.answers("/v1/node/start-raft", problem(500, "start_failed"))
    raftctl(FIX, code=10)
    cluster.damage(3)


def failed_without_a_record(cluster, raftctl):
    cluster.damage(3)
    cluster.answers("/v1/node/wipe", problem(409, "storage_failed"))
    raftctl(FIX, code=10)
    del cluster.keys[PAST_RUNS_KEY]


def rebuilt_before(cluster, raftctl):
    cluster.damage(3)
    raftctl("rejoin-node 3 --yes --confirm demo")
    cluster.damage(3)


def rebuilt_without_a_record(cluster, raftctl):
    rebuilt_before(cluster, raftctl)
    del cluster.keys[PAST_RUNS_KEY]


def by_a_person(cluster, raftctl):
    cluster.damage(3)
    raftctl.config.write_text(f'{raftctl.config.read_text()}[contexts.demo.nodes.3]\ndriver = "manual"\n')


@pytest.mark.parametrize(
    ("prepare", "code", "why"),
    [
        (no_quorum, 11, "no quorum"),
        (failed_before, 10, "its disk"),
        (failed_without_a_record, 10, "its disk"),
        (rebuilt_without_a_record, 10, "its disk"),
        (rebuilt_before, 10, "its disk"),
        (by_a_person, 10, "operator"),
    ],
)
def test_it_stops_and_says_why(cluster, raftctl, prepare, code, why):
    prepare(cluster, raftctl)
    sent = len(cluster.mutations)
    assert [why in line for line in raftctl(FIX, code=code).data["stopped"]] == [True]
    assert len(cluster.mutations) == sent


def test_a_rebuild_of_two_days_ago_does_not_stop_it(cluster, raftctl):
    rebuilt_before(cluster, raftctl)
    value, revision = cluster.keys[PAST_RUNS_KEY]
    cluster.keys[PAST_RUNS_KEY] = (json.dumps([json.loads(value)[0] | {"at": "2020-01-01T00:00:00Z"}]).encode(), revision)
    assert commands(raftctl(FIX)) == ["rejoin-node 3"]


@pytest.mark.parametrize(("is_damaged_again", "code"), [(True, 10), (False, 0)])
def test_a_takeover_makes_no_second_attempt(cluster, raftctl, killer, is_damaged_again, code):
    cluster.damage(3)
    assert killer.kills(FIX, "before barrier#3")
    killer.again()
    shutil.rmtree(runs_path())
    cluster.rewrite_lock(expires_at="2020-01-01T00:00:00Z")
    if is_damaged_again:
        cluster.damage(3)
    raftctl(FIX, code=code)
    assert cluster.wipes == 1


def test_it_stops_if_the_leader_differs_without_an_alarm(cluster, raftctl):
    cluster.damage(3)
    cluster.answers("/v1/digest", httpx.Response(200, json={"index": 101, "digest": "cd" * 32}), method="GET", node=1)
    assert ("source-agrees" in raftctl(FIX, code=10).data["stopped"][0], cluster.wipes) == (True, 0)


def test_a_failed_fix_is_a_failure_even_if_its_finding_is_gone(cluster, raftctl):
    cluster.damage(3)
    cluster.answers("/v1/digest", httpx.Response(200, json={"index": 101, "digest": "cd" * 32}), method="GET", node=3)
    assert [fix["exit_code"] for fix in raftctl(FIX, code=10).data["fixes"]] == [14]
    raftctl("doctor")


@pytest.mark.parametrize(("fault", "fails"), [("rejoin-node 3", False), ("rejoin-node 3", True), ("member start 3", True)])
def test_a_drain_outlasts_a_fix(cluster, raftctl, fault, fails):
    raftctl("drain 3 --yes")
    FAULTS[fault](cluster)
    cluster.answers("/v1/node/wipe", *[problem(409, "storage_failed")] * fails)
    raftctl(FIX, code=10 * fails)
    assert not cluster.nodes[3]["runtime_config"]["enable_elect"]


def test_a_fix_that_fails_is_not_repeated(cluster, raftctl):
    cluster.damage(3)
    cluster.answers("/v1/node/wipe", problem(409, "storage_failed"))
    result = raftctl(FIX, code=10)
    assert ([fix["exit_code"] for fix in result.data["fixes"]], "failed" in result.data["stopped"][0]) == ([8], True)


def test_a_fix_that_leaves_its_finding_is_not_repeated(cluster, raftctl):
    cluster.hooks.append(lambda _request: cluster.target(3).update(revert_armed=True))
    result = raftctl(FIX, code=10)
    assert (len(result.data["fixes"]), "still there" in result.data["stopped"][0]) == (1, True)


@pytest.mark.parametrize("option", ["--all-contexts", "--override others-healthy", "--rebuild-interval soon"])
def test_what_it_cannot_honour_is_refused(cluster, raftctl, option):
    raftctl(f"doctor --fix {option}", code=2)


@pytest.mark.parametrize("is_recovering", [False, True])
def test_a_node_that_cannot_start_is_rebuilt_instead_of_started(cluster, raftctl, is_recovering):
    cluster._stop_raft(3, {})
    cluster.damage(3, "cannot_start")
    if is_recovering:
        cluster.nodes[3]["recovering"] = {"until": cluster.nodes[3]["last_log"], "reason": "wiped"}
    findings = raftctl("doctor -o json", code=10).data["findings"]
    assert [one["rule"] for one in findings if one["node"] == 3] == ["alarms"]
    assert commands(raftctl(FIX)) == ["rejoin-node 3"]
    assert cluster.state_of(3) == WELL


def test_an_empty_learner_is_admitted(cluster, raftctl):
    cluster.incarnations[4] = ["4" * 32]
    cluster.add_learner(4)
    cluster.lose(4)
    (fix,) = raftctl(FIX, code=None).data["fixes"]
    assert (fix["command"], fix["exit_code"]) == ("raftctl trigger allow-next-revert --to 4", 0)
    assert (cluster.incarnations[4][-1], cluster.wipes) == (cluster.nodes[4]["incarnation"], 0)


def test_it_stops_if_writes_would_stop_during_the_rebuild(raftctl, among_fakes):
    with Cluster((1, 2)).serving() as cluster:
        cluster.damage(2)
        assert ["too few" in line for line in raftctl(FIX, code=10).data["stopped"]] == [True]
    assert cluster.mutations == []


@pytest.mark.parametrize(("silent_polls", "code"), [(1, 0), (10_000, 10)])
def test_a_node_that_restarts_during_the_diagnosis_fails_no_timer(cluster, raftctl, monkeypatch, silent_polls, code):
    second_poll, polls = doctor._second_poll, itertools.count()

    def during_restart(*arguments):
        with monkeypatch.context() as patch:
            if next(polls) < silent_polls:
                patch.setattr(cluster, "down", {3: REFUSED})
            return second_poll(*arguments)

    monkeypatch.setattr(doctor, "_second_poll", during_restart)
    raftctl(FIX, code=code)
