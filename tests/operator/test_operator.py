"""Does raftctl keep its promises in the operator simulator, and does that cover every command?"""

from __future__ import annotations

import subprocess
import sys
from pathlib import Path

from raftctl.cli.command_table import COMMANDS
from tests.operator.drawing import DRAWS, IN_PROCEDURES, NOT_SIMULATED

ROOT = Path(__file__).resolve().parents[2]


def simulate(*words):
    """The simulator replaces threads and clocks for good, so it needs a process of its own."""
    line = [sys.executable, "-m", "tests.operator", *map(str, words)]
    return subprocess.run(line, cwd=ROOT, capture_output=True, text=True, check=False)


def test_every_command_is_simulated_or_excused():
    commands = {path for path, entry in COMMANDS.items() if entry.function} | {"help"}
    assert sorted([*DRAWS, *IN_PROCEDURES, *NOT_SIMULATED]) == sorted(commands)


def test_slice_of_seeds_passes():
    ended = simulate("--seeds", 2)
    assert ended.returncode == 0, ended.stdout + ended.stderr
