"""The events that read or restore all data."""

from __future__ import annotations

import shlex

from tests.rehearsal.checks import digests_are_equal
from tests.rehearsal.cluster import Cluster
from tests.rehearsal.events.triggers import repeat_until_snapshots
from tests.rehearsal.hosts import Host
from tests.rehearsal.programs import require


def digest(cluster: Cluster) -> str:
    problems = digests_are_equal(cluster)
    require(not problems, "\n".join(problems))
    return "equal on all nodes"


def backup(cluster: Cluster) -> str:
    acknowledged = set(cluster.clients.ledger.keys)
    directory = cluster.operator.type("mktemp --directory").strip()
    save = f"rm -f {directory}/*.raftbackup && raftctl backup save {directory}/ --keep 7 --keep-within 14d"
    with cluster.clients.overwriting():
        snapshots = repeat_until_snapshots(cluster, lambda: cluster.operator.type(save))
    cluster.operator.type(f"raftctl backup verify {directory}/*.raftbackup")
    cluster.operator.type(f"raftctl backup list {directory}/*.raftbackup -o name >backup-keys")
    saved = set((cluster.operator.home / "backup-keys").read_text().splitlines())
    require(acknowledged <= saved, f"the backup lacks {len(acknowledged - saved):,} acknowledged keys")
    return f"{len(saved):,} keys, verified; {snapshots}"


def restore(cluster: Cluster) -> str:
    """All machines lose their volumes. The clients rest from the backup on, so every write must come back."""
    old = cluster.cluster_id()
    with cluster.clients.resting():
        cluster.operator.type("raftctl backup save last.raftbackup")
        lose_all_volumes(cluster)
        advised, *_ = cluster.operator.error("raftctl backup restore last.raftbackup", code=2)["hint_commands"]
        cluster.operator.type(shlex.join([*advised, "--yes"]))
    voters = cluster.status(min(cluster.hosts))["membership"]["configs"]
    require(voters == [sorted(cluster.hosts)], f"the voters are {voters}")
    require(cluster.cluster_id() != old, "the cluster has kept its id without its disks")
    return "the clients rested"


def lose_all_volumes(cluster: Cluster) -> None:
    cluster.expect_restart(*cluster.hosts)
    for step in (Host.power_off, Host.replace_volume, Host.boot):
        for host in cluster.hosts.values():
            step(host)
