"""Makes the pools of httpx for raftctl's own network backends. It is loaded together with httpx."""

from __future__ import annotations

import contextlib
import ssl
from collections.abc import Iterator
from typing import Any

import httpcore
import httpx

from raftctl.client import transport
from raftctl.client.transport import Route


@contextlib.contextmanager
def connect_errors() -> Iterator[None]:
    """Raise the errors that httpcore expects of a backend that cannot connect."""
    try:
        yield
    except TimeoutError as error:
        raise httpcore.ConnectTimeout(error) from error
    except OSError as error:
        raise httpcore.ConnectError(error) from error


def new_pool(route: Route, backend: httpcore.NetworkBackend) -> httpx.HTTPTransport:
    """Return a pool with this backend. httpx does not pass on httpcore's `network_backend`."""
    pool = httpx.HTTPTransport(**_build_options(route))
    pool._pool._network_backend = backend  # noqa: SLF001
    return pool


def new_async_pool(route: Route, backend: httpcore.AsyncNetworkBackend) -> httpx.AsyncHTTPTransport:
    """Do what `new_pool` does, for asyncio."""
    pool = httpx.AsyncHTTPTransport(**_build_options(route))
    pool._pool._network_backend = backend  # noqa: SLF001
    return pool


def _build_options(route: Route) -> dict[str, Any]:
    verify = route.tls or ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)  # for http, this spares loading the system's authorities
    return {"verify": verify, "proxy": route.proxy, "limits": httpx.Limits(keepalive_expiry=transport.KEEP_S)}
