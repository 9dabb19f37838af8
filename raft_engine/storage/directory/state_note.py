"""The file in which a node records the known problems of its state machine.

The file is `sm/damaged`. It is a `Note` as a JSON object, and exists while the node knows of damage. It is
empty if the disk had no space for the findings.
"""

from __future__ import annotations

from pathlib import Path
from typing import Final

import msgspec

from raft_engine.storage.directory.data_dir import DAMAGE_FILE
from raft_engine.storage.files import FILE_MODE, Files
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


WITHOUT_DETAILS: Final = Note(reason="damage was found earlier, but the details could not be stored")


def read_note(directory: Path) -> Note:
    """Return the findings about the state machine in `directory`. An unreadable note is a finding itself."""
    try:
        data = (directory / DAMAGE_FILE).read_bytes()
        return msgspec.json.decode(data, type=Note) if data else WITHOUT_DETAILS
    except (FileNotFoundError, NotADirectoryError):
        return Note()
    except (OSError, *UNREADABLE) as error:
        return Note(reason=f"the note of earlier damage cannot be read: {error}")


def write_note(directory: Path, note: Note) -> None:
    """Store the findings durably, or remove the file if there are none.

    Raises:
        OSError: The disk failed.
    """
    if note == Note():
        (directory / DAMAGE_FILE).unlink(missing_ok=True)
        return
    directory.mkdir(mode=0o700, exist_ok=True)
    Files().replace(directory / DAMAGE_FILE, msgspec.json.encode(note))


def write_empty_note(directory: Path) -> None:
    """Store `WITHOUT_DETAILS`, for which most file systems need no free block.

    Raises:
        OSError: The disk failed, or there is a note already.
    """
    (directory / DAMAGE_FILE).touch(FILE_MODE, exist_ok=False)
