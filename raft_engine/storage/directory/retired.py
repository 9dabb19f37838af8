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
from pathlib import Path
from typing import Final, NamedTuple

from raft_engine.errors import StorageError
from raft_engine.storage.directory.replacement import INCOMING_NAME, is_replaced, remove_tree, why_replaced
from raft_engine.storage.directory.wipe_plans import RETIRED_PATTERN, age_of, read_note
from raft_engine.storage.files import Files, disk_errors
from raft_engine.storage.gradual_delete import STEP_BYTES, free, unname
from raft_engine.storage.identity import Identity, load_identity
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


def list_retired(path: Path, taken_over_by_cluster: Mapping[str, LogId], files: Files) -> list[Retired]:
    """Return the retired data in a data directory, oldest first.

    A directory is either *replaced*, which means that it is a whole former data directory, or holds the
    data of a wipe. For example, the node has moved from cluster A to its present cluster B:

        directory           cluster   is kept
        a wipe (oldest)     A         if its barrier is beyond what B took over
        replaced            A         if its log goes beyond what B took over, or if the wipe above is kept
        a wipe (newest)     B         no

    Args:
        taken_over_by_cluster: The last entry that the node's cluster has taken over from each earlier
            cluster, by the id of that cluster.

    Raises:
        StorageFailed: The disk failed.
    """
    listed: list[Retired] = []
    keeps_older_wipe = False
    with disk_errors("listing retired data", path):
        for directory, cluster in _directories_with_clusters(path, taken_over_by_cluster, files):
            if is_replaced(directory, files):
                # Without this directory, an older wipe would seem to belong to the present cluster, and look removable.
                is_kept = keeps_older_wipe or _may_be_only_copy(directory, cluster, path, files)
                reason = why_replaced(directory, files) or ""
                retired = Retired(directory.name, _size_bytes(directory), reason, _ONLY_COPY if is_kept else None)
            else:
                retired = _describe_wipe(directory, cluster, files)
                if retired.kept == _ONLY_COPY:
                    keeps_older_wipe = True
            listed.append(retired)
    return listed


def _directories_with_clusters(
    data_dir: Path, taken_over_by_cluster: Mapping[str, LogId], files: Files
) -> list[tuple[Path, _Cluster]]:
    """Return each retired directory with the cluster to which it is taken to belong, oldest first.

    The data of a wipe names no cluster. So this goes back in time from the present cluster, and changes the
    cluster at each replaced directory that is not just an earlier incarnation of the node.
    """
    found = []
    cluster = _PRESENT_CLUSTER
    for directory in _newest_first(data_dir, files):
        if is_replaced(directory, files) and not _is_earlier_incarnation(directory, data_dir, files):
            cluster = _earlier_cluster(directory, taken_over_by_cluster, files)
        found.append((directory, cluster))
    return found[::-1]


def _newest_first(data_dir: Path, files: Files) -> Iterator[Path]:
    """Yield the retired directories in a data directory, without links and plain files of such a name."""
    names = sorted(filter(RETIRED_PATTERN.fullmatch, files.names(data_dir)), key=age_of)
    for name in reversed(names):
        directory = data_dir / name
        if not directory.is_symlink() and directory.is_dir():
            yield directory


def _earlier_cluster(directory: Path, taken_over_by_cluster: Mapping[str, LogId], files: Files) -> _Cluster:
    identity = _readable_identity(directory, files)
    if identity is None:
        return _UNKNOWN_CLUSTER
    return _Cluster(is_present=False, taken_over=taken_over_by_cluster.get(identity.cluster_id, BEFORE_LOG))


def _describe_wipe(directory: Path, cluster: _Cluster, files: Files) -> Retired:
    size_bytes = _size_bytes(directory)
    wipe = read_note(directory, files)
    if wipe is None:
        return Retired(directory.name, size_bytes, why_replaced(directory, files) or "", _NO_NOTE)
    barrier = wipe.recovery.until  # the leader wrote it after the node had stopped for the wipe
    is_removable = cluster.is_present or barrier <= cluster.taken_over
    return Retired(directory.name, size_bytes, wipe.recovery.reason, None if is_removable else _ONLY_COPY)


def _may_be_only_copy(replaced: Path, cluster: _Cluster, data_dir: Path, files: Files) -> bool:
    """Return whether a replaced directory may hold writes that the present cluster lacks."""
    if cluster.is_present:
        return False
    if _is_earlier_incarnation(replaced, data_dir, files):
        # `cluster` comes from a newer directory here, so the node may have left its present cluster and come back.
        return True
    identity = _readable_identity(replaced, files)
    if identity is None:
        return True
    return identity.log_created and _may_have_entries_after(replaced, cluster.taken_over, files)


def _may_have_entries_after(directory: Path, after: LogId, files: Files) -> bool:
    try:
        return last_log_id(directory, files) > after
    except (StorageError, FileNotFoundError):
        return True


def _is_earlier_incarnation(directory: Path, data_dir: Path, files: Files) -> bool:
    """Return whether a replaced directory is an earlier incarnation of the node in the same cluster."""
    old = _readable_identity(directory, files)
    present = _readable_identity(data_dir, files)
    if old is None or present is None:
        return False
    is_same_cluster = old.cluster_id != "" and old.cluster_id == present.cluster_id
    return is_same_cluster and old.incarnation != present.incarnation


def _readable_identity(directory: Path, files: Files) -> Identity | None:
    try:
        return load_identity(directory, files)
    except (StorageError, FileNotFoundError):
        return None


def _size_bytes(directory: Path) -> int:
    return sum(file.lstat().st_size for file in directory.rglob("*"))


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
