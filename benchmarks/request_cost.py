"""Counts what a request costs in calls of Python functions, or in bytecode instructions. No clock is involved.

Three whole nodes (endpoint, engine, transport, log and store on disk) run in this thread, as plain Python. A *burst* of
pipelined requests goes in at the leader, and the work of all three nodes on this thread is counted until the replies are there.

Timers and the size of batches depend on the machine. So only the work counts that every request of every burst causes:
a function that ran 70 times for 64 requests counts once, and one that ran 20 times does not count.
"""

from __future__ import annotations

import asyncio
import operator
import sys
from collections import Counter
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from functools import reduce
from pathlib import Path
from types import CodeType, FrameType
from typing import Any

from raft_engine.server.key_value_host import KeyValueHost
from raft_engine.server.node import Node
from raft_engine.server.node_config import parse_node_config
from raft_engine.types.metrics import ServerState

CALLS = "call"
INSTRUCTIONS = "opcode"
"""The events of `sys.settrace` that can be counted."""
BURSTS = 12
QUIET = {"election_timeout_min_ms": 1500, "election_timeout_max_ms": 2000, "heartbeat_interval_ms": 500}
"""Few ticks and heartbeats, which are no part of a request."""
TIMEKEEPING = (
    "base_events.BaseEventLoop.time",
    "events.TimerHandle.__lt__",
    "connection.Connection.check_timeouts",
    "connection.Connection._check_slot",
    "server._Server.serve",
    "store_reads.read_off_loop",
    "context.Context.status_headers",
    "context.Context._term_and_leader",
)
"""These functions do more the longer a burst takes. A request that sets a timer calls others too."""


def puts(count: int, headers: bytes = b"") -> list[bytes]:
    head = b"PUT /v1/kv/key%d HTTP/1.1\r\nHost: 127.0.0.1\r\n%bContent-Length: 256\r\n\r\n"
    return [head % (number, headers) + b"v" * 256 for number in range(count)]


@asynccontextmanager
async def three_nodes(directory: Path, ports: list[int], **settings: object) -> AsyncIterator[list[Node]]:
    """Run a cluster on six ports. `settings` are further tables of node.toml."""
    ending = asyncio.Event()
    nodes = await _start(directory, ports, settings, ending)
    running = [asyncio.create_task(node.run()) for node in nodes]
    try:
        yield nodes
    finally:
        ending.set()
        await asyncio.gather(*running)


async def _start(directory: Path, ports: list[int], settings: dict[str, object], ending: asyncio.Event) -> list[Node]:
    members = {
        str(n + 1): {"management": f"http://127.0.0.1:{ports[n]}", "raft": f"127.0.0.1:{ports[3 + n]}"} for n in range(3)
    }
    return [
        await Node.open(
            parse_node_config(
                {
                    "cluster": "cost",
                    "node_id": n + 1,
                    "data_dir": str(directory / f"n{n + 1}"),
                    "listen": {"management": f"127.0.0.1:{ports[n]}", "raft": f"127.0.0.1:{ports[3 + n]}"},
                    "bootstrap": {"members": members},
                    "raft": QUIET | {"snapshot_logs_since_last": 0, "busy_poll_us": 0},
                    **settings,
                },
                directory,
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


async def cost(nodes: list[Node], burst: list[bytes], event: str = CALLS, within: tuple[str, ...] = ("",)) -> Counter[str]:
    """Return the events of one request, by function. A burst with a refusal, as in an election, is sent again.

    Only the files count whose paths begin with one of `within`.
    """
    costs = []
    for _ in range(5 * BURSTS):
        events, replies = await _send(nodes, burst, event)
        if replies.count(b"HTTP/1.1 200 OK") == len(burst):
            costs.append(_per_request(events, len(burst), within))
        if len(costs) == BURSTS:
            return reduce(operator.and_, costs)
    raise RuntimeError(f"only {len(costs)} bursts succeeded; the last replies: {replies[-1000:]!r}")


async def _send(nodes: list[Node], burst: list[bytes], counted: str) -> tuple[Counter[tuple[CodeType, int]], bytes]:
    """Return the events at each instruction until every request is answered or the connection ends, and the replies."""
    events: Counter[tuple[CodeType, int]] = Counter()

    def trace(frame: FrameType, event: str, _argument: object) -> Any:
        if event == counted:
            events[frame.f_code, frame.f_lasti] += 1
        if counted == CALLS:
            return None
        frame.f_trace = trace
        frame.f_trace_opcodes = True
        return trace

    leader = await _leader(nodes)
    host, _, port = leader.advertised.management.removeprefix("http://").partition(":")
    reader, writer = await asyncio.open_connection(host, int(port))
    replies = b""
    previous = sys.gettrace()
    sys.settrace(trace)
    try:
        writer.write(b"".join(burst))
        while replies.count(b"HTTP/1.1 ") < len(burst) and (more := await reader.read(1 << 16)):
            replies += more
        if counted == INSTRUCTIONS and len(burst) > 1:  # followers apply a burst later, in loops that make no calls
            await _until_applied(nodes, leader.store.last_applied.index)
    finally:
        sys.settrace(previous)
        writer.close()
    return events, replies


async def _until_applied(nodes: list[Node], index: int) -> None:
    for node in nodes:
        assert node.raft is not None
        await node.raft.wait(60).metrics(lambda seen: seen.applied.index >= index, "the burst is applied")


def _per_request(events: Counter[tuple[CodeType, int]], requests: int, within: tuple[str, ...]) -> Counter[str]:
    each: Counter[str] = Counter()
    for (code, _), number in events.items():
        name = f"{Path(code.co_filename).stem}.{code.co_qualname}"
        if not name.startswith(TIMEKEEPING) and code.co_filename.startswith(within):
            each[name] += number // requests
    return +each
