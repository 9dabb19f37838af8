"""Checks whether log, snapshot and state machine of a node match.

    the log begins after both              entries between them and the log are missing
    the log ends before the state machine  applied entries, which were durable, are missing in the
    log different entries at the machine's end one of the two is from another node or another time

Every start runs these checks, and so do tools that inspect a directory.
Source: openraft `storage/helper.rs`; dissertation 5.
"""

from __future__ import annotations

from pathlib import Path

from raft_engine.errors import Damaged
from raft_engine.storage.interface import LogState
from raft_engine.storage.recovery_hints import REBUILD_NODE_HINT
from raft_engine.types.log_id import LogId


def continues(found: LogState, snapshot_end: LogId) -> bool:
    """Return whether the log contains the last entry of the snapshot, or begins after it."""
    if found.last.index < snapshot_end.index:
        return False
    if found.purged.index > snapshot_end.index:
        return True
    return _id_at(found, snapshot_end) == snapshot_end


def check_agreement(found: LogState, applied: LogId, path: str) -> None:
    """Check that the log continues where the state machine ends.

    Args:
        found: The log. A log that ended before the newest snapshot has been reset to that snapshot.
        applied: The last entry of the state machine, or of the snapshot if the snapshot is newer.

    Raises:
        Damaged: The stored data is corrupt.
    """
    if found.purged.index > applied.index:
        message = f"the log begins after entry {found.purged.index}, but the state machine ends at entry {applied.index}: a snapshot is missing"
    elif found.last.index < applied.index:
        message = (
            f"the log ends at entry {found.last.index}, before entry {applied.index}, which the state machine has applied"
        )
    elif _id_at(found, applied) != applied:
        message = (
            f"the state machine has applied entry {applied.index} of term {applied.term}, "
            f"but the log has term {_id_at(found, applied).term} there: they do not belong together"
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


def _id_at(found: LogState, where: LogId) -> LogId:
    if where.index == found.purged.index:
        return found.purged
    run = [run for run in found.runs if run.first_index <= where.index][-1]
    return LogId(run.term, run.node_id, where.index)
