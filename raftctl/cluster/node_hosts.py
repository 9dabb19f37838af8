"""The host of each node, by which a person may name it in place of its id."""

from __future__ import annotations

import re
from collections.abc import Callable

from raftctl.advice import see
from raftctl.cluster.observation import NodeReport, Observation
from raftctl.config.endpoint_url import host_and_port
from raftctl.config.node_number import is_host, node_number
from raftctl.errors import usage
from raftctl.text import node_list, printable


def host_of(observed: Observation, node: NodeReport) -> str:
    """Return the host that the membership has for a node. For a node that is not a member, return the host of
    its endpoint.
    """
    member = observed.membership.nodes.get(node.node_id or 0)
    host_port = host_and_port(member.management if member is not None and member.management else node.management)
    return host_port[0] if host_port is not None else ""


def host_of_member(observed: Observation, node: int) -> str:
    """Return the host of a node, or an empty string if the node is unknown."""
    report = observed.report(node)
    return host_of(observed, report) if report is not None else ""


def parse_node(typed: str, observe: Callable[[], Observation]) -> int:
    """Return the id of a node that was typed as an id or a host. `observe` is called only for a host.

    Raises:
        CtlError: `usage` if the text does not identify one node.
    """
    return node_at(typed, observe()) if is_host(typed) else node_number(typed)


def node_at(typed: str, observed: Observation) -> int:
    """Return the id of the node at a host. The host may have a port, or be the first part of a name.

    Raises:
        CtlError: `usage` if the host has no node, or has several nodes.
    """
    wanted = typed.lower().rpartition("://")[2].rstrip("/")
    found = {node.node_id for node in observed.nodes if node.node_id and wanted in _names_of(observed, node)}
    if not found:
        raise usage(f"no node has the id or host {printable(typed)}", see("member list"))
    if len(found) > 1:
        raise usage(f"{node_list(sorted(found))} are at {printable(typed)}", "name one by its id, or as HOST:PORT")
    return found.pop()


def _names_of(observed: Observation, node: NodeReport) -> set[str]:
    """Return every way to type a host of this node."""
    urls = [node.management, f"http://{node.raft}"]
    if member := observed.membership.nodes.get(node.node_id or 0):
        urls.append(member.management)
    names = set()
    for host, port in filter(None, map(host_and_port, urls)):
        in_url = f"[{host}]" if ":" in host else host
        without_domain = re.sub(r"\..*[a-z].*", "", host)  # an IPv4 address has no letter, and stays whole
        names |= {host, in_url, f"{in_url}:{port}", without_domain}
    return names
