"""`data.changed` says whether a command has changed something, or would."""

from __future__ import annotations

import json

import pytest

from raftctl.command_table import COMMANDS
from tests.raftctl.maintenance_cluster import NEW, OperationsCluster

pytestmark = [pytest.mark.usefixtures("clock", "cluster"), pytest.mark.slow]
CLUSTER = OperationsCluster
SURE = "--yes --confirm demo -o json"
ADD_CONTEXT = "context add other -e http://127.0.0.1:9101"

# The command, a command that prepares it, and whether the plan of a repetition has a change. None: not repeated.
CASES = [
    ("trigger elect --node 2 --force", "", False),
    ("trigger heartbeat", "", True),
    ("trigger snapshot --all", "", False),
    ("trigger transfer-leader --to 2", "", False),
    ("trigger allow-next-revert --to 3", "", False),
    ("purge-log --upto 70", "", False),
    ("purge-log --upto 40 --all", "purge-log --upto 40", False),
    ("runtime-config set enable_elect=off --node 2", "", False),
    (f"member add {NEW}", "", False),
    ("member remove 4", f"member add {NEW}", None),
    ("drain 1", "", False),
    ("drain 2 --undo", "drain 2", False),
    ("rolling-restart", "", True),
    (f"replace-node 3 --with {NEW}", "", None),
    ("kv put a b", "", True),
    ("kv delete a", "", False),
    ("kv delete --prefix a", "", False),
    (ADD_CONTEXT, "", None),
    ("context use other", ADD_CONTEXT, False),
    ("context remove other", ADD_CONTEXT, None),
    ("context refresh -c other", ADD_CONTEXT, False),
    ("cluster new shop 127.0.0.1 --confirm shop", "", False),
    ("cert ca --domain demo", "", None),
    ("token create read ann", "", None),
]


@pytest.fixture(autouse=True)
def _in_own_directory(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)


@pytest.mark.parametrize(("line", "before", "again"), CASES)
def test_the_plan_and_the_result_report_a_change(cluster, raftctl, line, before, again):
    cluster.keys[b"a"] = (b"old", 7)
    if before:
        raftctl(f"{before} {SURE}")
    assert raftctl(f"{SURE} {line} --dry-run").data["changed"] is True
    assert raftctl(f"{SURE} {line}").data["changed"] is True
    if again is not None:
        assert raftctl(f"{SURE} {line} --dry-run").data["changed"] is again


@pytest.mark.parametrize("how", ["", "--dry-run"])
@pytest.mark.parametrize(
    "line",
    [
        "trigger elect --pre-vote",
        "trigger transfer-leader --preferred",
        "trigger transfer-leader --to 1",
        "member start 2",
        "finish-upgrade",
        "drain 2 --undo",
        "kv delete a",
        "kv delete --prefix a",
        "retired remove",
        "context use demo",
        "context refresh",
        "dev down",
        "doctor --fix",
    ],
)
def test_nothing_to_do_is_no_change(raftctl, line, how):
    assert raftctl(f"{SURE} {line} {how}", code=None).data["changed"] is False


@pytest.mark.parametrize("how", ["", "--dry-run"])
def test_resuming_a_finished_run_is_no_change(raftctl, how):
    run = raftctl(f"drain 2 {SURE}").data["run"]
    assert raftctl(f"runs resume {run} {SURE} {how}").data["changed"] is False


@pytest.mark.parametrize(("line", "code"), [("rejoin-node 3", 0), ("purge-log --upto 700 --strict", 5)])
def test_a_plan_is_a_change_unless_it_is_refused(raftctl, line, code):
    assert raftctl(f"{SURE} {line} --dry-run", code=code).data["changed"] is (code == 0)


def test_each_line_of_a_list_has_its_own_answer(raftctl):
    raftctl("trigger snapshot --node 2")
    lines = raftctl("trigger snapshot --all --dry-run -o jsonl").out.splitlines()
    assert [json.loads(line)["data"]["changed"] for line in lines] == [True, False, True]


def test_every_command_is_known_to_read_or_to_change():
    reads = (
        "list show get status nodes health doctor top watch history digest verify validate path view usage "
        "completion version help"
    )
    others = {path.split()[-1] for path, row in COMMANDS.items() if row.function and not row.changes}
    assert others <= {*reads.split()}
