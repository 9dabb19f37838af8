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

        # The person is asked even if the engine is stopped already, because its process still locks the directory.
        is_gone = status_if_answering(self.run.client, self.node) is None
        self._ask(f"stop the process of node {self.node}", seen, "stop", is_done=is_gone)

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

        self._ask(f"wipe node {self.node}, then start it", seen, "start", first=command, is_done=seen())
        return _UNNAMED

    def _restore(self, retired: str) -> None:
        def seen() -> bool:
            status = status_if_answering(self.run.client, self.node)
            # A node with its old data no longer recovers. If that data is damaged, only its process can start.
            return status is not None and (not status.stopped or status.cannot_start) and status.recovering is None

        name = PurePosixPath(retired).name
        command = EngineCommand("restore", config="node.toml", retired=NAME if retired == _UNNAMED else name)
        self._ask(f"restore the data of node {self.node} ({retired}), then start it", seen, "start", first=command)

    def start(self) -> None:
        self._ask(f"start the process of node {self.node}", self._is_up, "start", is_done=self._is_up())

    def _ask(
        self, what: str, seen: Callable[[], bool], verb: str, *, first: Command | None = None, is_done: bool = False
    ) -> None:
        """Ask the person to run `first`, and then to stop or start the service. Wait until the effect is `seen`.

        The rules of the step are checked during the wait, unless the person only starts the node.

        With `is_done`, the effect is there already, so the person is not asked.
        """
        limit = human_seconds(self.limit_s)
        if not is_done:
            fitted = self._site.fit(first) if first is not None else None
            self.run.output.say(Advice(f"please {what}", fitted, self._site.service(verb), f"waiting for at most {limit}"))
        is_harmless = verb == "start" and first is None
        self.run.wait(seen, self.limit_s, f"this was not done within {limit}: {what}", guarded=not is_harmless)
