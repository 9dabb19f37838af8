"""Waits for what whole nodes in this process do after seconds, without occupying a processor."""

from __future__ import annotations

import asyncio


async def until(holds) -> None:
    async with asyncio.timeout(60):
        while not holds():  # noqa: ASYNC110 (no event for what only tests want to know)
            await asyncio.sleep(0.01)
