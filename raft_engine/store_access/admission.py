"""The leader's checks of a client's write: it must fit into the window of idempotency keys, and on the disks."""

from __future__ import annotations

import math

from raft_engine.store_access.reserve import Reserve
from raft_engine.store_access.window_keeper import WindowKeeper
from raft_engine.types.outcomes import Refusal, WriteOutcome


class Admission:
    """Both checks for one engine. `reserve` is None if the node keeps no reserve."""

    def __init__(self, window: WindowKeeper, reserve: Reserve | None) -> None:
        self.window = window
        self.reserve = reserve

    def admits(self, data: bytes) -> bool:
        """Return whether a write may be submitted now. If not, `admit` decides."""
        return self.window.admits(data) and (self.reserve is None or self.reserve.admits(data))

    async def admit(self, data: bytes, timeout_s: float = math.inf) -> WriteOutcome | Refusal | None:
        """Return None if a write may be submitted, which the caller must do without waiting. Otherwise return its answer.

        Raises:
            RaftError: The store cannot be read, or the engine has stopped.
        """
        answer = await self.window.admit(data, timeout_s)
        if answer is not None or self.reserve is None:
            return answer
        return await self.reserve.admit(data, timeout_s)
