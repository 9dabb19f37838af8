"""The HTTP connections of an asyncio client. Only such a client imports this module, as aiohttp loads slowly.

Connections must be closed before their event loop ends, and asyncio has no hook for that. But it closes every
suspended async generator when the loop shuts down, or earlier if the generator is garbage-collected. So each
loop's connector lives inside such a generator, and dropping the generator closes the connections.
"""

from __future__ import annotations

import asyncio
import contextlib
import math
import os
import socket
import ssl
import weakref
from collections.abc import AsyncGenerator, AsyncIterator
from contextvars import ContextVar
from functools import lru_cache
from typing import Any, Final, NamedTuple

import aiohttp
from aiohttp.abc import AbstractResolver, ResolveResult
from yarl import URL

from raft_engine.common.net import pool
from raft_engine.common.net.exchange import Exchange, ProtocolError
from raft_engine.common.net.lookups import awaited_addresses_of
from raft_engine.common.net.pool import HEAD_BYTES_MAX, KEEP_ALIVE_S, SEND_BYTES, Head, Pool, lasts_until_close

CLOSE_AFTER_S: Final = 5.0
"""How long the connections of a client stay open after the client was garbage-collected."""


class _Watch:
    """Ends the connection of a request whose time is over. aiohttp's own limits cannot grow with a body, or cover sending."""

    def __init__(self, exchange: Exchange) -> None:
        self.exchange = exchange
        self.has_expired = False
        self._connection: aiohttp.connector.Connection | None = None
        self._timer: asyncio.TimerHandle | None = None

    def begin(self, connection: aiohttp.connector.Connection) -> None:
        """Take note of the connection on which the request is about to be sent."""
        self._connection, self._protocol, self._transport = connection, connection.protocol, connection.transport
        self.exchange.begin_sending()
        self.restart()

    def restart(self) -> None:
        """Begin the next wait."""
        if self._timer is not None:
            self._timer.cancel()
        try:
            self._timer = asyncio.get_running_loop().call_later(self.exchange.left_s(), self._expire)
        except TimeoutError:
            self._expire()

    def _expire(self) -> None:
        if self._connection is not None and self._connection.transport is not None:  # else another request may have it
            self.has_expired = True
            _abort(self._connection.transport)

    async def pieces(self) -> AsyncIterator[bytes]:
        """Yield the body of the request, with a wait for each piece."""
        body = self.exchange.body
        for start in range(0, len(body), SEND_BYTES):
            yield body[start : start + SEND_BYTES]
            self.restart()

    @property
    def was_reset(self) -> bool:
        return self._protocol is not None and isinstance(self._protocol.exception(), OSError)

    def end(self) -> None:
        if self._timer is not None:
            self._timer.cancel()
        if self._connection is not None and self._transport is not None and self._transport.is_closing():
            _abort(self._transport)
        self._connection = None


_watch: Final[ContextVar[_Watch]] = ContextVar("watch")
"""The watch of this task's request, to which `_Connector.connect` passes the connection."""


class _LoopSession(NamedTuple):
    """The session of one event loop.

    Attributes:
        generator: The generator from `_session_of_loop`. Dropping it closes the connections.
    """

    session: aiohttp.ClientSession
    generator: object


_Sessions = dict[asyncio.AbstractEventLoop, _LoopSession]


