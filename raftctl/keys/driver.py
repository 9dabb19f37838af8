"""What the protocol needs from threads or from asyncio.

The protocol is written once, as coroutines that await nothing but a `Driver`. The driver for threads blocks instead
of suspending, so its coroutines run to their end without an event loop.
"""

from __future__ import annotations

import math
import threading
from collections import OrderedDict
from collections.abc import Callable, Coroutine
from typing import Any, Final, Protocol

from raftctl.client.http_types import Reply
from raftctl.client.transport import Attempt

CALLS_AT_ONCE: Final = 32


class Event(Protocol):
    """A flag that is set once."""

    def set(self) -> None: ...

    def is_set(self) -> bool: ...

    async def wait(self, timeout_s: float = math.inf) -> bool:
        """Return True once the flag is set, or False after the timeout."""


class Task(Protocol):
    """Work in the background, which handles its own errors."""

    def cancel(self) -> None:
        """Interrupt the work's sleep, wait or request with a `BaseException`, and return at once."""

    async def stop(self) -> None:
        """Cancel the work, and wait until it can send nothing more."""


class FairSemaphore:
    """Grants a limited number of slots, in the order of the requests. An event stands for each request.

    A semaphore of `threading` would let a busy thread overtake the waiting ones.
    """

    def __init__(self) -> None:
        self._running: set[Event] = set()
        self._waiting: OrderedDict[Event, None] = OrderedDict()
        self._lock = threading.RLock()  # a signal handler may make a call

    def request(self, granted: Event) -> None:
        """Set the event as soon as a slot is free."""
        with self._lock:
            self._waiting[granted] = None
            self._admit()

    def release(self, granted: Event) -> None:
        """Free the slot, or withdraw the request for it."""
        with self._lock:
            self._waiting.pop(granted, None)
            self._running.discard(granted)
            self._admit()

    def _admit(self) -> None:
        while self._waiting and len(self._running) < CALLS_AT_ONCE:
            granted, _ = self._waiting.popitem(last=False)
            self._running.add(granted)
            granted.set()


class Driver(Protocol):
    """The clock, the connections and the concurrency of a client."""

    def now(self) -> float:
        """Return the monotonic time in seconds."""

    async def sleep(self, seconds: float) -> None: ...

    def event(self) -> Event: ...

    def get_semaphore(self, name: str) -> FairSemaphore:
        """Return the semaphore with this name, for the calls that share connections with the caller."""

    def spawn(self, work: Coroutine[Any, Any, None], name: str) -> Task: ...

    async def shielded[T](self, work: Coroutine[Any, Any, T]) -> T:
        """Run `work` to its end, even if the caller is cancelled."""

    async def run_blocking(self, work: Callable[[], None]) -> None:
        """Call a function that blocks, without holding up an event loop."""

    async def send(self, attempt: Attempt) -> Reply:
        """Return the reply, whatever its status. No request waits for another one.

        Raises:
            NotSentError: The request certainly did not arrive.
            NoReplyError: The request may have arrived, but there was no complete reply.
        """

    def disconnect(self, endpoint: str | None = None) -> None:
        """Close the idle connections to one endpoint, or to all."""
