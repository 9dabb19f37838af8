"""The events that lead from the last release to this version, and back."""

from __future__ import annotations

import shutil

from raft_engine import __version__
from tests.acceptance.releases import LAST_RELEASE
from tests.rehearsal.checks import digests_are_equal, no_service_has_exited, no_write_is_missing
from tests.rehearsal.cluster import Cluster
from tests.rehearsal.deployment import APPLY, install_raftctl
from tests.rehearsal.events import offsite
from tests.rehearsal.manual import shown
from tests.rehearsal.names import NAME
from tests.rehearsal.programs import require
from tests.rehearsal.wheels import RELEASED_WHEELS, WHEELS


def upgrade(cluster: Cluster) -> str:
    """One command upgrades what the last release has deployed. Its backups are still copied afterwards."""
    offsite.arrange(cluster)
    install_raftctl(cluster.operator, WHEELS)
    _change(cluster, upgrade_command(), LAST_RELEASE, __version__)
    require(not cluster.operator.data(upgrade_command())["changed"], "the upgrade has left work for a second command")
    offsite.copy_now(cluster)
    return f"from {LAST_RELEASE} to {__version__}"


def way_back(cluster: Cluster) -> str:
    """The last release runs on the data of this version, and is then upgraded again."""
    dry_run, line = _prepare_way_back(cluster)
    differences = cluster.operator.data(dry_run)["differences"]
    named = {one["node"] for one in differences if one["is_downgrade"]}
    require(named == cluster.hosts.keys(), f"the plan does not name each downgrade: {differences}")
    _change(cluster, f"{line} --yes", __version__, LAST_RELEASE)
    cluster.clients.wait_for_progress()
    problems = [*no_write_is_missing(cluster), *digests_are_equal(cluster), *no_service_has_exited(cluster)]
    require(not problems, f"on {LAST_RELEASE}: {problems}")
    _change(cluster, upgrade_command(), LAST_RELEASE, __version__)
    return f"to {LAST_RELEASE}, and on to {__version__}"


def finish_upgrade(cluster: Cluster) -> str:
    """The last step restarts no node. Afterwards, the last release refuses the data, and so no downgrade begins."""
    (finish,) = shown("upgrade.md", "Finish")
    require(_doctor_asks_for_last_step(cluster), "doctor does not ask for the last step")
    require(cluster.operator.data(f"{finish} --yes --confirm {NAME}")["changed"], "the last step has changed nothing")
    require(not _doctor_asks_for_last_step(cluster), "doctor still asks for the last step")
    dry_run, line = _prepare_way_back(cluster)
    for command in (dry_run, f"{line} --yes"):
        printed = " ".join(cluster.operator.type(f"{command} 2>&1", 5).split())
        is_refused_for_data = f"version {LAST_RELEASE} cannot read" in printed and "identity.json" in printed
        require(is_refused_for_data, f"{LAST_RELEASE} was not refused for the data's format: {printed}")
    require(not cluster.operator.data(upgrade_command())["changed"], "the refused downgrade has changed a machine")
    return f"{LAST_RELEASE} is refused"


def adopt(cluster: Cluster) -> str:
    """Take over services that were set up by hand, without a restart, and then upgrade them."""
    install_raftctl(cluster.operator, WHEELS)
    cluster.operator.type(APPLY)
    problems = no_service_has_exited(cluster)
    require(not problems, f"after the adoption: {problems}")
    _change(cluster, upgrade_command(), LAST_RELEASE, __version__)
    return f"from {LAST_RELEASE} to {__version__}"


def upgrade_command(wheels: str = "wheels") -> str:
    (line,) = shown("upgrade.md", "Upgrade node by node", {"wheels": wheels})
    return f"{line} --yes"


def _change(cluster: Cluster, command: str, old: str, new: str) -> None:
    before = _versions(cluster)
    cluster.expect_restart(*cluster.hosts)
    printed = cluster.operator.type(command)
    after = _versions(cluster)
    require(before == {old} != {new} == after, f"the nodes ran {before}, and run {after}")
    is_upgrade = new == __version__
    require(("finish-upgrade" in printed) == is_upgrade, f"exactly an upgrade must name its last step: {printed}")


def _prepare_way_back(cluster: Cluster) -> tuple[str, str]:
    """Give the operator the wheels of the last release. Return the commands that install them, the dry run first."""
    dry_run, line = shown("upgrade.md", "The way back")
    shutil.copytree(RELEASED_WHEELS, cluster.operator.home / line.partition("--package ")[2], dirs_exist_ok=True)
    return dry_run, line


def _doctor_asks_for_last_step(cluster: Cluster) -> bool:
    return any(one["rule"] == "upgrade-finished" for one in cluster.findings())


def _versions(cluster: Cluster) -> set[str]:
    return {cluster.status(node)["version"] for node in cluster.hosts}
