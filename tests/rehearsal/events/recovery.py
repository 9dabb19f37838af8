"""The events in which the cluster loses its majority, and continues from the survivors."""

from __future__ import annotations

import re
from typing import Final

from tests.rehearsal.balancer import admit_balancer
from tests.rehearsal.cluster import Cluster
from tests.rehearsal.events.rejoins import remove_retired_data
from tests.rehearsal.manual import inline, shown
from tests.rehearsal.programs import require

PROCEDURE: Final = ("disaster.md", "A majority is gone")


def lose_majority(cluster: Cluster) -> str:
    _recover(cluster, survivors=[1])
    return "recovered from node 1"


def two_survivors(cluster: Cluster) -> str:
    """The cluster grows to five voters, and loses three. The second survivor waits to join while `cluster apply` runs."""
    added = dict(cluster.new_host() for _ in range(2))
    addresses = " ".join(host.address for host in added.values())
    create, apply, add = shown("maintenance.md", "Add nodes", {"10.0.0.4 10.0.0.5": addresses})
    cluster.operator.type(create)
    admit_balancer(cluster.operator, added)
    for line in (f"{apply} --yes", add):
        cluster.operator.type(line)
    cluster.hosts.update(added)
    cluster.balancer.serve(cluster.hosts)
    cluster.services = cluster.read_services()
    _recover(cluster, survivors=[1, 2])
    return "five voters recovered from nodes 1 and 2"


def _recover(cluster: Cluster, survivors: list[int]) -> None:
    """The other machines lose their volumes. The operator types what the manual and `recover plan` print."""
    old = cluster.cluster_id()
    lost = {node: host for node, host in cluster.hosts.items() if node not in survivors}
    cluster.expect_restart(*cluster.hosts)
    with cluster.clients.resting():
        # After a linearizable read, this survivor has every acknowledged write, so none may be lost.
        problems = cluster.clients.judge_node(cluster.hosts[survivors[0]].address)
        require(not problems, "\n".join(problems))
        for host in lost.values():
            host.power_off()
        *create_and_start, finish = _plan(cluster, survivors, list(lost))
        for line in create_and_start:
            cluster.operator.type(line)
    for host in lost.values():
        host.replace_volume()
        host.boot()
    cluster.operator.type(f"{inline(*PROCEDURE, 'raftctl cluster apply')} --yes")
    cluster.operator.type(f"{finish} --yes")
    voters = cluster.status(survivors[0])["membership"]["configs"]
    require(voters == [sorted(cluster.hosts)], f"the voters are {voters}")
    require(cluster.cluster_id() != old, "the recovered cluster has kept its id")
    cluster.operator.type("raftctl backup save $(mktemp --directory)/")
    remove_retired_data(cluster, survivors[0])


def _plan(cluster: Cluster, survivors: list[int], lost: list[int]) -> list[str]:
    """Stop and inspect the survivors, and return the commands of the plan that have no placeholder."""
    for node in survivors:
        host = cluster.hosts[node]
        cluster.operator.type_on(host, "sudo systemctl stop raft-engine")
        inspect, *_ = shown(*PROCEDURE, {"ssh 10.0.0.1": f"ssh {host.ipv4}", "> n1.json": f"> n{node}.json"})
        cluster.operator.type(inspect)
    reports = " ".join(f"n{node}.json" for node in survivors)
    reasons = " ".join(f"--lost {node}=burnt" for node in lost)
    plan = cluster.operator.type(f"raftctl recover plan {reports} {reasons} --to plan.json")
    printed = re.findall(r"(?:ssh|raftctl recover) .*", plan.partition("Next:")[2])
    expected = 2 * len(survivors) + 1  # `new-cluster` and a start for each survivor, and `recover finish`
    require(len(printed) == expected, f"the plan does not print the {expected} commands of a recovery:\n{plan}")
    return printed
