"""Decides whether and when a node tries again after its disk has failed."""

from __future__ import annotations

import asyncio
import logging
import os
import time
from collections.abc import Awaitable, Callable

from raft_engine.common.system.tasks import Tasks
from raft_engine.errors import StorageFailed

PAUSE_MIN_S = 1.0
PAUSE_MAX_S = 30.0
CALM_S = 30.0
"""A failure this long after the last attempt counts as a new one, and gets the shortest pause."""
_NO_SPACE = ("ENOSPC", "EDQUOT", "SQLITE_FULL", "SQLITE_IOERR_SHMSIZE")
STAY_HINT = "to free the space of the log, start the node with RAFT_ENGINE_STAY_ON_FULL_DISK=1, and purge its log"

logger = logging.getLogger("raft_engine.node")


class StateMachineFullError(StorageFailed):
    """An application's state machine has found no space. Its own exception is the cause.

    The log may be purged even without `may_pass`, because the snapshot was durable before this failure.
    """


def stays_on_full_disk() -> bool:
    """Return whether the environment asks the node to wait for space instead of giving up."""
    return os.environ.get("RAFT_ENGINE_STAY_ON_FULL_DISK") == "1"


def may_pass(error: BaseException | None) -> bool:
    """Return whether the engine is started again after this error."""
    return isinstance(error, StorageFailed) and error.may_pass


def is_disk_full(error: BaseException | None) -> bool:
    """Return whether a write has found no space. A failed sync does not count, because it may have lost data."""
    if isinstance(error, StateMachineFullError):
        return True
    return isinstance(error, StorageFailed) and error.may_pass and error.error_name in _NO_SPACE


class Pauses:
    """The pauses between attempts to start the engine. Each is twice as long as the previous one.

    A successful start does not reset them, because an engine may start well and fail a moment later.
    """

    def __init__(self) -> None:
        self._pause_s = 0.0
        self._calm_at = 0.0
        """The time from which a failure counts as a new one."""

    def reset(self) -> None:
        """Make the next pause the shortest one."""
        self._calm_at = 0.0

    def next_s(self) -> float:
        """Return the pause before the next attempt."""
        now = time.monotonic()
        self._pause_s = PAUSE_MIN_S if now >= self._calm_at else min(2 * self._pause_s, PAUSE_MAX_S)
        self._calm_at = now + self._pause_s + CALM_S
        return self._pause_s


class Retries:
    """The planned start of a failed engine. An operator's stop or wipe calls it off.

    Args:
        start: Tries to start the engine. After a failure it may call `plan` again.
    """

    def __init__(self, tasks: Tasks, start: Callable[[], Awaitable[None]]) -> None:
        self.pauses = Pauses()
        self._tasks = tasks
        self._start = start
        self._planned: asyncio.Task[None] | None = None

    def plan(self) -> None:
        """Plan one start after the next pause."""
        self._planned = self._tasks.start(self._start_after(self.pauses.next_s()))

    async def _start_after(self, pause_s: float) -> None:
        logger.warning("the engine will try to start again in %g s", pause_s)
        await asyncio.sleep(pause_s)
        await self._start()

    def cancel(self) -> None:
        """Call off the planned start. The caller holds the member's lock, so no start is interrupted.

        A retry gets here too, through its own start, and must not cancel itself.
        """
        if self._planned is not None and self._planned is not asyncio.current_task():
            self._planned.cancel()
