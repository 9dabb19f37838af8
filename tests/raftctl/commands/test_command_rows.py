"""What the table of commands declares holds for every command, with every option, on each engine."""

from __future__ import annotations

import re
from pathlib import Path

import pytest

from raftctl.advice import Command
from raftctl.command_table import COMMANDS, Listed, reaches_cluster, repeated_options, works_on_etcd
from raftctl.commands.invocation import Invocation
from raftctl.config.settings import Flags
from raftctl.local_cluster import Sandbox
from raftctl.session import Session
from tests.ports import free_sandbox_port
from tests.raftctl.backups import backup_of
from tests.raftctl.declared import LEAVES, is_flag, is_node, option_name, parameters
from tests.raftctl.fake_cluster import url
from tests.raftctl.maintenance_cluster import OperationsCluster
from tests.raftctl.wrong_values import line_of

pytestmark = pytest.mark.usefixtures("cluster", "clock")
CLUSTER = OperationsCluster
UNSUPPORTED = {
    "etcd elect --pre-vote": 5,
    "etcd trigger elect --pre-vote": 5,
    "etcd transfer-leader --preferred": 5,
    "etcd trigger transfer-leader --preferred": 5,
    "etcd rejoin-node --blank": 2,
    "etcd member add --voter": 2,
    "etcd drain --undo": 2,
    "etcd backup verify --record": 5,
    "etcd backup save --stale": 0,
    "etcd backup save --skip-damaged": 0,
    "raft rejoin-node --backup": 2,
    "raft retired list --driver": 2,
    "raft retired remove --driver": 2,
    **{f"raft backup restore --{name}": 2 for name in ("from-survivor", "driver", "etcdutl", "bump-revision")},
}
"""The exit code of each option that an engine does not have."""
RUNBOOK = Path(__file__).parents[3] / "examples/runbooks/patch-night.toml"
OF_ETCD = [path for path in LEAVES if Listed.ON_ETCD in {COMMANDS[path].listed, COMMANDS[path.split()[0]].listed}]
OF_RAFT = [path for path in LEAVES if path not in OF_ETCD]


@pytest.fixture
def calls(monkeypatch):
    """The values with which commands were called. No command is carried out."""
    found, call = [], Invocation.call
    monkeypatch.setattr(
        Invocation, "call", lambda self, path, _, values: call(self, path, lambda _, **given: found.append(given), values)
    )
    return found


def line_with(path, parameter, value):
    words = line_of(path) | {parameter.name: [*option_name(parameter), *([] if is_flag(parameter) else [value])]}
    if COMMANDS[path].runs_program:
        words["command"] = ["--", *words.pop("command")]
    return [path, *(word for given in words.values() for word in given)]


@pytest.mark.parametrize(
    ("engine", "path"), [*(("raft", path) for path in OF_RAFT), *(("etcd", path) for path in LEAVES if works_on_etcd(path))]
)
def test_an_option_is_in_the_help_and_accepted_or_else_reported(raftctl, calls, monkeypatch, engine, path):
    monkeypatch.setattr(Session, "node_id", lambda *_: 1)
    page = raftctl(f"{path} --engine {engine} --help").out
    for option in filter(option_name, parameters(path)):
        name = option.opts[0]
        code = UNSUPPORTED.get(f"{engine} {path.removeprefix('explain ')} {name}")
        calls.clear()
        value = {"--role": "read"}.get(name, "1")
        _path, *words = line_with(path, option, value)
        result = raftctl(path, "--engine", engine, *words, code=code or 0)
        assert bool(calls) == (not code), name
        assert (f"{name} does not work on {engine}" in result.err) == (code is not None), name
        assert bool(re.search(rf"^  (-\S+, )*{name}\b", page, re.MULTILINE)) == (code is None), name
        assert (engine == "raft" and code is not None) == (engine == "raft" and (option.help or "").startswith("On etcd:"))


@pytest.mark.parametrize("path", OF_ETCD)
def test_a_command_of_etcd_is_refused_on_raft_engine(raftctl, calls, path):
    assert "hint: " in raftctl(path, *(word for given in line_of(path).values() for word in given), code=5).err
    assert calls == []


