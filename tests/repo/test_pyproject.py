"""Is every dependency there for a stated reason, and is the version defined once?"""

from __future__ import annotations

import re
import runpy
from pathlib import Path

import pytest
import tomli
from packaging.requirements import Requirement
from packaging.utils import canonicalize_name

import raft_engine
import raftctl

ROOT = Path(__file__).resolve().parents[2]
TEXT = (ROOT / "pyproject.toml").read_text("utf-8")
PROJECT = tomli.loads(TEXT)["project"]
REQUIREMENTS = [
    requirement
    for requirements in [PROJECT["dependencies"], *tomli.loads(TEXT)["dependency-groups"].values()]
    for requirement in requirements
    if isinstance(requirement, str)
]


@pytest.mark.parametrize("requirement", REQUIREMENTS)
def test_a_dependency_has_its_reason_beside_it(requirement: str):
    line = next(line for line in TEXT.splitlines() if f'"{requirement}"' in line)
    assert line.partition("#")[2].strip(), f"why {requirement}? say it in pyproject.toml, on its line"


def test_every_tool_of_development_is_pinned_within_its_bounds():
    lines = (ROOT / "constraints.txt").read_text("utf-8").splitlines()
    pins = [Requirement(line) for line in lines if not line.startswith("#")]
    group = runpy.run_path(str(ROOT / "setup.py"))["requirements"]
    for wanted in map(
        Requirement, [*PROJECT["dependencies"], *group("dev"), *group("docs"), *group("mutation"), *group("release")]
    ):
        versions = [next(iter(pin.specifier)).version for pin in pins if pin.name == canonicalize_name(wanted.name)]
        assert versions, f"{wanted} is not pinned; run: make pins"
        assert all(version in wanted.specifier for version in versions), f"{wanted} is pinned to {versions}; run: make pins"


def test_an_ignored_style_rule_has_a_code():
    codes = tomli.loads(TEXT)["tool"]["ruff"]["lint"]["ignore"]
    assert [code for code in codes if not re.fullmatch(r"[A-Z]+\d*", code)] == []


def test_the_packages_say_the_version_of_the_distribution():
    assert (PROJECT["version"], PROJECT["version"]) == (raft_engine.__version__, raftctl.__version__)


def test_the_changelog_has_an_entry_for_this_version():
    assert f"\n## {PROJECT['version']}\n" in (ROOT / "CHANGELOG.md").read_text("utf-8")


def test_every_member_has_the_time_zones_that_a_call_may_name():
    """No import shows this dependency. A member that cannot decode a committed call stops its engine."""
    assert "tzdata" in {Requirement(text).name for text in PROJECT["dependencies"]}
