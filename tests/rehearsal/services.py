"""Asks systemd whether a node's service has exited, which the cluster's status hides two seconds later."""

from __future__ import annotations

from dataclasses import dataclass
from typing import Self

from tests.rehearsal.hosts import Host


@dataclass(frozen=True)
class Service:
    state: str
    invocation: str
    """Changes with every start."""
    restarts: int
    """How often systemd has restarted the service by itself, since a person or a boot started it."""

    @classmethod
    def on(cls, host: Host, unit: str) -> Self:
        shown = host.run("systemctl", "show", unit, "--property=SubState,InvocationID,NRestarts")
        values = dict(line.split("=", 1) for line in shown.splitlines())
        return cls(values["SubState"], values["InvocationID"], int(values["NRestarts"]))

    def problem(self, before: Service | None) -> str | None:
        """Return what is wrong with the service. `before` is None if the event has asked for a new start."""
        if self.state != "running":
            return f"is not running: its state is {self.state}"
        if self.restarts > (before.restarts if before else 0):
            return f"exited, and systemd restarted it (NRestarts={self.restarts})"
        if before and self.invocation != before.invocation:
            return "was restarted, although the event did not ask for that"
        return None
