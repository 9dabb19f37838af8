"""What `raftctl doctor` advises if a node cannot be reached at its address, or another node answers there."""

from __future__ import annotations

from urllib.parse import urlsplit

from raft_engine.common.net.hosts import is_ip_address, is_loopback
from raftctl.advice import Advice
from raftctl.cluster.observation import Observation
from raftctl.text import node_list


def dns_name_in(address: str) -> str:
    """Return the host of a URL or of `host:port` if a name server decides where it leads, and otherwise ""."""
    try:
        host = urlsplit(address if "//" in address else f"//{address}").hostname or ""
    except ValueError:
        return ""
    return "" if is_ip_address(host) or is_loopback(host) else host


def to_check_dns(address: str, node: int | None) -> Advice:
    """Return the advice to check the name in a node's address. It is empty if the address has no name."""
    name = dns_name_in(address)
    machine = "the right machine" if node is None else f"the machine of node {node}"
    return Advice(f"check that DNS resolves {name} to {machine}") if name else Advice()


def link_obstacles(observed: Observation, *addresses: str) -> str:
    """Return what may break the links to these raft addresses."""
    dns = "DNS, " if any(map(dns_name_in, addresses)) else ""
    filters = "network policies" if observed.is_in_pods else "firewall"
    return f"{dns}listener, {filters}, certificates"


def to_check_link(observed: Observation, sources: list[int], address: str) -> str:
    return f"check the link from {node_list(sources)} to {address}: {link_obstacles(observed, address)}"
