"""Three processes share a large dict, and each takes a snapshot. Prints as JSON the longest stall of
an application's event loop, by the clock and in processor time, the number of elections, and how
long a write waited.

    snapshot_stall.py [--items 1000000] [--records]
"""

from __future__ import annotations

import argparse
import asyncio
import json
import subprocess
import sys
import tempfile
import time
from pathlib import Path

from raft_engine import Config, open_raft
from raft_engine.recipes import Shared, command

STEP = 2000


class Users(Shared):
    @command
    def fill(self, first: int, *, as_records: bool) -> None:
        for number in range(first, first + STEP):
            value = {"id": number, "name": "user"} if as_records else number
            self.dict_set("users", f"user-{number * 7919 % 100_000_007:09}", value)


def main() -> int:
    parser = argparse.ArgumentParser(description=(__doc__ or "").split(".", maxsplit=1)[0])
    parser.add_argument("--items", type=int, default=1_000_000)
    parser.add_argument("--records", action="store_true", help="values are small dicts, not numbers")
    parser.add_argument("--node", nargs=5, help=argparse.SUPPRESS)
    options = parser.parse_args()
    if options.node:
        asyncio.run(_node(options, *options.node))
        return 0
    from systems import free_ports

    ports = [*map(str, free_ports(3))]
    with tempfile.TemporaryDirectory(dir=Path(__file__).resolve().parent.parent) as directory:
        words = [[sys.executable, *sys.argv, "--node", node, directory, *ports] for node in "123"]
        nodes = [subprocess.Popen(each, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True) for each in words]
        try:
            found = [json.loads(node.stdout.readline()) for node in nodes]
        finally:
            for node in nodes:
                node.kill()
                node.communicate()
    print(json.dumps({name: max(each[name] for each in found) for name in found[0]}))
    return 0


async def _node(options: argparse.Namespace, node: str, directory: str, *ports: str) -> None:
    members = {number: f"127.0.0.1:{port}" for number, port in enumerate(ports, start=1)}
    users, config = Users(), Config(snapshot_logs_since_last=0)
    raft = await open_raft(Path(directory, node), node_id=int(node), members=members, state_machine=users, config=config)
    if node == "1":
        for first in range(0, options.items, STEP):
            await users.fill(first, as_records=options.records)
    await raft.wait(600).metrics(lambda _: len(users.dicts.get("users", ())) >= options.items, "all items")
    await users.counter("hits").add()
    term, begun = raft.metrics().term, time.monotonic()
    snapshot = asyncio.create_task(raft.trigger.snapshot(wait_s=600))

    async def longest(step, clock) -> float:
        found = 0.0
        while not snapshot.done():
            before = clock()
            await step()
            found = max(found, clock() - before)
            await asyncio.sleep(0)
        return round(found * 1000, 1)

    stall, busy, write = await asyncio.gather(
        longest(lambda: asyncio.sleep(0.001), time.monotonic),
        longest(lambda: asyncio.sleep(0.001), time.process_time),
        longest(users.counter("hits").add, time.monotonic),
    )
    await snapshot
    figures = {"stall_ms": stall, "stall_cpu_ms": busy, "write_ms": write, "elections": raft.metrics().term - term}
    print(json.dumps({**figures, "snapshot_s": round(time.monotonic() - begun, 2)}), flush=True)
    await asyncio.to_thread(sys.stdin.read)  # the others still need this member


if __name__ == "__main__":
    sys.exit(main())
