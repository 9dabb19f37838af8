"""Compares a put through the client for keys with the same request through a bare httpx client.

One node answers, because more would add the same time to both sides and hide the client's cost. The two sides take
turns with every request, so that both meet the same noise.
"""

from __future__ import annotations

import argparse
import asyncio
import os
import statistics
import sys
import time
from collections.abc import Awaitable, Callable

import httpx
from systems import NO_TLS, TLS_EVERYWHERE, Ours

from raftctl.keys import AsyncKeys, Keys

RATIO_MAX = 1.2
VALUE = b"v" * 256
WARM_UP = 100


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--puts", type=int, default=2000, help="the number of puts of each side in each row")
    puts = parser.parse_args().puts
    ratios = []
    for tls in (NO_TLS, TLS_EVERYWHERE):
        with Ours(nodes=1, tls=tls) as node:
            node.leader()
            for name, measure in (("threads", _blocking), ("asyncio", _awaited)):
                ours_s, bare_s = asyncio.run(measure(node, puts))
                ratios.append(ours_s / bare_s)
                times = f"{ours_s * 1e6:,.0f} µs, and {bare_s * 1e6:,.0f} µs with bare httpx"
                print(f"{name}, {node.scheme}: {times}: {ratios[-1]:.2f}, wanted ≤ {RATIO_MAX}")
    sys.exit(max(ratios) > RATIO_MAX)


async def _blocking(node: Ours, puts: int) -> list[float]:
    async def ours() -> None:
        keys.put("key", VALUE)

    async def bare() -> None:
        client.put(_target(node), content=VALUE, headers=_headers()).raise_for_status()  # noqa: ASYNC212 (alone on its loop)

    with (
        Keys(node.urls, ca_file=node.ca_file if node.context else None) as keys,
        httpx.Client(verify=node.context or True, trust_env=False) as client,
    ):
        return await _medians_s(ours, bare, puts=puts)


async def _awaited(node: Ours, puts: int) -> list[float]:
    async def ours() -> None:
        await keys.put("key", VALUE)

    async def bare() -> None:
        (await client.put(_target(node), content=VALUE, headers=_headers())).raise_for_status()

    async with (
        AsyncKeys(node.urls, ca_file=node.ca_file if node.context else None) as keys,
        httpx.AsyncClient(verify=node.context or True, trust_env=False) as client,
    ):
        return await _medians_s(ours, bare, puts=puts)


def _target(node: Ours) -> str:
    return f"{node.urls[0]}/v1/kv/key?forward=proxy&timeout=1600ms"


def _headers() -> dict[str, str]:
    return {"idempotency-key": os.urandom(16).hex()}


async def _medians_s(*sides: Callable[[], Awaitable[None]], puts: int) -> list[float]:
    times: list[list[float]] = [[] for _ in sides]
    for _ in range(WARM_UP + puts):
        for put, taken in zip(sides, times, strict=True):
            begun = time.perf_counter()
            await put()
            taken.append(time.perf_counter() - begun)
    return [statistics.median(taken[WARM_UP:]) for taken in times]


if __name__ == "__main__":
    main()
