"""Limits the calls that a client makes at once, and thereby its connections. Further calls wait, in their order.

Without a limit, each call opens a connection, and the handshakes of a burst delay each other until all time out. A call
keeps its slot through its retries. Renewals and polls take no slot, and releases have a queue of their own. So no burst
can cost a lock, or keep it from the next holder.
"""

from __future__ import annotations

import math
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from typing import Final

from raftctl.errors import CtlError
from raftctl.keys.driver import Driver
from raftctl.keys.retries import Call

_WAIT_SHARE: Final = 0.9
"""The share of its time that a call may wait. A write that is sent later might end with an unknown outcome."""


@asynccontextmanager
async def acquire_slot(driver: Driver, call: Call, queue: str = "calls") -> AsyncIterator[Call]:
    """Wait for a free slot, and hold it while the block makes the call in the rest of its time.

    Raises:
        CtlError: No slot has become free in time.
    """
    semaphore = await driver.get_semaphore(queue)
    granted = driver.event()
    begun = driver.now()
    limit_s = _WAIT_SHARE * call.timeout_s
    try:
        semaphore.request(granted)
        if not granted.is_set():
            has_slot = await granted.wait(limit_s)
            waited_s = driver.now() - begun
            if not has_slot or waited_s > limit_s:
                message = f"the call was not sent: it waited {waited_s:.1f} s behind other calls of this client"
                raise CtlError("unreachable", message, hint="check the nodes, make fewer calls at once, or raise timeout_s")
            call.left_s = call.timeout_s - waited_s
        yield call
    finally:
        semaphore.release(granted)
        call.left_s = math.inf  # the call may be used again
