"""The events in which restic copies the timer's backups to another machine, and a cluster is restored from there."""

from __future__ import annotations

import json
import re
from pathlib import PurePath
from typing import Final

from tests.rehearsal.cluster import Cluster
from tests.rehearsal.deployment import APPLY, accept_host_key
from tests.rehearsal.events.copies import lose_all_volumes
from tests.rehearsal.hosts import Host
from tests.rehearsal.manual import inline, section, shown
from tests.rehearsal.names import NAME
from tests.rehearsal.programs import require

PAGE: Final = "backups.md"
RESTORE: Final = "Restore from the copy"
BACKUPS: Final = "/var/lib/raft-backup"
EXAMPLE: Final = "orders-20261218T140007Z-18204.raftbackup"


def copy(cluster: Cluster) -> str:
    """A copy fails and is made up for. Then the timer moves to another machine and back."""
    vault, host = arrange(cluster), cluster.hosts[1]
    before = _saved_when_idle(host)
    vault.run("systemctl", "stop", "ssh")
    cluster.operator.type(shown(PAGE, "Check the copies")[0], code=1)
    vault.run("systemctl", "start", "ssh")
    host.run("systemctl", "is-failed", "raft-backup")
    require(_saved(host) - before, "a failed copy has left no local backup")
    for node in (2, 1):
        cluster.operator.type(f"{APPLY} --backups-on {node}")
        copy_now(cluster, node)

    snapshots = json.loads(cluster.operator.type(shown(PAGE, RESTORE, {"ls latest": "snapshots --json"})[0]))
    days = [snapshot["time"][:10] for snapshot in snapshots]
    require(len(days) == len(set(days)), f"restic keeps more than one snapshot a day: {snapshots}")
    password = (cluster.operator.home / "raft-restic/password").read_text().strip()
    require(password not in host.journal() + host.run("systemctl", "show", "raft-backup"), "systemd shows the password")
    for user in ("raft", "op"):
        is_refused = host.attempt("sudo", "-u", user, "test", "-r", "/etc/raft-restic/password").returncode
        require(is_refused, f"the user {user} can read the password")
    return "failed once, and moved with the timer"


def restore(cluster: Cluster) -> str:
    """All machines lose their data and their backups. The clients rest from the copy on, so every write must come back."""
    arrange(cluster)
    operator, old = cluster.operator, cluster.cluster_id()
    members = {f"//n{number}:": f"//{host.address}:" for number, host in enumerate(cluster.hosts.values(), 1)}
    with cluster.clients.resting():
        name = copy_now(cluster)
        for host in cluster.hosts.values():
            host.run("rm", "-rf", BACKUPS, "/var/cache/raft-restic")
        lose_all_volumes(cluster)
        for line in shown(PAGE, RESTORE, {EXAMPLE: name}):
            operator.type(line)
        operator.type(f"{inline('backups.md', 'Restore a cluster', 'raftctl cluster apply')} --yes")
        operator.type(f"{shown('backups.md', 'Restore a cluster', members)[0]} --yes")
    require(cluster.cluster_id() != old, "the cluster has kept its id without its disks")
    copy_now(cluster)
    return "the clients rested"


def arrange(cluster: Cluster) -> Host:
    """Follow the guide, and return the machine for the copies. This happens once, so later events show that it lasts."""
    if cluster.vault is None:
        operator, cluster.vault = cluster.operator, Host("vault", 50)
        cluster.vault.run("useradd", "--create-home", "copies")
        cluster.vault.run("sh", "-c", "install -D -o copies -t ~copies/.ssh ~op/.ssh/authorized_keys")
        accept_host_key(operator, cluster.vault)
        operator.type(f"{shown('backups.md', 'Daily backup')[0]} --yes")
        for line in shown(PAGE, "Create the repository"):
            operator.type(line)
        (drop_in,) = re.findall(r"(?s)```ini\n(.*?)```", section(PAGE, "Create the repository"))
        (operator.home / "raft-restic/restic.conf").write_text(drop_in)
        for host in cluster.hosts.values():
            for line in shown(PAGE, "Prepare each machine", {"10.0.0.1": host.address}):
                operator.type(line)
    return cluster.vault


def copy_now(cluster: Cluster, node: int = 1) -> str:
    """Run the timer's unit, check that all backups of the machine are copied, and return the name of the new one."""
    host = cluster.hosts[node]
    host.run("systemctl", "is-active", "raft-backup.timer")
    before = _saved_when_idle(host)
    for line in shown(PAGE, "Check the copies", {"10.0.0.1": host.address}):
        cluster.operator.type(line)
    listed = cluster.operator.type(shown(PAGE, RESTORE)[0]).splitlines()
    saved, copied = _saved(host), {PurePath(line).name for line in listed if line.startswith(f"{BACKUPS}/")}
    require(saved - before, "the unit has saved no backup")
    require(copied == saved, f"the machine has {sorted(saved)}, but the copy has {sorted(copied)}")
    return max(saved - before)


def _saved_when_idle(host: Host) -> set[str]:
    """Return the backups once the unit has ended, because a timer that was just installed begins with a backup."""
    host.run("sh", "-c", "while systemctl list-jobs --no-legend raft-backup.service | grep -q raft; do sleep 0.2; done")
    return _saved(host)


def _saved(host: Host) -> set[str]:
    return {path.name for path in host.path(BACKUPS).glob(f"{NAME}-*.raftbackup")}
