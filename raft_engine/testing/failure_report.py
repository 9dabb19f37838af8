"""Explains a failed simulation: the broken guarantee, the fewest faults that cause it, and the last
steps before it.

A fault's *serial* is the number that identifies it in a run.

For a simulation of your own, with your settings or your state machine, pass a function that runs a
schedule:

    def run(schedule: Schedule, watch: Watch | None) -> None:
        simulation = Simulation(schedule.seed, nodes=5, config=mine, watch=watch,
            without=schedule.without)
        simulation.run(schedule.seconds, heal=schedule.heal)

    report = explain(run, Schedule(seed=7, seconds=20))
    assert report is None, report
"""

from __future__ import annotations

import shutil
import subprocess
import textwrap
from collections.abc import Callable
from dataclasses import dataclass
from importlib.metadata import PackageNotFoundError, version
from pathlib import Path
from typing import Final

from raft_engine.core.commands import Command
from raft_engine.testing.minimising import Minimised, Runner, Schedule, failure_of, minimise
from raft_engine.testing.sim import event_text
from raft_engine.testing.sim.failure import SimulationFailed
from raft_engine.testing.sim.node import Notice, SimNode
from raft_engine.testing.sim.sequence_chart import ROWS, WIDTH, Recorder, chart
from raft_engine.types.ids import NodeId

BUDGET_S: Final = 60.0
"""Real time for the search for a shorter schedule: some hundreds of runs of a few virtual
seconds."""
FAULTS_LISTED: Final = 40
ROOT: Final = Path(__file__).parents[2]


@dataclass(frozen=True)
class FailureReport:
    """A failure with its explanation. `str(report)` is the text."""

    schedule: Schedule
    """The schedule that failed first."""
    first: SimulationFailed
    """The failure of `schedule`."""
    minimised: Minimised
    chart: str
    code: str
    """The version of the code: a commit or a release."""
    command: str = ""
    """The command line that repeats the minimised run, or "" if it is not known."""

    def __str__(self) -> str:
        failure = self.minimised.failure
        lines = [f"seed {self.schedule.seed} FAILED, with {self.code}", "", *_labelled("broken promise", failure.promise)]
        if failure.meaning:
            lines += _labelled("", failure.meaning)
        lines += [
            *_labelled("what was seen", failure.seen),
            *_labelled("when", f"{failure.at_ms:.1f} ms from the start, {failure.phase}"),
            "",
            *self._search_lines(),
            *self._fault_lines(),
            "",
            "last steps (L leads, C campaigns, | follows or learns, . is down; T4.17: entry 17, of term 4)",
            self.chart,
            f"{failure.at_ms:10.1f}  {failure.promise} is broken",
        ]
        if self.command:
            lines += ["", "to run exactly this again:", f"  {self.command}"]
        return "\n".join(lines)

    def _search_lines(self) -> list[str]:
        """Return the size of the shortest failing schedule, and how the search for it went."""
        minimised = self.minimised
        shortest = f"schedule        {_size(minimised.failure, minimised.schedule)}"
        if not minimised.trials:
            return [f"{shortest}, no shorter one was looked for"]
        shortest_and_first = f"{shortest} (at first {_size(self.first, self.schedule)})"
        tried = f"                {minimised.trials} shorter ones tried in {minimised.took_s:.0f} s"
        if not minimised.failure.serials:
            return [shortest_and_first, tried]
        if minimised.is_minimal:
            return [shortest_and_first, f"{tried}: each remaining fault is needed"]
        return [shortest_and_first, f"{tried}: the search timed out before it had tried leaving out each fault"]

    def _fault_lines(self) -> list[str]:
        """Return a table of the last faults of the shortest failing schedule."""
        failure = self.minimised.failure
        if not failure.happened:
            return ["                it fails without any fault"]
        lines = [f"{'at ms':>10}  {'serial':>10}  fault"]
        for fault in failure.happened[-FAULTS_LISTED:]:
            text = textwrap.shorten(event_text.fault(fault), WIDTH - 24)
            lines.append(f"{fault.at:10.1f}  {fault.serial:10}  {text}")
        if len(failure.happened) > FAULTS_LISTED:
            lines.append(f"            ({len(failure.happened) - FAULTS_LISTED} earlier ones are not shown)")
        return lines


def explain(
    run: Runner,
    schedule: Schedule,
    failure: SimulationFailed | None = None,
    *,
    budget_s: float = BUDGET_S,
    rows: int = ROWS,
    command: Callable[[Schedule, SimulationFailed], str] | None = None,
) -> FailureReport | None:
    """Shrink a failing simulation to few faults and describe it.

    Args:
        run: A function that runs a `Simulation` for a schedule and a `watch` callback.
        schedule: The run to explain.
        failure: How the run failed, if that is known already; this saves one run.
        budget_s: The real time to spend on shrinking; 0 explains the schedule as it is.
        rows: The greatest number of rows in the sequence chart.
        command: A function of a schedule and its failure that returns the command line to repeat
            that run.

    Returns:
        A report to print, or None if the schedule passes.
    """
    failure = failure or failure_of(run, schedule)
    if failure is None:
        return None
    small = Minimised(schedule, failure, 0, is_minimal=False, took_s=0.0)
    if budget_s > 0:
        small = minimise(run, schedule, failure, budget_s)
    recorder = Recorder(rows)
    nodes = set[NodeId]()

    def watch(node: SimNode, event: Notice, commands: list[Command], now: float) -> None:
        nodes.update(node.simulation.nodes)
        recorder.watch(node, event, commands, now)

    again = failure_of(run, small.schedule, watch)
    assert again is not None, f"{small.schedule} failed only once, so the same seed does not give the same run"
    picture = chart(recorder, nodes, small.failure.happened, WIDTH) if nodes else "no node was recorded"
    command_line = command(small.schedule, small.failure) if command is not None else ""
    return FailureReport(schedule, failure, small, picture, code_version(), command_line)


def code_version() -> str:
    """Return the commit of a checkout, or else the version of the package."""
    if (ROOT / ".git").exists() and shutil.which("git"):
        command = ["git", "-C", str(ROOT), "describe", "--always", "--dirty", "--abbrev=12"]
        done = subprocess.run(command, capture_output=True, text=True, check=False)  # noqa: S603 (our own words)
        if done.returncode == 0:
            return f"commit {done.stdout.strip()}"
    try:
        return f"raftctl {version('raftctl')}"
    except PackageNotFoundError:
        return "code of an unknown version"


def _labelled(label: str, text: str) -> list[str]:
    """Return `text` after its label, in as many lines as it needs."""
    return textwrap.wrap(text, WIDTH, initial_indent=f"{label:<16}", subsequent_indent=" " * 16)


def _size(failure: SimulationFailed, schedule: Schedule) -> str:
    count = len(set(failure.serials))
    faults = "1 fault" if count == 1 else f"{count} faults"
    healing = ", then healing" if schedule.heal else ""
    return f"{faults} in {schedule.seconds:g} s{healing}"
