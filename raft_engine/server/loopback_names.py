"""Finds the ports of a node that listen on loopback only because their host name resolves there.

Debian and Ubuntu map a machine's own name to 127.0.1.1. A node that listens on that name starts without an error,
but no other machine reaches it. The node does not listen more widely by itself, because the port may have no TLS.
"""

from __future__ import annotations

import asyncio
from collections.abc import Mapping
from typing import Final

from raft_engine.common.hosts import is_loopback
from raft_engine.common.lookups import awaited_addresses_of, is_ip_address
from raft_engine.management.access import host_name
from raft_engine.node_config import NodeConfig
from raft_engine.types.ids import NodeId
from raft_engine.types.membership import NodeAddress

_LOOKUP_S: Final = 12.0
"""Enough for the resolver to give up two silent name servers."""


async def loopback_warnings(config: NodeConfig, members: Mapping[NodeId, NodeAddress], *, has_file: bool) -> list[str]:
    """Return a warning for each such port, unless all members are on this machine.

    Args:
        members: The members of the cluster. A node that waits to be added knows none.
        has_file: Whether the settings are from node.toml. Otherwise the remedy names arguments of `open_raft`.
    """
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
    try:
        first, *_ = await awaited_addresses_of(host, _LOOKUP_S)
    except OSError:
        return ""
    return first if is_loopback(first) else ""
