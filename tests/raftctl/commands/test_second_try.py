"""Without a terminal, the first command of a hint is the typed one with all that it lacks, and it does the job."""

from __future__ import annotations

import functools
import json
import re
import shlex
import subprocess
import sys
from pathlib import Path

import pytest

import raftctl as package
from raftctl.command_table import COMMANDS
from tests.acceptance.etcd_cluster import CALM, EtcdCluster, needs_etcd
from tests.messages import advised
from tests.raftctl.asking import CASES, NEVER_ASK, ON_ETCD, ON_MACHINES, Case, database_of, with_node_3_down
from tests.raftctl.conftest import Result
from tests.raftctl.fake_cluster import url
from tests.raftctl.maintenance_cluster import OperationsCluster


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
