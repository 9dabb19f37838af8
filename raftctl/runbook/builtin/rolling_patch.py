"""rolling-restart with --while-stopped or --reboot: works on each machine while its node is stopped, on both engines.

A machine counts as rebooted only when its kernel has a new boot id. Watching the node would not prove a reboot,
because a service may restart without one.

A reboot may begin long after it was requested. If the node ran meanwhile, another run could count on it and stop a
second voter. So the service is stopped before the request, even if the command has just started it, and the rules of
every other run see that the node is down. For the same reason, the node stays stopped if the reboot does not come in
time, or while the command runs.

The command may have secrets, so only the journal has its text. Even the run's goal omits it, because a digest would
let a reader of the lock guess a password. A run that finds only the lock therefore cannot know which command the
earlier run had, and runs its own on every machine.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

import msgspec

from raft_engine.common.run_record import RunProgress
from raftctl.advice import COMMAND, Command
from raftctl.cluster.observation import Observation
from raftctl.errors import CtlError, ignoring
from raftctl.runbook.builtin.rolling_restart import RestartParams, RestartState, RollingRestart
from raftctl.runbook.drivers.host import Host
from raftctl.runbook.framework import Run
from raftctl.runbook.state import state_of
from raftctl.text import printable

_ROLLBACK_WAIT_S: Final = 30.0
"""How long a rollback waits for a command that still runs. It is short, because a rollback cannot be interrupted."""


class PatchParams(RestartParams, frozen=True, kw_only=True):
    """The parameters of a rolling restart, and what happens on each machine.

    Attributes:
        reboot: Whether the machines are rebooted.
        while_stopped: The operator's command for a shell, or "".
    """

    reboot: bool = True
    while_stopped: str = ""


class RollingPatch(RollingRestart):
    """The runbook that runs a command on the machines, reboots them, or does both. The engine's runbook stops and starts."""

    def __init__(self, params: PatchParams) -> None:
        super().__init__(params)
        self.params: PatchParams = params
        text = params.while_stopped
        self.verb = "patch" if text else "reboot"
        # A raftctl that knows no command must not resume such a run, so the name differs.
        self.name = self.name.replace("restart", self.verb)
        placeholder = COMMAND if text else None
        command = Command("rolling-restart", while_stopped=placeholder, reboot=params.reboot, only=params.only)
        self.command = command.with_options(driver="ssh")  # a context that repeats it may have another driver
        if text:
            self.rolled_back = "no node is left stopped; what the command has changed remains"

    @property
    def goal(self) -> str:
        if self.params.while_stopped:
            return self._goal_of(msgspec.structs.replace(self.params, while_stopped="any"))
        return self._goal_of(msgspec.convert(msgspec.structs.asdict(self.params), RestartParams))

    def commands(self, cluster: str) -> list[str]:  # noqa: ARG002 (the command has no placeholders)
        return [self.params.while_stopped] if self.params.while_stopped else []

    @property
    def remarks(self) -> Sequence[str]:
        text = self.params.while_stopped
        then = ", and the machine then reboots" if self.params.reboot else ""
        return [printable(f"while a node is stopped, root runs this on its machine{then}: {text}")] if text else []

    def _progress_to_keep(self, observed: Observation, progress: RunProgress) -> RunProgress | None:
        """Continue an earlier run, whose last reboot may still be pending, unless it may have had another command."""
        state = state_of(progress.facts, RestartState)
        finished = [node for node in state.order if f"restart-{node}" in progress.done]
        if all(state.commands_run.get(node, "") == self.params.while_stopped for node in finished):
            return progress
        return super()._progress_to_keep(observed, progress)

    def _host(self, run: Run, node: int) -> Host:
        return Host(run, node, self._host_of(run, node), self.params.timeout_s)

    def _lacks_command(self, node: int) -> bool:
        return self.params.while_stopped not in {"", self.state.commands_run.get(node)}

    def _try_tools(self, run: Run, *, node: int) -> None:
        host = self._host(run, node)
        if self.params.reboot and self._hosts_of_members(run).count(host.name) > 1:
            raise CtlError("command_failed", f"{host.name} has several nodes, which a reboot would stop together")
        super()._try_tools(run, node=node)
        with ignoring("unreachable", "login_failed", "connection_lost"):  # the driver's check has judged the login
            if self.params.reboot and host.runs_raftctl():
                hint = "run raftctl on another machine, or choose the other nodes with --only"
                raise CtlError("command_failed", f"raftctl itself runs on the machine of node {node}", hint=hint)
            if self.params.while_stopped:
                host.check_command(self.params.while_stopped)
                if not run.has_begun(f"restart-{node}"):  # the command of an abandoned run may yet stop its node
                    host.await_command(0)

    def _restart(self, run: Run, *, node: int) -> str:
        host = self._host(run, node)
        state = self.state
        text = self.params.while_stopped
        if self._lacks_command(node):
            host.await_command(self.params.timeout_s)  # that of a killed raftctl may still stop or start the node
            self._stop(run, node)
            state.boot_ids.pop(node, None)  # only a reboot after the command counts
            run.save()
            host.run_command(text)
            state.commands_run[node] = text
            run.save()
        if self.params.reboot:
            boot_id = host.await_boot_id()  # a resumed run may find the machine in the middle of its reboot
            if state.boot_ids.setdefault(node, boot_id) == boot_id:  # the machine has not rebooted yet
                self._stop(run, node)
                run.save()
                run.guard()
                host.reboot(boot_id)
        self._start(run, node)
        self._await_return(run, node)
        work = [*(["has run the command"] if text else []), *(["has booted again"] if self.params.reboot else [])]
        return f"{host.name} {' and '.join(work)}, and node {node} has caught up"

    def _ensure_running(self, run: Run, *, node: int) -> None:
        if self._lacks_command(node) and f"restart-{node}" not in run.progress.done:
            self._host(run, node).await_command(min(self.params.timeout_s, _ROLLBACK_WAIT_S))
        super()._ensure_running(run, node=node)
