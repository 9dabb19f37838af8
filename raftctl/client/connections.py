"""Keeps idle connections, and sends a request over one of them on the caller's thread."""

from __future__ import annotations

import contextlib
import threading
import time
import weakref
from collections import deque
from collections.abc import Iterator

from raft_engine.common.system.forks import PerProcess
from raftctl.client import transport
from raftctl.client.http_types import Reply
from raftctl.client.transport import Attempt, Exchange, NotSentError, Route
from raftctl.config.endpoint_url import host_and_port
lazy from raft_engine.common.net.pool import Waiting
lazy from raftctl.client.blocking_connection import BlockingConnection


class IdleConnections:
    """The connections that no request is using, each with the time since when. Thread-safe."""

    def __init__(self) -> None:
        self._by_route: dict[Route, deque[tuple[float, BlockingConnection]]] = {}
        self._lock = threading.RLock()  # a signal handler may make a call

    def take(self, route: Route) -> BlockingConnection | None:
        """Remove and return the connection that was used last. Close all that have been idle for too long."""
        oldest = time.monotonic() - transport.KEEP_S
        with self._lock:
            for other, idle in list(self._by_route.items()):
                while idle and idle[0][0] < oldest:
                    idle.popleft()[1].close()
                if not idle:
                    self._by_route.pop(other, None)
            return found.pop()[1] if (found := self._by_route.get(route)) else None

    def keep(self, route: Route, connection: BlockingConnection) -> None:
        with self._lock:
            self._by_route.setdefault(route, deque()).append((time.monotonic(), connection))

    def close(self, endpoint: str | None = None) -> None:
        """Close the connections to one endpoint, or to all."""
        with self._lock:
            for route, idle in list(self._by_route.items()):
                while idle and (endpoint is None or host_and_port(endpoint) == route.address):
                    idle.pop()[1].close()


class Transport:
    """The blocking connections of a client. Threads may share it, and a forked child opens its own connections.

    Raises:
        NotSentError: A request certainly did not arrive.
        NoReplyError: A request may have arrived, but there was no complete reply.
    """

    def __init__(self) -> None:
        self._connect = BlockingConnection
        self._idle = idle = PerProcess(IdleConnections)
        weakref.finalize(self, lambda: idle.get().close())

    def close(self, endpoint: str | None = None) -> None:
        """Close the idle connections to one endpoint, or to all."""
        self._idle.get().close(endpoint)

    def send(self, attempt: Attempt, waiting: Waiting = contextlib.nullcontext) -> Reply:
        """Return the reply, whatever its status."""
        exchange = Exchange(attempt)
        idle = self._idle.get()
        connection = idle.take(exchange.route) or self._connect(exchange.route)
        try:
            with waiting(lambda: connection.interrupt(exchange)):
                reply = connection.send(exchange)
        except BaseException:
            connection.close()
            raise
        idle.keep(exchange.route, connection)
        return reply

    def stream(self, attempt: Attempt) -> Iterator[bytes]:
        """Yield the body of a reply as it arrives, until nothing has arrived for the attempt's `timeout_s`."""
        exchange = Exchange(attempt)
        with contextlib.closing(self._connect(exchange.route)) as connection:
            yield from connection.stream(exchange)

    def fetch_certificate(self, attempt: Attempt) -> bytes:
        """Return the certificate that a server presents in the handshake. No request is sent."""
        exchange = Exchange(attempt, only_handshake=True)
        with contextlib.closing(self._connect(exchange.route)) as connection:
            try:
                connection.send(exchange)
            except NotSentError:  # this is also how `only_handshake` ends the request after a successful handshake
                if not exchange.certificate:
                    raise
        return exchange.certificate
