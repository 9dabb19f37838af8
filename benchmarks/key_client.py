"""Prints the CPU time of a read through `Keys`, `AsyncKeys` and a bare `http.client`, as JSON and in microseconds.

The group `everyday` runs it with the arguments URL KEY CALLS, once for each version of the client. The three take short
turns, so that all meet the same noise.
"""

from __future__ import annotations

import asyncio
import http.client
import json
import sys
import time
from collections.abc import Awaitable, Callable
from contextlib import closing
from urllib.parse import urlsplit

from raftctl.keys import AsyncKeys, Keys

TASKS = 16
TURNS = 5


async def measure(url: str, key: str, calls: int) -> dict[str, float]:
    each = max(1, calls // TURNS // TASKS)

    async def bare() -> None:
        for _ in range(TASKS * each):
            connection.request("GET", f"/v1/kv/{key}")
            assert connection.getresponse().read()

    async def blocking() -> None:
        for _ in range(TASKS * each):
            assert keys.get(key)

    async def task() -> None:
        for _ in range(each):
            assert await awaited_keys.get(key)

    async def awaited() -> None:
        await asyncio.gather(*(task() for _ in range(TASKS)))

    clients: dict[str, Callable[[], Awaitable[None]]] = {"http.client": bare, "Keys": blocking, "AsyncKeys": awaited}
    used_us = dict.fromkeys(clients, 0.0)
    with closing(http.client.HTTPConnection(urlsplit(url).netloc)) as connection, Keys(url) as keys:
        async with AsyncKeys(url) as awaited_keys:
            for read in clients.values():
                await read()  # opens the connections
            for name, read in [*clients.items()] * TURNS:
                begun = time.process_time()
                await read()
                used_us[name] += 1e6 * (time.process_time() - begun) / (TURNS * TASKS * each)
    return used_us


if __name__ == "__main__":
    print(json.dumps(asyncio.run(measure(sys.argv[1], sys.argv[2], int(sys.argv[3])))))
