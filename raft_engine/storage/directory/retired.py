"""Lists and deletes the directories `retired-<time>`, which wipes and new clusters leave behind.

A directory may be deleted only if the cluster is known to hold all of its writes:

- The cluster holds every write that a wipe has retired, because the wipe followed a barrier (see `wipe`).
- It holds every write of an earlier incarnation, because a quorum of the other nodes has admitted the
  present incarnation. This is not relied on if a newer directory belongs to another cluster, or may do
  so, because the node may then have left the cluster in between.
- It may lack writes to an earlier cluster, because it may have taken over only a part of that data, or
  none of it.

A directory that an operator has renamed or replaced by a link is left alone.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from contextlib import suppress
from pathlib import Path
from typing import Final, NamedTuple

from raft_engine.errors import StorageError
from raft_engine.storage.directory.replacement import INCOMING_NAME, is_replaced, remove_tree, why_replaced
from raft_engine.storage.directory.wipe_plans import RETIRED_PATTERN, age_of, read_note
from raft_engine.storage.files import Files, disk_errors
from raft_engine.storage.gradual_delete import STEP_BYTES, free, unname
from raft_engine.storage.identity import load_identity
from raft_engine.storage.log_reading import last_log_id
from raft_engine.types.log_id import BEFORE_LOG, LogId

_ONLY_COPY: Final = "it may be the only copy of writes to an earlier cluster"
_NO_NOTE: Final = "the reason for retiring it is not recorded"


class Retired(NamedTuple):
    """One retired directory. `reason` says why the data was retired. `kept` says why the data must
    stay, and is None if the data may be removed.
    """

    name: str
    size_bytes: int
    reason: str
    kept: str | None


class _Cluster(NamedTuple):
    """The cluster to which some retired data belongs.

    Attributes:
        is_present: Whether it is the node's present cluster.
        taken_over: For an earlier cluster, the last entry that the present cluster has taken over from it.
            This is `BEFORE_LOG` if nothing is known to be taken over.
    """

    is_present: bool
    taken_over: LogId = BEFORE_LOG


_PRESENT_CLUSTER: Final = _Cluster(is_present=True)
_UNKNOWN_CLUSTER: Final = _Cluster(is_present=False)


class _Verdict(NamedTuple):
    """What a replaced directory shows about itself and about the older directories.

    Attributes:
        may_be_only_copy: Whether the directory may hold writes that the present cluster lacks.
        cluster_of_older_wipes: The cluster to which the wipes just before this directory belong.
    """

    may_be_only_copy: bool
    cluster_of_older_wipes: _Cluster


def list_retired(path: Path, taken_over_by_cluster: Mapping[str, LogId], files: Files) -> list[Retired]:
    """Return the retired data in a data directory, oldest first.

    A directory is either *replaced*, which means that it is a whole former data directory, or holds the
    data of a wipe. The data of a wipe is taken to belong to the same cluster as the next newer replaced
    directory, or to the present cluster if there is none. So the directories are judged newest first.

    For example, the node has moved from cluster A to its present cluster B:

        directory           cluster   is kept
        a wipe (newest)     B         no
        replaced            A         if its log goes beyond what B took over, or if the wipe below is kept
        a wipe (oldest)     A         if its barrier is beyond what B took over

    Args:
        taken_over_by_cluster: The last entry that the node's cluster has taken over from each earlier
            cluster, by the id of that cluster.

    Raises:
        StorageFailed: The disk failed.
    """
    with disk_errors("listing retired data", path):
        listed: list[Retired] = []
        cluster_of_wipes = _PRESENT_CLUSTER
        for directory in _newest_first(path, files):
            reason = why_replaced(directory, files) or ""
            if is_replaced(directory, files):
                verdict = _judge_replaced(directory, path, taken_over_by_cluster, cluster_of_wipes, files)
                cluster_of_wipes = verdict.cluster_of_older_wipes
                why_kept = _ONLY_COPY if verdict.may_be_only_copy else None
            elif (wipe := read_note(directory, files)) is None:
                why_kept = _NO_NOTE
            else:
                reason = wipe.recovery.reason
                barrier = wipe.recovery.until  # the leader wrote it after the node had stopped for the wipe
                if cluster_of_wipes.is_present or barrier <= cluster_of_wipes.taken_over:
                    why_kept = None
                else:
                    why_kept = _ONLY_COPY
                    listed = _with_replaced_kept(path, listed, files)
            listed.append(Retired(directory.name, _size_bytes(directory), reason, why_kept))
    return listed[::-1]


def _with_replaced_kept(data_dir: Path, newer: list[Retired], files: Files) -> list[Retired]:
    """Return `newer` with every replaced directory marked as kept, for the sake of an older wipe that is kept.

    Those directories are the only evidence that the wipe belongs to an earlier cluster. Without them, it
    would look removable.
    """
    return [
        retired._replace(kept=_ONLY_COPY) if is_replaced(data_dir / retired.name, files) else retired for retired in newer
    ]


def _size_bytes(directory: Path) -> int:
    return sum(file.lstat().st_size for file in directory.rglob("*"))


def _newest_first(data_dir: Path, files: Files) -> Iterator[Path]:
    """Yield the retired directories in a data directory, without links and plain files of such a name."""
    names = sorted(filter(RETIRED_PATTERN.fullmatch, files.names(data_dir)), key=age_of)
    for name in reversed(names):
        directory = data_dir / name
        if not directory.is_symlink() and directory.is_dir():
            yield directory


def _judge_replaced(
    directory: Path, data_dir: Path, taken_over_by_cluster: Mapping[str, LogId], newer_cluster: _Cluster, files: Files
) -> _Verdict:
    """Judge a replaced directory. `newer_cluster` is the cluster of the data that was retired after it."""
    if not _is_earlier_incarnation(directory, data_dir, files):
        return _judge_earlier_cluster(directory, taken_over_by_cluster, files)
    # The present cluster holds the writes of an earlier incarnation, unless the node was in another cluster since.
    # The same doubt then applies to the older wipes, so they inherit `newer_cluster`.
    may_have_left_cluster = not newer_cluster.is_present
    return _Verdict(may_be_only_copy=may_have_left_cluster, cluster_of_older_wipes=newer_cluster)


def _judge_earlier_cluster(directory: Path, taken_over_by_cluster: Mapping[str, LogId], files: Files) -> _Verdict:
    """Judge a replaced directory by whether its log goes beyond what was taken over from its cluster.

    A directory whose identity or log cannot be read may be the only copy.
    """
    try:
        identity = load_identity(directory, files)
    except (StorageError, FileNotFoundError):
        identity = None
    if identity is None:
        return _Verdict(may_be_only_copy=True, cluster_of_older_wipes=_UNKNOWN_CLUSTER)
    cluster = _Cluster(is_present=False, taken_over=taken_over_by_cluster.get(identity.cluster_id, BEFORE_LOG))
    has_later_entries = identity.log_created and _may_have_entries_after(directory, cluster.taken_over, files)
    return _Verdict(may_be_only_copy=has_later_entries, cluster_of_older_wipes=cluster)


def _may_have_entries_after(directory: Path, after: LogId, files: Files) -> bool:
    try:
        return last_log_id(directory, files) > after
    except (StorageError, FileNotFoundError):
        return True


def _is_earlier_incarnation(directory: Path, data_dir: Path, files: Files) -> bool:
    """Return whether a replaced directory is an earlier incarnation of the node in the same cluster."""
    with suppress(StorageError, FileNotFoundError):
        old = load_identity(directory, files)
        present = load_identity(data_dir, files)
        if old is not None and present is not None:
            is_same_cluster = old.cluster_id != "" and old.cluster_id == present.cluster_id
            return is_same_cluster and old.incarnation != present.incarnation
    return False


def remove_retired(path: Path, name: str, files: Files) -> None:
    """Delete a directory that `list_retired` has returned.

    The directory is renamed first, so that a part of it is never mistaken for complete data. The
    next start removes anything that a crash has left behind.

    Raises:
        StorageFailed: The disk failed.
    """
    doomed = path / INCOMING_NAME  # the name that a start removes
    with disk_errors("removing retired data", path):
        remove_tree(doomed, files)
        files.rename(path / name, doomed)
        files.fsync_dir(path)
        for file in list(doomed.rglob("*")):
            if file.is_symlink():
                files.unlink(file)
            elif file.is_file() and file.stat().st_size > STEP_BYTES:
                free(files, unname(files, file))  # in steps, so that syncs of the log are not delayed
        remove_tree(doomed, files)
