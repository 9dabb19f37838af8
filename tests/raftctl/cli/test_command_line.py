"""The command table, and how command lines are parsed."""

from __future__ import annotations

import json
import os
import re

import pytest

from raftctl.cli.other_tools import EQUIVALENTS
from raftctl.command_table import COMMANDS, subcommands
from raftctl.commands.invocation import Invocation
from tests.raftctl.declared import LEAVES, command, is_node, option_name, parameters


def test_summaries_are_those_of_the_docstrings():
    for path in subcommands(""):
        assert COMMANDS[path].summary == command(path).get_short_help_str(), path


@pytest.mark.parametrize("line", ["", "--engine etcd", "trigger elect", "purge-log", "rejoin-node"])
def test_help_and_the_next_prompt_fit_on_a_screen(raftctl, monkeypatch, line):
    monkeypatch.setenv("COLUMNS", "80")
    lines = raftctl(f"{line} --help").out.splitlines()
    assert len(lines) <= 23
    assert max(map(len, lines)) <= 80


def test_help_says_what_the_program_is(raftctl):
    assert "Raft clusters" in raftctl("--help").out.splitlines()[1]


def test_help_begins_with_the_main_commands_and_omits_duplicates(raftctl):
    out = raftctl("--help").out
    listed = re.findall(r"^  ([a-z-]+)  ", out, re.MULTILINE)
    assert listed[:3] == ["trigger", "purge-log", "rejoin-node"]
    assert {"kv", "lock"} <= {*listed}
    unlisted = {*subcommands("")} - {*listed, *re.findall(r"[a-z-]+", " ".join(re.findall("also: (.*)", out)))}
    triggers = {"elect", "heartbeat", "snapshot", "transfer-leader", "allow-next-revert"}
    assert unlisted == {*triggers, "nodes", "config", "compact", "defragment", "alarm"}


def test_help_has_a_summary_of_the_commands_that_it_only_names(raftctl):
    assert re.search(r"^  token +Create", raftctl("help commands").out, re.MULTILINE)


def test_help_names_the_fields_of_results_and_errors(cluster, raftctl):
    result, error = json.loads(raftctl("status -o json").out), raftctl("-c nowhere status -o json", code=3).error
    assert {*result, *error} - {*re.findall(r"\w+", raftctl("help json").out)} == {"leader", "measured"}


@pytest.mark.parametrize("name", ["rejoin-node", "trigger elect"])
def test_help_says_what_a_script_needs(raftctl, name):
    assert re.search(rf"^In a script: raftctl {name} .*--yes --confirm", raftctl(f"{name} --help").out, re.MULTILINE)


@pytest.mark.slow
def test_help_omits_options_without_effect(raftctl):
    assert "--backup" not in raftctl("rejoin-node --help").out
    assert "--backup" in raftctl("rejoin-node --help --engine etcd").out
    assert "no effect here" not in raftctl("help cli").out


@pytest.mark.slow
@pytest.mark.parametrize("typed", EQUIVALENTS)
def test_a_verb_of_another_tool_gets_a_pointer_and_no_guess(raftctl, typed):
    error = raftctl(typed, "-ojson", code=2).error
    assert error["hint"] == str(EQUIVALENTS[typed])
    assert not re.search("Did you mean|Possible", error["message"])


@pytest.mark.parametrize(
    ("typed", "meant"), [("watch config/colour", "kv watch"), ("watch a b", "kv watch"), ("elect mailer web1", "lock")]
)
def test_a_key_in_place_of_a_node_gets_a_pointer(cluster, raftctl, typed, meant):
    assert f"raftctl {meant} " in raftctl(typed, "-ojson", code=2).error["hint"]


def test_help_fits_a_narrow_terminal(raftctl, monkeypatch):
    monkeypatch.setenv("COLUMNS", "60")
    assert max(map(len, raftctl("--help").out.splitlines()[:-1])) <= 60


