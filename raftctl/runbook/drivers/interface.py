"""How a runbook stops, wipes and starts one node.

    http      asks the endpoint of the node, which stays up while the engine is stopped
    local     stops and starts a process of the local cluster of `raftctl dev`
    command   runs commands from the context (`runbook/drivers/command.py`)
    ssh       runs built-in commands for the shipped systemd unit (`runbook/drivers/ssh.py`)
    manual    asks a person, and waits for the effect (`runbook/drivers/manual.py`)

Rules:
1. Every method may be repeated. A wipe that is repeated with the same order does nothing.
2. A method returns once its effect is observed. After a lost reply, the method checks the node.
3. Waits use the `poll` of the run, which renews the lock of the cluster.
Source: docs/runbooks.md.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final, Protocol

import msgspec

from raftctl.client.interface import ClusterClient
from raftctl.cluster.models import EngineRun, LogId, NodeStatus
from raftctl.errors import CtlError

Poll = Callable[[float], Callable[[], bool]]
"""`poll(seconds)` returns a function that waits a moment and returns whether there is time for
another try.
"""

START_STOP_S: Final = 30.0
"""The time limit for a stop or a start. A stop waits for writes in progress, and a start replays the log."""


class WipeOrder(msgspec.Struct, frozen=True, kw_only=True, rename={"engine_run": "life"}):
    """The instruction to wipe a node.

    `engine_run` is the run of the engine that was stopped before the barrier `recover_until`. The order
    applies to no other run. In journals, that field is called `life`.
    """

    recover_until: LogId
    engine_run: EngineRun | None
    reason: str


class Driver(Protocol):
    """Controls one node.

    Attributes:
        undoes_wipes: Whether the driver can restore the old data.
        names_retired: Whether a wipe, even a repeated wipe, returns where the old data is.
    """

    name: str
    undoes_wipes: bool
    names_retired: bool

    def check(self) -> None:
        """Check that the driver can reach the node's machine, without changing anything."""

    def stop(self) -> None:
        """Return when the engine is stopped."""

    def wipe(self, order: WipeOrder) -> str:
        """Wipe the node, and return where the old data is kept. Call this method only after `stop`."""

    def restore(self, retired: str) -> None:
        """Restore the old data. Call this method only after `stop`. The restore is refused if the node has newer entries."""

    def start(self) -> None:
        """Return when the engine is running."""


def is_up(client: ClusterClient, node: int) -> bool:
    """Return whether the node answers, and reports that its engine runs."""
    status = status_if_up(client, node)
    return status is not None and not status.stopped


def status_if_up(client: ClusterClient, node: int) -> NodeStatus | None:
    """Return the status of the node, None if it does not answer."""
    try:
        return client.status(node)
    except CtlError as error:
        if error.code not in {"unreachable", "node_not_found", "shutting_down"}:
            raise
        return None
