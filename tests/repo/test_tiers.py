"""Every test is in exactly one tier, and the scripts of CI leave no part out."""

from __future__ import annotations

import re
import subprocess
import sys

import pytest
import yaml

from tests.repo.tree import ROOT

TESTS = """
import pytest
from pytest import mark

def test_plain(): ...

@mark.sampled(2)
@mark.parametrize("case", "abc")
def test_sampled(case): ...

@mark.full
class TestLong:
    def test_inherits(self): ...

    @mark.slow
    @mark.parametrize("case", ["a", pytest.param("b", marks=mark.full)])
    def test_closer(self, case): ...

    @mark.slow
    @mark.sampled(2)
    @mark.parametrize("case", "ab")
    def test_both(self, case): ...
"""


def selected(directory, source, *options):
    (directory / "pytest.ini").touch()
    (directory / "test_it.py").write_text(source)
    command = [sys.executable, "-m", "pytest", "--disable-plugin-autoload", "-p", "tests.tiers", "--co", "-q"]
    return re.findall(r"::test_(\S+)", subprocess.check_output([*command, directory, *options], cwd=ROOT, text=True))


@pytest.mark.parametrize(
    ("tier", "tests"),
    [
        ("quick", "plain sampled[a] sampled[c]"),
        ("slow", "sampled[b] closer[a] both[a]"),
        ("full", "inherits closer[b] both[b]"),
    ],
)
def test_the_closest_marker_decides_the_tier(tmp_path, tier, tests):
    assert selected(tmp_path, TESTS, "--tier", tier) == tests.split()


@pytest.mark.parametrize(("tier", "is_imported"), [("quick", False), ("slow", True)])
def test_the_quick_tier_does_not_import_a_marked_file(tmp_path, tier, is_imported):
    trace = tmp_path / "imported"
    (tmp_path / "test_long.py").write_text(f"import os, pytest\npytestmark = pytest.mark.full\nos.mkdir({str(trace)!r})")
    selected(tmp_path, TESTS, "--tier", tier)
    assert trace.exists() == is_imported


def test_the_commit_chooses_the_tenth(tmp_path):
    source = "\n".join(f"def test_{number}(): ..." for number in range(50))
    first, again, other = (selected(tmp_path, source, "--tenth", commit) for commit in ("one", "one", "three"))
    assert (len(first), len(other)) == (5, 5)
    assert first == again != other


def test_every_part_of_the_full_run_is_scheduled_and_described():
    parts = re.findall(r"^part_(\w+)\(\)", (ROOT / ".ci/full").read_text(), re.MULTILINE)
    workflow = yaml.safe_load((ROOT / ".github/workflows/full.yml").read_text())
    assert workflow["jobs"]["full"]["strategy"]["matrix"]["part"] == parts
    assert [part for part in parts if f"| `{part}` |" not in (ROOT / "docs/internals/checks.md").read_text()] == []


def test_an_unknown_part_is_refused_before_anything_runs():
    ran = subprocess.run(["bash", ROOT / ".ci/full", "etcd", "ectd"], capture_output=True, text=True, check=False)
    assert (ran.returncode, ran.stdout) == (1, "")
    assert "ectd" in ran.stderr
