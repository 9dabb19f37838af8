"""The event in which the cluster loses its majority, and continues from one survivor."""

from __future__ import annotations

import re
from typing import Final

from tests.rehearsal.cluster import Cluster
from tests.rehearsal.deployment import documented
from tests.rehearsal.events.rejoins import remove_retired_data
from tests.rehearsal.programs import require
from tests.rehearsal.wheels import ROOT
from tests.samples import commands

SURVIVOR: Final = 1
"""The node that the manual's commands name."""


def lose_majority(cluster: Cluster) -> str:
    """Two machines lose their volumes. The operator types what the manual and `recover plan` print."""
    old = cluster.cluster_id()
    lost = {node: host for node, host in cluster.hosts.items() if node != SURVIVOR}
    cluster.expect_restart(*cluster.hosts)
    with cluster.clients.resting():
        # After a linearizable read, the survivor has every acknowledged write, so none may be lost.
        problems = cluster.clients.judge_node(cluster.hosts[SURVIVOR].address)
        require(not problems, "\n".join(problems))
        for host in lost.values():
            host.power_off()
        new_cluster, start, finish = _plan(cluster, list(lost))
        cluster.operator.type(new_cluster)
        cluster.operator.type(start)
    for host in lost.values():
        host.replace_volume()
        host.boot()
    cluster.operator.type(documented()[1])
    cluster.operator.type(f"{finish} --yes")
    voters = cluster.status(SURVIVOR)["membership"]["configs"]
    require(voters == [sorted(cluster.hosts)], f"the voters are {voters}")
    require(cluster.cluster_id() != old, "the recovered cluster has kept its id")
    cluster.operator.type("raftctl backup save $(mktemp --directory)/")
    remove_retired_data(cluster, SURVIVOR)
    return f"recovered from node {SURVIVOR}"


def _plan(cluster: Cluster, lost: list[int]) -> list[str]:
    """Stop and inspect the survivor, and return the commands of the plan that have no placeholder."""
    manual = commands((ROOT / "docs/disaster.md").read_text("utf-8"))
    cluster.operator.type_on(cluster.hosts[SURVIVOR], "sudo systemctl stop raft-engine")
    cluster.operator.type(next(line for line in manual if line.endswith("> n1.json")))
    reasons = " ".join(f"--lost {node}=burnt" for node in lost)
    plan = cluster.operator.type(f"raftctl recover plan n1.json {reasons} --to plan.json")
    printed = re.findall(r"(?:ssh|raftctl recover) .*", plan.partition("Next:")[2])
    require(len(printed) == 3, f"the plan does not print the three commands of a recovery:\n{plan}")
    return printed
