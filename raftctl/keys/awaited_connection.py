"""A connection of httpx on asyncio, which keeps a request's deadline and uses the shared look-ups."""

from __future__ import annotations

import asyncio
import contextlib
import socket
import ssl
from typing import Any, Final, cast

import httpcore

from raft_engine.common.net.awaited_sockets import first_to_connect
from raft_engine.common.net.lookups import awaited_addresses_of
from raft_engine.common.system.tasks import wait_set
from raftctl.client.connector import connect_errors, new_async_pool
from raftctl.client.http_types import Reply
from raftctl.client.transport import Exchange, Route, check_coding

_UNREAD_BYTES_MAX: Final = 1024 * 1024


class AwaitedConnection:
    """A connection of one event loop. It is opened by the first request, and again if the server has closed it."""

    def __init__(self, route: Route) -> None:
        self._stream = _Stream()
        self._pool = new_async_pool(route, self._stream)

    async def send(self, exchange: Exchange) -> Reply:
        async def trace(event: str, info: dict[str, Any]) -> None:
            exchange.trace(event, info)

        self._stream.exchange = exchange
        with exchange.translating():
            request = exchange.build_request(trace)
            async with contextlib.aclosing(await self._pool.handle_async_request(request)) as response:
                check_coding(response)
                async for piece in response.aiter_raw():
                    exchange.receive(piece)
        del self._stream.exchange  # an idle connection keeps no bodies
        return Reply(response.status_code, dict(response.headers.items()), bytes(exchange.received))

    def close(self) -> None:
        self._stream.close()


class _Receiver(asyncio.Protocol):
    """Collects what arrives on one socket."""

    transport: asyncio.Transport

    def __init__(self) -> None:
        self.unread = bytearray()
        self.has_ended = False
        self.error: Exception | None = None
        self.is_readable = asyncio.Event()

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self.transport = cast("asyncio.Transport", transport)

    def data_received(self, data: bytes) -> None:
        self.unread += data
        self.is_readable.set()
        if len(self.unread) > _UNREAD_BYTES_MAX:
            self.transport.pause_reading()

    def connection_lost(self, exc: Exception | None) -> None:
        self.has_ended = True
        self.error = exc
        self.is_readable.set()

    def take(self, max_bytes: int) -> bytes:
        was_paused = len(self.unread) > _UNREAD_BYTES_MAX
        data = bytes(self.unread[:max_bytes])
        del self.unread[:max_bytes]
        if not self.has_ended:
            if not self.unread:
                self.is_readable.clear()
            if was_paused:
                self.transport.resume_reading()
        return data


class _Stream(httpcore.AsyncNetworkBackend, httpcore.AsyncNetworkStream):
    """The backend of a pool with one connection, and the stream of that connection. It ignores httpcore's timeouts."""

    exchange: Exchange
    _receiver: _Receiver
    _tcp: asyncio.Transport | None = None
    """The transport below TLS."""

    async def connect_tcp(self, host: str, port: int, *_: Any, **__: Any) -> httpcore.AsyncNetworkStream:
        with connect_errors():
            ips = await awaited_addresses_of(host, self.exchange.left_s())
            async with asyncio.timeout(left_s := self.exchange.left_s()):
                sock = await first_to_connect(ips, port, left_s)
            with contextlib.suppress(OSError):  # the other side may have closed the connection already
                sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            self._tcp, self._receiver = await asyncio.get_running_loop().create_connection(_Receiver, sock=sock)
        return self

    async def start_tls(
        self, ssl_context: ssl.SSLContext, server_hostname: str | None = None, *_: Any, **__: Any
    ) -> httpcore.AsyncNetworkStream:
        receiver = self._receiver
        loop = asyncio.get_running_loop()
        secured = None
        with connect_errors():
            async with asyncio.timeout(self.exchange.left_s()):
                if not receiver.transport.is_closing():
                    secured = await loop.start_tls(
                        receiver.transport, receiver, ssl_context, server_hostname=server_hostname
                    )
            if secured is None:
                raise receiver.error or ConnectionResetError("the connection was closed")
        receiver.transport = secured
        return self

    async def read(self, max_bytes: int, *_: Any, **__: Any) -> bytes:
        receiver = self._receiver
        try:
            while not receiver.is_readable.is_set():
                await wait_set(receiver.is_readable, self.exchange.left_s())
        except TimeoutError as error:
            raise httpcore.ReadTimeout(error) from error
        data = receiver.take(max_bytes)
        # asyncio does not tell whether TLS ended with close_notify, so the end of TLS never completes a reply.
        if not data and (receiver.error or receiver.transport is not self._tcp):
            failure = httpcore.ReadError(receiver.error or "the connection was closed")
            failure.__context__ = receiver.error  # httpcore removes a `__cause__`
            raise failure
        return data

    async def write(self, buffer: bytes, *_: Any, **__: Any) -> None:
        """Hand the data to the event loop. The next `read` waits, and reports a connection that has failed."""
        if buffer and not self._receiver.has_ended and not self._receiver.transport.is_closing():
            self._receiver.transport.write(buffer)

    def get_extra_info(self, info: str) -> Any:
        return self._receiver.is_readable.is_set() if info == "is_readable" else None

    async def aclose(self) -> None:
        self.close()

    def close(self) -> None:
        if self._tcp is not None:
            with contextlib.suppress(RuntimeError):  # the event loop is closed
                self._tcp.abort()
