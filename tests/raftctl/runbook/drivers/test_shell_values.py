"""Values in commands that `ssh` and `sh -c` give to a shell: each arrives as it is, and none
becomes a command.
"""

from __future__ import annotations

import ast
import json
import os
import re
import subprocess
import sys
import tomllib
from pathlib import Path

import pytest
from hypothesis import given, seed, settings
from hypothesis import strategies as st

from raftctl.client.http import Http
from raftctl.cluster.models import EngineRun, LogId
from raftctl.config.file import NodeEntry
from raftctl.errors import CtlError
from raftctl.keys.engine_client import EngineClient
from raftctl.runbook.drivers.command import CommandDriver, words_of
from raftctl.runbook.drivers.interface import WipeOrder
from raftctl.runbook.shell_values import fill_parameters
from tests.messages import mentions
from tests.raftctl.fake_cluster import url
from tests.raftctl.toy_runbook import RunForDriver

DOCS = Path(__file__).parents[4] / "docs" / "runbooks.md"
REASONS = [
    "raftctl rejoin-node, run 20261126T115027Z-rejoin-node-1a2b",
    "disk replaced; touch pwned",
    'it\'s "new" $(touch pwned) `touch pwned` $HOME \\ & | > pwned',
    "two\nlines",
    "größer  als 3 µs «schön»",
    "--help",
    "",
]


@pytest.fixture
def ssh(tmp_path: Path, monkeypatch) -> Path:
    """`ssh` gives its words to `sh -c`, as on the other machine; `raft-engine` and `systemctl`
    write down theirs.
    """
    stand_ins = tmp_path / "bin"
    stand_ins.mkdir()
    record = (
        f"import os, pathlib, sys; pathlib.Path({str(tmp_path / 'calls')!r}).open('a').write(ascii(sys.argv[1:]) + '\\n')"
    )
    programs = {
        "ssh": '#!/bin/sh\nshift\nexec sh -c "$*"\n',
        "sudo": '#!/bin/sh\n[ "$1" = -u ] && shift 2\nprogram=${1#/usr/local/bin/}\nshift\nexec "$program" "$@"\n',
        "raft-engine": f"#!{sys.executable}\n{record}\nprint('/var/lib/raft/retired-20260101T000000Z')\n",
        "systemctl": f"#!{sys.executable}\n{record}\n",
    }
    for name, text in programs.items():
        (stand_ins / name).write_text(text)
        (stand_ins / name).chmod(0o755)
    monkeypatch.setenv("PATH", f"{stand_ins}:{os.environ['PATH']}")
    monkeypatch.chdir(tmp_path)
    return tmp_path


def example() -> NodeEntry:
    block = next(
        text for text in re.findall(r"```toml\n(.*?)```", DOCS.read_text(), re.DOTALL) if "raft-engine wipe" in text
    )
    entry = tomllib.loads(block)["contexts"]["orders"]["nodes"]["3"]
    return NodeEntry(**{key.replace("-", "_"): value for key, value in entry.items()})


def driver(entry: NodeEntry, cluster: str = "demo") -> CommandDriver:
    client = EngineClient(Http(request_timeout_s=5.0), [url(3)])
    return CommandDriver(RunForDriver(client, lambda _seconds: lambda: True, cluster=cluster), 3, entry)


@pytest.mark.slow
@pytest.mark.parametrize("reason", REASONS)
def test_the_documented_ssh_driver_takes_any_reason(ssh, reason):
    lever = driver(example())
    retired = lever.wipe(WipeOrder(recover_until=LogId(2, 1, 101), engine_run=EngineRun("3" * 32, 4, 1), reason=reason))
    lever.restore(retired)
    config = ["--config", "/etc/raft/node.toml"]
    wiped = ["wipe", *config, "--recover-until", "T2-N1.101", "--expect-boot", "4", "--reason", reason]
    restored = ["restore", *config, "--retired", "/var/lib/raft/retired-20260101T000000Z"]
    assert [ascii(wiped), ascii(restored)] == (ssh / "calls").read_text().splitlines()
    assert not (ssh / "pwned").exists()


@pytest.mark.slow
@seed(1)
@settings(max_examples=60, deadline=None, database=None)
@given(st.text(st.characters(exclude_characters="\0", exclude_categories=["Cs"]), max_size=12))
def test_a_value_arrives_unchanged_wherever_it_stands(value):
    run = 'printf "%s,"'
    scripts = [f"sh -c '{run} {{reason}}'", f"""sh -c '{run} "{{reason}}"'""", """sh -c "printf '%s,' '{reason}'" """]
    for script in scripts:
        words = words_of(script, {"reason": value}, "here")
        assert f"{value}," == subprocess.run(words, capture_output=True, check=True).stdout.decode(), script


@pytest.mark.parametrize(
    "template",
    [
        "ssh n3 \"sudo sh -c 'echo {reason}'\"",
        "sh -c 'echo $(echo {reason})'",
        "sh -c 'echo `echo {reason}`'",
        "sh -c 'echo \\{reason}'",
        "ssh n3 flock lock -c \"'echo {reason}'\"",
        "sh -c 'true # {reason}'",
        "su -c 'sh -c \"echo {reason}\"'",
    ],
)
def test_two_shells_get_no_character_that_they_interpret(template):
    words = words_of(template, {"reason": "-a'b\"; $(touch pwned)\ntouch pwned"}, "here")
    assert "_a_b__ __touch pwned__touch pwned" in words[-1]


def test_flock_gets_a_value_quoted_for_its_shell():
    assert words_of("flock lock -c 'echo {reason}'", {"reason": "a; b"}, "here")[-1] == "echo 'a; b'"


