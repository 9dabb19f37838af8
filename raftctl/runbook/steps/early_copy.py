"""Has the target of a rebuild copy the leader's data while that node still votes.

The node fetches this early copy while the voters compare their data (`source_check.py`). The copy is only a shortcut:
without it, the leader sends its data after the wipe. So a failed copy does not fail the run, and the journal has only
notes about it. The node deletes a copy by itself when the run stops asking for it.

A copy is *spoiled* if the leader would not accept it after the wipe, although a new copy may succeed. The run looks for
that during the copy and at its end, so that it does not stop the node for a useless copy.

Source: docs/rejoin.md.
"""

from __future__ import annotations

import math
import time
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from typing import Final, NamedTuple

from raft_engine.common.limits import EARLY_COPY_RESERVE_BYTES
from raftctl.cluster.models import EarlyCopyStatus, NodeStatus
from raftctl.cluster.observation import Observation
from raftctl.deadline import Deadline
from raftctl.errors import CtlError
from raftctl.runbook.framework import Run
from raftctl.runbook.steps.catch_up import STALL_S, Limit, explain_outdated_copy, is_snapshot_being_read
from raftctl.runbook.steps.goal import leader_of, retry_on_leader_change
from raftctl.text import human_bytes, human_seconds

RENEW_EVERY_S: Final = 10.0
"""How often the run asks for the copy again. The node then keeps it for two minutes, and the leader its file for one."""
_CHECK_EVERY_S: Final = 2.0
"""How often the run looks whether a copy that is still arriving is spoiled."""
_POLL_EVERY_S: Final = 0.1


def can_copy_early(observed: Observation, target: int) -> bool:
    """Return whether the target runs, and could install the leader's file."""
    leader = observed.leader
    status = observed.status(target)
    if leader is None or status is None or status.stopped:
        return False
    return leader.sends_file


def has_space_for_copy(observed: Observation, target: int) -> bool:
    """Return whether the target's disk has room for an early copy. This is for a plan; in a run, the node decides."""
    leader = observed.leader
    status = observed.status(target)
    if leader is None or status is None or status.free_bytes is None:
        return False
    replaced_bytes = 0 if status.early_copy is None else status.early_copy.stored_bytes
    return status.free_bytes + replaced_bytes >= leader.file_bytes + EARLY_COPY_RESERVE_BYTES


class NoCopy(NamedTuple):
    """Why the node has no usable copy, and whether the copy is spoiled."""

    why: str
    is_spoiled: bool = False


