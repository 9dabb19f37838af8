"""What the clusters of whole nodes in the process of a test have in common.

A node has two ways to start, and each has one launcher: `tests/service/services.py` calls `open_raft`,
and `tests/server/node_files.py` opens a node.toml as `raft-engine serve` does.
"""

from __future__ import annotations

import shutil
from contextlib import suppress
from pathlib import Path

from raft_engine.types.membership import NodeAddress
from tests.ports import free_ports

TIMING = {
    "election_timeout_min_ms": 400,
    "election_timeout_max_ms": 800,
    "heartbeat_interval_ms": 50,
    "reconnect_backoff_max_ms": 50,
    "stall_timeout_ms": 60_000,
}
"""Longer than a busy machine keeps a process waiting."""


def free_members(count: int) -> dict[int, NodeAddress]:
    """Return both addresses of nodes 1 to `count`, on loopback."""
    ports = iter(free_ports(2 * count))
    return {
        number: NodeAddress(f"127.0.0.1:{next(ports)}", f"http://127.0.0.1:{next(ports)}") for number in range(1, count + 1)
    }


def copy_running(directory: Path, target: Path) -> None:
    """Copy the directory of a node that may rename a temporary file meanwhile."""

    def copy(source: str, destination: str) -> None:
        with suppress(FileNotFoundError):
            shutil.copy2(source, destination)

    shutil.copytree(directory, target, copy_function=copy)
