"""The HTTP connections of a blocking client, and what they share with those of an asyncio client.

A pool sends each request once, to the given URL. It uses no redirect, cookie or `.netrc`, and no proxy from the environment.

A firewall or a load balancer may forget all idle connections without closing them. So after a request
without a response, a pool drops its idle connections to every URL, and the retry gets a new one.
"""

from __future__ import annotations

import contextlib
import select
import socket
import ssl
import time
import weakref
import zlib
from abc import ABC, abstractmethod
from collections import defaultdict
from collections.abc import Callable, Mapping
from typing import Final, NamedTuple
from urllib.parse import quote, urlsplit

import httptools

from raft_engine.common.net.exchange import Exchange, NoResponseError, ProtocolError
from raft_engine.common.net.lookups import addresses_of
from raft_engine.common.net.retry_after import retry_after_s
from raft_engine.common.net.sockets import connect_to

KEEP_ALIVE_S: Final = 50.0
"""How long an idle connection is used. Members and common proxies keep idle connections for longer."""
IDLE_MAX: Final = 32
"""The most idle connections that threads keep to one URL."""
SEND_BYTES: Final = 32 * 1024
"""A send of this size fits into the buffers of an idle connection."""
_READ_BYTES: Final = 64 * 1024
HEAD_BYTES_MAX: Final = 128 * 1024

Head = tuple[int, Mapping[str, str]]
"""The status of a response, and its headers by their names in lower case."""
Waiting = Callable[[Callable[[], None]], contextlib.AbstractContextManager[object]]
"""Returns a block around a request. It gets a function with which another thread can end the request."""


class Response(NamedTuple):
    """What a member or a proxy has answered. `node` is None unless a member has answered."""

    status: int
    content: bytes = b""
    node: str | None = None
    leader: str | None = None
    cluster: str | None = None
    retry_after_s: float = 0.0


class Pool(ABC):
    """Kept connections. The methods are coroutines even if they block, so that the same code can call both kinds of pool."""

    @abstractmethod
    async def send(self, exchange: Exchange) -> Head:
        """Send a request, and pass the body of the response to `exchange`. Raise the `failure` of `exchange` if that fails."""

    @abstractmethod
    def drop_idle(self) -> None:
        """Make the next requests use new connections."""

    async def request(
        self, url: str, target: str, headers: Mapping[str, str], body: bytes, connect_s: float, reply_s: float
    ) -> Response:
        """Send a POST, or a GET if `body` is empty. `Exchange` describes the arguments.

        Raises:
            NotSentError: No connection was made, so the request has had no effect.
            NoResponseError: The request may have arrived, but no complete response came.
        """
        exchange = Exchange("POST" if body else "GET", url, target, headers, body, connect_s, reply_s)
        status, got = await self.send(exchange)
        content = bytes(exchange.received)
        if got.get("content-encoding", "").lower() in {"gzip", "deflate"}:  # a proxy may compress unasked
            try:
                content = zlib.decompress(content, zlib.MAX_WBITS | 32)  # 32 accepts both formats
            except zlib.error as error:
                raise NoResponseError(str(error)) from error
        node, leader, cluster = map(got.get, ("x-raft-node", "x-raft-leader", "x-raft-cluster"))
        return Response(status, content, node, leader, cluster, retry_after_s(got))


def lasts_until_close(status: int, headers: Mapping[str, str]) -> bool:
    """Return whether only the end of the connection ends the body of a response (RFC 9112, 6.3)."""
    return "content-length" not in headers and "transfer-encoding" not in headers and status not in {204, 304}


def is_readable(descriptor: int) -> bool:
    """Return whether a socket has input. On an idle connection, that means that the server has closed it."""
    if not hasattr(select, "poll"):  # eventlet removes it
        return bool(select.select([descriptor], [], [], 0)[0])
    poll = select.poll()
    poll.register(descriptor, select.POLLIN)
    return bool(poll.poll(0))


class BlockingPool(Pool):
    """The connections that the threads of a process share.

    The pool has no lock that an interrupt or a fork could leave held. A caller takes a connection
    out, and puts it back only after a whole response.
    """

    def __init__(self, tls: ssl.SSLContext | None) -> None:
        self._tls = tls
        self._idle: defaultdict[str, list[_Connection]] = defaultdict(list)
        weakref.finalize(self, _close, self._idle)

    async def send(self, exchange: Exchange, waiting: Waiting = contextlib.nullcontext) -> Head:
        """Do what `Pool.send` describes. The coroutine blocks, and never suspends."""
        exchange.check_text()
        connection = self._take_idle(exchange.url) or _Connection()
        try:
            with waiting(lambda: connection.interrupt(exchange)):
                if connection.sock is None:
                    connection.open(exchange, self._tls)
                connection.write(exchange)
                response = connection.read(exchange)
        except BaseException as error:
            connection.close()
            if not isinstance(error, OSError | ProtocolError | UnicodeError):
                raise
            if exchange.began_sending:
                self.drop_idle()
            raise exchange.failure(error) from error
        if response.keeps_connection and len(idle := self._idle[exchange.url]) < IDLE_MAX:
            connection.kept_until = time.monotonic() + KEEP_ALIVE_S
            idle.append(connection)
        else:
            connection.close()
        return response.status, response.headers

    def drop_idle(self) -> None:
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
            if connection.is_usable():
                return connection
            connection.close()


