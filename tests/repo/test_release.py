"""`make release` refuses mistakes before it builds, and changes dist/ only after every check has passed."""

from __future__ import annotations

import shutil
import subprocess
import sys
from pathlib import Path

import pytest

SCRIPT = Path(__file__).resolve().parents[2] / "scripts" / "release.py"
FILES = {
    ".gitignore": "dist/\n",
    "dist/earlier.whl": "",
    "pyproject.toml": (
        '[build-system]\nrequires = []\nbuild-backend = "no_such_backend"\n'
        '[project]\nname = "unbuildable"\nversion = "1.2.3"\nclassifiers = []\n'
    ),
    "raft_engine/build.py": '__version__ = "1.2.3"\n',
    "raftctl/__init__.py": '__version__ = "1.2.3"\n',
}


def commit(clone):
    for words in ("init -q", "add .", "-c user.name=test -c user.email= -c commit.gpgsign=false commit -q -m test"):
        subprocess.run(["git", *words.split()], cwd=clone, check=True)


@pytest.fixture
def clone(tmp_path):
    """A project with an earlier release in dist/, whose build fails."""
    if not shutil.which("git"):
        pytest.skip("needs git")
    for name, text in {**FILES, "scripts/release.py": SCRIPT.read_text("utf-8")}.items():
        (tmp_path / name).parent.mkdir(exist_ok=True)
        (tmp_path / name).write_text(text, "utf-8")
    commit(tmp_path)
    return tmp_path


def error_of_release(clone, *pythons):
    ran = subprocess.run(
        [sys.executable, clone / "scripts/release.py", *pythons], capture_output=True, text=True, check=False
    )
    assert ran.returncode == 1
    assert [path.name for path in (clone / "dist").iterdir()] == ["earlier.whl"]
    return ran.stderr


def test_a_mistyped_interpreter_is_named_before_the_first_build(clone):
    assert error_of_release(clone, sys.executable, "pyhton3.12").startswith("error: WHEELS_FOR names pyhton3.12,")


def test_files_that_are_not_committed_are_named(clone):
    (clone / "notes.txt").touch()
    assert "notes.txt" in error_of_release(clone)


@pytest.mark.parametrize("name", ["raft_engine/build.py", "raftctl/__init__.py"])
def test_a_file_with_another_version_is_named(clone, name):
    (clone / name).write_text('__version__ = "1.2.30"\n', "utf-8")
    commit(clone)
    assert error_of_release(clone).startswith(f"error: {name} ")


def test_a_build_that_fails_keeps_the_earlier_release(clone):
    assert "error: uv build --sdist" in error_of_release(clone)
