"""Builds the plain wheel from the sdist, installs it outside the checkout, and runs the main commands with it."""

from __future__ import annotations

import sys
import tempfile
from pathlib import Path

from scripts.release import run, try_installed


def main() -> None:
    with tempfile.TemporaryDirectory(prefix="raftctl-wheel-") as name:
        run("uv", "build", "--python", sys.executable, "--out-dir", name, RAFT_ENGINE_COMPILED="0")
        (wheel,) = Path(name).glob("*.whl")
        print(f"{wheel.name} ran the main job: {try_installed(str(wheel), sys.executable, Path(name), 'plain')}")


if __name__ == "__main__":
    main()
