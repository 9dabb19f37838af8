"""Opens the connections of httpx with the look-ups that the engine uses too. It is loaded together with httpx."""

from __future__ import annotations

from typing import Any

import httpcore
import httpx
from httpcore._backends.sync import SyncStream

from raft_engine.common.sockets import open_socket


class _Backend(httpcore.SyncBackend):
    """httpcore would look a name up for each connection, and give each of its addresses the whole timeout in turn."""

    def connect_tcp(self, host: str, port: int, timeout: float | None = None, *_: Any, **__: Any) -> httpcore.NetworkStream:
        assert timeout is not None, "every request has a time limit"
        try:
            return SyncStream(open_socket(host, port, timeout))
        except TimeoutError as error:
            raise httpcore.ConnectTimeout(error) from error
        except OSError as error:
            raise httpcore.ConnectError(error) from error


def new_pool(**options: Any) -> httpx.HTTPTransport:
    """Return an `HTTPTransport` with these options. httpx does not pass on httpcore's argument `network_backend`."""
    pool = httpx.HTTPTransport(**options)
    pool._pool._network_backend = _Backend()  # noqa: SLF001
    return pool
