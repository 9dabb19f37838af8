"""Has the target of a rebuild copy the leader's data while that node still votes.

The node fetches this early copy while the voters compare their data (`source_check.py`). The copy is only a shortcut:
without it, the leader sends its data after the wipe. So no failure of the copy fails the run, and the journal records
nothing about it. The node deletes a copy by itself when the run stops asking for it.

Source: docs/rejoin.md.
"""

from __future__ import annotations

import math
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from typing import Final

from raftctl.cluster.models import EarlyCopyStatus
from raftctl.cluster.observation import Observation
from raftctl.deadline import Deadline
from raftctl.errors import CtlError
from raftctl.runbook.framework import Run
from raftctl.runbook.steps.catch_up import STALL_S, Limit, is_snapshot_being_read
from raftctl.text import human_bytes, human_seconds

RENEW_EVERY_S: Final = 20.0
"""How often the run asks for the copy again. The node keeps the copy for two minutes after each request."""
_POLL_EVERY_S: Final = 0.1
_READ_BYTES_PER_S: Final = 20 * 1024 * 1024
"""The lowest speed at which a node is expected to read its copy back. A node before 0.8 reports no progress meanwhile."""


def can_copy_early(observed: Observation, target: int) -> bool:
    """Return whether the target runs, and could install the leader's file. Both nodes must know early copies."""
    leader = observed.leader
    status = observed.status(target)
    if leader is None or status is None or status.stopped:
        return False
    return leader.knows_early_copies and status.knows_early_copies and leader.sends_file_to(status)


class EarlyCopy:
    """The early copy of one target, as one process of a run follows it."""

    def __init__(self, run: Run, target: int, limit: Limit) -> None:
        self._run = run
        self._target = target
        self._limit = limit
        self._index: int | None = None
        """The marker entry whose state the node was asked to copy, or None if the node has no copy."""
        self._renewal = Deadline(RENEW_EVERY_S)

    def begin(self, index: int) -> None:
        """Ask the node to copy the state that the leader has kept at a marker entry."""
        self._index = index
        self._ask()

    def renew(self) -> None:
        """Keep the node from deleting its copy. Call this at least once a minute."""
        if self._renewal.is_over:
            self._ask()

    def _ask(self) -> None:
        self._renewal.restart()
        if self._index is not None:
            with suppress(CtlError):  # `finish` finds out whether the node is copying
                self._run.session.engine.early_copy(self._target, self._index)

    def discard(self) -> None:
        """Have the node delete its copy now, if it answers."""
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

    def finish(self) -> str:
        """Wait until the copy is ready, and return a summary. Without a copy, return an empty string.

        Raises:
            CtlError: The run has lost its lock.
        """
        if self._index is None:
            return ""
        outcome = self._wait()
        if isinstance(outcome, str):
            self._run.note(f"node {self._target} gets the data after its wipe, because copying it first failed: {outcome}")
            self.discard()
            return ""
        self._ask()  # the stop, the wipe and the start get the whole lease
        self._run.copied_upto = self._index
        return f"node {self._target} has a copy of it ({human_bytes(outcome.size_bytes)})"

    def _wait(self) -> EarlyCopyStatus | str:
        """Return the copy once it is ready, or why it will not be."""
        limit_s = self._limit.timeout_s if self._limit.has_timeout else math.inf
        again = self._run.poll(limit_s, every_s=_POLL_EVERY_S)
        stall = Deadline(STALL_S)
        stored_bytes = 0
        copy = self._look()
        if isinstance(copy, str) or copy.state == "ready":
            return copy
        with self._run.output.progress("copying") as bar:
            while not isinstance(copy, str) and copy.state != "ready":
                if copy.stored_bytes != stored_bytes:
                    stored_bytes = copy.stored_bytes
                    is_reading_back = stored_bytes == copy.size_bytes
                    stall = Deadline(STALL_S + is_reading_back * stored_bytes / _READ_BYTES_PER_S)
                    bar.update(stored_bytes, copy.size_bytes, "bytes copied")
                if stall.is_over:
                    if not is_snapshot_being_read(self._run.client.observe(full_timeout_for=[self._target]), self._target):
                        return "it makes no progress"
                    stall = Deadline(STALL_S)
                if not again():
                    return f"it is not done after the {human_seconds(limit_s)} that --timeout allows"
                self.renew()
                copy = self._look()
            if not isinstance(copy, str):
                bar.finish()
        return copy

    def _look(self) -> EarlyCopyStatus | str:
        """Return the copy that the node fetches or has, or why there is none."""
        try:
            copy = self._run.client.status(self._target).early_copy
        except CtlError as error:
            return error.message
        if copy is None or copy.index != self._index:
            return "the node has no copy"
        return copy.error if copy.state == "failed" else copy
