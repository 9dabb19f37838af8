"""Is advice printed in steps, with commands that reach the cluster that was asked?"""

from __future__ import annotations

import json
import shlex
import shutil
import sysconfig
from pathlib import Path

import pytest
from hypothesis import given
from hypothesis import strategies as st

from raftctl.advice import URL, Advice, Command, EngineCommand, Labelled, see
from raftctl.cluster.models import Alarm
from raftctl.command_table import COMMANDS
from raftctl.config.settings import Flags, OutputFormat, Settings
from raftctl.errors import CtlError
from raftctl.output.folding import folded_step
from raftctl.output.render import Output
from raftctl.session import Session
from tests.raftctl.fake_cluster import REFUSED, problem, url

REPLACE = Advice("start its process", "if its machine is gone", Command("replace-node", 3, with_=URL))


def output_with(**flags):
    return Output(Settings(Flags(**flags)))


@pytest.mark.parametrize(
    ("command", "line"),
    [
        (Command("rejoin-node", 3, blank=True, driver=None, yes=False), "raftctl rejoin-node 3 --blank"),
        (Command("purge-log", upto=0, o="json"), "raftctl purge-log --upto 0 -o json"),
        (Command("rolling-restart", only=[1, 2]), "raftctl rolling-restart --only 1 --only 2"),
        (Command("kv get", "-a b", consistency="stale"), "raftctl kv get --consistency stale -- '-a b'"),
        (Command("backup verify", "-", record=True), "raftctl backup verify - --record"),
        (Command("kv get", "a\x1b"), r"raftctl kv get $'a\x1b'"),
        (EngineCommand("inspect", "d", o="json").into("n 1.json"), "raft-engine inspect d -o json > 'n 1.json'"),
    ],
)
def test_a_command_is_written_as_it_is_typed(command, line):
    assert str(command) == line


@pytest.mark.slow
@given(st.text().filter(str.isprintable), st.text().filter(str.isprintable))
def test_the_line_and_the_argument_list_agree(key, prefix):
    command = Command("kv delete", key, prefix=prefix)
    assert shlex.split(str(command)) == command.argv


def test_only_a_sentence_directly_before_a_command_introduces_it():
    advice = Advice(Advice("wait"), Command("status"), "", Command("doctor"), "first", None, see("nodes"))
    assert str(advice) == "wait; raftctl status; raftctl doctor; first; see: raftctl nodes"


def test_an_error_has_one_step_on_each_line(capsys):
    output_with(context="prod").error(CtlError("unreachable", "node 3 does not answer", hint=REPLACE))
    assert capsys.readouterr().err.splitlines()[1:] == [
        "hint: start its process",
        "      if its machine is gone: raftctl -c prod replace-node 3 --with URL",
    ]


def test_json_has_the_text_and_the_argument_lists(capsys):
    output = output_with(context="prod", output=OutputFormat.JSON)
    output.error(CtlError("unreachable", "node 3 does not answer", hint=REPLACE))
    error = json.loads(capsys.readouterr().err)
    assert error["hint"] == "start its process; if its machine is gone: raftctl -c prod replace-node 3 --with URL"
    assert error["hint_commands"] == [["raftctl", "-c", "prod", "replace-node", "3", "--with", "URL"]]


def test_advice_in_a_result_gains_its_argument_lists(cluster, capsys):
    output_with(context="demo", output=OutputFormat.JSON).show("plan", {"items": [{"steps": ["wait", see("status")]}]}, [])
    assert json.loads(capsys.readouterr().out)["data"]["items"] == [
        {"steps": ["wait", "see: raftctl -c demo status"], "steps_commands": [["raftctl", "-c", "demo", "status"]]}
    ]


def test_steps_in_a_view_are_aligned_after_their_label(capsys):
    output_with().show("plan", {}, [Labelled("  undo: ", Advice("wait", see("status")))])
    assert capsys.readouterr().out == "  undo: wait\n        see: raftctl status\n"


@pytest.mark.parametrize(
    "command",
    [Command("context use", "demo"), Command("status", c="other"), Command("drain", help=True), EngineCommand("inspect")],
)
def test_a_command_that_needs_no_cluster_gets_no_options(command):
    assert output_with(context="prod").aim(command).commands == [command]


def test_an_endpoint_comes_with_its_credentials():
    [command] = output_with(endpoint=["http://127.0.0.1:1"], token_file=Path("my token")).aim(Command("status")).commands
    assert command.argv == ["raftctl", "-e", "http://127.0.0.1:1", "--token-file", "my token", "status"]


def test_an_invalid_endpoint_is_not_repeated():
    assert str(output_with(endpoint=["http://me:secret@127.0.0.1:1"]).aim(Command("status"))) == "raftctl status"


def test_the_marks_of_a_command_survive_its_options():
    [command] = output_with(context="prod").aim(Command("rejoin-node", 3).automatic().with_options(yes=True)).commands
    assert command.is_automatic


@pytest.mark.parametrize("width", range(20, 90, 7))
def test_a_command_is_never_broken(width):
    lines = folded_step("hint: if its machine is gone for good: ", "raftctl replace-node 3 --with URL", width, "    ")
    assert "raftctl replace-node 3 --with URL" in lines
    assert all(len(line) <= width or line.startswith("raftctl") for line in lines.splitlines())


