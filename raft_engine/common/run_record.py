"""The record of a runbook's run: the value of the cluster lock, written by raftctl, read by nodes and
by raftctl.
"""

from __future__ import annotations

import datetime as dt
from typing import Any, Final

import msgspec

LOCK_KEY: Final = b"raftctl/lock"
TTL_S: Final = 120.0
"""Longer than a step ever goes without renewing the lock; short enough to wait for after a crash."""
CLOCK_SKEW_S: Final = 15.0
"""Clocks are synchronised. Larger differences are caught by the compare-and-set."""
_TEXT_MAX: Final = 300
_NODES_MAX: Final = 100
"""Both keep a status small, whatever was written to the key."""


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
                later = self.begun[self.begun.index(step) :]  # later steps no longer count either
                self.begun = [name for name in self.begun if name not in later]
                self.done = [name for name in self.done if name not in later]
            case "undoing":
                self.undoing = True
            case "no_way_back":
                self.undoing = False
            case _:
                pass  # records for people only


class Stage(msgspec.Struct, frozen=True, kw_only=True):
    """How far a run is: enough for the same command to finish it without the journal.

    `what`: its name for people. `command`: what to type to finish it. `goal`: a digest of its
    parameters, which may hold secrets. `titles`: of all steps, by name and in order. `nodes`: those
    that it works on at present. `drivers`: of the steps that use one, by name.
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
    """A run as `status` shows it: see `RunBody` in `management/schema.py`."""

    id: str
    running: bool
    operator: str
    step: int
    steps: int
    nodes: list[int]
    text: str
    command: str


class Holder(msgspec.Struct, frozen=True, kw_only=True):
    """The value of the key. `token` is new each time the lock is taken. Version 0.2 writes no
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
        """Time until the lock expires; negative: it has. An unreadable time counts as expired."""
        try:
            return (dt.datetime.fromisoformat(self.expires_at) - now).total_seconds() + CLOCK_SKEW_S
        except (ValueError, TypeError):
            return -1.0

    def summary(self, cluster_id: str, now: dt.datetime) -> RunSummary | None:
        """Return the run as people see it; None: its step is not known, or it came with a backup of
        another cluster.
        """
        stage = self.stage
        if stage is None or stage.cluster_id != cluster_id or not stage.titles:
            return None
        step = max((number for number, name in enumerate(stage.titles, 1) if name in stage.progress.begun), default=1)
        title = list(stage.titles.values())[step - 1]
        running, operator = self.left_s(now) > 0, f"{self.operator}@{self.host}"
        state = "has stopped" if not running else "is being undone" if stage.progress.undoing else "is running"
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


_decode = msgspec.json.Decoder(Holder).decode


def decode_holder(data: bytes) -> Holder:
    """Return the record in the key's value. Any other value is a lock that has expired."""
    try:
        return _decode(data)
    except (msgspec.MsgspecError, ValueError, RecursionError):
        return Holder(run="?", command="?", operator="?", host="?", pid=0, since="?", expires_at="?", token="")