class EarlyCopy:
    """The early copy of one target, as one process of a run follows it."""

    def __init__(self, run: Run, target: int, limit: Limit) -> None:
        self._run = run
        self._target = target
        self._limit = limit
        self._index: int | None = None
        """The marker entry whose state the node was asked to copy, or None if the node has no copy."""
        self._source = 0
        """The node that led when the copy began."""
        self._was_accepted = False
        """Whether the target has accepted a request for this copy."""
        self._obstacle = ""
        """Why the last comparison has begun no copy, although another comparison could."""
        self._is_unexplained = False
        """Whether a copy was begun, of which `finish` has not said what became of it."""
        self._renewal = Deadline(RENEW_EVERY_S)

    def begin(self, source: int, index: int) -> None:
        """Ask the node to copy the state that the leader `source` has kept at a marker entry."""
        self._index = index
        self._source = source
        self._was_accepted = False
        self._is_unexplained = True
        self._ask()

    def postpone(self, why: str) -> None:
        """Take the place of `begin`, and let the copy count as spoiled."""
        self._obstacle = why

    def renew(self) -> None:
        """Keep the node from deleting its copy, and the leader from releasing its file. Call this at least once a minute."""
        if self._renewal.is_over and self._index is not None:
            self._ask()
            with suppress(CtlError):  # `finish` finds out whether the leader keeps the file
                self._run.session.engine.early_copy_source(self._source, self._index)

    def _ask(self) -> None:
        self._renewal.restart()
        if self._index is not None:
            with suppress(CtlError):  # `finish` finds out whether the node is copying
                self._run.session.engine.early_copy(self._target, self._index)
                self._was_accepted = True

    def discard(self) -> None:
        """Have the node delete its copy now, if it answers."""
        self._obstacle = ""
        if self._index is not None:
            self._index = None
            with suppress(CtlError):
                self._run.session.engine.discard_early_copy(self._target)

    @contextmanager
    def discarded_on_failure(self) -> Iterator[None]:
        """Discard the copy if the block fails or is interrupted. After a lost lock, the copy may be another run's."""
        try:
            yield
        except (CtlError, KeyboardInterrupt) as error:
            if not (isinstance(error, CtlError) and error.code == "lock_lost"):
                self.discard()
            raise

    def finish(self) -> str | NoCopy:
        """Wait until the copy is ready and usable, and return a summary, which is empty if no copy was begun.

        Any other copy is discarded.

        Raises:
            CtlError: The run has lost its lock, no node leads, or the copy exceeds `--timeout`.
        """
        was_begun, self._is_unexplained = self._is_unexplained, False
        if self._obstacle:
            return NoCopy(self._obstacle, is_spoiled=True)
        if self._index is None:
            return NoCopy("the comparison was repeated, and the cluster then allowed no copy") if was_begun else ""
        outcome = self._wait()
        if why := retry_on_leader_change(self._run, lambda: self._why_spoiled(outcome)):
            outcome = NoCopy(why, is_spoiled=True)
        if isinstance(outcome, NoCopy):
            self.discard()
            return outcome
        self._ask()  # the stop, the wipe and the start get the whole lease
        self._run.copied_upto = self._index
        self._run.copied_from = self._source
        return f"node {self._target} has a copy of it ({human_bytes(outcome.size_bytes)})"

    def _wait(self) -> EarlyCopyStatus | NoCopy:
        """Return the copy once it is ready, or why it will not be."""
        copy = self._look()
        if isinstance(copy, NoCopy) or (copy is not None and copy.state == "ready"):
            return copy
        again = self._run.poll(self._limit.timeout_s if self._limit.has_timeout else math.inf, every_s=_POLL_EVERY_S)
        stall = Deadline(STALL_S)
        check = Deadline(_CHECK_EVERY_S)
        bytes_at_start = 0 if copy is None else copy.stored_bytes
        stored_bytes = 0
        moved_at = time.monotonic()
        with self._run.output.progress("copying") as bar:
            while not isinstance(copy, NoCopy):
                if copy is not None and copy.state == "ready":
                    bar.finish()
                    break
                if copy is not None and copy.stored_bytes != stored_bytes:
                    stored_bytes = copy.stored_bytes
                    moved_at = time.monotonic()
                    stall = Deadline(STALL_S)
                    bar.update(stored_bytes, copy.size_bytes, "bytes copied")
                if stall.is_over:
                    observed = self._run.client.observe(full_timeout_for=[self._target])
                    if not is_snapshot_being_read(observed, self._target, moved_at):
                        return NoCopy("the node does not answer" if copy is None else "it makes no progress")
                    stall = Deadline(STALL_S)
                if not again():
                    if copy is not None and stored_bytes > bytes_at_start:
                        raise self._too_slow(copy)
                    return NoCopy(f"no data has arrived in the {human_seconds(self._limit.timeout_s)} that --timeout allows")
                if why := self._poll_why_overtaken(check):
                    return NoCopy(why, is_spoiled=True)
                self.renew()
                copy = self._look()
        return copy

    def _too_slow(self, copy: EarlyCopyStatus) -> CtlError:
        """Return the error that ends the run, because a transfer after the wipe would exceed `--timeout` too."""
        message = (
            f"the copy of the leader's data is not done after the {human_seconds(self._limit.timeout_s)} that --timeout "
            f"allows ({human_bytes(copy.stored_bytes)} of {human_bytes(copy.size_bytes)}), "
            f"so node {self._target} was not stopped"
        )
        return CtlError("undone", message, hint="repeat the command with a longer --timeout, or without one")

    def _look(self) -> EarlyCopyStatus | NoCopy | None:
        """Return the copy that the node fetches or has, or why there is none. Return None if the node does not answer."""
        try:
            copy = self._run.client.status(self._target).early_copy
        except CtlError:
            return None
        if copy is None or copy.index != self._index:  # a node deletes its copy when it restarts
            return NoCopy("the node has no copy", is_spoiled=self._was_accepted)
        return NoCopy(copy.error) if copy.state == "failed" else copy

    def _why_spoiled(self, copy: EarlyCopyStatus | NoCopy) -> str:
        """Return why the leader would not accept the copy after the wipe, or an empty string."""
        leader = leader_of(self._run.client.observe(full_timeout_for=[self._source]))
        why = self._why_overtaken(leader)
        if why or isinstance(copy, NoCopy):
            return why
        try:
            source = self._run.session.engine.early_copy_source(self._source, copy.index)
        except CtlError:
            return ""
        if not source.kept:
            return "the leader no longer keeps the file that was copied"
        if copy.file_hash and source.file_hash and copy.file_hash != source.file_hash:
            return f"the copy differs from the leader's file, so the disk of node {self._target} may be faulty"
        return ""

    def _poll_why_overtaken(self, due: Deadline) -> str:
        """Poll the cluster for `_why_overtaken`, if that is due. Without a leader, a later check decides."""
        if due.is_over:
            due.restart()
            with suppress(CtlError):
                return self._why_overtaken(leader_of(self._run.client.observe()))
        return ""

    def _why_overtaken(self, leader: NodeStatus) -> str:
        assert self._index is not None
        return explain_outdated_copy(leader, self._source, self._index)
