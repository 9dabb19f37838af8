"""Help for people who operate etcd: all that works there, and nothing else."""

from __future__ import annotations

import re
from pathlib import Path

import pytest

from raftctl.command_table import COMMANDS, works_on_etcd
from tests.raftctl.declared import is_node, parameters

PAGE = Path(__file__).parents[3] / "docs" / "etcd-reference.md"
SAME = {
    "nodes": "member list",
    "heartbeat": "trigger heartbeat",
    "transfer-leader": "trigger transfer-leader",
    "snapshot save": "backup save",
}


def documented() -> list[str]:
    """The commands in the first column of the page's table."""
    table = PAGE.read_text("utf-8").partition("| raftctl | on etcd |")[2].partition("\n\n")[0]
    cells = [line.split(" | ")[0] for line in table.splitlines()[2:]]
    return [
        " ".join(re.findall(r"\b[a-z][a-z-]+\b", word.partition(" --")[0]))
        for cell in cells
        for word in re.findall("`(.+?)`", cell)
    ]


@pytest.mark.slow
def test_every_documented_command_is_found_without_the_page(raftctl):
    commands = documented()
    assert {"status", "alarm clear", "rolling-restart", "runs resume"} <= {*commands}
    listed = raftctl("--engine etcd --help").out
    groups = {"trigger", *(command.partition(" ")[0] for command in commands if " " in command)}
    inside = {group: raftctl(f"--engine etcd {group} --help").out for group in groups}
    for command in commands:
        first, _, second = SAME.get(command, command).partition(" ")
        assert re.search(rf"^  {first} +\S|^  also:.* {first}\b", listed, re.MULTILINE), command
        assert not second or re.search(rf"^  {second} +\S", inside[first], re.MULTILINE), command


def test_what_does_not_work_is_not_listed_and_says_what_helps(raftctl):
    listed = raftctl("--engine etcd --help").out
    for command in ("purge-log", "kv", "runtime-config", "dev"):
        assert not works_on_etcd(command)
        assert not re.search(rf"^  {command} ", listed, re.MULTILINE)
    assert "Instead: etcd purges its log" in raftctl("--engine etcd purge-log --help").out
    assert "Instead: etcdctl get" in raftctl("--engine etcd kv --help").out


@pytest.mark.slow
def test_arguments_and_examples_are_those_of_etcd(raftctl):
    output = raftctl("member add --engine etcd --help").out
    assert "ID=RAFT,URL" not in output
    assert "raftctl member add cp4=https://10.0.0.4:2380" in output
    assert "--blank" not in raftctl("--engine etcd help rejoin-node").out
    assert "ID=RAFT,URL" in raftctl("member add --help").out


@pytest.mark.parametrize("path", [path for path, row in COMMANDS.items() if row.etcd and row.etcd.options])
def test_a_page_names_parameters_that_exist(path):
    assert {*COMMANDS[path].etcd.options} <= {parameter.name for parameter in parameters(path)}
    assert works_on_etcd(path)


def test_every_command_that_takes_a_node_names_it_as_etcd_does():
    for path, entry in COMMANDS.items():
        if entry.function and entry.etcd and not entry.instead:
            assert {parameter.name for parameter in parameters(path) if is_node(parameter)} <= {*entry.etcd.options}, path


@pytest.mark.slow
@pytest.mark.parametrize("columns", ["60", "80", "200"])
def test_an_etcd_context_selects_the_help_at_every_width(raftctl, monkeypatch, columns):
    monkeypatch.setenv("COLUMNS", columns)
    raftctl.config.write_text('current-context = "e"\n[contexts.e]\nengine = "etcd"\nendpoints = ["http://127.0.0.1:1"]\n')
    for line in ("", "--help", "help"):
        assert "purge-log" not in raftctl(line).out
    assert "NAME=PEER-URL" in raftctl("member add --help").out.splitlines()[0]


def test_the_local_cluster_has_its_help_beside_a_context_of_etcd(raftctl):
    raftctl.config.write_text('current-context = "cp"\n[contexts.cp]\nengine = "etcd"\nendpoints = ["127.0.0.1:1"]\n')
    assert re.search(r"^  up ", raftctl("dev --help").out, re.MULTILINE)


def test_an_export_advises_no_certificate_of_our_own_ca(raftctl, tmp_path):
    raftctl.config.write_text('current-context = "cp"\n[contexts.cp]\nengine = "etcd"\nendpoints = ["127.0.0.1:1"]\n')
    assert "cert client" not in raftctl(f"context export --to {tmp_path}/out.toml", code=2).err
