"""The events in which whole machines are rebooted, replaced or removed."""

from __future__ import annotations

import json
import shlex

from tests.rehearsal.balancer import admit_balancer
from tests.rehearsal.cluster import Cluster
from tests.rehearsal.deployment import APPLY
from tests.rehearsal.hosts import DATA
from tests.rehearsal.manual import shown
from tests.rehearsal.names import NAME
from tests.rehearsal.programs import require, wait_until


def reboot(cluster: Cluster) -> str:
    before = cluster.boots()
    cluster.expect_restart(*cluster.hosts)
    cluster.operator.type(
        "raftctl rolling-restart --while-stopped '! systemctl is-active raft-engine && touch /patched' --reboot --yes"
    )
    require(before.isdisjoint(cluster.boots()), "a machine has not booted again")
    require(all(host.path("/patched").exists() for host in cluster.hosts.values()), "a machine has not run the command")
    return f"{len(before)} machines booted"


def replace(cluster: Cluster) -> str:
    """A machine dies for good, and three commands put an empty one in its place."""
    old = max(cluster.hosts)
    node, new = cluster.new_host()
    cluster.hosts[old].power_off()
    create, apply, swap = wait_until(lambda: _advised_replacement(cluster), "doctor advises a replacement")
    cluster.operator.type(create.replace("HOST", new.address))
    admit_balancer(cluster.operator, [node])
    cluster.operator.type(f"{apply.replace('DIR', 'wheels')} --yes", code=10)  # it names the machine that is off
    cluster.replace_host(old, node, new)
    cluster.operator.type(f"{swap.replace('HOST', new.address)} --yes --confirm {NAME}")
    cluster.balancer.serve(cluster.hosts)
    voters = cluster.status(node)["membership"]["configs"]
    require(voters == [sorted(cluster.hosts)], f"the voters are {voters}")
    return f"node {node} replaced node {old}"


def _advised_replacement(cluster: Cluster) -> list[str]:
    findings = json.loads(cluster.operator.type("raftctl doctor -o json || true"))["data"]["findings"]
    for finding in findings:
        lines = [shlex.join(command) for command in finding["fix_commands"]]
        for first, line in enumerate(lines):
            if "cluster new" in line:
                return lines[first : first + 3]
    return []


def remove(cluster: Cluster) -> str:
    """A further machine joins, gets the leadership and both timers, and is removed while it runs."""
    operator = cluster.operator
    node, host = cluster.new_host()
    create, apply, add = shown("maintenance.md", "Add nodes", {"10.0.0.4 10.0.0.5": host.address})
    operator.type(create)
    admit_balancer(operator, [node])
    for line in (f"{apply} --yes", add):
        operator.type(line)
    plan = operator.type(f"{APPLY} --backups-on {node} --repairs-on {node} 2>&1")
    require(("backups-copied" in plan) == (cluster.vault is not None), f"the plan is wrong about the copies:\n{plan}")
    token = host.path("/etc/raft/doctor-fix.token").read_text().strip()
    with cluster.also_serving(host):
        operator.type(f"raftctl trigger transfer-leader --to {node} --yes")
        removal, *_ = shown("maintenance.md", "Remove nodes", {"4 5": node})
        operator.type(f"{removal} --yes --confirm {NAME}")
        found = {one["rule"]: one["node"] for one in operator.data("raftctl doctor", code=10)["findings"]}
        require(
            found.get("strangers") == node and "lost-timers" in found, f"doctor misses the machine or its timers: {found}"
        )
        operator.type(APPLY)
        cluster.clients.wait_for_progress()

    for unit in ("raft-engine", "raft-backup.timer", f"raft-doctor-fix@{NAME}.timer"):
        state = [host.attempt("systemctl", verb, unit).stdout.strip() for verb in ("is-active", "is-enabled")]
        require(state == ["inactive", "disabled"], f"{unit} of the removed machine is {state}")
    require(any(host.path(DATA).glob("log/*.seg")), "the removed machine has lost its data")
    for member in cluster.hosts:
        status = cluster.get(member, "/v1/status", Authorization=f"Bearer {token}").status_code
        require(status == 401, f"node {member} answers the removed machine's token with {status}")
    host.power_off()
    operator.type(f"{APPLY} --backups-on 1 --repairs-on 1")
    return f"node {node} no longer serves"
