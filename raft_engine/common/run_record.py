"""The record of a runbook's run. It is the value of the cluster lock, which raftctl writes and
which nodes and raftctl read.

The key `raftctl/lock` holds a `Holder` as a JSON object. The key is deleted at the end of the run,
unless the run needs attention. A value that is not such an object counts as an expired lock.
"""

from __future__ import annotations

import datetime as dt
from typing import Any, Final

import msgspec

LOCK_KEY: Final = b"raftctl/lock"
PAST_RUNS_KEY: Final = b"raftctl/runs"
TTL_S: Final = 120.0
"""The lock's lifetime. It is longer than any step goes without renewing the lock, and short enough
to wait for after a crash.
"""
CLOCK_SKEW_S: Final = 15.0
"""The tolerated difference between clocks. With a larger one, another run may take the lock too early. The former
holder then notices at its next renewal, which is a compare-and-set.
"""
_TEXT_MAX: Final = 300
_NODES_MAX: Final = 100
"""These two limits keep a status small, whatever was written to the key."""


class RunProgress(msgspec.Struct):
    """What a run has done so far, according to its journal."""

    facts: dict[str, Any] = {}
    begun: list[str] = []
    done: list[str] = []
    undoing: bool = False

    def take(self, record: dict[str, Any]) -> None:
        """Apply one record of the journal."""
        step = str(record.get("step", ""))
        self.facts |= record.get("facts", {})
        match record["event"]:
            case "step_begun" if step not in self.begun:
                self.begun.append(step)
            case "step_done":
                self.done.append(step)
            case "undo_done" if step in self.begun:
                undone = self.begun[self.begun.index(step) :]  # this step, and those that began after it
                self.begun = [name for name in self.begun if name not in undone]
                self.done = [name for name in self.done if name not in undone]
            case "undoing":
                self.undoing = True
            case "no_way_back":
                self.undoing = False  # a rollback is no longer possible, so the run can only go forward
            case _:
                pass  # records for people only


class Stage(msgspec.Struct, frozen=True, kw_only=True):
    """A run's plan and progress, in enough detail for the same command to finish the run without its
    journal.

    Attributes:
        what: The run's name for people.
        command: What to type to finish the run.
        goal: The SHA-256 of the run's parameters, which may hold secrets.
        titles: The titles of all steps, by name and in order.
        nodes: The nodes that the run is working on.
        progress: What the run has done so far. Its facts leave out the journal's command lines.
        drivers: The driver of each step that uses one, by the step's name.
    """

    cluster_id: str
    what: str
    command: str
    goal: str
    titles: dict[str, str]
    nodes: list[int]
    progress: RunProgress
    drivers: dict[str, str] = {}


class RunSummary(msgspec.Struct, frozen=True, kw_only=True):
    """A run of a runbook that is in progress (`running`), or that stopped before its end.

    `text` says which runbook it is, who started it, and which step it has reached. `nodes` are the
    nodes that it is working on. `command` is what to type to finish a stopped run.
    """

    id: str
    running: bool
    operator: str
    step: int
    steps: int
    nodes: list[int]
    text: str
    command: str


class Holder(msgspec.Struct, frozen=True, kw_only=True):
    """The value of the key. `token` is new each time the lock is taken. A value that version 0.2 has stored has no
    `stage`.
    """

    run: str
    command: str
    operator: str
    host: str
    pid: int
    since: str
    expires_at: str
    token: str
    stage: Stage | None = None

    def left_s(self, now: dt.datetime) -> float:
        """Return the time until the lock expires, which is negative once it has expired. An
        unreadable time counts as expired.
        """
        try:
            return (dt.datetime.fromisoformat(self.expires_at) - now).total_seconds() + CLOCK_SKEW_S
        except ValueError, TypeError:
            return -1.0

    def summary(self, cluster_id: str, now: dt.datetime) -> RunSummary | None:
        """Return the run as people see it, or None if its step is unknown or the record came with
        another cluster's backup.
        """
        stage = self.stage
        if stage is None or stage.cluster_id != cluster_id or not stage.titles:
            return None
        step, title = _latest_step(stage)
        running = self.left_s(now) > 0
        operator = f"{self.operator}@{self.host}"
        if not running:
            state = "has stopped"
        elif stage.progress.undoing:
            state = "is being undone"
        else:
            state = "is running"
        return RunSummary(
            id=self.run[:_TEXT_MAX],
            running=running,
            operator=operator[:_TEXT_MAX],
            step=step,
            steps=len(stage.titles),
            nodes=stage.nodes[:_NODES_MAX],
            text=f"{stage.what} {state} ({operator}, step {step} of {len(stage.titles)}: {title})"[:_TEXT_MAX],
            command=stage.command[:_TEXT_MAX],
        )


def _latest_step(stage: Stage) -> tuple[int, str]:
    """Return the number, from 1, and the title of the last step that has begun, or of the first step if none has."""
    begun_numbers = [number for number, name in enumerate(stage.titles, 1) if name in stage.progress.begun]
    step = max(begun_numbers, default=1)
    titles = list(stage.titles.values())
    return step, titles[step - 1]


_decode = msgspec.json.Decoder(Holder).decode


def decode_holder(data: bytes) -> Holder:
    """Return the record in the key's value. Any other value counts as an expired lock."""
    try:
        return _decode(data)
    except msgspec.MsgspecError, ValueError, RecursionError:
        return Holder(run="?", command="?", operator="?", host="?", pid=0, since="?", expires_at="?", token="")