def test_an_unreadable_file_is_no_usage_error(cluster, raftctl, monkeypatch, tmp_path):
    monkeypatch.setattr(os, "access", lambda *_: False)
    raftctl(f"status --token-file {tmp_path}", code=3)


@pytest.mark.slow
@pytest.mark.parametrize(
    "path", [path for path in LEAVES if any(is_node(one) or "--node" in one.opts for one in parameters(path))]
)
def test_every_command_takes_its_node_in_the_same_ways(raftctl, monkeypatch, path):
    calls = []
    monkeypatch.setattr(Invocation, "call", lambda _self, _path, _function, values: calls.append(values))
    node = next(filter(is_node, parameters(path)))
    others = [one for one in parameters(path) if one is not node]
    line = [path, *(word for one in others if one.required for word in (*option_name(one), "7"))]
    forms = [[*option_name(node), "2"], ["--node", "2"]]
    if all(map(option_name, others)) and not path.endswith("purge-log"):  # test_triggers.py has the bare word of a purge
        forms.append(["2"])
    for form in forms:
        raftctl(*line, "-q", *form, "--yes")
    assert calls == [calls[0]] * len(forms)
    assert [*calls[0][node.name]] == ["2"]


@pytest.mark.parametrize(
    "line",
    [
        "drain 2 --node 3",
        "elect 2 --node 3",
        "transfer-leader --to 2 --node 3",
        "snapshot 2 --node 3",
        "transfer-leader 2 --to 3",
    ],
)
def test_two_nodes_for_one_are_refused(cluster, raftctl, line):
    raftctl(line, "--yes", code=2)
    assert cluster.requests == []


def test_short_options_combine(cluster, raftctl):
    assert raftctl("-qv status -ojson").document["kind"] == "status"


@pytest.mark.parametrize(
    ("typed", "expected"),
    [
        ("1.000", "'1.000' is ambiguous; write 1000"),
        ("10,000", "'10,000' is ambiguous; write 10000"),
        ("10.0", "'10.0' is not a whole number"),
        ("0", "0 is out of range: at least 1"),
    ],
)
@pytest.mark.parametrize("line", ["purge-log --yes --upto", "runtime-config get --node", "kv list --limit", "drain --yes"])
def test_a_number_is_whole_or_refused(cluster, raftctl, line, typed, expected):
    assert expected in raftctl(line, typed, code=2).err
    assert [] == cluster.requests


def test_a_mistyped_limit_of_a_purge_names_the_valid_word(cluster, raftctl):
    assert "the word snapshot" in raftctl("purge-log --upto snapshto", code=2).err


def test_digits_may_be_grouped_by_underscores(cluster, raftctl):
    result = raftctl("purge-log --yes --upto 1_000 -o json").data
    assert 1000 == result["requested"]["upto"]


def test_an_option_without_its_value_points_to_the_help_of_its_command(raftctl):
    assert "raftctl kv delete --help" in raftctl("kv delete a/ --prefix", code=2).err


@pytest.mark.parametrize(
    ("theirs", "ours"),
    [
        ("kv ls", "kv list"),
        ("kv del a", "kv delete a"),
        ("snapshot ls", "snapshot list"),
        ("token ls --help", "token list --help"),
        ("--endpoints=http://127.0.0.1:9101,http://127.0.0.1:9102 nodes", "nodes"),
        ("nodes --endpoints http://127.0.0.1:9101", "nodes"),
    ],
)
def test_an_unambiguous_spelling_is_accepted(cluster, raftctl, theirs, ours):
    assert raftctl(theirs).out == raftctl(ours).out


def test_a_key_keeps_its_spelling(cluster, raftctl):
    assert raftctl("kv put ls del -o json").data["key"] == "ls"


def test_the_help_lists_all_six_triggers(raftctl):
    listed = {line.split()[0] for line in raftctl("trigger --help").out.splitlines() if line.startswith("  ")}
    assert {"elect", "heartbeat", "snapshot", "purge-log", "transfer-leader", "allow-next-revert"} <= listed
