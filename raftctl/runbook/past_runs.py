"""What the cluster remembers of runs after their lock is gone: the key `raftctl/runs`.

A journal is on one machine, so it cannot answer three questions: has another operator finished this run, has
this node already rejoined with a new directory, and did it need a rebuild yesterday, too? So a run that takes
over another run, or that repairs a node, adds an entry to this key. Other runs write nothing. Only the holder
of the lock writes, and no rule that protects data depends on an entry.

The value is a JSON array of the last 50 entries. A value that is not such an array counts as an empty
array.

Source: docs/runbooks.md.
"""

from __future__ import annotations

import datetime as dt
import secrets
import time
from collections.abc import Sequence
from typing import Final

import msgspec

from raft_engine.common.run_record import PAST_RUNS_KEY
from raftctl.client.interface import find_key
from raftctl.cluster.observation import Observation
from raftctl.errors import CtlError, ExitCode
from raftctl.runbook.journal import RunFile, read_runs, unfinished_runs
from raftctl.runbook.lock import ClusterClock
from raftctl.session import Session
from raftctl.text import human_seconds, printable

_KEPT: Final = 50


class PastRun(msgspec.Struct, frozen=True, kw_only=True):
    """One entry.

    Attributes:
        goal: As `Runbook.goal`.
        outcome: The outcome in the run's journal; `unfinished` until the run ends.
        at: When the entry was written, by the clocks of the cluster.
        took_over: The unfinished runs whose work this run has taken over.
        repaired: The node that the run began to rebuild because the node was faulty.
        lacks_proof: As `Runbook.lacks_proof`.
    """

    run: str
    cluster_id: str
    goal: str
    operator: str
    outcome: str
    at: dt.datetime
    took_over: Sequence[str] = ()
    repaired: int | None = None
    lacks_proof: bool = False

    @property
    def exit_code(self) -> ExitCode:
        """The exit code of a command whose work this run has done."""
        return ExitCode.DEGRADED if self.lacks_proof else ExitCode.DONE

    def __str__(self) -> str:
        return printable(f"run {self.run} ({self.operator})")

    def what_became_of(self, run_id: str) -> str:
        """Return a sentence about another run, `run_id`, that this run has taken over."""
        return f"run {run_id} was {'finished' if self.outcome == 'done' else 'taken over'} by {self}"


def read_past_runs(session: Session, observed: Observation) -> list[PastRun]:
    """Return the entries of this cluster, oldest first. A restored backup may hold entries of another cluster.

    Raises:
        CtlError: The cluster cannot answer.
    """
    entries = _read(session, "linearizable" if observed.quorum.reached and observed.leader is not None else "stale")
    return [one for one in entries if one.cluster_id == observed.cluster_id]


def visible_past_runs(session: Session, observed: Observation) -> list[PastRun]:
    """Return the entries, or an empty list if the cluster cannot answer. The rules of a plan report such a cluster."""
    try:
        return read_past_runs(session, observed)
    except CtlError:
        return []


def successor_of(run_id: str, past: Sequence[PastRun]) -> PastRun | None:
    """Return the last run that has taken over the work of the run `run_id`."""
    return next((one for one in reversed(past) if run_id in one.took_over), None)


def open_runs(session: Session, observed: Observation) -> list[RunFile]:
    """Return the runs of this machine that no process is running and no other run has taken over, the latest first."""
    runs = unfinished_runs(observed.cluster or session.settings.context_name or "", observed.lasting_id)
    past = visible_past_runs(session, observed) if runs and observed.statuses else []
    return not_taken_over(runs, past)


def not_taken_over(runs: Sequence[RunFile], past: Sequence[PastRun]) -> list[RunFile]:
    return [run for run in runs if successor_of(run.run_id, past) is None]


def why_too_soon(session: Session, observed: Observation, node: int | None) -> str:
    """Return why `doctor --fix` may not begin another rebuild of a node, or an empty string.

    A cluster that refuses writes cannot record an attempt, so this machine's journals count too.
    """
    interval_s = session.flags.rebuild_interval_s
    try:
        past = read_past_runs(session, observed) if interval_s else []  # without an interval, no rebuild is too soon
    except CtlError as error:
        return f"it is unknown when node {node} was last rebuilt: {error.message}"
    attempts = [one for one in past if one.repaired == node]
    recent = _recent_attempt(session, observed, node, attempts, interval_s)
    if recent is None:
        return ""
    return (
        f"node {node} needed a rebuild less than {human_seconds(interval_s)} ago, in {recent}, "
        "so check its disk and memory first"
    )


def _recent_attempt(
    session: Session, observed: Observation, node: int | None, attempts: Sequence[PastRun], interval_s: float
) -> str | None:
    """Return the name of a run that has tried to repair the node within the interval, or None.

    `attempts` are those that the cluster has recorded, and are dated by its clock. Any other run of this machine
    is dated by the last change of its journal.
    """
    if attempts and ClusterClock(session.client).now() - attempts[-1].at < dt.timedelta(seconds=interval_s):
        return str(attempts[-1])
    recorded = {one.run for one in attempts}
    for run in read_runs():
        if run.run_id in recorded or not _is_ended_attempt(run, observed.cluster_id, node):
            continue
        if abs(time.time() - run.path.stat().st_mtime) < interval_s:
            return f"run {run.run_id}"
    return None


def _is_ended_attempt(run: RunFile, cluster_id: str, node: int | None) -> bool:
    """Return whether a run has tried to repair the node, and was finished or rolled back."""
    is_of_node = run.began.cluster_id == cluster_id and run.began.node == node
    return is_of_node and run.outcome in {"done", "undone"} and bool(run.progress.facts.get("is_attempt"))


def latest_resumable_run_id(session: Session, observed: Observation) -> str | None:
    """Return the id of the latest of `open_runs` that can be resumed."""
    return next((run.run_id for run in open_runs(session, observed) if run.next_commands), None)


def remember(session: Session, entry: PastRun) -> None:
    """Add an entry, or replace the earlier entry of the same run. A failure is only a warning."""
    try:
        entries = [one for one in _read(session, "linearizable") if one.run != entry.run]
        entries.append(entry)
        value = msgspec.json.encode(entries[-_KEPT:])
        session.client.kv_put(PAST_RUNS_KEY, value, revision=None, create=False, request_id=secrets.token_hex(16))
    except CtlError as error:
        session.output.warn(
            f"cannot record run {entry.run} in the cluster, so other machines may not see it: {error.message}"
        )


def _read(session: Session, consistency: str) -> list[PastRun]:
    if (found := find_key(session.client, PAST_RUNS_KEY, consistency)) is None:
        return []
    try:
        # A time without a zone cannot be compared with the cluster's time.
        return [one for one in msgspec.json.decode(found.value, type=list[PastRun]) if one.at.tzinfo]
    except msgspec.MsgspecError, ValueError, RecursionError:
        return []  # a value that cannot be decoded counts as no entries
