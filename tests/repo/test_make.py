"""Do the first commands a newcomer types work, and do they fail in words?"""

from __future__ import annotations

import os
import re
import subprocess
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]
MAKEFILE = (ROOT / "Makefile").read_text("utf-8")
TARGETS = re.findall(r"^([a-z-]+):", MAKEFILE, re.MULTILINE)


def make(directory: Path, *arguments: str) -> subprocess.CompletedProcess[str]:
    (directory / "pyproject.toml").touch()
    os.utime(directory / "pyproject.toml", (1, 1))  # older than any stamp
    kept = {key: value for key, value in os.environ.items() if not key.startswith(("MAKE", "PYTHON"))}
    command = ["make", "--no-print-directory", "-f", ROOT / "Makefile", ".venv/programs-installed", *arguments]
    return subprocess.run(command, cwd=directory, env=kept, capture_output=True, text=True, check=False)


def test_make_alone_lists_every_target_with_what_it_does():
    listed = subprocess.run(["make", "--no-print-directory"], cwd=ROOT, capture_output=True, text=True, check=True).stdout
    assert re.findall(r"^make ([a-z-]+) +\S", listed, re.MULTILINE) == TARGETS


def test_the_everyday_targets_come_first():
    assert TARGETS[:8] == ["demo", "test", "verify", "fix", "docs", "test-all", "bench", "release"]


def test_every_target_is_phony():
    assert re.findall(r"^\.PHONY: (.*)$", MAKEFILE, re.MULTILINE) == [" ".join(TARGETS)]


def test_the_environment_is_made_again_only_for_another_python(tmp_path: Path):
    (tmp_path / ".venv").mkdir()
    make(tmp_path, "--touch")
    assert make(tmp_path, "--question").returncode == 0
    assert make(tmp_path, "--question", "PYTHON=python3.99").returncode == 1


def test_a_python_that_does_not_fit_is_named(tmp_path: Path):
    ran = make(tmp_path, "PYTHON=false")
    assert ran.returncode != 0
    assert ran.stderr.startswith("error: no Python 3.11 or later with the module venv among: false\nhint: install one")


def test_a_directory_that_is_no_environment_is_left_alone(tmp_path: Path):
    (tmp_path / ".venv").mkdir()
    (tmp_path / ".venv" / "precious").touch()
    assert "is no virtual environment; move it elsewhere" in make(tmp_path).stderr
    assert (tmp_path / ".venv" / "precious").exists()
