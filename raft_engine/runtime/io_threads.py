"""Threads for slow work: reading old log entries, writing and reading snapshots."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from concurrent.futures import Future

from raft_engine.common.system.threads import Workers
from raft_engine.storage.interface import NeedsThread

THREADS = 4
"""One thread may build a snapshot and a second thread may restore a snapshot. That always leaves a
third thread to read entries for a follower.
"""


class IoThreads:
    """Runs work in threads and passes the results to the event loop. An exception in the work or in
    its callback ends the engine.
    """

    def __init__(self, failed: Callable[[BaseException], None]) -> None:
        """Prepare for at most `THREADS` threads, which are started when they are needed."""
        self._failed = failed
        self._loop = asyncio.get_running_loop()
        self._executor = Workers(THREADS, "raft-io")
        self._abandoned = False

    def run[T](self, work: Callable[[], T], then: Callable[[T], None]) -> None:
        """Run `work` in a thread, then `then(result)` on the event loop."""

        def finished(future: Future[T]) -> None:
            if not future.cancelled():
                self._loop.call_soon_threadsafe(self._finish, lambda: then(future.result()))

        self._executor.submit(work).add_done_callback(finished)

    def soon(self, then: Callable[[], None]) -> None:
        """Call `then` in the next round of the event loop, after other pending work."""
        self._loop.call_soon(self._finish, then)

    def later(self, delay_ms: float, then: Callable[[], None]) -> None:
        """Call `then` on the event loop after `delay_ms`."""
        self._loop.call_later(delay_ms / 1000, self._finish, then)

    def abandon(self) -> None:
        """Ignore all further results."""
        self._abandoned = True

    def stop(self) -> None:
        """Wait for running work and drop queued work. Blocks."""
        self._executor.shutdown(wait=True, cancel_futures=True)

    def _finish(self, then: Callable[[], None]) -> None:
        if self._abandoned:
            return
        try:
            then()
        except Exception as error:  # noqa: BLE001 (reported as the engine's end)
            self._failed(error)


def off_the_loop[T](call: Callable[[], T]) -> T:
    """Return the result of a call of the state machine. If the call raises `NeedsThread`, repeat it
    in a thread. This function blocks.
    """
    try:
        return call()
    except NeedsThread:
        with Workers(1, "raft-view") as workers:
            return workers.submit(call).result()
