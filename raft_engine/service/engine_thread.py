"""A thread with an event loop only for the engine, so that a busy application does not delay
heartbeats.
"""

from __future__ import annotations

import asyncio
import os
import sys
from collections.abc import Callable, Coroutine
from contextlib import suppress
from threading import Thread, current_thread
from typing import Any

lazy import uvloop

from raft_engine.errors import ConfigError
from raft_engine.runtime.cross_thread import awaited_result_of, check_process, result_of, submit

GRACE_S = 0.5
"""How long the remaining tasks get to finish after `stop`, before they are cancelled."""


class EngineThread:
    """A daemon thread with an event loop, which runs until `stop`."""

    def __init__(self) -> None:
        """Start the thread.

        Raises:
            ConfigError: Gevent or eventlet has replaced threads in this process.
        """
        _refuse_greenlets()
        self._process = os.getpid()
        self._stopping = asyncio.Event()
        self._loop = uvloop.new_event_loop()
        self._thread = Thread(target=self._serve_until_stopped, name="raft-engine", daemon=True)
        self._thread.start()

    def _serve_until_stopped(self) -> None:
        asyncio.set_event_loop(self._loop)
        self._loop.run_until_complete(self._stopping.wait())
        remaining_tasks = asyncio.all_tasks(self._loop)
        if remaining_tasks:  # the loop runs until each task has ended, so that each waiting caller gets an outcome
            _, remaining_tasks = self._loop.run_until_complete(asyncio.wait(remaining_tasks, timeout=GRACE_S))
        for task in remaining_tasks:
            task.cancel()
        if remaining_tasks:
            self._loop.run_until_complete(asyncio.wait(remaining_tasks))
        self._loop.close()

    def call[T](self, work: Callable[[], Coroutine[Any, Any, T]]) -> T:
        """Run `work` on the engine's loop, and block until its result is known.

        Raises:
            Stopped: The loop has stopped.
            RuntimeError: The call could never be answered.
        """
        check_process(self._process)
        if current_thread() is self._thread:
            raise RuntimeError(
                "a blocking call in the engine's own thread would wait for itself; in a state machine or a function "
                "passed to read(), use the state directly; in raft.run(), await the handle that the function receives"
            )
        future = submit(work, self._loop)
        try:
            return result_of(future, self._loop.is_closed)
        except BaseException:
            future.cancel()  # Ctrl-C
            raise

    async def run[T](self, work: Callable[[], Coroutine[Any, Any, T]]) -> T:
        """Run `work` on the engine's loop, and await its result. This is `call` for a coroutine on another loop.

        Raises:
            Stopped: The loop has stopped.
        """
        return await awaited_result_of(submit(work, self._loop), self._loop.is_closed)

    def stop(self) -> None:
        """Give the remaining tasks `GRACE_S` to finish, cancel them, and stop the loop and the thread.

        This blocks. Several threads may call it at once.
        """
        with suppress(RuntimeError):  # the loop is closed
            self._loop.call_soon_threadsafe(self._stopping.set)
        self._thread.join()


def _refuse_greenlets() -> None:
    """Check that threads are real threads.

    Raises:
        ConfigError: The engine's loop would run in a greenlet, and block all other greenlets.
    """
    gevent = sys.modules.get("gevent.monkey")
    eventlet = sys.modules.get("eventlet.patcher")
    if (gevent and gevent.is_module_patched("threading")) or (eventlet and eventlet.is_monkey_patched("thread")):
        raise ConfigError(
            "the engine needs a real thread, and gevent or eventlet has replaced threads in this process; "
            "run the node with raft-engine serve --config FILE --state-machine Shared, and use raft_engine.sync.connect here"
        )
