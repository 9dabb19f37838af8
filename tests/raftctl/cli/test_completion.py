"""The Tab key, in the format of each shell."""

from __future__ import annotations

import os
import shlex
import shutil
import subprocess
import sys
from pathlib import Path

import pytest

from raftctl.commands.completion_scripts import script
from raftctl.credentials.tokens import new_token


@pytest.fixture(autouse=True)
def _narrow(monkeypatch):
    monkeypatch.setenv("COLUMNS", "30")


@pytest.mark.parametrize(
    ("line", "expected"),
    [
        ("stat", ["status"]),
        ("elect --node ", ["1", "2", "3"]),
        ("rejoin-node ", ["1", "2", "3"]),
        ("rejoin-node --node ", ["1", "2", "3"]),
        ("trigger elect ", ["1", "2", "3"]),
        ("transfer-leader ", ["1", "2", "3"]),
        ("defr", []),
        ("--engine etcd defr", ["defragment"]),
        ("ele", []),
        ("trigger ele", ["elect"]),
        ("trigger pu", ["purge-log"]),
        ("snap", ["snapshot"]),
        ("drain 3 --", ["--undo"]),
        ("drain 3 --d", ["--dry-run"]),
        ("status --u", []),
        ("--engine etcd status --u", ["--user"]),
        ("-c ", ["demo"]),
        ("status -o j", ["json", "jsonl"]),
        ("completion ", ["bash", "zsh", "fish", "powershell"]),
        ("explain member re", ["remove"]),
        ("kv get ", []),
        ("purge-log --upto ", ["snapshot"]),
        ("purge-log --upto sn", ["snapshot"]),
        ("purge-log --upto 12", []),
        ("token create w", ["write"]),
        ("token revoke --dir {dir} a", ["alice"]),
        ("token revoke --dir {dir}/none ", []),
        ("help kv p", ["put"]),
        ("status --watch --w", []),
        ("-e http://127.0.0.1:9102 elect --node 3", ["3"]),
    ],
)
def test_the_tab_key_offers(cluster, raftctl, monkeypatch, tmp_path, line, expected):
    (tmp_path / "tokens").write_text(f"{new_token('read', 'alice').line}\n{new_token('read', 'bob').line}\n", "utf-8")
    line = line.format(dir=tmp_path)
    words = line.split(" ")
    monkeypatch.setenv("_RAFTCTL_COMPLETE", "complete_bash")
    monkeypatch.setenv("COMP_WORDS", f"raftctl {line}")
    monkeypatch.setenv("COMP_CWORD", str(len(words)))
    assert expected == raftctl("").out.split()


@pytest.mark.parametrize(
    ("typed", "expected"),
    [
        ("-e http : //127.0.0.1 : 9102 hea", ["health"]),
        ("-e http : //127.0.0.1 : 9102 elect --node ", ["1", "2", "3"]),
        ("""--reason "disk swap" hea""", ["health"]),
        ("--reason 'it : is' hea", ["health"]),
        ("status --output = j", ["json", "jsonl"]),
        ("status --output =", ["table", "wide", "json", "jsonl", "name"]),
        ("no such", []),
    ],
)
def test_bash_splits_words_at_colons_and_keeps_quotes(cluster, raftctl, monkeypatch, typed, expected):
    parts = ["raftctl", *(shlex.split(typed) + [""] * typed.endswith(" "))]
    monkeypatch.setenv("_RAFTCTL_COMPLETE", "complete_bash")
    monkeypatch.setenv("COMP_WORDS", f"raftctl {typed}")
    monkeypatch.setenv("COMP_CWORD", str(len(parts) - 1))
    answer = raftctl("", code=None)
    assert (expected, "") == (answer.out.split(), answer.err)


@pytest.mark.skipif(shutil.which("zsh") is None, reason="needs zsh")
def test_the_first_tab_in_zsh_is_answered(tmp_path):
    (tmp_path / "_raftctl").write_text(script("zsh"), "utf-8")
    program = f"""
        fpath=({tmp_path} $fpath); compdef() {{ :; }}; autoload -U _raftctl
        raftctl() {{ :; }}; env() {{ print -r -- "print asked"; }}
        words=(raftctl hea); CURRENT=2; _raftctl
    """
    ran = subprocess.run(["zsh", "-f", "-c", program], capture_output=True, text=True, check=False)
    assert ("asked\n", "") == (ran.stdout, ran.stderr)


def test_the_script_for_zsh_completes_when_it_is_loaded():
    assert "if [[ $funcstack[1] == _raftctl ]]; then\n  _raftctl_completion" in script("zsh")


@pytest.mark.parametrize(
    ("shell", "expected"),
    [
        ("zsh", """_arguments '*: :(("status":"Show every node, its log position and its problems."))'"""),
        ("fish", "status\tShow every node, its log position and its problems."),
        ("powershell", "status:::Show every node, its log position and its problems."),
    ],
)
def test_descriptions_are_not_wrapped(raftctl, monkeypatch, shell, expected):
    monkeypatch.setenv("_RAFTCTL_COMPLETE", f"complete_{shell}")
    monkeypatch.setenv("_TYPER_COMPLETE_ARGS", "raftctl stat")
    monkeypatch.setenv("_TYPER_COMPLETE_WORD_TO_COMPLETE", "stat")
    monkeypatch.setenv("_TYPER_COMPLETE_FISH_ACTION", "get-args")
    assert raftctl("").out == f"{expected}\n"


@pytest.mark.slow
def test_the_bash_script_of_0_2_0_is_answered(raftctl):
    program = """
        COMP_WORDS=(raftctl -e http : //127.0.0.1 : 1 kv d); COMP_CWORD=8
        COMPREPLY=( $( env COMP_WORDS="${COMP_WORDS[*]}" COMP_CWORD=$COMP_CWORD _RAFTCTL_COMPLETE=complete_bash raftctl ) )
        echo "${COMPREPLY[@]}"
    """
    path = f"{Path(sys.executable).parent}{os.pathsep}{os.environ['PATH']}"
    ran = subprocess.run(
        ["bash", "-c", program], env=os.environ | {"PATH": path}, capture_output=True, text=True, check=True
    )
    assert (ran.stdout, ran.stderr) == ("delete\n", "")
