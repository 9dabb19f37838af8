"""The driver `manual`: prints instructions for the operator, and waits for the effect.

This driver is for nodes that raftctl cannot control. A wipe cannot be observed while the process is down, so
the operator is asked to wipe and start the node together. The wipe is done when the node answers and is
recovering up to the barrier of this run.
Source: docs/runbooks.md.
"""

from __future__ import annotations

from collections.abc import Callable
from pathlib import PurePosixPath
from typing import Final

from raftctl.advice import NAME, Advice, Command, EngineCommand
from raftctl.runbook.drivers.interface import Driver, WipeOrder, status_if_answering
from raftctl.runbook.framework import Run
from raftctl.text import human_seconds

_UNNAMED: Final = "retired-… in its data directory, as the wipe printed"
"""Stands in for the directory with the old data, whose name only the person who wiped the node has seen."""
POLLS_UNTIL_DOWN: Final = 3
"""The node counts as stopped after this many polls without a reply, as a single reply may get
lost.
"""


class ManualDriver(Driver):
    """Asks a person, and waits up to `limit_s` for the effect."""

    reports_retired_path = False

    def __init__(self, run: Run, node: int, limit_s: float) -> None:
        super().__init__(run, node, limit_s)
        self._site = run.site_of(node)

    def _stop(self) -> None:
        polls_down_in_a_row = 0

        def seen() -> bool:
            nonlocal polls_down_in_a_row
            polls_down_in_a_row = 0 if self._is_up() else polls_down_in_a_row + 1
            return polls_down_in_a_row >= POLLS_UNTIL_DOWN

        what = f"stop the process of node {self.node}"
        # The person is asked even if the engine is stopped already, because its process still locks the directory.
        if status_if_answering(self.run.client, self.node) is not None:
            self._ask(what, service_verb="stop")
        self._await(what, seen, guarded=True)

    def _wipe(self, order: WipeOrder) -> str:
        boot = order.engine_run.boot_count if order.engine_run is not None else None
        until = order.recover_until.as_argument
        command = EngineCommand("wipe", config="node.toml", recover_until=until, expect_boot=boot, reason=order.reason)

        def seen() -> bool:
            """Return whether the node runs and recovers up to the barrier, or has booted again and recovers no more."""
            status = status_if_answering(self.run.client, self.node)
            if status is None or status.stopped:
                return False
            recovering = status.recovering
            if recovering is not None and recovering.until is not None:
                return recovering.until >= order.recover_until
            # The node may have caught up between two polls. The runbook checks afterwards that it was wiped.
            return order.engine_run is not None and status.boot_count > order.engine_run.boot_count

        what = f"wipe node {self.node}, then start it"
        if not seen():
            self._ask(what, command, service_verb="start")
        self._await(what, seen, guarded=True)
        return _UNNAMED

    def _restore(self, retired: str) -> None:
        def seen() -> bool:
            status = status_if_answering(self.run.client, self.node)
            # A node with its old data no longer recovers. If that data is damaged, only its process can start.
            return status is not None and (not status.stopped or status.cannot_start) and status.recovering is None

        name = PurePosixPath(retired).name
        command = EngineCommand("restore", config="node.toml", retired=NAME if retired == _UNNAMED else name)
        what = f"restore the data of node {self.node} ({retired}), then start it"
        self._ask(what, command, service_verb="start")
        self._await(what, seen, guarded=True)

    def start(self) -> None:
        what = f"start the process of node {self.node}"
        if not self._is_up():
            self._ask(what, service_verb="start")
        self._await(what, self._is_up, guarded=False)  # a start destroys nothing

    def _ask(self, what: str, command: Command | None = None, *, service_verb: str) -> None:
        """Ask the person to run `command`, if there is one, and then to stop or start the service."""
        for_machine = self._site.fit(command) if command is not None else None
        waiting = f"waiting for at most {human_seconds(self.limit_s)}"
        self.run.output.say(Advice(f"please {what}", for_machine, self._site.service(service_verb), waiting))

    def _await(self, what: str, seen: Callable[[], bool], *, guarded: bool) -> None:
        """Wait until the effect is `seen`. With `guarded`, the rules of the step are checked during the wait."""
        otherwise = f"this was not done within {human_seconds(self.limit_s)}: {what}"
        self.run.wait(seen, self.limit_s, otherwise, guarded=guarded)
