"""Checks whether anything listens at an address. Nothing is sent, so the check needs no credentials."""

from __future__ import annotations

import socket

from raftctl.config.endpoint_url import host_and_port


def accepts_connections(address: str, timeout_s: float) -> bool:
    """Return whether a TCP connection to a URL or to `HOST:PORT` is accepted."""
    place = host_and_port(address if "://" in address else f"http://{address}")
    if place is None:
        return False
    try:
        socket.create_connection(place, timeout_s).close()
    except (OSError, UnicodeError):
        return False
    return True
