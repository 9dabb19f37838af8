"""Every option, variable and configuration key with values of the wrong kind: no traceback, no
secret, nothing sent.
"""

from __future__ import annotations

import json
import random

import msgspec
import pytest

from raft_engine.common.recovery_plan import encode_plan
from raftctl.config.environment import VARIABLES
from raftctl.config.file import ConfigFile, ContextEntry, NodeEntry
from raftctl.errors import ExitCode
from tests.common.recovery_plans import PLAN
from tests.raftctl.backups import KEYS, backup_of
from tests.raftctl.declared import COMMON, LEAVES, is_flag, is_number, option_name, parameters
from tests.raftctl.reports import entry, report
from tests.raftctl.wrong_values import SECRET, WRONG, line_of

pytestmark = pytest.mark.slow

TOML = [
    *("3", "-1", "0.5", "nan", "1e400", "true", "[]", "{}", "[[]]", "[3]", '["", ""]', "{a = 1}", "1979-05-27", "07:32:00"),
    *(json.dumps(value) for value in WRONG if value.isprintable()),
]
READS, WRITES = "kv get key --timeout 0", "kv put key value --timeout 0"
"""For an endpoint that is one after all, a read: only the nodes of the cluster take writes here."""
ENDLESS = {"watch", "kv watch", "top", "dev up"}
"""They go on, or start processes, when a value is right after all."""


@pytest.fixture
def tried(cluster, raftctl, clock, monkeypatch):
    """Run a line with a value, and check what holds for each; return the exit code."""
    monkeypatch.setenv("RAFTCTL_TOKEN", SECRET)

    def run(line, *more):
        cluster.requests.clear()
        ended = raftctl(line, *more, code=None)
        assert ended.code in set(ExitCode) - {ExitCode.BUG}, (line, more, ended.err)
        assert SECRET not in ended.out + ended.err, (line, more)
        assert "Traceback" not in ended.err
        assert "\x1b" not in ended.err, (line, more)
        if ended.code in {ExitCode.USAGE, ExitCode.CONFIG}:
            assert [] == cluster.mutations, (line, more)
        return ended.code

    return run


@pytest.mark.parametrize("name", [parameter.opts[0] for parameter in COMMON if not is_flag(parameter)])
def test_every_common_option(tried, name):
    for value in WRONG:
        tried(READS if name == "--endpoint" else WRITES, f"{name}={value}")
    tried("drain 2 --yes --timeout 0 -o json", f"{name}={random.Random(name).choice(WRONG)}")


def file_of(path: str) -> bytes:
    """Return what the file of a command holds, so that its other arguments are looked at."""
    if path == "recover plan":
        return json.dumps(report(1, entry(5, 40))).encode()
    if path == "recover finish":
        return encode_plan(PLAN)
    if path.startswith("runbook"):
        return b'name = "night"\n[[steps]]\ndo = "heartbeat"\n'
    return backup_of(KEYS)


@pytest.mark.parametrize("path", [path for path in LEAVES if not path.startswith("explain")])
def test_every_option_and_argument_of_a_command(tried, monkeypatch, tmp_path, path):
    monkeypatch.chdir(tmp_path)
    (tmp_path / "word").write_bytes(file_of(path))
    dice = random.Random(path)
    for parameter in parameters(path):
        names, name = option_name(parameter), parameter.name
        if is_flag(parameter) or (path in ENDLESS and not is_number(parameter)):
            continue
        for value in dice.sample(WRONG, 3):
            words = [word for other, given in line_of(path).items() if other != name for word in given]
            given = [f"{names[0]}={value}"] if names else ["--", value]
            tried(path, *words, "--yes", "--no-input", "--dry-run", *given)


@pytest.mark.sampled(4)
@pytest.mark.parametrize("name", sorted(VARIABLES))
def test_every_variable(tried, monkeypatch, tmp_path, name):
    monkeypatch.chdir(tmp_path)
    for value in WRONG:
        monkeypatch.setenv(f"RAFTCTL_{name}", value)
        tried(READS if name == "ENDPOINT" else WRITES)


@pytest.mark.sampled(4)
@pytest.mark.parametrize(
    ("where", "key"),
    [
        (where, field.encode_name)
        for where, kind in (("", ConfigFile), ("[contexts.demo]", ContextEntry), ("[contexts.demo.nodes.1]", NodeEntry))
        for field in msgspec.structs.fields(kind)
    ],
)
def test_every_key_of_the_configuration(tried, raftctl, where, key):
    usual = {
        "": 'current-context = "demo"',
        "[contexts.demo]": 'endpoints = ["http://127.0.0.1:9101"]',
        "[contexts.demo.nodes.1]": "",
    }
    for value in TOML:
        tables = [
            f"{header}\n{f'{key} = {value}' if header == where else ''}\n{'' if header == where and line.startswith(key) else line}\n"
            for header, line in usual.items()
        ]
        raftctl.config.write_text("".join(tables), "utf-8")
        tried(READS if key == "endpoints" else WRITES)
        tried("context list")
