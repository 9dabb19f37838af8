"""Lists and deletes the directories `retired-<time>`, which wipes and new clusters leave behind.

A directory may be deleted only if the cluster is known to hold all of its writes:

- The cluster holds every write that a wipe has retired, because the wipe followed a barrier (see `wipe`).
- It holds every write of an earlier incarnation, because a quorum of the other nodes has admitted the
  present incarnation.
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


class Retired(NamedTuple):
    """One retired directory. `reason` says why the data was retired. `kept` says why the data must
    stay, and is None if the data may be removed.
    """

    name: str
    size_bytes: int
    reason: str
    kept: str | None


class _Verdict(NamedTuple):
    """What a replaced directory shows about itself and about the older directories.

    Attributes:
        may_be_only_copy: Whether the directory may hold writes that the present cluster lacks.
        taken_over: The last entry that was taken over from the earlier cluster to which the next older
            wipes belong, or None if they belong to the present cluster.
    """

    may_be_only_copy: bool
    taken_over: LogId | None


def list_retired(path: Path, continues: Mapping[str, LogId], files: Files) -> list[Retired]:
    """Return the retired data in a data directory, oldest first.

    A directory is either *replaced*, which means that it is a whole former data directory, or holds the
    data of a wipe. The data of a wipe is taken to belong to the same cluster as the next newer replaced
    directory, or to the present cluster if there is none. So the directories are judged newest first.

    Args:
        continues: The last entry that the node's cluster has taken over from each earlier cluster.

    Raises:
        StorageFailed: The disk failed.
    """
    with disk_errors("listing retired data", path):
        listed: list[Retired] = []
        taken_over: LogId | None = None  # None until the loop reaches an earlier cluster
        for directory in _newest_first(path, files):
            reason = why_replaced(directory, files) or ""
            if is_replaced(directory, files):
                verdict = _judge_replaced(directory, path, continues, taken_over, files)
                taken_over = verdict.taken_over
                kept = _ONLY_COPY if verdict.may_be_only_copy else None
            elif (wipe := read_note(directory, files)) is None:
                kept = "the reason for retiring it is not recorded"
            elif taken_over is None or wipe.recovery.until <= taken_over:
                reason, kept = wipe.recovery.reason, None
            else:
                reason, kept = wipe.recovery.reason, _ONLY_COPY
                # The newer, replaced directories must stay too. They are the only evidence that this
                # directory belongs to an earlier cluster, so without them it would look removable.
                listed = [_kept_if_replaced(path, newer, files) for newer in listed]
            size_bytes = sum(file.lstat().st_size for file in directory.rglob("*"))
            listed.append(Retired(directory.name, size_bytes, reason, kept))
    return listed[::-1]


def _newest_first(path: Path, files: Files) -> Iterator[Path]:
    """Yield the retired directories in a data directory, without links and plain files of such a name."""
    names = sorted(filter(RETIRED_PATTERN.fullmatch, files.names(path)), key=age_of)
    for name in reversed(names):
        directory = path / name
        if not directory.is_symlink() and directory.is_dir():
            yield directory


def _judge_replaced(
    directory: Path, path: Path, continues: Mapping[str, LogId], taken_over: LogId | None, files: Files
) -> _Verdict:
    """Judge a replaced directory. `taken_over` comes from the verdict on the next newer one, if there is one."""
    if not _is_of_present_cluster(directory, path, files):
        return _judge_earlier_cluster(directory, continues, files)
    has_newer_data_of_other_cluster = taken_over is not None
    return _Verdict(may_be_only_copy=has_newer_data_of_other_cluster, taken_over=taken_over)


def _judge_earlier_cluster(directory: Path, continues: Mapping[str, LogId], files: Files) -> _Verdict:
    """Judge a replaced directory by whether its log goes beyond what was taken over from its cluster.

    A directory whose identity or log cannot be read may be the only copy.
    """
    taken_over = BEFORE_LOG
    with suppress(StorageError, FileNotFoundError):
        identity = load_identity(directory, files)
        if identity is not None:
            taken_over = continues.get(identity.cluster_id, BEFORE_LOG)
            has_later_entries = identity.log_created and last_log_id(directory, files) > taken_over
            return _Verdict(may_be_only_copy=has_later_entries, taken_over=taken_over)
    return _Verdict(may_be_only_copy=True, taken_over=taken_over)


def _is_of_present_cluster(directory: Path, path: Path, files: Files) -> bool:
    """Return whether a replaced directory is an earlier incarnation of the node in the same cluster."""
    with suppress(StorageError, FileNotFoundError):
        old = load_identity(directory, files)
        present = load_identity(path, files)
        if old is not None and present is not None:
            is_same_cluster = old.cluster_id != "" and old.cluster_id == present.cluster_id
            return is_same_cluster and old.incarnation != present.incarnation
    return False


def _kept_if_replaced(path: Path, retired: Retired, files: Files) -> Retired:
    return retired._replace(kept=_ONLY_COPY) if is_replaced(path / retired.name, files) else retired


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
                free(files, unname(files, file))
        remove_tree(doomed, files)
