"""The events in which one and the same command rebuilds a node, whatever its state."""

from __future__ import annotations

import shlex
from contextlib import nullcontext
from typing import Final

from tests.rehearsal.cluster import Cluster
from tests.rehearsal.events.triggers import repeat_until_snapshots
from tests.rehearsal.hosts import DATA
from tests.rehearsal.names import NAME
from tests.rehearsal.programs import require
from tests.rehearsal.store import PREFIX

NODE: Final = 3


def healthy_node(cluster: Cluster, node: int | None = None, *, is_busy: bool = False) -> str:
    """Rebuild a node that has no fault, by default the last one."""
    node = node or max(cluster.hosts)
    before = cluster.status(node)
    cluster.expect_restart(node)  # by the driver ssh
    with cluster.clients.overwriting() if is_busy else nullcontext():
        _rejoin(cluster, node)
    require(cluster.status(node)["incarnation"] == before["incarnation"], f"node {node} did not keep its incarnation")
    remove_retired_data(cluster, node)
    return f"rebuilt a {before['state']}"


def busy_node(cluster: Cluster) -> str:
    """Rebuild a healthy node under writes that make the others take snapshots and purge their logs."""
    return f"rebuilt; {repeat_until_snapshots(cluster, lambda: healthy_node(cluster, is_busy=True))}"


def lost_disk(cluster: Cluster) -> str:
    """A machine dies, and boots with a new volume."""
    host, before = cluster.hosts[NODE], cluster.status(NODE)
    cluster.expect_restart(NODE)
    host.power_off()
    host.replace_volume()
    host.boot()
    _rejoin(cluster, NODE)
    after = cluster.status(NODE)
    require(after["incarnation"] != before["incarnation"], f"node {NODE} has kept its incarnation without its disk")
    require(after["membership"]["configs"] == before["membership"]["configs"], f"the voters changed: {after['membership']}")
    return f"rebuilt a {before['state']}"


def damaged_log(cluster: Cluster) -> str:
    damage_log(cluster, NODE)
    _rejoin(cluster, NODE)
    remove_retired_data(cluster, NODE)
    return "rebuilt through its unit"


def damage_log(cluster: Cluster, node: int) -> None:
    """Change an acknowledged entry in each segment while the service is stopped, so that its next start fails."""
    host = cluster.hosts[node]
    cluster.expect_restart(node)
    host.run("systemctl", "stop", "raft-engine")
    for segment in host.path(DATA).glob("log/*.seg"):
        with segment.open("r+b") as file:
            if (position := file.read().find(PREFIX.encode())) >= 0:
                file.seek(position)
                file.write(b"damaged!")
    host.run("systemctl", "start", "raft-engine")
    require("cannot_start" in cluster.alarms(node), f"node {node} does not report its damaged log")


def remove_retired_data(cluster: Cluster, node: int) -> None:
    """Remove the old data of a rebuilt node, as `doctor` advises."""
    data = cluster.hosts[node].path(DATA)
    require(any(data.glob("retired-*")), f"node {node} has no retired data, so it was not wiped")
    for finding in cluster.operator.data("raftctl doctor")["findings"]:
        if finding["rule"] == "retired":
            for command in finding["fix_commands"]:
                cluster.operator.type(f"{shlex.join(command)} --yes --confirm {NAME}")
    require(not any(data.glob("retired-*")), "the advice of doctor did not remove the retired data")


def _rejoin(cluster: Cluster, node: int) -> None:
    cluster.operator.type(f"raftctl rejoin-node {node} --yes --confirm {NAME}")
