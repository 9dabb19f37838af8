"""Checks whether a node could listen on the addresses in its file, without listening."""

from __future__ import annotations

import errno
import socket
from collections.abc import Mapping
from pathlib import Path
from typing import Any, Final

from raft_engine.errors import ConfigError
from raft_engine.transport.connection import split_address
from raft_engine.transport.dual_stack import ANY_IPV4, Ipv4, is_any_ipv6

_REASONS: Final[Mapping[int, tuple[str, str]]] = {
    errno.EADDRINUSE: ("is in use", "this node is already running, or another program listens there: see ss -ltnp"),
    errno.EADDRNOTAVAIL: (
        "is not an address of this machine",
        "listen on a local address (ip addr lists them), and set the public address under [advertise]",
    ),
    errno.EACCES: ("needs privileges that this user lacks", "choose a port above 1023"),
}

_ANY_HOST: Final = frozenset({"0.0.0.0", "::"})  # noqa: S104 (recognised, not listened on)
"""The wildcard: every address of its family."""


def check_apart(file: Path, management: str, raft: str, *, dual_stack: bool | None = None) -> None:
    """Check that the two listening addresses of a node differ. Unknown host names are ignored here.

    Args:
        file: the file with the addresses.
        dual_stack: the setting `listen.dual_stack`.

    Raises:
        ConfigError: The two addresses are the same address, possibly written differently.
    """
    try:
        family, (host, port, *_) = _resolved(management)
        other_family, (other_host, other_port, *_) = _resolved(raft)
    except socket.gaierror, UnicodeError:
        return
    covers_both_families = bool(dual_stack) and "::" in {host, other_host}
    is_same_port = (family == other_family or covers_both_families) and port == other_port and port != 0
    hosts_overlap = host == other_host or host in _ANY_HOST or other_host in _ANY_HOST
    if is_same_port and hosts_overlap:
        raise ConfigError(
            f"{file}: listen.management ({management}) and listen.raft ({raft}) are the same address: give each a port of its own"
        )


def why_not(setting: str, address: str, ipv4: Ipv4 = Ipv4.OFF) -> str | None:
    """Return why a process could not listen on an address now, with a remedy. Return None if the
    process could listen.

    Args:
        setting: the name of the setting in the node's file.
        address: `host:port`.
        ipv4: what the port does about IPv4, if it listens on `[::]`.
    """
    host, port = split_address(address)
    adds_ipv4 = is_any_ipv6(host) and ipv4 is not Ipv4.OFF
    try:
        _try_to_bind(*_resolved(address))
    except socket.gaierror as error:
        return f"{setting} {address}: the host name cannot be resolved ({error.strerror}); write it as an IP address"
    except UnicodeError as error:
        return f"{setting} {address}: the host name is not valid ({error}); write it as an IP address"
    except OSError as error:
        if adds_ipv4 and error.errno == errno.EAFNOSUPPORT:
            return f"{setting} {address} will accept only IPv4, because this machine has no IPv6"
        return f"{setting} {address} {_reason_and_hint(error)}"
    if not adds_ipv4:
        return None
    try:
        _try_to_bind(socket.AF_INET, (ANY_IPV4, port))
    except OSError as error:
        effect = "cannot start" if ipv4 is Ipv4.REQUIRED else "will accept only IPv6"
        return f"{setting} {address} {effect}, because {ANY_IPV4}:{port} {_reason_and_hint(error)}"
    return None


def _try_to_bind(family: socket.AddressFamily, place: tuple[Any, ...]) -> None:
    """Bind a socket with the options that a start uses."""
    with socket.socket(family, socket.SOCK_STREAM) as probe:
        probe.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        if family == socket.AF_INET6:
            probe.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_V6ONLY, 1)
        probe.bind(place)


def _reason_and_hint(error: OSError) -> str:
    reason, hint = _REASONS.get(error.errno or 0, (f"cannot be used ({error.strerror})", "choose another address"))
    return f"{reason}; {hint}"


def _resolved(address: str) -> tuple[socket.AddressFamily, tuple[Any, ...]]:
    """Return the address on which a start would listen, which is the first address that the name
    resolves to. It has a host and a port, and for IPv6 also a flow label and a scope.
    """
    host, port = split_address(address)
    family, _, _, _, place = socket.getaddrinfo(host, port, type=socket.SOCK_STREAM, flags=socket.AI_PASSIVE)[0]
    return family, place
