"""The file in which a node records the known problems of its state machine.

The file is `sm/damaged`. It is a `Note` as a JSON object, and exists while the node knows of damage.

A full disk may refuse even an empty file, a link or a new name. The damage is then flagged in the mode
of `sm/`, which needs no space. The flag is the sticky bit together with `r--` for other users. That combination is useless
on a directory, so no administrator sets it on all nodes by accident.
"""

from __future__ import annotations

import stat
from pathlib import Path
from typing import Final

import msgspec

from raft_engine.storage.directory.data_dir import DAMAGE_FILE
from raft_engine.storage.files import Files
from raft_engine.types.unreadable import UNREADABLE


class Note(msgspec.Struct, frozen=True, omit_defaults=True):
    """The findings that outlast a restart.

    Attributes:
        reason: The damage that a read has found.
        differs: How the state differs from that of other nodes.
        is_copy: Whether the state comes from a copy of a running node, and was not compared yet.
    """

    reason: str = ""
    differs: str = ""
    is_copy: bool = False


_FLAG_BITS: Final = stat.S_ISVTX | stat.S_IRWXO
_FLAG: Final = stat.S_ISVTX | stat.S_IROTH
_WITHOUT_DETAILS: Final = "damage was found earlier, but the details could not be stored"


def read_note(directory: Path) -> Note:
    """Return the findings about the state machine in `directory`. An unreadable note is a finding itself."""
    try:
        note = _read_file(directory)
        is_flagged = _is_flagged(directory)
    except (OSError, *UNREADABLE) as error:
        return Note(reason=f"the note of earlier damage cannot be read: {error}")
    if is_flagged and not (note.reason or note.differs):
        return msgspec.structs.replace(note, reason=_WITHOUT_DETAILS)
    return note


def _read_file(directory: Path) -> Note:
    try:
        return msgspec.json.decode((directory / DAMAGE_FILE).read_bytes(), type=Note)
    except (FileNotFoundError, NotADirectoryError):
        return Note()


def write_note(directory: Path, note: Note) -> None:
    """Store the findings durably, or remove the file if there are none.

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


def flag_damage(directory: Path) -> None:
    """Record durably that the state is damaged, without using any space. The next `write_note` removes the flag.

    Raises:
        OSError: The disk failed.
    """
    directory.chmod((stat.S_IMODE(directory.stat().st_mode) & ~_FLAG_BITS) | _FLAG)
    Files().fsync_dir(directory)


def _is_flagged(directory: Path) -> bool:
    return directory.is_dir() and directory.stat().st_mode & _FLAG_BITS == _FLAG
