"""What a write and a linearizable read cost, in function calls: the same on every machine, unlike
seconds.

Three whole nodes (endpoint, engine, transport, log and store on disk) run in this thread. Bursts of
64 pipelined requests go in at the leader; every call of a Python function on the loop's thread, of
all three nodes, is counted until the replies are there. That is the whole path but for the log's
own thread.

How many requests gather into one batch depends on the machine, and with it how often the functions
run that handle a batch. So only whole calls a request count: a function that ran 70 times for 64
requests counts once, one that ran 20 times does not count.
"""

from __future__ import annotations

import asyncio
import sys
from collections import Counter
from pathlib import Path
from types import CodeType

import pytest

from raft_engine.kv import disk_store
from raft_engine.node_config import parse_node_config
from raft_engine.server.key_value_host import KeyValueHost
from raft_engine.server.node import Node
from raft_engine.types.metrics import ServerState
from tests.ports import free_ports

pytestmark = pytest.mark.slow

BURST = 64
BURSTS = 12
CALLS_PER_WRITE = 14
"""With CPython 3.11, on all three nodes together. Lower it when the path gets shorter; a commit
that raises it says why.
"""
CALLS_PER_READ = 15
QUIET = {"election_timeout_min_ms": 1500, "election_timeout_max_ms": 2000, "heartbeat_interval_ms": 500}
"""Few ticks and heartbeats, which are no part of a request."""
TIMEKEEPING = {"base_events.BaseEventLoop.time", "events.TimerHandle.__lt__"}
"""The event loop makes more of these calls the longer a burst takes. A request that sets a timer makes others too."""
PUTS = b"".join(
    b"PUT /v1/kv/key%d HTTP/1.1\r\nHost: 127.0.0.1\r\nContent-Length: 256\r\n\r\n%b" % (n, b"v" * 256) for n in range(BURST)
)
GETS = b"".join(b"GET /v1/kv/key%d HTTP/1.1\r\nHost: 127.0.0.1\r\n\r\n" % n for n in range(BURST))


async def test_a_write_and_a_read_take_no_more_calls_than_they_used_to(tmp_path, monkeypatch):
    monkeypatch.setattr(
        disk_store, "SLOW_READ_S", float("inf")
    )  # on a busy machine, a read would take the path for slow disks
    ending = asyncio.Event()
    nodes = await _start(tmp_path, ending)
    running = [asyncio.create_task(node.run()) for node in nodes]
    try:
        write_cost = await _cost(nodes, PUTS)
        read_cost = await _cost(nodes, GETS)
    finally:
        ending.set()
        await asyncio.gather(*running)
    assert write_cost.total() <= CALLS_PER_WRITE, f"calls of a write: {write_cost}"
    assert read_cost.total() <= CALLS_PER_READ, f"calls of a read: {read_cost}"


async def _start(tmp_path, ending) -> list[Node]:
    ports = free_ports(6)
    members = {
        str(n + 1): {"management": f"http://127.0.0.1:{ports[n]}", "raft": f"127.0.0.1:{ports[3 + n]}"} for n in range(3)
    }
    return [
        await Node.open(
            parse_node_config(
                {
                    "cluster": "cost",
                    "node_id": n + 1,
                    "data_dir": str(tmp_path / f"n{n + 1}"),
                    "listen": {"management": f"127.0.0.1:{ports[n]}", "raft": f"127.0.0.1:{ports[3 + n]}"},
                    "bootstrap": {"members": members},
                    "raft": QUIET | {"snapshot_logs_since_last": 0, "busy_poll_us": 0},
                },
                tmp_path,
            ),
            KeyValueHost(),
            ending,
        )
        for n in range(3)
    ]


async def _leader(nodes: list[Node]) -> Node:
    async with asyncio.timeout(60):
        while True:
            for node in nodes:
                if node.raft is not None and node.raft.metrics().state is ServerState.LEADER:
                    return node
            await asyncio.sleep(0.01)


async def _cost(nodes: list[Node], burst: bytes) -> Counter[str]:
    """Return how often a request calls each function: in the burst with the fewest calls, for some
    have timers in them. A burst with a refusal, as in an election, is sent again.
    """
    costs = []
    for _ in range(5 * BURSTS):
        calls, replies = await _send(await _leader(nodes), burst)
        if replies.count(b"HTTP/1.1 200 OK") == BURST:
            costs.append(_each(calls))
        if len(costs) == BURSTS:
            return min(costs, key=Counter.total)
    raise AssertionError(f"only {len(costs)} bursts succeeded; the last replies: {replies[-1000:]!r}")


async def _send(leader: Node, burst: bytes) -> tuple[Counter[CodeType], bytes]:
    """Return the calls until every request is answered or the connection ends, and the replies."""
    calls: Counter[CodeType] = Counter()

    def count(frame, event, _argument):
        if event == "call":
            calls[frame.f_code] += 1

    host, _, port = leader.advertised.management.removeprefix("http://").partition(":")
    reader, writer = await asyncio.open_connection(host, int(port))
    replies = b""
    sys.setprofile(count)
    try:
        writer.write(burst)
        while replies.count(b"HTTP/1.1 ") < BURST and (more := await reader.read(1 << 16)):
            replies += more
    finally:
        sys.setprofile(None)
        writer.close()
    return calls, replies


def _each(calls: Counter[CodeType]) -> Counter[str]:
    """Return how often each function ran for every single request."""
    each: Counter[str] = Counter()
    for code, number in calls.items():
        if name_of(code) not in TIMEKEEPING:
            each[name_of(code)] += number // BURST
    return +each


def name_of(code: CodeType) -> str:
    return f"{Path(code.co_filename).stem}.{code.co_qualname}"
