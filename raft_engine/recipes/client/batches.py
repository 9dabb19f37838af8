"""Lets the concurrent calls of a process share requests.

An HTTP request costs the client and the member several times what the call inside it costs. Waiting
for further calls would delay a lone caller, so a call is sent at once if no request is in progress.
Calls that arrive during a request queue up. When the request ends, the first queued caller sends
the whole queue as one batch and hands each caller its answer. No thread or task serves the queue.

A request counts as in progress until each of its callers has taken its answer. Otherwise the first
of them would send its next call alone, and the others would have to wait for that request.

A slow request must not hold up the queue, so a caller that has queued for `QUEUE_S` sends the queue
anyway. If a member or a proxy refuses the routes that end in `/batch`, each call is sent separately.
"""

from __future__ import annotations

import asyncio
import math
import threading
from collections.abc import Callable, Coroutine, Hashable, Sequence
from typing import Any, Final

from raft_engine.api.call_style import AWAITED, Style
from raft_engine.types.reply import BATCH_CALLS_MAX

QUEUE_S: Final = 0.02
"""The longest time that batching adds to the duration of a call."""

_REQUEST: Final = object()
"""Stands for the request itself in `_Caller.open_parts`. A request can outlast its callers if they are cancelled."""

type Send[Call, Answer] = Callable[[list[Call]], Coroutine[Any, Any, Sequence[Answer]]]


class SenderInterruptedError(Exception):
    """The caller that sent a batch was interrupted, so the calls in the batch may have been carried out."""


class _Caller[Call, Answer]:
    answer: Answer

    def __init__(self, call: Call, style: Style) -> None:
        self.call = call
        self.signal = style.signal()
        """Is set when the answer has arrived, or when it is this caller's turn to send the queue."""
        self.open_parts: set[object] | None = None
        """What this call's batch still waits for, or None while the call is queued.

        The callers of a batch share the set. For the callers a and b, it begins as `{_REQUEST, a, b}`. The request is
        removed when it ends, and each caller when it leaves. The next batch may begin once the set is empty.
        """
        self.is_done = False
        self.error: Exception | None = None


class Batches[Call, Answer]:
    """The queues of a process, one for each destination.

    Args:
        shared_errors: The errors of the transport, which concern every call of a request. Any other
            exception, such as that of a signal handler, belongs to the sender alone.
    """

    def __init__(self, style: Style, shared_errors: tuple[type[Exception], ...] = ()) -> None:
        self._style = style
        self._shared_errors = shared_errors
        self._guard = threading.Lock()
        self._queues: dict[Hashable, list[_Caller[Call, Answer]]] = {}
        """The queue of each destination. A destination is listed while a request to it is in
        progress or a call is queued.
        """

    async def exchange(self, destination: Hashable, call: Call, send: Send[Call, Answer]) -> Answer:
        """Return the answer to a call.

        Args:
            destination: Calls share a request only if they have the same destination, and an
                equivalent `send`.
            send: Sends calls in one request, and returns an answer for each. It must have a time limit.

        Raises:
            Exception: One of `shared_errors`, or any error of `send` if this caller was the sender.
            SenderInterruptedError: The call may have been carried out.
        """
        me: _Caller[Call, Answer] = _Caller(call, self._style)
        with self._guard:
            is_busy = destination in self._queues
            queue = self._queues.setdefault(destination, [])
            queue.append(me)
        try:
            if is_busy:
                await me.signal.wait(QUEUE_S)
            # It is my turn, or `QUEUE_S` is over, or my answer has arrived. I send unless my call is already in a batch.
            if batch := self._form_batch(queue, me):
                sending = self._send(destination, queue, batch, send)
                if len(batch) > 1 and self._style is AWAITED:  # cancelling this caller must not cancel the other calls
                    await asyncio.shield(AWAITED.start(sending, "raft-batch"))
                else:
                    await sending
            while not me.is_done:
                await me.signal.wait(math.inf)
        finally:
            self._leave(destination, queue, me)
        if me.error is not None:
            raise me.error
        return me.answer

    def _form_batch(self, queue: list[_Caller[Call, Answer]], me: _Caller[Call, Answer]) -> list[_Caller[Call, Answer]]:
        """Return the batch that `me` sends. The batch is empty if another caller has taken the call
        of `me`.
        """
        with self._guard:
            is_already_in_batch = me.open_parts is not None
            if is_already_in_batch:
                return []
            queue.remove(me)
            batch = [me, *queue[: BATCH_CALLS_MAX - 1]]
            del queue[: BATCH_CALLS_MAX - 1]
            open_parts: set[object] = {_REQUEST, *batch}
            for caller in batch:
                caller.open_parts = open_parts
            return batch

    async def _send(
        self,
        destination: Hashable,
        queue: list[_Caller[Call, Answer]],
        batch: list[_Caller[Call, Answer]],
        send: Send[Call, Answer],
    ) -> None:
        """Send a batch as its first caller, and give each caller its answer or the request's error."""
        open_parts = batch[0].open_parts
        assert open_parts is not None, "the sender is in its batch"
        # Assume an interruption, such as Ctrl-C, until `send` returns or raises a shared error.
        error: Exception | None = SenderInterruptedError("the caller that sent the request was interrupted")
        try:
            for caller, answer in zip(batch, await send([caller.call for caller in batch]), strict=True):
                caller.answer = answer
            error = None
        except self._shared_errors as failure:
            error = failure
        finally:
            for caller in batch:
                caller.error = error
                caller.is_done = True
            for caller in batch[1:]:
                caller.signal.set()
            with self._guard:
                open_parts.discard(_REQUEST)
                if not open_parts:  # every caller has left already
                    self._pass_turn(destination, queue)

    def _leave(self, destination: Hashable, queue: list[_Caller[Call, Answer]], me: _Caller[Call, Answer]) -> None:
        """Take a caller out of the queue or out of its batch, because it has its answer or has given up."""
        with self._guard:
            if me.open_parts is None:
                queue.remove(me)
                self._pass_turn(destination, queue)  # it may have been this caller's turn
                return
            me.open_parts.discard(me)
            if not me.open_parts:
                self._pass_turn(destination, queue)

    def _pass_turn(self, destination: Hashable, queue: list[_Caller[Call, Answer]]) -> None:
        """Wake the first queued caller, which then sends the queue, or drop an empty queue. `_guard` must be held."""
        if queue:
            queue[0].signal.set()
        elif self._queues.get(destination) is queue:  # batches can overlap, so a newer queue may be listed by now
            del self._queues[destination]
