"""rolling-restart --reboot: reboots the machines one at a time, through the driver `ssh`.

A machine counts as rebooted only when its kernel has a new boot id. Watching the node would not prove a reboot,
because a service may restart without one.

A reboot may begin long after it was requested. If the node ran meanwhile, another run could count on it and stop a
second voter. So the service is stopped before the request, and the rules of every other run see that the node is
down. For the same reason, the node stays stopped if the reboot does not come in time.

Source: random(4) (boot_id).
"""

from __future__ import annotations

from pathlib import Path
from typing import Final

import msgspec

from raft_engine.common.run_record import RunProgress
from raftctl.advice import Command
from raftctl.cluster.observation import Observation
from raftctl.errors import CtlError, ignoring
from raftctl.runbook.builtin.rolling_restart import RestartParams, RestartState, RollingRestart
from raftctl.runbook.drivers.interface import is_up
from raftctl.runbook.drivers.ssh import SshDriver
from raftctl.runbook.framework import AWAITS_OPERATOR, Run
from raftctl.runbook.steps.node_outage import wait_until_healthy
from raftctl.session import Session
from raftctl.text import human_seconds

_BOOT_ID: Final = "/proc/sys/kernel/random/boot_id"
_REBOOT_ONCE: Final = f'[ "$(cat {_BOOT_ID})" != "$1" ] || exec systemctl reboot'
"""Reboots the machine if its boot id is still `$1`, so that a resumed run never starts a second reboot."""


class RebootState(RestartState, kw_only=True):
    """What a reboot remembers. `boot_ids` has the boot id of each machine before its reboot."""

    boot_ids: dict[int, str] = msgspec.field(default={}, name="boot_id_")  # the name under which runs store it


class RollingReboot(RollingRestart):
    """The runbook that reboots the machines of all nodes, or of the chosen nodes."""

    name = "rolling-reboot"
    verb = "reboot"
    state: RebootState

    def __init__(self, params: RestartParams) -> None:
        super().__init__(params)
        self.command = Command("rolling-restart", reboot=True, only=params.only)

    def inherit(self, _session: Session, _observed: Observation, progress: RunProgress) -> RunProgress:
        """Continue an earlier run, whose last reboot may still be pending."""
        return progress

    def _try_tools(self, run: Run, *, node: int) -> None:
        machine = SshDriver(run, node)
        own_boot_id_file = Path(_BOOT_ID)
        hosts = [run.host_of(member) for member in run.client.observe().membership.members]
        if hosts.count(machine.host) > 1:
            raise CtlError("command_failed", f"{machine.host} has several nodes, which a reboot would stop together")
        machine.check()
        if own_boot_id_file.exists() and own_boot_id_file.read_text("ascii").strip() == _boot_id(machine):
            hint = "run raftctl on another machine, or choose the other nodes with --only"
            raise CtlError("command_failed", f"raftctl itself runs on the machine of node {node}", hint=hint)

    def _restart(self, run: Run, *, node: int) -> str:
        machine = SshDriver(run, node)
        service = self._driver(run, node)  # stops and starts the node, whereas `machine` reboots its host
        boot_id = _boot_id(machine)
        if node not in self.state.boot_ids:
            # An entry in `engine_runs` tells `RollingRestart` that the restart of this node has begun.
            self.state.engine_runs[node] = run.client.status(node).engine_run
            self.state.boot_ids[node] = boot_id
            run.save()
        if boot_id == self.state.boot_ids[node]:  # the machine has not rebooted yet
            if is_up(run.client, node):
                self._hand_over(run, node)
            service.stop()
            run.guard()
            self._reboot(run, machine, old_boot_id=boot_id)
        service.start()
        wait_until_healthy(run, self.params.timeout_s)
        return f"{machine.host} has booted again, and node {node} has caught up"

    def _reboot(self, run: Run, machine: SshDriver, old_boot_id: str) -> None:
        """Request the reboot, and return when the machine has a new boot id."""
        limit = human_seconds(self.params.timeout_s)
        run.note(f"rebooting {machine.host}, and waiting for at most {limit}")
        with ignoring("connection_lost", "unreachable"):  # a reboot may end the connection before any reply
            machine.on_machine(["sh", "-c", _REBOOT_ONCE, "sh", old_boot_id], "reboot")
        again = run.poll(self.params.timeout_s, every_s=2.0)
        why = ""
        while again():
            try:
                if _boot_id(machine) != old_boot_id:
                    return
                why = "it still runs, and its node stays stopped because the reboot may be pending"
            except CtlError as error:
                if error.code == "lock_lost":
                    raise
                why = error.message
        raise CtlError(AWAITS_OPERATOR, f"{machine.host} has not booted again within {limit}", reasons=[why] if why else [])


def _boot_id(machine: SshDriver) -> str:
    return machine.on_machine(["cat", _BOOT_ID], "check").strip()
