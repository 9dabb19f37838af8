"""Every test is in exactly one tier, and the scripts of CI leave no part out."""

from __future__ import annotations

import os
import re
import subprocess
import sys

import pytest
import yaml

from tests.repo.tree import ROOT

PYTEST = [sys.executable, "-m", "pytest", "--disable-plugin-autoload", "-p", "tests.tiers", "-q"]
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
    return re.findall(r"::test_(\S+)", subprocess.check_output([*PYTEST, "--co", directory, *options], cwd=ROOT, text=True))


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


def test_the_commit_chooses_the_sample_of_the_full_tier(tmp_path):
    source = "import pytest\ndef test_quick(): ...\n@pytest.mark.slow\ndef test_slow(): ...\n"
    source += "\n".join(f"@pytest.mark.full\ndef test_{number}(): ..." for number in range(150))
    first, again, other = (
        selected(tmp_path, source, "--tier=slow", "--sample-full", text) for text in ("one", "one", "two")
    )
    assert (first[0], len(first), len(other)) == ("slow", 4, 4)
    assert first == again != other


def test_only_a_test_of_the_sample_may_lack_its_tool(tmp_path):
    source = "import pytest\n@pytest.mark.slow\ndef test_slow(): pytest.skip('needs etcd')\n"
    source += (
        "@pytest.mark.full\n@pytest.mark.parametrize('case', range(50))\ndef test_full(case): pytest.skip('needs Helm')"
    )
    (tmp_path / "pytest.ini").touch()
    (tmp_path / "test_it.py").write_text(source)
    command = [*PYTEST, "-p", "tests.skips", "--tier=slow", "--sample-full=one", tmp_path]
    variables = os.environ | {"REQUIRE_TOOLS": "1"}
    ran = subprocess.run(command, cwd=ROOT, env=variables, capture_output=True, text=True, check=False)
    assert ran.stdout.splitlines()[-1].startswith("1 failed, 1 skipped, 49 deselected"), ran.stdout


@pytest.mark.parametrize(("first", "second", "failed"), [(0, 0, []), (3, 0, ["first"]), (0, 3, ["second"])])
def test_two_steps_run_at_the_same_time_and_either_can_fail_the_run(tmp_path, first, second, failed):
    os.mkfifo(tmp_path / "pipe")  # opens only while both steps run
    steps = [f"sh -c 'cat pipe; echo first; exit {first}'", f"sh -c 'echo second; echo met >pipe; exit {second}'"]
    command = ["sh", ROOT / "scripts/side_by_side.sh", *steps]
    ran = subprocess.run(command, cwd=tmp_path, capture_output=True, text=True, check=False)
    assert re.findall(r"^\w+$", ran.stdout, re.MULTILINE) == ["met", "first", "second"]
    assert (ran.returncode, re.findall("first|second", ran.stderr)) == (len(failed), failed)


def test_every_part_of_the_full_run_is_scheduled_and_described():
    parts = re.findall(r"^part_(\w+)\(\)", (ROOT / ".ci/full").read_text(), re.MULTILINE)
    workflow = yaml.safe_load((ROOT / ".github/workflows/full.yml").read_text())
    assert workflow["jobs"]["full"]["strategy"]["matrix"]["part"] == parts
    assert [part for part in parts if f"| `{part}` |" not in (ROOT / "docs/internals/checks.md").read_text()] == []


def test_an_unknown_part_is_refused_before_anything_runs():
    ran = subprocess.run(["bash", ROOT / ".ci/full", "etcd", "ectd"], capture_output=True, text=True, check=False)
    assert (ran.returncode, ran.stdout) == (1, "")
    assert "ectd" in ran.stderr