class AwaitedPool(Pool):
    """The connections of each event loop of a process. They are closed when their loop shuts down.

    Args:
        proxy: The URL of a proxy, through whose tunnels all requests go. They must use https.
    """

    def __init__(self, tls: ssl.SSLContext | None, proxy: str | None = None) -> None:
        self._tls = tls
        self._proxy = proxy
        self._sessions: _Sessions = {}
        weakref.finalize(self, _close, self._sessions, os.getpid())

    async def send(self, exchange: Exchange) -> Head:
        exchange.check_text()
        session = await self._session()
        watch = _Watch(exchange)
        before = _watch.set(watch)
        try:
            return await self._send(session, exchange, watch)
        except (OSError, ValueError, aiohttp.ClientError, aiohttp.http.HttpProcessingError) as error:
            cause = TimeoutError("timed out") if watch.has_expired else _cause_of(error)
        finally:
            watch.end()
            with contextlib.suppress(ValueError):  # the garbage collector ends a coroutine in another context
                _watch.reset(before)
        if exchange.began_sending:
            self.drop_idle()
        # aiohttp's error may show the token. Raising inside the `except` block would keep it as `__context__`.
        raise exchange.failure(cause) from cause

    async def _send(self, session: aiohttp.ClientSession, exchange: Exchange, watch: _Watch) -> Head:
        base, exchange.dialed_host = _parse(exchange.url, self._proxy)
        is_large = len(exchange.body) > SEND_BYTES
        async with session.request(
            exchange.method,
            URL(base + exchange.target, encoded=True),  # or else an escaped `..` would become a path
            data=watch.pieces() if is_large else exchange.body or None,
            headers={**exchange.headers, "content-length": str(len(exchange.body))} if is_large else exchange.headers,
            # aiohttp rounds a timeout above `ceil_threshold` up to a whole second.
            timeout=aiohttp.ClientTimeout(connect=exchange.left_s(), ceil_threshold=math.inf),
            allow_redirects=False,
            proxy=self._proxy,
        ) as got:
            exchange.receive(got.content.read_nowait())
            while not got.content.at_eof():
                watch.restart()
                exchange.receive(await got.content.readany())
        if lasts_until_close(got.status, got.headers):
            if watch.has_expired:
                raise TimeoutError
            exchange.may_be_cut = watch.was_reset or base.startswith("https")  # asyncio hides whether close_notify came
        return got.status, got.headers

    def drop_idle(self) -> None:
        """Make the next requests use new connections, and close the idle ones of the running event loop."""
        for loop, (session, _) in self._sessions.copy().items():
            if isinstance(connector := session.connector, _Connector):
                connector.generation += 1
                with contextlib.suppress(RuntimeError):  # no loop is running
                    if loop is asyncio.get_running_loop():
                        connector.abort_idle()

    async def _session(self) -> aiohttp.ClientSession:
        loop = asyncio.get_running_loop()
        if loop not in self._sessions or self._sessions[loop].session.closed:
            self._forget_closed_loops()
            generator = _session_of_loop(self._tls, has_proxy=self._proxy is not None)
            session = await anext(generator)
            self._sessions[loop] = _LoopSession(session, generator)
        return self._sessions[loop].session

    def _forget_closed_loops(self) -> None:
        for loop, (session, _) in self._sessions.copy().items():
            if loop.is_closed():
                session.detach()
                self._sessions.pop(loop, None)


@lru_cache(maxsize=64)
def _parse(url: str, proxy: str | None) -> tuple[str, str]:
    """Return a URL in its encoded form, and the host to which connections are opened."""
    return str(URL(url)).rstrip("/"), URL(proxy or url).raw_host or ""


def _cause_of(error: Exception) -> Exception:
    """Return the error of the socket or of TLS behind one of aiohttp, or else an error that shows no secret."""
    if isinstance(error, aiohttp.ClientHttpProxyError):
        return ProtocolError(f"{error.status} {error.message}")
    if isinstance(error, aiohttp.ClientResponseError):
        return ProtocolError("the reply is not valid HTTP")
    cause: BaseException = error
    while isinstance(cause, aiohttp.ClientError) and cause.__cause__ is not None:
        cause = cause.__cause__
    if isinstance(cause, OSError):
        return cause
    was_closed = isinstance(error, aiohttp.ServerDisconnectedError)
    return ProtocolError("the server closed the connection without a complete reply" if was_closed else type(error).__name__)


def _abort(transport: asyncio.Transport) -> None:
    """End a connection at once. An orderly close waits for the server, and could outlast the event loop."""
    with contextlib.suppress(AttributeError, RuntimeError):  # the transport or its loop has ended
        transport.abort()


def _discard(connection: aiohttp.connector.Connection) -> None:
    if connection.transport is not None:
        _abort(connection.transport)
    connection.close()


@lru_cache(maxsize=1)
def _system_tls() -> ssl.SSLContext:
    return ssl.create_default_context()


async def _session_of_loop(tls: ssl.SSLContext | None, *, has_proxy: bool) -> AsyncGenerator[aiohttp.ClientSession]:
    """Yield a session, whose connections are closed when this generator is dropped or its event loop shuts down."""
    async with _Connector(tls, has_proxy=has_proxy) as connector:
        session = aiohttp.ClientSession(
            connector=connector,
            cookie_jar=aiohttp.DummyCookieJar(),
            request_class=_Request,
            auto_decompress=False,
            max_field_size=HEAD_BYTES_MAX,
        )
        session._retry_connection = False  # noqa: SLF001 (aiohttp would repeat a PUT or a DELETE without telling)
        yield session


