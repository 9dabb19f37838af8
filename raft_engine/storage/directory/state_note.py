"""The file in which a node records the known problems of its state machine.

The file is `sm/damaged`. It is a `Note` as a JSON object, and exists while the node knows of damage.

A full disk may refuse even an empty file. So the node makes two *markers* in advance, which are notes without details,
and renames one of them to `damaged` if it cannot write the note. At its quota, btrfs refuses that too, but still
deletes. The node then deletes the marker: one that is missing beside the file `markers-made.tmp` counts as its note.
"""

from __future__ import annotations

import stat
from contextlib import suppress
from pathlib import Path
from typing import Final

import msgspec

from raft_engine.common.system.paths import exists, is_directory
from raft_engine.storage.directory.data_dir import DAMAGE_FILE, DAMAGE_MARKER, DIFFERENCE_MARKER, MARKERS_MADE_FILE
from raft_engine.storage.files import Files, unlink_if_present
from raft_engine.types.unreadable import UNREADABLE


class Note(msgspec.Struct, frozen=True, omit_defaults=True):
    """The findings that outlast a restart.

    Attributes:
        reason: The damage that a read has found.
        differs: How the state differs from that of other nodes.
        is_copy: Whether the state comes from a copy of a running node, and was not compared yet.
        split_at: The latest entry after which no majority of the voters had one state, or 0 if one has agreed since.
    """

    reason: str = ""
    differs: str = ""
    is_copy: bool = False
    split_at: int = 0


_FLAG_BITS: Final = stat.S_ISVTX | stat.S_IRWXO
_FLAG: Final = stat.S_ISVTX | stat.S_IROTH
"""The mode of `sm/` that stands for damage if no marker could be renamed. No administrator sets it by accident."""
_WITHOUT_DETAILS: Final = "damage was found earlier, but the details could not be stored"
_MARKERS: Final = {
    DAMAGE_MARKER: Note(reason=_WITHOUT_DETAILS),
    DIFFERENCE_MARKER: Note(reason=_WITHOUT_DETAILS, differs=f"its state is not trusted: {_WITHOUT_DETAILS}"),
}


def read_note(directory: Path) -> Note:
    """Return the findings about the state machine in `directory`. An unreadable note is a finding itself."""
    try:
        note = _read_file(directory)
        deleted = _deleted_markers(directory)
        is_flagged = _is_flagged(directory)
    except (OSError, *UNREADABLE) as error:
        return Note(reason=f"the note of earlier damage cannot be read: {error}")
    if DIFFERENCE_MARKER in deleted and not note.differs:
        return _MARKERS[DIFFERENCE_MARKER]
    if (deleted or is_flagged) and not (note.reason or note.differs):
        return msgspec.structs.replace(note, reason=_WITHOUT_DETAILS)
    return note


def _read_file(directory: Path) -> Note:
    try:
        return msgspec.json.decode((directory / DAMAGE_FILE).read_bytes(), type=Note)
    except FileNotFoundError, NotADirectoryError:
        return Note()


def _deleted_markers(directory: Path) -> list[str]:
    were_made = exists(directory / MARKERS_MADE_FILE)
    return [name for name in _MARKERS if were_made and not exists(directory / name)]


def _is_flagged(directory: Path) -> bool:
    return is_directory(directory) and directory.stat().st_mode & _FLAG_BITS == _FLAG


def write_note(directory: Path, note: Note) -> None:
    """Store the findings durably, or remove the file if there are none. This replaces what `mark_damage` has recorded.

    Raises:
        OSError: The disk failed.
    """
    if note == Note():
        (directory / DAMAGE_FILE).unlink(missing_ok=True)
    else:
        directory.mkdir(mode=0o700, exist_ok=True)
        Files().replace(directory / DAMAGE_FILE, msgspec.json.encode(note))
    if _is_flagged(directory):
        directory.chmod(stat.S_IMODE(directory.stat().st_mode) & ~_FLAG_BITS)
    if _deleted_markers(directory):
        (directory / MARKERS_MADE_FILE).unlink()


def make_markers(directory: Path) -> None:
    """Make the markers, unless they were made. A finding for which one was deleted is first written as a note.

    Raises:
        OSError: The disk failed.
    """
    if _deleted_markers(directory):
        write_note(directory, read_note(directory))
    if exists(directory / MARKERS_MADE_FILE):
        return
    for name, note in _MARKERS.items():
        Files().replace(directory / name, msgspec.json.encode(note))
    (directory / MARKERS_MADE_FILE).touch(mode=0o600)  # last, so that a crash leaves no finding


def mark_damage(directory: Path, note: Note) -> None:
    """Record durably which kind of damage `note` has, without using any space.

    Raises:
        OSError: The disk failed.
    """
    stored = read_note(directory)
    if stored.differs or (stored.reason and not note.differs):
        return
    # A marker replaces the whole note, and a copy that was not compared must stay untrusted.
    marker = directory / (DIFFERENCE_MARKER if note.differs or note.is_copy else DAMAGE_MARKER)
    files = Files()
    try:
        files.rename(marker, directory / DAMAGE_FILE)
    except OSError:
        with suppress(OSError):
            files.unlink(marker)
        with suppress(OSError):  # for 0.9.0, and for a disk that was too full for the markers
            directory.chmod((stat.S_IMODE(directory.stat().st_mode) & ~_FLAG_BITS) | _FLAG)
    else:
        files.fsync_dir(directory)
        unlink_if_present(files, directory / MARKERS_MADE_FILE)  # so deleting the damage note clears the damage
    files.fsync_dir(directory)
