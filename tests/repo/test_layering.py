"""What the import contracts cannot see: the tables that describe them, which clock is read, and what an import loads."""

from __future__ import annotations

import re
import subprocess
import sys
import tomllib
from pathlib import Path

import pytest

ROOT = Path(__file__).resolve().parents[2]


def layer_by_module(package: str) -> dict[str, int]:
    """Return the layers of the package's import contract, numbered from the top."""
    contracts = tomllib.loads((ROOT / "pyproject.toml").read_text("utf-8"))["tool"]["importlinter"]["contracts"]
    (layers,) = [contract["layers"] for contract in contracts if contract.get("containers") == [package]]
    return {name: number for number, layer in enumerate(layers) for name in layer.split(" | ") if name != "__main__"}


def modules_in_table(package: str) -> list[str]:
    """Return the names in the first column of the package's table in ARCHITECTURE.md, from the top."""
    page = (ROOT / "ARCHITECTURE.md").read_text("utf-8")
    header = f"| Package in `{package.removeprefix('raft_engine.')}` | Content |\n"
    rows = page.partition(header)[2].partition("\n\n")[0].splitlines()
    return [name for row in rows for name in re.findall(r"`(\w+)(?:/|\.py)?`", row.split("|")[1])]


@pytest.mark.parametrize("package", ["raft_engine", "raft_engine.recipes", "raftctl"])
def test_the_architecture_lists_the_layers_of_the_contract_in_their_order(package: str):
    layers, listed = layer_by_module(package), modules_in_table(package)
    assert sorted(listed) == sorted(layers)
    assert listed == sorted(listed, key=layers.__getitem__)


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
