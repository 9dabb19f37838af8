"""The HTTP connections of an asyncio client. Only such a client imports this module, as aiohttp loads slowly.

Connections must be closed before their event loop ends, and asyncio has no hook for that. But it closes every
suspended async generator when the loop shuts down, or earlier if the generator is garbage-collected. So each
loop's connector lives inside such a generator, and dropping the generator closes the connections.
"""

from __future__ import annotations

import asyncio
import contextlib
import io
import math
import os
import socket
import ssl
import weakref
from collections.abc import AsyncGenerator, Mapping
from contextvars import ContextVar
from typing import Any, Final, NamedTuple

import aiohttp
from aiohttp.abc import AbstractResolver, ResolveResult

from raft_engine.common.net import pool
from raft_engine.common.net.hosts import host_named
from raft_engine.common.net.lookups import awaited_addresses_of, why_unresolved
from raft_engine.common.net.pool import (
    KEEP_ALIVE_S,
    KEPT_HEADERS,
    SEND_BYTES,
    NoResponseError,
    NotSentError,
    Response,
)

CLOSE_AFTER_S: Final = 5.0
"""How long the connections of a client stay open after the client was garbage-collected."""
_TRANSPORTS_OF_REQUEST: Final[ContextVar[list[asyncio.Transport]]] = ContextVar("taken")
"""The connections that were used for this task's request. `_Connector.connect` fills the list, and
`AwaitedPool.request` ends by aborting those that are closing.
"""


class _LoopSession(NamedTuple):
    """The session of one event loop.

    Attributes:
        generator: The generator from `_session_of_loop`. Dropping it closes the connections.
    """

    session: aiohttp.ClientSession
    generator: object


_Sessions = dict[asyncio.AbstractEventLoop, _LoopSession]


class AwaitedPool:
    """The connections of each event loop of a process. They are closed when their loop shuts down."""

    def __init__(self, tls: ssl.SSLContext) -> None:
        self._tls = tls
        self._sessions: _Sessions = {}
        weakref.finalize(self, _close, self._sessions, os.getpid())

    async def request(
        self, url: str, target: str, headers: Mapping[str, str], body: bytes, connect_s: float, reply_s: float
    ) -> Response:
        """Send a POST like `BlockingPool.request`. aiohttp never repeats a POST.

        Raises:
            NotSentError: No connection was made, so the request has had no effect.
            NoResponseError: The request may have arrived, but no complete response came.
        """
        session = await self._session()
        # aiohttp wants a large body as a file. `sock_read` does not limit the time for sending, so such a body
        # also gets a total timeout.
        is_large = len(body) > SEND_BYTES
        data = io.BytesIO(body) if is_large else body
        total_s = 2 * reply_s if is_large else None
        # aiohttp rounds a timeout above `ceil_threshold` up to a whole second.
        timeout = aiohttp.ClientTimeout(total=total_s, connect=connect_s, sock_read=reply_s, ceil_threshold=math.inf)

        transports: list[asyncio.Transport] = []  # `_Connector.connect` adds each connection that it tries
        _TRANSPORTS_OF_REQUEST.set(transports)
        try:
            async with session.post(url + target, data=data, headers=headers, timeout=timeout, allow_redirects=False) as got:
                # `KEPT_HEADERS` has the order of the remaining fields of `Response`.
                return Response(got.status, await got.read(), *map(got.headers.get, KEPT_HEADERS))
        except aiohttp.ConnectionTimeoutError as error:
            raise NotSentError(_why_timed_out(url)) from error
        except (aiohttp.ClientConnectorError, aiohttp.InvalidURL, UnicodeError) as error:
            raise NotSentError(str(error.__cause__ or error) or "timed out") from error
        except OSError as error:
            self.drop_idle()
            raise NoResponseError(str(error) or "timed out") from error
        except (aiohttp.ClientError, aiohttp.http.HttpProcessingError) as error:
            self.drop_idle()
            error_name = type(error).__name__
        finally:
            for transport in transports:
                if transport.is_closing():
                    _abort(transport)
        # The error of the last `except` may show the token. Raising inside that block would keep it as `__context__`.
        raise NoResponseError(error_name)

    def drop_idle(self) -> None:
        """Make the next requests use new connections."""
        for session, _ in self._sessions.copy().values():
            if isinstance(connector := session.connector, _Connector):
                connector.generation += 1

    async def _session(self) -> aiohttp.ClientSession:
        loop = asyncio.get_running_loop()
        if loop not in self._sessions or self._sessions[loop].session.closed:
            self._forget_closed_loops()
            generator = _session_of_loop(self._tls)
            session = await anext(generator)
            self._sessions[loop] = _LoopSession(session, generator)
        return self._sessions[loop].session

    def _forget_closed_loops(self) -> None:
        for loop, (session, _) in self._sessions.copy().items():
            if loop.is_closed():
                session.detach()
                self._sessions.pop(loop, None)


def _why_timed_out(url: str) -> str:
    """Return why no connection was made in time."""
    with contextlib.suppress(ValueError):
        if error := why_unresolved(host_named(url)):
            return str(error)
    return "timed out"


def _abort(transport: asyncio.Transport) -> None:
    """End a connection at once. An orderly close waits for the server, and could outlast the event loop."""
    with contextlib.suppress(AttributeError, RuntimeError):  # the transport or its loop has ended
        transport.abort()


async def _session_of_loop(tls: ssl.SSLContext) -> AsyncGenerator[aiohttp.ClientSession, None]:
    """Yield a session, whose connections are closed when this generator is dropped or its event loop shuts down."""
    async with _Connector(tls) as connector:
        needless = ("accept", "accept-encoding")
        yield aiohttp.ClientSession(connector=connector, cookie_jar=aiohttp.DummyCookieJar(), skip_auto_headers=needless)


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

    def __init__(self, tls: ssl.SSLContext) -> None:
        super().__init__(ssl=tls, limit=0, keepalive_timeout=KEEP_ALIVE_S, resolver=_Resolver(), use_dns_cache=False)
        self.generation = 0
        """Connections of earlier generations are not used again."""
        self._generation_of: weakref.WeakKeyDictionary[object, int] = weakref.WeakKeyDictionary()
        """The generation in which each connection was first used."""

    async def connect(self, *args: Any, **kwargs: Any) -> aiohttp.connector.Connection:
        """Return a new connection, or a kept one that is still usable. Close the other kept ones on the way.

        A kept connection is usable if it is of the current generation and has no input. Input on an idle
        connection means that the server has closed it. A new connection is not checked, because it may have
        input from the TLS handshake.
        """
        while True:
            connection = await super().connect(*args, **kwargs)
            if (transport := connection.transport) is not None:
                _TRANSPORTS_OF_REQUEST.get().append(transport)

            generation = self._generation_of.get(connection.protocol)
            is_new = generation is None
            if is_new:
                self._generation_of[connection.protocol] = self.generation
                return connection

            if transport is not None and generation == self.generation:
                kept_socket = transport.get_extra_info("socket")
                is_open = kept_socket is not None and kept_socket.fileno() >= 0
                if is_open and not pool.is_readable(kept_socket.fileno()):
                    return connection
            connection.close()

    def __del__(self, _warnings: object = None) -> None:
        """Do nothing. aiohttp would log an error, and in a forked child it would end the parent's connections."""
