"""What `make verify` cannot see of the layers: which clock is read, and what an import loads."""

from __future__ import annotations

import re
import subprocess
import sys
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]


def test_nothing_that_counts_time_reads_the_wall_clock():
    """A clock that is set back must not hold an election up nor lengthen a lease."""
    packages = [ROOT / "raft_engine" / name for name in ("core", "runtime", "api", "lifecycle", "transport", "storage")]
    wall = re.compile(r"\btime\.time\(|datetime\.now\(|time\.localtime\(|loop\.call_at\(")
    found = [path for package in packages for path in package.rglob("*.py") if wall.search(path.read_text("utf-8"))]
    named = {"files.py"}  # for people: the name of a retired directory
    assert [path.name for path in found if path.name not in named] == []


def test_importing_the_engine_costs_nothing_until_a_name_is_used():
    program = "import sys, raft_engine; print(sorted({'asyncio', 'uvicorn', 'starlette', 'msgspec'} & set(sys.modules)))"
    ran = subprocess.run([sys.executable, "-c", program], cwd=ROOT, capture_output=True, text=True, check=True)
    assert ran.stdout.strip() == "[]"
