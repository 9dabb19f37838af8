"""TLS settings and the response type of the HTTP client."""

from __future__ import annotations

from collections.abc import Mapping
from pathlib import Path
from typing import Final

import msgspec

REPLY_BYTES_MAX: Final = 64 * 1024 * 1024
"""A page of a key-value list has at most 4 MiB; no management endpoint sends more than this."""


class Tls(msgspec.Struct, frozen=True):
    """How to connect to the nodes: the TLS files, whether TLS is forced, and whether a proxy may be used.

    Args:
        always: Every node is asked over TLS, whatever its URL in the membership says.
        direct: No proxy is used. gRPC uses no proxy, so the other requests to etcd use none either.
        allows_plaintext: A token or a password may go to other machines without TLS.
    """

    cacert: Path | None = None
    cert: Path | None = None
    key: Path | None = None
    always: bool = False
    direct: bool = False
    allows_plaintext: bool = False


NO_TLS_FILES: Final = Tls()


class Reply(msgspec.Struct, frozen=True):
    """An HTTP response. The names in `headers` are in lower case."""

    status: int
    headers: Mapping[str, str]
    body: bytes
