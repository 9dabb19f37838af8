"""A command has one plan, whether a person is asked, `--yes` answers, or nothing does."""

from __future__ import annotations

import json
import shlex
from types import SimpleNamespace

import pytest

from raftctl.actions import perform
from raftctl.command_table import COMMANDS, works_on_etcd
from raftctl.errors import CtlError
from raftctl.runbook import runner
from tests.acceptance.etcd_cluster import CALM, CURRENT, EtcdCluster, environment, needs_etcd, needs_etcdutl
from tests.raftctl.commands.test_dry_runs import ACCEPTED, REFUSED, SURE, prepare  # noqa: F401 (a fixture)
from tests.raftctl.commands.test_second_try import CASES, NEVER_ASK, ON_MACHINES, Case, cluster  # noqa: F401 (a fixture)
from tests.raftctl.fake_cluster import REFUSED as NO_ANSWER

ON_RAFT = [
    *(case for case in CASES if "--yes" not in case.line and not case.line.startswith(("doctor", "runs"))),
    Case("trigger elect --node 2 --force", 2, "", bool, lambda c, _: c.down.update({1: NO_ANSWER})),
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


@pytest.fixture
def plans_of(raftctl, monkeypatch):
    """Run a command up to its confirmation in each manner. Return the plans, or else the error, of each run."""
    confirmed = []

    def decline(_session, plans, *_question):
        for plan in plans:
            rules = [(one.rule, one.verdict) for one in plan.findings]  # a hint may repeat the typed options
            confirmed.append((plan.what, plan.tier, plan.scope, rules, plan.data | {"rules": None}))
        raise CtlError("declined", "not confirmed", unchanged=True)

    def run(line, *options, is_terminal=False):
        monkeypatch.setattr(perform, "confirm_plans", decline)
        monkeypatch.setattr(runner, "confirm_plans", decline)
        monkeypatch.setattr("sys.stdin", SimpleNamespace(isatty=lambda: is_terminal))
        monkeypatch.setattr("sys.stderr.isatty", lambda: is_terminal)
        confirmed.clear()
        result = raftctl("-o json", *options, *shlex.split(line), code=None)
        if confirmed:
            return list(confirmed)
        if result.out:
            return result.code, result.data.get("changed"), result.data.get("steps")
        error = json.loads(result.err[result.err.index('{\n  "schema"') :])
        return error["code"], error["rule_ids"]

    return lambda line: [run(line, is_terminal=True), run(line, "--yes"), run(line)]


@pytest.mark.slow
@pytest.mark.parametrize("case", ON_RAFT, ids=lambda case: case.line)
def test_a_person_and_a_script_confirm_the_same_plan(cluster, raftctl, plans_of, case):  # noqa: F811
    case.prepare(cluster, raftctl)
    of_person, with_yes, unconfirmed = plans_of(case.line)
    assert of_person == with_yes == unconfirmed
    assert isinstance(of_person, list) == (case.code != 5)


@pytest.mark.slow
@pytest.mark.parametrize("line", [*REFUSED, *ACCEPTED])
def test_a_dry_run_of_every_command_is_the_same_for_a_person_and_a_script(prepare, plans_of, line):  # noqa: F811
    of_person, with_yes, unconfirmed = plans_of(f"--dry-run {prepare(line).removeprefix(SURE)}")
    assert of_person == with_yes == unconfirmed


@pytest.fixture(scope="module")
def etcd(tmp_path_factory):
    with EtcdCluster(tmp_path_factory.mktemp("etcd"), options=CALM) as members:
        members.form()
        members.done("trigger", "transfer-leader", "--to", "m1", "--yes")
        members.done("snapshot", "save", str(members.folder / "cp.db"))
        yield members


@needs_etcd
@pytest.mark.full
@pytest.mark.parametrize(
    "line", [pytest.param(line, marks=[needs_etcdutl] * ("etcdutl" in line), id=line[:24]) for line in ON_ETCD]
)
def test_a_person_and_a_script_confirm_the_same_plan_on_etcd(etcd, plans_of, monkeypatch, line):
    monkeypatch.chdir(etcd.folder)
    for name, value in environment(etcd.folder).items():
        monkeypatch.setenv(name, value)
    etcd.wait_until_settled(3)
    of_person, with_yes, unconfirmed = (
        [(*head, data["action"], len(data["steps"])) for *head, data in plans]
        for plans in plans_of(line)  # the sentences have sizes and times, which change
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
