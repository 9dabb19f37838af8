"""The events about the hosts' names and their two address families."""

from __future__ import annotations

from concurrent.futures import ThreadPoolExecutor
from typing import Final

from tests.rehearsal.cluster import Cluster
from tests.rehearsal.deployment import APPLY
from tests.rehearsal.events import rejoins
from tests.rehearsal.names import NAME, dropped_ipv6, silent_first_name_server
from tests.rehearsal.programs import attempt, require

RAFT_PORT: Final = 7101


def silent_resolver(cluster: Cluster) -> str:
    """Every look-up takes 5 s, because the first name server is silent. No timeout is adjusted."""
    with silent_first_name_server():
        _operate(cluster)
    return "restarted with look-ups of 5 s"


def both_families(cluster: Cluster) -> str:
    """The nodes listen on `[::]` from now on. They have TLS, so they accept IPv4 too."""
    for node in cluster.hosts:
        file = cluster.operator.home / f"{NAME}-{node}/node.toml"
        file.write_text(file.read_text().replace('"0.0.0.0:', '"[::]:'))
    cluster.expect_restart(*cluster.hosts)
    cluster.operator.type(APPLY)
    for node, host in cluster.hosts.items():
        for address in (host.ipv4, f"[{host.ipv6}]"):
            reply = cluster.get(node, "/v1/status", at=address)
            require(reply.is_success, f"node {node} does not serve {address}: {reply.text}")
        is_open = attempt("bash", "-c", f"</dev/tcp/{host.ipv4}/{RAFT_PORT}").returncode == 0
        require(is_open, f"the Raft port of node {node} refuses IPv4")
        accepted = host.run("ss", "--tcp", "--numeric", "state", "established", f"sport = :{RAFT_PORT}")
        require(f"[{host.ipv6}]:{RAFT_PORT}" in accepted, f"no peer reaches node {node} over IPv6:\n{accepted}")
    return "both ports serve both families"


def ipv6_dropped(cluster: Cluster) -> str:
    """A firewall begins to drop IPv6, which every program tries first."""
    with dropped_ipv6():
        cluster.clients.wait_for_progress()
        _operate(cluster)
        rebuilt = rejoins.healthy_node(cluster)
    return f"restarted, and {rebuilt}"


def _operate(cluster: Cluster) -> None:
    """Restart the nodes one by one, and then all at once, so that no node has an open connection or a known address."""
    cluster.wait_until_healthy()
    before = cluster.read_services()
    cluster.operator.type("raftctl rolling-restart --yes")
    kept = [node for node, service in cluster.read_services().items() if service == before[node]]
    require(not kept, f"these nodes were not restarted: {kept}")
    with ThreadPoolExecutor() as terminals:
        list(terminals.map(lambda host: host.run("systemctl", "restart", cluster.unit), cluster.hosts.values()))
    cluster.services = cluster.read_services()
    cluster.clients.wait_for_progress()
    cluster.wait_until_healthy()
    cluster.operator.type("raftctl doctor")
    cluster.operator.type("raftctl trigger transfer-leader --yes")
