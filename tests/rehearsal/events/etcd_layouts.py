"""A restart, a restore and a rebuild on each layout of etcd's unit, and other events that set its options."""

from __future__ import annotations

import re
from typing import Final

from tests.rehearsal.etcd.cluster import EtcdCluster
from tests.rehearsal.etcd.deployment import documented, options_of
from tests.rehearsal.etcd.layouts import DATA_DIR, LAYOUTS, Layout
from tests.rehearsal.events.etcd import NODE, rebuild, restart, restore
from tests.rehearsal.hosts import Host
from tests.rehearsal.programs import require, wait_until
from tests.rehearsal.store import retry

_CONFIGURATION: Final = ("/etc", "/usr/lib/systemd/system", "/run/systemd/system")


def operate(name: str, cluster: EtcdCluster) -> str:
    layout = LAYOUTS[name]
    _install(cluster, layout)
    before = _files(cluster)
    for job in (restart, restore):
        cluster.services = cluster.read_services()
        job(cluster)
        require(not (changed := _changed(cluster, before)), f"the {job.__name__} changed {changed}")
    cluster.services = cluster.read_services()
    (rejoin,) = documented("Rebuild a member")
    plan = cluster.operator.type(f"{rejoin} --dry-run")
    require(all(file in plan for file in layout.edited), f"the plan does not name {layout.edited}:\n{plan}")
    rebuild(cluster, cluster.status(NODE)["member_id"])
    changed = _changed(cluster, before)
    require(changed == {(NODE, file) for file in layout.edited}, f"the rebuild changed {changed}")
    return "restarted, restored, rebuilt"


def reboot_while_empty(cluster: EtcdCluster) -> str:
    """A rebuild ends after the wipe, and the machine boots. The empty member must form no cluster of its own."""
    host, old_id = cluster.hosts[NODE], cluster.status(NODE)["member_id"]
    _install(cluster, LAYOUTS["flags"])
    host.path("/etc/etcd-member").write_text('[ -n "${RAFTCTL_HAS_DATA:-}" ] || exit 1\n')  # fails only the join
    (rejoin,) = documented("Rebuild a member")
    printed = cluster.operator.type(f"{rejoin} 2>&1", code=9)
    host.path("/etc/etcd-member").unlink()
    host.power_off()
    host.boot()
    wait_until(lambda: _state(host) in {"running", "auto-restart"}, "the empty member has tried to start")
    require(_state(host) != "running", "the empty member runs without the others")
    cluster.operator.type(re.findall(r"raftctl.* runs resume \S+", printed)[0] + " --yes --confirm cp")
    require(cluster.status(NODE)["member_id"] != old_id, f"node {NODE} runs under its old id")
    return "the empty member stayed out"


def restore_after_learners(cluster: EtcdCluster) -> str:
    """Two members join anew as learners. A snapshot of some versions of etcd 3.5 still calls them learners when they vote."""
    operator, layout = cluster.operator, LAYOUTS["debian"]
    _install(cluster, layout)
    for node in (2, 3):
        host = cluster.hosts[node]
        options = options_of(node, cluster.hosts, is_calm=cluster.is_calm) | {"initial-cluster-state": "existing"}
        operator.type(f"raftctl trigger transfer-leader --to {NODE} --yes")
        host.run("systemctl", "stop", "etcd")
        operator.type(f"raftctl member remove cp{node} --yes --confirm cp")
        host.run("rm", "-r", f"{DATA_DIR}/member")
        operator.type(f"raftctl member add cp{node}={options['initial-advertise-peer-urls']} --yes")
        layout.install(host, options)
        operator.type(f"raftctl member promote cp{node} --yes")
        cluster.wait_until_healthy()
    restore(cluster)
    members = retry(lambda: cluster.store().ask(cluster.hosts[NODE].address, "cluster/member/list"))["members"]
    voters = sorted(member["name"] for member in members if not member.get("isLearner"))
    require(voters == ["cp1", "cp2", "cp3"], f"the voters are {voters}")
    return "restored three voters"


def _state(host: Host) -> str:
    return host.run("systemctl", "show", "--property=SubState", "--value", "etcd").strip()


def _install(cluster: EtcdCluster, layout: Layout) -> None:
    """Give each member the options of a cluster's founder. With those, an empty member would form a cluster of its own."""
    cluster.expect_restart(*cluster.hosts)
    for node, host in cluster.hosts.items():
        options = options_of(node, {node: host}, is_calm=cluster.is_calm)
        layout.install(host, options | {"initial-cluster-state": "new"})
        cluster.wait_until_healthy()


def _files(cluster: EtcdCluster) -> set[tuple[int, str, str]]:
    """Return the node, the hash and the path of every file that could configure a service."""
    command = ("find", *_CONFIGURATION, "-type", "f", "-exec", "sha256sum", "{}", "+")
    return {(node, *line.split("  ", 1)) for node, host in cluster.hosts.items() for line in host.run(*command).splitlines()}


def _changed(cluster: EtcdCluster, before: set[tuple[int, str, str]]) -> set[tuple[int, str]]:
    return {(node, path) for node, _hash, path in before ^ _files(cluster)}
