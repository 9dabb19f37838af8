"""What a write and a linearizable read cost in function calls, which unlike seconds are the same on every machine."""

from __future__ import annotations

import pytest

from benchmarks.request_cost import cost, puts, three_nodes
from raft_engine.kv.disk import disk_store
from tests.ports import free_ports

pytestmark = pytest.mark.slow

BURST = 64
CALLS_PER_WRITE = 21
"""With CPython 3.11, on all three nodes together. Lower it when the path gets shorter; a commit
that raises it says why.
"""
CALLS_PER_READ = 15
GETS = [b"GET /v1/kv/key%d HTTP/1.1\r\nHost: 127.0.0.1\r\n\r\n" % n for n in range(BURST)]


async def test_a_write_and_a_read_take_no_more_calls_than_they_used_to(tmp_path, monkeypatch):
    monkeypatch.setattr(
        disk_store, "SLOW_READ_S", float("inf")
    )  # on a busy machine, a read would take the path for slow disks
    async with three_nodes(tmp_path, free_ports(6)) as nodes:
        write_cost = await cost(nodes, puts(BURST))
        read_cost = await cost(nodes, GETS)
    assert write_cost.total() <= CALLS_PER_WRITE, f"calls of a write: {write_cost}"
    assert read_cost.total() <= CALLS_PER_READ, f"calls of a read: {read_cost}"
