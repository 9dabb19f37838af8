"""Checks whether log, snapshot and state machine of a node match.

The state ends at the last entry of the state machine or of the snapshot, whichever is later. These
mismatches are damage:

- The log begins after the end of the state. The entries in between are missing.
- The log ends before the state. Applied entries, which were durable, are missing from the log.
- The log has another entry where the state ends. One of the two is from another node or another time.

Every start runs these checks, and so do tools that inspect a directory.
Source: openraft `storage/helper.rs`; dissertation 5.
"""

from __future__ import annotations

from pathlib import Path

from raft_engine.errors import Damaged
from raft_engine.storage.interface import LogState
from raft_engine.storage.recovery_hints import REBUILD_NODE_HINT
from raft_engine.types.log_id import LogId


def continues(log: LogState, snapshot_end: LogId) -> bool:
    """Return whether the log contains the last entry of the snapshot, or begins after it."""
    if log.last.index < snapshot_end.index:
        return False
    if log.purged.index > snapshot_end.index:
        return True
    return _id_at(log, snapshot_end) == snapshot_end


def check_agreement(log: LogState, applied: LogId, path: str) -> None:
    """Check that the log continues where the state machine ends.

    Args:
        log: The log. A log that ended before the newest snapshot has been reset to that snapshot.
        applied: The last entry of the state machine, or of the snapshot if the snapshot is newer.

    Raises:
        Damaged: The stored data is corrupt.
    """
    if log.purged.index > applied.index:
        message = f"the log begins after entry {log.purged.index}, but the state machine ends at entry {applied.index}: a snapshot is missing"
    elif log.last.index < applied.index:
        message = (
            f"the log ends at entry {log.last.index}, before entry {applied.index}, which the state machine has applied"
        )
    elif _id_at(log, applied) != applied:
        message = (
            f"the state machine has applied entry {applied.index} of term {applied.term}, "
            f"but the log has term {_id_at(log, applied).term} there: they do not belong together"
        )
    else:
        return
    raise Damaged(message, path=path, hint=REBUILD_NODE_HINT)


def older_than_point(applied: LogId, point: LogId, directory: Path) -> Damaged:
    """Return the error for a state machine that lacks entries which it had already made durable."""
    return Damaged(
        f"the state machine has lost data: it ends at entry {applied.index} instead of {point.index}, and no snapshot has a copy of its data",
        path=str(directory),
        hint=REBUILD_NODE_HINT,
    )


def _id_at(log: LogState, where: LogId) -> LogId:
    """Return the id that the log has at the index of `where`."""
    if where.index == log.purged.index:
        return log.purged
    run = [run for run in log.runs if run.first_index <= where.index][-1]
    return LogId(run.term, run.node_id, where.index)
