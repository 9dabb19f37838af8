"""Starts `raft-engine serve` as a process."""

from __future__ import annotations

import subprocess
import sys
import time

import httpx

from tests.server.node_files import Files


def start_program(files: Files, stderr: int, prelude: str = "") -> subprocess.Popen:
    program = f"import sys\n{prelude}\nfrom raft_engine.__main__ import main\nsys.exit(main())"
    return subprocess.Popen([sys.executable, "-c", program, "serve", "--config", files.path(1)], stderr=stderr)


def wait_until_ready(process: subprocess.Popen, url: str) -> None:
    deadline = time.monotonic() + 120
    with httpx.Client(timeout=60) as client:
        while process.poll() is None and time.monotonic() < deadline:
            try:
                if client.get(f"{url}/readyz").status_code == 200:
                    return
            except httpx.ConnectError:
                pass
            time.sleep(0.05)
    raise AssertionError(f"the node is not ready; exit code: {process.poll()}")