@given(
    st.lists(st.sampled_from(["raftctl ", "member add", " 1=$(x)", " --to", " 2", " URL", ", ", "; ", "'", " so"])).map(
        "".join
    )
)
def test_no_hint_of_a_node_gives_a_command_that_a_shell_would_split_differently(hint):
    for command in Alarm(hint=hint).advice.commands:
        assert (shlex.split(str(command)), command.is_automatic) == (command.argv, False)


def test_the_steps_of_a_node_are_used_whatever_its_text_says(cluster, raftctl):
    steps = [
        {"text": "move /srv/raftctl status; old away"},
        {"text": "then", "command": ["raftctl", "member", "set-address", "3=a b", "--dry-run"]},
    ]
    cluster.nodes[3]["alarms"] = [{"code": "x", "hint": "raftctl drain 1", "hint_steps": steps}]
    shown = raftctl("status").out
    assert "fix: move /srv/raftctl status; old away\n" in shown
    assert "member set-address '3=a b' --dry-run\n" in shown
    assert "drain" not in shown


@pytest.mark.parametrize(("has_changed", "claim"), [(False, "nothing was changed"), (True, "nothing more was changed")])
def test_an_error_claims_only_what_holds_for_the_whole_command(raftctl, capsys, has_changed, claim):
    session = Session(Flags())
    session.changes.has_changed = has_changed
    session.show_error(CtlError("refused", "refused to drain node 1", reasons=["one", "two"], unchanged=True))
    assert capsys.readouterr().err == f"error: refused to drain node 1; {claim}:\n  one\n  two\n"
    session.show_error(CtlError("refused", "refused to drain node 1", reasons=["rule: one"], unchanged=True))
    assert capsys.readouterr().err == f"error: refused to drain node 1; {claim}:\n  rule: one\n"


def test_advice_is_judged_without_the_node_that_an_earlier_step_deals_with(cluster, raftctl):
    cluster.nodes[3].update(leader=None, term=1)
    cluster.target(3).update(state="reverted")
    cluster.nodes[3]["alarms"] = [{"code": "x", "hint": "empty its directory; then: raftctl rejoin-node 3 --blank"}]
    fixes = [one["fix"] for one in raftctl("doctor -o json", code=10).data["findings"] if one["rule"] == "alarms"]
    assert fixes == ["empty its directory; then: raftctl rejoin-node 3 --blank"]


@pytest.mark.parametrize("options", ["-c demo", f"-e {url(1)},{url(2)}"])
@pytest.mark.parametrize("output", ["table", "json"])
def test_hints_of_nodes_and_fixes_keep_the_options_that_chose_the_cluster(cluster, raftctl, options, output):
    cluster.answers("/v1/trigger/heartbeat", problem(409, "precondition_failed", hint="raftctl transfer-leader --to 3"))
    assert f"raftctl {options} trigger transfer-leader --to 3" in raftctl(f"heartbeat {options} -o {output}", code=6).err
    cluster.nodes[2]["alarms"] = [{"code": "x", "hint": "raftctl drain 2"}]
    assert f"raftctl {options} drain 2" in raftctl(f"status {options} -o {output}").out
    cluster.down[3] = REFUSED
    assert f"raftctl {options} replace-node 3" in raftctl(f"doctor {options} -o {output}", code=None).out


def test_advice_to_delete_keys_names_the_context(cluster, raftctl):
    cluster.keys[b"config/a"] = (b"1", 7)
    assert "raftctl -c demo kv delete --prefix config/" in raftctl("-c demo kv delete config/", code=None).err


def test_a_name_that_looks_like_a_command_stays_as_it_is(cluster, raftctl, tmp_path):
    file = str(tmp_path / "my raftctl status.jsonl")
    result = raftctl("-c demo kv export --to", file)
    assert file in result.out + result.err


def test_a_hint_is_added_to_and_never_replaced():
    error = CtlError("forbidden", "no", hint="use another token")
    error.add_hint("then repeat the command")
    assert str(error.hint) == "use another token; then repeat the command"
    with pytest.raises(AttributeError):
        error.hint = Advice("repeat the command")


@pytest.mark.parametrize(
    "unfit", [{"out_of_service": "its data is not verified"}, {"runtime_config": {"enable_elect": False}}]
)
def test_raftctl_prefers_the_successor_that_the_engine_would(cluster, raftctl, unfit):
    cluster.nodes[2].update(unfit)
    assert "to node 3" in raftctl("transfer-leader --dry-run").out


def test_the_example_runbook_of_the_help_is_found_outside_a_clone(raftctl, tmp_path, monkeypatch):
    shutil.copytree(Path(__file__).parents[3] / "examples/runbooks", tmp_path / "share/raftctl/examples/runbooks")
    monkeypatch.setattr(sysconfig, "get_path", lambda _name: str(tmp_path))
    monkeypatch.chdir(tmp_path)
    assert "is valid" in raftctl(f"runbook validate {COMMANDS['runbook validate'].example}").out
