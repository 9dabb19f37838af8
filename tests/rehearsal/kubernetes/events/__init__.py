"""The events of the lab, in their order.

An event is a function that takes the `Lab`, and returns a few words on what it saw. One that installs a cluster begins
with `lab.reset()`, and starts the writer. The others use the cluster that they find. The runner checks the writes.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from typing import Final

from tests.rehearsal.kubernetes.events import (
    disasters,
    everyday,
    installations,
    machines,
    manifests,
    neighbours,
    platform,
    rollouts,
    values,
)
from tests.rehearsal.kubernetes.lab import Lab

EVENTS: Final[dict[str, Callable[[Lab], str]]] = {
    "install": neighbours.second_namespace,
    "stranger": neighbours.stranger,
    "pasted-hint": neighbours.pasted_hint,
    "application-token": neighbours.application_token,
    "main-commands": everyday.main_commands,
    "pending-pod": everyday.pending_pod,
    "certificates": everyday.certificates,
    "drain": machines.drain,
    "power-off": machines.power_off,
    "dead-machine": machines.dead_machine,
    "dead-majority": machines.dead_majority,
    "restart": rollouts.restart,
    "later-name": values.later_name,
    "later-storage": values.later_storage,
    "refusals": values.refusals,
    "grow": values.grow,
    "reinstall": installations.reinstall,
    "lost-majority": disasters.lost_majority,
    "shrink": values.shrink,
    "shared-worker": machines.shared_worker,
    "rollbacks-helm-4": partial(rollouts.rollbacks, helm="helm", automatically="--rollback-on-failure"),
    "upgrade": rollouts.upgrade,
    "paused-repair": rollouts.paused_repair,
    "lost-volume": disasters.lost_volume,
    "lost-secrets": disasters.lost_secrets,
    "restore": disasters.restore,
    "wrong-image": installations.wrong_image,
    "rollbacks-helm-3": partial(rollouts.rollbacks, helm="helm3", automatically="--atomic"),
    "unschedulable": installations.unschedulable,
    "own-secrets": installations.own_secrets,
    "platform": platform.platform,
    "own-label": rollouts.own_label,
    "finish-upgrade": rollouts.finish_upgrade,
    "last-chart": rollouts.last_chart,
    "older-chart": rollouts.older_chart,
    "helm-template": manifests.helm_template,
    "manifests": manifests.set_up,
    "manifests-again": manifests.apply_again,
    "last-release": manifests.last_release,
}
WITHOUT_KEYS: Final = {"platform"}
"""The clusters of these events serve a class, so they have no writer."""
