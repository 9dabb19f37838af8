"""The driver `manual`: prints instructions for the operator, and waits for the effect.

This driver is for nodes that raftctl cannot control. A wipe cannot be observed while the process is down, so
the operator is asked to wipe and start the node together. The wipe is done when the node answers and is
recovering up to the barrier of this run.
Source: docs/runbooks.md.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from pathlib import PurePosixPath
from typing import Final

from raftctl.advice import NAME, Advice, EngineCommand, Hint
from raftctl.client.interface import ClusterClient
from raftctl.cluster.sites import Site
from raftctl.runbook.drivers.interface import Poll, WipeOrder, is_up, status_if_up
from raftctl.runbook.waiting import wait_for
from raftctl.text import human_seconds

_UNNAMED: Final = "retired-… in its data directory, as the wipe printed"
POLLS_UNTIL_DOWN: Final = 3
"""The node counts as stopped after this many polls without a reply, as a single reply may get
lost.
"""


class ManualDriver:
    """Asks a person. `report` shows the instruction. `guarded_poll` also checks the rules of the step."""

    name = "manual"
    undoes_wipes = True
    names_retired = False

    def __init__(
        self,
        client: ClusterClient,
        node: int,
        poll: Poll,
        report: Callable[[Hint], None],
        limit_s: float,
        guarded_poll: Poll | None = None,
        *,
        site: Site | None = None,
    ) -> None:
        self._site = site or Site()
        self._client = client
        self._is_up = partial(is_up, client, node)
        self._node = node
        self._poll = poll
        self._guarded_poll = guarded_poll or poll
        self._report = report
        self._limit_s = limit_s

    def check(self) -> None:
        """Check nothing: the operator uses their own tools."""

    def stop(self) -> None:
        polls = 0

        def seen() -> bool:
            nonlocal polls
            polls = 0 if self._is_up() else polls + 1
            return polls >= POLLS_UNTIL_DOWN

        is_gone = status_if_up(self._client, self._node) is None  # a process with a stopped engine still locks the directory
        self._ask(f"stop the process of node {self._node}", seen, self._site.service("stop"), is_so=is_gone)

    def wipe(self, order: WipeOrder) -> str:
        boot = order.engine_run.boot_count if order.engine_run is not None else None
        until = order.recover_until.as_argument
        command = EngineCommand("wipe", config="node.toml", recover_until=until, expect_boot=boot, reason=order.reason)

        def seen() -> bool:
            status = status_if_up(self._client, self._node)
            if status is None or status.stopped:
                return False
            recovering = status.recovering
            if recovering is not None and recovering.until is not None:
                return recovering.until >= order.recover_until
            return order.engine_run is not None and status.boot_count > order.engine_run.boot_count

        self._ask(
            f"wipe node {self._node}, then start it",
            seen,
            self._site.fit(command),
            self._site.service("start"),
            is_so=seen(),
        )
        return _UNNAMED

    def restore(self, retired: str) -> None:
        def seen() -> bool:
            status = status_if_up(self._client, self._node)
            return status is not None and (not status.stopped or status.cannot_start) and status.recovering is None

        name = PurePosixPath(retired).name
        command = EngineCommand("restore", config="node.toml", retired=NAME if retired == _UNNAMED else name)
        self._ask(
            f"restore the data of node {self._node} ({retired}), then start it",
            seen,
            self._site.fit(command),
            self._site.service("start"),
        )

    def start(self) -> None:
        self._ask(
            f"start the process of node {self._node}",
            self._is_up,
            self._site.service("start"),
            is_so=self._is_up(),
            is_harmless=True,
        )

    def _ask(
        self, what: str, seen: Callable[[], bool], *commands: Hint | None, is_so: bool = False, is_harmless: bool = False
    ) -> None:
        if not is_so:
            self._report(Advice(f"please {what}", *commands, f"waiting for at most {human_seconds(self._limit_s)}"))
        again = (self._poll if is_harmless else self._guarded_poll)(self._limit_s)
        wait_for(seen, again, f"this was not done within {human_seconds(self._limit_s)}: {what}")
