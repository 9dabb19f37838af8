"""Compares a backup with the history of the running cluster. No I/O.

A backup of a running node holds only committed writes. A backup that `raft-engine backup` made from a
disk holds the whole log, whose last entries may never have been committed. Revisions are log indexes,
and two branches of a log use the same indexes, so log ids tell the branches apart.
Source: Raft paper 5.3 (log matching), 5.4.1 (which log is more up to date).
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import NamedTuple

from raft_engine.storage.backup_format import BackupDescription
from raftctl.cluster.models import LogId, NodeStatus


class History(NamedTuple):
    """What the revisions in a backup mean for the running cluster.

    Attributes:
        confirmed: Writes up to this revision were committed.
        possible: Writes up to this revision may have been committed. Later writes are never restored.
        newer: A key of the cluster with a higher revision is newer than the backup.
        shared: A key of the cluster up to this revision was once in the backup's history too. If the backup
            lacks such a key, the key was deleted in that history.
        applied: The cluster is known to have had every write up to this revision.
        note: What the operator should know about the comparison; may be empty.
    """

    confirmed: int
    possible: int
    newer: int
    shared: int
    applied: int = 0
    note: str = ""


def history_of(about: BackupDescription, statuses: Sequence[NodeStatus], *, replays: bool) -> History:
    """Compare a backup with what the members of the cluster report.

    Args:
        about: The description of the backup.
        statuses: The members that answer.
        replays: The caller looks for writes that the cluster never had, not for old values.
    """
    last = about.last_log_id
    if about.committed is None:  # a backup of a running node
        return History(confirmed=last.index, possible=last.index, newer=last.index, shared=last.index)
    committed = about.committed.index
    if any(status.cluster_id == about.cluster_id for status in statuses):  # a disk of this very cluster
        return History(confirmed=committed, possible=last.index, newer=committed, shared=committed)
    # A disk of another cluster. If this cluster was recovered from that one, it knows the last entry that was kept.
    ends = [status.continues.get(about.cluster_id) for status in statuses]
    continued = next((end for end in ends if end is not None), None)
    if continued is None:
        note = "the cluster does not know whether it was recovered from this disk, so the two logs cannot be compared"
        return History(confirmed=0 if replays else committed, possible=last.index, newer=committed, shared=0, note=note)
    common = _common_index(about, continued)
    confirmed = max(committed, common)
    disk = f"entry {last.index} of term {last.term}"
    cluster = f"entry {continued.index} of term {continued.term}"
    if (last.term, last.index) <= (continued.term, continued.index):
        note = f"the cluster has every committed write of the disk: it continues from {cluster}, and the disk ends at {disk}"
        return History(confirmed, possible=confirmed, newer=confirmed, shared=0, applied=last.index, note=note)
    note = f"the log on the disk ends at {disk}, but the cluster continues from {cluster}"
    newer = max(last.index, continued.index)
    return History(confirmed, possible=last.index, newer=newer, shared=common, applied=common, note=note)


def _common_index(about: BackupDescription, continued: LogId) -> int:
    """Return an index up to which the disk's log equals the log that ends with `continued`.

    A term has one leader, so two logs with entries of one term agree up to the earlier of those entries.
    """
    ends = [end.index for end in (*about.term_ends, about.last_log_id) if end.term == continued.term]
    return min(max(ends, default=0), continued.index)
