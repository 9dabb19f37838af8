"""Paths on the command line of `raft-engine`, as a shell and a service manager leave them."""

from __future__ import annotations

import os

import pytest

from raft_engine.__main__ import main
from tests.commands.directories import make_directory

NODE = 'cluster = "demo"\nnode_id = 1\ndata_dir = "n1"\n[listen]\nmanagement = "127.0.0.1:1"\nraft = "127.0.0.1:2"\n'


@pytest.fixture
def home(tmp_path, monkeypatch):
    make_directory(tmp_path / "n1")
    (tmp_path / "node.toml").write_text(NODE, "utf-8")
    (tmp_path / "elsewhere").mkdir()
    monkeypatch.chdir(tmp_path / "elsewhere")
    monkeypatch.setenv("HOME", str(tmp_path))
    return tmp_path


@pytest.mark.parametrize(
    "line",
    [
        "check-config --config=~/node.toml",
        "inspect $HOME/n1 --export=~/all.jsonl",
        "backup ~/n1 ~/saved.backup",
        "set-address --config=${HOME}/node.toml 2=127.0.0.1:5,http://127.0.0.1:6",
        "set-address --directory=~/n1 2=127.0.0.1:5,http://127.0.0.1:6",
        "wipe --config=~/node.toml --recover-until T9-N2.99 --dry-run",
    ],
)
def test_a_path_below_home_is_found_and_nothing_is_written_elsewhere(home, line):
    assert 0 == main(line.split())
    assert [] == [*(home / "elsewhere").iterdir()]


def test_a_directory_whose_name_ends_with_a_space_is_found(home):
    (home / "n1").rename(home / "n1 ")
    assert 0 == main(["inspect", str(home / "n1 ")])


def test_a_variable_that_is_not_set_is_named(home, capsys):
    with pytest.raises(SystemExit, match="2"):
        main(["check-config", "--config=$NO_SUCH_PLACE/node.toml"])
    assert "the variable NO_SUCH_PLACE is not set" in capsys.readouterr().err


@pytest.mark.slow
def test_a_path_need_not_be_utf_8(home, capfd):
    odd = os.fsdecode(bytes(home) + b"/n\xf61")
    (home / "n1").rename(odd)
    assert 0 == main(["inspect", odd])
    assert 0 == main(["backup", odd, os.fsdecode(bytes(home) + b"/b\xf6")])
    assert 5 == main(["backup", odd, os.fsdecode(bytes(home) + b"/b\xf6")])
