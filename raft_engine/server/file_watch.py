"""Watches the files that a running node reads again: settings, tokens and certificates.

These files may be on a mount that stalls, so no call touches them on the event loop. The loop's
default executor is avoided too, because the engine needs that executor's threads, and the process
waits for them when it ends.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Sequence
from pathlib import Path
from typing import Any, Final, NoReturn

from raft_engine.common.system.file_stamp import Stamp, stamp_of
from raft_engine.common.system.threads import Workers, in_daemon_thread
from raft_engine.errors import ConfigError

CHECK_INTERVAL_S: Final = 1.0
STALLED_AFTER_S: Final = 10.0


class FileWatch:
    """Detects changes of a group of files, also behind links, and reads them in a thread.

    At most one thread is in use, however long the file system stalls.
    """

    def __init__(self) -> None:
        self._stamps: dict[Path, Stamp] | None = None
        """The state of the files at the last `read`."""
        self._call: asyncio.Future[Any] | None = None
        """The latest call in a thread. It stays unfinished while the file system stalls."""
        self._one_at_a_time = asyncio.Lock()
        self._worker: Workers | None = None
        """The thread of `keep_checking`. Without it, each call gets a new thread."""

    async def keep_checking(self, check: Callable[[], Awaitable[None]]) -> None:
        """Call `check` every `CHECK_INTERVAL_S`, until cancelled.

        All checks share one thread. If a new thread gets no memory for its first frame, CPython's
        `Thread.start` never returns, so a short lack of memory would block the event loop for good.
        """
        self._worker = worker = Workers(1, "raft-files")
        try:
            while True:
                await asyncio.sleep(CHECK_INTERVAL_S)
                await check()
        finally:
            self._worker = None
            worker.shutdown(wait=False)

    async def has_changed(self, paths: Sequence[Path]) -> bool:
        """Return whether the files must be read. That is the case if they have changed since the
        last `read`, if they were never read, or if they do not respond. `read` then reports files
        that do not respond.
        """
        try:
            return await self._run(paths, lambda: _stamps_of(paths)) != self._stamps
        except ConfigError:
            return True

    async def read[T](self, paths: Sequence[Path], load: Callable[[], T]) -> T:
        """Return the result of `load`, which reads the files and is called in a thread.

        Raises:
            ConfigError: The files do not respond. Errors of `load` are passed on.
        """
        # Before the files are read, so that a change during the read is detected.
        self._stamps = await self._run(paths, lambda: _stamps_of(paths))
        return await self._run(paths, load)

    def forget(self) -> None:
        """Make the files count as changed."""
        self._stamps = None

    async def _run[T](self, paths: Sequence[Path], function: Callable[[], T]) -> T:
        """Call `function` in a thread. Raise `ConfigError` if this call stalls, or an earlier one still does."""
        async with self._one_at_a_time:
            if self._call is not None and not self._call.done():
                self._fail_as_stalled(paths)
            call = self._worker.call(function) if self._worker else in_daemon_thread(function, "raft-files")
            self._call = call
            done, _ = await asyncio.wait([call], timeout=STALLED_AFTER_S)
            if not done:
                self._fail_as_stalled(paths)
            return call.result()

    def _fail_as_stalled(self, paths: Sequence[Path]) -> NoReturn:
        self.forget()  # so that the next check reads the files
        names = ", ".join(map(str, paths))
        raise ConfigError(f"{names} cannot be read: the file system has not responded for {STALLED_AFTER_S:g} s")


def _stamps_of(paths: Sequence[Path]) -> dict[Path, Stamp]:
    return {path: stamp_of(path) for path in paths}
