"""Do the first commands a newcomer types work, and do they fail in words?"""

from __future__ import annotations

import os
import re
import subprocess
from pathlib import Path

import pytest

ROOT = Path(__file__).resolve().parents[2]
MAKEFILE = (ROOT / "Makefile").read_text("utf-8")
TARGETS = re.findall(r"^([a-z-]+):", MAKEFILE, re.MULTILINE)


def make(directory: Path, *arguments: str, target: str = ".tools/programs-installed") -> subprocess.CompletedProcess[str]:
    (directory / "pyproject.toml").touch()
    os.utime(directory / "pyproject.toml", (1, 1))  # older than any stamp
    kept = {key: value for key, value in os.environ.items() if not key.startswith(("MAKE", "PYTHON"))}
    command = ["make", "--no-print-directory", "-f", ROOT / "Makefile", target, *arguments]
    return subprocess.run(command, cwd=directory, env=kept, capture_output=True, text=True, check=False)


def test_make_alone_lists_every_target_with_what_it_does():
    listed = subprocess.run(["make", "--no-print-directory"], cwd=ROOT, capture_output=True, text=True, check=True).stdout
    assert re.findall(r"^make ([a-z-]+) +\S", listed, re.MULTILINE) == TARGETS


def test_the_everyday_targets_come_first():
    assert TARGETS[:8] == ["demo", "test", "verify", "fix", "docs", "test-all", "bench", "release"]


def test_every_target_is_phony():
    assert re.findall(r"^\.PHONY: (.*)$", MAKEFILE, re.MULTILINE) == [" ".join(TARGETS)]


def test_the_environment_is_made_again_only_for_another_python(tmp_path: Path):
    (tmp_path / ".tools").mkdir()
    make(tmp_path, "--touch")
    assert make(tmp_path, "--question").returncode == 0
    assert make(tmp_path, "--question", "PYTHON=python3.99").returncode == 1


def test_a_python_that_does_not_fit_is_named(tmp_path: Path):
    ran = make(tmp_path, "PYTHON=false")
    assert ran.returncode != 0
    assert ran.stderr.startswith("error: no Python 3.15 or later with the module venv among: false\nhint: install one")


@pytest.mark.parametrize("target", [".tools/programs-installed", "clean"])
def test_a_directory_that_make_did_not_create_is_left_alone(tmp_path: Path, target: str):
    (tmp_path / ".tools").mkdir()
    (tmp_path / ".tools/pyvenv.cfg").touch()
    assert "make did not create .tools; move it elsewhere" in make(tmp_path, target=target).stderr
    assert [path.name for path in (tmp_path / ".tools").iterdir()] == ["pyvenv.cfg"]


@pytest.mark.parametrize(("target", "left"), [(".tools/programs-installed", ["belongs-to-make"]), ("clean", [])])
def test_make_empties_its_own_environment_and_not_that_of_the_readme(tmp_path: Path, target: str, left: list[str]):
    for name in (".venv/pyvenv.cfg", ".tools/belongs-to-make", ".tools/lib/outdated"):
        (tmp_path / name).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / name).touch()
    make(tmp_path, "PYTHON=true", target=target)  # this Python fits, and installs nothing
    assert (tmp_path / ".venv/pyvenv.cfg").exists()
    assert [path.name for path in tmp_path.glob(".tools/*") if not path.name.startswith("made-")] == left
