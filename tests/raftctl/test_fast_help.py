"""Help without Typer: the pages are those that Typer would print."""

from __future__ import annotations

import pytest

from raftctl.cli import fast_help
from raftctl.cli.command_table import COMMANDS
from raftctl.cli.fast_completion import TOPICS


@pytest.mark.sampled(2)
@pytest.mark.parametrize("columns", ["80", "200"])
def test_every_page_is_what_typer_prints(raftctl, monkeypatch, columns):
    monkeypatch.setenv("COLUMNS", columns)
    lines = [f"{path} --help" for path in COMMANDS] + [f"help {path}" for path in ["", "kv", "kv put", *TOPICS]]
    printed = {line: raftctl(line).out for line in lines}
    monkeypatch.setattr(fast_help, "page", lambda _arguments: None)
    for line, text in printed.items():
        assert text == raftctl(line).out, line


@pytest.mark.parametrize(
    "words",
    [
        ["status"],
        ["kv"],
        ["kv put", "--help"],
        ["options", "--help"],
        ["-c", "demo", "status", "--help"],
        ["status", "--help=no"],
        ["help", "--help"],
        ["help", "no-such"],
        ["help", "kv put"],
        ["no-such", "-h"],
        ["kv", "get", "key", "--help"],
        ["kv", "put", "--", "key", "--help"],
    ],
)
def test_what_is_no_plain_question_for_help_is_left_to_typer(monkeypatch, words):
    monkeypatch.setenv("COLUMNS", "80")
    assert fast_help.page(words) is None


def test_a_narrow_terminal_gets_narrow_pages(raftctl, monkeypatch):
    monkeypatch.setenv("COLUMNS", "60")
    assert 60 >= max(map(len, raftctl("--help").out.splitlines()[:-1]))
