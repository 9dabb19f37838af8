"""The HTTP connections of a blocking client, and the results of a request of a blocking or asyncio client.

A pool sends each request once, to the given URL. It uses no proxy, redirect, cookie or `.netrc`.

A firewall or a load balancer may forget all idle connections without closing them. So after a request
without a response, a pool drops its idle connections to every URL, and the retry gets a new one.
"""

from __future__ import annotations

import contextlib
import http.client
import select
import ssl
import time
import weakref
import zlib
from collections import defaultdict
from collections.abc import Mapping
from typing import Any, Final, NamedTuple
from urllib.parse import quote, urlsplit

from raft_engine.common.net.lookups import wait_for_first_lookup
from raft_engine.common.net.sockets import open_socket

KEEP_ALIVE_S: Final = 50.0
"""How long an idle connection is used. Members and common proxies keep idle connections for longer."""
IDLE_MAX: Final = 32
"""The most idle connections that threads keep to one URL."""
SEND_BYTES: Final = 32 * 1024
"""A send of this size fits into the buffers of an idle connection."""


class Response(NamedTuple):
    """What a member or a proxy has answered. `node` is None unless a member has answered."""

    status: int
    content: bytes = b""
    node: str | None = None
    leader: str | None = None
    cluster: str | None = None
    retry_after: str | None = None


KEPT_HEADERS: Final = ("x-raft-node", "x-raft-leader", "x-raft-cluster", "retry-after")
"""The headers that fill the last fields of a `Response`."""


class NoResponseError(Exception):
    """A request has no readable response, and may have been carried out."""


class NotSentError(NoResponseError):
    """No connection was made, so no byte of the request was sent."""


def is_readable(descriptor: int) -> bool:
    """Return whether a socket has input. On an idle connection, that means that the server has closed it."""
    if not hasattr(select, "poll"):  # eventlet removes it
        return bool(select.select([descriptor], [], [], 0)[0])
    poll = select.poll()
    poll.register(descriptor, select.POLLIN)
    return bool(poll.poll(0))


class BlockingPool:
    """The connections that the threads of a process share.

    The pool has no lock that an interrupt or a fork could leave held. A caller takes a connection
    out, and puts it back only after a whole response.
    """

    def __init__(self, tls: ssl.SSLContext) -> None:
        self._tls = tls
        self._idle: defaultdict[str, list[_Connection]] = defaultdict(list)
        weakref.finalize(self, _close, self._idle)

    async def request(
        self, url: str, target: str, headers: Mapping[str, str], body: bytes, connect_s: float, reply_s: float
    ) -> Response:
        """Send a POST, or a GET if `body` is empty. The coroutine blocks, and never suspends.

        It is a coroutine so that the same calling code can use this pool and that of an asyncio client.

        Args:
            target: The path and query that follow `url`.
            reply_s: How long the server may be silent.

        Raises:
            NoResponseError: The request has failed.
        """
        connection = self._take_idle(url) or _Connection(url, self._tls, connect_s)
        is_connected = False
        try:
            if connection.sock is None:
                connection.connect()
            is_connected = True
            response = connection.exchange(target, headers, body, reply_s)
        except BaseException as error:
            connection.close()
            if not isinstance(error, OSError | http.client.HTTPException | zlib.error | UnicodeError):
                raise
            why = str(error) or type(error).__name__
            if not is_connected:
                raise NotSentError(why) from error
            self.drop_idle()
            raise NoResponseError(why) from error
        if connection.sock is not None and len(self._idle[url]) < IDLE_MAX:
            connection.kept_until = time.monotonic() + KEEP_ALIVE_S
            self._idle[url].append(connection)
        else:
            connection.close()
        return response

    def drop_idle(self) -> None:
        """Make the next requests use new connections."""
        for connections in self._idle.copy().values():
            with contextlib.suppress(IndexError):  # other threads take connections too
                while True:
                    connections.pop().close()

    def _take_idle(self, url: str) -> _Connection | None:
        """Take an idle connection that is still usable out of the pool, or return None. Unusable ones are closed."""
        while True:
            try:
                connection = self._idle[url].pop()
            except IndexError:
                return None
            if time.monotonic() < connection.kept_until and not is_readable(connection.sock.fileno()):
                return connection
            connection.close()


def _close(idle: dict[str, list[_Connection]]) -> None:
    """Close the descriptors. That sends nothing, so a forked child does not disturb its parent."""
    while idle:
        for connection in idle.popitem()[1]:
            connection.close()


class _FinalResponse(http.client.HTTPResponse):
    """Skips the interim responses of a proxy. `http.client` skips only 100, and takes 102 and 103 for final."""

    def begin(self) -> None:
        super().begin()
        while self.status < 200:
            self.headers = None  # type: ignore[assignment]  # otherwise `begin` reads nothing
            super().begin()


class _Connection(http.client.HTTPConnection):
    """A connection that sends the head and the body together, so that the server wakes up once."""

    response_class = _FinalResponse

    kept_until = 0.0
    _tls: ssl.SSLContext | None

    def __init__(self, url: str, tls: ssl.SSLContext, connect_s: float) -> None:
        parts = urlsplit(url)
        is_https = parts.scheme == "https"
        self._tls = tls if is_https else None
        self.default_port = 443 if is_https else 80
        self._prefix = quote(parts.path, safe="/%:!$&'()*+,;=")
        super().__init__(parts.hostname or "", parts.port or self.default_port, connect_s)

    def connect(self) -> None:
        assert self.timeout is not None, "`__init__` sets it"
        wait_for_first_lookup(self.host)
        self.sock = open_socket(self.host, self.port, self.timeout)
        if self._tls is not None:
            self.sock = self._tls.wrap_socket(self.sock, server_hostname=self.host)

    def send(self, data: Any) -> None:
        """Hold back the head, which `endheaders` passes to this method. `exchange` sends it with the body."""
        self._head = data

    def exchange(self, target: str, headers: Mapping[str, str], body: bytes, reply_s: float) -> Response:
        self.putrequest("POST" if body else "GET", self._prefix + target, skip_accept_encoding=True)
        for name, value in (*headers.items(), ("content-length", str(len(body)))):
            self.putheader(name, value)
        self.endheaders()
        if self.sock.gettimeout() != reply_s:  # setting it is a system call
            self.sock.settimeout(reply_s)
        data = self._head + body
        with contextlib.suppress(ConnectionError, ssl.SSLEOFError):  # a server may refuse before it has read everything
            for start in range(0, len(data), SEND_BYTES):  # each part has the time limit, for the sake of slow links
                self.sock.sendall(data[start : start + SEND_BYTES])
        with self.getresponse() as response:
            content = response.read()
        if response.headers.get("content-encoding", "").lower() in {"gzip", "deflate"}:  # a proxy may compress unasked
            content = zlib.decompress(content, zlib.MAX_WBITS | 32)  # 32 accepts both formats
        return Response(response.status, content, *map(response.headers.get, KEPT_HEADERS))
