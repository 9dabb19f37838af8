"""The URLs of management endpoints: which forms may be typed, and to which host and port a URL leads."""

from __future__ import annotations

import ipaddress
import re
from functools import lru_cache
from typing import Final

from raft_engine.common.net.hosts import host_named, is_loopback
from raftctl.errors import CtlError, usage

MANAGEMENT_PORT: Final = 9101
"""The management port of a machine that is named without a port."""
ENDPOINT_HINT: Final = (
    "an endpoint is a node's management URL, such as http://127.0.0.1:9101, or a host with port 9101; "
    "to name a context, use -c NAME"
)

_URL: Final = re.compile(
    r"((?i:https?))://"  # the scheme, in upper or lower case
    r"(\[[0-9A-Fa-f:.]+\]|[A-Za-z0-9_][A-Za-z0-9_.-]*)"  # an IPv6 address in brackets, or a name or an IPv4 address
    r"(?::(\d{1,5}))?"  # the port
    r"(?:[/?#]\S*)?"  # a path, a query or a fragment
)

_ENDPOINT_FORM: Final = re.compile(r"https?://[^/?#\s@]+(/[^?#\s]*)?")
"""Matches a URL that may have a path, but has no user, query or fragment."""

_ROUTE: Final = re.compile(r"/(?:livez|readyz|leaderz|metrics|openapi\.json|v1/[a-z][^/]*(?:/.*)?)$")
"""Matches an API route at the end of a URL that was copied from a request."""


def endpoint_url(text: str, where: str = "--endpoint", scheme: str = "http") -> str:
    """Return `text` as a URL with a scheme, and without a trailing slash or API route.

    Args:
        where: The option, variable or key that holds the text.
        scheme: The scheme to use if the text has none.

    Raises:
        CtlError: The text is not the URL of an endpoint. The code is `usage` for an option, otherwise
            `config`.
    """
    written_scheme, separator, rest = text.partition("://")
    url = f"{written_scheme.lower()}://{rest}" if separator else f"{scheme}://{text}"
    if not url.isascii():
        url = _with_ascii_host(url)
    if not _is_endpoint(url):
        is_from_option = where.startswith("--")
        code = "usage" if is_from_option else "config"
        raise CtlError(code, f"{where}: {text!r} is not the URL of an endpoint", hint=_hint_for_invalid(text))
    return _ROUTE.sub("", url).rstrip("/")


def _is_endpoint(url: str) -> bool:
    host_port = host_and_port(url)
    if host_port is None or _ENDPOINT_FORM.fullmatch(url) is None:
        return False
    host, _port = host_port
    return not host.isdecimal()  # a number alone is a port whose host is missing


def _hint_for_invalid(text: str) -> str:
    if text.isdecimal():
        return f"a port needs its host: http://127.0.0.1:{text}"
    if text.lower().startswith(("unix:", "unixs:")):
        return "Unix sockets are not supported; write http://HOST:PORT or https://HOST:PORT"
    return "write http://HOST:PORT, and add the path if the service serves the API under one"


def _is_bare_host(text: str) -> bool:
    """Return whether a text has neither a scheme, nor a port, nor a path."""
    if any(mark in text for mark in "/@?#"):
        return False
    has_port = text.count(":") == 1 or "]:" in text or text.isdecimal()
    return not has_port


def with_port(text: str) -> str:
    """Return a bare host with the default port. Return any other text unchanged.

    Raises:
        CtlError: `usage` if the text is not the host of one machine.
    """
    return f"{machine_host(text, 'HOST')}:{MANAGEMENT_PORT}" if _is_bare_host(text) else text


def machine_host(text: str, where: str) -> str:
    """Return the name or the address of one machine. An IPv6 address is returned in brackets.

    Args:
        where: The option or argument that holds the text.

    Raises:
        CtlError: `usage` if the text is not the host of one machine.
    """
    hint = "write a name or an address, as in 10.0.0.1"
    is_bare_ipv6 = text.count(":") > 1 and "[" not in text and "/" not in text
    try:
        host = host_named(f"[{text}]" if is_bare_ipv6 else text)
        looks_like_address = re.fullmatch(r"\[.*|[0-9.]+", host) is not None  # a bracket, or only digits and dots
        if not looks_like_address:
            return host
        address = ipaddress.ip_address(host.strip("[]"))
    except ValueError as error:
        raise usage(f"{where}: {error}", hint) from error
    if address.is_unspecified or "%" in host:  # `%` begins a zone, as in fe80::1%eth0
        raise usage(f"{where}: {address} is not the address of one machine", hint)
    return f"[{address}]" if address.version == 6 else host


def _with_ascii_host(url: str) -> str:
    """Return a URL with its host name in the ASCII form `xn--…`. A URL without a valid host name is returned unchanged."""
    scheme, _, rest = url.partition("://")
    authority, slash, path = rest.partition("/")
    host, colon, port = authority.partition(":")
    try:
        return f"{scheme}://{host_named(host)}{colon}{port}{slash}{path}"
    except ValueError:
        return url


def has_loopback_host(url: str) -> bool:
    """Return whether a URL of any scheme has a loopback host, which means a different machine wherever the URL is used."""
    host_port = host_and_port("http://" + url.partition("://")[2])
    return host_port is not None and is_loopback(host_port[0])


@lru_cache(maxsize=64)  # each request asks
def host_and_port(url: str) -> tuple[str, int] | None:
    """Return where `url` leads, None if it is not an http(s) URL."""
    found = _URL.fullmatch(url)
    if found is None:
        return None
    scheme, host, written_port = found.groups()
    default_port = 443 if scheme.lower() == "https" else 80
    port = int(written_port) if written_port else default_port
    return (host.strip("[]").lower(), port) if 0 < port < 65536 else None
