"""A connection of httpx that keeps a request's deadline on the caller's own thread."""

from __future__ import annotations

import contextlib
import socket
import ssl
import threading
import time
from collections.abc import Iterator
from typing import Any, Final

import httpcore
import httpx
from httpcore._backends.sync import SyncStream

from raft_engine.common.net.lookups import addresses_of
from raft_engine.common.net.sockets import connect_to
from raftctl.client import transport
from raftctl.client.http_types import Reply
from raftctl.client.transport import Exchange, Route, StatusError, check_coding

_WRITE_BYTES: Final = 16 * 1024
"""The deadline is checked after each piece of this size."""


class BlockingConnection:
    """A connection for threads. It is opened by the first request, and again if the server has closed it."""

    def __init__(self, route: Route) -> None:
        self._stream = _Stream()
        verify = route.tls or ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)  # for http, this spares loading the system's CAs
        limits = httpx.Limits(keepalive_expiry=transport.KEEP_S)
        self._pool = httpx.HTTPTransport(verify=verify, proxy=route.proxy, limits=limits)
        self._pool._pool._network_backend = self._stream  # noqa: SLF001 (httpx does not pass on this option of httpcore)

    def send(self, exchange: Exchange) -> Reply:
        with exchange.translating(), contextlib.closing(self._request(exchange)) as response:
            reply = _read_reply(response, exchange)
        del self._stream.exchange  # an idle connection keeps no bodies
        return reply

    def stream(self, exchange: Exchange) -> Iterator[bytes]:
        """Yield the pieces of a body. The time of the exchange begins anew for each."""
        with exchange.translating(), contextlib.closing(self._request(exchange)) as response:
            check_coding(response.headers)
            if response.status_code != httpx.codes.OK:
                raise StatusError(_read_reply(response, exchange))
            for piece in response.iter_raw():
                yield piece
                exchange.begun = time.monotonic()

    def _request(self, exchange: Exchange) -> httpx.Response:
        """Send the request, and return the reply once its headers have arrived."""
        self._stream.exchange = exchange
        request = exchange.build_request(exchange.trace)
        try:
            return self._pool.handle_request(request)
        except httpx.NetworkError, httpx.RemoteProtocolError:
            if not exchange.may_repeat:
                raise
        return self._pool.handle_request(request)

    def interrupt(self, exchange: Exchange) -> None:
        """End a request from another thread. If it is still connecting, it ends after that, and sends nothing."""
        exchange.is_abandoned = True
        self._stream.shut_down()

    def close(self) -> None:
        self._stream.close()


def _read_reply(response: httpx.Response, exchange: Exchange) -> Reply:
    for piece in response.iter_raw():
        exchange.receive(piece)
    return exchange.reply(response.status_code, dict(response.headers.items()))


@contextlib.contextmanager
def _connect_errors() -> Iterator[None]:
    """Raise the errors that httpcore expects of a backend that cannot connect."""
    try:
        yield
    except TimeoutError as error:
        raise httpcore.ConnectTimeout(error) from error
    except OSError as error:
        raise httpcore.ConnectError(error) from error


class _Stream(httpcore.NetworkBackend, httpcore.NetworkStream):
    """The backend of a pool with one connection, and the stream of that connection. It ignores httpcore's timeouts."""

    exchange: Exchange
    _inner: httpcore.NetworkStream

    def __init__(self) -> None:
        self._socket: socket.socket | None = None
        self._closing = threading.Lock()
        """Keeps `shut_down` from hitting a descriptor that was closed, and then reused for another file."""

    def connect_tcp(self, host: str, port: int, *_: Any, **__: Any) -> httpcore.NetworkStream:
        self.exchange.wait_for_first_lookup()
        with _connect_errors():
            ips = addresses_of(host, self.exchange.left_s())
            self._socket = connect_to(ips, port, self.exchange.left_s())
        self._inner = SyncStream(self._socket)
        return self

    def start_tls(
        self, ssl_context: ssl.SSLContext, server_hostname: str | None = None, *_: Any, **__: Any
    ) -> httpcore.NetworkStream:
        with _connect_errors():
            self._inner = self._inner.start_tls(ssl_context, server_hostname, self.exchange.left_s())
        secured = self._inner.get_extra_info("socket")
        secured.suppress_ragged_eofs = False  # without close_notify, anyone on the network path could truncate a reply
        self._socket = secured
        return self

    def read(self, max_bytes: int, *_: Any, **__: Any) -> bytes:
        return self._inner.read(max_bytes, self._left_s())

    def write(self, buffer: bytes, *_: Any, **__: Any) -> None:
        for start in range(0, len(buffer), _WRITE_BYTES):
            self._inner.write(buffer[start : start + _WRITE_BYTES], self._left_s())

    def _left_s(self) -> float:
        try:
            return self.exchange.left_s()
        except TimeoutError as error:
            raise httpcore.ReadTimeout(error) from error

    def get_extra_info(self, info: str) -> Any:
        return self._inner.get_extra_info(info)

    def shut_down(self) -> None:
        with self._closing, contextlib.suppress(OSError):
            if self._socket is not None:
                socket.socket.shutdown(self._socket, socket.SHUT_RDWR)  # the method of `SSLSocket` would turn TLS off

    def close(self) -> None:
        with self._closing:
            if self._socket is not None:
                self._socket.close()
