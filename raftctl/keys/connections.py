"""What the connections of both drivers share: the deadline of a request, and the keeping of idle connections.

httpx limits each wait, but not a whole request, and its pool cannot drop the connections to one endpoint. So each
connection is a pool of its own, with a network backend that gives each wait only the time that the request has left.
"""

from __future__ import annotations

import abc
import ssl
import threading
import time
from collections import deque
from typing import Final, Generic, NamedTuple, TypeVar

from raftctl.client.transport import Stages, check_size, transfer_s
from raftctl.keys.driver import Attempt

KEEP_S: Final = 5.0
"""How long an idle connection is used again. Nodes and proxies keep idle connections much longer."""


class Route(NamedTuple):
    """What requests must have in common to share a connection. A renewed certificate makes a new route."""

    endpoint: str
    tls: ssl.SSLContext | None
    proxy: str | None


class Exchange(Stages):
    """An attempt in progress."""

    def __init__(self, attempt: Attempt) -> None:
        self._initial_s = min(attempt.timeout_s + transfer_s(len(attempt.body)), attempt.most_s)
        super().__init__(
            attempt.endpoint + attempt.path, attempt.connect_s, self._initial_s, may_use_proxy=bool(attempt.tls)
        )
        self.attempt = attempt
        self.route = Route(attempt.endpoint, attempt.tls, self.proxy)
        self.received = bytearray()
        self.is_abandoned = False
        self._begun = time.monotonic()

    def left_s(self) -> float:
        """Return the time for the next wait.

        Raises:
            TimeoutError: No time is left.
        """
        left_s = self._begun + (self.timeout_s if self._began_sending else self.connect_timeout_s) - time.monotonic()
        if left_s <= 0 or self.is_abandoned:
            raise TimeoutError("timed out")
        return left_s

    def receive(self, piece: bytes) -> None:
        """Add a piece of the reply's body."""
        self.received += piece
        check_size(len(self.received))
        self.timeout_s = min(self._initial_s + transfer_s(len(self.received)), self.attempt.most_s)


class Connection(abc.ABC):
    """A connection that carries one request at a time."""

    idle_since = 0.0

    @abc.abstractmethod
    def close(self) -> None:
        """Close the connection without waiting for the other side."""


C = TypeVar("C", bound=Connection)


class IdleConnections(Generic[C]):
    """The connections that no request is using. Thread-safe."""

    def __init__(self) -> None:
        self._by_route: dict[Route, deque[C]] = {}
        self._lock = threading.RLock()  # a signal handler may make a call

    def take(self, route: Route) -> C | None:
        """Remove and return the connection that was used last. Close all that have been idle for too long."""
        oldest = time.monotonic() - KEEP_S
        with self._lock:
            for other, idle in list(self._by_route.items()):
                while idle and idle[0].idle_since < oldest:
                    idle.popleft().close()
                if not idle:
                    self._by_route.pop(other, None)
            return found.pop() if (found := self._by_route.get(route)) else None

    def keep(self, route: Route, connection: C) -> None:
        connection.idle_since = time.monotonic()
        with self._lock:
            self._by_route.setdefault(route, deque()).append(connection)

    def close(self, endpoint: str | None = None) -> None:
        """Close the connections to one endpoint, or to all."""
        with self._lock:
            for route, idle in list(self._by_route.items()):
                while idle and endpoint in {None, route.endpoint}:
                    idle.pop().close()
