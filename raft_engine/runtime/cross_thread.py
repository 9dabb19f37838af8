"""Use of an engine from other event loops or threads. The coroutines of `Raft` may be awaited on any
loop. A method that needs the engine's thread raises an error elsewhere, which names the alternative.
"""

from __future__ import annotations

import asyncio
import inspect
import os
from collections.abc import Callable, Coroutine
from concurrent.futures import CancelledError, Future
from contextlib import suppress
from threading import get_ident
from typing import Any

from raft_engine.errors import Stopped
from raft_engine.runtime.deadlines import Deadlines

_OVER = "the event loop on which this engine was opened has ended, so the engine has stopped"
_FORKED = (
    "this process was forked from the one that opened the engine, and has no engine; "
    "use raft_engine.connect here, or raft_engine.sync.connect without asyncio"
)
_CHECK_EVERY_S = 0.1
_CHECK_EVERY_MAX_S = 5.0


class Home:
    """The event loop on which an engine runs."""

    def __init__(self) -> None:
        self.loop = asyncio.get_running_loop()
        self.thread = get_ident()
        self.process = os.getpid()
        self.deadlines = Deadlines(self.loop)

    @property
    def is_here(self) -> bool:
        """Whether the current thread is the engine's thread."""
        return get_ident() == self.thread

    @property
    def is_elsewhere(self) -> bool:
        """Whether the engine runs in another thread. False when its loop has ended, because nothing
        changes any more.
        """
        return get_ident() != self.thread and self.loop.is_running()

    @property
    def is_current(self) -> bool:
        """Whether the calling coroutine runs on the engine's event loop."""
        return asyncio.get_running_loop() is self.loop

    def check(self, instead: str) -> None:
        """Check that the caller runs in the engine's thread. The error tells it to use `instead`.

        Raises:
            RuntimeError: The caller runs in another thread.
        """
        if get_ident() != self.thread:
            raise RuntimeError(f"the engine runs on the event loop of another thread; from here, use {instead}")

    def tell[T](self, act: Callable[[T], None], value: T) -> None:
        """Call `act` with `value` on the engine's event loop, unless it is closed. Another thread does not wait."""
        if self.is_elsewhere:
            with suppress(RuntimeError):  # the loop has just been closed
                self.loop.call_soon_threadsafe(act, value)
        elif not self.loop.is_closed():
            act(value)

    async def run[T](self, work: Callable[[], Coroutine[Any, Any, T]]) -> T:
        """Return the result of `work`, which runs on the engine's event loop.

        Raises:
            Stopped: The engine's loop no longer runs.
        """
        check_process(self.process)
        if not self.loop.is_running():
            raise Stopped(_OVER)
        return await awaited_result_of(submit(work, self.loop), lambda: not self.loop.is_running())

    def ask[T](self, look: Callable[[], T]) -> T:
        """Return the result of `look`, which runs on the engine's event loop. Call this method from
        another thread. The call blocks for one turn of the engine's loop.

        Raises:
            Stopped: The engine's loop no longer runs.
        """
        check_process(self.process)
        if not self.loop.is_running():
            raise Stopped(_OVER)
        answer: Future[T] = Future()

        def on_loop() -> None:
            if answer.set_running_or_notify_cancel():
                try:
                    answer.set_result(look())
                except Exception as error:  # noqa: BLE001 (raised in the caller)
                    answer.set_exception(error)

        with suppress(RuntimeError):  # the loop has just been closed
            self.loop.call_soon_threadsafe(on_loop)
        return result_of(answer, lambda: not self.loop.is_running())


def check_process(process: int) -> None:
    """Check that the caller runs in `process`.

    Raises:
        RuntimeError: The caller is a forked child, in which the parent's event loops do not run.
    """
    if os.getpid() != process:
        raise RuntimeError(_FORKED)


def submit[T](work: Callable[[], Coroutine[Any, Any, T]], loop: asyncio.AbstractEventLoop) -> Future[T]:
    """Start `work` on the loop of another thread.

    Raises:
        Stopped: That loop is closed.
    """

    async def run() -> T:
        return await work()

    def close_if_dropped(_future: Future[T]) -> None:
        """Prevent the warning about a coroutine that was never awaited, if the loop was closed before it could start."""
        if loop.is_closed() and inspect.getcoroutinestate(coroutine) == inspect.CORO_CREATED:
            coroutine.close()

    coroutine = run()
    try:
        future = asyncio.run_coroutine_threadsafe(coroutine, loop)
    except RuntimeError:
        coroutine.close()
        raise Stopped(_OVER) from None
    future.add_done_callback(close_if_dropped)
    return future


async def awaited_result_of[T](future: Future[T], has_ended: Callable[[], bool]) -> T:
    """Like `result_of`, but without blocking. Cancelling the caller cancels the work."""
    loop = asyncio.get_running_loop()
    done = asyncio.Event()
    timer: asyncio.TimerHandle

    def wake(_future: Future[T]) -> None:
        with suppress(RuntimeError):  # the caller's loop is closed
            loop.call_soon_threadsafe(done.set)

    def check(pause_s: float) -> None:
        """Wake the caller if the other loop has ended, or else check again after `pause_s`."""
        nonlocal timer
        if has_ended():
            done.set()
        else:
            timer = loop.call_later(pause_s, check, min(2 * pause_s, _CHECK_EVERY_MAX_S))

    timer = loop.call_later(_CHECK_EVERY_S, check, _CHECK_EVERY_S)
    future.add_done_callback(wake)
    try:
        await done.wait()
    finally:
        timer.cancel()
        future.cancel()  # if the other loop has ended without a result, this makes `_result` raise `Stopped`
    return _result(future)


def _result[T](future: Future[T]) -> T:
    if future.cancelled():
        raise Stopped(_OVER)
    return future.result()


def result_of[T](future: Future[T], has_ended: Callable[[], bool]) -> T:
    """Wait for work that was passed to an event loop.

    A loop that ends drops such work silently, so `has_ended` is asked from time to time.

    Raises:
        Stopped: The loop has ended without doing the work.
    """
    while not future.done():
        try:
            future.exception(_CHECK_EVERY_S)  # unlike `result`, `exception` does not raise a TimeoutError of the work itself
        except TimeoutError:
            if has_ended():
                future.cancel()
        except CancelledError:
            break
    return _result(future)
