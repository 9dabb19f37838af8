"""Compares a put through the client for keys with the same request through a bare httpx client.

One node answers, because more would add the same time to both sides and hide the client's cost. The two sides take
turns with every request, so that both meet the same noise.

A further row compares as many puts in one `asyncio.gather` with the same puts made 16 at a time.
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
GATHERED_RATIO_MAX = 1.3
FEW = 16
ROUNDS = 3
VALUE = b"v" * 256
WARM_UP = 100


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--puts", type=int, default=2000, help="the number of puts of each side in each row")
    puts = parser.parse_args().puts
    is_met = []
    for tls in (NO_TLS, TLS_EVERYWHERE):
        with Ours(nodes=1, tls=tls) as node:
            node.leader()
            for name, measure in (("threads", _blocking), ("asyncio", _awaited)):
                ours_s, bare_s = asyncio.run(measure(node, puts))
                times = f"{ours_s * 1e6:,.0f} µs, and {bare_s * 1e6:,.0f} µs with bare httpx"
                is_met.append(_report(f"{name}, {node.scheme}: {times}", ours_s / bare_s, RATIO_MAX))
            all_s, few_s = asyncio.run(_gathered(node, puts))
            times = f"{all_s:.2f} s, and {few_s:.2f} s with {FEW} at a time"
            is_met.append(_report(f"{puts:,} gathered, {node.scheme}: {times}", all_s / few_s, GATHERED_RATIO_MAX))
    sys.exit(not all(is_met))


def _report(row: str, ratio: float, ratio_max: float) -> bool:
    print(f"{row}: {ratio:.2f}, wanted ≤ {ratio_max}")
    return ratio <= ratio_max


async def _gathered(node: Ours, puts: int) -> list[float]:
    """Return the median times of both sides. Each round begins without connections."""

    async def time_s(at_once: int) -> float:
        limit = asyncio.Semaphore(at_once)

        async def put(number: int) -> None:
            async with limit:
                await keys.put(f"key/{number}", VALUE)

        async with AsyncKeys(node.urls, ca_file=node.ca_file if node.context else None, timeout_s=600) as keys:
            begun = time.perf_counter()
            await asyncio.gather(*map(put, range(puts)))
            return time.perf_counter() - begun

    rounds = [(await time_s(puts), await time_s(FEW)) for _ in range(ROUNDS)]
    return [statistics.median(side) for side in zip(*rounds, strict=True)]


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
