"""Every option and argument of `raft-engine` with values of the wrong kind: an exit code with a
meaning, and no traceback.
"""

from __future__ import annotations

import argparse
import random
from pathlib import Path

import pytest

from raft_engine.__main__ import main
from raft_engine.commands import exit_codes
from raft_engine.commands.program import make_parser
from tests.commands.directories import contents, make_directory
from tests.raftctl.wrong_values import WRONG

pytestmark = pytest.mark.slow

CODES = {code for name, code in vars(exit_codes).items() if name.isupper() and isinstance(code, int)} - {exit_codes.FAILED}
NODE = 'cluster = "demo"\nnode_id = 1\ndata_dir = "n1"\n[listen]\nmanagement = "127.0.0.1:1"\nraft = "127.0.0.1:2"\n'
NEEDED = {
    "serve": {"config": "--config=absent.toml"},
    "check-config": {"config": "--config=node.toml"},
    "install": {"dry_run": "--dry-run", "directory": "absent"},
    "inspect": {"directory": "n1"},
    "backup": {"directory": "n1", "file": "new.backup"},
    "wipe": {"config": "--config=node.toml"},
    "restore": {"config": "--config=node.toml", "retired": "--retired=retired-20260101T000000Z"},
    "new-cluster": {"config": "--config=node.toml", "join": f"--join={'a' * 32}"},
    "set-address": {"config": "--config=node.toml", "members": "2=127.0.0.1:5,http://127.0.0.1:6"},
    "accept-copy": {"config": "--config=absent.toml"},
}
"""What a command cannot be without."""
EITHER = [{"config", "directory"}, {"join", "plan", "backup"}]
"""Only one of them is given."""


def commands() -> dict[str, argparse.ArgumentParser]:
    [choices] = [action.choices for action in make_parser()._actions if isinstance(action, argparse._SubParsersAction)]
    return dict(choices)


EACH = [
    (command, action)
    for command, parser in commands().items()
    for action in parser._actions
    if action.nargs != 0  # a switch takes no value
]


@pytest.mark.sampled(4)
@pytest.mark.parametrize(("command", "action"), EACH, ids=[f"{command} {action.dest}" for command, action in EACH])
def test_a_wrong_value_is_an_error_in_words(tmp_path, monkeypatch, capfd, command, action):
    make_directory(tmp_path / "n1")
    (tmp_path / "node.toml").write_text(NODE, "utf-8")
    monkeypatch.chdir(tmp_path)
    before = data(tmp_path)
    for value in random.Random(f"{command} {action.dest}").sample(WRONG, 12):
        given = [f"{action.option_strings[0]}={value}"] if action.option_strings else ["--", value]
        line = [command, *needed(command, action.dest), *given]
        try:
            code = main(line)
        except SystemExit as exit_:
            code = exit_.code
        stderr = capfd.readouterr().err
        assert code in CODES, (line, stderr)
        assert code == 0 or stderr, line
        assert "Traceback" not in stderr
        assert "Error(" not in stderr, (line, stderr)
    assert before == data(tmp_path)


def data(place: Path) -> dict[str, bytes]:
    """Return every file of the node but its lock, which holds the last process."""
    return {name: content for name, (content, _) in contents(place / "n1").items() if name != "lock"}


def needed(command: str, tried: str) -> list[str]:
    """Return what the command cannot be without, but the argument that is tried."""
    left_out = {tried}.union(*(group for group in EITHER if tried in group and command != "backup"))
    return [word for name, word in NEEDED[command].items() if name not in left_out]