def _close(sessions: _Sessions, pid: int) -> None:
    """Close the connections of a client that is no longer used, unless they belong to a parent process."""
    for loop, (session, generator) in sessions.copy().items():
        session.detach()  # otherwise aiohttp logs an error if the loop never runs again
        if pid == os.getpid():
            _drop_later(loop, generator)


def _drop_later(loop: asyncio.AbstractEventLoop, generator: object) -> None:
    """Keep a generator for `CLOSE_AFTER_S`, and then drop it, which closes its connections.

    A client is often dropped just before its loop stops, which would cancel a closing that began at once. With
    the delay, the generator is still suspended at that point, and the loop's own shutdown closes it.
    """
    last_reference = [generator]
    with contextlib.suppress(RuntimeError):  # the loop is closed
        loop.call_soon_threadsafe(loop.call_later, CLOSE_AFTER_S, last_reference.clear)


class _Request(aiohttp.ClientRequest):
    """A request without Accept and Accept-Encoding. The option `skip_auto_headers` would cost each request more."""

    DEFAULT_HEADERS = {}  # noqa: RUF012


class _Resolver(AbstractResolver):
    """The engine's look-ups. aiohttp would use the loop's default executor, and discard an answer that comes late."""

    async def resolve(self, host: str, port: int = 0, family: socket.AddressFamily = socket.AF_INET) -> list[ResolveResult]:  # noqa: ARG002 (the connector takes any family)
        flags = socket.AI_NUMERICHOST | socket.AI_NUMERICSERV
        return [
            ResolveResult(hostname=host, host=ip, port=port, family=_family_of(ip), proto=socket.IPPROTO_TCP, flags=flags)
            for ip in await awaited_addresses_of(host, math.inf)  # aiohttp limits the time, and races the addresses
        ]

    async def close(self) -> None:
        """Do nothing, because each look-up ends by itself."""


def _family_of(ip: str) -> socket.AddressFamily:
    return socket.AF_INET6 if ":" in ip else socket.AF_INET


class _Connector(aiohttp.TCPConnector):
    """Skips the kept connections that a server has closed while the event loop was busy or not running.

    aiohttp has no public hook that sees a kept connection before it is used, so pyproject.toml bounds its version.
    """

    def __init__(self, tls: ssl.SSLContext | None, *, has_proxy: bool) -> None:
        super().__init__(ssl=tls or True, limit=0, keepalive_timeout=KEEP_ALIVE_S, resolver=_Resolver(), use_dns_cache=False)
        self._has_proxy = has_proxy
        self.generation = 0
        """Connections of earlier generations are not used again."""
        self._generation_of: weakref.WeakKeyDictionary[object, int] = weakref.WeakKeyDictionary()
        """The generation in which each connection was first used."""

    async def connect(self, *args: Any, **kwargs: Any) -> aiohttp.connector.Connection:
        """Return a new connection, or a kept one that is still usable. Close the other kept ones on the way."""
        while not self._is_usable(connection := await super().connect(*args, **kwargs)):
            _discard(connection)
        try:
            _watch.get().begin(connection)
        except TimeoutError:
            _discard(connection)
            raise
        return connection

    def _is_usable(self, connection: aiohttp.connector.Connection) -> bool:
        """Return whether a connection is new, or else is of the current generation and has no input.

        Input on an idle connection means that the server has closed it. A new one may have input from the TLS handshake.
        """
        generation = self._generation_of.get(connection.protocol)
        if generation is None:
            self._generation_of[connection.protocol] = self.generation
            return True
        if connection.transport is None or generation != self.generation:
            return False
        kept_socket = connection.transport.get_extra_info("socket")
        return kept_socket is not None and (descriptor := kept_socket.fileno()) >= 0 and not pool.is_readable(descriptor)

    def abort_idle(self) -> None:
        for idle in self._conns.values():
            for protocol, _ in idle:
                if protocol.transport is not None:
                    _abort(protocol.transport)

    def _get_ssl_context(self, req: aiohttp.ClientRequest) -> ssl.SSLContext | None:
        """Verify a proxy with the CAs of the system. aiohttp would use the cluster's, and present the client's certificate."""
        is_for_proxy = self._has_proxy and req.proxy is None and req.is_ssl()
        return _system_tls() if is_for_proxy else super()._get_ssl_context(req)

    def __del__(self, _warnings: object = None) -> None:
        """Do nothing. aiohttp would log an error, and in a forked child it would end the parent's connections."""
