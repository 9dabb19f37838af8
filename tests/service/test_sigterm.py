"""The programs of "Stop cleanly" in docs/embedding.md take a snapshot at SIGTERM."""

from __future__ import annotations

import re
import subprocess
import sys
from pathlib import Path

import pytest

from tests.polling import DEADLINE_S
from tests.ports import free_ports

ROOT = Path(__file__).parents[2]
BLOCKING = """
import time

def serve(raft):
    raft.write(b"5")
    print("serving", flush=True)
    while True:
        time.sleep(0.05)
"""
AWAITED = """
async def serve(raft):
    await raft.client_write(b"5", forward=True)
    print("serving", flush=True)
    await raft.wait_closed()
"""


@pytest.mark.slow
@pytest.mark.parametrize(("number", "serve"), [(0, BLOCKING), (1, AWAITED)], ids=["blocking", "asyncio"])
def test_sigterm_ends_with_a_snapshot_and_no_error(number, serve, tmp_path):
    section = (ROOT / "docs/embedding.md").read_text("utf-8").partition("## Stop cleanly")[2]
    example = re.findall(r"```python\n(.*?)```", section, re.DOTALL)[number]
    context = f"""
import runpy
Counter = runpy.run_path({str(ROOT / "examples/counter.py")!r})["Counter"]
members = {{1: "127.0.0.1:{free_ports(1)[0]}"}}
"""
    words = [sys.executable, "-c", context + serve + example]
    with subprocess.Popen(words, cwd=tmp_path, stdout=subprocess.PIPE, stderr=subprocess.PIPE, text=True) as program:
        try:
            assert "serving\n" == program.stdout.readline()
            assert not [*tmp_path.glob("data/1/snapshots/*")]
            program.terminate()
            _, errors = program.communicate(timeout=DEADLINE_S)
        finally:
            program.kill()
    assert 0 == program.returncode, errors
    assert [*tmp_path.glob("data/1/snapshots/*")]
