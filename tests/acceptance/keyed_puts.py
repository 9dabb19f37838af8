"""Many small writes with idempotency keys, as fast as one connection can send them."""

from __future__ import annotations

import secrets
import socket
from collections.abc import Callable
from typing import Final

_AT_ONCE: Final = 250
_PUT: Final = "PUT /v1/kv/other HTTP/1.1\r\nHost: 127.0.0.1\r\nIdempotency-Key: {}\r\nContent-Length: 1\r\n\r\nx"


def random_key() -> str:
    return secrets.token_hex(16)


def put_with_new_keys(port: int, count: int, new_key: Callable[[], str] = random_key) -> int:
    """Send `count` puts with new keys to a node on this machine, and return how many were applied."""
    applied = 0
    with socket.create_connection(("127.0.0.1", port)) as connection:
        for sent in range(0, count, _AT_ONCE):
            expected = min(_AT_ONCE, count - sent)
            connection.sendall("".join(_PUT.format(new_key()) for _ in range(expected)).encode())
            replies = b""
            while replies.count(b"HTTP/1.1 ") < expected or not replies.endswith((b"}", b"\n")):
                data = connection.recv(1 << 20)
                assert data, "the node has closed the connection"
                replies += data
            applied += replies.count(b"HTTP/1.1 200")
    return applied
