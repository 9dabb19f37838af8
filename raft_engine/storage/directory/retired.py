"""Lists and deletes the directories `retired-<time>`, which wipes and new clusters leave behind.

A retired directory holds either the data of a wipe, or a whole former data directory that was *replaced*. It may be
deleted only if the node's present cluster is known to hold all of its writes.

That depends on the directory's *era*. Each replaced directory that names another cluster, or may do so, ends an era.
For example, a node has moved from cluster A to its present cluster B:

    directory, oldest first       era       is kept
    1. a wipe                     A         if its barrier is beyond what B took over from A
    2. replaced, names A          A         if its log goes beyond what B took over, or if 1 is kept
    3. a wipe                     present   no, because the wipe followed a barrier (see `wipe`)
    4. replaced, names B          present   no, because a quorum has admitted the node's new incarnation

A wipe names no cluster. So 2 must stay as long as 1 does, or 1 would seem to be of the present era.

A directory that an operator has renamed or replaced by a link is left alone.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from pathlib import Path
from typing import Final, NamedTuple

from raft_engine.common.system.paths import is_directory, is_file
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


class _Era(NamedTuple):
    """A period that the node has spent in one cluster.

    Attributes:
        is_present: Whether the period still lasts.
        taken_over: For an earlier era, the last entry that the present cluster has taken over from that era's cluster.
            This is `BEFORE_LOG` if nothing is known to be taken over.
    """

    is_present: bool
    taken_over: LogId = BEFORE_LOG


_PRESENT_ERA: Final = _Era(is_present=True)
_UNKNOWN_ERA: Final = _Era(is_present=False)


def list_retired(path: Path, taken_over_by_cluster: Mapping[str, LogId], files: Files) -> list[Retired]:
    """Return the retired data in a data directory, oldest first.

    Args:
        taken_over_by_cluster: The last entry that the node's cluster has taken over from each earlier
            cluster, by the id of that cluster.

    Raises:
        StorageFailed: The disk failed.
    """
    listed: list[Retired] = []
    keeps_older_wipe = False  # such a wipe needs the newer replaced directories, which show its era
    with disk_errors("listing retired data", path):
        for directory, era in _directories_with_eras(path, taken_over_by_cluster, files):
            if is_replaced(directory, files):
                is_kept = keeps_older_wipe or _may_be_only_copy(directory, era, path, files)
                reason = why_replaced(directory, files) or ""
                retired = Retired(directory.name, _size_bytes(directory), reason, _ONLY_COPY if is_kept else None)
            else:
                retired = _describe_wipe(directory, era, files)
                may_be_only_copy = retired.kept == _ONLY_COPY
                if may_be_only_copy:
                    keeps_older_wipe = True
            listed.append(retired)
    return listed


def _directories_with_eras(
    data_dir: Path, taken_over_by_cluster: Mapping[str, LogId], files: Files
) -> list[tuple[Path, _Era]]:
    """Return each retired directory with its era, oldest first. The eras are found by going back from the present."""
    found = []
    era = _PRESENT_ERA
    for directory in _newest_first(data_dir, files):
        if is_replaced(directory, files) and not _is_earlier_incarnation(directory, data_dir, files):
            era = _era_ended_by(directory, taken_over_by_cluster, files)
        found.append((directory, era))
    return found[::-1]


def _newest_first(data_dir: Path, files: Files) -> Iterator[Path]:
    """Yield the retired directories in a data directory, without links and plain files of such a name."""
    names = sorted(filter(RETIRED_PATTERN.fullmatch, files.names(data_dir)), key=age_of)
    for name in reversed(names):
        directory = data_dir / name
        if not directory.is_symlink() and is_directory(directory):
            yield directory


def _era_ended_by(directory: Path, taken_over_by_cluster: Mapping[str, LogId], files: Files) -> _Era:
    identity = _readable_identity(directory, files)
    if identity is None:
        return _UNKNOWN_ERA
    return _Era(is_present=False, taken_over=taken_over_by_cluster.get(identity.cluster_id, BEFORE_LOG))


def _describe_wipe(directory: Path, era: _Era, files: Files) -> Retired:
    size_bytes = _size_bytes(directory)
    wipe = read_note(directory, files)
    if wipe is None:
        return Retired(directory.name, size_bytes, why_replaced(directory, files) or "", _NO_NOTE)
    barrier = wipe.recovery.until  # the leader wrote it after the node had stopped for the wipe
    is_removable = era.is_present or barrier <= era.taken_over
    return Retired(directory.name, size_bytes, wipe.recovery.reason, None if is_removable else _ONLY_COPY)


def _may_be_only_copy(replaced: Path, era: _Era, data_dir: Path, files: Files) -> bool:
    """Return whether a replaced directory may hold writes that the present cluster lacks."""
    if era.is_present:
        return False
    if _is_earlier_incarnation(replaced, data_dir, files):
        return True  # the node may have left its present cluster after this directory, and have come back since
    identity = _readable_identity(replaced, files)
    if identity is None:
        return True
    return identity.log_created and _may_have_entries_after(replaced, era.taken_over, files)


def _may_have_entries_after(directory: Path, after: LogId, files: Files) -> bool:
    try:
        return last_log_id(directory, files) > after
    except StorageError, FileNotFoundError:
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
    except StorageError, FileNotFoundError:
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
            elif is_file(file) and file.stat().st_size > STEP_BYTES:
                free(files, unname(files, file))  # in steps, so that syncs of the log are not delayed
        remove_tree(doomed, files)
