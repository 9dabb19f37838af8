"""Undoes a stop after which another member falls silent, on both engines.

A command with a wrong host stops a healthy member. If the intended member is dead, that stop even looks like a
success. So the other members are watched too.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import contextmanager

from raftctl.advice import Advice, see
from raftctl.cluster.observation import Absence
from raftctl.errors import CtlError, ignoring
from raftctl.runbook.drivers.interface import START_STOP_S
from raftctl.runbook.drivers.manual import POLLS_UNTIL_DOWN
from raftctl.runbook.framework import Run
from raftctl.text import node_list


@contextmanager
def sparing_others(run: Run, node: int, start: Callable[[int], object]) -> Iterator[Callable[[], None]]:
    """Watch the other members during the stop of `node`, and try to start any that falls silent.

    The context manager yields the check, so that the caller can run it right after the stop command. The check
    also runs when the block ends, even with an error.

    Args:
        start: Runs the command `start` of a node. The silent member's own command is tried first. The command
            of `node` is tried last, because it may start `node` itself, which perhaps did not run before. If a
            start fails, the member's machine is probably off, so nothing more is tried.

    Raises:
        CtlError: `command_failed` if a member fell silent, even if it is back.
    """
    before = run.client.observe()
    watched = [other for other in before.membership.members if other != node and before.runs(other)]

    def check() -> None:
        silent = _lastingly_silent(run, watched)
        if not silent:
            return
        watched.clear()  # so that the check at the end of the block does not report the same members again
        message = f"{node_list(silent)} fell silent after the stop of node {node}"
        run.note(message)
        with ignoring("command_failed", "config"):
            _bring_back(run, silent, node, start, message)
        outcome = "stayed so" if _silent_among(run, silent) else "came back"
        hint = Advice(f"check which machine the commands of node {node} reach", see("status"))
        raise CtlError("command_failed", f"{message}, and {outcome}", hint=hint)

    try:
        yield check
    finally:
        check()


def _silent_among(run: Run, nodes: list[int]) -> list[int]:
    """Poll the cluster once, and return those of `nodes` that are silent or down."""
    observed = run.client.observe(full_timeout_for=nodes)
    return [node for node in nodes if observed.absence(node) in {Absence.SILENT, Absence.STOPPED}]


def _lastingly_silent(run: Run, nodes: list[int]) -> list[int]:
    """Return those of `nodes` that are silent in `POLLS_UNTIL_DOWN` polls in a row."""
    silent = nodes
    for _ in range(POLLS_UNTIL_DOWN):
        silent = _silent_among(run, silent)
        if not silent:
            break
    return silent


def _bring_back(run: Run, silent: list[int], stopped: int, start: Callable[[int], object], message: str) -> None:
    """Run the start commands of the silent members, and then that of the node `stopped`, while a member is silent.

    If the stop command of `stopped` has reached the wrong machine, its start command probably reaches that one too.
    """
    with_commands = [node for node in silent if run.session.settings.node(node).stop]
    for node in [*with_commands, stopped]:
        if _silent_among(run, silent):
            start(node)
            with ignoring("not_observed"):
                run.wait(lambda: not _silent_among(run, silent), START_STOP_S, message)
