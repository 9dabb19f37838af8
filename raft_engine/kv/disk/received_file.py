"""Checks the database file that a leader has sent to a node that is being rebuilt, and remembers what the check has found."""

from __future__ import annotations

from collections.abc import Callable
from pathlib import Path
from typing import NamedTuple

from raft_engine.kv.disk.file_transfer import check_database, check_identity
from raft_engine.types.log_id import LogId


class CheckedFile(NamedTuple):
    """A received file that may be installed. `digest` is None if the check has not computed it."""

    last_log_id: LogId
    digest: str | None
    is_by_file_hash: bool = False


class ReceivedFile:
    """The three ways in which a file becomes fit to be installed. Each raises `StorageError` if the file is not.

    Args:
        cluster_id: Returns the id of the node's cluster. The file of another cluster is refused.
    """

    def __init__(self, cluster_id: Callable[[], str]) -> None:
        self._cluster_id = cluster_id
        self._checked: CheckedFile | None = None
        """The file that was checked most recently."""

    def check(self, path: Path, last_log_id: LogId, progress: Callable[[float], None]) -> None:
        """Verify all data in the file, and compute its digest."""
        digest = check_database(path, last_log_id, progress, self._cluster_id())
        self._checked = CheckedFile(last_log_id, digest)

    def accept_verified(self, path: Path, last_log_id: LogId) -> None:
        """Take the place of `check` for a file that its sender has checked, and whose pages have arrived intact."""
        check_identity(path, last_log_id, self._cluster_id())
        self._checked = CheckedFile(last_log_id, digest=None)

    def accept_early_copy(self, path: Path, last_log_id: LogId, digest: str) -> None:
        """Take the place of `check` for a file that has the same hash as a checked file with this digest."""
        check_identity(path, last_log_id, self._cluster_id())
        self._checked = CheckedFile(last_log_id, digest, is_by_file_hash=True)

    def checked_at(self, last_log_id: LogId) -> CheckedFile | None:
        """Return the result for the file with this last entry. There is none if the file was received before a restart."""
        checked = self._checked
        return checked if checked is not None and checked.last_log_id == last_log_id else None
