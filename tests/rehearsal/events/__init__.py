"""The events of the rehearsal, in their order.

An event is a function that takes the `Cluster`, and returns a few words on what it saw. It must also work as the
first event, unless it is in `AFTER_UPGRADE`. It checks only its own effect, because checks.py runs after every event.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from typing import Final

from tests.rehearsal.cluster import Cluster
from tests.rehearsal.deployment import deploy, deploy_by_hand, deploy_last_release
from tests.rehearsal.etcd.layouts import LAYOUTS
from tests.rehearsal.events import (
    coordination,
    copies,
    credentials,
    disks,
    etcd,
    etcd_layouts,
    full_store,
    hints,
    machines,
    mistakes,
    network,
    offsite,
    recovery,
    rejoins,
    slowness,
    team,
    timers,
    triggers,
    versions,
)

OWN_CLUSTERS: Final = {
    "upgrade": deploy_last_release,
    "adopt": deploy_by_hand,
    "coordination": deploy,
    "full-store": deploy,
    "two-survivors": deploy,
}
"""Each of these events begins a cluster of its own. Events that are named after it use that cluster."""
AFTER_UPGRADE: Final = {"way-back", "finish-upgrade"}
"""These events need a cluster that began on the last release, because a newer one has no way back."""
NEED_LAST_RELEASE: Final = {"upgrade", "adopt", *AFTER_UPGRADE}
LOSE_QUORUM: Final = {"lose-majority", "restore", "restore-copy", "two-survivors"}
"""These events end with a new cluster, in which no lock of the old one counts."""
PAUSES_MAX_S: Final = dict.fromkeys(("two-operators", "wrong-setting", "broken-version", "remove"), 1.0)
"""For how long an event may pause writes on a quiet machine."""
ETCD_EVENTS: Final = {
    "etcd-wrong-host": etcd.wrong_host,
    "etcd-rejoin": etcd.healthy_leader,
    "etcd-lost-disk": etcd.lost_disk,
    "etcd-restart": etcd.restart,
    "etcd-restore": etcd.restore,
    "etcd-balancer": etcd.through_a_balancer,
    "etcd-empty-boot": etcd_layouts.reboot_while_empty,
    **{f"etcd-{name}": partial(etcd_layouts.operate, name) for name in LAYOUTS},
    "etcd-learners": etcd_layouts.restore_after_learners,
    "etcd-patch": etcd.patch_night,  # last, because it changes the version
}
"""These events share a cluster of etcd, and run last."""
EVENTS: Final[dict[str, Callable[[Cluster], str]]] = {
    "heartbeat": triggers.heartbeat,
    "lose-majority": recovery.lose_majority,  # early, because a recovered cluster must be as good as a new one
    "transfer-leader": triggers.transfer_leader,
    "elect": triggers.elect,
    "snapshot": triggers.snapshot,
    "purge-log": triggers.purge_log,
    "allow-next-revert": triggers.allow_next_revert,
    "rejoin-healthy": rejoins.busy_node,
    "rejoin-lost-disk": rejoins.lost_disk,
    "rejoin-damaged": rejoins.damaged_log,
    "digest": copies.digest,
    "backup": copies.backup,
    "backup-timer": timers.backups,
    "backup-copy": offsite.copy,
    "repair-timer": timers.repairs,
    "revoke": credentials.revoke,
    "renew": credentials.renew,
    "hints": hints.follow,
    "two-operators": team.diverged_copies,
    "wrong-setting": mistakes.wrong_setting,
    "wrong-class": mistakes.wrong_class,
    "broken-version": mistakes.broken_version,
    "killed-rollback": mistakes.killed_rollback,
    "remove": machines.remove,
    "reboot": machines.reboot,
    "slow-disks": slowness.slow_disks,
    "narrow-link": slowness.narrow_link,
    "silent-resolver": network.silent_resolver,
    "both-families": network.both_families,
    "ipv6-dropped": network.ipv6_dropped,  # after both-families, so that open connections between the nodes are cut
    "disk-hangs": disks.hangs,
    "disk-fills": disks.fills,
    "replace": machines.replace,
    "restore": copies.restore,
    "restore-copy": offsite.restore,
    "rejoin-restored": rejoins.healthy_node,
    "upgrade": versions.upgrade,
    "way-back": versions.way_back,
    "finish-upgrade": versions.finish_upgrade,
    "adopt": versions.adopt,
    "coordination": coordination.three_jobs,
    "full-store": full_store.one_application_fills_it,
    "two-survivors": recovery.two_survivors,
    **ETCD_EVENTS,
}
