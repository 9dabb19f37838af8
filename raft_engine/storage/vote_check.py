"""Checks that an undamaged hard state is the current hard state of this node.

A node stores a term durably before it stores any entry or snapshot of that term, so no crash leaves
a vote behind the log. An outdated vote with the term of the last entry is not detected.
Source: Raft paper figure 2 (persistent state).
"""

from __future__ import annotations

from contextlib import suppress
from pathlib import Path

from raft_engine.errors import Damaged, StorageError
from raft_engine.storage.files import Files
from raft_engine.storage.hard_state import FILE_NAME, read_hard_state, read_owner
from raft_engine.storage.identity import FILE_NAME as IDENTITY_NAME
from raft_engine.storage.log.checks import segment_paths
from raft_engine.storage.log.segment_log import LOG_DIRECTORY
from raft_engine.storage.log_reading import last_log_id, read_marks
from raft_engine.storage.recovery_hints import NEW_INCARNATION_HINT
from raft_engine.types.log_id import BEFORE_LOG, LogId


def check_vote(path: Path, incarnation: str, files: Files, last: LogId | None = None) -> None:
    """Check that the hard state belongs to this incarnation, and is not older than the log.

    Args:
        last: The last entry of the log. With None, that entry is read from the log.

    Raises:
        Damaged: The node's vote is lost.
        NewerFormat: A later version wrote the data.
        OSError: A system call failed.
    """
    if last is None:
        last = _certain_end(path, files)  # before the vote, because a running node may begin a new term meanwhile
    term = read_hard_state(path, files)[0].vote.term
    if read_owner(path, files) not in {"", incarnation}:
        message = f"the hard state (term and vote) or {IDENTITY_NAME} comes from another data directory"
    elif term < last.term:
        message = f"the hard state is outdated: its vote is of term {term}, but the log has an entry of term {last.term}"
    else:
        return
    raise Damaged(message, path=str(path / FILE_NAME), hint=NEW_INCARNATION_HINT)


def _certain_end(path: Path, files: Files) -> LogId:
    """Return the last entry of the log, or `BEFORE_LOG` if the end of the log is damaged and so proves nothing."""
    with suppress(StorageError, OSError):
        newest = read_marks(path, files).newest  # 0 if the log has no segment
        on_disk = segment_paths(path / LOG_DIRECTORY, files)
        if newest == 0 or newest in on_disk:
            return last_log_id(path, files)
    return BEFORE_LOG
