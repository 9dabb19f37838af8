"""Threads for slow work: reading old log entries, writing and reading snapshots.

The standard library shuts down its worker threads when a program's main thread ends, even if other
threads still run. The threads of this module continue in that case. See
`concurrent.futures.thread`.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from concurrent.futures import Future, ThreadPoolExecutor
from queue import Empty, SimpleQueue
from threading import Lock, Semaphore, Thread
from typing import Any, ParamSpec, TypeVar

from raft_engine.storage.interface import NeedsThread

T = TypeVar("T")
P = ParamSpec("P")

THREADS = 4
"""One thread may build a snapshot and a second thread may restore a snapshot. That always leaves a
third thread to read entries for a follower.
"""


class Workers(ThreadPoolExecutor):
    """An executor that works until `shutdown`, or until the process ends."""

    def __init__(self, count: int, name: str) -> None:
        """Prepare for at most `count` threads, which are started when they are needed."""
        super().__init__(count, thread_name_prefix=name)
        self._count = count
        self._name = name
        self._jobs: SimpleQueue[tuple[Future[Any], Callable[[], Any]] | None] = SimpleQueue()
        self._idle = Semaphore(0)
        self._started: list[Thread] = []
        self._gate = Lock()
        self._is_over = False

    def submit(self, fn: Callable[P, T], /, *args: P.args, **kwargs: P.kwargs) -> Future[T]:
        future: Future[T] = Future()
        with self._gate:
            if self._is_over:
                raise RuntimeError("the I/O threads were shut down")
            if not self._idle.acquire(blocking=False) and len(self._started) < self._count:
                thread = Thread(target=self._work, name=f"{self._name}-{len(self._started)}", daemon=True)
                thread.start()  # fails at a limit on memory or tasks, which must leave no trace
                self._started.append(thread)
            self._jobs.put((future, lambda: fn(*args, **kwargs)))
        return future

    def call(self, function: Callable[[], T]) -> asyncio.Future[T]:
        """Submit a call for the running event loop, which need not await the result."""
        future = asyncio.wrap_future(self.submit(function))
        future.add_done_callback(lambda done: done.cancelled() or done.exception())
        return future

    def _work(self) -> None:
        while (job := self._jobs.get()) is not None:
            future, run = job
            if future.set_running_or_notify_cancel():
                try:
                    result = run()
                except BaseException as error:  # noqa: BLE001 (reported by the future)
                    future.set_exception(error)
                else:
                    future.set_result(result)
                    del result
            del future, run, job  # an idle thread keeps nothing alive
            self._idle.release()

    def shutdown(self, wait: bool = True, *, cancel_futures: bool = False) -> None:
        """End the threads after all submitted work is done, unless that work is cancelled."""
        with self._gate:
            if not self._is_over:
                self._is_over = True
                if cancel_futures:
                    self._cancel_all()
                for _ in self._started:
                    self._jobs.put(None)
        if wait:
            for thread in self._started:
                thread.join()

    def _cancel_all(self) -> None:
        try:
            while (job := self._jobs.get_nowait()) is not None:
                job[0].cancel()
                job[0].set_running_or_notify_cancel()
        except Empty:
            return


class IoThreads:
    """Runs work in threads and passes the results to the event loop. An exception in the work or in
    its callback ends the engine.
    """

    def __init__(self, failed: Callable[[BaseException], None]) -> None:
        """Prepare for at most `count` threads, which are started when they are needed."""
        self._failed = failed
        self._loop = asyncio.get_running_loop()
        self._executor = Workers(THREADS, "raft-io")
        self._abandoned = False

    def run(self, work: Callable[[], T], then: Callable[[T], None]) -> None:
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


def off_the_loop(call: Callable[[], T]) -> T:
    """Return the result of a call of the state machine. If the call raises `NeedsThread`, repeat it
    in a thread. This function blocks.
    """
    try:
        return call()
    except NeedsThread:
        with Workers(1, "raft-view") as workers:
            return workers.submit(call).result()


def in_daemon_thread(function: Callable[[], T], name: str) -> asyncio.Future[T]:
    """Start a call that may never return, in a thread that nothing else needs or waits for."""
    workers = Workers(1, name)
    future = workers.call(function)
    workers.shutdown(wait=False)
    return future
