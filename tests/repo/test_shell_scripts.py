"""ShellCheck finds nothing in the shell scripts."""

from __future__ import annotations

import shutil
import subprocess
from pathlib import Path

import pytest

ROOT = Path(__file__).resolve().parents[2]


def test_the_scripts_are_clean():
    if shutil.which("shellcheck") is None:
        pytest.skip("needs shellcheck")
    folders = ("scripts", "benchmarks", "examples", "examples/etcd", "tests/rehearsal", "tests/rehearsal/kubernetes")
    scripts = [*ROOT.glob(".ci/*"), *(script for folder in folders for script in (ROOT / folder).glob("*.sh"))]
    checked = subprocess.run(
        ["shellcheck", "--external-sources", *scripts], cwd=ROOT, capture_output=True, text=True, check=False
    )
    assert (len(scripts) > len(folders), checked.returncode, checked.stdout) == (True, 0, "")
