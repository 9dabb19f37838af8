"""Compares a backup with the history of the running cluster. No I/O.

A backup of a running node holds only committed writes. A backup that `raft-engine backup` made from a
disk holds the whole log, whose last entries may never have been committed. Revisions are log indexes,
and two branches of a log use the same indexes, so log ids tell the branches apart.

If the cluster was recovered without that disk, the two logs may fork:

    1 ... common -+- ... last    the log on the disk
                  +- ... kept    the log that the recovery kept, which the cluster continues

The result decides which keys are restored. A plain restore brings back old values. A replay (`--after`) repeats
writes that the cluster never had, such as those on the disk's branch.

Source: Raft paper 5.3 (log matching), 5.4.1 (which log is more up to date).
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import NamedTuple

from raft_engine.storage.backup_format import BackupDescription
from raftctl.cluster.models import LogId, NodeStatus


class History(NamedTuple):
    """The limits with which a restore compares the revisions of keys (`restore_plan.py`).

    Two limits divide the writes of the backup:

        1 ......... confirmed ................... possible ...............
          committed           perhaps committed            never restored

    The other three limits matter only to a replay.

    Attributes:
        confirmed: Writes up to this revision were committed.
        possible: Writes up to this revision may have been committed.
        newer: A replay does not overwrite a key whose revision in the cluster is higher than this.
        shared: A replay may delete a key that the backup lacks only if its revision in the cluster is at most this.
            Both logs had such a key, so the backup's log must have deleted it. With 0, nothing is deleted.
        applied: A replay skips the backup's writes up to this revision.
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
    if about.committed is None:  # only a backup of a disk has this field
        return _of_running_node(about)
    committed = about.committed.index
    if any(status.cluster_id == about.cluster_id for status in statuses):
        return _of_own_disk(about, committed)
    kept = _kept_by_recovery(about.cluster_id, statuses)
    if kept is None:
        return _of_unrelated_disk(about, committed, replays=replays)
    last = about.last_log_id
    if (last.term, last.index) <= (kept.term, kept.index):
        return _of_disk_behind(about, committed, kept)
    return _of_disk_ahead(about, committed, kept)


def _kept_by_recovery(old_cluster_id: str, statuses: Sequence[NodeStatus]) -> LogId | None:
    """Return the last entry that a recovery kept of an old cluster, or None if no member knows of such a recovery."""
    for status in statuses:
        kept = status.continues.get(old_cluster_id)
        if kept is not None:
            return kept
    return None


def _of_running_node(about: BackupDescription) -> History:
    """Return the history for a backup of a running node. All its writes, up to its last entry, are committed."""
    end = about.last_log_id.index
    return History(confirmed=end, possible=end, newer=end, shared=end)


def _of_own_disk(about: BackupDescription, committed: int) -> History:
    """Return the history for a disk of this cluster.

    The logs are equal up to `committed`. The cluster may have committed or replaced the disk's later entries.
    """
    return History(confirmed=committed, possible=about.last_log_id.index, newer=committed, shared=committed)


def _of_unrelated_disk(about: BackupDescription, committed: int, *, replays: bool) -> History:
    """Return the history for a disk whose log cannot be compared with the cluster's.

    No part of the logs is known to be shared. A replay cannot tell which writes the cluster has already had, so
    it treats all of them as unconfirmed, and the operator has to ask for them with `--unconfirmed`.
    """
    note = "the cluster does not know whether it was recovered from this disk, so the two logs cannot be compared"
    confirmed = 0 if replays else committed
    return History(confirmed=confirmed, possible=about.last_log_id.index, newer=committed, shared=0, note=note)


def _of_disk_behind(about: BackupDescription, committed: int, kept: LogId) -> History:
    """Return the history for a disk whose log is no more up to date than the log that the recovery kept.

    The cluster has every committed write of the disk, so a replay has nothing to do.
    """
    last = about.last_log_id
    confirmed = max(committed, _common_index(about, kept))
    disk = f"entry {last.index} of term {last.term}"
    cluster = f"entry {kept.index} of term {kept.term}"
    return History(
        confirmed=confirmed,
        possible=confirmed,  # the disk's later writes count as abandoned
        newer=confirmed,
        shared=0,  # a replay deletes no key
        applied=last.index,  # a replay skips every write
        note=f"the cluster has every committed write of the disk: it continues from {cluster}, and the disk ends at {disk}",
    )


def _of_disk_ahead(about: BackupDescription, committed: int, kept: LogId) -> History:
    """Return the history for a disk whose log is more up to date than the log that the recovery kept."""
    last = about.last_log_id
    common = _common_index(about, kept)
    disk = f"entry {last.index} of term {last.term}"
    cluster = f"entry {kept.index} of term {kept.term}"
    return History(
        confirmed=max(committed, common),
        possible=last.index,  # the old cluster may have committed the disk's whole branch
        newer=max(last.index, kept.index),  # revisions on the two branches do not tell which write came later
        shared=common,
        applied=common,  # a replay begins at the fork
        note=f"the log on the disk ends at {disk}, but the cluster continues from {cluster}",
    )


def _common_index(about: BackupDescription, kept: LogId) -> int:
    """Return an index up to which the disk's log equals the log that ends with `kept`.

    A term has one leader, so two logs with entries of one term agree up to the earlier of those entries.
    For example, if `kept` is entry 90 of term 3, and term 3 ends on the disk with entry 80, the result is 80.
    It is 0 if the disk is not known to have an entry of that term.
    """
    ends = [end.index for end in (*about.term_ends, about.last_log_id) if end.term == kept.term]
    disk_end_in_term = max(ends, default=0)
    return min(disk_end_in_term, kept.index)
