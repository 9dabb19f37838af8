"""A command loads only the modules that it needs, because imports take most of a short command's time.

Pydantic cannot be avoided, because Typer loads it for every command.
"""

from __future__ import annotations

import os
import socket
import subprocess
import sys
from contextlib import suppress

import msgspec
import pytest

from raftctl.errors import ExitCode
from raftctl.runbook import registry

PROGRAM = """
import atexit, sys
atexit.register(lambda: print(*(name for name, module in sys.modules.items() if module), file=sys.stderr))
from raftctl.__main__ import main
main()
"""
NEVER = {
    *("anyio", "asyncio", "click", "cryptography", "grpc", "rich.console", "tomlkit", "trio", "yaml"),
    *("raft_engine.core", "raftctl.checks.doctor_node_rules", "raftctl.client.etcd.etcd_client"),
    *("raftctl.runbook.apply", "raftctl.runbook.etcd.restore", "raftctl.runbook.toml"),
}
NOT_FOR_STATUS = {"raft_engine.storage", "raftctl.actions.perform", "raftctl.runbook.framework"}
NOT_FOR_HELP = {
    "httpx",
    "rich",
    "ssl",
    "raftctl.checks",
    "raftctl.client",
    "raftctl.commands.observe.status",
    "raftctl.runbook",
}


@pytest.fixture
def loaded(raftctl, tmp_path):
    """Return a function that runs raftctl against a closed port, and returns the modules that it has loaded."""
    with socket.socket() as closed:
        closed.bind(("127.0.0.1", 0))

        def run(line, code, stdout=subprocess.PIPE, **variables):
            words = ["-e", f"http://127.0.0.1:{closed.getsockname()[1]}", "--timeout", "0", *line.split()]
            done = subprocess.run(
                [sys.executable, "-c", PROGRAM, *words],
                cwd=tmp_path,
                env=os.environ | variables,
                stdout=stdout,
                stderr=subprocess.PIPE,
                text=True,
                check=False,
            )
            assert done.returncode == code, done.stderr
            return {*done.stderr.splitlines()[-1].split()}

        yield run


@pytest.mark.slow
@pytest.mark.parametrize(
    ("line", "needless"),
    [
        ("status", {*NOT_FOR_STATUS, "rich"}),
        ("status -o json", {*NOT_FOR_STATUS, "rich"}),
        ("trigger heartbeat", {"raft_engine.storage", "raftctl.runbook"}),
        ("kv get k", {"raft_engine.storage", "raftctl.runbook", "raftctl.actions.perform"}),
        ("backup save file", {"raftctl.runbook"}),
        ("rejoin-node 1", {"raft_engine.kv"}),
    ],
)
def test_a_command_loads_no_other_topic(loaded, line, needless):
    modules = loaded(line, ExitCode.UNREACHABLE)
    assert "httpx" in modules
    assert not modules & (NEVER | needless)


@pytest.mark.slow
def test_a_table_on_a_terminal_adds_only_rich(loaded):
    ours, theirs = os.openpty()
    with os.fdopen(ours), os.fdopen(theirs):
        modules = loaded("status", ExitCode.UNREACHABLE, stdout=theirs, COLUMNS="200", TERM="xterm")
    assert modules & (NEVER | NOT_FOR_STATUS) == {"rich.console"}


@pytest.mark.slow
def test_verifying_a_backup_loads_no_http_library(loaded, tmp_path):
    (tmp_path / "file").write_bytes(b"no backup")
    assert not loaded("backup verify file", ExitCode.MISMATCH) & {*NEVER, "httpx", "raftctl.runbook"}


@pytest.mark.slow
def test_help_loads_no_command_and_no_client(loaded):
    assert not loaded("--help", ExitCode.DONE) & {*NEVER, *NOT_FOR_HELP, "pydantic"}


@pytest.mark.slow
def test_the_tab_key_loads_no_command_and_no_client(loaded):
    modules = loaded("", ExitCode.DONE, _RAFTCTL_COMPLETE="complete_bash", COMP_WORDS="raftctl sta", COMP_CWORD="1")
    assert not modules & (NEVER | NOT_FOR_HELP)


@pytest.mark.parametrize("name", registry.RUNBOOKS)
def test_the_classes_of_each_runbook_can_be_loaded(name):
    with suppress(msgspec.ValidationError):  # raised after both classes were found
        registry.RUNBOOKS[name]({})
