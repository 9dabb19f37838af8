"""The events in which whole machines are rebooted, replaced or upgraded."""

from __future__ import annotations

from raft_engine import __version__
from tests.rehearsal.checks import no_service_has_exited
from tests.rehearsal.cluster import Cluster
from tests.rehearsal.deployment import APPLY, NAME, accept_host_key, documented, install_raftctl
from tests.rehearsal.hosts import Host
from tests.rehearsal.programs import require
from tests.rehearsal.wheels import WHEELS


def reboot(cluster: Cluster) -> str:
    before = _boots(cluster)
    cluster.expect_restart(*cluster.hosts)
    cluster.operator.type("raftctl rolling-restart --reboot --yes")
    require(before.isdisjoint(_boots(cluster)), "a machine has not booted again")
    return f"{len(before)} machines booted"


def replace(cluster: Cluster) -> str:
    """A machine dies for good, and three commands put an empty one in its place."""
    old = max(cluster.hosts)
    new = Host(f"n{old + 1}", old + 1)
    accept_host_key(cluster.operator, new)
    cluster.hosts[old].power_off()
    cluster.operator.type(f"raftctl cluster new {NAME} {new.address}")
    cluster.operator.type(documented()[1], code=10)  # it names the machine that is off
    cluster.replace_host(old, old + 1, new)
    cluster.operator.type(f"raftctl replace-node {old} --with {new.address} --yes --confirm {NAME}")
    voters = cluster.status(old + 1)["membership"]["configs"]
    require(voters == [sorted(cluster.hosts)], f"the voters are {voters}")
    return f"node {old + 1} replaced node {old}"


def upgrade(cluster: Cluster) -> str:
    """Adopt the machines of the last release without a restart, and then upgrade them with one command."""
    (old,) = _versions(cluster)
    install_raftctl(cluster.operator, WHEELS)
    cluster.operator.type(APPLY)
    problems = no_service_has_exited(cluster)
    require(not problems, f"after the adoption: {problems}")
    cluster.expect_restart(*cluster.hosts)
    cluster.operator.type(documented()[1])
    require(_versions(cluster) == {__version__} != {old}, f"the nodes run {_versions(cluster)}, and ran {old}")
    return f"from {old} to {__version__}"


def _boots(cluster: Cluster) -> set[str]:
    return {host.run("cat", "/proc/sys/kernel/random/boot_id") for host in cluster.hosts.values()}


def _versions(cluster: Cluster) -> set[str]:
    return {cluster.status(node)["version"] for node in cluster.hosts}
