"""Waits for what has no event to await, without occupying a processor."""

from __future__ import annotations

import asyncio
import time
from collections.abc import Callable

DEADLINE_S = 120.0
"""For anything that is awaited. Long, because it only matters when something is broken."""


class NotSoError(AssertionError):
    """What a test waited for did not come to be."""


def wait_until[T](attempt: Callable[[], T], what: str = "the condition", *, pause_s=0.02, pause_max_s=0.02) -> T:
    """Call `attempt` until it returns something true, and return that. Each pause is half as long again, up to a limit."""
    end = time.monotonic() + DEADLINE_S
    while not (result := attempt()):
        if time.monotonic() > end:
            raise NotSoError(f"not within {DEADLINE_S:g} s: {what}")
        time.sleep(pause_s)
        pause_s = min(pause_max_s, pause_s * 1.5)
    return result


async def until(holds) -> None:
    """Wait for what whole nodes on this event loop do after seconds."""
    async with asyncio.timeout(60):
        while not holds():  # noqa: ASYNC110 (no event for what only tests want to know)
            await asyncio.sleep(0.01)
