"""A node's catch-up on one progress bar."""

from __future__ import annotations

from typing import Final

from raft_engine.common.texts.progress import ProgressBar
from raftctl.cluster.models import index_of
from raftctl.cluster.observation import Observation
from raftctl.cluster.states import Flow

_SENT: Final = 0.45
_INSTALLED: Final = 0.9
"""The fractions of the progress bar at which the phases of a catch-up end, as on the status page."""


def show_catch_up(bar: ProgressBar, observed: Observation, target: int, required_index: int = 1) -> None:
    """Show the present phase: snapshot transfer, installation of the snapshot, or log entries.

    Args:
        required_index: The index of an entry that the node must apply. The bar ends there if the leader's log is
            shorter, or if there is no leader.
    """
    status = observed.status(target)
    replication = observed.replication(target)
    restoring = status.restoring if status is not None else None
    if restoring is not None and restoring.size_bytes:
        bar.update(restoring.restored_bytes, restoring.size_bytes, "bytes installed", until=_INSTALLED)
    elif replication is not None and replication.state == Flow.SNAPSHOT and replication.snapshot_size_bytes:
        bar.update(replication.snapshot_sent_bytes, replication.snapshot_size_bytes, "bytes sent", until=_SENT)
    elif replication is not None and replication.state == Flow.REPLICATE:
        applied = index_of(status.applied) if status is not None else 0
        log_end = index_of(observed.leader.last_log) if observed.leader is not None else required_index
        replicated = index_of(replication.matching)
        bar.update(min(replicated, applied), max(log_end, required_index), "entries applied")
