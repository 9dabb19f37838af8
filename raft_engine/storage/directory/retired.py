"""Lists and deletes the directories `retired-<time>`, which wipes and new clusters leave behind.

The cluster holds every write that a wipe has retired, because the wipe followed a barrier. The
cluster also holds every write of an earlier incarnation, because a quorum of the other nodes has
admitted the present incarnation. There is no such guarantee for the data of an earlier cluster,
because the present cluster may have taken over only a part of that data, or none of it. A directory
that an operator has renamed or replaced by a link is left alone.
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
        found: list[Retired] = []
        # Once the loop has reached an earlier cluster, this is the last entry that was taken over from that cluster.
        taken_over: LogId | None = None
        for directory in _newest_first(path, files):
            reason = why_replaced(directory, files) or ""
            if is_replaced(directory, files):
                if _is_of_present_cluster(directory, path, files):
                    may_be_only_copy = taken_over is not None
                else:
                    taken_over, may_be_only_copy = _taken_over_from(directory, continues, files)
                kept = _ONLY_COPY if may_be_only_copy else None
            elif (wipe := read_note(directory, files)) is not None:
                reason = wipe.recovery.reason
                may_be_only_copy = taken_over is not None and wipe.recovery.until > taken_over
                kept = _ONLY_COPY if may_be_only_copy else None
                if may_be_only_copy:
                    # The newer, replaced directories must stay too. They are the only evidence that this
                    # directory belongs to an earlier cluster, so without them it would look removable.
                    found = [_kept_if_replaced(path, newer, files) for newer in found]
            else:
                kept = "the reason for retiring it is not recorded"
            size_bytes = sum(file.lstat().st_size for file in directory.rglob("*"))
            found.append(Retired(directory.name, size_bytes, reason, kept))
    return found[::-1]


def _newest_first(path: Path, files: Files) -> Iterator[Path]:
    """Yield the retired directories in a data directory, without links and plain files of such a name."""
    names = sorted(filter(RETIRED_PATTERN.fullmatch, files.names(path)), key=age_of)
    for name in reversed(names):
        directory = path / name
        if not directory.is_symlink() and directory.is_dir():
            yield directory


def _taken_over_from(directory: Path, continues: Mapping[str, LogId], files: Files) -> tuple[LogId, bool]:
    """Return the last entry that was taken over from the earlier cluster of a replaced directory, and
    whether the directory may hold later entries.
    """
    taken_over = BEFORE_LOG
    with suppress(StorageError, FileNotFoundError):
        identity = load_identity(directory, files)
        if identity is not None:
            taken_over = continues.get(identity.cluster_id, BEFORE_LOG)
            return taken_over, identity.log_created and last_log_id(directory, files) > taken_over
    return taken_over, True


def _is_of_present_cluster(directory: Path, path: Path, files: Files) -> bool:
    """Return whether a replaced directory is an earlier incarnation of the node in the same cluster."""
    with suppress(StorageError, FileNotFoundError):
        old = load_identity(directory, files)
        present = load_identity(path, files)
        if old is not None and present is not None:
            is_same_cluster = old.cluster_id != "" and old.cluster_id == present.cluster_id
            return is_same_cluster and old.incarnation != present.incarnation
    return False


def _kept_if_replaced(path: Path, one: Retired, files: Files) -> Retired:
    return one._replace(kept=_ONLY_COPY) if is_replaced(path / one.name, files) else one


def remove_retired(path: Path, name: str, files: Files) -> None:
    """Delete a directory that `list_retired` has returned.

    The directory is renamed first, so that a part of it is never mistaken for complete data. The
    next start removes anything that a crash has left behind.

    Raises:
        StorageFailed: The disk failed.
    """
    doomed = path / INCOMING_NAME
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
