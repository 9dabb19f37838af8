"""Awaits on behalf of the fast path, because a compiled module may not await (setup.py)."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable


def wait_in_task[T](
    call: Callable[[], Awaitable[T]], on_result: Callable[[T], None], on_error: Callable[[Exception], None]
) -> asyncio.Task[None]:
    """Start a task that awaits `call()`, and passes on its result or its error before anything else runs.

    If the task is cancelled, it calls neither function.
    """

    async def wait() -> None:
        try:
            result = await call()
        except Exception as error:  # noqa: BLE001 (everything has an answer)
            on_error(error)
        else:
            on_result(result)

    return asyncio.create_task(wait())
