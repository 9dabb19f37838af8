"""Host names as users write them, also as URLs and with non-ASCII letters, and which of them mean this machine."""

from __future__ import annotations

import ipaddress
import re
import unicodedata
from functools import lru_cache
from typing import Final
from urllib.parse import urlsplit

_LABEL: Final = re.compile(r"[a-z0-9_]([a-z0-9_-]{0,61}[a-z0-9_])?")
_NAME_CHARACTERS_MAX: Final = 220
"""A DNS name has at most 253 characters, and `node-ID.` comes before the domain."""


def is_domain(text: str) -> bool:
    """Return whether `text` can be the domain of nodes."""
    return len(text) <= _NAME_CHARACTERS_MAX and all(_LABEL.fullmatch(label) for label in text.lower().split("."))


@lru_cache(maxsize=64)
def is_ip_address(host: str) -> bool:
    """Return whether `host` is an IP address. The host has no brackets and no port."""
    try:
        ipaddress.ip_address(host)
    except ValueError:
        return False
    return True


def is_loopback(host: str) -> bool:
    """Return whether `host` is certain to mean this machine. The host is in lower case, without brackets or a port.

    Tokens may be sent to such a host without encryption. So no name that DNS might resolve counts, such as
    `localhost.example`, and no spelling that resolvers read differently, such as `127.1`.
    """
    try:
        return ipaddress.ip_address(host).is_loopback
    except ValueError:
        return host == "localhost"


def host_named(text: str) -> str:
    """Return the host as clients send it.

    The result has no scheme, port or path, and is in lower case. Non-ASCII letters become `xn--…`,
    and an IPv6 address is in brackets.

    Raises:
        ValueError: The text is not exactly one host.
    """
    written = text.strip()
    if "*" in written:
        raise ValueError(f"{text!r} has a wildcard; name each host")
    try:
        host = urlsplit(written if "//" in written else f"//{written}").hostname or ""
        if ":" in host:
            return f"[{host}]"
        if not all(map(_may_be_in_name, host)):
            raise ValueError("it contains an invalid character")  # noqa: TRY301 (the handler words it like an error of `encode`)
        named = host.encode("idna").decode("ascii").lower()
    except ValueError as error:
        raise ValueError(f"{text!r} is not the name of a host: {error}") from error
    if not named:
        raise ValueError(f"{text!r} is not the name of a host")
    return named


def _may_be_in_name(character: str) -> bool:
    is_letter_mark_or_number = unicodedata.category(character)[0] in "LMN"
    return is_letter_mark_or_number or character in "-._"
