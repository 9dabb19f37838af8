"""The engine's own threads for blocking calls.

The engine never uses the default executor of an event loop, which an application may fill with its
jobs. The standard library also shuts down its worker threads when a program's main thread ends, even
if other threads still run. The threads of this module continue in that case. See
`concurrent.futures.thread`.
"""

from __future__ import annotations

import asyncio
import contextvars
import weakref
from collections.abc import Callable
from concurrent.futures import Future, ThreadPoolExecutor
from queue import Empty, SimpleQueue
from threading import RLock, Thread
from typing import Any

THREADS_PER_LOOP = 16
_workers: weakref.WeakKeyDictionary[asyncio.AbstractEventLoop, Workers] = weakref.WeakKeyDictionary()


class Workers(ThreadPoolExecutor):
    """An executor that works until `shutdown`, or until the process ends.

    It uses none of the threads and queues of `ThreadPoolExecutor`, which stop when the main thread ends.
    """

    def __init__(self, count: int, name: str) -> None:
        """Prepare for at most `count` threads, which are started when they are needed."""
        super().__init__(count, thread_name_prefix=name)
        self._count = count
        self._name = name
        self._jobs: SimpleQueue[tuple[Future[Any], Callable[[], Any]] | None] = SimpleQueue()
        """Each job is a future and the call that gives its result. A None ends the thread that takes it."""
        self._unfinished = 0
        """The number of jobs that are queued or running."""
        self._started: list[Thread] = []
        self._gate = RLock()  # the garbage collector may call `shutdown` in any thread
        self._is_over = False

    def submit[**P, T](self, fn: Callable[P, T], /, *args: P.args, **kwargs: P.kwargs) -> Future[T]:
        future: Future[T] = Future()
        with self._gate:
            if self._is_over:
                raise RuntimeError("the I/O threads were shut down")
            has_idle_thread = len(self._started) > self._unfinished
            if not has_idle_thread and len(self._started) < self._count:
                self._add_thread()
            self._unfinished += 1
            self._jobs.put((future, lambda: fn(*args, **kwargs)))
        return future

    def _add_thread(self) -> None:
        """Start a thread. That fails at a limit on memory or tasks, and while the interpreter exits.
        The existing threads then do the work, if there are any.
        """
        thread = Thread(target=self._work, name=f"{self._name}-{len(self._started)}", daemon=True)
        try:
            thread.start()
            self._started.append(thread)
        except RuntimeError:
            if not self._started:
                raise

    def call[T](self, function: Callable[[], T]) -> asyncio.Future[T]:
        """Submit a call for the running event loop, which need not await the result."""
        future = asyncio.wrap_future(self.submit(function))
        # Retrieve the exception, or asyncio would log it if the future is never awaited.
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
            with self._gate:
                self._unfinished -= 1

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
                future, _ = job
                future.cancel()
                future.set_running_or_notify_cancel()  # wakes the callers of `concurrent.futures.wait`
        except Empty:
            return


async def in_thread[**P, T](function: Callable[P, T], /, *args: P.args, **kwargs: P.kwargs) -> T:
    """Do what `asyncio.to_thread` does, in threads that only the engines of this event loop use."""
    loop = asyncio.get_running_loop()
    context = contextvars.copy_context()
    if loop not in _workers:
        _workers[loop] = Workers(THREADS_PER_LOOP, "raft-worker")
        finalizer = weakref.finalize(loop, _workers[loop].shutdown, wait=False)
        finalizer.atexit = False  # a node that stops while the interpreter exits still needs these threads
    return await loop.run_in_executor(_workers[loop], lambda: context.run(function, *args, **kwargs))


async def finish_in_thread[**P, T](function: Callable[P, T], /, *args: P.args, **kwargs: P.kwargs) -> T:
    """Do what `in_thread` does, but let a cancellation wait for the call, so that its files are not released under it."""
    work = asyncio.ensure_future(in_thread(function, *args, **kwargs))
    try:
        return await asyncio.shield(work)
    finally:
        await asyncio.wait([work])


def release_threads() -> None:
    """Let the threads of `in_thread` end after their work. A later call starts new threads."""
    if workers := _workers.pop(asyncio.get_running_loop(), None):
        workers.shutdown(wait=False)


def in_daemon_thread[T](function: Callable[[], T], name: str) -> asyncio.Future[T]:
    """Start a call that may never return, in a thread that nothing else needs or waits for."""
    workers = Workers(1, name)
    future = workers.call(function)
    workers.shutdown(wait=False)
    return future
