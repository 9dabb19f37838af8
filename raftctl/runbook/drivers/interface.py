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

import abc
from collections.abc import Callable
from typing import Final

import msgspec

from raftctl.client.interface import ClusterClient
from raftctl.cluster.models import EngineRun, LogId, NodeStatus
from raftctl.errors import ignoring
from raftctl.runbook.framework import Run

Poll = Callable[[float], Callable[[], bool]]
"""`poll(seconds)` returns a function that waits a moment and returns whether there is time for
another try.
"""

START_STOP_S: Final = 30.0
"""The time limit for a stop or a start. A stop waits for writes in progress, and a start replays the log."""


class WipeOrder(msgspec.Struct, frozen=True, kw_only=True, rename={"engine_run": "life"}):
    """The instruction to wipe a node.

    Attributes:
        recover_until: The barrier, which was written after the node's engine was stopped.
        engine_run: Identifies the start of the engine that was stopped. The order does not apply to an engine that
            has started again since. Journals store this field as `life`.
    """

    recover_until: LogId
    engine_run: EngineRun | None
    reason: str


class Driver(abc.ABC):
    """Controls one node for a run, and checks the rules of the step before it stops, wipes or restores the node.

    Attributes:
        limit_s: The time limit for a request, a command or a person, depending on the driver.
        undoes_wipes: Whether the driver can restore the old data.
        reports_retired_path: Whether a wipe, even a repeated wipe, returns where the old data is.
    """

    undoes_wipes = True
    reports_retired_path = True

    def __init__(self, run: Run, node: int, limit_s: float) -> None:
        self.run = run
        self.node = node
        self.limit_s = limit_s

    def check(self) -> None:  # noqa: B027 (only the drivers that run commands have something to check)
        """Check that the driver can reach the node's machine, without changing anything."""

    def stop(self) -> None:
        """Return when the engine is stopped."""
        self.run.guard()
        self._stop()

    def wipe(self, order: WipeOrder) -> str:
        """Wipe the node, and return where the old data is kept. Call this method only after `stop`."""
        self.run.guard()
        return self._wipe(order)

    def restore(self, retired: str) -> None:
        """Restore the old data. Call this method only after `stop`. The restore is refused if the node has newer entries."""
        self.run.guard()
        self._restore(retired)

    @abc.abstractmethod
    def start(self) -> None:
        """Return when the engine is running."""

    @abc.abstractmethod
    def _stop(self) -> None: ...

    @abc.abstractmethod
    def _wipe(self, order: WipeOrder) -> str: ...

    @abc.abstractmethod
    def _restore(self, retired: str) -> None: ...

    def _is_up(self) -> bool:
        return is_up(self.run.client, self.node)


def is_up(client: ClusterClient, node: int) -> bool:
    """Return whether the node answers, and reports that its engine runs."""
    status = status_if_answering(client, node)
    return status is not None and not status.stopped


def status_if_answering(client: ClusterClient, node: int) -> NodeStatus | None:
    """Return the status of the node, None if it does not answer."""
    with ignoring("unreachable", "node_not_found", "shutting_down"):
        return client.status(node)
    return None
