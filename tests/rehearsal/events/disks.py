"""The events in which the leader's disk is sick for a while. Nobody repairs the node."""

from __future__ import annotations

import os
import tempfile
from contextlib import suppress

from tests.rehearsal.cluster import Cluster
from tests.rehearsal.hosts import DATA
from tests.rehearsal.programs import require, wait_until


def hangs(cluster: Cluster) -> str:
    _, node = cluster.leadership()
    with cluster.hosts[node].frozen_volume():
        cluster.clients.wait_for_progress()
        wait_until(lambda: "disk_stalled" in cluster.alarms(node), f"node {node} reports its disk")
        _, leader = cluster.leadership()
        require(leader != node, f"node {node} leads although its disk hangs")
        cluster.operator.type("raftctl health", code=10)
    cluster.wait_until_healthy()
    return f"node {leader} took over"


def fills(cluster: Cluster) -> str:
    """Another program takes every block, while more is written than the node has allocated in advance."""
    _, node = cluster.leadership()
    with tempfile.TemporaryFile(dir=cluster.hosts[node].path(DATA)) as filler:
        for size in (2**26, 2**20, 2**12):
            with suppress(OSError):
                while True:
                    os.posix_fallocate(filler.fileno(), filler.seek(0, os.SEEK_END), size)
        cluster.clients.fill(megabytes=20)
        cluster.clients.wait_for_progress()
        findings = cluster.operator.data("raftctl doctor", code=10)["findings"]
        require(("disk", node) in [(one["rule"], one["node"]) for one in findings], f"doctor names no full disk: {findings}")
    cluster.wait_until_healthy()
    return f"node {node} is back without a restart"
