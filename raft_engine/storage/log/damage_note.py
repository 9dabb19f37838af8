"""Records damage in the log that a running node has found, so that every later start refuses the
log at once.

A start does not read all of a long log, so it may miss the damage. The record is stored in the
directory of the log and moves with that directory: a wipe moves the record to the retired data, and
the undo of the wipe moves it back. The record is removed when the segment that it names was purged
or replaced by a snapshot. Protocol-aware recovery (Alagappan et al., FAST 2018) distinguishes
damage from loss, too.

`damage.json` is one JSON object with the fields `format`, `checksum` (as in `identity.json`) and
`damage`, which is a `DamageNote`. Its `found_at` is a time in UTC.
"""

from __future__ import annotations

import logging
from pathlib import Path
from typing import Final

import msgspec

from raft_engine.errors import Damaged
from raft_engine.storage import checksummed_json
from raft_engine.storage.files import Files
from raft_engine.storage.log.checks import SEGMENT_SUFFIX, damaged_log
from raft_engine.types.unreadable import UNREADABLE

NOTE_NAME: Final = "damage.json"
FORMAT: Final = 1

_logger = logging.getLogger("raft_engine.storage")


class DamageNote(msgspec.Struct, frozen=True):
    """The place of a corruption: the file (`segment`), the byte, and the entry's index if known."""

    segment: str
    message: str
    offset: int | None
    record: int | None
    found_at: str

    def error(self, directory: Path) -> Damaged:
        """Return the error with which a start refuses the log."""
        message = f"{self.message} (found at {self.found_at}, while the node ran)"
        return damaged_log(message, directory / self.segment, offset=self.offset, record=self.record)


def encode_note(note: DamageNote) -> bytes:
    return checksummed_json.encode("damage", note, FORMAT)


def decode_note(data: bytes, path: str) -> DamageNote:
    """Return the record in the content of a file.

    Raises:
        Damaged: The record is unreadable, so the damaged place is unknown.
        NewerFormat: A later version wrote the data.
    """
    try:
        note = checksummed_json.decode(data, "damage", DamageNote, newest=FORMAT, path=path)
    except UNREADABLE as error:
        raise _unreadable(path) from error
    if note is None or note.segment != Path(note.segment).name:
        raise _unreadable(path)
    return note


def load_note(directory: Path, files: Files) -> DamageNote | None:
    """Return the record in a log's directory, or None if there is no record.

    Raises:
        Damaged: The stored data is corrupt.
        NewerFormat: A later version wrote the data.
        OSError: A system call failed.
    """
    path = directory / NOTE_NAME
    return decode_note(files.read_whole(path), str(path)) if files.exists(path) else None


def note_damage(directory: Path, error: Damaged, files: Files) -> None:
    """Record damage of a segment durably, unless there is a record already. If the disk fails, only
    log the failure.
    """
    segment = Path(error.path)
    if segment.suffix != SEGMENT_SUFFIX or files.exists(directory / NOTE_NAME):
        return
    note = DamageNote(
        segment=segment.name,
        message=error.message,
        offset=error.offset,
        record=error.record,
        found_at=f"{files.utc_now():%Y-%m-%dT%H:%M:%SZ}",
    )
    try:
        files.replace(directory / NOTE_NAME, encode_note(note))
    except OSError as failure:
        _logger.error("the damage cannot be recorded for the next start (%s): %s", failure, error)  # noqa: TRY400


def _unreadable(path: str) -> Damaged:
    return damaged_log("the log is damaged, and the file that records where is unreadable too", path)
