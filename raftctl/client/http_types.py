"""TLS settings and the response type of the HTTP client."""

from __future__ import annotations

from collections.abc import Mapping
from pathlib import Path
from typing import Final

import msgspec

REPLY_BYTES_MAX: Final = 64 * 1024 * 1024
"""A page of a key-value list has at most 4 MiB; no management endpoint sends more than this."""


class Tls(msgspec.Struct, frozen=True):
    """How to connect over TLS.

    Args:
        always: every node is asked over TLS, whatever its URL in the membership says.
        direct: no proxy is used. gRPC uses none, so neither do the other requests to etcd.
    """

    cacert: Path | None = None
    cert: Path | None = None
    key: Path | None = None
    always: bool = False
    direct: bool = False


NO_TLS_FILES: Final = Tls()


class Reply(msgspec.Struct, frozen=True):
    """`headers` have lower-case names."""

    status: int
    headers: Mapping[str, str]
    body: bytes
