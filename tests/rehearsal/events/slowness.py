"""The events in which disks or a link are slow, but work. No timeout is adjusted."""

from __future__ import annotations

from contextlib import ExitStack
from typing import Final

from tests.rehearsal.cluster import Cluster
from tests.rehearsal.names import NAME
from tests.rehearsal.programs import require, wait_until

SYNC_MS: Final = 300
LINK_MBIT: Final = 20
MISSED_MB: Final = 12
SENT_MB_MAX: Final = 2 * MISSED_MB
"""The link also carries the clients' requests, and what they write meanwhile."""


def slow_disks(cluster: Cluster) -> str:
    """Every sync on every node takes as long as the longest default election timeout."""
    nodes = set(cluster.hosts)
    with ExitStack() as slowed:
        for host in cluster.hosts.values():
            slowed.enter_context(host.slow_syncs(cluster.unit, SYNC_MS))
        wait_until(lambda: all(cluster.status(node).get("sync_ms", 0) >= SYNC_MS for node in nodes), "all syncs are slow")
        named = {one["node"] for one in cluster.findings() if one["rule"] == "slow-disk"}
        require(named == nodes, f"doctor names only the disks of these nodes: {named}")
        result = cluster.operator.data(f"raftctl trigger elect --yes --confirm {NAME}")
        require(cluster.has_led(result["node"], result["term"]), f"the election was not won: {result}")
        cluster.clients.wait_for_progress()
        wait_until(lambda: all(cluster.get(node, "/readyz").is_success for node in nodes), "every node is ready")
    cluster.wait_until_healthy()
    return f"node {result['node']} won with syncs of {SYNC_MS} ms"


def narrow_link(cluster: Cluster) -> str:
    """A follower misses some data, and catches up through a narrow link."""
    _, leader = cluster.leadership()
    node = min(cluster.hosts.keys() - {leader})
    host = cluster.hosts[node]
    cluster.operator.type("raftctl trigger snapshot --all")  # so that no purge of the missed entries is due
    cluster.expect_restart(node)
    cluster.operator.type_on(host, "sudo systemctl stop raft-engine")
    cluster.clients.fill(MISSED_MB)
    missed_upto = cluster.status(leader)["committed"]["index"]
    with host.narrow_link(LINK_MBIT) as received_bytes:
        cluster.operator.type_on(host, "sudo systemctl start raft-engine")
        wait_until(
            lambda: (cluster.status(node)["applied"] or {}).get("index", 0) >= missed_upto, f"node {node} has caught up"
        )
        cluster.wait_until_healthy()
        sent_mb = received_bytes() / 1e6
    require(sent_mb <= SENT_MB_MAX, f"node {node} had missed {MISSED_MB} MB, and was sent {sent_mb:.0f} MB")
    return f"{sent_mb:.0f} MB sent for {MISSED_MB} MB missed"
