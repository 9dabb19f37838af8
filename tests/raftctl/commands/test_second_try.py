"""Without a terminal, the first command of a hint is the typed one with all that it lacks, and it does the job."""

from __future__ import annotations

import functools
import json
import re
import shlex
import subprocess
import sys
from collections.abc import Callable
from pathlib import Path
from typing import NamedTuple

import httpx
import pytest

import raftctl as package
from raft_engine.common.recovery_plan import decode_plan
from raft_engine.common.start_position import cluster_id_of
from raftctl.command_table import COMMANDS
from raftctl.runbook.journal import read_runs
from tests.acceptance.etcd_cluster import CALM, EtcdCluster, needs_etcd
from tests.messages import advised
from tests.raftctl.backups import backup_of, member
from tests.raftctl.conftest import Result
from tests.raftctl.fake_cluster import REFUSED, FakeCluster, problem, url
from tests.raftctl.maintenance_cluster import NEW, OperationsCluster
from tests.raftctl.rejoin_cluster import RejoinCluster
from tests.raftctl.reports import entry, report

YES = "--yes"
NAME = "--yes --confirm demo"


class Case(NamedTuple):
    """A command line, its exit code, the options that it lacks, and what holds once it has done its job."""

    line: str
    code: int
    lacks: str
    effect: Callable[..., object]
    prepare: Callable[..., object] = lambda _cluster, _raftctl: None
    kind: type = OperationsCluster


def purged(cluster):
    return [(cluster.nodes[node]["purged"] or {"index": 0})["index"] for node in (1, 2, 3)]


def prefer(cluster, node):
    for other, status in cluster.nodes.items():
        status["leader_priority"] = int(other == node)


def without_snapshots(cluster, _raftctl):
    for status in cluster.nodes.values():
        status["snapshot"] = None


def with_node_3_down(cluster, _raftctl):
    cluster.down[3] = REFUSED


def with_learner(_cluster, raftctl):
    raftctl(f"member add {NEW} --yes")


def with_stopped_engine(cluster, _raftctl):
    cluster._stop_raft(3, {})


def with_files(cluster, _raftctl):
    cluster.keys[b"a b"] = (b"old", 7)
    Path("keys.jsonl").write_text('{"key": "a b", "value": "new"}\n')
    Path("x.raftbackup").write_bytes(backup_of({b"a b": b"new"}, cluster="demo"))
    Path("book.toml").write_text('name = "mine"\n[[steps]]\ndo = "transfer-leader"\nnodes = "2"\n')


def with_empty_nodes(cluster, raftctl):
    raftctl("status")
    with_files(cluster, raftctl)
    nothing = {"configs": [], "learners": [], "nodes": {}, "log_id": None, "committed": False}
    for status in cluster.nodes.values():
        status |= {"cluster_id": "", "bootstrap_state": "blank", "state": "follower", "leader": None, "membership": nothing}

    def restore(_request):
        backup = Path("x.raftbackup").read_bytes()
        cluster_id = cluster_id_of(backup[-32:], "1" * 32)
        cluster.nodes, cluster.voters = {1: cluster.nodes[1] | {"cluster_id": cluster_id, "bootstrap_state": "started"}}, [1]
        cluster.lead(1, 10**9)
        return httpx.Response(200, json={"received_bytes": len(backup), "cluster_id": cluster_id})

    cluster.answers("/v1/new-cluster", restore, method="PUT")


def is_restored(cluster):
    return cluster.nodes[1]["cluster_id"] == cluster_id_of(Path("x.raftbackup").read_bytes()[-32:], "1" * 32)


def after_recovery(cluster, raftctl):
    Path("n1.json").write_text(json.dumps(report(1, entry(5, 40), committed=entry(5, 30))))
    raftctl("recover plan n1.json --lost 2=fire --lost 3=fire --to plan.json")
    cluster.voters = [1, 2]
    cluster.lead(1)
    for status in cluster.nodes.values():
        status |= {"cluster_id": decode_plan(Path("plan.json").read_bytes()).new_cluster_id, "cluster": "orders"}


def with_foreign_journal(cluster, raftctl):
    broken = problem(500, "start_failed", "no such directory")
    cluster.answers("/v1/node/start-raft", broken, broken)
    raftctl(f"rejoin-node 3 {NAME}", code=9)
    (run,) = read_runs()
    run.path.rename("run.jsonl")


