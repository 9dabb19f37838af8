"""A command has one plan, whether a person is asked, `--yes` answers, or nothing does."""

from __future__ import annotations

import pytest

from raftctl.command_table import COMMANDS, works_on_etcd
from tests.acceptance.etcd_cluster import CALM, CURRENT, EtcdCluster, environment, needs_etcd, needs_etcdutl
from tests.raftctl.asking import CASES, NEVER_ASK, ON_MACHINES, Case, plans_in_each_manner
from tests.raftctl.fake_cluster import REFUSED

ON_RAFT = [
    *(case for case in CASES if "--yes" not in case.line and not case.line.startswith(("doctor", "runs"))),
    Case("trigger elect --node 2 --force", 2, "", bool, lambda c, _: c.down.update({1: REFUSED})),
    Case("trigger elect --node 2 --pre-vote", 5, "", bool),
    Case("purge-log --upto 70 --no-snapshot", 2, "", bool),
    Case("purge-log --upto snapshot", 0, "", bool, lambda _, run: run("purge-log 50 --yes")),
    Case("purge-log --upto 5 --node 3", 5, "", bool, lambda c, _: c.nodes[3].update(state="shutdown")),
]
ON_ETCD = [
    "rejoin-node m2 --driver manual",
    "trigger elect --node m2",
    "trigger elect --node m2 --force",
    "trigger heartbeat",
    "trigger transfer-leader --to m2",
    "snapshot save new.db --node m2",
    "member add m4=http://127.0.0.1:1",
    "member promote m2",
    "member remove m2",
    "member set-address m2=http://127.0.0.1:1",
    "retired remove --driver local",
    "replace-node m2 --with m4=http://127.0.0.1:1",
    "rolling-restart",
    "drain m1",
    f"backup restore cp.db --driver manual --etcdutl {CURRENT and CURRENT.with_name('etcdutl')}",
    "compact --upto 1",
    "defragment --node m2",
    "alarm clear",
]
WITHOUT_OWN_PLAN = ["doctor", "runs resume", "runs abort"]
"""`doctor --fix` runs the other commands, and a journal has the plan that was confirmed."""


@pytest.mark.slow
@pytest.mark.parametrize("case", ON_RAFT, ids=lambda case: case.line)
@pytest.mark.usefixtures("among_fakes")
def test_a_person_and_a_script_confirm_the_same_plan(raftctl, monkeypatch, tmp_path, case):
    monkeypatch.chdir(tmp_path)
    with case.kind().serving() as cluster:
        case.prepare(cluster, raftctl)
        of_person, with_yes, unconfirmed = plans_in_each_manner(raftctl, monkeypatch, case.line)
    assert of_person == with_yes == unconfirmed
    assert isinstance(of_person, list) == (case.code != 5)


@pytest.fixture(scope="module")
def etcd(tmp_path_factory):
    with EtcdCluster(tmp_path_factory.mktemp("etcd"), options=CALM) as members:
        members.form()
        members.done("trigger", "transfer-leader", "--to", "m1", "--yes")
        members.done("snapshot", "save", str(members.folder / "cp.db"))
        (members.folder / "m1/retired-20260301T000000Z/snap").mkdir(parents=True)
        yield members


@needs_etcd
@pytest.mark.full
@pytest.mark.parametrize(
    "line", [pytest.param(line, marks=[needs_etcdutl] * ("etcdutl" in line), id=line[:24]) for line in ON_ETCD]
)
def test_a_person_and_a_script_confirm_the_same_plan_on_etcd(etcd, raftctl, monkeypatch, line):
    monkeypatch.chdir(etcd.folder)
    for name, value in environment(etcd.folder).items():
        monkeypatch.setenv(name, value)
    etcd.wait_until_settled(3)
    # The sentences have sizes and times, which change.
    of_person, with_yes, unconfirmed = (
        [(*head, data["action"], len(data["steps"])) for *head, data in plans]
        for plans in plans_in_each_manner(raftctl, monkeypatch, line)
    )
    assert of_person == with_yes == unconfirmed


def functions_of(lines):
    paths = (max((path for path in COMMANDS if f"{line.strip()} ".startswith(f"{path} ")), key=len) for line in lines)
    return {COMMANDS[path].function for path in paths}


def test_every_command_that_asks_is_compared_on_each_of_its_engines():
    asking = {path: row.function for path, row in COMMANDS.items() if row.changes and row.function}
    asking = {path: function for path, function in asking.items() if function not in functions_of(NEVER_ASK.split(","))}
    on_etcd = functions_of([*ON_ETCD, *WITHOUT_OWN_PLAN])
    assert {function for path, function in asking.items() if works_on_etcd(path)} <= on_etcd
    assert set(asking.values()) <= on_etcd | functions_of([*(case.line for case in ON_RAFT), *ON_MACHINES])
