"""Is there anything in the tree that belongs to one machine, or was meant to be done later?"""

from __future__ import annotations

import re
from pathlib import Path

import pytest

from tests.repo.tree import ROOT, tracked

LOCAL_PATH = re.compile(r"(?<![\w.])/(?:work|home|root|Users)/\w")
LATER = re.compile(r"\b(?:TO" r"DO|FIX" r"ME|XX" r"X|raise NotImplemented" r"Error)\b")


def lines_with(pattern: re.Pattern[str], files: list[Path]) -> list[str]:
    return [
        f"{path.relative_to(ROOT)}:{number}: {line.strip()}"
        for path in files
        for number, line in enumerate(path.read_text("utf-8", "replace").splitlines(), 1)
        if pattern.search(line)
    ]


def test_no_file_names_a_path_on_a_developers_machine():
    files = tracked("*.py", "*.md", "*.toml", "*.sh", "*.txt", "Makefile", ".ci/*")
    assert files
    assert lines_with(LOCAL_PATH, files) == []


def test_nothing_is_left_for_later_in_the_code():
    files = tracked("*.py", "*.sh", "Makefile", ".ci/*")
    assert files
    assert lines_with(LATER, files) == []


@pytest.mark.parametrize("package", ["raft_engine", "raftctl"])
def test_every_module_says_in_its_first_sentence_what_it_is_about(package: str):
    silent = [
        str(path.relative_to(ROOT))
        for path in tracked(f"{package}/*.py", f"{package}/**/*.py")
        if path.read_text("utf-8").strip() and not path.read_text("utf-8").startswith('"""')
    ]
    assert silent == []


def test_nothing_is_imported_from_a_module_of_tests():
    """Helpers live in modules of their own, so that a test can be changed or deleted alone."""
    files = [path for path in tracked("*.py") if path.name != "test_disk_store.py"]  # its child process imports that module
    assert lines_with(re.compile(r"^\s*(from|import) tests\.\S*\btest_"), files) == []


def test_no_error_of_a_disk_is_taken_for_a_missing_file():
    files = [
        path for path in tracked("raft_engine/*.py", "raftctl/*.py") if path.stem not in ("failure_report", "lock_holder")
    ]
    assert files
    assert lines_with(re.compile(r"\.(exists|is_dir|is_file)\(\)"), files) == [], "use raft_engine.common.system.paths"
