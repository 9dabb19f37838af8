"""Checks whether a node could listen on the addresses in its file, without listening."""

from __future__ import annotations

import errno
import socket
from collections.abc import Mapping
from contextlib import suppress
from pathlib import Path
from typing import Any, Final

from raft_engine.errors import ConfigError
from raft_engine.transport.connection import split_address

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


def check_apart(file: Path, management: str, raft: str) -> None:
    """Check that the two listening addresses of a node differ. Unknown host names are ignored here.

    Args:
        file: the file with the addresses.

    Raises:
        ConfigError: The two addresses are the same address, possibly written differently.
    """
    try:
        family, (host, port, *_) = _resolved(management)
        other_family, (other_host, other_port, *_) = _resolved(raft)
    except (socket.gaierror, UnicodeError):
        return
    is_same_port = family == other_family and port == other_port and port != 0
    hosts_overlap = host == other_host or host in _ANY_HOST or other_host in _ANY_HOST
    if is_same_port and hosts_overlap:
        raise ConfigError(
            f"{file}: listen.management ({management}) and listen.raft ({raft}) are the same address: give each a port of its own"
        )


def why_not(setting: str, address: str) -> str | None:
    """Return why a process could not listen on an address now, with a remedy. Return None if the
    process could listen.

    Args:
        setting: the name of the setting in the node's file.
        address: `host:port`.
    """
    try:
        family, place = _resolved(address)
        with socket.socket(family, socket.SOCK_STREAM) as probe:
            probe.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)  # as a start does
            probe.bind(place)
    except socket.gaierror as error:
        return f"{setting} {address}: the host name cannot be resolved ({error.strerror}); write it as an IP address"
    except UnicodeError as error:
        return f"{setting} {address}: the host name is not valid ({error}); write it as an IP address"
    except OSError as error:
        reason, hint = _REASONS.get(error.errno or 0, (f"cannot be used ({error.strerror})", "choose another address"))
        return f"{setting} {address} {reason}; {hint}"
    return None


def why_other_family(listen: str, advertised: str) -> str | None:
    """Return a warning if a node listens on all IPv4 addresses, but advertises a name that has only IPv6 addresses.

    Args:
        listen: `host:port`.
        advertised: `host:port`.
    """
    with suppress(OSError, UnicodeError):
        if split_address(listen)[0] == "0.0.0.0":  # noqa: S104 (recognised, not listened on)
            host, port = split_address(advertised)
            if socket.AF_INET not in {found[0] for found in socket.getaddrinfo(host, port, type=socket.SOCK_STREAM)}:
                return (
                    f"{host} has only IPv6 addresses, but the node listens on IPv4; in [listen], replace 0.0.0.0 with [::]"
                )
    return None


def _resolved(address: str) -> tuple[socket.AddressFamily, tuple[Any, ...]]:
    """Return the address on which a start would listen, which is the first address that the name
    resolves to. It has a host and a port, and for IPv6 also a flow label and a scope.
    """
    host, port = split_address(address)
    family, _, _, _, place = socket.getaddrinfo(host, port, type=socket.SOCK_STREAM, flags=socket.AI_PASSIVE)[0]
    return family, place
