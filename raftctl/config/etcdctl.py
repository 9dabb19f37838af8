"""Reads etcdctl's environment variables as etcdctl reads them. `Settings` decides when they apply.

Source: docs/etcd-reference.md.
"""

from __future__ import annotations

import os
import re
from typing import Final, NamedTuple

from raftctl.config.endpoint_url import endpoint_url, host_and_port
from raftctl.config.environment import etcdctl_variable
from raftctl.errors import CtlError

PORT: Final = 2379
DEFAULT_ENDPOINT: Final = f"127.0.0.1:{PORT}"
TIMEOUTS: Final = ("DIAL_TIMEOUT", "COMMAND_TIMEOUT")
OF_VERSION_2: Final = {
    "ENDPOINT": "ENDPOINTS",
    "PEERS": "ENDPOINTS",
    "CA_FILE": "CACERT",
    "CERT_FILE": "CERT",
    "KEY_FILE": "KEY",
    "USERNAME": "USER",
}
"""The variables for etcd's API 2, each with the variable that has replaced it."""

_CONNECTION_VARIABLES: Final = (
    "ENDPOINTS",
    "DISCOVERY_SRV",
    "CACERT",
    "CERT",
    "KEY",
    "USER",
    "PASSWORD",
    "INSECURE_TRANSPORT",
)
_TRUE: Final = frozenset({"1", "t", "true"})
_FALSE: Final = frozenset({"0", "f", "false"})
_UNITS_S: Final = {"ns": 1e-9, "us": 1e-6, "\u00b5s": 1e-6, "\u03bcs": 1e-6, "ms": 1e-3, "s": 1.0, "m": 60.0, "h": 3600.0}
_PART_OF_DURATION: Final = re.compile(rf"([0-9]+(?:\.[0-9]*)?|\.[0-9]+)({'|'.join(_UNITS_S)})")
_LONGEST_S: Final = 1e9


class Login(NamedTuple):
    """The user and the password of etcdctl. Each is None if it is not set."""

    user: str | None = None
    password: str | None = None

    def __repr__(self) -> str:
        return "Login(…)"


def names_set() -> list[str]:
    """Return the full names of the variables that are set, and that choose a cluster or give access to it."""
    return [f"ETCDCTL_{name}" for name in _CONNECTION_VARIABLES if etcdctl_variable(name) is not None]


def login() -> Login:
    """Return the login in ETCDCTL_USER and ETCDCTL_PASSWORD. Spaces and quotes are kept.

    ETCDCTL_USER is `name` or `name:password`. If ETCDCTL_PASSWORD is set, the whole of ETCDCTL_USER is the name,
    even with a colon in it, unless the text after the colon only repeats that password.
    """
    user = os.environ.get("ETCDCTL_USER", "")
    password = os.environ.get("ETCDCTL_PASSWORD", "")
    name, colon, after_colon = user.partition(":")
    if password and password != after_colon:
        return Login(user or None, password)
    return Login(name or None, after_colon if colon else None)


def endpoints() -> list[str]:
    """Return the endpoints in ETCDCTL_ENDPOINTS. A port without a host is a port of this machine."""
    written = re.findall(r"[^,;\s]+", etcdctl_variable("ENDPOINTS") or "")
    return [_with_host(text) for text in written]


def _with_host(endpoint: str) -> str:
    """Turn `:2379` into `127.0.0.1:2379`, also after a scheme. Return any other endpoint unchanged."""
    return re.sub(r"^(\w+://)?(?=:[0-9]+$)", r"\g<1>127.0.0.1", endpoint)


def uses_discovery() -> bool:
    """Return whether etcdctl looks its endpoints up in DNS. It then prefers those to ETCDCTL_ENDPOINTS."""
    return etcdctl_variable("DISCOVERY_SRV") is not None


def asks_for_tls() -> bool:
    """Return whether an endpoint without a scheme is asked over TLS, even if no certificate is named."""
    return (etcdctl_variable("INSECURE_TRANSPORT") or "").lower() in _FALSE


def skips_verification() -> bool:
    return (etcdctl_variable("INSECURE_SKIP_TLS_VERIFY") or "").lower() in _TRUE


def connects_to(url: str) -> bool:
    """Return whether etcdctl, without options, is known to connect to the same host and port with the same scheme."""
    if uses_discovery():
        return False
    has_files = any(etcdctl_variable(name) for name in ("CACERT", "CERT", "KEY"))
    scheme = "https" if has_files or asks_for_tls() else "http"
    try:
        own = [endpoint_url(text, scheme=scheme) for text in endpoints() or [DEFAULT_ENDPOINT]]
    except CtlError:
        return False
    return _host_port(url) in map(_host_port, own)


def _host_port(url: str) -> tuple[str, object]:
    return url.partition(":")[0], host_and_port(with_client_port(url))


def with_client_port(url: str) -> str:
    """Return `url` without its path, and with etcd's default port if the URL has no port."""
    scheme, _, rest = url.partition("://")
    host = rest.partition("/")[0]
    has_port = ":" in host.rpartition("]")[2]  # the colons of an IPv6 address are inside brackets
    return f"{scheme}://{host}" if has_port else f"{scheme}://{host}:{PORT}"


def longest_timeout_s() -> float:
    """Return the longer of etcdctl's two timeouts, or 0 if neither is set to a valid duration."""
    return max(duration_s(etcdctl_variable(name) or "0") or 0.0 for name in TIMEOUTS)


def duration_s(text: str) -> float | None:
    """Return the seconds of a duration in Go's notation, such as `1m30s`, or None if the text is no duration."""
    if text == "0":
        return 0.0
    parts = _PART_OF_DURATION.findall(text)
    if not parts or "".join(number + unit for number, unit in parts) != text.removeprefix("+"):
        return None
    return min(sum(float(number) * _UNITS_S[unit] for number, unit in parts), _LONGEST_S)
