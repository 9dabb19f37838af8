"""The address of a client, and the network that one client controls."""

from __future__ import annotations

import ipaddress
from functools import lru_cache


@lru_cache(maxsize=1024)
def unmapped(client: str) -> str:
    """Return the IPv4 address in a mapped address such as `::ffff:10.0.0.1`, and any other text unchanged.

    A node's own sockets report no mapped addresses, but a proxy or an application's server may.
    """
    try:
        ipv4 = ipaddress.IPv6Address(client.partition("%")[0]).ipv4_mapped
    except ValueError:
        return client
    return client if ipv4 is None else str(ipv4)


@lru_cache(maxsize=1024)
def network_of(client: str) -> str:
    """Return the network from which one client can pick addresses: the /64 for IPv6, otherwise the
    address itself.
    """
    client = unmapped(client)
    try:
        address = ipaddress.ip_address(client.partition("%")[0])
    except ValueError:
        return client
    if isinstance(address, ipaddress.IPv4Address):
        return client
    return str(ipaddress.ip_network((address, 64), strict=False))
