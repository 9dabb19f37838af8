"""Finds the ports of a node that open without an error, but cannot be reached at their advertised addresses.

- A port listens on a host name that resolves to loopback. Debian and Ubuntu map a machine's own name to 127.0.1.1.
- A port listens on all addresses of one family, but is advertised only in the other family.

The node does not listen more widely by itself, because the port may have no TLS.
"""

from __future__ import annotations

import asyncio
from collections.abc import Mapping
from urllib.parse import urlsplit

from raft_engine.common.net.hosts import is_ip_address, is_loopback
from raft_engine.common.net.lookups import FIRST_LOOKUP_S, awaited_addresses_of
from raft_engine.management.protocol.access import host_name
from raft_engine.server.node_config import NodeConfig
from raft_engine.transport.dual_stack import ANY_IPV4, Ipv4, is_any_ipv6
from raft_engine.types.ids import NodeId
from raft_engine.types.membership import NodeAddress


async def address_warnings(config: NodeConfig, members: Mapping[NodeId, NodeAddress], *, has_file: bool) -> list[str]:
    """Return a warning for each such port.

    Args:
        members: The members of the cluster. A node that waits to be added knows none.
        has_file: Whether the settings are from node.toml. Otherwise the remedy names arguments of `open_raft`.
    """
    families = await asyncio.gather(
        _why_other_family(config.listen_raft, config.advertise.raft, config.raft_ipv4, has_file=has_file),
        _why_other_family(
            config.listen_management, urlsplit(config.advertise.management).netloc, config.management_ipv4, has_file=has_file
        ),
    )
    return [*filter(None, families), *await _loopback_warnings(config, members, has_file=has_file)]


async def _why_other_family(listen: str, advertised: str, ipv4: Ipv4, *, has_file: bool) -> str | None:
    """Return a warning if a port on a wildcard accepts none of the addresses of its advertised host."""
    accepts_only_ipv4 = host_name(listen) == ANY_IPV4
    accepts_only_ipv6 = is_any_ipv6(host_name(listen)) and ipv4 is Ipv4.OFF
    if not advertised or not (accepts_only_ipv4 or accepts_only_ipv6):
        return None
    host = host_name(advertised)
    is_ipv6 = {":" in address for address in await _addresses(host)}
    if accepts_only_ipv4 and is_ipv6 == {True}:
        remedy = "in [listen], replace 0.0.0.0 with [::]" if has_file else "listen on [::] instead"
        return f"{host} has only IPv6 addresses, but {listen} accepts only IPv4; {remedy}"
    if accepts_only_ipv6 and is_ipv6 == {False}:
        remedy = "in [listen], set dual_stack = true" if has_file else "pass dual_stack=True"
        return f"{host} has only IPv4 addresses, but {listen} accepts only IPv6; {remedy}"
    return None


async def _loopback_warnings(config: NodeConfig, members: Mapping[NodeId, NodeAddress], *, has_file: bool) -> list[str]:
    """Return a warning for each port whose name resolves to loopback, unless all members are on this machine."""
    ports = [
        ("listen.raft" if has_file else "listen=", config.listen_raft),
        ("listen.management" if has_file else "management=", config.listen_management),
    ]
    warnings = []
    for setting, listen in ports:
        host = host_name(listen)
        is_as_written = not listen or is_ip_address(host) or is_loopback(host)
        if is_as_written or not (address := await _loopback_address(host)):
            continue
        port = listen.rpartition(":")[2]
        warnings.append(
            f"{host} resolves to the loopback address {address} on this machine, so other machines cannot "
            f"reach port {port} (hint: set {setting} to an IP address that they reach or to 0.0.0.0:{port}, "
            "or correct /etc/hosts)"
        )
    return [] if warnings and await _are_all_local(members, config.node_id) else warnings


async def _are_all_local(members: Mapping[NodeId, NodeAddress], me: NodeId) -> bool:
    """Return whether the members are known, and every other member has a loopback address."""
    hosts = {host_name(address.raft) for node_id, address in members.items() if node_id != me}
    return bool(members) and all(await asyncio.gather(*map(_loopback_address, hosts)))


async def _loopback_address(host: str) -> str:
    """Return the first address of a host if that is a loopback address. Otherwise, or without an answer, return ""."""
    addresses = await _addresses(host)
    return addresses[0] if addresses and is_loopback(addresses[0]) else ""


async def _addresses(host: str) -> list[str]:
    """Return the addresses of a host, or none if its name has no answer."""
    try:
        return await awaited_addresses_of(host, FIRST_LOOKUP_S)
    except OSError:
        return []
