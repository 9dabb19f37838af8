"""Three processes hold many objects, and compare their states while a client of each writes. Prints
as JSON the longest wait of a write without and with a comparison, and exits with 1 if the latter
reaches half a second. No snapshot is taken; snapshot_stall.py measures those.

    comparison_stall.py [--objects 50000] [--rounds 3]
"""

from __future__ import annotations

import argparse
import asyncio
import json
import subprocess
import sys
import tempfile
import time
from dataclasses import dataclass
from datetime import UTC, datetime
from decimal import Decimal
from pathlib import Path

import httpx
from systems import free_ports

from raft_engine import Config, Member, connect, open_raft
from raft_engine.recipes import Replicated, command

STEP = 500
WAIT_MAX_MS = 500


@dataclass
class Item:
    sku: str
    price: Decimal
    added: datetime
    tags: list[str]


class Stock(Replicated):
    items: dict[str, Item]
    hits: int

    @command
    def fill(self, first: int, end: int) -> None:
        for number in range(first, end):
            self.items[str(number)] = Item(str(number), Decimal(number), datetime(2026, 1, 1, tzinfo=UTC), ["a"])

    @command
    def hit(self) -> None:
        self.hits += 1


def main() -> int:
    parser = argparse.ArgumentParser(description=(__doc__ or "").split(".", maxsplit=1)[0])
    parser.add_argument("--objects", type=int, default=50_000)
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--node", nargs=8, help=argparse.SUPPRESS)
    options = parser.parse_args()
    if options.node:
        asyncio.run(_node(*options.node))
        return 0
    ports = [*map(str, free_ports(6))]
    with tempfile.TemporaryDirectory(dir=Path(__file__).resolve().parent.parent) as directory:
        words = [[sys.executable, __file__, "--node", node, directory, *ports] for node in "123"]
        nodes = [subprocess.Popen(each, stdin=subprocess.PIPE, stdout=subprocess.PIPE) for each in words]
        try:
            for node in nodes:
                node.stdout.readline()
            found = asyncio.run(_measure(options, [f"http://127.0.0.1:{port}" for port in ports[3:]]))
        finally:
            for node in nodes:
                node.kill()
                node.communicate()
    print(json.dumps(found))
    return int(max(found["write_ms"]) >= WAIT_MAX_MS)


async def _node(node: str, directory: str, *ports: str) -> None:
    members = {
        at + 1: Member(raft=f"127.0.0.1:{ports[at]}", management=f"http://127.0.0.1:{ports[at + 3]}") for at in range(3)
    }
    await open_raft(
        Path(directory, node),
        node_id=int(node),
        members=members,
        state_machine=Stock(),
        config=Config(snapshot_logs_since_last=0),
        management=f"127.0.0.1:{ports[int(node) + 2]}",
    )
    print(flush=True)
    await asyncio.to_thread(sys.stdin.read)


async def _measure(options: argparse.Namespace, urls: list[str]) -> dict:
    clients = [connect(Stock, [url], timeout_s=120) for url in urls]
    for first in range(0, options.objects, STEP):
        await clients[0].fill(first, min(first + STEP, options.objects))
    for client in clients:
        await client.hit()
    async with httpx.AsyncClient(timeout=600, trust_env=False) as http:

        async def get(url: str) -> dict:
            return (await http.get(url)).raise_for_status().json()

        async def compare() -> None:
            leader = urls[(await get(f"{urls[0]}/v1/status"))["leader"] - 1]
            index = (
                (await http.post(f"{leader}/v1/barrier", json={"digest": True})).raise_for_status().json()["log_id"]["index"]
            )
            digests = {(await get(f"{url}/v1/digest?at={index}&wait=600s"))["digest"] for url in urls}
            assert len(digests) == 1, "the states differ"

        usual = await _longest_write_ms(clients, asyncio.sleep(3))
        term, begun = (await get(f"{urls[0]}/v1/status"))["term"], time.monotonic()
        return {
            "write_without_ms": usual,
            "write_ms": [await _longest_write_ms(clients, compare()) for _ in range(options.rounds)],
            "comparison_s": round((time.monotonic() - begun) / options.rounds, 1),
            "elections": (await get(f"{urls[0]}/v1/status"))["term"] - term,
        }


async def _longest_write_ms(clients: list[Stock], work) -> int:
    """Return the longest time that any client waits for a write during `work`."""
    task, waits = asyncio.create_task(work), []

    async def write(client: Stock) -> None:
        while not task.done():
            begun = time.monotonic()
            await client.hit()
            waits.append(time.monotonic() - begun)
            await asyncio.sleep(0.01)

    await asyncio.gather(task, *map(write, clients))
    return round(max(waits) * 1000)


if __name__ == "__main__":
    sys.exit(main())
