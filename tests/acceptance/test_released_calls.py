"""A table of calls has the same results and errors in each release and in the present code."""

from __future__ import annotations

import json
import os
import subprocess
import sys

import pytest

from tests.acceptance.cluster import ROOT
from tests.acceptance.releases import RELEASED, source_of
from tests.ports import free_ports

pytestmark = pytest.mark.full
PROGRAM = ROOT / "tests" / "recipes" / "golden" / "call_table.py"
LIFTED = ("takes a derived helper", "a late subclass")
"""The calls that only 0.4.0 refuses."""


@pytest.fixture
def run(tmp_path):
    """Return a function that runs the table with a release, or with the present code."""
    ports = free_ports(2)

    def run(release, *options, cluster="first"):
        source = ROOT if release == "present" else source_of(RELEASED[release], tmp_path)
        (home := tmp_path / cluster / "var").mkdir(parents=True, exist_ok=True)
        words = [sys.executable, PROGRAM, home / "data", *map(str, ports), *options]
        environment = {**os.environ, "PYTHONPATH": str(source)}
        done = subprocess.run(words, env=environment, capture_output=True, text=True, check=False, timeout=600)
        assert 0 == done.returncode, done.stderr
        return json.loads(done.stdout)

    return run


def differences(released, present, *, but=()):
    """Return the outcomes that differ. An error may have become a subclass of the released one."""
    return {
        name: (old, new)
        for name, old in released.items()
        if old != (new := present[name]) and not name.endswith(but)
        if not (isinstance(old, list) and isinstance(new, list) and old[0] in new)
    }


def test_a_cluster_of_0_2_keeps_its_calls(run):
    """0.2.0 and 0.3.0 refuse a deque with different errors."""
    assert {} == differences(run("0.2.0", "no-queries"), run("present", "no-queries"), but=("takes a deque", "of 0.4.0"))


def test_a_cluster_of_0_3_keeps_its_calls_until_its_class_asks(run):
    released = run("0.3.0") | {f"{who}: a recipe of 0.4.0": "False" for who in ("member", "client")}
    assert {} == differences(released, run("present"))
    assert {} == differences(released, run("present"))
    assert run("present", cluster="new") == run("present", "exact") == run("present")


def test_a_new_cluster_and_one_that_0_4_has_switched_have_the_calls_of_0_4(run):
    oldest, released, present = run("0.3.0"), run("0.4.0"), run("present")
    assert {} == differences(released, present, but=LIFTED)
    assert {} == differences({name: it for name, it in oldest.items() if name.endswith(LIFTED)}, present)
    assert present == run("present", cluster="new")
