"""Calls several nodes in parallel, with threads that only wait."""

from __future__ import annotations

import queue
from collections import deque
from collections.abc import Callable, Sequence
from functools import partial
from typing import Final

from raftctl.client.transport import in_background
from raftctl.errors import CtlError, or_error

ALONE_S: Final = 0.1
"""How long to wait for a better answer once there is one that will do."""
AT_ONCE_MAX: Final = 32
"""Further calls wait for a free thread; clusters seldom have more than nine nodes."""


class ParallelCalls[T, R]:
    """Calls `ask` for several items at once. `next` returns the results in the order of their arrival.

    More items may be added meanwhile, and no call has to be awaited.

    A single call without a time limit needs no thread. Calls whose result is no longer awaited end
    by themselves or with the program.
    """

    def __init__(self, ask: Callable[[T], R]) -> None:
        self._ask = ask
        self._waiting: deque[T] = deque()
        self._outcomes: queue.SimpleQueue[tuple[T, R] | BaseException] = queue.SimpleQueue()
        self._running = 0

    def add(self, items: Sequence[T]) -> None:
        self._waiting.extend(items)
        if len(items) > 1 or self._running:  # a single call is left to `next`, which may make it without a thread
            self._start_waiting_calls()

    def next(self, within_s: float | None = None) -> tuple[T, R] | None:
        """Return an item and its result. Return None if no call is left, or if no call finished within `within_s`.

        An exception of `ask` is raised here.
        """
        if within_s is None and not self._running and len(self._waiting) == 1:
            item = self._waiting.popleft()
            return item, self._ask(item)
        self._start_waiting_calls()
        if not self._running:
            return None
        try:
            outcome = self._outcomes.get(timeout=within_s)
        except queue.Empty:
            return None
        self._running -= 1
        self._start_waiting_calls()
        if isinstance(outcome, BaseException):
            raise outcome
        return outcome

    def _start_waiting_calls(self) -> None:
        """Start the calls in threads now, even a single one that would be left to `next`."""
        while self._waiting and self._running < AT_ONCE_MAX:
            self._running += 1
            in_background(partial(self._run, self._waiting.popleft()))

    def _run(self, item: T) -> None:
        try:
            self._outcomes.put((item, self._ask(item)))
        except BaseException as error:  # noqa: BLE001  # raised where the result is awaited
            self._outcomes.put(error)


def call_all[T, R](ask: Callable[[T], R], items: Sequence[T]) -> list[R]:
    """Return the results, in the order of the items."""
    numbered: ParallelCalls[int, R] = ParallelCalls(lambda number: ask(items[number]))
    numbered.add(range(len(items)))
    results = dict(iter(numbered.next, None))  # calls `next` until it returns None
    return [results[number] for number in range(len(items))]


def ask_each[T, R](ask: Callable[[T], R], items: Sequence[T]) -> dict[T, R | CtlError]:
    """Return the result of each item, or its error."""

    return dict(zip(items, call_all(lambda item: or_error(ask, item), items), strict=True))
