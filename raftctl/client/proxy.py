"""Chooses the proxy of an https request from `HTTPS_PROXY` and `NO_PROXY`, as curl does.

Plain http never uses a proxy, which could read the token. httpx's own choice is not used, as it
does not know networks such as `10.0.0.0/8`.
"""

from __future__ import annotations

import ipaddress
import os

from raftctl.config.endpoint_url import host_and_port
from raftctl.errors import CtlError


def proxy_for(host: str, port: int) -> str | None:
    """Return the URL of the proxy for a server, or None for a direct connection.

    Raises:
        CtlError: `config` if the variable does not hold the URL of an HTTP proxy.
    """
    proxy = _variable("https_proxy")
    exempt = _variable("no_proxy").lower().replace(",", " ").split()
    if not proxy or any(_matches(entry, host, port) for entry in exempt):
        return None
    if "://" not in proxy:
        proxy = f"http://{proxy}"
    scheme, _, rest = proxy.partition("://")
    login, _, address = rest.rpartition("@")
    needs_escapes = any(character in login for character in "/?#")
    if host_and_port(f"{scheme}://{address}") is None or not login.isprintable() or needs_escapes:
        hint = f"write http://HOST:PORT, or add {host} to NO_PROXY"
        if needs_escapes:
            hint = "in the proxy's user name and password, write # as %23, / as %2F and ? as %3F"
        # The message omits the value, which may hold a password.
        raise CtlError("config", "HTTPS_PROXY is not the URL of an HTTP proxy", hint=hint)
    return proxy


def _variable(name: str) -> str:
    return os.environ.get(name, os.environ.get(name.upper(), "")).strip()


def _matches(entry: str, host: str, port: int) -> bool:
    """Whether an entry of `NO_PROXY` covers a server: `*`, a network, or a domain with or without a port."""
    try:
        return ipaddress.ip_address(host) in ipaddress.ip_network(entry.strip("[]"), strict=False)
    except ValueError:  # the host is not an IP address, or the entry is not a network, so compare them as names
        domain = entry.removesuffix(f":{port}").strip("[]").lstrip("*.")
        return entry == "*" or f".{host}".endswith(f".{domain}")