def with_retired_data(cluster, _raftctl):
    cluster.retired[2] = [{"name": "retired-1", "size_bytes": 2048}]


def has_new_value(cluster):
    return cluster.keys[b"a b"][0] == b"new"


def is_undone(_cluster):
    return [run.outcome for run in read_runs()] == ["undone"]


CASES = [
    Case("trigger elect", 2, NAME, lambda c: c.leader != 1),
    Case("trigger elect --no-pre-vote", 2, NAME, lambda c: c.leader != 1),
    Case("trigger transfer-leader --preferred", 2, YES, lambda c: c.leader == 3, lambda c, _: prefer(c, 3)),
    Case("trigger elect --node 2 --force", 2, NAME, lambda c: c.leader == 2),
    Case("trigger elect --node 2 --no-pre-vote", 2, NAME, lambda c: c.leader == 2),
    Case("trigger elect --node 2", 2, YES, lambda c: c.leader == 2, lambda c, _: c.lead(None)),
    Case("purge-log --upto 40", 2, YES, lambda c: purged(c) == [40, 0, 0]),
    Case("purge-log --upto 70 --all", 2, YES, lambda c: purged(c) == [70, 70, 70]),
    Case("purge-log --upto 70 --node 2 --strict", 2, YES, lambda c: purged(c) == [0, 70, 0]),
    Case("purge-log --upto snapshot", 2, YES, lambda c: purged(c) == [100, 0, 0], without_snapshots),
    Case("rejoin-node 3", 2, NAME, lambda c: c.wipes == 1, kind=RejoinCluster),
    Case("rejoin-node 3 --yes", 2, NAME, lambda c: c.wipes == 1, kind=RejoinCluster),
    Case("trigger transfer-leader --to 2", 2, YES, lambda c: c.leader == 2),
    Case("trigger allow-next-revert --to 3", 2, NAME, lambda c: c.target(3)["revert_armed"]),
    Case("doctor --fix", 10, NAME, lambda c: c.all_run(), with_stopped_engine, RejoinCluster),
    Case(f"member add {NEW}", 2, YES, lambda c: c.learners == [4]),
    Case(f"member set-address 2=127.0.0.1:9302,{url(2)}", 2, YES, lambda c: 2 in c.moved),
    Case("member promote 4", 2, YES, lambda c: 4 in c.voters, lambda c, _: c.add_learner(), FakeCluster),
    Case("member demote 3", 2, NAME, lambda c: c.learners == [3], kind=FakeCluster),
    Case("member remove 4", 2, YES, lambda c: c.learners == [], with_learner),
    Case("member start 3", 2, YES, lambda c: c.all_run(), with_stopped_engine),
    Case(f"replace-node 3 --with {NEW}", 2, NAME, lambda c: sorted(c.voters) == [1, 2, 4]),
    Case("rolling-restart", 2, YES, lambda c: c.starts() == [2, 2, 2]),
    Case("drain 1", 2, YES, lambda c: c.leader != 1),
    Case("kv delete --prefix 'a '", 2, NAME, lambda c: not c.keys, with_files),
    Case("kv import keys.jsonl", 2, YES, has_new_value, with_files),
    Case("backup restore-keys x.raftbackup --only 'a b'", 2, YES, has_new_value, with_files),
    Case(f"backup restore x.raftbackup {member(1)}", 2, YES, is_restored, with_empty_nodes),
    Case(
        f"recover finish plan.json --add 3=127.0.0.1:9203,{url(3)}",
        2,
        YES,
        lambda c: 3 in c.voters,
        after_recovery,
        FakeCluster,
    ),
    Case("runs resume run.jsonl", 2, YES, is_undone, with_foreign_journal, RejoinCluster),
    Case("runs abort run.jsonl", 2, YES, is_undone, with_foreign_journal, RejoinCluster),
    Case("runbook run book.toml", 2, YES, lambda c: c.leader == 2, with_files),
    Case("retired remove", 2, NAME, lambda c: not c.retired[2], with_retired_data),
    Case("runtime-config set enable_elect=off --node 2", 2, YES, lambda c: not c.nodes[2]["runtime_config"]["enable_elect"]),
    Case("init", 2, YES, lambda c: "/v1/init" in c.paths, with_empty_nodes),
]
ON_ETCD = [
    Case("trigger elect", 2, "--yes --confirm cp", lambda c: c.data("status")["leader"] != c.first_leader),
    Case("trigger elect --node {follower}", 2, "--yes --confirm cp", lambda c: c.data("status")["leader"] == c.follower),
    Case(
        "compact --upto 2",
        2,
        YES,
        lambda c: c.ask(1, "KV/Range", {1: b"a", 4: 1}) is None and c.ask(1, "KV/Range", {1: b"a", 4: 2}),
        lambda c, _: c.ask(1, "KV/Put", {1: b"a"}),
    ),
    Case("defragment --node {follower}", 2, YES, lambda c: database_of(c, c.follower).stat().st_ino != c.inode),
    Case(
        "alarm clear",
        2,
        YES,
        lambda c: c.ask(1, "KV/Put", {1: b"a"}),
        lambda c, _: c.raise_alarm(c.ids()[3]),
    ),
]
ON_MACHINES = ["cluster apply"]
"""`tests/acceptance/test_cluster_apply.py` makes the second try of these commands."""
NEVER_ASK = """
    heartbeat, snapshot, snapshot save, support-bundle, kv put, lock, kv export, backup save, recover plan, runs export,
    dev up, dev stop, dev start, dev down, cluster new, context use, context add, context refresh, context export,
    context import, context remove, cert ca, cert node, cert client, cert renew, token create, token revoke
"""
"""The commands that change something, but never ask a person."""


