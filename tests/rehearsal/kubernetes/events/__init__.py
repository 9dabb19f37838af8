"""The events of the lab, in their order.

An event is a function that takes the `Lab`, and returns a few words on what it saw. One that installs a cluster begins
with `lab.reset()`, and starts the writer. The others use the cluster that they find. The runner checks the writes.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

from tests.rehearsal.kubernetes.events import machines, manifests
from tests.rehearsal.kubernetes.lab import Lab

EVENTS: Final[dict[str, Callable[[Lab], str]]] = {
    "manifests": manifests.set_up,
    "lost-volume": manifests.lost_volume,
    "power-off": machines.power_off,
}