def test_a_refused_option_of_a_runbook_has_the_fields_of_a_run(raftctl):
    error = raftctl("rejoin-node 3 --backup file -o json", code=2).error
    assert (error["run"], error["step"], error["retry"]) == (None, None, False)
    assert error["next_commands"] == [["raftctl", "backup", "save", "FILE"]]


@pytest.mark.parametrize("path", [one for one in OF_RAFT if any(map(is_node, parameters(one))) and "dev " not in one])
def test_every_command_gives_its_node_to_the_one_parser(raftctl, path):
    line = line_with(path, next(filter(is_node, parameters(path))), "nowhere")
    assert "no node has the id or host nowhere" in raftctl(*line, "--dry-run", code=2).err


def test_a_group_tells_a_host_from_a_misspelled_command(raftctl, calls):
    raftctl("snapshot 127.0.0.1:9102")
    assert calls[0]["node"] == 2
    assert "No such command" in raftctl("snapshot lst", code=2).err


@pytest.mark.parametrize(("host", "code"), [("127.0.0.1:9102", 0), ("127.0.0.1:9109", 3)])
def test_a_runbook_takes_a_host(raftctl, tmp_path, host, code):
    (tmp_path / "one.toml").write_text(f'name = "one"\n[[steps]]\ndo = "snapshot"\nnodes = "{host}"\n', "utf-8")
    result = raftctl(f"runbook run {tmp_path}/one.toml --dry-run", code=code)
    assert ("is not a member" if code else "node 2") in result.out + result.err


@pytest.mark.parametrize(
    ("hint", "expected"),
    [
        (Command("backup verify", "-", record=True), "-c demo --cert my.crt backup verify - --record"),
        (Command("cert show", "n1:7101"), "-c demo --cert my.crt cert show n1:7101"),
        (Command("context refresh"), "-c demo context refresh"),
        (Command("context export"), "-c demo context export"),
        (Command("cert renew"), "-c demo cert renew"),
        (Command("runs list"), "runs list"),
    ],
)
def test_a_hint_repeats_the_options_that_its_command_needs(raftctl, hint, expected):
    assert str(Session(Flags(context="demo", cert="my.crt")).output.aim(hint)) == f"raftctl {expected}"


@pytest.fixture
def local_arguments(raftctl, tmp_path, monkeypatch):
    """Arguments with which a local command succeeds, where those of its example would not."""
    monkeypatch.chdir(tmp_path)
    Path("saved").write_bytes(backup_of({b"k": b"v"}))
    Path("token").write_text("secret\n", "utf-8")
    Sandbox.create(tmp_path / "dev", 3, free_sandbox_port())
    raftctl("context export --token-file token --to access")
    raftctl("cert ca --domain demo")
    raftctl("cert client ann --role read")
    raftctl("token create admin bob")
    run = raftctl("drain 2 --yes -o json").data["run"]
    return {
        "backup list": "saved",
        "backup get": "saved k",
        "runs show": run,
        "runs export": f"{run} --to run.jsonl",
        "runbook show": str(RUNBOOK),
        "runbook validate": str(RUNBOOK),
        "cluster new": "shop 127.0.0.1 --dir shop",
        "context add": f"other -e {url(1)}",
        "context export": "--token-file token",
        "context import": "access --name other",
        "cert ca": "--renew",
        "cert node": "1=127.0.0.1",
        "cert renew": "ann",
        "token revoke": "ann",
    }


@pytest.mark.slow
def test_a_local_command_whose_result_depends_on_the_context_keeps_it_in_hints(raftctl, local_arguments):
    def depends_on_context(path):
        line = f"{path} {local_arguments.get(path, COMMANDS[path].example)} --dry-run -o json"
        known = raftctl(f"{line} -c demo")
        unknown = raftctl(f"{line} -c unknown", code=None)
        return unknown.code != 0 or unknown.data != known.data

    dependent = [path for path in LEAVES if not reaches_cluster(path) and depends_on_context(path)]
    dropping = {path for path in dependent if not repeated_options(path, {"c": "demo"})}
    assert dropping == {"dev up", "context add", "context list"}  # their target does not depend on -c
