"""What a member knows about its files while a full disk keeps its engine stopped."""

from __future__ import annotations

import logging
from pathlib import Path
from typing import Final, NamedTuple

import msgspec

from raft_engine.errors import RaftError
from raft_engine.storage.directory.closed_log import ClosedLog, read_closed_log
from raft_engine.storage.files import Files
from raft_engine.types.metrics import RaftMetrics

logger = logging.getLogger("raft_engine.node")

WORKING_SPACE_BYTES: Final = 64 * 1024 * 1024
"""Two log segments, and as much again for the state machine to store their entries."""


class FullDisk(NamedTuple):
    """The files of an engine that a full disk has stopped.

    Attributes:
        log: None until the log has been read, and if reading it has failed.
        may_purge: False if the files are damaged or unreadable.
    """

    log: ClosedLog | None = None
    may_purge: bool = True

    @property
    def purgeable_bytes(self) -> int | None:
        return None if self.log is None else self.log.purgeable_bytes(self.log.last.index)

    @property
    def needed_bytes(self) -> int:
        """An estimate of the free space that the engine needs. A full snapshot is written beside the previous one."""
        if self.log is None or self.log.snapshot.is_point:
            return WORKING_SPACE_BYTES
        return WORKING_SPACE_BYTES + self.log.snapshot.size_bytes

    def correct(self, metrics: RaftMetrics) -> RaftMetrics:
        """Return the metrics with what the files say. A process that began on a full disk knows nothing else."""
        log = self.log
        if log is None or not log.last.index:
            return metrics
        covered = log.snapshot.last_log_id
        return msgspec.structs.replace(
            metrics,
            snapshot=covered,
            purged=log.marks.purged,
            last_log=max(metrics.last_log, log.last, covered),
            committed=max(metrics.committed, covered),
            applied=max(metrics.applied, covered),
            membership=max(metrics.membership, log.membership, key=lambda stored: stored.log_id),
            committed_membership=max(
                metrics.committed_membership, log.snapshot.membership, key=lambda stored: stored.log_id
            ),
        )


def measure(path: Path) -> FullDisk:
    """Read a data directory whose stores are closed. This function blocks."""
    try:
        return FullDisk(read_closed_log(path, Files()))
    except RaftError as error:
        logger.warning("the log cannot be purged to make space: %s", error)
        return FullDisk(may_purge=False)
