"""The events of the lab, in their order.

An event is a function that takes the `Lab`, and returns a few words on what it saw. One that installs a cluster begins
with `lab.reset()`, and starts the writer. The others use the cluster that they find. The runner checks the writes.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

from tests.rehearsal.kubernetes.events import disasters, everyday, machines, manifests, values
from tests.rehearsal.kubernetes.lab import Lab

EVENTS: Final[dict[str, Callable[[Lab], str]]] = {
    "install": everyday.install,
    "main-commands": everyday.main_commands,
    "pending-pod": everyday.pending_pod,
    "certificates": everyday.certificates,
    "size": values.size,
    "upgrade": values.upgrade,
    "halted-rollout": values.halted_rollout,
    "lost-volume": disasters.lost_volume,
    "power-off": machines.power_off,
    "reinstall": values.reinstall,
    "restore": disasters.restore,
    "lost-majority": disasters.lost_majority,
    "own-secrets": values.own_secrets,
    "helm-template": manifests.helm_template,
    "manifests": manifests.set_up,
    "released-set-up": manifests.released_set_up,
    "last-release": manifests.last_release,
}
