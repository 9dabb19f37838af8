"""Limits the calls that a client makes at once, and thereby its connections. Further calls wait, in their order.

Without a limit, each call opens a connection, and the handshakes of a burst delay each other until all time out. A call
keeps its slot through its retries. Renewals and polls take no slot, and releases have a queue of their own. So no burst
can cost a lock, or keep it from the next holder.
"""

from __future__ import annotations

import math
from typing import Final

from raftctl.errors import CtlError
from raftctl.keys.driver import Driver
from raftctl.keys.retries import Call

_WAIT_SHARE: Final = 0.9
"""The share of its time that a call may wait. A write that is sent later might end with an unknown outcome."""


class acquire_slot:  # noqa: N801 (like `contextlib.suppress`; a generator would cost each call more)
    """Waits for a free slot, and holds it while the block makes the call in the rest of its time.

    Raises:
        CtlError: No slot has become free in time.
    """

    def __init__(self, driver: Driver, call: Call, queue: str = "calls") -> None:
        self._driver = driver
        self._call = call
        self._semaphore = driver.get_semaphore(queue)
        self._granted = driver.event()

    async def __aenter__(self) -> Call:
        try:
            self._semaphore.request(self._granted)
            if not self._granted.is_set():
                await self._wait()
        except BaseException:
            self._semaphore.release(self._granted)
            raise
        return self._call

    async def _wait(self) -> None:
        begun = self._driver.now()
        limit_s = _WAIT_SHARE * self._call.timeout_s
        has_slot = await self._granted.wait(limit_s)
        waited_s = self._driver.now() - begun
        if not has_slot or waited_s > limit_s:
            message = f"the call was not sent: it waited {waited_s:.1f} s behind other calls of this client"
            raise CtlError("unreachable", message, hint="check the nodes, make fewer calls at once, or raise timeout_s")
        self._call.left_s = self._call.timeout_s - waited_s

    async def __aexit__(self, *_error: object) -> None:
        self._semaphore.release(self._granted)
        self._call.left_s = math.inf  # the call may be used again