def database_of(cluster, member_number):
    (database,) = cluster.folder.glob(f"*{member_number}*/member/snap/db")
    return database


@pytest.fixture
def cluster(request, among_fakes, tmp_path, monkeypatch):
    """The fake cluster of the test's case."""
    monkeypatch.chdir(tmp_path)
    case = request.node.callspec.params.get("case") if hasattr(request.node, "callspec") else None
    with (case.kind if case else OperationsCluster)().serving() as fake:
        yield fake
    assert fake.sins == []


def first_command(answer: Result, output: str) -> list[str]:
    """Return the words of the hint's first command, as a shell reads them."""
    if output == "json":
        return json.loads(answer.out or answer.err)["hint_commands"][0]
    line = next(line for line in answer.err.partition("hint: ")[2].splitlines() if "raftctl " in line)
    assert len(f"hint: {line.strip()}") <= 80 or line.strip().startswith("raftctl ")
    return shlex.split(line[line.index("raftctl ") :])


def try_twice(run, cluster, case: Case, line: str, output: str) -> None:
    typed = [*shlex.split(line), "-o", output]
    first = run(*typed)
    assert first.code == case.code, first.err
    program, *again = first_command(first, output)
    added = [word for word in case.lacks.split() if word not in typed]
    assert (program, sorted(again)) == ("raftctl", sorted([*typed, *added]))
    second = run(*again)
    assert second.code == (8 if line.startswith("runs resume") else 0), second.err  # that run is being rolled back
    assert "hint_commands" not in second.out
    assert case.effect(cluster)


@pytest.mark.slow
@pytest.mark.parametrize("output", ["table", "json"])
@pytest.mark.parametrize("case", CASES, ids=lambda case: case.line)
def test_the_second_try_does_the_job(cluster, raftctl, case, output):
    case.prepare(cluster, raftctl)
    try_twice(functools.partial(raftctl, "", code=None), cluster, case, case.line, output)


@pytest.fixture(scope="module")
def etcd(tmp_path_factory):
    with EtcdCluster(tmp_path_factory.mktemp("etcd"), options=CALM) as cluster:
        cluster.form()
        yield cluster


@needs_etcd
@pytest.mark.full
@pytest.mark.parametrize("case", ON_ETCD, ids=lambda case: case.line)
def test_the_second_try_does_the_job_on_etcd(etcd, case):
    def run(*words):
        ended = etcd.raftctl(*words)
        return Result(ended.returncode, ended.stdout, ended.stderr)

    etcd.wait_until_settled(3)
    etcd.first_leader = etcd.data("status")["leader"]
    etcd.follower = etcd.first_leader % 3 + 1
    etcd.inode = database_of(etcd, etcd.follower).stat().st_ino
    case.prepare(etcd, run)
    try_twice(run, etcd, case, case.line.format(follower=etcd.follower), "table")


