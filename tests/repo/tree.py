"""The files of the project."""

from __future__ import annotations

import subprocess
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]


def tracked(*patterns: str) -> list[Path]:
    """Return the files that git tracks."""
    listed = subprocess.run(["git", "ls-files", *patterns], cwd=ROOT, capture_output=True, text=True, check=False)
    assert listed.returncode == 0, f"the checks of the repository need a clone: {listed.stderr}"
    return [ROOT / name for name in listed.stdout.splitlines() if (ROOT / name).is_file()]
