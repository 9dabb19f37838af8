"""Checks the endpoints of `connect`, of the client for keys and of raftctl, and decides where a secret may go."""

from __future__ import annotations

import contextlib
from collections.abc import Sequence
from functools import lru_cache
from urllib.parse import urlsplit

from raft_engine.common.net.hosts import is_loopback


def endpoint_urls(endpoints: str | Sequence[str], *, has_secret: bool) -> list[str]:
    """Return the URLs of a list, or of a string with commas.

    Args:
        has_secret: Whether a token will be sent. Other machines must then be reached over TLS.

    Raises:
        ValueError: There is no URL, or a URL is invalid or would expose the token.
    """
    written = endpoints.split(",") if isinstance(endpoints, str) else endpoints
    urls = list(dict.fromkeys(url.strip().rstrip("/") for url in written if url.strip()))
    if not urls:
        raise ValueError("endpoints is empty; name the management endpoints of the members")
    for url in urls:
        if "@" in url or "?" in url or "#" in url:
            raise ValueError(
                "an endpoint must not contain a user, a query or a fragment; pass a token as token or token_file"
            )
        scheme, host = _scheme_and_host(url)
        if scheme not in {"http", "https"} or not host:
            raise ValueError(f"the endpoint {url!r} is not a URL such as https://10.0.0.1:9101")
        if has_secret and exposes_secret(url):
            hint = "use https, or accept the risk with insecure_allow_plaintext=True"
            raise ValueError(f"the token would be sent to {url} without encryption; {hint}")
    return urls


def exposes_secret(url: str) -> bool:
    """Return whether a secret would cross the network in clear text: the URL has no TLS, and may lead to another machine."""
    if url[:8].lower() == "https://":
        return False
    origin = origin_of(url)
    _scheme, host = _scheme_and_host(origin)
    return host is None or "@" in origin or not is_loopback(host)  # parsers disagree about the host after a user


def origin_of(url: str) -> str:
    """Return a URL without its path."""
    return "/".join(url.split("/", 3)[:3])


@lru_cache(maxsize=64)  # each request without TLS asks
def _scheme_and_host(url: str) -> tuple[str, str | None]:
    """Return the scheme and the host of a URL, or "" and None if the URL or its port is invalid."""
    with contextlib.suppress(ValueError):
        parts = urlsplit(url)
        if parts.port != 0 and url.isprintable() and " " not in url:
            return parts.scheme, parts.hostname
    return "", None
