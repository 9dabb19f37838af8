"""Passes writes from other event loops to the engine's loop, and passes their outcomes back, in batches."""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import Callable

from raft_engine.runtime.deadlines import Deadlines
from raft_engine.runtime.tickets import WriteDone
from raft_engine.types.outcomes import Refusal, RefusalCode, WriteOutcome


class HandedOverWrites:
    """Connects one caller's loop with the engine's loop. Each side empties the queue that the other
    side fills.
    """

    def __init__(self, submit: Callable[[bytes, WriteDone], object], engine_loop: asyncio.AbstractEventLoop) -> None:
        self._submit = submit
        self._caller_loop = asyncio.get_running_loop()
        self._begun = _Queue(engine_loop, self._submit_all)
        self._answered = _Queue(self._caller_loop, self._settle_all)
        self._deadlines = Deadlines(self._caller_loop)

    def begin(self, data: bytes, timeout_s: float | None) -> asyncio.Future[WriteOutcome | Refusal]:
        """Send a write. Call this on the caller's loop, and call `end` after waiting for the
        future.

        The future raises `TimeoutError` if there is no outcome within `timeout_s`. It also raises
        any exception from submitting the write.
        """
        answer: asyncio.Future[WriteOutcome | Refusal] = self._caller_loop.create_future()
        self._deadlines.begin(answer, timeout_s)
        self._begun.put(_Write(data, answer, self._answered))
        return answer

    def end(self, answer: asyncio.Future[WriteOutcome | Refusal], timeout_s: float | None) -> None:
        self._deadlines.end(answer, timeout_s)

    def refuse_unsubmitted(self) -> None:
        """Refuse the writes that the engine's loop has left in the queue. Call this in any thread, after that loop has ended."""
        with contextlib.suppress(RuntimeError):  # the caller's loop is closed
            self._caller_loop.call_soon_threadsafe(self._refuse_all)  # there, it follows a `begin` that is in progress

    def _refuse_all(self) -> None:
        for write in self._begun.take():
            write.done(Refusal(RefusalCode.SHUTTING_DOWN, "the engine is stopped"))

    def _submit_all(self) -> None:
        for write in self._begun.take():
            try:
                self._submit(write.data, write.done)
            except Exception as error:  # noqa: BLE001 (raised in the caller)
                write.error = error
                self._answered.put(write)

    def _settle_all(self) -> None:
        for write in self._answered.take():
            if write.answer.done():
                continue
            if write.outcome is not None:
                write.answer.set_result(write.outcome)
            elif write.error is not None:
                write.answer.set_exception(write.error)


class _Write:
    """A write on its way to the engine, and back with an outcome or an error."""

    def __init__(self, data: bytes, answer: asyncio.Future[WriteOutcome | Refusal], answered: _Queue) -> None:
        self.data = data
        self.answer = answer
        self.outcome: WriteOutcome | Refusal | None = None
        self.error: Exception | None = None
        self._answered = answered

    def done(self, outcome: WriteOutcome | Refusal) -> None:
        self.outcome = outcome
        self._answered.put(self)


class _Queue:
    """A queue of writes between two threads.

    `put` schedules the callback `drain` on the receiving loop, which calls `take`. One callback serves
    all the writes that are queued until it runs.
    """

    def __init__(self, loop: asyncio.AbstractEventLoop, drain: Callable[[], None]) -> None:
        self._loop = loop
        self._drain = drain
        self._writes: list[_Write] = []
        self._is_drain_scheduled = False

    def put(self, write: _Write) -> None:
        self._writes.append(write)
        if not self._is_drain_scheduled:
            self._is_drain_scheduled = True
            with contextlib.suppress(RuntimeError):  # the receiving loop is closed; see `refuse_unsubmitted`
                self._loop.call_soon_threadsafe(self._drain)

    def take(self) -> list[_Write]:
        self._is_drain_scheduled = False  # clear this first, so that later writes cause a new wake-up
        taken = self._writes.copy()
        del self._writes[: len(taken)]  # the other thread may have appended since
        return taken
