"""The address of a client behind proxies that are named as trusted.

Each proxy appends the address of its own client to X-Forwarded-For. So the header is read from its
end, up to the first address that is not trusted. Everything before that address may be forged.
"""

from __future__ import annotations

from collections.abc import Sequence
from ipaddress import IPv4Address, IPv4Network, IPv6Address, IPv6Network, ip_address
from typing import Final

from raft_engine.common.net.networks import unmapped

Network = IPv4Network | IPv6Network

HOPS_MAX: Final = 16


def client_address(peer: str, forwarded_for: bytes, trusted: Sequence[Network]) -> str:
    """Return the client's address; `peer` is the address of the connection.

    For example, the peer P2 sends `X, C, P1`, and only P1 and P2 are trusted. P2 vouches for P1, and P1 for C.
    C may have made up X, so the result is C.
    """
    client = peer
    sender = _parsed(peer)  # who wrote the next hop; that hop is believed only if its sender is trusted
    for hop in reversed(forwarded_for.decode("latin-1").split(",")[-HOPS_MAX:]):
        if sender is None or not any(sender in network for network in trusted):
            break
        sender = _parsed(hop.strip())
        if sender is not None:
            client = str(sender)
    return client


def _parsed(text: str) -> IPv4Address | IPv6Address | None:
    """Return an address without its zone or the port that some proxies add. Return None if the text
    is not an address.
    """
    if text.startswith("["):
        text = text[1:].partition("]")[0]
    elif text.count(":") == 1:
        text = text.partition(":")[0]
    try:
        return ip_address(unmapped(text).partition("%")[0])
    except ValueError:
        return None
