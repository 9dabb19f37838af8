"""Type checkers find the planted mistakes, and none in correct code: raft_engine/recipes/definition/styles.py."""

from __future__ import annotations

import re
import subprocess
import sys
from pathlib import Path

import pytest

pytestmark = pytest.mark.full

ROOT = Path(__file__).parents[2]
PLANTED = Path("tests/recipes/typed_calls.py")
EXAMPLES = [f"examples/{name}.py" for name in ("shop", "workers", "scheduler", "fastapi_service", "flask_counter")]
CHECKERS = {"mypy": ["--strict"], "pyright": ["--pythonpath", sys.executable]}


@pytest.mark.parametrize("checker", CHECKERS)
def test_exactly_the_planted_mistakes_are_found(checker):
    words = [sys.executable, "-m", checker, *CHECKERS[checker], str(PLANTED), *EXAMPLES]
    done = subprocess.run(words, cwd=ROOT, capture_output=True, text=True, check=False)
    found = {(name, int(line)) for name, line in re.findall(r"(\w+\.py):(\d+)(?::|:\d+ -) error", done.stdout)}
    lines = enumerate((ROOT / PLANTED).read_text().splitlines(), 1)
    assert {(PLANTED.name, number) for number, line in lines if line.endswith("# wrong")} == found, done.stdout + done.stderr
