"""A stand-in for systemd: what `raft-engine serve` says to it."""

from __future__ import annotations

import os
import signal
import socket
import subprocess
import sys
import tempfile

import pytest

from raft_engine.commands import service_manager
from raft_engine.commands.service_manager import notify, watchdog_s
from tests.server.node_files import Files


@pytest.fixture
def manager():
    # The address of a socket has at most 107 bytes: too few for the directories of some tests.
    with tempfile.TemporaryDirectory(dir="/tmp") as directory, socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as listening:
        listening.bind(f"{directory}/notify")
        listening.settimeout(60)
        yield listening


@pytest.mark.slow
def test_a_node_says_that_it_is_ready_alive_and_ends(tmp_path, manager):
    environment = {**os.environ, "NOTIFY_SOCKET": manager.getsockname(), "WATCHDOG_USEC": "200000"}
    command = [sys.executable, "-m", "raft_engine", "serve", "--config", str(Files(tmp_path).path(1))]
    with subprocess.Popen(command, env=environment, stderr=subprocess.DEVNULL) as node:
        assert manager.recv(4096).decode() == "READY=1\nSTATUS=node 1 of cluster demo"
        assert [manager.recv(4096) for _ in range(3)] == [b"WATCHDOG=1"] * 3
        node.send_signal(signal.SIGTERM)
        while (message := manager.recv(4096)) == b"WATCHDOG=1":
            pass
        assert message == b"STOPPING=1"
        assert node.wait(60) == 0


async def test_a_start_gets_more_time_only_while_it_makes_progress(manager, monkeypatch):
    progress = [False, True, False, True]
    monkeypatch.setenv("NOTIFY_SOCKET", manager.getsockname())
    monkeypatch.setattr(service_manager, "PROGRESS_LOOK_S", 0)
    monkeypatch.setattr(service_manager, "is_reading", progress.pop)
    with pytest.raises(IndexError):
        await service_manager.extend_start()
    notify(os.environ, "READY=1")
    assert [manager.recv(4096) for _ in range(3)] == [b"EXTEND_TIMEOUT_USEC=600000000"] * 2 + [b"READY=1"]


@pytest.mark.parametrize("address", ["", "relative", "/no/such/socket", "@no-such-name"])
def test_without_a_manager_nothing_happens(address):
    notify({"NOTIFY_SOCKET": address}, "READY=1")


@pytest.mark.parametrize(
    ("environment", "expected"),
    [
        ({"WATCHDOG_USEC": "30000000"}, 30),
        ({"WATCHDOG_USEC": "30000000", "WATCHDOG_PID": "7"}, 30),
        ({"WATCHDOG_USEC": "30000000", "WATCHDOG_PID": "8"}, None),
        ({"WATCHDOG_USEC": "0"}, None),
        ({"WATCHDOG_USEC": "soon"}, None),
        ({}, None),
    ],
)
def test_how_often_the_manager_expects_a_watchdog_ping(environment, expected):
    assert watchdog_s(environment, 7) == expected
