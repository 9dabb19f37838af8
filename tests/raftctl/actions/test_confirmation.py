"""What has changed while a question was open is judged before the first change."""

from __future__ import annotations

import json
from types import SimpleNamespace

import pytest

from tests.raftctl.fake_cluster import REFUSED, log_id
from tests.raftctl.maintenance_cluster import NEW, OperationsCluster

CLUSTER = OperationsCluster
ASKING = [
    "trigger elect --node 2 --force",
    "trigger transfer-leader",
    "trigger allow-next-revert --to 3",
    "purge-log --upto 70",
    "purge-log --upto snapshot --snapshot --all",
    "runtime-config set enable_elect=off",
    f"member add {NEW}",
    "member set-address 3=127.0.0.1:9303,http://127.0.0.1:9103",
    "drain 1",
    "rolling-restart",
    f"replace-node 3 --with {NEW}",
]


@pytest.fixture
def late_yes(raftctl, monkeypatch, capsys):
    """Run a command on a terminal, and agree after `meanwhile()`. Return the error's document, if there is one."""

    def run(line, meanwhile, *, code):
        questions = []

        def answer():
            questions.append(capsys.readouterr().err)
            meanwhile()
            return "demo\n" if "Type the name" in questions[-1] else "y\n"

        monkeypatch.setattr("sys.stdin", SimpleNamespace(isatty=lambda: True, readline=answer))
        monkeypatch.setattr("sys.stderr.isatty", lambda: True)
        said = raftctl(f"{line} -o json", code=code).err
        assert len(questions) == 1
        return json.loads(said[said.index("{") :]) if code else None

    return run


def damage(cluster, *nodes):
    for node in nodes:
        cluster.nodes[node]["alarms"] = [{"code": "state_damaged", "detail": "a page is damaged", "hint": "", "node": node}]


def write(cluster):
    for status in cluster.nodes.values():
        status.update({name: log_id(120) for name in ("last_log", "committed", "applied")})
    cluster.matched = 120
    cluster.lead(1)


@pytest.mark.parametrize("line", ["member remove 1", "member demote 1", f"replace-node 1 --with {NEW}"])
def test_the_last_intact_voter_stays(cluster, late_yes, line):
    error = late_yes(line, lambda: damage(cluster, 2, 3), code=5)
    assert ("intact-copy" in error["rule_ids"], cluster.mutations) == (True, [])


@pytest.mark.parametrize("cause", ["intact-copy", "not-needed"])
def test_retired_data_that_has_become_necessary_stays(cluster, late_yes, cause):
    retired = {"name": "retired-1", "size_bytes": 10, "reason": "wipe", "kept": None}
    cluster.retired[3] = [retired]
    meanwhile = {"intact-copy": lambda: damage(cluster, 1, 2, 3), "not-needed": lambda: retired.update(kept="for an undo")}
    error = late_yes("retired remove", meanwhile[cause], code=5)
    assert (error["rule_ids"], cluster.mutations) == ([cause], [])


@pytest.mark.parametrize("line", ASKING)
def test_a_change_of_members_ends_the_command(cluster, late_yes, line):
    error = late_yes(line, lambda: cluster.add_learner(5), code=6)
    assert (error["code"], cluster.mutations) == ("precondition_failed", [])


@pytest.mark.parametrize("line", ASKING)
def test_writes_are_no_reason_to_refuse(cluster, late_yes, line):
    late_yes(line, lambda: write(cluster), code=0)
    assert cluster.mutations


def test_a_purge_ends_where_its_confirmed_plan_does(cluster, late_yes):
    late_yes("purge-log --upto 1000 --snapshot", lambda: write(cluster), code=0)
    assert cluster.mutations[-1][3]["upto"] == 100


def test_a_warning_that_the_person_has_not_seen_ends_the_command(cluster, late_yes):
    error = late_yes("trigger transfer-leader --to 2", lambda: damage(cluster, 2), code=6)
    assert ("target-whole" in error["message"], cluster.mutations) == (True, [])


def test_a_purge_costs_no_follower_a_snapshot_that_the_plan_did_not_name(cluster, late_yes):
    error = late_yes("purge-log --upto 40", lambda: cluster.target(3).update(matching=log_id(10)), code=6)
    assert ("node 3" in error["message"], cluster.mutations) == (True, [])


def test_a_voter_that_has_died_refuses_a_restart_before_the_lock_is_taken(cluster, late_yes):
    late_yes("rolling-restart", lambda: cluster.down.update({3: REFUSED}), code=5)
    assert cluster.mutations == []
