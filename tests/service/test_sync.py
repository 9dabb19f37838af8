"""The engine without asyncio: raft_engine/sync.py."""

from __future__ import annotations

import subprocess
import sys
from pathlib import Path

import pytest

from raft_engine import Fatal
from raft_engine.sync import open_raft
from tests.ports import free_ports
from tests.service.services import CONFIG, Counter

pytestmark = pytest.mark.slow

ROOT = Path(__file__).parents[2]
PROGRAM = """
import os, signal, sys
from raft_engine.service import opening
from raft_engine.sync import open_raft
from tests.service.services import CONFIG, Counter
opening.SILENT_S = 60  # a slow start must print no warning
raft = open_raft(sys.argv[1], node_id=1, members={1: sys.argv[2]}, state_machine=Counter, config=CONFIG)
print(raft.write(b"5").result, flush=True)
"""
ENDS = {
    "without a word": "",
    "by a signal": "signal.signal(signal.SIGTERM, lambda *_: (raft.shutdown(), sys.exit()))\nos.kill(os.getpid(), signal.SIGTERM)",
}


def test_it_is_written_and_read_without_asyncio(tmp_path):
    (port,) = free_ports(1)
    members = {1: f"127.0.0.1:{port}"}
    with open_raft(tmp_path / "1", node_id=1, members=members, state_machine=Counter, config=CONFIG) as raft:
        assert 5 == raft.write(b"5").result
        assert 5 == raft.read(lambda counter: counter.value) == raft.state_machine.value
        assert raft.is_leader
        assert raft.run(lambda engine: engine.trigger.snapshot()).observed
        with raft.run(lambda engine: engine.backup()) as backup:
            assert b"".join(backup).startswith(b"RAFTBKUP")
            assert backup.description.state_machine.endswith(".Counter")
    with pytest.raises(Fatal, match="shut down"):
        raft.write(b"5")
    with open_raft(tmp_path / "1", node_id=1, members=members, state_machine=Counter(), config=CONFIG) as raft:
        assert 6 == raft.write(b"1").result


@pytest.mark.parametrize("end", ENDS)
def test_a_program_may_end_anywhere(tmp_path, end):
    (port,) = free_ports(1)
    words = [sys.executable, "-c", PROGRAM + ENDS[end], str(tmp_path / "1"), f"127.0.0.1:{port}"]
    ended = subprocess.run(words, cwd=ROOT, capture_output=True, text=True, timeout=60, check=False)
    assert (0, "5\n", "") == (ended.returncode, ended.stdout, ended.stderr)


def test_threads_use_the_engine_after_the_main_thread_has_ended(tmp_path):
    (port,) = free_ports(1)
    thread = """
import threading

def go_on():
    threading.main_thread().join()
    raft.run(lambda engine: engine.trigger.snapshot())
    print(raft.write(b"1").result, flush=True)

threading.Thread(target=go_on).start()
"""
    words = [sys.executable, "-c", PROGRAM + thread, str(tmp_path / "1"), f"127.0.0.1:{port}"]
    ended = subprocess.run(words, cwd=ROOT, capture_output=True, text=True, timeout=60, check=False)
    assert (0, "5\n6\n", "") == (ended.returncode, ended.stdout, ended.stderr)


def test_a_forked_process_gets_an_error_with_the_fix(tmp_path):
    (port,) = free_ports(1)
    child = """
if os.fork() == 0:
    try:
        raft.write(b"1")
    except RuntimeError as error:
        print(error, flush=True)
    os._exit(0)
os.wait()
print(raft.write(b"1").result)
"""
    words = [sys.executable, "-c", PROGRAM + child, str(tmp_path / "1"), f"127.0.0.1:{port}"]
    ended = subprocess.run(words, cwd=ROOT, capture_output=True, text=True, timeout=60, check=False)
    first, message, last = ended.stdout.splitlines()
    assert ("5", True, "6") == (first, "raft_engine.sync.connect" in message, last)