def _close(idle: dict[str, list[_Connection]]) -> None:
    """Close the descriptors. That sends nothing, so a forked child does not disturb its parent."""
    while idle:
        for connection in idle.popitem()[1]:
            connection.close()


class _Reader:
    """Collects what httptools finds in one response. It parses several times as fast as `http.client`.

    Attributes:
        status: It is 0 until the head has arrived. The interim responses of a proxy are skipped.
        pieces: The parts of the body that the caller has not taken yet.
    """

    status = 0
    is_complete = False
    keeps_connection = False

    def __init__(self) -> None:
        self.headers: dict[str, str] = {}
        self.pieces: list[bytes] = []
        self.on_body = self.pieces.append
        self.parser = httptools.HttpResponseParser(self)

    def on_message_begin(self) -> None:
        if self.is_complete:
            raise ProtocolError("a second response has followed")

    def on_header(self, name: bytes, value: bytes) -> None:
        if not self.status:  # otherwise it is a trailer
            self.headers.setdefault(name.decode("latin-1").lower(), value.decode("latin-1").rstrip())

    def on_headers_complete(self) -> None:
        if (status := self.parser.get_status_code()) >= 200:
            self.status = status
        else:
            self.headers.clear()

    def on_message_complete(self) -> None:
        self.is_complete = self.status != 0
        self.keeps_connection = self.is_complete and self.parser.should_keep_alive()

    def feed(self, data: bytes) -> None:
        try:
            self.parser.feed_data(data)
        except (httptools.HttpParserError, httptools.HttpParserUpgrade) as error:
            self.keeps_connection = False
            if not self.is_complete:
                raise ProtocolError(f"the reply is not valid HTTP: {error}") from None


class _Connection:
    """A connection that gives each wait only the time that its request has left."""

    sock: socket.socket | None = None
    kept_until = 0.0

    def open(self, exchange: Exchange, tls: ssl.SSLContext | None) -> None:
        parts = urlsplit(exchange.url)
        default_port = 443 if parts.scheme == "https" else 80
        authority = parts.netloc.removesuffix(f":{default_port}")
        self._authority = authority if authority.isascii() else authority.encode("idna").decode()
        self._prefix = quote(parts.path, safe="/%:!$&'()*+,;=")
        host = exchange.dialed_host = parts.hostname or ""
        exchange.wait_for_first_lookup()
        self.sock = connect_to(addresses_of(host, exchange.left_s()), parts.port or default_port, exchange.left_s())
        if parts.scheme == "https":
            assert tls is not None, "a pool for https has a context"
            self.sock = tls.wrap_socket(self._limited(exchange), server_hostname=host, suppress_ragged_eofs=False)

    def _limited(self, exchange: Exchange) -> socket.socket:
        """Return the socket, with the timeout for the next wait."""
        assert self.sock is not None, "the connection is open"
        if self.sock.gettimeout() != (left_s := exchange.left_s()):  # setting it is a system call
            self.sock.settimeout(left_s)
        return self.sock

    def write(self, exchange: Exchange) -> None:
        """Send the head and the body together, so that the server wakes up once."""
        lines = [f"{exchange.method} {self._prefix}{exchange.target} HTTP/1.1", f"host: {self._authority}"]
        lines += map(": ".join, exchange.headers.items())
        if exchange.method != "GET":
            lines.append(f"content-length: {len(exchange.body)}")
        data = "\r\n".join([*lines, "", ""]).encode() + exchange.body
        exchange.begin_sending()
        with contextlib.suppress(ConnectionError, ssl.SSLEOFError):  # a server may refuse before it has read everything
            for start in range(0, len(data), SEND_BYTES):
                self._limited(exchange).sendall(data[start : start + SEND_BYTES])

    def read(self, exchange: Exchange) -> _Reader:
        reader, head_bytes = _Reader(), 0
        try:
            while not reader.is_complete:
                try:
                    data = self._limited(exchange).recv(_READ_BYTES)
                except ssl.SSLEOFError:  # without close_notify, anyone on the network path could have ended the connection
                    data, exchange.may_be_cut = b"", True
                if not data:
                    if reader.status and lasts_until_close(reader.status, reader.headers):
                        break
                    raise ProtocolError("the server closed the connection without a complete reply")
                reader.feed(data)
                if not reader.status and (head_bytes := head_bytes + len(data)) > HEAD_BYTES_MAX:
                    raise ProtocolError("the head of the reply is too long")
                exchange.receive(b"".join(reader.pieces))
                reader.pieces.clear()
        finally:
            del reader.parser  # the two refer to each other
        return reader

    def is_usable(self) -> bool:
        return self.sock is not None and time.monotonic() < self.kept_until and not is_readable(self.sock.fileno())

    def interrupt(self, exchange: Exchange) -> None:
        """End a request from another thread. If it is still connecting, it ends after that, and sends nothing."""
        exchange.is_abandoned = True
        if (sock := self.sock) is not None:
            with contextlib.suppress(OSError):
                socket.socket.shutdown(sock, socket.SHUT_RDWR)  # the method of `SSLSocket` would turn TLS off

    def close(self) -> None:
        if self.sock is not None:
            self.sock.close()
