"""The events of the two timers. Both stay enabled, so the later events show that they do no harm."""

from __future__ import annotations

import shlex

from tests.rehearsal.cluster import Cluster
from tests.rehearsal.deployment import APPLY
from tests.rehearsal.events.rejoins import damage_log, remove_retired_data
from tests.rehearsal.hosts import Host
from tests.rehearsal.names import NAME
from tests.rehearsal.programs import require


def backups(cluster: Cluster) -> str:
    """The timer is installed, is lost as in a reinstallation of its machine, and returns through the advice of `doctor`."""
    host = cluster.hosts[1]
    cluster.operator.type(f"{APPLY} --backups-on 1")
    host.run("systemctl", "disable", "--now", "raft-backup.timer")
    host.run("sh", "-c", "rm -r /etc/systemd/system/raft-backup.* && systemctl daemon-reload")
    cluster.operator.type(APPLY)
    (lost,) = (one for one in cluster.operator.data("raftctl doctor", code=10)["findings"] if one["rule"] == "lost-timers")
    cluster.operator.type(shlex.join([*lost["fix_commands"][0], "--yes"]))
    _run_now(cluster, host, "raft-backup")
    host.run("sh", "-c", "raftctl backup verify $(ls -t /var/lib/raft-backup/*.raftbackup | head -1)")
    return "lost, installed again, saved and verified"


def repairs(cluster: Cluster) -> str:
    cluster.operator.type(f"{APPLY} --repairs-on 1")
    _run_now(cluster, cluster.hosts[1], f"raft-doctor-fix@{NAME}")
    damage_log(cluster, 2)
    _run_now(cluster, cluster.hosts[1], f"raft-doctor-fix@{NAME}")
    remove_retired_data(cluster, 2)
    return "rebuilt a damaged node"


def _run_now(cluster: Cluster, host: Host, unit: str) -> None:
    """Start the unit that a timer triggers, and wait for its success."""
    require(host.run("systemctl", "is-enabled", f"{unit}.timer") == "enabled\n", f"{unit}.timer would not survive a reboot")
    host.run("systemctl", "is-active", f"{unit}.timer")
    service = host.run("systemctl", "show", "--value", "--property=Triggers", f"{unit}.timer").strip()
    cluster.operator.type_on(host, f"sudo systemctl start {service}")