def test_every_command_that_changes_something_has_a_second_try_or_never_asks():
    def function_of(line):
        return COMMANDS[max((path for path in COMMANDS if f"{line} ".startswith(f"{path} ")), key=len)].function

    asking = {function_of(line) for line in [*(case.line for case in [*CASES, *ON_ETCD]), *ON_MACHINES]}
    silent = {function_of(name.strip()) for name in NEVER_ASK.split(",")}
    assert {row.function for row in COMMANDS.values() if row.changes} - asking == silent


@pytest.mark.parametrize(
    ("use", "modules"),
    [
        (r'CtlError\(\s*"confirmation_needed"', {"output/prompt.py"}),
        (r"(?<![.\w])confirm\(self.settings|prompt import .*\bconfirm\b|prompt\.confirm", {"session.py"}),
        (r"session\.confirm\(", {"actions/confirmation.py", "commands/operate/runs.py"}),
        (r"is_interactive\(", {"output/prompt.py", "runbook/runner.py", "session.py"}),
        (r"flags\.yes\b", {"output/prompt.py", "actions/perform.py"}),
    ],
)
def test_no_other_module_asks_or_treats_a_person_differently(use, modules):
    """These modules ask, or decide what to print. No plan may depend on who confirms it."""
    root = Path(package.__file__).parent
    found = {path.relative_to(root).as_posix() for path in root.rglob("*.py") if re.search(use, path.read_text("utf-8"))}
    assert found == modules


# -- what the command keeps, and what it never gets --------------------------------------------------


def second_try(raftctl, line, *more, code=2):
    return advised(raftctl(f"-o json {line}", *more, code=code).error)[0]


def test_the_common_options_are_kept_and_quoted(cluster, raftctl):
    line = second_try(raftctl, f"--timeout 9s transfer-leader 2 -qc demo -e {url(1)} --reason", "it's $late")
    assert line == (
        f"raftctl -c demo -e {url(1)} trigger transfer-leader --to 2 -o json --timeout 9s "
        """--reason 'it'"'"'s $late' --quiet --yes"""
    )


def test_options_are_added_before_an_argument_that_looks_like_one(cluster, raftctl):
    Path("-keys").write_text('{"key": "a", "value": "b"}\n')
    raftctl(second_try(raftctl, "kv import -- -keys").removeprefix("raftctl "))
    assert cluster.keys[b"a"][0] == b"b"


@pytest.mark.slow
def test_an_override_is_kept_but_never_added(cluster, raftctl):
    with_node_3_down(cluster, raftctl)
    move = f"member set-address 2=127.0.0.1:9302,{url(2)}"
    assert "--yes" not in raftctl(move, code=5).err
    assert second_try(raftctl, f"{move} --override quorum-without-target").endswith("--override quorum-without-target --yes")


@pytest.mark.slow
def test_the_values_of_a_runbook_are_not_repeated_and_their_placeholder_is_refused(cluster, raftctl):
    Path("book.toml").write_text('name = "mine"\n[parameters.pin]\n[[steps]]\ndo = "transfer-leader"\nnodes = "2"\n')
    line = second_try(raftctl, "runbook run book.toml --set pin=s3cret")
    assert "s3cret" not in line
    raftctl(line.removeprefix("raftctl "), code=2)
    assert cluster.mutations == []


@pytest.mark.slow
@pytest.mark.parametrize(("source", "ending"), [("< keys {}", "< {}/keys"), ("cat keys | {}", "raftctl kv import -")])
def test_standard_input_is_redirected_again_if_it_is_a_file(tmp_path, source, ending):
    (tmp_path / "keys").touch()
    program = (
        "from raftctl.cli import program; from raftctl.commands.invocation import Invocation;"
        "Invocation.call = lambda self, *_: print(self.session.typed.needs, self.session.typed);"
        "program.run(['kv', 'import', '-'])"
    )
    line = source.format(shlex.join([sys.executable, "-c", program]))
    printed = subprocess.run(["sh", "-c", line], cwd=tmp_path, capture_output=True, text=True, check=True).stdout
    assert "the same input" in printed
    assert printed.endswith(ending.format(tmp_path.resolve()) + "\n")


def test_the_name_of_another_cluster_is_not_corrected(cluster, raftctl):
    assert raftctl("trigger elect --yes --confirm prod -o json", code=5).error["hint_commands"] == []


@pytest.mark.slow
def test_a_script_that_follows_next_commands_confirms_nothing(cluster, raftctl):
    assert raftctl("rolling-restart -o json", code=2).error["next_commands"] == []