def test_a_program_without_a_shell_gets_the_value_itself():
    assert ["logger", "-c", "a; b"] == words_of("logger -c {reason}", {"reason": "a; b"}, "here")


@pytest.mark.parametrize("name", ["a; reboot", "$(reboot)", "`reboot`", "--help", "a\nb", "a'b"])
def test_the_name_that_a_node_gives_its_cluster_is_no_command(ssh, name):
    with pytest.raises(CtlError, match="shell interprets"):
        driver(NodeEntry(driver="command", stop="stop {cluster}", wipe="wipe", start="start"), name)


def test_a_directory_that_a_node_names_is_no_command(ssh):
    quoted = "'$(reboot)/retired-20260101T000000Z'"
    entry = NodeEntry(driver="command", stop="x", start="x", wipe=f"echo {quoted}", restore="x {retired}")
    order = WipeOrder(recover_until=LogId(2, 1, 101), engine_run=None, reason="")
    assert "/retired-20260101T000000Z" == driver(entry).wipe(order)
    with pytest.raises(CtlError, match="shell interprets"):
        driver(entry).restore("$(reboot)/retired-20260101T000000Z")


# -- parameters of runbooks ------------------------------------------------------------------------


def calls(ssh) -> list[list[str]]:
    """Return the words that `systemctl` got."""
    path = ssh / "calls"
    return [ast.literal_eval(line) for line in path.read_text().splitlines()] if path.exists() else []


def run_step(raftctl, ssh, command: str, value: str, *, code: int = 0):
    """Run a runbook with one command and one parameter, as a user types it."""
    book = ssh / "book.toml"
    book.write_text(f"name = 'book'\n[parameters.x]\n[[steps]]\ndo = 'command'\nnodes = [2]\nrun = {json.dumps(command)}\n")
    return raftctl("runbook run --yes", str(book), "--set", f"x={value}", code=code)


@pytest.mark.slow
@pytest.mark.parametrize("text", REASONS)
@pytest.mark.parametrize("command", ["ssh n{node} systemctl note '\"{x}\"'", "ssh n{node} \"systemctl note '{x}'\""])
def test_a_quoted_parameter_arrives_as_it_was_typed(cluster, raftctl, ssh, command, text):
    run_step(raftctl, ssh, command, text)
    assert [["note", text]] == calls(ssh)
    assert not (ssh / "pwned").exists()


@pytest.mark.slow
@pytest.mark.parametrize(
    ("value", "words"),
    [
        ("curl vim", ["curl", "vim"]),
        ("--force", ["--force"]),
        ("", []),
        ("$NAME", ["someone"]),
        ("bin/sys*", ["bin/systemctl"]),
        ("curl; touch pwned", ["curl;", "touch", "pwned"]),
        ("$(touch pwned)\ntouch pwned", ["$(touch", "pwned)\ntouch", "pwned"]),
        ("it's `touch pwned` > pwned", ["it's", "`touch", "pwned`", ">", "pwned"]),
    ],
)
def test_a_parameter_without_quotes_is_words_and_no_command(cluster, raftctl, ssh, monkeypatch, value, words):
    monkeypatch.setenv("NAME", "someone")
    run_step(raftctl, ssh, "ssh n{node} systemctl install {x}", value)
    assert [["install", *words]] == calls(ssh)
    assert not (ssh / "pwned").exists()


@pytest.mark.slow
@pytest.mark.parametrize("command", ["ssh n{node} {x}", "sh -c {x}", "sh -c '{x}'"])
def test_a_parameter_that_is_the_whole_script_is_one(cluster, raftctl, ssh, command):
    run_step(raftctl, ssh, command, "systemctl stop a && systemctl start a")
    assert [["stop", "a"], ["start", "a"]] == calls(ssh)


def test_the_options_of_ssh_are_no_part_of_the_script():
    words = ["ssh", "-p", "22", "-tqi", "key", "-v", "n1", "{x}"]
    assert "a && b" == fill_parameters(words, {"x": "a && b"}, "here")[-1]
    assert "a '&&' b" == fill_parameters([*words[:-1], "echo", "{x}"], {"x": "a && b"}, "here")[-1]


def test_a_parameter_that_two_shells_would_interpret_is_refused_before_the_first_step(cluster, raftctl, ssh):
    command = "ssh n{node} \"sudo sh -c 'systemctl {x}'\""
    error = run_step(raftctl, ssh, command, "a; b", code=3).err
    assert mentions(error, "line 6: step 1: run: {x}", "two shells", "';'", "'a; b'")
    assert [] == calls(ssh)


@pytest.mark.parametrize(
    "shell", ["bash -ce", "sh -c --", "sh -c -e", "bash --norc -ceo pipefail", "env bash -c +o errexit"]
)
def test_a_script_is_found_wherever_its_option_stands(shell, tmp_path):
    words = fill_parameters([*shell.split(), "printf %s '{value}'"], {"value": "a'; touch pwned; '"}, "here")
    done = subprocess.run(words, cwd=tmp_path, capture_output=True, text=True, check=True)
    assert (done.stdout, list(tmp_path.glob("pwned"))) == ("a'; touch pwned; '", [])


@pytest.mark.parametrize("command", ["flock lock tar -cf", "bash -e", "bash -ce true", "sh backup.sh -cf"])
def test_an_argument_that_no_shell_reads_is_not_quoted(command):
    assert fill_parameters([*command.split(), "{value}"], {"value": "it's"}, "here")[-1] == "it's"
    assert fill_parameters([*command.split(), "x{value}"], {"value": "it's"}, "here")[-1] == "xit's"
