"""Opens the connections of httpx with the look-ups that the engine uses too. It is loaded together with httpx."""

from __future__ import annotations

import contextlib
import ssl
from collections.abc import Iterator
from typing import Any

import httpcore
import httpx
from httpcore._backends.sync import SyncStream

from raft_engine.common.net.sockets import open_socket


class _Backend(httpcore.SyncBackend):
    """httpcore would look a name up for each connection, and give each of its addresses the whole timeout in turn."""

    def connect_tcp(self, host: str, port: int, timeout: float | None = None, *_: Any, **__: Any) -> httpcore.NetworkStream:
        assert timeout is not None, "every request has a time limit"
        with connect_errors():
            return SyncStream(open_socket(host, port, timeout))


@contextlib.contextmanager
def connect_errors() -> Iterator[None]:
    """Raise the errors that httpcore expects of a backend that cannot connect."""
    try:
        yield
    except TimeoutError as error:
        raise httpcore.ConnectTimeout(error) from error
    except OSError as error:
        raise httpcore.ConnectError(error) from error


def new_pool(
    tls: ssl.SSLContext | None, proxy: str | None, keep_s: float, backend: httpcore.NetworkBackend | None = None
) -> httpx.HTTPTransport:
    """Return a pool that keeps idle connections for `keep_s`. httpx does not pass on httpcore's `network_backend`."""
    pool = httpx.HTTPTransport(**_options(tls, proxy, keep_s))
    pool._pool._network_backend = backend or _Backend()  # noqa: SLF001
    return pool


def new_async_pool(
    tls: ssl.SSLContext | None, proxy: str | None, keep_s: float, backend: httpcore.AsyncNetworkBackend
) -> httpx.AsyncHTTPTransport:
    """Do what `new_pool` does, for asyncio."""
    pool = httpx.AsyncHTTPTransport(**_options(tls, proxy, keep_s))
    pool._pool._network_backend = backend  # noqa: SLF001
    return pool


def _options(tls: ssl.SSLContext | None, proxy: str | None, keep_s: float) -> dict[str, Any]:
    verify = tls or ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)  # for http, this spares loading the system's authorities
    return {"verify": verify, "proxy": proxy, "limits": httpx.Limits(keepalive_expiry=keep_s)}
