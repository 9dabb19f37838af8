"""Checks whether anything listens at an address. Nothing is sent, so the check needs no credentials."""

from __future__ import annotations

import math

from raft_engine.common.net.sockets import open_socket
from raftctl.config.endpoint_url import host_and_port


def accepts_connections(address: str, timeout_s: float) -> bool:
    """Return whether a TCP connection to a URL or to `HOST:PORT` is accepted.

    The look-up of the name has no time limit, because a slow look-up must not pass for an unused address.
    """
    host_port = host_and_port(address if "://" in address else f"http://{address}")
    if host_port is None:
        return False
    try:
        open_socket(*host_port, timeout_s, lookup_s=math.inf).close()
    except OSError:
        return False
    return True
